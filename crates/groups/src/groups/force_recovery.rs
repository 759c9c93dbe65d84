//! Recovers a group that has permanently lost its majority as a new generation: from the replica
//! with the most up-to-date log, or empty if none is left.
//!
//! **No acknowledged write is lost unless an operator has accepted the loss** or no replica has the
//! write. An acknowledged write is on a majority of the voters. If fewer than a majority are lost,
//! a survivor has it, and the survivor with the highest last entry has all such writes. Recovery
//! therefore waits until every ring member has reported its replicas, after the loss was suspected
//! here and under the same ring. If more voters are lost, an operator must have removed their
//! unresponsive nodes or accepted the loss.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rkv_messages::groups::HostedReplica;
use rkv_raft::{GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use super::Groups;
use crate::event::{Effect, ListedGroup, View};
use crate::placement::number_of;
use crate::replica::Replica;
use crate::replica::log_writer::Predecessor;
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
            is_removed(id) || store.is_some_and(|store| store != id.site.store)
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
            let is_safe = gone <= max;
            let is_accepted = voters.len() - removed <= max || self.accepted.contains(&group_id);
            if !is_safe && !is_accepted {
                return Majority::Lost;
            }
            result = Majority::Recoverable;
        }
        result
    }

    /// Returns the replica to recover from, and its node: the most up-to-date one of the latest
    /// generation.
    fn recovery_source(
        &self,
        now: u64,
        ring_group: &ListedGroup,
    ) -> Option<(HostedReplica, NodeName)> {
        let group_id = ring_group.group;
        let mine = self.hosted().map(|hosted| (hosted, self.me.node.clone()));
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
        let theirs = self.hellos.values().flat_map(|hello| &hello.holds);
        let there: BTreeSet<GroupId> = theirs.map(|hosted| hosted.group).collect();
        for ring_group in &view.groups {
            let group_id = ring_group.group;
            // A group that is being split off or merged is handled by its neighbour.
            let is_busy = ring_group.is_expected || ring_group.wish.is_some();
            if is_busy || self.successions.values().any(|next| *next == group_id) {
                continue;
            }
            // Fast path: nearly all groups are healthy.
            let is_well = match self.replicas.get(&group_id) {
                Some(replica) => !replica.raft.is_leaderless(),
                None => there.contains(&group_id),
            };
            if is_well {
                self.suspected.remove(&group_id);
                continue;
            }
            let (founder, is_lost) = match self.recovery_source(now, ring_group) {
                Some((hosted, node)) if hosted.group == group_id => {
                    let replica = self
                        .replicas
                        .get(&group_id)
                        .filter(|it| it.raft.is_leaderless());
                    let majority = replica.map(|it| self.majority_of(group_id, it, view));
                    (Some(node), majority == Some(Majority::Recoverable))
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
                self.suspected.remove(&group_id);
                continue;
            }
            let answered = self.suspected.entry(group_id).or_insert_with(|| {
                is_news = true;
                BTreeSet::new()
            });
            if view.others.keys().all(|node| answered.contains(node)) {
                effects.push(Effect::Begin {
                    keyspace: ring_group.keyspace.clone(),
                    group: number_of(group_id),
                    over: Some(group_id.generation),
                    store: self.me.store,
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
        let opening = self.opening(next, ReplicaRecord { id, prefix }, saved.clone());
        let mut replica = Replica::open(self.store.clone(), opening, now)?;
        let tombstone = self.tombstones.entry(old).or_default();
        tombstone.is_over = true;
        let predecessor = Predecessor {
            group_id: old,
            tombstone,
            entries: first..first + entries as u64,
            chunks: stored.chunks,
        };
        replica.take_over(&saved, predecessor);
        self.replicas.remove(&old);
        self.forget_log(old);
        self.set_due(old, None);
        self.add(replica, now);
        self.update_targets(now);
        tracing::warn!(
            group = next.number,
            generation = next.generation,
            "a strong keyspace has permanently lost its majority; recovering from the replica \
             on this node"
        );
        Ok(())
    }
}
