//! Resolves the names of seeds and members, and selects the addresses to contact.
//!
//! A name may have several addresses or none yet, and they may change. It is therefore resolved
//! again for as long as no live node is at any of its addresses. A seed's name may stand for many
//! nodes, so it is also resolved again afterwards, less often. Lookups run in background tasks, so
//! an unresponsive name server does not stall gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use rkv_wire::resolver::Resolver;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// Maximum number of lookups started at once.
const MAX_LOOKUPS: usize = 64;
/// Number of passes between lookups of a seed that leads to a live node, once this node serves.
const SEED_REFRESH_PASSES: usize = 20;
/// Maximum number of a seed's addresses that are contacted after one lookup.
const MAX_CONTACTS: usize = 16;

/// The names and addresses at which peers may be found.
pub(super) struct Seeds {
    names: BTreeMap<String, Seed>,
    /// Number of lookup passes so far, used to rotate through the names and addresses.
    passes: usize,
    tx: mpsc::UnboundedSender<(String, Vec<SocketAddr>)>,
    rx: mpsc::UnboundedReceiver<(String, Vec<SocketAddr>)>,
}

#[derive(Default)]
struct Seed {
    /// Whether the name is in `cluster.seeds`. Otherwise it is the address of one member.
    is_configured: bool,
    /// The most recent lookup task.
    lookup: Option<JoinHandle<()>>,
    /// The result of the most recent lookup.
    addresses: Vec<SocketAddr>,
}

impl Seeds {
    pub(super) fn new(seeds: Vec<String>) -> Seeds {
        let (tx, rx) = mpsc::unbounded_channel();
        let configured = || Seed {
            is_configured: true,
            ..Seed::default()
        };
        Seeds {
            names: seeds.into_iter().map(|name| (name, configured())).collect(),
            passes: 0,
            tx,
            rx,
        }
    }

    /// Replaces the addresses of members. Returns whether any of them is new.
    pub(super) fn set_members(&mut self, members: Vec<String>) -> bool {
        let members = BTreeSet::from_iter(members);
        self.names
            .retain(|name, seed| seed.is_configured || members.contains(name));
        let before = self.names.len();
        for name in members {
            self.names.entry(name).or_default();
        }
        self.names.len() > before
    }

    /// Starts lookups for a batch of the names that are due.
    pub(super) fn look_up(&mut self, is_serving: bool, is_live: impl Fn(&SocketAddr) -> bool) {
        let refreshes_seeds = !is_serving || self.passes.is_multiple_of(SEED_REFRESH_PASSES);
        let is_due = |seed: &Seed| {
            seed.lookup.as_ref().is_none_or(JoinHandle::is_finished)
                && (seed.is_configured && refreshes_seeds || !seed.addresses.iter().any(&is_live))
        };
        let due = self.names.iter_mut().filter(|(_, seed)| is_due(seed));
        let mut due: Vec<_> = due.collect();
        if due.len() > MAX_LOOKUPS {
            let from = self.passes * MAX_LOOKUPS % due.len();
            due.rotate_left(from);
        }
        self.passes = self.passes.wrapping_add(1);
        for (name, seed) in due.into_iter().take(MAX_LOOKUPS) {
            let (name, tx) = (name.clone(), self.tx.clone());
            seed.lookup = Some(tokio::spawn(async move {
                let resolved = Resolver::shared().resolve(&name).await;
                let _ = tx.send((name, resolved.unwrap_or_default()));
            }));
        }
    }

    /// Waits for the next lookup to complete, and returns its name and addresses.
    pub(super) async fn next_resolved(&mut self) -> (String, Vec<SocketAddr>) {
        self.rx.recv().await.unwrap_or_default()
    }

    /// Records the result of a lookup, and returns the addresses to contact.
    pub(super) fn record(
        &mut self,
        name: &str,
        addresses: Vec<SocketAddr>,
        is_live: impl Fn(&SocketAddr) -> bool,
    ) -> Vec<SocketAddr> {
        let Some(seed) = self.names.get_mut(name) else {
            return Vec::new();
        };
        seed.addresses = addresses;
        if !seed.is_configured && seed.addresses.iter().any(&is_live) {
            return Vec::new();
        }
        let mut contacts = seed.addresses.clone();
        contacts.retain(|address| !is_live(address));
        if contacts.len() > MAX_CONTACTS {
            let from = self.passes * MAX_CONTACTS % contacts.len();
            contacts.rotate_left(from);
            contacts.truncate(MAX_CONTACTS);
        }
        contacts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise two groups of nodes behind one name would never hear of each other.
    #[test]
    fn live_node_covers_the_name_of_a_member_but_not_that_of_a_seed() {
        let addresses = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 1)));
        let mut seeds = Seeds::new(vec!["nodes:1".to_owned()]);
        seeds.set_members(vec!["member:1".to_owned()]);
        let mut record = |name, live: &[SocketAddr]| {
            seeds.record(name, addresses.to_vec(), |address| live.contains(address))
        };
        assert_eq!(record("nodes:1", &addresses[..1]), addresses[1..]);
        assert_eq!(record("member:1", &addresses[..1]), []);
        assert_eq!(record("member:1", &[]), addresses);
    }

    #[test]
    fn departed_member_is_forgotten_unless_it_is_a_seed() {
        let mut seeds = Seeds::new(vec!["a:1".to_owned()]);
        assert!(seeds.set_members(["a:1", "b:1", "c:1"].map(str::to_owned).into()));
        assert!(!seeds.set_members(vec!["c:1".to_owned()]));
        assert_eq!(Vec::from_iter(seeds.names.keys()), ["a:1", "c:1"]);
    }
}
