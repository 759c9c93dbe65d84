//! Paxos rules: which node may propose the next ring, and when a ring is chosen.
//!
//! Each epoch is one decree of Paxos (Lamport, "Paxos Made Simple"). The decree after ring e is
//! decided by a majority of e's voters, and its value is ring e+1. Round 0 belongs to the claimant
//! named in e. No acceptor can have promised or accepted a lower ballot, so the claimant skips
//! phase 1. In return, it may propose only one value in round 0, even across restarts.
//!
//! This module only counts and compares. [`crate::cluster`] sends messages and persists state.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::member::{NodeName, Status};
use crate::ring::{Epoch, Ring, RingDigest, RingId};

/// A Paxos ballot. Ballots are ordered by round, then by proposer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// 0 for the claimant named in the parent ring. A takeover uses a round above all that the
    /// proposer has seen.
    pub round: u64,
    /// The proposing node.
    pub proposer: NodeName,
}

/// A Paxos instance, which decides the ring that follows `parent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decree {
    /// The preceding chosen ring.
    pub parent: RingId,
    /// That ring's digest.
    pub digest: RingDigest,
}

impl Decree {
    /// Returns the decree that follows `ring`.
    pub fn after(ring: &Ring) -> Decree {
        Decree {
            parent: ring.id(),
            digest: ring.digest(),
        }
    }

    /// Returns whether `ring` is a valid value for this decree: a direct successor of its parent.
    pub fn admits(&self, ring: &Ring) -> bool {
        ring.cluster == self.parent.cluster
            && ring.lineage == self.parent.lineage
            && ring.epoch == Epoch(self.parent.epoch.0 + 1)
            && ring.parent == self.digest
    }
}

/// A value that an acceptor has accepted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot at which it was accepted.
    pub ballot: Ballot,
    /// The proposed ring. It must not be used, served or gossiped until it is known to be chosen.
    pub ring: Arc<Ring>,
}

/// A member's acceptor state for one decree. It is persisted before any reply reveals it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Acceptor {
    /// The decree that this state applies to. It has no meaning for other decrees.
    pub decree: Decree,
    /// The highest promised ballot. Lower ballots are rejected.
    pub promised: Option<Ballot>,
    /// The most recently accepted value.
    pub accepted: Option<Accepted>,
}

impl Acceptor {
    /// Creates an acceptor that has made no promise.
    pub fn fresh(decree: Decree) -> Acceptor {
        Acceptor {
            decree,
            promised: None,
            accepted: None,
        }
    }

    /// Promises to reject ballots below `ballot`. Idempotent. Fails with the higher ballot if one
    /// was already promised.
    pub fn promise(&mut self, ballot: &Ballot) -> Result<(), Ballot> {
        match &self.promised {
            Some(promised) if promised > ballot => Err(promised.clone()),
            _ => {
                self.promised = Some(ballot.clone());
                Ok(())
            }
        }
    }

    /// Accepts `ring` at `ballot`. Idempotent. Fails with the higher ballot if one was already
    /// promised.
    pub fn accept(&mut self, ballot: &Ballot, ring: Arc<Ring>) -> Result<(), Ballot> {
        self.promise(ballot)?;
        self.accepted = Some(Accepted {
            ballot: ballot.clone(),
            ring,
        });
        Ok(())
    }
}

/// Returns whether `voters` form a weighted majority of the voting members of `ring`. Any two
/// majorities intersect.
///
/// If the number of voting members is even, the claimant has one and a half votes. In a two-node
/// cluster, the claimant can therefore proceed alone.
pub fn is_majority(ring: &Ring, voters: &BTreeSet<NodeName>) -> bool {
    let votes = |node: &NodeName| ring.members.get(node).is_some_and(|m| m.status.votes());
    let electorate = ring.electorate().count();
    // This runs for every vote, so skip the per-voter lookups while there are clearly too few.
    if 2 * voters.len() < electorate {
        return false;
    }
    let extra = electorate.is_multiple_of(2) && votes(&ring.claimant);
    // In half votes.
    let all = 2 * electorate + usize::from(extra);
    let for_it = 2 * voters.iter().filter(|node| votes(node)).count()
        + usize::from(extra && voters.contains(&ring.claimant));
    2 * for_it > all
}

/// Returns whether the claimant named in `ring` is a valid member. Any other status ends its role.
pub fn has_claimant(ring: &Ring) -> bool {
    let claimant = ring.members.get(&ring.claimant);
    claimant.is_some_and(|member| member.status == Status::Valid)
}

/// Returns the rank of `node` in the order of takeover from a failed claimant, or `None` if it is
/// not eligible. The order is by name, over the valid, unsuspected members other than the claimant.
pub fn takeover_rank(
    ring: &Ring,
    node: &NodeName,
    suspected: &BTreeSet<NodeName>,
) -> Option<usize> {
    let heirs = ring.members.iter().filter(|(name, member)| {
        member.status == Status::Valid
            && **name != ring.claimant
            && (*name == node || !suspected.contains(*name))
    });
    heirs.into_iter().position(|(name, _)| name == node)
}

/// Returns the claimant for `proposal`: the current one if it is a valid member, otherwise the
/// first valid, unsuspected member by name, otherwise the first valid member. `None` if no member
/// is valid.
pub fn successor(proposal: &Ring, suspected: &BTreeSet<NodeName>) -> Option<NodeName> {
    if has_claimant(proposal) {
        return Some(proposal.claimant.clone());
    }
    let valid = |name: &&NodeName| proposal.members[*name].status == Status::Valid;
    let names = proposal.members.keys();
    let reachable = names
        .clone()
        .filter(valid)
        .find(|name| !suspected.contains(*name));
    reachable.or_else(|| names.clone().find(valid)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Member;
    use crate::ring::ClusterId;
    use crate::slot::PartitionCount;

    fn ring(voters: &[&str], claimant: &str) -> Ring {
        let member = Member::for_test(1, Status::Valid);
        let q = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(ClusterId(1), "test", q, 3, claimant.into(), member.clone());
        for voter in voters {
            ring.members.insert(NodeName::from(*voter), member.clone());
        }
        ring
    }

    fn set(names: &[&str]) -> BTreeSet<NodeName> {
        names.iter().map(|n| NodeName::from(*n)).collect()
    }

    #[test]
    fn any_two_majorities_intersect() {
        let names = ["a", "b", "c", "d", "e", "f"];
        for size in 1..=names.len() {
            for claimant in &names[..size] {
                let ring = ring(&names[..size], claimant);
                let subsets: Vec<BTreeSet<NodeName>> = (0..1u32 << size)
                    .map(|bits| {
                        let chosen = (0..size).filter(|i| bits & (1 << i) != 0);
                        chosen.map(|i| NodeName::from(names[i])).collect()
                    })
                    .collect();
                let majorities: Vec<_> = subsets
                    .iter()
                    .filter(|voters| is_majority(&ring, voters))
                    .collect();
                for one in &majorities {
                    assert!(majorities.iter().all(|other| !one.is_disjoint(other)));
                }
                assert!(majorities.contains(&&set(&names[..size])));
            }
        }
        let mut two = ring(&["a", "b"], "b");
        assert!(is_majority(&two, &set(&["b"])) && !is_majority(&two, &set(&["a"])));
        // A claimant that is marked down has no vote, so half of the others is no majority.
        two.members
            .insert("c".into(), two.members[&NodeName::from("a")].clone());
        two.members.get_mut(&NodeName::from("b")).unwrap().status = Status::Down;
        assert!(!is_majority(&two, &set(&["a", "b"])) && !is_majority(&two, &set(&["c"])));
        assert!(is_majority(&two, &set(&["a", "c"])));
    }

    #[test]
    fn acceptor_rejects_ballots_below_its_promise() {
        let parent = ring(&["a", "b", "c"], "a");
        let ballot = |round, proposer: &str| Ballot {
            round,
            proposer: proposer.into(),
        };
        let mut acceptor = Acceptor::fresh(Decree::after(&parent));
        let value = Arc::new(parent.clone());
        assert_eq!(acceptor.accept(&ballot(0, "a"), value.clone()), Ok(()));
        assert_eq!(acceptor.promise(&ballot(1, "b")), Ok(()));
        assert_eq!(acceptor.promise(&ballot(1, "b")), Ok(()));
        assert_eq!(
            acceptor.accept(&ballot(0, "a"), value.clone()),
            Err(ballot(1, "b"))
        );
        assert_eq!(acceptor.promise(&ballot(1, "a")), Err(ballot(1, "b")));
        assert_eq!(acceptor.accept(&ballot(1, "c"), value), Ok(()));
        assert_eq!(acceptor.promised, Some(ballot(1, "c")));
    }

    #[test]
    fn takeover_order_follows_node_names() {
        let ring = ring(&["a", "b", "c", "d"], "a");
        let rank =
            |node: &str, suspected: &[&str]| takeover_rank(&ring, &node.into(), &set(suspected));
        assert_eq!(
            [rank("b", &["a"]), rank("c", &["a"]), rank("d", &["a"])],
            [Some(0), Some(1), Some(2)]
        );
        assert_eq!(
            [rank("c", &["a", "b"]), rank("d", &["a", "b"])],
            [Some(0), Some(1)]
        );
        assert_eq!([rank("a", &[]), rank("x", &[])], [None, None]);
        let mut leaving = ring.clone();
        leaving
            .members
            .get_mut(&NodeName::from("a"))
            .unwrap()
            .status = Status::Leaving;
        assert_eq!(successor(&leaving, &set(&["b"])), Some("c".into()));
        assert_eq!(successor(&ring, &set(&["a"])), Some("a".into()));
    }
}
