//! Settles the replicas that have work, collects their effects, and runs periodic maintenance.

use std::collections::VecDeque;

use rkv_raft::GroupId;

use super::Groups;
use super::step::Executor;
use crate::event::Effect;
use crate::log_names::log_shard;
use crate::replica::{LogDeletion, Replica};
use crate::store::layout;

impl Groups {
    /// Returns whether the groups are idle, with no pending timer.
    pub(crate) fn rest(&self) -> bool {
        self.schedule.next_timer().is_none()
            && self.shards.step_at.is_none()
            && self.removed_nodes.are_none()
            && !self.coordinator.has_outages()
    }

    /// Returns when the groups must next be settled if no event arrives.
    pub fn due(&self) -> u64 {
        let others = [
            self.coordinator.due(),
            self.storage.lock().prefixes.due(),
            self.schedule.next_timer(),
            self.shards.step_at,
        ];
        let timers = others.into_iter().flatten();
        timers.fold(self.schedule.maintenance_at, u64::min)
    }

    /// Appends the effects of all events processed so far.
    pub fn settle(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.settle_with(now, effects, None);
    }

    /// Like [`Groups::settle`], but lets `executor` settle several replicas concurrently.
    #[doc(hidden)]
    pub fn settle_with(
        &mut self,
        now: u64,
        effects: &mut Vec<Effect>,
        mut executor: Option<&mut dyn Executor>,
    ) {
        let first_effect = effects.len();
        self.watch_space(now);
        self.watch_losses(now);
        if now >= self.schedule.maintenance_at {
            self.deliver_mail(now);
            let had_activity = self.schedule.take_activity();
            self.run_maintenance(now, effects);
            self.step_shards(now, effects);
            // Maintenance expires keys, and clients may be waiting for those events.
            let no_key_ends = || {
                self.local_leaders()
                    .all(|it| it.reclaimer.keys_with_ttl(&it.tail) == 0)
            };
            let is_calm = !had_activity && self.rest() && self.policy.rests() && no_key_ends();
            self.schedule.finish_maintenance(now, is_calm);
        } else if self.shards.step_at.is_some_and(|at| now >= at) {
            self.deliver_mail(now);
            self.step_shards(now, effects);
        }
        self.schedule.fire_timers(now);
        let mut local = VecDeque::new();
        loop {
            if let Some(executor) = &mut executor {
                self.run_round(now, effects, *executor);
            }
            self.deliver_mail(now);
            while let Some(group_id) = self.schedule.touched.pop_first() {
                self.before_settling(group_id, 1);
                self.with(now, group_id, Replica::settle);
                self.after_settling(now, group_id, effects);
            }
            let view = self.view.as_deref();
            self.coordinator
                .settle(now, view, &self.me, &mut self.out, effects);
            self.prepare_large_messages();
            let view = self.view.as_deref();
            self.out.post(&self.me.node, view, effects, &mut local);
            if local.is_empty() && !self.open_children(now) {
                break;
            }
            // Deliver all messages before settling, so that concurrent requests share a write.
            for (message, body) in local.drain(..) {
                self.receive(now, self.me.node.clone(), message, body);
            }
        }
        for node in self.coordinator.take_silent() {
            self.choose_relay(now, node);
        }
        let new_effects = &mut effects[first_effect..];
        self.relays.reroute(&self.me.node, new_effects);
        let storage = &mut *self.storage.lock();
        storage.frozen.release(&mut storage.prefixes);
        effects.extend(storage.prefixes.step(now));
    }

    /// Sets the limits of a replica, which is one of `concurrent` that are settled together.
    pub(super) fn before_settling(&mut self, group_id: GroupId, concurrent: usize) {
        // Its voters may have changed, or it is new.
        let needs_space = self.is_full && self.replicas.contains_key(&group_id);
        let space = needs_space.then(|| self.space_of(group_id));
        let Some(replica) = self.replicas.get_mut(&group_id) else {
            return;
        };
        if let Some(space) = space {
            replica.set_space(space);
        }
        let (format, raft) = (replica.state().shard.format(), &mut replica.raft);
        let (memory, archives) = (&self.logs.memory, &self.logs.archives);
        raft.set_log_limit(memory.limit_among(concurrent, raft.log_bytes()));
        raft.set_archive_limit(
            archives.limit_among(concurrent, raft.archive_bytes()),
            format,
        );
    }

    /// Updates the node-wide components from a replica that has been settled.
    pub(super) fn after_settling(
        &mut self,
        now: u64,
        group_id: GroupId,
        effects: &mut Vec<Effect>,
    ) {
        let replica = self.replicas.get_mut(&group_id);
        if let Some(leader) = replica.and_then(|it| it.raft.take_new_leader()) {
            self.coordinator.leader_changed(now, group_id, &leader);
        }
        self.write_children(now, group_id);
        self.schedule.touched.remove(&group_id);
        let Some(replica) = self.replicas.get(&group_id) else {
            return;
        };
        let logs = &mut self.logs;
        logs.memory.record(group_id, replica.raft.log_bytes());
        logs.archives.record(group_id, replica.raft.archive_bytes());
        if replica.raft.has_diverged() && !replica.raft.has_ended() {
            self.schedule.maintenance_at = now;
        }
        let due = replica.due();
        if self.recovery.successions.contains_key(&group_id)
            && replica.is_written()
            && let Some(next) = self.recovery.successions.remove(&group_id)
        {
            if let Err(error) = self.succeed(group_id, next, now) {
                log_shard!(
                    error, target: "rkv_groups::groups", group_id, %error,
                    "failed to start the group's next generation"
                );
            }
            return;
        }
        match replica.log_deletion {
            LogDeletion::Complete if replica.is_written() => self.remove(group_id),
            LogDeletion::Failed if replica.is_written() => {
                let (from, to) = layout::entries(group_id);
                effects.push(Effect::DropRange(from, to));
                self.remove(group_id);
            }
            _ => self.schedule.set_due(group_id, due),
        }
    }

    /// Runs periodic maintenance.
    fn run_maintenance(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.send_hellos(false);
        self.announce_groups();
        self.announce_repairs(now);
        self.update_versions();
        self.poll_removed_nodes(now);
        self.test_direct_links();
        self.review_space(now);
        self.step_down_if_unfit(now);
        self.schedule.touched.extend(self.logs.review(&*self.store));
        self.review_change_space();
        let has_turn = self.schedule.next_turn(now);
        let all = self.replicas.iter();
        let due = all.filter(|(id, it)| !it.is_idle(now) || has_turn(**id));
        for group_id in Vec::from_iter(due.map(|(id, _)| *id)) {
            self.with(now, group_id, |replica, env| replica.maintain(env));
        }
        if let Some(view) = self.view.clone() {
            // An earlier attempt may have met a lost range.
            self.bootstrap_assigned_groups(now, &view);
            self.remove_obsolete_replicas(now, &view);
            self.replace_diverged_replicas(now, &view);
            effects.extend(self.recover_lost_groups(now, &view));
            effects.extend(self.apply_policies(now, &view));
            self.balance_leaders(now, &view);
            self.probe_leaders(now, &view);
        }
    }
}
