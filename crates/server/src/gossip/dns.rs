//! Resolves the names of seeds and members.
//!
//! A name may have several addresses or none yet, and they may change. It is therefore resolved
//! again for as long as no live node is at any of its addresses. Lookups run in background tasks,
//! so an unresponsive DNS server does not stall gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Timeout for one lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of lookups started at once.
const MAX_LOOKUPS: usize = 64;

/// Resolves `address`; empty on failure. Addresses of the same family as `listen` come first,
/// because only those reach the listener.
pub(super) async fn resolve(address: &str, listen: SocketAddr) -> Vec<SocketAddr> {
    if let Ok(address) = address.parse() {
        return vec![address];
    }
    let resolved = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await;
    match resolved {
        Ok(Ok(resolved)) => same_family_first(resolved.collect(), listen),
        _ => Vec::new(),
    }
}

fn same_family_first(mut resolved: Vec<SocketAddr>, listen: SocketAddr) -> Vec<SocketAddr> {
    resolved.sort_by_key(|address| address.is_ipv4() != listen.is_ipv4());
    resolved
}

/// The names and addresses at which peers may be found.
pub(super) struct Seeds {
    listen: SocketAddr,
    names: BTreeMap<String, Seed>,
    /// Number of lookup passes so far, used to rotate through the names.
    turns: usize,
    tx: mpsc::UnboundedSender<(String, Vec<SocketAddr>)>,
    rx: mpsc::UnboundedReceiver<(String, Vec<SocketAddr>)>,
}

#[derive(Default)]
struct Seed {
    /// The most recent lookup task.
    lookup: Option<JoinHandle<()>>,
    /// The result of the most recent lookup.
    addresses: Vec<SocketAddr>,
}

impl Seeds {
    pub(super) fn new(listen: SocketAddr, seeds: Vec<String>) -> Seeds {
        let (tx, rx) = mpsc::unbounded_channel();
        let names = seeds.into_iter().map(|seed| (seed, Seed::default()));
        Seeds {
            listen,
            names: names.collect(),
            turns: 0,
            tx,
            rx,
        }
    }

    /// Adds seeds. Returns whether any of them is new.
    pub(super) fn add(&mut self, seeds: Vec<String>) -> bool {
        let before = self.names.len();
        for seed in seeds {
            self.names.entry(seed).or_default();
        }
        self.names.len() > before
    }

    /// Starts lookups for a batch of the names that do not lead to a live node.
    pub(super) fn look_up(&mut self, is_live: impl Fn(&SocketAddr) -> bool) {
        let is_due = |seed: &Seed| {
            let last = seed.lookup.as_ref();
            last.is_none_or(JoinHandle::is_finished) && !seed.addresses.iter().any(&is_live)
        };
        let due = self.names.iter_mut().filter(|(_, seed)| is_due(seed));
        let mut due: Vec<_> = due.collect();
        if due.len() > MAX_LOOKUPS {
            let from = self.turns * MAX_LOOKUPS % due.len();
            due.rotate_left(from);
        }
        self.turns = self.turns.wrapping_add(1);
        for (name, seed) in due.into_iter().take(MAX_LOOKUPS) {
            let (name, listen, tx) = (name.clone(), self.listen, self.tx.clone());
            seed.lookup = Some(tokio::spawn(async move {
                let resolved = resolve(&name, listen).await;
                let _ = tx.send((name, resolved));
            }));
        }
    }

    /// Waits for the next lookup to complete and returns its addresses.
    pub(super) async fn next_resolved(&mut self) -> Vec<SocketAddr> {
        let Some((name, resolved)) = self.rx.recv().await else {
            return Vec::new();
        };
        if let Some(seed) = self.names.get_mut(&name) {
            seed.addresses.clone_from(&resolved);
        }
        resolved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a node that listens on IPv4 could advertise the IPv6 address of its name.
    #[test]
    fn addresses_of_the_listeners_family_come_first() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let resolved = vec![address("[::1]:1"), address("127.0.0.1:1")];
        let four = same_family_first(resolved.clone(), address("10.0.0.1:1"));
        assert_eq!(four[0], address("127.0.0.1:1"));
        assert_eq!(
            same_family_first(resolved.clone(), address("[::]:1")),
            resolved
        );
    }
}
