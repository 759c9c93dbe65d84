//! Restarts groups that have lost their majority for good, as a new generation: from the replica with the longest log, or empty if none is
//! left.
//!
//! **Nothing acknowledged is lost unless an operator has accepted it**, or there is no copy of it. What a group acknowledged is
//! on a majority of its voters. While fewer than that are lost, one of the others has it, and of these the one with the highest
//! last entry has everything. So all members of the ring must have said what they hold, each after the loss was suspected
//! here and by the same ring. Where more voters are lost, an operator has removed their nodes, which do not answer, or has accepted
//! the loss.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rkv_messages::groups::Held;
use rkv_raft::{GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use super::Groups;
use super::shards::number_of;
use crate::event::{Effect, View};
use crate::opening;
use crate::replica::{Replica, Which};
use crate::state::damaged;

/// What has become of a group's majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Majority {
    /// It is there, or may come back.
    Possible,
    /// It is lost for good, and what was acknowledged last may be lost with it.
    Lost,
    /// It is lost for good, and the group may go on from what is left.
    GivenUp,
}

impl Groups {
    /// Whether this replica's group can have a majority again, by what its log says of its members.
    pub(super) fn majority_of(&self, of: GroupId, replica: &Replica, view: &View) -> Majority {
        let is_removed = |id: &&ReplicaId| {
            let node = &id.site.node;
            let is_member = *node == self.me.node || view.others.contains_key(node);
            !is_member && !self.outcasts.still_runs(node)
        };
        let is_gone = |id: &&ReplicaId| {
            let node = &id.site.node;
            let hello = self.hellos.get(node).map(|hello| hello.store);
            let store = match *node == self.me.node {
                true => Some(self.me.store),
                false => hello,
            };
            is_removed(id) || store.is_some_and(|store| store != id.site.store)
        };
        let members = replica.members();
        let halves = [&members.voters, &members.incoming];
        let mut result = Majority::Possible;
        for voters in halves.into_iter().filter(|half| !half.is_empty()) {
            let most = voters.len() / 2;
            let gone = voters.iter().filter(is_gone).count();
            if voters.len() - gone > most {
                continue;
            }
            let removed = voters.iter().filter(is_removed).count();
            let is_safe = gone <= most;
            let is_accepted = voters.len() - removed <= most || self.accepted.contains(&of);
            if !is_safe && !is_accepted {
                return Majority::Lost;
            }
            result = Majority::GivenUp;
        }
        result
    }

    /// The replica from which a group would go on, and its node: that of the latest generation whose log is the furthest.
    fn heir(&self, now: u64, of: GroupId) -> Option<(Held, NodeName)> {
        let mine = self.held().map(|held| (held, self.me.node.clone()));
        let theirs = self.hellos.iter().flat_map(|(node, hello)| {
            let holds = hello.holds.iter();
            holds.map(|held| (*held, node.clone()))
        });
        let is_of = |held: &Held| {
            (held.group.cluster, held.group.number) == (of.cluster, of.number)
                && held.group.generation <= of.generation
        };
        let all = mine.chain(theirs).chain(self.outcasts.held(now));
        let all = all.filter(|(held, _)| is_of(held));
        all.max_by_key(|(held, node)| (held.group.generation, held.last, Reverse(node.clone())))
    }

    /// Has the ring list the next generation of groups that are lost, where this node is to begin it.
    pub(super) fn begin_anew(&mut self, now: u64, view: &View) -> Vec<Effect> {
        if view.removed.contains(&self.me.node) || !self.outcasts.are_known() {
            return Vec::new();
        }
        let mut effects = Vec::new();
        let mut is_news = false;
        let theirs = self.hellos.values().flat_map(|hello| &hello.holds);
        let there: BTreeSet<GroupId> = theirs.map(|held| held.group).collect();
        for listed in &view.groups {
            let of = listed.group;
            // What is to come from a split, or is being taken in, is its neighbour's business.
            let is_busy = listed.is_expected || listed.wish.is_some();
            if is_busy || self.successions.values().any(|next| *next == of) {
                continue;
            }
            // So it is with nearly all of many groups.
            let is_well = match self.replicas.get(&of) {
                Some(replica) => !replica.is_leaderless(),
                None => there.contains(&of),
            };
            if is_well {
                self.suspected.remove(&of);
                continue;
            }
            let (founder, is_lost) = match self.heir(now, of) {
                Some((held, node)) if held.group == of => {
                    let replica = self.replicas.get(&of).filter(|it| it.is_leaderless());
                    let majority = replica.map(|it| self.majority_of(of, it, view));
                    (Some(node), majority == Some(Majority::GivenUp))
                }
                // Nothing is left of this generation.
                Some((_, node)) => (Some(node), true),
                None => (listed.row.iter().min().cloned(), true),
            };
            if !is_lost || founder.as_ref() != Some(&self.me.node) {
                self.suspected.remove(&of);
                continue;
            }
            let answered = self.suspected.entry(of).or_insert_with(|| {
                is_news = true;
                BTreeSet::new()
            });
            if view.others.keys().all(|node| answered.contains(node)) {
                effects.push(Effect::Begin {
                    keyspace: listed.keyspace.clone(),
                    group: number_of(of),
                    over: Some(of.generation),
                    store: self.me.store,
                });
            } else {
                is_news = true;
            }
        }
        if is_news {
            self.greet(true);
        }
        effects
    }

    /// The latest earlier generation of a group that has something here.
    pub(super) fn predecessor(&self, of: GroupId) -> Option<GroupId> {
        let earlier = self.held().map(|held| held.group).filter(|it| {
            (it.cluster, it.number) == (of.cluster, of.number) && it.generation < of.generation
        });
        earlier.max()
    }

    /// The next generation takes over all that the replica of the last one had on disk.
    pub(super) fn succeed(&mut self, old: GroupId, next: GroupId, now: u64) -> Result<(), Error> {
        let found = opening::group(&self.store, old)?;
        let which = found
            .which
            .ok_or_else(|| damaged("a replica without a name"))?;
        let (site, number) = (self.me.clone(), self.me.store.0);
        let id = ReplicaId { site, number };
        let entries = found.saved.entries.len();
        let first = found.saved.base.at.index + 1;
        let saved = found.saved.succeeded_by(id.clone()).map_err(damaged)?;
        let plot = which.plot;
        let opening = self.opening(next, Which { id, plot }, saved.clone());
        let mut replica = Replica::open(self.store.clone(), opening, now)?;
        let stone = self.stones.entry(old).or_default();
        stone.is_over = true;
        replica.takes_over(&saved, old, stone, first..first + entries as u64);
        self.replicas.remove(&old);
        self.is_due(old, None);
        self.add(replica, now);
        self.aim(now);
        tracing::warn!(
            group = next.number,
            generation = next.generation,
            "a strong keyspace has lost most of its replicas for good, and goes on from the one on this node"
        );
        Ok(())
    }
}
