//! The replicas of a partition that a request needs, as a pure description.
//!
//! Readiness, health and `can-stop` all evaluate these, each with its own evidence about the nodes.

use std::collections::BTreeSet;
use std::fmt;

use rkv_messages::message::ServiceId;
use rkv_quorum::policy::{Defaults, GetOptions, GetPolicy, PutOptions, PutPolicy, majority};
use rkv_ring::NodeName;
use rkv_ring::keyspace::{Keyspace, Properties};
use rkv_vnode::View;

use crate::keyspace::with;

/// The part that a node can take in the requests to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ability {
    /// Whether its replies to reads count.
    pub replies: bool,
    /// Whether it stores writes, as an owner or as a fallback.
    pub stores: bool,
}

impl Ability {
    /// Returns the ability of a node that does both or neither.
    pub fn all_if(is_able: bool) -> Ability {
        Ability {
            replies: is_able,
            stores: is_able,
        }
    }
}

/// The replicas that one kind of request needs in each partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quorum {
    /// Some of the first `n` replica positions. A node counts once for each that it holds.
    Positions {
        /// The number of positions that take part.
        n: u8,
        /// The positions whose owners must reply. A fallback has only the keys that it was sent.
        replies: u8,
        /// The positions that must store a write, on an owner or a fallback.
        w: u8,
        /// The positions whose owners must store it.
        pw: u8,
    },
    /// A majority of the distinct owners, so that every acknowledged write stays available.
    DistinctOwners,
    /// The distinct owners that store the writes of a user-defined service's calls by default.
    Service {
        /// Its number.
        id: ServiceId,
        /// Its name.
        name: String,
    },
}

impl Quorum {
    /// Returns the replies of a majority of `ring_n` positions.
    pub fn majority(ring_n: u8) -> Quorum {
        Quorum::Positions {
            n: ring_n,
            replies: majority(ring_n),
            w: 0,
            pw: 0,
        }
    }

    /// Returns the quorum of a keyspace's reads, given the node's `default.*` settings.
    pub fn of_reads(keyspace: &Keyspace, defaults: &Defaults, ring_n: u8) -> Option<Quorum> {
        let read = read_policy(&keyspace.active_properties(), defaults, ring_n)?;
        Some(Quorum::Positions {
            n: read.n,
            replies: read.r.max(read.pr),
            w: 0,
            pw: 0,
        })
    }

    /// Returns the smaller quorum with which a plain get finds an existing key: one owner, and
    /// fallbacks for the rest of r. `None` if the keyspace does not allow that.
    pub fn of_lone_owner(keyspace: &Keyspace, defaults: &Defaults, ring_n: u8) -> Option<Quorum> {
        let read = read_policy(&keyspace.active_properties(), defaults, ring_n)?;
        (read.pr <= 1 && read.notfound_ok).then_some(Quorum::Positions {
            n: read.n,
            replies: 1,
            w: read.r,
            pw: 0,
        })
    }

    /// Returns the quorum of a keyspace's writes and, while its n changes, the previous one.
    pub fn of_writes(keyspace: &Keyspace, defaults: &Defaults, ring_n: u8) -> Vec<Quorum> {
        let quorum = |properties: Properties| {
            let mut defaults = with(&properties, defaults);
            let mut write = PutPolicy::new(&PutOptions::default(), &defaults, ring_n).ok()?;
            if properties.counters {
                write = write.with_majority(&defaults);
            }
            let PutPolicy { n, w, pw, .. } = write;
            // Every write of an element starts with a read, which makes do with w replies.
            defaults.r = Some(defaults.r.unwrap_or(majority(n)).min(w));
            let read = GetPolicy::new(&GetOptions::default(), &defaults, ring_n).ok()?;
            let replies = read.pr;
            Some(Quorum::Positions { n, replies, w, pw })
        };
        let properties = [Some(keyspace.properties), keyspace.previous_properties()];
        properties
            .into_iter()
            .flatten()
            .filter_map(quorum)
            .collect()
    }

    /// Returns the owners in `replica_set` that take part, once for each time that they count.
    pub fn owners<'a>(&self, view: &View, replica_set: &'a [NodeName]) -> Vec<&'a NodeName> {
        let distinct = || BTreeSet::from_iter(replica_set).into_iter();
        match self {
            Quorum::Positions { n, .. } => replica_set.iter().take(usize::from(*n)).collect(),
            Quorum::DistinctOwners => distinct().collect(),
            Quorum::Service { id, name } => distinct()
                .filter(|node| view.offers_named(node, *id, name))
                .collect(),
        }
    }

    /// Returns whether a request to a partition with this replica set succeeds.
    pub fn is_met(
        &self,
        view: &View,
        replica_set: &[NodeName],
        ability: impl Fn(&NodeName) -> Ability,
    ) -> bool {
        let owners = self.owners(view, replica_set);
        let count = |counts: fn(Ability) -> bool| {
            owners.iter().filter(|node| counts(ability(node))).count()
        };
        let serving = || count(|it| it.replies && it.stores);
        match self {
            Quorum::Positions { replies, w, pw, .. } => {
                let stored = count(|it| it.stores);
                let lacking = usize::from(*w).saturating_sub(stored);
                let members = view.ring().members.iter();
                let fallbacks = members.filter(|(node, member)| {
                    member.status.stands_in() && !replica_set.contains(node) && ability(node).stores
                });
                count(|it| it.replies) >= usize::from(*replies)
                    && stored >= usize::from(*pw)
                    && fallbacks.take(lacking).count() == lacking
            }
            Quorum::DistinctOwners => serving() > owners.len() / 2,
            Quorum::Service { .. } => {
                serving() >= usize::from(majority(view.ring().replicas)).min(owners.len())
            }
        }
    }
}

fn read_policy(properties: &Properties, defaults: &Defaults, ring_n: u8) -> Option<GetPolicy> {
    GetPolicy::new(&GetOptions::default(), &with(properties, defaults), ring_n).ok()
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Quorum::Positions { n, replies, w, pw } => {
                let replicas = replies.max(w).max(pw);
                write!(f, "{replicas} of {n} replicas")
            }
            Quorum::DistinctOwners => f.write_str("a majority of the owners"),
            Quorum::Service { .. } => f.write_str("a majority of the owners that run it"),
        }
    }
}
