//! The ring's record of a Raft keyspace's shards: slot ranges, their Raft groups, and pending
//! splits and merges.
//!
//! A split or merge takes two epochs. The first records the request ([`ShardRequest`]), and a later
//! one records the outcome. In between, the groups decide through their Raft logs, and the ring
//! follows their leaders' reports. The lower half of a split and the left side of a merge keep
//! their group number, so the first shard is always the keyspace's first group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Keyspace, Keyspaces, group_number};
use crate::error::{AdminError, bad_property};
use crate::member::NodeName;
use crate::slot::{SLOTS, Slot};

#[doc(hidden)]
pub use crate::compat::keyspace_shards_names::*;

/// The sharding state of a Raft keyspace, apart from its first shard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Shards {
    /// The other shards, by first slot.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub beside: BTreeMap<u16, Shard>,
    /// The highest number assigned to a group or a request. Numbers are never reused.
    pub last: u32,
    /// The pending splits and merges, by request number.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub wishes: BTreeMap<u32, ShardRequest>,
    /// The groups most recently merged into others. Nodes delete their replicas of these groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<u32>,
}

/// Maximum length of [`Shards::retired`].
const MAX_RETIRED: usize = 64;
/// Count of group numbers between a keyspace and the staged one that replaces it.
const SUCCESSOR_GAP: u32 = 100_000;

/// A shard other than the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The number of its group in the keyspace.
    pub group: u32,
    /// See [`super::Group::generation`].
    pub generation: u32,
    /// The node and store that bootstrap this generation. `None` if the group came from a split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founder: Option<(NodeName, u64)>,
}

impl Shards {
    /// Returns the state of a staged keyspace. Leaders report to the ring by keyspace name, so only
    /// the group numbers distinguish a late report about the replaced keyspace.
    pub(super) fn of_successor(&self) -> Shards {
        Shards {
            last: self.last % (u32::MAX / 2) + SUCCESSOR_GAP,
            ..Shards::default()
        }
    }

    /// Returns whether an unlisted group belongs to a keyspace that this one has replaced.
    fn is_of_predecessor(&self, group: u32) -> bool {
        self.last.abs_diff(group) > SUCCESSOR_GAP / 2 && !self.wishes.contains_key(&group)
    }

    /// Creates `count` equal shards, including the first, all bootstrapped by the given store.
    pub(super) fn evenly(&self, count: u16, founder: &NodeName, store: u64) -> Shards {
        let shard = |group: u16| {
            let first = u32::from(SLOTS) * u32::from(group) / u32::from(count);
            let first = u16::try_from(first).expect("below the number of slots");
            let shard = Shard {
                group: self.last + u32::from(group),
                generation: 1,
                founder: Some((founder.clone(), store)),
            };
            (first, shard)
        };
        Shards {
            beside: (1..count).map(shard).collect(),
            last: self.last + u32::from(count.saturating_sub(1)),
            ..Shards::default()
        }
    }
}

/// A pending split or merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardRequest {
    /// The group hands the slots from `at` onwards to a new group, which gets this request's
    /// number.
    Split {
        /// The group to split.
        group: u32,
        /// The new group's first slot.
        at: u16,
    },
    /// The left group absorbs its right neighbour.
    Merge {
        /// The surviving group.
        left: u32,
        /// The absorbed group.
        right: u32,
    },
}

impl ShardRequest {
    fn is_about(&self, group: u32) -> bool {
        match self {
            ShardRequest::Split { group: split, .. } => *split == group,
            ShardRequest::Merge { left, right } => *left == group || *right == group,
        }
    }
}

/// A request or report from a group's leader to the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardChange {
    /// Requests a split.
    Split {
        /// The group to split.
        group: u32,
        /// The new group's first slot.
        at: u16,
    },
    /// Requests that a group absorb its right neighbour.
    Merge {
        /// The surviving group.
        left: u32,
    },
    /// Reports that a group created by a split is serving. After a forced recovery, the ring may no
    /// longer contain the request.
    IsSplit {
        /// The new group.
        group: u32,
        /// Its first slot.
        at: u16,
    },
    /// Reports that a merge has completed.
    IsMerged {
        /// The surviving group.
        left: u32,
        /// The absorbed group.
        right: u32,
    },
    /// Reports that a split or merge was aborted.
    CalledOff {
        /// The request number.
        wish: u32,
    },
}

/// The ring's complete view of one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedShard<'a> {
    /// The cluster-wide number of its group.
    pub number: u64,
    /// See [`super::Group::generation`].
    pub generation: u32,
    /// Its first slot.
    pub first: u16,
    /// The exclusive end of its slot range.
    pub end: u16,
    /// The group should be placed on the replica set of this slot's partition.
    pub home: Slot,
    /// The node and store that bootstrap this generation. `None` if the group came from a split.
    pub founder: Option<(&'a NodeName, u64)>,
    /// The pending split or merge that involves this shard, with its request number.
    pub wish: Option<(u32, &'a ShardRequest)>,
    /// Whether the shard is the result of a pending split and may not exist yet.
    pub is_expected: bool,
}

impl Keyspace {
    /// Returns the shards in slot order, followed by those expected from pending splits. The result
    /// is empty if the keyspace has no group.
    pub fn shards(&self, keyspace: u32) -> Vec<ListedShard<'_>> {
        let Some(group) = &self.group else {
            return Vec::new();
        };
        let base = group_number(keyspace);
        let home = |first: u16| Slot((group.home.0 + first) % SLOTS);
        let request_for = |number: u32| {
            let mut wishes = self.shards.wishes.iter();
            let request = wishes.find(|(_, request)| request.is_about(number));
            request.map(|(id, request)| (*id, request))
        };
        let beside = &self.shards.beside;
        let end = |first: u16| {
            let next = beside.range(first + 1..).next();
            next.map_or(SLOTS, |(next, _)| *next)
        };
        let first = ListedShard {
            number: base,
            generation: group.generation,
            first: 0,
            end: end(0),
            home: group.home,
            founder: Some((&group.founder, group.store)),
            wish: request_for(0),
            is_expected: false,
        };
        let others = beside.iter().map(|(at, shard)| ListedShard {
            number: base + u64::from(shard.group),
            generation: shard.generation,
            first: *at,
            end: end(*at),
            home: home(*at),
            founder: shard.founder.as_ref().map(|(node, store)| (node, *store)),
            wish: request_for(shard.group),
            is_expected: false,
        });
        let expected = self.shards.wishes.iter().filter_map(|(id, request)| {
            let ShardRequest::Split { at, .. } = request else {
                return None;
            };
            Some(ListedShard {
                number: base + u64::from(*id),
                generation: 1,
                first: *at,
                end: end(*at),
                home: home(*at),
                founder: None,
                wish: Some((*id, request)),
                is_expected: true,
            })
        });
        [first].into_iter().chain(others).chain(expected).collect()
    }

    /// Returns the exclusive end of the slots that a shard may be serving. Its log can complete a
    /// pending merge before the ring records that.
    #[doc(hidden)]
    pub fn end_after_merge(&self, shard: &ListedShard<'_>) -> u16 {
        let Some((_, ShardRequest::Merge { right, .. })) = shard.wish else {
            return shard.end;
        };
        let mut following = self.shards.beside.range(shard.end..);
        match following.next() {
            Some((_, next)) if next.group == *right => {
                following.next().map_or(SLOTS, |(first, _)| *first)
            }
            _ => shard.end,
        }
    }

    /// Returns the number of shards now and after all pending splits and merges.
    pub fn shard_count(&self) -> (usize, usize) {
        let now = 1 + self.shards.beside.len();
        let wishes = self.shards.wishes.values();
        let then = wishes.fold(now, |count, request| match request {
            ShardRequest::Split { .. } => count + 1,
            ShardRequest::Merge { .. } => count - 1,
        });
        (now, then)
    }
}

impl Keyspaces {
    /// Records a split or merge request, or its outcome. Fails if it is a duplicate or outdated.
    pub(super) fn change_shards(
        &mut self,
        name: &str,
        change: &ShardChange,
    ) -> Result<(), AdminError> {
        let number = self.existing(name)?.0;
        let keyspace = self.0.get_mut(&number).expect("the keyspace exists");
        let (_, then) = keyspace.shard_count();
        let (min_shards, max_shards) = (keyspace.policy.least(), keyspace.policy.most());
        let all: Vec<(u32, u16, u16, bool)> = keyspace
            .shards(number)
            .iter()
            .filter(|shard| !shard.is_expected)
            .map(|shard| {
                let group = u32::try_from(shard.number - group_number(number)).unwrap_or(0);
                (group, shard.first, shard.end, shard.wish.is_some())
            })
            .collect();
        let index_of = |group: u32| all.iter().position(|(it, ..)| *it == group);
        let shards = &mut keyspace.shards;
        match change {
            ShardChange::Split { group, at } => {
                let shard = index_of(*group).map(|index| all[index]);
                let fits = shard
                    .is_some_and(|(_, first, end, is_busy)| !is_busy && first < *at && *at < end);
                if !fits || then >= max_shards.max(1) {
                    return Err(bad_property("this shard cannot be split there now"));
                }
                shards.last += 1;
                let request = ShardRequest::Split {
                    group: *group,
                    at: *at,
                };
                shards.wishes.insert(shards.last, request);
            }
            ShardChange::Merge { left } => {
                let neighbours = index_of(*left).and_then(|index| all.get(index..index + 2));
                let Some([(_, _, _, false), (right, _, _, false)]) = neighbours else {
                    return Err(bad_property("this shard cannot be merged now"));
                };
                if then <= min_shards {
                    return Err(bad_property("the keyspace is at its minimum shard count"));
                }
                shards.last += 1;
                let request = ShardRequest::Merge {
                    left: *left,
                    right: *right,
                };
                shards.wishes.insert(shards.last, request);
            }
            ShardChange::IsSplit { group, at } => {
                let is_known = index_of(*group).is_some() || shards.beside.contains_key(at);
                let is_obsolete =
                    shards.retired.contains(group) || shards.is_of_predecessor(*group);
                if is_known || *at == 0 || is_obsolete {
                    return Err(bad_property("this split is already recorded or obsolete"));
                }
                let shard = Shard {
                    group: *group,
                    generation: 1,
                    founder: None,
                };
                shards.beside.insert(*at, shard);
                shards.wishes.remove(group);
                shards.last = shards.last.max(*group);
            }
            ShardChange::IsMerged { left, right } => {
                let neighbours = index_of(*left).and_then(|index| all.get(index..index + 2));
                match neighbours {
                    Some([_, (next, first, ..)]) if next == right => shards.beside.remove(first),
                    _ => return Err(bad_property("these shards are not adjacent")),
                };
                shards.wishes.retain(|_, request| !request.is_about(*right));
                shards.retired.push(*right);
                let excess = shards.retired.len().saturating_sub(MAX_RETIRED);
                shards.retired.drain(..excess);
            }
            ShardChange::CalledOff { wish: request_id } => {
                if shards.wishes.remove(request_id).is_none() {
                    return Err(bad_property("no such split or merge is pending"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{KeyspaceChange, Settings};
    use super::*;

    fn change(all: &Keyspaces, change: ShardChange) -> Result<Keyspaces, AdminError> {
        let name = "orders".to_owned();
        all.after(&KeyspaceChange::Shards { name, change }, 3)
    }

    fn ranges(all: &Keyspaces) -> Vec<(u64, u16, u16)> {
        let (number, keyspace) = all.named("orders").unwrap();
        let shards = keyspace.shards(number);
        let there = shards.iter().filter(|shard| !shard.is_expected);
        there
            .map(|it| (it.number - group_number(number), it.first, it.end))
            .collect()
    }

    fn orders(shards: &str) -> Keyspaces {
        let create = KeyspaceChange::Create {
            name: "orders".to_owned(),
            settings: Settings::of(&[("rule", "strong"), ("shards", shards)]),
        };
        let begin = KeyspaceChange::Begin {
            name: "orders".to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 7,
            is_machine: false,
        };
        let all = Keyspaces::default().after(&create, 3).unwrap();
        all.after(&begin, 3).unwrap()
    }

    #[test]
    fn shards_cover_all_slots_through_splits_and_merges() {
        let all = orders("1..3");
        assert_eq!(ranges(&all), [(0, 0, SLOTS)]);
        let all = change(&all, ShardChange::Split { group: 0, at: 9 }).unwrap();
        assert_eq!(ranges(&all), [(0, 0, SLOTS)], "only requested");
        let expected = all.named("orders").unwrap().1.shards(1);
        assert_eq!(
            (expected.len(), expected[1].first, expected[1].is_expected),
            (2, 9, true)
        );
        assert!(
            change(&all, ShardChange::Split { group: 0, at: 5 }).is_err(),
            "one request per shard"
        );
        let is_split = |group, at| ShardChange::IsSplit { group, at };
        let all = change(&all, is_split(1, 9)).unwrap();
        assert_eq!(ranges(&all), [(0, 0, 9), (1, 9, SLOTS)]);
        assert!(change(&all, is_split(1, 9)).is_err(), "known already");
        assert!(
            change(&all, ShardChange::Split { group: 1, at: 9 }).is_err(),
            "not inside"
        );
        let all = change(&all, ShardChange::Split { group: 1, at: 20 }).unwrap();
        assert!(
            change(&all, ShardChange::Split { group: 0, at: 5 }).is_err(),
            "three at most"
        );
        let all = change(&all, is_split(2, 20)).unwrap();
        assert_eq!(ranges(&all), [(0, 0, 9), (1, 9, 20), (2, 20, SLOTS)]);
        assert!(
            change(&all, ShardChange::Merge { left: 2 }).is_err(),
            "no right neighbour"
        );
        let all = change(&all, ShardChange::Merge { left: 0 }).unwrap();
        assert!(
            change(&all, ShardChange::Merge { left: 1 }).is_err(),
            "one request per shard"
        );
        let (number, keyspace) = all.named("orders").unwrap();
        let shards = keyspace.shards(number);
        let ends = Vec::from_iter(shards.iter().map(|it| keyspace.end_after_merge(it)));
        assert_eq!(ends, [20, 20, SLOTS]);
        let merged = ShardChange::IsMerged { left: 0, right: 1 };
        let all = change(&all, merged.clone()).unwrap();
        assert_eq!(ranges(&all), [(0, 0, 20), (2, 20, SLOTS)]);
        assert!(all.named("orders").unwrap().1.shards.wishes.is_empty());
        assert!(change(&all, merged).is_err());
        assert!(
            change(&all, is_split(1, 9)).is_err(),
            "the group is retired"
        );
        let all = change(&all, ShardChange::Merge { left: 0 }).unwrap();
        assert!(
            change(&all, ShardChange::Merge { left: 0 }).is_err(),
            "at the minimum"
        );
        let off = ShardChange::CalledOff { wish: 4 };
        let all = change(&all, off).unwrap();
        assert_eq!(all.named("orders").unwrap().1.shard_count(), (2, 2));
    }

    #[test]
    fn new_keyspace_starts_with_minimum_shard_count() {
        let all = orders("4..8");
        let quarter = SLOTS / 4;
        let expected: Vec<_> = (0..4_u16)
            .map(|at| (u64::from(at), at * quarter, (at + 1) * quarter))
            .collect();
        assert_eq!(ranges(&all), expected);
        let at = 9;
        let all = change(&all, ShardChange::Split { group: 0, at }).unwrap();
        let (_, keyspace) = all.named("orders").unwrap();
        assert!(
            keyspace.shards.wishes.contains_key(&4),
            "a number of its own"
        );
    }

    #[test]
    fn single_shard_keyspace_is_not_split_and_homes_follow_slots() {
        let one = orders("1");
        assert!(change(&one, ShardChange::Split { group: 0, at: 9 }).is_err());
        let home = |all: &Keyspaces, which: usize| {
            let (number, keyspace) = all.named("orders").unwrap();
            keyspace.shards(number)[which].home.0
        };
        let all = change(
            &orders("1..2"),
            ShardChange::Split {
                group: 0,
                at: 16_000,
            },
        )
        .unwrap();
        assert_eq!(home(&all, 1), (home(&all, 0) + 16_000) % SLOTS);
    }
}
