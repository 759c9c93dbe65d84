//! An actor's mailbox, and the execution of its effects.
//!
//! If the actor is not locked, the caller's thread runs the step, so a read or an in-memory write
//! needs no queue. Otherwise the event is queued in the mailbox, and the thread that holds the lock
//! handles it. Replies and notifications are collected in an outbox until no lock is held.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_ring::{NodeName, Partition, PartitionCount, RingId, WITH_SERVICE_CONTROL};
use rkv_storage::steps::{Step, StepKind};
use rkv_storage::{Done, Error, Job, Listener, WriteResult, WriteTicket, defer_wakeup};
use smallvec::SmallVec;

use super::{Host, HostEvents};
use crate::actor::{Actor, CommandEnv, Event, PendingCommit, Request};
use crate::background::{Activity, Slices};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::gc::reaping::has_old_tombstones;
use crate::phase::Phase;
use crate::replica_store::MAX_QUEUED_WRITES;
use crate::reply::ReplyTo;
use crate::service::Service;
use crate::service::job::CommandCheck;
use crate::service::work::Work;
use crate::view::View;

/// An actor and its queued events.
pub(super) struct Mailbox {
    pub(super) actor: Mutex<Actor>,
    /// The events, each with the ring that it must not outlive.
    queue: Mutex<VecDeque<(Event, Option<RingId>)>>,
    /// Whether the actor is in the host's set of replicas with background work.
    pub(super) active: AtomicBool,
}

impl Mailbox {
    pub(super) fn of(actor: Actor) -> Mailbox {
        Mailbox {
            actor: Mutex::new(actor),
            queue: Mutex::new(VecDeque::new()),
            active: AtomicBool::new(false),
        }
    }

    /// Returns the number of queued events.
    pub(super) fn waiting(&self) -> usize {
        self.queue.lock().len()
    }

    /// Queues an event for the thread that holds the actor. If the event is a command and the
    /// mailbox is full, returns its reply address instead.
    fn enqueue(&self, event: Event, ring: Option<RingId>) -> Result<(), ReplyTo> {
        let mut queue = self.queue.lock();
        match event {
            Event::Command(Request { to, .. }) if queue.len() >= MAX_QUEUED_WRITES => Err(to),
            event => {
                queue.push_back((event, ring));
                Ok(())
            }
        }
    }

    /// Queues write completions in order.
    fn enqueue_completions(&self, results: &mut [WriteResult]) {
        let events = results.iter_mut().map(|write| Event::Landed {
            token: write.number,
            result: std::mem::replace(&mut write.result, Ok(())),
        });
        self.queue.lock().extend(events.map(|event| (event, None)));
    }
}

impl Listener for Host {
    /// Groups completions by replica, so that each is locked once. Replies are sent at the end.
    fn landed(&self, mut results: Vec<WriteResult>) {
        let _step = Step::begin(StepKind::Completion, None);
        results.sort_by_key(|write| write.of);
        let mut outbox = Outbox::default();
        for of_replica in results.chunk_by_mut(|a, b| a.of == b.of) {
            self.serve_completions(of_replica, &mut outbox);
        }
        self.dispatch(outbox);
    }
}

/// Returns the ID by which the store refers to a replica.
fn number_of(vnode_id: VnodeId) -> u64 {
    (u64::from(vnode_id.service.0) << 16) | u64::from(vnode_id.partition.0)
}

fn vnode_id_of(number: u64) -> VnodeId {
    VnodeId {
        service: ServiceId((number >> 16) as u8),
        partition: Partition(number as u16),
    }
}

/// Removes an event that could make a quarantined replica reveal its entries.
fn withhold(host: &Host, view: &View, event: &mut Option<Event>, outbox: &mut Outbox) {
    match event {
        Some(Event::Command(request)) => {
            if let Some(reply) = host.quarantine_reply(view, request) {
                outbox.push_reply(request.to.clone(), reply, Bytes::new());
                *event = None;
            }
        }
        Some(Event::Message { .. }) => *event = None,
        // It would start transfers, whose messages are dropped.
        Some(Event::Tick) if view.peers_up().next().is_some() => *event = None,
        _ => {}
    }
}

/// Rejects a command that was routed by an older ring than that of `view`. The replica may since
/// have left the positions that the command's quorum uses, although it is still an owner.
fn reject_outdated(view: &View, ring: RingId, event: &mut Option<Event>, outbox: &mut Outbox) {
    if view.id().supersedes(&ring)
        && let Some(Event::Command(request)) = event.take()
    {
        outbox.push_reply(request.to, Answer::NotOwner(view.id()), Bytes::new());
    }
}

/// The ring by which a command was routed, and the role in which it addresses the replica.
#[derive(Clone, Copy)]
pub(super) struct Fence {
    pub(super) ring: RingId,
    pub(super) role: Role,
}

/// Who persists an inline write to a disk-backed store.
#[derive(Clone, Copy)]
pub(super) enum Persistence<'a> {
    /// Nobody, so such a write cannot be executed inline.
    None,
    /// The caller of [`Host::ask_at_once`].
    Caller,
    /// The job that ends a batch.
    Batch(&'a Arc<PendingCommit>),
}

/// Guards a step, and marks the host as broken if the step panics.
struct PanicGuard<'a> {
    is_broken: &'a AtomicBool,
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.is_broken.store(true, Ordering::Relaxed);
        }
    }
}

/// A service and its actors, one per partition.
pub(super) struct Running {
    pub(super) service: Arc<dyn Service>,
    /// `None` unless the service is a [`Handler`](crate::Handler).
    pub(super) command_check: Option<CommandCheck>,
    /// See [`Vnode::has_sorted_keys`](crate::Vnode::has_sorted_keys).
    pub(super) has_sorted_keys: bool,
    /// One actor table per partition count, allocated on first use. The actors in all tables but
    /// the current one are closed.
    tables: [OnceLock<Box<[Mailbox]>>; PARTITION_COUNTS],
}

/// The number of valid partition counts, which are powers of two.
const PARTITION_COUNTS: usize = 12;

impl Running {
    /// Creates a running service from one actor per partition.
    pub(super) fn new(service: Arc<dyn Service>, actors: Vec<Actor>) -> Running {
        let running = Running {
            service,
            command_check: actors
                .first()
                .and_then(|actor| actor.execution().command_check()),
            has_sorted_keys: actors.first().is_some_and(Actor::has_sorted_keys),
            tables: Default::default(),
        };
        running.put(actors);
        running
    }

    /// Installs `actors` as the table for their partition count.
    pub(super) fn put(&self, actors: Vec<Actor>) {
        let table = &self.tables[table_index(actors.len())];
        let Some(mailboxes) = table.get() else {
            table.get_or_init(|| actors.into_iter().map(Mailbox::of).collect());
            return;
        };
        for (mailbox, actor) in mailboxes.iter().zip(actors) {
            *mailbox.actor.lock() = actor;
        }
    }

    /// Returns the actor table for `partitions`.
    pub(super) fn mailboxes(&self, partitions: PartitionCount) -> &[Mailbox] {
        let table = self.tables[table_index(usize::from(partitions.get()))].get();
        table.map_or(&[], |mailboxes| mailboxes)
    }
}

/// Returns the table index for a partition count. The smallest count, 8, has index 0.
fn table_index(partitions: usize) -> usize {
    (partitions.trailing_zeros() as usize).saturating_sub(3)
}

/// The output of actor steps, dispatched once no lock is held.
#[derive(Default)]
pub(super) struct Outbox {
    answers: SmallVec<[(ReplyTo, Answer, Bytes); 1]>,
    ready: Vec<(Partition, u32, NodeName)>,
    broken: Vec<(Partition, u32)>,
    pulls: Vec<NodeName>,
    warnings: Vec<String>,
    pub(super) work: Vec<(VnodeId, Work)>,
    /// The number of transfer permits that were released.
    freed: usize,
}

impl Outbox {
    pub(super) fn push_reply(&mut self, to: ReplyTo, reply: Answer, body: Bytes) {
        self.answers.push((to, reply, body));
    }

    fn is_empty(&self) -> bool {
        self.answers.is_empty()
            && self.ready.is_empty()
            && self.broken.is_empty()
            && self.pulls.is_empty()
            && self.warnings.is_empty()
            && self.work.is_empty()
            && self.freed == 0
    }

    /// Removes and returns the reply to a request, if there is one.
    pub(super) fn take_answer(&mut self, reply_to: &ReplyTo) -> Option<(Answer, Bytes)> {
        let at = self.answers.iter().position(|(to, ..)| to == reply_to)?;
        let (_, reply, body) = self.answers.swap_remove(at);
        Some((reply, body))
    }
}

impl Host {
    pub(super) fn running(&self, service: ServiceId) -> Option<&Running> {
        self.services
            .iter()
            .find(|running| running.service.id() == service)
    }

    pub(super) fn mailbox(&self, vnode_id: VnodeId) -> Option<&Mailbox> {
        self.mailbox_in(&self.view.load(), vnode_id)
    }

    /// Returns the mailbox of `vnode_id` under the partition count of `view`.
    pub(super) fn mailbox_in(&self, view: &View, vnode_id: VnodeId) -> Option<&Mailbox> {
        let running = self.running(vnode_id.service)?;
        let mailboxes = running.mailboxes(view.ring().partitions);
        mailboxes.get(vnode_id.partition.index())
    }

    /// Returns all mailboxes, ordered by service.
    pub(super) fn mailboxes(&self) -> impl Iterator<Item = &Mailbox> {
        let partitions = self.view.load().ring().partitions;
        let running = self.services.iter();
        running.flat_map(move |running| running.mailboxes(partitions))
    }

    /// Delivers an event to one replica and dispatches the output.
    pub(super) fn notify(&self, vnode_id: VnodeId, event: Event) {
        if let Some(mailbox) = self.mailbox(vnode_id) {
            let mut outbox = Outbox::default();
            self.deliver(mailbox, event, &mut outbox);
            self.dispatch(outbox);
        }
    }

    pub(super) fn deliver_message(&self, vnode_id: VnodeId, from: &NodeName, message: Message) {
        self.counters.count_incoming(&message);
        let (from, message) = (from.clone(), Box::new(message));
        self.notify(vnode_id, Event::Message { from, message });
    }

    pub(super) fn notify_all(&self, event: impl Fn() -> Event) {
        let mut outbox = Outbox::default();
        for mailbox in self.mailboxes() {
            self.deliver(mailbox, event(), &mut outbox);
        }
        self.dispatch(outbox);
    }

    /// Returns a snapshot of the replicas with background work.
    pub(super) fn active_replicas(&self) -> Vec<VnodeId> {
        self.active.lock().iter().copied().collect()
    }

    pub(super) fn notify_active(&self, event: impl Fn() -> Event) {
        let vnode_ids = self.active_replicas();
        let mut outbox = Outbox::default();
        for mailbox in vnode_ids
            .into_iter()
            .filter_map(|vnode_id| self.mailbox(vnode_id))
        {
            self.deliver(mailbox, event(), &mut outbox);
        }
        self.dispatch(outbox);
    }

    /// Handles the event inline if the actor is not locked, and queues it otherwise. The lock
    /// holder checks the mailbox before and after unlocking, so no event is stranded.
    pub(super) fn deliver(&self, mailbox: &Mailbox, event: Event, outbox: &mut Outbox) {
        self.deliver_fenced(mailbox, event, None, outbox);
    }

    /// Like [`Host::deliver`]. With `ring`, the event is a command, which is rejected if a newer
    /// ring is adopted before the actor handles it.
    pub(super) fn deliver_fenced(
        &self,
        mailbox: &Mailbox,
        event: Event,
        ring: Option<RingId>,
        outbox: &mut Outbox,
    ) {
        let mut event = Some(event);
        loop {
            let Some(actor) = mailbox.actor.try_lock() else {
                let Some(event) = event.take() else {
                    return;
                };
                if let Err(to) = mailbox.enqueue(event, ring) {
                    self.counters.count_rejection();
                    outbox.push_reply(to, Answer::Busy, Bytes::new());
                    return;
                }
                continue;
            };
            self.serve(mailbox, actor, &mut event, ring, outbox);
            if mailbox.queue.lock().is_empty() {
                return;
            }
        }
    }

    /// Calls `look` with the locked actor, then handles the events queued in the meantime. Their
    /// senders found the actor locked and rely on the lock holder to do so.
    pub(super) fn look<T>(&self, mailbox: &Mailbox, look: impl FnOnce(&Actor) -> T) -> T {
        let seen = look(&mailbox.actor.lock());
        self.serve_queued(mailbox);
        seen
    }

    /// Handles the events that were queued while this thread held the actor, and sends the output.
    pub(super) fn serve_queued(&self, mailbox: &Mailbox) {
        if !mailbox.queue.lock().is_empty() {
            let mut outbox = Outbox::default();
            self.drain_mailbox(mailbox, &mut outbox);
            self.dispatch(outbox);
        }
    }

    /// Handles an actor's queued events, unless another thread holds the lock and will do so.
    pub(super) fn drain_mailbox(&self, mailbox: &Mailbox, outbox: &mut Outbox) {
        while !mailbox.queue.lock().is_empty() {
            let Some(actor) = mailbox.actor.try_lock() else {
                return;
            };
            self.serve(mailbox, actor, &mut None, None, outbox);
        }
    }

    /// Delivers write completions that all belong to one replica.
    fn serve_completions(&self, results: &mut [WriteResult], outbox: &mut Outbox) {
        let vnode_id = results.first().map(|first| vnode_id_of(first.of));
        let Some(mailbox) = vnode_id.and_then(|vnode_id| self.mailbox(vnode_id)) else {
            return;
        };
        mailbox.enqueue_completions(results);
        self.drain_mailbox(mailbox, outbox);
    }

    /// Handles the queued events, then `event`. Events are large, so they are passed by reference.
    pub(super) fn serve(
        &self,
        mailbox: &Mailbox,
        mut actor: MutexGuard<'_, Actor>,
        event: &mut Option<Event>,
        ring: Option<RingId>,
        outbox: &mut Outbox,
    ) {
        loop {
            let (mut queued, queued_ring) = mailbox.queue.lock().pop_front().unzip();
            let (next, ring) = match queued_ring {
                Some(queued_ring) => (&mut queued, queued_ring),
                None => (&mut *event, ring),
            };
            if next.is_none() {
                break;
            }
            let view = self.view.load();
            if let Some(ring) = ring {
                reject_outdated(&view, ring, next, outbox);
            }
            self.run(&view, &mut actor, next, outbox);
        }
        self.update_active(mailbox, &actor);
    }

    /// Like [`Host::execute_inline`], for a single command whose reply is sent immediately.
    pub(super) fn try_inline(
        &self,
        mailbox: &Mailbox,
        fence: Fence,
        command: Command,
        body: Bytes,
    ) -> Result<(Answer, Bytes), (Command, Bytes)> {
        // Outside a batch, a page needs a step of its own, and its body may make it wait for writes.
        if matches!(command, Command::Parts { .. }) {
            return Err((command, body));
        }
        let wall_ms = || self.wall_ms();
        self.execute_inline(mailbox, fence, command, body, Persistence::None, wall_ms)
    }

    /// Executes a command inline, which requires an idle actor and a matching ring.
    /// Otherwise returns the command without any effect.
    pub(super) fn execute_inline(
        &self,
        mailbox: &Mailbox,
        fence: Fence,
        command: Command,
        body: Bytes,
        persistence: Persistence<'_>,
        wall_ms: impl FnOnce() -> u64,
    ) -> Result<(Answer, Bytes), (Command, Bytes)> {
        let Some(mut actor) = mailbox.actor.try_lock() else {
            return Err((command, body));
        };
        let (view, store) = (self.view.load(), &*self.store);
        let is_landed_by_caller = !matches!(persistence, Persistence::None);
        let is_inline = fence.role == Role::Owner
            && view.id() == fence.ring
            && actor.can_execute_inline(&view, store, &command, is_landed_by_caller)
            && mailbox.queue.lock().is_empty()
            && !self.is_quarantined()
            && !self.has_ended();
        if !is_inline {
            return Err((command, body));
        }
        self.background.record_request();
        let _step = PanicGuard {
            is_broken: &self.is_broken,
        };
        let env = CommandEnv {
            view: &view,
            store,
            wall_ms: wall_ms(),
        };
        let is_read = !matches!(command, Command::Put { .. });
        let answered = actor.execute_inline(env, command, body);
        if let (Persistence::Batch(commit), Answer::Stored) = (persistence, &answered.0) {
            actor.host_state().pending_commit = Some(commit.clone());
        }
        if !is_read {
            self.update_active(mailbox, &actor);
        }
        drop(actor);
        self.serve_queued(mailbox);
        Ok(answered)
    }

    pub(super) fn update_active(&self, mailbox: &Mailbox, actor: &Actor) {
        let active = actor.has_background_work();
        // Only the thread that holds the actor changes this flag. The ID of a closed actor may
        // belong to a successor by now.
        if mailbox.active.load(Ordering::Relaxed) != active && !actor.is_closed() {
            mailbox.active.store(active, Ordering::Relaxed);
            let mut all = self.active.lock();
            if active {
                all.insert(actor.id());
            } else {
                all.remove(&actor.id());
            }
        }
    }

    /// Takes the event out of `waiting`, steps the actor and executes the effects.
    pub(super) fn run(
        &self,
        view: &View,
        actor: &mut Actor,
        waiting: &mut Option<Event>,
        outbox: &mut Outbox,
    ) {
        if self.is_quarantined() {
            withhold(self, view, waiting, outbox);
        }
        let Some(event) = waiting.as_ref().filter(|_| !self.has_ended()) else {
            // The node is about to exit, and the replica's state may be inconsistent.
            *waiting = None;
            return;
        };
        let _step = PanicGuard {
            is_broken: &self.is_broken,
        };
        if !matches!(event, Event::Landed { .. }) {
            self.track_inline_writes(actor);
        }
        let now_ms = self.env.now_ms();
        let hint_holders = match actor.phase() {
            Phase::CatchingUp { .. } if !actor.is_closed() => {
                self.hint_holders(view, actor.id(), now_ms)
            }
            _ => None,
        };
        let quiet_at = match event {
            Event::Tick | Event::Slice(Activity::Reaping)
                if actor.replica().oldest_trace_ms().is_some()
                    || actor.replica().has_expiries_to_finalize() =>
            {
                self.quiet_at(view, actor.id())
            }
            _ => None,
        };
        let running = self.running(actor.id().service);
        let slices = Slices::new(&self.background, actor.id());
        let mut cx = Cx {
            now_ms,
            wall_ms: self.wall_ms(),
            view,
            store: &*self.store,
            settings: &self.settings,
            places: &self.permits,
            #[allow(deprecated)]
            sweeps: crate::compat::unused_limits(),
            slices: &slices,
            budget: &self.budget,
            figures: &self.counters,
            hint_holders: hint_holders.as_ref(),
            quiet_at,
            max_reap_cutoff_ms: self.rollback.max_reap_cutoff_ms(),
            clock_fits: self.clock_fits.load(Ordering::Relaxed),
            has_entries: running.is_some_and(|running| running.service.has_entries()),
            is_coordinated: running.is_some_and(|running| running.service.is_coordinated()),
            is_stopping: self.is_stopping.load(Ordering::Acquire),
            is_clock_disputed: false,
            may_park: matches!(event, Event::Completed(completion) if completion.has_failed())
                && self.events().do_members_support(WITH_SERVICE_CONTROL),
            services: &self.service_resources,
        };
        // This follows the reading of the clock, so that it covers a step just before that.
        cx.is_clock_disputed = cx.has_executor() && self.events().is_clock_disputed();
        if matches!(event, Event::Tick) && has_old_tombstones(&cx, actor.replica()) {
            self.request_gc_barrier();
        }
        self.configure_marks(view, actor);
        let is_command = matches!(event, Event::Command(_));
        if is_command {
            self.background.record_request();
        }
        let token_before_slice = event.is_slice().then(|| actor.replica().last_token());
        let mut effects = std::mem::take(&mut actor.host_state().effects);
        let mut landed: SmallVec<[(u64, Result<(), Error>); 2]> = SmallVec::new();
        loop {
            // Each step must see the writes of the previous one, so execute effects in between.
            let next = if !landed.is_empty() {
                let (token, result) = landed.remove(0);
                Some(Event::Landed { token, result })
            } else if waiting.is_some() && actor.is_behind(view) {
                waiting.take_if(|event| matches!(event, Event::View));
                Some(Event::View)
            } else if cx.has_executor() && actor.execution().needs_step() {
                Some(Event::Confirmed)
            } else {
                waiting.take()
            };
            let Some(next) = next else {
                break;
            };
            let _timed = next.begin_step(actor.id().partition);
            slices.grant(next.activity());
            actor.step(&cx, next, &mut effects);
            for effect in effects.drain(..) {
                if let Some(at_once) = self.execute(actor.id(), effect, outbox) {
                    landed.push(at_once);
                }
            }
        }
        actor.host_state().effects = effects;
        if !is_command {
            outbox.freed += self.permits.take_freed();
        }
        if token_before_slice.is_some_and(|token| token != actor.replica().last_token()) {
            self.track_slice_writes();
        }
        slices.finish();
    }

    /// Executes one effect. Returns the token and result of a write that completed immediately, as
    /// writes to a volatile store do.
    pub(super) fn execute(
        &self,
        vnode_id: VnodeId,
        effect: Effect,
        outbox: &mut Outbox,
    ) -> Option<(u64, Result<(), Error>)> {
        let volatile = self.store.is_volatile();
        if matches!(effect, Effect::Write { .. }) {
            self.record_write();
        }
        match effect {
            Effect::Write { token, batch, .. } if volatile => {
                return Some((token, self.store.apply(&batch)));
            }
            Effect::Write {
                token,
                batch,
                sync: false,
            } => {
                let ticket = WriteTicket {
                    by: self.this.clone(),
                    of: number_of(vnode_id),
                    number: token,
                };
                if let Some(wakeup) = defer_wakeup(|| self.store.submit_awaited(batch, ticket)) {
                    self.env.wake_writer_soon(wakeup);
                }
            }
            Effect::Write { token, batch, sync } => {
                let done = self.when_landed(vnode_id, token);
                self.store.submit(Job { batch, sync, done });
            }
            #[allow(deprecated)]
            Effect::Drop { .. } => unreachable!("no actor emits this effect"),
            Effect::Answer {
                to,
                answer: reply,
                body,
            } => outbox.push_reply(to, reply, body),
            Effect::Send { .. } if self.is_quarantined() => {}
            Effect::Send { to, message } => {
                self.counters.count_outgoing(&message);
                self.env.send(&to, *message);
            }
            Effect::MoveReady { attempt, to } => {
                outbox.ready.push((vnode_id.partition, attempt, to))
            }
            Effect::MoveBroken { attempt } => outbox.broken.push((vnode_id.partition, attempt)),
            Effect::Pull(from) => outbox.pulls.push(from),
            Effect::Start(work) => outbox.work.push((vnode_id, *work)),
            Effect::Warn(text) => outbox.warnings.push(self.name_service(vnode_id, text)),
        }
        None
    }

    /// Prefixes a replica's warning with its service, unless that is the key-value store.
    fn name_service(&self, vnode_id: VnodeId, text: String) -> String {
        match self.running(vnode_id.service).map(|it| &it.service) {
            Some(service) if !service.is_coordinated() => {
                format!("service '{}': {text}", service.name())
            }
            _ => text,
        }
    }

    pub(super) fn when_landed(&self, vnode_id: VnodeId, token: u64) -> Done {
        let host = self.this.clone();
        Box::new(move |result| {
            if let Some(host) = host.upgrade() {
                let _step = Step::begin(StepKind::Completion, Some(vnode_id.partition.0));
                host.notify(vnode_id, Event::Landed { token, result });
            }
        })
    }

    /// Sends the replies and notifications in `outbox`. Also wakes one waiting replica per released
    /// permit, so that the next transfer starts without waiting for a tick.
    pub(super) fn dispatch(&self, outbox: Outbox) {
        if outbox.is_empty() {
            return;
        }
        let mut freed = outbox.freed;
        self.send_output(outbox);
        while freed > 0 {
            freed -= 1;
            let Some(next) = self.permits.next_waiting(self.env.now_ms()) else {
                return;
            };
            if let Some(mailbox) = self.mailbox(next) {
                let mut outbox = Outbox::default();
                self.deliver(mailbox, Event::Tick, &mut outbox);
                freed += outbox.freed;
                self.send_output(outbox);
            }
        }
    }

    fn send_output(&self, outbox: Outbox) {
        let events = self.events();
        let mut me = None;
        for (to, reply, body) in outbox.answers {
            match to {
                ReplyTo::Local(id) => {
                    let me = me.get_or_insert_with(|| self.view.load().me().clone());
                    events.answered(id, me, reply, body);
                }
                ReplyTo::Remote(node, id) => self.reply_remote(&node, id, reply, body),
            }
        }
        for (partition, attempt, to) in outbox.ready {
            if self.all_ready(partition, attempt) {
                events.move_ready(partition, attempt, &to);
            }
        }
        for (partition, attempt) in outbox.broken {
            events.move_broken(partition, attempt);
        }
        for from in outbox.pulls {
            events.pull(&from);
        }
        for text in outbox.warnings {
            self.warn(text);
        }
        for (vnode_id, work) in outbox.work {
            self.start_work(vnode_id.service, work);
        }
    }

    /// Returns whether the handoff is ready for every service that stores entries. One epoch moves
    /// all of them together. The batches of a former executor must have ended, because the next one
    /// does not ask a node that is no longer an owner.
    fn all_ready(&self, partition: Partition, attempt: u32) -> bool {
        let view = self.view.load();
        let handoff = view.ring().moves.get(&partition);
        // A target that does not run a service receives no replica of it.
        let is_moved =
            |service: ServiceId| handoff.is_none_or(|handoff| view.offers(&handoff.to, service));
        let with_entries = self.services.iter().filter(|r| r.service.has_entries());
        let with_entries = with_entries.filter(|r| is_moved(r.service.id()));
        let partitions = view.ring().partitions;
        let mut mailboxes =
            with_entries.filter_map(|r| r.mailboxes(partitions).get(partition.index()));
        mailboxes.all(|mailbox| {
            self.look(mailbox, |actor| match actor.phase() {
                Phase::Forwarding {
                    attempt: current, ..
                } => *current == attempt && actor.execution().have_batches_ended(),
                _ => false,
            })
        })
    }

    pub(super) fn reply_remote(&self, to: &NodeName, id: RequestId, reply: Answer, body: Bytes) {
        self.env.send(
            to,
            Message::Answer {
                id,
                answer: reply,
                body,
            },
        );
    }

    pub(super) fn events(&self) -> &Arc<dyn HostEvents> {
        self.events
            .get()
            .expect("the host is started before it handles events")
    }
}
