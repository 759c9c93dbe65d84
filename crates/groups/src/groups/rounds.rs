//! Settles several replicas concurrently.
//!
//! ```text
//!                 +-> step: decode, evaluate, log, apply -+
//! route to mail --+-> step                               -+-> join the outboxes -> effects
//!                 +-> step                               -+
//! ```
//!
//! Two invariants let the node-wide components treat the replicas as if one thread ran them:
//!
//! - No node-wide code runs during a round, so it never finds a replica missing or half settled.
//! - Only routing runs while mail is queued. Anything else calls [`Groups::deliver_mail`] first, so
//!   that no event overtakes another.

use std::collections::VecDeque;
use std::mem::{replace, take};
use std::sync::{Arc, Mutex, PoisonError};

use rkv_raft::GroupId;

use super::Groups;
use super::step::{Executor, ReplicaStep, RoundContext};
use crate::coordinator::Coordinator;
use crate::event::Effect;
use crate::outbox::Outbox;
use crate::replica::mail::Mail;

/// The batches of a sole voter's write: one for the log, and one for the state.
const MAX_WRITES_PER_STEP: usize = 2;
/// With this much work beside the busiest replica's, leaders stop waiting for fuller batches.
const MIN_BUSY_BYTES: usize = 16 << 10;
/// The duration of that suspension. It spans several syncs, unless the disk is slow.
const BUSY_MS: u64 = 20;

impl Groups {
    /// Queues an event for a replica. Returns `false` if there is no such replica.
    pub(super) fn queue_mail(&mut self, group_id: GroupId, mail: Mail) -> bool {
        let Some(replica) = self.replicas.get_mut(&group_id) else {
            return false;
        };
        replica.recent_bytes += mail.bytes();
        self.schedule.touched.insert(group_id);
        self.schedule.mail.push((group_id, mail));
        true
    }

    /// Passes all queued events to their replicas on this thread.
    pub(super) fn deliver_mail(&mut self, now: u64) {
        let mut all = take(&mut self.schedule.mail);
        for (group_id, mail) in all.drain(..) {
            self.with(now, group_id, |it, env| it.receive_mail(mail, env));
        }
        self.schedule.mail = all;
    }

    /// Settles the touched replicas concurrently, if `executor` finds that worthwhile.
    pub(super) fn run_round(
        &mut self,
        now: u64,
        effects: &mut Vec<Effect>,
        executor: &mut dyn Executor,
    ) {
        let touched = &self.schedule.touched;
        if touched.len() < 2 {
            return;
        }
        let replicas = touched.iter().filter_map(|id| self.replicas.get(id));
        let bytes = replicas.map(|it| it.recent_bytes);
        // The busiest replica occupies one thread in any case.
        let other_bytes = bytes.clone().sum::<usize>() - bytes.max().unwrap_or(0);
        if other_bytes >= MIN_BUSY_BYTES {
            for group_id in touched {
                if let Some(replica) = self.replicas.get_mut(group_id) {
                    replica.suspend_batching(now + BUSY_MS);
                }
            }
        }
        let helpers = executor.helpers_for(other_bytes);
        if helpers == 0 {
            return;
        }
        // A step's own write must not overtake an earlier access to the store.
        let may_write = !self.out.uses_store() && !effects.iter().any(uses_store);
        let group_ids = Vec::from_iter(take(&mut self.schedule.touched));
        let (context, steps) = self.fork(now, &group_ids, may_write);
        self.join(context, executor.run(steps, helpers));
        for group_id in group_ids {
            // The split of an earlier replica may have touched this one, which is settled again.
            if !self.schedule.touched.contains(&group_id) {
                self.after_settling(now, group_id, effects);
            }
        }
    }

    /// Moves the replicas of the sorted `group_ids`, and the state that they read, into steps.
    fn fork(
        &mut self,
        now: u64,
        group_ids: &[GroupId],
        may_write: bool,
    ) -> (Arc<RoundContext>, Vec<ReplicaStep>) {
        for group_id in group_ids {
            self.before_settling(*group_id, group_ids.len());
        }
        let fault = self.options.fault;
        let placeholder = Coordinator::new(self.me.node.clone(), 0, fault);
        let context = Arc::new(RoundContext {
            now,
            storage: self.storage.clone(),
            activity: self.activity.clone(),
            settings: take(&mut self.settings),
            view: self.view.clone(),
            hellos: take(&mut self.hellos),
            coordinator: Mutex::new(replace(&mut self.coordinator, placeholder)),
            fault,
        });
        let mut steps = Vec::from_iter(group_ids.iter().filter_map(|group_id| {
            Some(ReplicaStep {
                replica: self.replicas.remove(group_id)?,
                mail: VecDeque::new(),
                out: Outbox::default(),
                context: context.clone(),
                change_bytes: self.change_space.limit(*group_id),
                writes_left: if may_write { MAX_WRITES_PER_STEP } else { 0 },
                is_settled: false,
            })
        }));
        for (group_id, mail) in self.schedule.mail.drain(..) {
            let at = steps.binary_search_by_key(&group_id, |it| it.replica.raft.group_id());
            let at = at.expect("a replica with mail is touched");
            steps[at].mail.push_back(mail);
        }
        (context, steps)
    }

    /// Reverses [`Groups::fork`], and collects the effects of the steps.
    fn join(&mut self, context: Arc<RoundContext>, steps: Vec<ReplicaStep>) {
        for step in steps {
            debug_assert!(step.is_settled);
            self.out.append(step.out);
            self.replicas.insert(step.replica);
        }
        let context = Arc::into_inner(context).expect("an executor returns all steps");
        (self.settings, self.hellos) = (context.settings, context.hellos);
        let coordinator = context.coordinator.into_inner();
        self.coordinator = coordinator.unwrap_or_else(PoisonError::into_inner);
    }
}

fn uses_store(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::Write { .. } | Effect::Snapshot { .. } | Effect::DropRange(..)
    )
}

#[cfg(test)]
mod tests;
