//! Preference lists: the nodes that currently serve a key.
//!
//! Owners keep their positions whether they are up or down. They are followed by the fallbacks,
//! which are the other members in the order of the partition's [`Walk`]. A fallback is never an
//! owner, so no disk is counted twice. (In Riak, a preference list can contain a node twice.)
//!
//! Under placement by zones, each owner that is down first gets a fallback from its own zone, so
//! that the copies of a write stay in different zones.

use crate::member::NodeName;
use crate::ring::{Ring, RingId};
use crate::slot::Partition;
use crate::walk::Walk;

#[doc(hidden)]
pub use crate::compat::preflist_names::*;

/// Maximum number of fallbacks in a preference list. This exceeds the number of simultaneous
/// failures that any quorum tolerates.
pub const MAX_FALLBACKS: usize = 16;

/// One replica position of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// The index of the position. 0 is the first replica.
    pub replica: u8,
    /// The owner. With fewer than N nodes, a node owns several positions.
    pub node: NodeName,
    /// Whether to contact the owner, because it is up or its state is not known yet.
    pub up: bool,
}

/// The nodes to which a request for a partition is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preflist {
    /// The partition.
    pub partition: Partition,
    /// The ring that this list was computed from.
    pub ring: RingId,
    /// The N positions, first replica first.
    pub places: Vec<ReplicaPosition>,
    /// Up to [`MAX_FALLBACKS`] non-owners that are up, in order of preference.
    pub fallbacks: Vec<NodeName>,
}

/// Returns the preference list of `partition`, using `is_up` for liveness. `walk` must be the
/// result of [`Walk::of`] for `ring`; the caller can cache it while [`Walk::is_of`] holds.
pub fn preflist(
    ring: &Ring,
    walk: &Walk,
    partition: Partition,
    is_up: impl Fn(&NodeName) -> bool,
) -> Preflist {
    let row = ring.row(partition);
    let may_stand_in =
        |node: &NodeName| ring.members.get(node).is_some_and(|m| m.status.stands_in());
    let is_candidate = |node: &&NodeName| !row.contains(node) && may_stand_in(node) && is_up(node);
    let candidates = || walk.from(partition).filter(is_candidate);
    let mut fallbacks: Vec<NodeName> = candidates().take(MAX_FALLBACKS).cloned().collect();
    if !ring.placement.is_balanced() {
        let mut assigned = 0;
        for owner in row.iter().filter(|owner| !is_up(owner)) {
            let zone = ring.zone_of(owner);
            let suits = |node: &&NodeName| {
                ring.zone_of(node) == zone && !fallbacks[..assigned].contains(node)
            };
            // The walk is much longer than the member list, and a lost zone has no candidate.
            let mut in_zone = ring
                .members
                .iter()
                .filter(|(_, it)| it.zone.as_deref() == zone);
            if in_zone.any(|(node, _)| is_candidate(&node) && suits(&node))
                && let Some(node) = candidates().find(suits)
            {
                fallbacks.retain(|other| other != node);
                fallbacks.insert(assigned, node.clone());
                assigned += 1;
            }
        }
        fallbacks.truncate(MAX_FALLBACKS);
    }
    Preflist {
        partition,
        ring: ring.id(),
        places: (0..)
            .zip(row)
            .map(|(replica, node)| ReplicaPosition {
                replica,
                node: node.clone(),
                up: is_up(node),
            })
            .collect(),
        fallbacks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Member, Status};
    use crate::ring::ClusterId;
    use crate::slot::PartitionCount;

    /// Returns a ring of the nodes a to d in which every replica set is `row`, one letter per node.
    fn ring(row: &str) -> Ring {
        let member = Member::for_test(1, Status::Valid);
        let q = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(ClusterId(1), "rkv", q, 3, "a".into(), member.clone());
        for name in ["b", "c", "d"] {
            ring.members.insert(name.into(), member.clone());
        }
        ring.rows
            .fill(row.chars().map(|c| c.to_string().into()).collect());
        ring
    }

    /// Renders the list of partition 0: the owners, in upper case if up, followed by the fallbacks.
    fn list(ring: &Ring, up: &str) -> String {
        let list = preflist(ring, &Walk::of(ring), Partition(0), |n| {
            up.contains(n.as_str())
        });
        let place = |p: &ReplicaPosition| match p.up {
            true => p.node.as_str().to_uppercase(),
            false => p.node.to_string(),
        };
        assert!(list.places.iter().map(|p| p.replica).eq(0..3));
        let places: String = list.places.iter().map(place).collect();
        let fallbacks: String = list.fallbacks.iter().map(NodeName::as_str).collect();
        format!("{places} {fallbacks}")
    }

    #[test]
    fn owners_keep_positions_and_only_non_owners_are_fallbacks() {
        let four = ring("abc");
        for (up, expected) in [
            ("abcd", "ABC d"),
            ("bcd", "aBC d"),
            ("cd", "abC d"),
            // Riak would take node a twice here.
            ("ab", "ABc "),
            ("d", "abc d"),
            ("", "abc "),
        ] {
            assert_eq!(list(&four, up), expected, "up: {up}");
        }
        assert_eq!(list(&ring("aab"), "abcd").len(), "AAB cd".len());
    }

    #[test]
    fn only_valid_and_leaving_members_are_fallbacks() {
        for (status, stands_in) in [
            (Status::Valid, true),
            (Status::Leaving, true),
            (Status::Joining, false),
            (Status::Exiting, false),
            (Status::Down, false),
        ] {
            let mut ring = ring("abc");
            ring.members.get_mut(&NodeName::from("d")).unwrap().status = status;
            let expected = if stands_in { "ABC d" } else { "ABC " };
            assert_eq!(list(&ring, "abcd"), expected, "{status}");
        }
    }
}
