//! Assigns client IDs. In standalone mode they are unique in the cluster.
//!
//! Such an ID is a timestamp followed by the node's tag. IDs therefore increase with time across
//! nodes and restarts, and stay below 2^53, the limit of integers in JavaScript and Lua.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use rkv_ring::NodeName;
use xxhash_rust::xxh3::xxh3_64;

/// The number of distinct tags.
const TAGS: u64 = 1 << 12;
/// The start of 2025 in Unix milliseconds. Timestamps of 41 bits last until 2094.
const EPOCH_MS: u64 = 1_735_689_600_000;

/// The source of one node's client IDs.
#[derive(Debug, Default)]
pub(crate) struct ClientIds {
    last: AtomicU64,
}

impl ClientIds {
    /// Returns an ID that is unique in this process.
    pub(crate) fn next_local(&self) -> u64 {
        self.last.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns an ID that differs from those of the other `members`, which must be sorted.
    pub(crate) fn next_in_cluster<'a>(
        &self,
        wall_ms: u64,
        me: &NodeName,
        members: impl Iterator<Item = &'a NodeName>,
    ) -> u64 {
        (self.last).fetch_max(wall_ms.saturating_sub(EPOCH_MS), Ordering::Relaxed);
        self.next_local() * TAGS + tag(me, members)
    }
}

/// Returns a hash of the node's name, so that other members rarely affect it. Of two members with
/// the same hash, the later one takes the next free tag.
fn tag<'a>(me: &NodeName, members: impl Iterator<Item = &'a NodeName>) -> u64 {
    let mut taken = BTreeSet::new();
    let mut claim = |node: &NodeName| {
        let hash = xxh3_64(node.as_str().as_bytes()) % TAGS;
        let mut candidates = (hash..TAGS).chain(0..hash);
        candidates.find(|tag| taken.insert(*tag)).unwrap_or(hash)
    };
    for earlier in members.take_while(|node| *node < me) {
        claim(earlier);
    }
    claim(me)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + (1 << 40);

    #[test]
    fn members_get_distinct_ids_despite_hash_collisions() {
        let members = BTreeSet::from_iter((0..300).map(|it| NodeName::from(format!("node{it}"))));
        let first_id = |me| ClientIds::default().next_in_cluster(NOW_MS, me, members.iter());
        let ids = BTreeSet::from_iter(members.iter().map(first_id));
        assert_eq!(ids.len(), members.len());
        assert!(ids.iter().all(|id| *id < 1 << 53));
    }

    #[test]
    fn ids_increase_when_the_clock_stalls_or_steps_back() {
        let (ids, me) = (ClientIds::default(), NodeName::from("a"));
        let all = [NOW_MS, NOW_MS, 0].map(|ms| ids.next_in_cluster(ms, &me, [].iter()));
        assert!(all[0] < all[1] && all[1] < all[2]);
    }
}
