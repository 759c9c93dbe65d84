//! Derives from gossip the IP address of each node that advertises a name.
//!
//! The resolver gets these addresses, so TCP connections to peers need no name server.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rkv_wire::resolver::{ReportedAddress, Resolver};

use super::listener::NodeState;
use super::swim::NodeBoot;

/// How long a datagram confirms its source address.
const SOURCE_RETENTION_MS: u64 = 60_000;

/// The addresses at which peers are reachable.
#[derive(Default)]
pub(super) struct Routes {
    /// When the latest authenticated datagram from each address arrived.
    sources: BTreeMap<SocketAddr, u64>,
    /// The address of each live node, by its `advertise.peer`.
    by_name: BTreeMap<String, ReportedAddress>,
    /// The addresses of live nodes that gossip under another address, which may be stale.
    pub(super) detours: Vec<SocketAddr>,
}

impl Routes {
    pub(super) fn record_source(&mut self, now: u64, source: SocketAddr) {
        self.sources.insert(source, now);
    }

    /// Derives the routes from the known state of all nodes, and passes changes to the resolver.
    pub(super) fn update(&mut self, now: u64, nodes: &BTreeMap<NodeBoot, NodeState>) {
        for (name, reported) in self.derive(now, nodes) {
            Resolver::shared().report(&name, reported);
        }
    }

    /// Returns the routes that have changed.
    fn derive(
        &mut self,
        now: u64,
        nodes: &BTreeMap<NodeBoot, NodeState>,
    ) -> Vec<(String, ReportedAddress)> {
        self.sources
            .retain(|_, arrived| now < *arrived + SOURCE_RETENTION_MS);
        self.detours.clear();
        let mut current: BTreeMap<&str, ReportedAddress> = BTreeMap::new();
        let mut processes = BTreeMap::new();
        // The nodes are ordered by generation, so the latest address of each name remains.
        for (boot, node) in nodes {
            let published = &node.published;
            let name = published.peer.as_str();
            if !node.is_alive || published.stopping || name.parse::<SocketAddr>().is_ok() {
                continue;
            }
            let is_source = |address: &SocketAddr| self.sources.contains_key(address);
            let detour = published.local_address.filter(is_source);
            self.detours.extend(detour);
            let address = detour.unwrap_or(boot.address);
            // If two processes advertise one name, such as a node and its clone, the name server
            // decides between them.
            let process = (published.facts.incarnation, published.facts.boot);
            let is_unique = *processes.entry(name).or_insert(process) == process;
            if !address.ip().is_unspecified() {
                let reported = ReportedAddress {
                    address,
                    is_confirmed: is_unique && is_source(&address),
                };
                current.insert(name, reported);
            }
        }
        let mut changes = Vec::new();
        for (name, previous) in &self.by_name {
            if previous.is_confirmed && !current.contains_key(name.as_str()) {
                let last_known = ReportedAddress {
                    is_confirmed: false,
                    ..*previous
                };
                changes.push((name.clone(), last_known));
            }
        }
        self.by_name
            .retain(|name, _| current.contains_key(name.as_str()));
        for (name, reported) in current {
            if self.by_name.get(name) != Some(&reported) {
                self.by_name.insert(name.to_owned(), reported);
                changes.push((name.to_owned(), reported));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::gossip::Published;

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 1))
    }

    /// Returns a live boot of the node `a:1` that gossips at `host`.
    fn node(boot: u64, host: u8, local: Option<u8>) -> (NodeBoot, NodeState) {
        let mut published = Published::for_test(1);
        published.peer = "a:1".to_owned();
        published.facts.boot = boot;
        published.local_address = local.map(address);
        let id = NodeBoot {
            name: "a".into(),
            generation: boot,
            address: address(host),
        };
        let state = NodeState {
            published: Arc::new(published),
            is_alive: true,
        };
        (id, state)
    }

    fn route(host: u8, is_confirmed: bool) -> [(String, ReportedAddress); 1] {
        let reported = ReportedAddress {
            address: address(host),
            is_confirmed,
        };
        [("a:1".to_owned(), reported)]
    }

    #[test]
    fn local_address_is_used_only_if_datagrams_arrive_from_there() {
        let (mut routes, nodes) = (Routes::default(), [node(1, 9, Some(1))].into());
        assert_eq!(routes.derive(0, &nodes), route(9, false));
        assert_eq!(routes.detours, []);
        routes.record_source(0, address(1));
        assert_eq!(routes.derive(0, &nodes), route(1, true));
        assert_eq!(routes.detours, [address(1)]);
        assert_eq!(routes.derive(0, &nodes), []);
    }

    #[test]
    fn address_is_not_confirmed_while_the_node_is_down_or_has_a_clone() {
        let mut routes = Routes::default();
        routes.record_source(0, address(1));
        routes.record_source(0, address(2));
        assert_eq!(routes.derive(0, &[node(1, 1, None)].into()), route(1, true));
        assert_eq!(routes.derive(0, &BTreeMap::new()), route(1, false));
        let both = [node(1, 1, None), node(2, 2, None)].into();
        assert_eq!(routes.derive(0, &both), route(2, false));
    }
}
