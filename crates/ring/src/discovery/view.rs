//! Turns the probes of every address of every seed into a list of nodes.
//!
//! An entry of `cluster.seeds` may be an IP address, the name of one node, or a name that several
//! nodes share. One answer of a name server cannot tell the last two apart, because a shared name
//! has a single address while the first node starts. A name therefore counts as that of one node
//! only if the node goes by it, or if the list has a separate entry for another node.

use std::net::SocketAddr;

use super::Seed;
use crate::member::NodeName;

/// A node that has answered a probe or that gossip reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// Its description, which is never [`Seed::Unreachable`].
    pub seed: Seed,
    /// Its `node.name`.
    pub name: NodeName,
    /// Its `advertise.peer`.
    pub address: String,
}

impl Contact {
    /// Returns whether `seed`, an entry of `cluster.seeds`, evidently means this node alone.
    fn goes_by(&self, seed: &str) -> bool {
        let (seed_host, own_host) = (host(seed), host(&self.address));
        let own_name = self.name.as_str().to_ascii_lowercase();
        seed.parse::<SocketAddr>().is_ok()
            || seed_host == "localhost"
            || is_same_host(&seed_host, &own_host)
            || is_same_host(&seed_host, &own_name)
    }
}

fn host(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns whether two host names are equal, except for a search domain that one of them lacks.
fn is_same_host(one: &str, other: &str) -> bool {
    let extends = |long: &str, short: &str| {
        let domain = long
            .strip_prefix(short)
            .and_then(|rest| rest.strip_prefix('.'));
        // Docker Swarm names the tasks of the service `rkv` `rkv.1` and so on.
        domain.is_some_and(|domain| domain.starts_with(char::is_alphabetic))
    };
    one == other || extends(one, other) || extends(other, one)
}

/// The probes of one entry of `cluster.seeds`.
#[derive(Debug, Clone)]
pub struct SeedProbes {
    /// The entry.
    pub seed: String,
    /// Each of its addresses, with the node that has answered there. Empty if it does not resolve.
    pub addresses: Vec<(SocketAddr, Option<Contact>)>,
}

impl SeedProbes {
    /// Returns the nodes that have answered, each once.
    fn nodes(&self) -> Vec<&Contact> {
        let mut nodes: Vec<&Contact> = Vec::new();
        for contact in self.addresses.iter().filter_map(|(_, node)| node.as_ref()) {
            if !nodes.iter().any(|known| known.seed == contact.seed) {
                nodes.push(contact);
            }
        }
        nodes
    }

    /// Returns the addresses that may belong to further nodes. A dual-stack name lists each node in
    /// both families, so only the family in which the fewest addresses are silent counts.
    fn silent(&self) -> Vec<SocketAddr> {
        let silent_in = |is_ipv4: bool| {
            let addresses = self.addresses.iter();
            let family = addresses.filter(|(address, _)| address.is_ipv4() == is_ipv4);
            let (silent, answered): (Vec<_>, Vec<_>) = family.partition(|(_, node)| node.is_none());
            let silent = silent.into_iter().map(|(address, _)| *address);
            (!answered.is_empty()).then(|| silent.collect::<Vec<_>>())
        };
        let families = [silent_in(true), silent_in(false)].into_iter().flatten();
        families.min_by_key(Vec::len).unwrap_or_default()
    }
}

/// The nodes that the seeds stand for, as one round of probes has found them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SeedView {
    /// The input of [`Discovery::step`](super::Discovery::step).
    pub seeds: Vec<Seed>,
    /// For each of `seeds`, the address through which to join it, or a description if it is
    /// unreachable.
    pub addresses: Vec<String>,
    /// Whether the seeds may stand for further nodes.
    pub is_open: bool,
}

impl SeedView {
    pub(super) fn of(probes: &[SeedProbes]) -> SeedView {
        let mut view = SeedView::default();
        let mut has_alias = false;
        for entry in probes {
            let (nodes, silent) = (entry.nodes(), entry.silent());
            match nodes[..] {
                [] => view.push(Seed::Unreachable, entry.seed.clone()),
                [node] if node.goes_by(&entry.seed) || silent.is_empty() => {
                    has_alias |= !node.goes_by(&entry.seed);
                    view.push(node.seed.clone(), entry.seed.clone());
                }
                _ => {
                    view.is_open = true;
                    nodes.into_iter().for_each(|node| view.add(node.clone()));
                    for address in silent {
                        view.push(Seed::Unreachable, format!("{} at {address}", entry.seed));
                    }
                }
            }
        }
        let is_one_node = view.seeds.windows(2).all(|pair| pair[0] == pair[1]);
        view.is_open |= has_alias && is_one_node;
        view
    }

    /// Adds a node unless it is listed already.
    pub(super) fn add(&mut self, contact: Contact) {
        let is_listed = self.seeds.iter().any(|seed| match seed {
            Seed::Node { name, .. } => *name == contact.name && contact.seed != Seed::Itself,
            seed => *seed == contact.seed,
        });
        if !is_listed {
            self.push(contact.seed, contact.address);
        }
    }

    fn push(&mut self, seed: Seed, address: String) {
        self.seeds.push(seed);
        self.addresses.push(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Incarnation;

    /// Returns pod `number`. Pod 0 is the local node.
    fn pod(number: u128) -> Option<Contact> {
        let name = NodeName::from(format!("rkv-{number}"));
        let seed = match number {
            0 => Seed::Itself,
            _ => Seed::Node {
                name: name.clone(),
                incarnation: Incarnation(number),
                state: None,
            },
        };
        let address = format!("pod-{number}.nodes.default.svc:1");
        Some(Contact {
            seed,
            name,
            address,
        })
    }

    fn probes(seed: &str, addresses: &[(&str, Option<Contact>)]) -> SeedProbes {
        let parse = |(address, node): &(&str, _)| (address.parse().unwrap(), Option::clone(node));
        SeedProbes {
            seed: seed.to_owned(),
            addresses: addresses.iter().map(parse).collect(),
        }
    }

    #[test]
    fn shared_name_stands_for_each_of_its_nodes_and_silent_addresses() {
        let addresses = [
            ("10.0.0.1:1", pod(1)),
            ("[fd00::1]:1", pod(1)),
            ("10.0.0.2:1", None),
            ("[fd00::2]:1", None),
        ];
        let view = SeedView::of(&[probes("nodes:1", &addresses)]);
        let expected = ["pod-1.nodes.default.svc:1", "nodes:1 at 10.0.0.2:1"];
        assert_eq!(view.addresses, expected);
        assert_eq!(view.seeds[1], Seed::Unreachable);
        assert!(view.is_open);
    }

    #[test]
    fn family_in_which_no_node_listens_is_ignored() {
        let addresses = [
            ("10.0.0.1:1", pod(0)),
            ("10.0.0.2:1", pod(1)),
            ("[fd00::1]:1", None),
            ("[fd00::2]:1", None),
        ];
        let view = SeedView::of(&[probes("nodes:1", &addresses)]);
        assert_eq!(view.seeds.len(), 2);
        assert!(!view.seeds.contains(&Seed::Unreachable));
    }

    #[test]
    fn single_seed_is_open_unless_its_node_goes_by_it() {
        for (seed, is_open) in [
            ("nodes:1", true),
            ("nodes.default.svc:1", true),
            ("rkv:1", true),
            ("10.0.0.1:1", false),
            ("localhost:1", false),
            ("pod-0.nodes:1", false),
            ("POD-0.nodes.default.svc.cluster.local.:1", false),
            ("rkv-0.example.com:1", false),
        ] {
            let view = SeedView::of(&[probes(seed, &[("10.0.0.1:1", pod(0))])]);
            assert_eq!(view.is_open, is_open, "{seed}");
            assert_eq!(view.seeds, [Seed::Itself]);
        }
    }

    #[test]
    fn list_with_an_entry_for_each_node_is_closed() {
        let first = probes("a:1", &[("10.0.0.1:1", pod(0)), ("[fd00::1]:1", None)]);
        for (second, is_open) in [(pod(1), false), (None, false), (pod(0), true)] {
            let second = probes("b:1", &[("10.0.0.2:1", second)]);
            let view = SeedView::of(&[first.clone(), second]);
            assert_eq!(view.addresses, ["a:1", "b:1"]);
            assert_eq!(view.is_open, is_open);
        }
    }

    #[test]
    fn stale_address_of_a_nodes_own_name_is_ignored() {
        let addresses = [("10.0.0.1:1", pod(1)), ("10.0.0.9:1", None)];
        let view = SeedView::of(&[probes("pod-1.nodes:1", &addresses)]);
        assert_eq!(view.addresses, ["pod-1.nodes:1"]);
        assert!(!view.is_open);
    }
}
