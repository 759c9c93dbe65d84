//! Recovers a group that has permanently lost its majority as a new generation: from the replica
//! with the most up-to-date log, or empty if none is left.
//!
//! **No acknowledged write is lost unless an operator has accepted the loss** or no replica has the
//! write. An acknowledged write is on a majority of the voters. If fewer than a majority are lost,
//! a survivor has it, and the survivor with the highest last entry has all such writes. Recovery
//! therefore waits until every ring member has reported its replicas, after the loss was suspected
//! here and under the same ring. If more voters are lost, an operator must have removed their
//! unresponsive nodes or accepted the loss.
//!
//! A pending split or merge needs a leader, so recovery cannot wait for it. The new generation
//! decides a merge, and completes a split that its log contains. Other splits are resolved first.
//! `missed_resharding` handles those that were completed without the survivor.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_messages::groups::HostedReplica;
use rkv_raft::{GroupId, Position, ReplicaId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;
use rkv_storage::Error;

use super::Groups;
use crate::event::{Effect, ListedGroup, ShardPlan, View};
use crate::log_names::log_shard;
use crate::placement::number_of;
use crate::replica::Replica;
use crate::replica::log_writer::Predecessor;
use crate::shard::entry::ShardEntry;
use crate::shard::{ABSORBED_GENERATION, UNSPLIT_GENERATION};
use crate::store::corrupt;
use crate::store::opening::{self, ReplicaRecord};

/// The condition of a group's majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Majority {
    /// It is available or may return.
    Possible,
    /// It is permanently lost, possibly with the latest acknowledged writes.
    Lost,
    /// It is permanently lost, and the group may recover from the survivors.
    Recoverable,
}

/// Returns whether a log entry is the split that creates `child`.
fn is_split_into(entry: &Bytes, child: GroupId) -> bool {
    matches!(ShardEntry::of_log_entry(entry), Some(ShardEntry::Split { group, .. }) if group == child)
}

impl Groups {
    /// Returns whether the group can regain a majority, according to this replica's membership.
    pub(super) fn majority_of(
        &self,
        group_id: GroupId,
        replica: &Replica,
        view: &View,
    ) -> Majority {
        let is_removed = |id: &&ReplicaId| {
            let node = &id.site.node;
            let is_member = *node == self.me.node || view.others.contains_key(node);
            !is_member && !self.removed_nodes.still_runs(&id.site)
        };
        let is_gone = |id: &&ReplicaId| {
            let store = self.store_on(&id.site.node);
            is_removed(id)
                || store.is_some_and(|store| store != id.site.store)
                || self.cannot_vote(group_id, &id.site.node)
        };
        let members = replica.raft.members();
        let halves = [&members.voters, &members.incoming];
        let mut result = Majority::Possible;
        for voters in halves.into_iter().filter(|half| !half.is_empty()) {
            let max = voters.len() / 2;
            let gone = voters.iter().filter(is_gone).count();
            if voters.len() - gone > max {
                continue;
            }
            let removed = voters.iter().filter(is_removed).count();
            // A log is of no use without its state, and the next best may lack writes.
            let is_safe = gone <= max && !replica.has_lost_state();
            let is_accepted =
                voters.len() - removed <= max || self.recovery.accepted.contains(&group_id);
            if !is_safe && !is_accepted {
                return Majority::Lost;
            }
            result = Majority::Recoverable;
        }
        result
    }

    /// Returns the position by which a local replica competes to be the source of a recovery.
    ///
    /// The other survivors are deleted afterwards, so one without a state ranks last. Its log counts
    /// until an operator has accepted the loss of the writes that only it may have.
    pub(super) fn recovery_rank(&self, replica: &Replica) -> Position {
        let (group_id, view) = (replica.raft.group_id(), self.view.as_deref());
        let is_recoverable =
            |view| self.majority_of(group_id, replica, view) == Majority::Recoverable;
        match replica.has_lost_state() && view.is_some_and(is_recoverable) {
            true => Position::default(),
            false => replica.raft.recovery_rank(replica.state().applied.index),
        }
    }

    /// Returns the replica to recover from, and its node: the most up-to-date one of the latest
    /// generation.
    fn recovery_source(
        &self,
        now: u64,
        ring_group: &ListedGroup,
        local: &[HostedReplica],
    ) -> Option<(HostedReplica, NodeName)> {
        let group_id = ring_group.group;
        let mine = local
            .iter()
            .copied()
            .map(|hosted| (hosted, self.me.node.clone()));
        let theirs = self.hellos.iter().flat_map(|(node, hello)| {
            let holds = hello.holds.iter();
            holds.map(|hosted| (*hosted, node.clone()))
        });
        let is_of = |hosted: &HostedReplica| {
            (hosted.group.cluster, hosted.group.number) == (group_id.cluster, group_id.number)
                && hosted.group.generation <= group_id.generation
        };
        let removed = self
            .removed_nodes
            .hosted(now, ring_group.election_allowance_ms());
        let all = mine.chain(theirs).chain(removed);
        let all = all.filter(|(hosted, _)| is_of(hosted));
        all.max_by_key(|(hosted, node)| {
            (hosted.group.generation, hosted.last, Reverse(node.clone()))
        })
    }

    /// Asks the ring to list the next generation of each lost group that this node should recover.
    pub(super) fn recover_lost_groups(&mut self, now: u64, view: &View) -> Vec<Effect> {
        if view.removed.contains(&self.me.node) || !self.removed_nodes.are_known() {
            return Vec::new();
        }
        let mut effects = Vec::new();
        let mut is_news = false;
        let local = self.recovery_sources();
        let theirs = self.hellos.values().flat_map(|hello| &hello.holds);
        let there: BTreeSet<GroupId> = theirs.map(|hosted| hosted.group).collect();
        for ring_group in &view.groups {
            let group_id = ring_group.group;
            // A group that is being split off or absorbed waits for its left neighbour to report
            // the outcome.
            let is_busy = ring_group.is_expected
                || matches!(ring_group.wish, Some((_, ShardPlan::Yield { .. })));
            if is_busy || self.recovery.is_successor(group_id) {
                continue;
            }
            // Fast path: nearly all groups are healthy.
            let is_well = match self.replicas.get(&group_id) {
                Some(replica) => !replica.raft.is_leaderless(),
                None => there.contains(&group_id),
            };
            let absorbed_id = GroupId {
                generation: ABSORBED_GENERATION,
                ..group_id
            };
            let is_absorbed =
                || there.contains(&absorbed_id) || local.iter().any(|it| it.group == absorbed_id);
            if is_well || is_absorbed() {
                self.recovery.clear_suspicion(group_id);
                continue;
            }
            let (founder, is_lost) = match self.recovery_source(now, ring_group, &local) {
                Some((hosted, node)) if hosted.group == group_id => {
                    let replica = self
                        .replicas
                        .get(&group_id)
                        .filter(|it| it.raft.is_leaderless());
                    let majority = replica.map(|it| self.majority_of(group_id, it, view));
                    (Some(node), majority == Some(Majority::Recoverable))
                }
                // The keys may have yet to be split off, and are older than any that were set aside.
                Some((hosted, node)) if hosted.group.generation == UNSPLIT_GENERATION => {
                    let is_split_off = self.predecessor(group_id).is_some();
                    (Some(node), is_split_off && !self.is_data_set_aside())
                }
                // Nothing is left of this generation.
                Some((_, node)) => (Some(node), true),
                // An empty group would hide the data that an operator can still salvage.
                None => (
                    ring_group.row.iter().min().cloned(),
                    !self.is_data_set_aside(),
                ),
            };
            if !is_lost || founder.as_ref() != Some(&self.me.node) {
                self.recovery.clear_suspicion(group_id);
                continue;
            }
            let (is_new, answered) = self.recovery.suspect(group_id);
            is_news |= is_new;
            if view.others.keys().all(|node| answered.contains(node)) {
                let keyspace = ring_group.keyspace.clone();
                effects.push(match self.resolve_split(ring_group, &there) {
                    Some(change) => Effect::Shards { keyspace, change },
                    None => Effect::Begin {
                        keyspace,
                        group: number_of(group_id),
                        over: Some(group_id.generation),
                        store: self.me.store,
                    },
                });
            } else {
                is_news = true;
            }
        }
        if is_news {
            self.send_hellos(true);
        }
        effects
    }

    /// Returns the outcome of a lost group's pending split, unless recovery completes it.
    /// `remote` lists the groups that other nodes host.
    ///
    /// The split must not be proposed again: the lost majority may have created the new group with
    /// other members.
    fn resolve_split(
        &self,
        ring_group: &ListedGroup,
        remote: &BTreeSet<GroupId>,
    ) -> Option<ShardChange> {
        let (plan_id, ShardPlan::Split { at, into }) = ring_group.wish? else {
            return None;
        };
        if remote.contains(&into) || self.replica_with_data(into).is_some() {
            let group = number_of(into);
            return Some(ShardChange::IsSplit { group, at });
        }
        let source = self
            .replica_with_data(ring_group.group)
            .or_else(|| self.replica_with_data(self.predecessor(ring_group.group)?));
        let is_logged = source.is_some_and(|it| self.may_have_split(it, into));
        (!is_logged).then_some(ShardChange::CalledOff { wish: plan_id })
    }

    /// Returns whether a replica has the split that creates `child`. An unreadable or partly
    /// stored log may have it.
    fn may_have_split(&self, replica: &Replica, child: GroupId) -> bool {
        let Ok(stored) = opening::group(&self.store, replica.raft.group_id()) else {
            return true;
        };
        let log = stored.saved;
        replica.state().shard.has_founded(child)
            || replica.raft.last() > log.base.at.index + log.entries.len() as u64
            || log.entries.iter().any(|it| is_split_into(it, child))
    }

    /// Returns the latest earlier generation of a group that has data on this node.
    pub(super) fn predecessor(&self, group_id: GroupId) -> Option<GroupId> {
        let earlier = self.hosted().map(|hosted| hosted.group).filter(|it| {
            (it.cluster, it.number) == (group_id.cluster, group_id.number)
                && it.generation < group_id.generation
        });
        earlier.max()
    }

    /// Starts the next generation from everything that the previous one's replica had on disk.
    pub(super) fn succeed(&mut self, old: GroupId, next: GroupId, now: u64) -> Result<(), Error> {
        let stored = opening::group(&self.store, old)?;
        let record = stored
            .record
            .ok_or_else(|| corrupt("missing replica record"))?;
        let (site, number) = (self.me.clone(), self.me.store.0);
        let id = ReplicaId { site, number };
        let entries = stored.saved.entries.len();
        let first = stored.saved.base.at.index + 1;
        let saved = stored.saved.succeeded_by(id.clone()).map_err(corrupt)?;
        let prefix = record.prefix;
        let opening = self.opening(next, ReplicaRecord::new(id, prefix), saved.clone());
        let mut replica = Replica::open(self.store.clone(), opening, now)?;
        let mut storage = self.storage.lock();
        let tombstone = storage.tombstones.entry(old).or_default();
        tombstone.is_over = true;
        let predecessor = Predecessor {
            group_id: old,
            tombstone,
            entries: first..first + entries as u64,
            chunks: stored.chunks,
        };
        replica.take_over(&saved, predecessor);
        drop(storage);
        self.remove(old);
        self.add(replica, now);
        self.update_targets(now);
        log_shard!(
            warn,
            next,
            generation = next.generation,
            "a Raft keyspace has permanently lost its majority; recovering from the replica \
             on this node"
        );
        Ok(())
    }
}
