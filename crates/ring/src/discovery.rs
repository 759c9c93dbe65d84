//! Decides which seed a new node joins, and when new nodes become a cluster.
//!
//! **Invariant:** a node without data serves as a new cluster only after every other seed has
//! staged its join there. A seed that is silent may belong to a cluster already, and a seed stages
//! its join at one node only, so nodes with the same seeds never form two clusters. Gossip, which
//! may be stale, decides only where the joins are sent.
//!
//! Each node joins the node with the highest rank:
//!
//! 1. A member of a cluster, or a node that serves and has staged joins.
//! 2. A node that serves on its own.
//! 3. A node that does not serve yet and has staged joins.
//! 4. Any other node.
//!
//! Among equals, the first in the seed list wins. With `cluster.expect` the lowest name wins, so
//! that the order of the list does not matter, and that node commits the joins itself.
//!
//! # Open seed lists
//!
//! A name such as that of a headless Service stands for a set of nodes, of which a name server may
//! return any subset. Such a list is *open*: "every other seed" proves nothing, because two groups
//! of nodes may each see only themselves. The invariant then rests on counting instead:
//!
//! - With `cluster.expect`, a cluster needs that many nodes. A node stages its join at one node
//!   only, so there is at most one cluster if `cluster.expect` is more than half of all nodes.
//! - Without it, no node decides. The joins are staged at the lowest name, which serves only after
//!   an operator has committed them.
//!
//! `view` turns the probes of all addresses into the list of seeds, and determines if it is open.

mod view;

use std::cmp::Reverse;

use crate::change::Change;
use crate::member::{Incarnation, NodeName};
use crate::plan;
use crate::ring::{ClusterId, Ring};

#[doc(hidden)]
pub use self::view::{Contact, SeedProbes, SeedView};

/// How long to wait for all seeds before choosing among those that have answered.
pub const SEED_TIMEOUT_MS: u64 = 10_000;

/// The result of probing a seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seed {
    /// No node accepts connections there.
    Unreachable,
    /// This node itself.
    Itself,
    /// Another node.
    Node {
        /// Its name.
        name: NodeName,
        /// The incarnation of its data directory.
        incarnation: Incarnation,
        /// `None` until gossip has described this incarnation.
        state: Option<SeedState>,
    },
}

/// What gossip reports about a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeedState {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Whether its ring lists another node, as a member or as joining.
    pub has_peers: bool,
    /// Whether it accepts data requests. `None` from older versions.
    pub is_serving: Option<bool>,
}

/// The state of the local node.
#[derive(Debug, Clone, Copy)]
pub struct LocalState<'a> {
    /// Its name.
    pub name: &'a NodeName,
    /// Its ring.
    pub ring: &'a Ring,
    /// Whether its own join is staged in another cluster.
    pub is_joining: bool,
    /// Whether it accepts data requests.
    pub is_serving: bool,
    /// Whether another cluster lists it as a member.
    pub has_conflict: bool,
}

/// The next action of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Stop probing: the node's cluster has formed.
    Done,
    /// Do nothing until the next round of probes.
    Idle,
    /// Probe again soon, because gossip is about to describe a seed.
    AwaitGossip,
    /// The seeds at these indexes have not answered or have not staged their joins. If there are
    /// none, the node waits for more nodes to reach `cluster.expect`, or without it for an operator.
    AwaitSeeds(Vec<usize>),
    /// Stage a join through the seed at this index.
    Join(usize),
    /// The cluster of the seed at this index has discarded this node's join, which an operator
    /// must request again.
    JoinDiscarded(usize),
    /// Discard the joins that are staged here, so that this node can join another.
    ClearJoins,
    /// Begin to serve as a new cluster. An operator commits the staged joins.
    Bootstrap,
    /// Commit the plan with this ID, which consists of joins.
    Commit(String),
}

/// A bug that a simulation injects to verify that its checkers detect it.
///
/// Only builds with debug assertions contain the bugs. Other builds panic if one is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// Correct behaviour.
    #[default]
    None,
    /// A node bootstraps without waiting for seeds that do not answer.
    SilentSeedsIgnored,
}

crate::gate_injected_bugs!(Fault);

/// The ranks of the module's documentation, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    New,
    Forming,
    ServingAlone,
    Cluster,
}

impl Rank {
    /// Older versions do not rank [`Rank::ServingAlone`], so nobody does while a seed `is_mixed`.
    fn of(has_peers: bool, is_serving: bool, is_mixed: bool) -> Rank {
        match (has_peers, is_serving) {
            (true, true) => Rank::Cluster,
            (false, true) if !is_mixed => Rank::ServingAlone,
            (true, false) => Rank::Forming,
            (false, _) => Rank::New,
        }
    }
}

impl Seed {
    fn state(&self) -> Option<&SeedState> {
        match self {
            Seed::Node { state, .. } => state.as_ref(),
            Seed::Unreachable | Seed::Itself => None,
        }
    }

    fn is_listed_in(&self, ring: &Ring) -> bool {
        match self {
            Seed::Unreachable => false,
            Seed::Itself => true,
            Seed::Node {
                name, incarnation, ..
            } => ring
                .members
                .get(name)
                .is_some_and(|member| member.incarnation == *incarnation),
        }
    }
}

/// The discovery state machine of one boot of a node.
#[derive(Debug)]
pub struct Discovery {
    expect: Option<usize>,
    started_ms: u64,
    fault: Fault,
    /// Whether the seeds may stand for more nodes than this node sees.
    is_open: bool,
    /// The serving cluster to which the latest join request went.
    requested: Option<ClusterId>,
    /// The serving cluster that has staged this node's join. If the join is gone, an operator has
    /// discarded it, and it is not requested again.
    staged_in: Option<ClusterId>,
}

impl Discovery {
    /// Creates the state machine at time `now_ms`. `expect` is `cluster.expect`.
    pub fn new(expect: Option<usize>, fault: Fault, now_ms: u64) -> Discovery {
        fault.assert_available();
        Discovery {
            expect,
            started_ms: now_ms,
            fault,
            is_open: false,
            requested: None,
            staged_in: None,
        }
    }

    /// Returns whether [`SEED_TIMEOUT_MS`] has passed.
    pub fn is_late(&self, now_ms: u64) -> bool {
        now_ms >= self.started_ms + SEED_TIMEOUT_MS
    }

    /// Records that the request of the latest [`Action::Join`] has succeeded.
    pub fn join_staged(&mut self) {
        self.staged_in = self.requested;
    }

    /// Returns the seeds for the next [`step`](Discovery::step), and records whether they are open.
    ///
    /// `probes` has the order of `cluster.seeds`, `gossiped` has the other nodes that gossip reports
    /// as up, and `ring` is this node's.
    #[doc(hidden)]
    pub fn observe(
        &mut self,
        ring: &Ring,
        probes: &[SeedProbes],
        gossiped: Vec<Contact>,
    ) -> SeedView {
        let mut view = SeedView::of(probes);
        self.is_open = view.is_open;
        if self.is_open {
            // Without `cluster.expect`, an operator looks for the joins at a node that the name has.
            let is_candidate = |has_rank| has_rank || self.expect.is_some();
            let has_rank = |state: &SeedState| state.has_peers || state.is_serving != Some(false);
            for contact in gossiped {
                if is_candidate(contact.seed.state().is_some_and(has_rank)) {
                    view.add(contact);
                }
            }
            if is_candidate(ring.members.len() > 1) {
                view.add(Contact {
                    seed: Seed::Itself,
                    name: ring.claimant.clone(),
                    address: String::new(),
                });
            }
        }
        view
    }

    /// Returns the action for a round of probes. `seeds` has the order of `cluster.seeds`.
    pub fn step(&mut self, now_ms: u64, local: LocalState<'_>, seeds: &[Seed]) -> Action {
        let has_joiners = local.ring.members.len() > 1;
        if !local.ring.has_sole_member() || has_joiners && local.is_serving {
            return Action::Done;
        }
        if local.is_joining {
            // Its own join and another node's have crossed, and each prevents the other's commit.
            return match self.is_open && has_joiners {
                true => Action::ClearJoins,
                false => Action::Idle,
            };
        }
        let is_awaited = |seed: &Seed| match seed {
            Seed::Unreachable => self.fault.active() != Fault::SilentSeedsIgnored,
            seed => !seed.is_listed_in(local.ring),
        };
        let awaited = (0..seeds.len()).filter(|index| is_awaited(&seeds[*index]));
        let awaited: Vec<usize> = awaited.collect();
        if awaited.is_empty() {
            return self.form(local);
        }
        let wait = match local.is_serving {
            true => Action::Idle,
            false => Action::AwaitSeeds(awaited),
        };
        let (rank, leader) = self.choose_leader(local, seeds);
        let is_late = self.is_late(now_ms);
        let is_undescribed = |seed: &Seed| matches!(seed, Seed::Node { state: None, .. });
        if rank < Rank::Cluster && !is_late && seeds.iter().any(is_undescribed) {
            return Action::AwaitGossip;
        }
        let Some(leader) = leader else {
            return wait;
        };
        let may_be_outranked = match self.expect {
            None if !self.is_open => {
                seeds.contains(&Seed::Itself) && seeds[..leader].contains(&Seed::Unreachable)
            }
            _ => seeds.contains(&Seed::Unreachable),
        };
        // Joins within a partial view would only have to be discarded again.
        let is_partial = self.is_open && self.expect.is_some_and(|expect| seeds.len() < expect);
        if rank == Rank::New && (is_partial || may_be_outranked && !is_late) {
            return wait;
        }
        if has_joiners {
            return Action::ClearJoins;
        }
        let state = seeds[leader].state();
        let serving = state.filter(|state| state.is_serving != Some(false));
        self.requested = serving.map(|state| state.cluster);
        if self.requested.is_some() && self.requested == self.staged_in {
            return Action::JoinDiscarded(leader);
        }
        Action::Join(leader)
    }

    /// Returns the action of a node at which all other seeds have staged their joins.
    fn form(&self, local: LocalState<'_>) -> Action {
        if local.is_serving || local.has_conflict {
            return Action::Idle;
        }
        let Some(expect) = self.expect else {
            return match self.is_open {
                true => Action::AwaitSeeds(Vec::new()),
                false => Action::Bootstrap,
            };
        };
        let ring = local.ring;
        if ring.members.len() < expect {
            return Action::AwaitSeeds(Vec::new());
        }
        let is_join = |change: &Change| matches!(change, Change::Join { .. });
        match plan::plan(ring) {
            None => Action::Bootstrap,
            Some(plan) if plan.changes.iter().all(is_join) => Action::Commit(plan.id),
            // An operator has staged other changes, and so commits them all.
            Some(_) => Action::Idle,
        }
    }

    /// Returns the highest rank, and the index of the seed to join; `None` for this node itself.
    fn choose_leader(&self, local: LocalState<'_>, seeds: &[Seed]) -> (Rank, Option<usize>) {
        let mut states = seeds.iter().filter_map(Seed::state);
        let is_mixed = states.any(|state| state.is_serving.is_none());
        let own_rank = Rank::of(local.ring.members.len() > 1, local.is_serving, is_mixed);
        let is_by_name = (self.expect.is_some() || self.is_open) && !is_mixed;
        let candidates = seeds.iter().enumerate().filter_map(|(index, seed)| {
            let (rank, name) = match seed {
                Seed::Itself => (own_rank, local.name),
                Seed::Node { name, state, .. } if !seed.is_listed_in(local.ring) => {
                    let rank = state.map_or(Rank::New, |state| {
                        Rank::of(state.has_peers, state.is_serving != Some(false), is_mixed)
                    });
                    (rank, name)
                }
                Seed::Node { .. } | Seed::Unreachable => return None,
            };
            let name = is_by_name.then_some(name);
            Some((Reverse(rank), name, index))
        });
        match candidates.min() {
            Some((Reverse(rank), _, index)) if rank >= own_rank => {
                (rank, (seeds[index] != Seed::Itself).then_some(index))
            }
            _ => (own_rank, None),
        }
    }
}

#[cfg(test)]
mod partial_views;
#[cfg(test)]
mod tests;
