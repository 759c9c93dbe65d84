//! Creates, moves and removes replicas to match the ring.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_raft::{Event as RaftEvent, GroupId, ReplicaId, StoreAddress, StoreId};
use rkv_ring::NodeName;

use super::Groups;
use crate::event::{ListedGroup, View};
use crate::placement::raft_options;
use crate::replica::Replica;

/// Stands for a store whose ID is not known yet. Its learner never catches up, and is replaced like
/// that of a lost store once its node reports the real ID.
const UNKNOWN_STORE: StoreId = StoreId(0);

impl Groups {
    pub(super) fn set_view(&mut self, now: u64, view: View) {
        let view = Arc::new(view);
        let before = self.view.replace(view.clone());
        self.removed_nodes.are(now, &view, &self.me.node);
        self.witnesses.set_members(now, &view.others);
        self.guard_all_votes();
        // A former member counts as down, since its liveness is no longer reported. Only
        // force-removed nodes are polled directly.
        let gone = before.iter().flat_map(|before| before.others.keys());
        let gone = gone.filter(|node| !view.others.contains_key(*node));
        let gone = gone.filter(|node| !view.removed.contains(*node));
        for (node, is_up) in view.others.iter().chain(gone.map(|node| (node, &false))) {
            let was_up = before.as_ref().and_then(|view| view.others.get(node));
            if was_up != Some(is_up) {
                self.set_liveness(now, node, *is_up);
            }
        }
        self.bootstrap_assigned_groups(now, &view);
        self.remove_obsolete_replicas(now, &view);
        self.remove_empty_replicas(now);
        if before.as_ref().is_some_and(|it| it.format != view.format) {
            self.schedule.touched.extend(self.replicas.keys());
        }
        // A service may have been paused or resumed, or have got its name by a swap.
        let services = view
            .groups
            .iter()
            .filter(|it| it.policy.partitions.is_some());
        let local = services.filter(|it| self.replicas.get(&it.group).is_some());
        self.schedule.touched.extend(local.map(|it| it.group));
        let is_other_ring = before.is_none_or(|before| before.ring != view.ring);
        if is_other_ring {
            self.coordinator.ring_changed();
            self.shards.step_at = Some(now);
            self.hellos.retain(|node, _| view.others.contains_key(node));
            let is_listed = |group_id: &GroupId| view.groups.iter().any(|it| it.group == *group_id);
            self.recovery.ring_changed(is_listed);
            self.schedule.maintenance_at = now;
        }
        self.send_hellos(is_other_ring);
        self.update_targets(now);
    }

    /// Handles a node going down or coming up.
    pub(super) fn set_liveness(&mut self, now: u64, node: &NodeName, is_up: bool) {
        if !is_up {
            self.hellos.remove(node);
            self.relays.forget(node);
            self.coordinator.is_down(now, node);
        } else {
            self.coordinator.retry_outages(now);
        }
        for (group_id, replica) in self.replicas.iter_mut() {
            let node = node.clone();
            replica.take(now, RaftEvent::Peer { node, is_up });
            self.schedule.touched.insert(*group_id);
        }
        self.review_space(now);
    }

    /// Removes obsolete replicas: their keyspace was dropped, this node changed clusters, or a
    /// later generation exists. An old generation is kept until some node holds data of the new
    /// one, because the node chosen for recovery may have been lost too.
    pub(super) fn remove_obsolete_replicas(&mut self, now: u64, view: &View) {
        let latest = view.groups.iter().map(|it| it.group);
        let latest: BTreeMap<u64, GroupId> = latest.map(|it| (it.number, it)).collect();
        let is_over = |group_id: &&GroupId| {
            let mut latest = latest.get(&group_id.number).into_iter();
            let is_later =
                |it: &GroupId| it.generation > group_id.generation && self.is_hosted_by_any(*it);
            let first = group_id.number >> 32 << 32;
            let was_dropped = first <= view.highest && !view.keyspaces.contains(&first);
            group_id.cluster != view.cluster
                || was_dropped
                || view.removed.contains(&self.me.node)
                    && self.exports.states.contains_key(group_id)
                || view.retired.contains(&group_id.number)
                || !self.recovery.successions.contains_key(group_id) && latest.any(is_later)
        };
        let over = self.replicas.iter().filter(|(_, it)| !it.raft.has_left());
        let over = over.filter(|(group_id, _)| !self.shards.is_founded(**group_id));
        let over = over.map(|(group_id, _)| group_id).filter(is_over);
        let over: Vec<GroupId> = over.copied().collect();
        for group_id in over {
            if !self.is_kept(now, group_id, view) {
                continue;
            }
            self.storage
                .lock()
                .tombstones
                .entry(group_id)
                .or_default()
                .is_over = true;
            self.recovery.successions.remove(&group_id);
            self.with(now, group_id, |replica, env| {
                if !replica.raft.has_left() {
                    replica.leave(env);
                }
            });
        }
    }

    /// Removes the empty replicas of a departing node, which must not become a voter.
    pub(super) fn remove_empty_replicas(&mut self, now: u64) {
        if !self.shutdown.leaves && !self.view.as_ref().is_some_and(|view| view.lets_go) {
            return;
        }
        let is_empty = |replica: &Replica| !replica.raft.has_data() && !replica.raft.has_left();
        let empty = self.replicas.iter().filter(|(_, it)| is_empty(it));
        let empty = empty.filter(|(group_id, _)| !self.shards.is_founded(**group_id));
        for group_id in empty
            .map(|(group_id, _)| *group_id)
            .collect::<Vec<GroupId>>()
        {
            self.with(now, group_id, |replica, env| replica.leave(env));
        }
    }

    /// Bootstraps the groups that the ring assigns to this store.
    ///
    /// That must not wait for the stores of other nodes. A hello under this ring that lacks such a
    /// group lets a forced recovery replace it with an empty one.
    pub(super) fn bootstrap_assigned_groups(&mut self, now: u64, view: &View) {
        let me = (self.me.node.clone(), self.me.store);
        for ring_group in view
            .groups
            .iter()
            .filter(|it| it.founder.as_ref() == Some(&me))
        {
            let group_id = ring_group.group;
            let is_known = self.replicas.contains_key(&group_id)
                || self.storage.lock().tombstones.contains_key(&group_id)
                || self.recovery.is_successor(group_id);
            if is_known {
                continue;
            }
            if let Some(old) = self.predecessor(group_id) {
                let survivor = self.replicas.get(&old);
                let was_sharded = survivor.is_some_and(|it| !it.state().shard.is_whole());
                if ring_group.shards.0 > 1 || was_sharded {
                    self.loss_reporter.report_recovered(ring_group);
                }
                self.recovery.successions.insert(old, group_id);
                self.with(now, old, Replica::end_for_successor);
                continue;
            }
            // A store bootstraps a group only once, so its ID can serve as the replica number.
            if self.create(group_id, self.me.store.0, now) {
                // The other shards keep their keys, so the keyspace would appear to be recovered.
                if group_id.generation > 1 && ring_group.shards.0 > 1 {
                    self.loss_reporter
                        .report_emptied(ring_group, ring_group.slots);
                }
                // The log has no time yet, so even an unconfirmed reading is the best there is.
                let unix_ms = self.clock.map(|reading| reading.unix_ms_at(now));
                let peers = self.first_peers(ring_group);
                self.with(now, group_id, |replica, env| {
                    replica.take(env.now, RaftEvent::Clock { unix_ms });
                    let (first, end) = ring_group.slots;
                    replica.bootstrap(env.now, first..end, peers);
                });
            }
        }
    }

    /// Returns the other voters with which a group starts: one on each of its nodes that is up and
    /// can take a replica. It then survives the loss of a node from its first write on.
    fn first_peers(&self, ring_group: &ListedGroup) -> Vec<ReplicaId> {
        let replica_on = |node: &NodeName| {
            let hello = self.hellos.get(node)?;
            let site = StoreAddress {
                node: node.clone(),
                store: hello.store,
            };
            let number = hello.store.0;
            (!hello.is_full && !hello.leaves).then_some(ReplicaId { site, number })
        };
        ring_group.row.iter().filter_map(replica_on).collect()
    }

    /// Gives each replica the Raft options and the size limit of its keyspace.
    fn update_options(&mut self, now: u64) {
        for ring_group in self.view.iter().flat_map(|view| &view.groups) {
            if let Some(replica) = self.replicas.get_mut(&ring_group.group) {
                let options = raft_options::for_keyspace(&self.options, &ring_group.policy.raft);
                replica.raft.set_options(now, options);
                replica.set_eviction(now, ring_group.policy.eviction);
                self.schedule.touched.insert(ring_group.group);
            }
        }
    }

    /// Gives each replica its options, and its group's target placement once the target stores are
    /// known.
    pub(super) fn update_targets(&mut self, now: u64) {
        self.update_options(now);
        let Some(view) = &self.view else {
            return;
        };
        let mut targets = Vec::new();
        for ring_group in &view.groups {
            let Some(replica) = self.replicas.get(&ring_group.group) else {
                continue;
            };
            let lacks_voters =
                replica.raft.votes() && replica.raft.members().voters.len() < ring_group.row.len();
            let site = |node: &NodeName| {
                let store = self.store_on(node);
                let node = node.clone();
                let reported = store.map(|store| StoreAddress {
                    node: node.clone(),
                    store,
                });
                let address = reported.or_else(|| replica.raft.address_of(&node));
                // Such a group must not wait for a node that is down before it adds the others.
                let is_skipped = lacks_voters && view.others.get(&node) == Some(&false);
                let store = UNKNOWN_STORE;
                address.or(is_skipped.then_some(StoreAddress { node, store }))
            };
            let leaves = |node: &NodeName| match *node == self.me.node {
                true => self.shutdown.leaves,
                false => self.hellos.get(node).is_some_and(|hello| hello.leaves),
            };
            let stay = ring_group.row.iter().filter(|node| !leaves(node));
            let stay = stay.filter(|node| !self.is_too_old(replica, node));
            let mut sites = stay.map(site).collect::<Option<Vec<StoreAddress>>>();
            if sites.is_none() && ring_group.row.iter().any(leaves) {
                // A target store is still unknown, and the departing node cannot wait for it.
                let voters = replica.raft.members().voters.iter().map(|id| &id.site);
                let voters = voters.filter(|site| !leaves(&site.node));
                sites = Some(voters.cloned().collect());
            }
            if let Some(sites) = sites {
                targets.push((ring_group.group, sites));
            }
        }
        for (group_id, sites) in targets {
            self.with(now, group_id, |replica, env| {
                replica.take(env.now, RaftEvent::Target(sites));
            });
        }
    }
}
