//! Gives the change logs of quorum keyspaces access to the replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rkv_messages::message::VnodeId;
use rkv_ring::{Partition, RingId};
use rkv_storage::Loss;

use super::Host;
use super::mailbox::Outbox;
use crate::actor::{Actor, Event, LockedReplica};
use crate::background::Slices;
use crate::cx::Cx;
use crate::logs::{KV, LogLimits, Logs};
use crate::replica_store::marks::MARK_SPACE;
use crate::view::View;

impl Host {
    /// Passes a new ring's logs to a replica. It accepts no write under that ring before.
    pub(super) fn configure_marks(&self, view: &View, actor: &mut Actor) {
        if actor.id().service == KV && actor.is_behind(view) {
            let logs = Logs::of(view.ring(), &self.logs);
            actor
                .replica_mut()
                .marks
                .configure(logs, view.ring().partitions);
        }
    }

    /// Calls `call`, which may write once, with the key-value replica of a partition of `view`.
    /// Returns `None` during a resize, an import or a quarantine.
    #[doc(hidden)]
    pub fn with_replica<T>(
        &self,
        view: &View,
        partition: Partition,
        call: impl FnOnce(&mut LockedReplica<'_>) -> T,
    ) -> Option<T> {
        let id = VnodeId {
            service: KV,
            partition,
        };
        let mailbox = self.mailbox_in(view, id)?;
        let (mut outbox, mut effects) = (Outbox::default(), Vec::new());
        let mut actor = mailbox.actor.lock();
        let view = self.view.load();
        if actor.is_behind(&view) {
            self.run(&view, &mut actor, &mut Some(Event::View), &mut outbox);
        }
        let slices = Slices::new(&self.background, id);
        let cx = Cx {
            now_ms: self.env.now_ms(),
            wall_ms: self.wall_ms(),
            view: &view,
            store: &*self.store,
            settings: &self.settings,
            places: &self.permits,
            #[allow(deprecated)]
            sweeps: crate::compat::unused_limits(),
            slices: &slices,
            budget: &self.budget,
            figures: &self.counters,
            hint_holders: None,
            quiet_at: None,
            max_reap_cutoff_ms: self.rollback.max_reap_cutoff_ms(),
            clock_fits: self.clock_fits.load(Ordering::Relaxed),
            has_entries: true,
            is_coordinated: true,
            is_stopping: false,
            is_clock_disputed: false,
            may_park: false,
            services: &self.service_resources,
        };
        let is_open =
            actor.answers() && !actor.is_closed() && !self.is_quarantined() && !self.has_ended();
        let result = is_open.then(|| {
            call(&mut LockedReplica {
                actor: &mut actor,
                cx: &cx,
                effects: &mut effects,
            })
        });
        for effect in effects {
            if let Some((token, result)) = self.execute(id, effect, &mut outbox) {
                let landed = &mut Some(Event::Landed { token, result });
                self.run(&view, &mut actor, landed, &mut outbox);
            }
        }
        slices.finish();
        if is_open {
            self.update_active(mailbox, &actor);
        }
        drop(actor);
        self.dispatch(outbox);
        self.serve_queued(mailbox);
        result
    }

    /// Returns the monotonic time by which marks age.
    #[doc(hidden)]
    pub fn monotonic_ms(&self) -> u64 {
        self.env.now_ms()
    }

    /// Replaces the limits, by the number of the log.
    #[doc(hidden)]
    pub fn set_log_limits(&self, limits: BTreeMap<u32, LogLimits>) {
        self.logs.limits.store(Arc::new(limits));
    }

    /// Returns a number that rises, under the replica's lock, whenever a mark is indexed.
    #[doc(hidden)]
    pub fn mark_changes(&self) -> u64 {
        self.logs.changes()
    }

    /// Returns the number of pending requests of the replicas for a base of the other site's
    /// keyspace.
    #[doc(hidden)]
    pub fn base_requests(&self, keyspace: u32) -> u64 {
        let requests = self.logs.base_requests.lock();
        requests.get(&keyspace).copied().unwrap_or(0)
    }

    /// Forgets the `count` oldest of those requests, which the keyspace's log has recorded.
    #[doc(hidden)]
    pub fn complete_base_requests(&self, keyspace: u32, count: u64) {
        if let Some(pending) = self.logs.base_requests.lock().get_mut(&keyspace) {
            *pending = pending.saturating_sub(count);
        }
    }

    /// Returns the limits of a log.
    #[doc(hidden)]
    pub fn log_limits(&self, log: u32) -> LogLimits {
        self.logs.limits_of(log)
    }

    /// Succeeds once all owned key-value replicas have completed a reaping proof that began after
    /// `since_ms`. Until then, each call advances the proofs and returns what one of them waits for.
    #[doc(hidden)]
    pub fn prove(&self, ring: RingId, since_ms: u64) -> Result<(), String> {
        let (view, mut result) = (self.view(), Ok(()));
        for partition in view
            .ring()
            .partitions
            .partitions()
            .filter(|it| view.owns(*it))
        {
            let proven = self.with_replica(&view, partition, |it| {
                let quiet_at = self.quiet_at(it.cx.view, it.actor.id());
                it.actor
                    .prove(&Cx { quiet_at, ..*it.cx }, since_ms, it.effects)
            });
            result = result.and(proven.unwrap_or_else(|| Err("a replica to open".to_owned())));
        }
        if view.id() != ring || self.view.load().id() != ring {
            return Err("the members to agree on the ring".to_owned());
        }
        result.map_err(|cause| {
            self.request_gc_barrier();
            self.reaping_waits_for().unwrap_or(cause)
        })
    }

    /// Returns what the horizon waits for, if it retains tombstones that are old enough to reap.
    pub(super) fn horizon_waits_for(&self) -> Option<String> {
        let logs = Logs::of(self.view.load().ring(), &self.logs)?;
        let cutoff_ms = self.wall_ms().saturating_sub(self.settings.delete_grace_ms);
        let retains = |actor: &Actor| {
            let oldest_ms = actor.replica().oldest_trace_ms();
            oldest_ms.is_some_and(|it| actor.replica().marks.horizon_ms() < it && it <= cutoff_ms)
        };
        let is_waiting = self.mailboxes().any(|it| self.look(it, retains));
        is_waiting.then(|| logs.horizon_cause().to_owned())
    }

    /// Has the replicas that have lost marks mark all their entries again.
    pub(super) fn begin_mark_recovery(&self, loss: &Loss) {
        for mailbox in self.mailboxes() {
            let mut actor = mailbox.actor.lock();
            let (start, end) = actor.replica().range(MARK_SPACE);
            if loss.overlaps(&start, &end) {
                self.configure_marks(&self.view.load(), &mut actor);
                actor.replica_mut().marks.begin_recovery();
            }
            drop(actor);
            self.serve_queued(mailbox);
        }
    }

    pub(super) fn is_recovering_marks(&self) -> bool {
        self.mailboxes()
            .any(|it| self.look(it, |actor| actor.replica().marks.is_recovering()))
    }
}
