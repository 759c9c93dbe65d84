//! Runs the vnodes of this node and delivers events to them.
//!
//! Every service has one actor per partition. The host validates and delivers messages from other
//! nodes, executes the actors' effects, and sends replies after releasing all locks.
//!
//! ```text
//! command, message, tick --> mailbox --> Actor::step --> effects --> store, network
//!                               ^                           |          |
//!                               |                           v          |
//!                               |                  outbox --> events   |
//!                               +----------- write completed ----------+
//! ```
//!
//! Submodules, in reading order:
//!
//! - `mailbox`: an actor's mailbox, and the execution of its effects.
//! - `batch`: the puts and gets of a coordinator's batch.
//! - `fence`: commands routed by a different ring.
//! - `cold_reads`: commands and messages that wait for a slow disk.
//! - `slices`: runs background work, page by page.
//! - `work`, `runner`: start the work of user-defined services, and run their handlers.
//! - `services`: their metrics, alarm and shutdown.
//! - `raft_services`: the services that run on Raft shards.
//! - `opening`: the phase in which a replica starts.
//! - `summaries`: saves the replicas' counts at shutdown, and has them verified.
//! - `peer_hints`: which peers hold hints for a replica that is catching up.
//! - `expiry_clock`: the time by which entries expire.
//! - `gc_barrier`: whether tombstones may be reaped.
//! - `marks`: access for the change logs of quorum keyspaces.
//! - `report`: the data for `rkv status`.
//! - `store_watch`: raises alarms for storage problems.
//! - `repair`: anti-entropy on request.
//! - `losses`: entries that the store has lost.
//! - `rollback`: a store that is an older copy of itself.
//! - `resize`: changes of the partition count.

mod batch;
mod cold_reads;

mod expiry_clock;
mod fence;
mod gc_barrier;
mod losses;
mod mailbox;
mod marks;
mod opening;
mod peer_hints;
pub(crate) mod raft_services;
mod repair;
mod report;
mod resize;
mod retained;
mod rollback;
pub(crate) mod runner;
mod services;
mod slices;
mod store_watch;
mod summaries;
mod work;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Answer, Command, Message, RequestId, ServiceId, VnodeId};
use rkv_messages::packed::Answers;
use rkv_ring::{Incarnation, NodeName, Partition, Ring, RingId};
use rkv_storage::steps::{Step, StepKind};
use rkv_storage::{Error, Space, Store};

use crate::actor::{Actor, Event};
use crate::background::Background;
use crate::fault::Fault;
use crate::ids::asking_copy;
use crate::logs::NodeLogs;
use crate::metrics::{Counters, Metrics};
use crate::phase::Phase;
use crate::reply::{ReplyTo, no_such_service};
use crate::service::Service;
use crate::service::resources::ServiceResources;
use crate::service::scheduled::Delivery;
use crate::settings::Settings;
use crate::status::{Alarms, NodeStatus};
use crate::transfer::budget::Budget;
use crate::transfer::permits::TransferPermits;
use crate::view::{ServiceNames, View};
use crate::world::World;

use cold_reads::is_cold;
use fence::Parked;
use gc_barrier::GcBarrier;
use mailbox::{Fence, Mailbox, Outbox, Persistence, Running};
use opening::Opening;
use peer_hints::PeerHints;
use resize::ResizeState;

#[doc(hidden)]
pub use crate::compat::host_names::*;
pub use fence::Route;
pub use losses::is_replicated;
#[doc(hidden)]
pub use services::TimerState;

/// Every replica, even an idle one, receives a tick at least once in this many host ticks.
const SWEEP_TICKS: usize = 20;

/// All vnodes of one node.
pub struct Host {
    this: Weak<Host>,
    env: Arc<dyn World>,
    store: Arc<dyn Store>,
    settings: Settings,
    permits: TransferPermits,
    background: Arc<Background>,
    budget: Budget,
    counters: Counters,
    view: ArcSwap<View>,
    services: Vec<Running>,
    service_resources: Arc<ServiceResources>,
    raft: raft_services::RaftServices,
    /// Replicas with background work, which receive every tick.
    active: Mutex<BTreeSet<VnodeId>>,
    parked: Mutex<Vec<Parked>>,
    hints: Mutex<PeerHints>,
    gc_barrier: Mutex<GcBarrier>,
    logs: Arc<NodeLogs>,
    events: OnceLock<Arc<dyn HostEvents>>,
    sweep: AtomicUsize,
    /// Whether this node's clock agrees with its peers' clocks. False until reported otherwise.
    clock_fits: AtomicBool,
    expiry_clock: expiry_clock::ExpiryClock,
    loss_watch: losses::LossWatch,
    rollback: rollback::RollbackWatch,
    retained: retained::RetainedEntries,
    /// The change of the partition count in progress, if any.
    resize_state: ResizeState,
    status: NodeStatus,
    store_watch: store_watch::StoreWatch,

    next_id: Mutex<u64>,
    is_broken: AtomicBool,
    /// Set by [`Host::resign`].
    is_stopping: AtomicBool,
    /// Set by [`Host::close`].
    is_closed: AtomicBool,
}

/// The callback of [`HostEvents::deliver`].
#[doc(hidden)]
pub type Delivered = Box<dyn FnOnce(Option<Answer>) + Send>;

/// Callbacks through which the host notifies the layer above it.
pub trait HostEvents: Send + Sync {
    /// Called when a replica replies to a request from this node.
    fn answered(&self, id: RequestId, from: &NodeName, reply: Answer, body: Bytes);
    /// Like [`HostEvents::answered`], for several replies.
    #[doc(hidden)]
    fn answered_batch(&self, from: &NodeName, answers: &Answers) {
        for (id, reply, body) in answers.iter() {
            self.answered(id, from, reply, body);
        }
    }
    /// Called when the target of a handoff is ready to become an owner.
    fn move_ready(&self, partition: Partition, attempt: u32, to: &NodeName);
    /// Called when a handoff that was ready has failed.
    fn move_broken(&self, partition: Partition, attempt: u32);
    /// Called when `from` has a newer ring, which this node should fetch.
    fn pull(&self, from: &NodeName);
    /// Called with a warning for the operator.
    fn warn(&self, text: String);
    /// Called when the node starts routing by a ring whose adoption was delayed by a resize.
    fn routes_anew(&self) {}
    /// Called to send a handler's message to `service`. `done` must be called with the reply, or
    /// with `None` if there is none.
    #[doc(hidden)]
    fn deliver(&self, service: ServiceId, delivery: Delivery, done: Delivered) {
        let _ = (service, delivery);
        done(None);
    }
    /// Returns whether the peers contradict this node's wall clock. Called under a replica's lock.
    #[doc(hidden)]
    fn is_clock_disputed(&self) -> bool {
        false
    }
    /// Returns whether all members are known to support the ring version `version`. Called under a
    /// replica's lock.
    #[doc(hidden)]
    fn do_members_support(&self, version: u16) -> bool {
        let _ = version;
        true
    }
}

/// The state of this node's data at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootKind {
    /// The cluster was just bootstrapped, so empty replicas are complete.
    Founded,
    /// A restart that preserved every acknowledged write.
    Intact,
    /// A restart after which acknowledged writes may be missing.
    Lossy,
}

impl Host {
    /// Opens every replica in the store. Fails if the store cannot be read or written.
    pub fn open(
        me: NodeName,
        ring: Arc<Ring>,
        services: Vec<Arc<dyn Service>>,
        store: Arc<dyn Store>,
        env: Arc<dyn World>,
        settings: Settings,
        boot_kind: BootKind,
    ) -> Result<Arc<Host>, Error> {
        settings.fault.assert_available();
        let local = services.iter();
        let local = local.map(|service| (service.id(), service.name().to_owned()));
        let mut view = View::new(me.clone(), ring).with_offered(&me, local.collect());
        if settings.fault.active() == Fault::UntriedTakenForDead {
            let peers: Vec<NodeName> = view.peers().cloned().collect();
            view = peers
                .iter()
                .fold(view, |view, peer| view.with_node(peer, false));
        }
        let opening = Opening {
            store: &*store,
            view: &view,
            settings: &settings,
            boot_kind,
            wall_ms: env.wall_ms(),
        };
        opening.resize_records(&services)?;
        opening.mark_retained_replicas(&services)?;
        let retained = retained::RetainedEntries::find(&opening, &services)?;
        let counters = Counters::new(&services);
        let raft = raft_services::RaftServices::new(&services);
        let running: Result<Vec<Running>, Error> = services
            .into_iter()
            .map(|service| opening.service(service))
            .collect();
        let services = running?;
        let rollback = rollback::RollbackWatch::open(&opening)?;
        Ok(Arc::new_cyclic(|this| Host {
            this: this.clone(),
            logs: NodeLogs::new(env.clone()),
            status: NodeStatus::new(env.clone()),
            env,
            store,
            next_id: Mutex::new(settings.boot),
            is_broken: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),

            permits: TransferPermits::default(),
            background: Arc::default(),
            budget: Budget::new(settings.bytes_per_s),
            counters,
            expiry_clock: expiry_clock::ExpiryClock::new(settings.max_drift_ms),
            settings,
            view: ArcSwap::from_pointee(view),
            services,
            service_resources: Arc::default(),
            raft,
            active: Mutex::new(BTreeSet::new()),
            parked: Mutex::new(Vec::new()),
            hints: Mutex::new(PeerHints::default()),
            gc_barrier: Mutex::new(GcBarrier::default()),
            events: OnceLock::new(),
            sweep: AtomicUsize::new(0),
            clock_fits: AtomicBool::new(false),
            loss_watch: losses::LossWatch::default(),
            rollback,
            retained,
            resize_state: ResizeState::default(),
            store_watch: store_watch::StoreWatch::default(),
        }))
    }

    /// Registers the callbacks and applies the current ring to every replica. Panics if called
    /// twice.
    pub fn start(&self, events: Arc<dyn HostEvents>) {
        assert!(
            self.events.set(events).is_ok(),
            "the host was already started"
        );
        self.notify_all(|| Event::View);
    }

    /// Returns the view by which requests are routed.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Like [`Host::view`], but cheaper. Hold the guard only briefly, because it slows view
    /// updates.
    pub fn view_now(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// Returns the service `name` if it runs on this node.
    pub fn local_service(&self, name: &str) -> Option<Arc<dyn Service>> {
        let matching = self.services.iter().find(|r| r.service.name() == name);
        matching.map(|running| running.service.clone())
    }

    /// Returns the ID of the service `name`, whether it runs on this node or only on other members.
    pub fn service_named(&self, name: &str) -> Option<ServiceId> {
        let matching = self.services.iter().find(|r| r.service.name() == name);
        let local = matching.map(|running| running.service.id());
        local.or_else(|| self.view.load().service_named(name))
    }

    /// Sends a command to a local vnode. Returns the reply if it is available immediately.
    /// Otherwise returns `None` and delivers the reply through [`HostEvents::answered`].
    pub fn ask_here(&self, route: Route, command: Command, body: Bytes) -> Option<(Answer, Bytes)> {
        match self.cold_reads(&route, &command, &body) {
            Some(cold) => self.execute_after(cold, None, route, (command, body)),
            None => self.execute_local(route, command, body),
        }
    }

    fn execute_local(
        &self,
        route: Route,
        command: Command,
        body: Bytes,
    ) -> Option<(Answer, Bytes)> {
        if self.raft.has(route.service) {
            let to = ReplyTo::Local(route.id);
            let reply = self.answer_for_raft_service(to, route.service, &command, &body);
            return reply.map(|reply| (reply, Bytes::new()));
        }
        let view = self.view.load();
        if route.ring != view.id() {
            return Some((Answer::NotOwner(view.id()), Bytes::new()));
        }
        let service = route.service;
        let partition = view.ring().partition_of(route.slot);
        let Some(mailbox) = self.mailbox_in(&view, VnodeId { service, partition }) else {
            return Some((no_such_service(service), Bytes::new()));
        };
        let fence = Fence {
            ring: route.ring,
            role: route.role,
        };
        let (command, body) = match self.try_inline(mailbox, fence, command, body) {
            Ok(answered) => return Some(answered),
            Err(returned) => returned,
        };
        let event = route.event(ReplyTo::Local(route.id), command, body);
        let mut outbox = Outbox::default();
        self.deliver_fenced(mailbox, event, Some(route.ring), &mut outbox);
        let mine = outbox.take_answer(&ReplyTo::Local(route.id));
        self.dispatch(outbox);
        mine
    }

    /// Executes a command inline on an idle local vnode. `partition` must contain the route's slot
    /// under the route's ring. A write must not be acknowledged before [`Store::land`] has
    /// persisted it. Returns `None`, without any effect, if the command would have to wait.
    pub fn ask_at_once(
        &self,
        partition: Partition,
        route: Route,
        command: Command,
        body: Bytes,
    ) -> Option<(Answer, Bytes)> {
        if self
            .store
            .fetcher()
            .is_some_and(|fetcher| is_cold(fetcher, &command))
        {
            return None;
        }
        let service = route.service;
        let mailbox = self.mailbox(VnodeId { service, partition })?;
        let fence = Fence {
            ring: route.ring,
            role: route.role,
        };
        let wall_ms = || self.wall_ms();
        self.execute_inline(mailbox, fence, command, body, Persistence::Caller, wall_ms)
            .ok()
    }

    /// Records that inline writes failed to persist, so the totals of any replica may be wrong.
    pub fn record_inline_failure(&self) {
        for mailbox in self.mailboxes() {
            mailbox.actor.lock().record_inline_failure();
            self.serve_queued(mailbox);
        }
    }

    /// Returns whether entries sent by this incarnation of `node` may be merged. They may if it is
    /// a member, or was removed less than half the delete grace period ago. After the full period,
    /// the owners may have reaped tombstones that would suppress those entries.
    pub fn takes_entries_of(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        let view = self.view.load();
        let ring = view.ring();
        if ring.members.contains_key(node) {
            return true;
        }
        let wall_ms = self.wall_ms();
        let grace_ms = self.settings.delete_grace_ms / 2;
        let is_late = |at_ms: u64| wall_ms >= at_ms.saturating_add(grace_ms);
        let mut removed = ring.removed.iter();
        removed.any(|it| it.incarnation == incarnation && !is_late(it.at_ms))
    }

    /// Handles a message from another node. Ignores messages that do not concern vnodes.
    pub fn message(&self, from: &NodeName, message: Message) {
        match self.store.fetcher() {
            Some(fetcher) => self.handle_after_reads(fetcher, from, message),
            None => self.accept_message(from, message, 0),
        }
        self.run_slices_inline();
    }

    fn handle_message(&self, from: &NodeName, message: Message) {
        match message {
            Message::Command {
                id,
                service,
                slot,
                ring,
                role,
                within_ms,
                command,
                body,
            } => {
                let route = Route {
                    id,
                    service,
                    slot,
                    ring,
                    role,
                    within_ms,
                };
                self.remote_command(from, route, command, body);
            }
            Message::Answer { id, answer, body } => match asking_copy(id) {
                Some(requester) => {
                    self.deliver_message(requester, from, Message::Answer { id, answer, body })
                }
                None => self.events().answered(id, from, answer, body),
            },
            Message::Commands(commands) => self.execute_batch(Some(from), &commands),
            Message::Answers(answers) => self.events().answered_batch(from, &answers),
            // No ring check is needed: the attempt number identifies the handoff.
            Message::HandoffOpen { copy, ring, .. } => {
                self.pull_if_newer(from, ring);
                self.deliver_message(copy, from, message);
            }
            Message::AskSums {
                copy,
                ring,
                numbered,
                ..
            }
            | Message::Compare {
                copy,
                ring,
                numbered,
                ..
            }
            | Message::Fill {
                copy,
                ring,
                numbered,
                ..
            } => {
                self.pull_if_newer(from, ring);
                // Under a different partition count the ID means other slots. The sender retries
                // until both nodes use the same count.
                if numbered == self.view.load().numbered() {
                    self.deliver_message(copy, from, message);
                }
            }
            Message::HandoffOpened { copy, .. }
            | Message::HandoffItems { copy, .. }
            | Message::HandoffForward { copy, .. }
            | Message::HandoffTook { copy, .. }
            | Message::HandoffMark { copy, .. }
            | Message::HandoffMarked { copy, .. }
            | Message::HandoffBroken { copy, .. } => self.deliver_message(copy, from, message),
            Message::SumsAre { id, .. }
            | Message::Compared { id, .. }
            | Message::Filled { id, .. } => {
                if let Some(requester) = asking_copy(id) {
                    self.deliver_message(requester, from, message);
                }
            }
            // The state of closed replicas is unknown during a resize. The sender will retry.
            Message::AskHints { .. } | Message::AskUnsettled { .. } if self.renumbers() => {}
            Message::AskHints { id } => {
                let message = Message::HintsAre {
                    id,
                    numbered: self.view.load().numbered(),
                    counted: self.counted_hints(from),
                    history: Some(self.history_report(from)),
                };
                self.env.send(from, message);
            }
            Message::HintsAre {
                id,
                numbered,
                counted,
                history,
            } => {
                // This comes first, because the hints may complete a catch-up.
                self.receive_history(from, history);
                if numbered == self.view.load().numbered() {
                    self.record_peer_hints(from, id, counted);
                }
            }
            Message::AskUnsettled { id } => {
                self.record_reaping();
                let ring = self.view.load().id();
                let copies = self.replicas_that_block_reaping();
                self.env
                    .send(from, Message::UnsettledAre { id, ring, copies });
            }
            Message::UnsettledAre { id, ring, copies } => {
                self.record_unsettled(from, id, ring, copies);
            }
            Message::AskReport { id } => {
                let report = Box::new(self.report());
                self.env.send(from, Message::ReportIs { id, report });
            }
            Message::AskRepair {
                id,
                ring,
                partition,
                begin,
            } => {
                self.pull_if_newer(from, ring);
                let begun = if begin {
                    self.begin_repair(partition)
                } else {
                    0
                };
                let copies = self.repair_reports(partition);
                let message = Message::RepairIs { id, begun, copies };
                self.env.send(from, message);
            }
            Message::Cluster(_)
            | Message::Compact { .. }
            | Message::Scrub { .. }
            | Message::Telemetry { .. }
            | Message::Feed { .. }
            | Message::RepairIs { .. }
            | Message::ReportIs { .. }
            | Message::Request { .. }
            | Message::Raft { .. }
            | Message::Redis { .. }
            | Message::Reply { .. } => {}
        }
    }

    /// Fetches the ring of `from` if it supersedes this node's.
    fn pull_if_newer(&self, from: &NodeName, ring: RingId) {
        if ring.supersedes(&self.view.load().id()) {
            self.events().pull(from);
        }
    }

    /// Adopts `ring` for routing. If it changes the partition count, routing switches only after
    /// the replicas have been resized.
    pub fn adopt(&self, ring: Arc<Ring>) {
        let step = Step::begin(StepKind::Ring, None);
        if self.schedule_resize(&ring) {
            self.advance_resize();
        } else {
            self.route_by(ring);
            self.notify_all(|| Event::View);
            self.unpark();
        }
        drop(step);
        self.run_slices_inline();
    }

    /// Routes and fences requests by `ring` from now on, without notifying the replicas.
    pub(crate) fn route_by(&self, ring: Arc<Ring>) {
        self.view.rcu(|view| view.with_ring(ring.clone()));
    }

    /// Records that `node` is up, or is suspected to be down.
    pub fn set_liveness(&self, node: &NodeName, up: bool) {
        if self.view.load().known(node) == Some(up) {
            return;
        }
        self.view.rcu(|view| view.with_node(node, up));
        self.hints.lock().forget(node);
        self.notify_active(|| Event::View);
    }

    /// Records the services that `node` has announced.
    pub fn heard_services(&self, node: &NodeName, services: ServiceNames) {
        if self.view.load().offered(node) != Some(&services) {
            self.view
                .rcu(|view| view.with_offered(node, services.clone()));
            self.notify_all(|| Event::View);
        }
    }

    /// Records that `node` routes by `ring`.
    pub fn heard_ring(&self, node: &NodeName, ring: RingId) {
        if self.view.load().seen(node) != Some(ring) {
            self.view.rcu(|view| view.with_seen(node, ring));
        }
    }

    /// Runs the timers. Call about twenty times per second.
    pub fn tick(&self) {
        let step = Step::begin(StepKind::Tick, None);
        self.advance_resize();
        self.watch_store();
        self.watch_losses();
        self.tick_raft_services();
        self.watch_services();
        self.watch_history();
        self.poll_hints();
        self.poll_gc_barrier();
        self.notify_active(|| Event::Tick);
        self.sweep();
        self.forget_parked();
        drop(step);
        self.run_slices_inline();
    }

    /// Returns whether no replica is being counted. During a count, the totals in [`Host::report`]
    /// are wrong.
    pub fn is_counted(&self) -> bool {
        let active = self.active_replicas().into_iter();
        let mut mailboxes = active.filter_map(|vnode_id| self.mailbox(vnode_id));
        mailboxes.all(|mailbox| self.look(mailbox, |actor| actor.replica().is_counted()))
    }

    /// Sets whether this node's clock agrees with its peers' clocks. While it does not, no expired
    /// value or tombstone is removed.
    pub fn set_clock_agreement(&self, fits: bool) {
        self.clock_fits.store(fits, Ordering::Relaxed);
    }

    /// Sets the offset in milliseconds that [`Host::wall_ms`] adds to the local wall clock.
    pub fn correct_clock(&self, by_ms: i64) {
        self.review_clock(by_ms, None);
    }

    /// Like [`Host::correct_clock`], for a wall clock that is `wall_offset_ms` ahead of the
    /// monotonic clock. Until the next call, [`Host::wall_ms`] ignores steps from that offset.
    #[doc(hidden)]
    pub fn review_clock(&self, correction_ms: i64, wall_offset_ms: Option<i64>) {
        let correction_ms = match self.fault() {
            Fault::OwnClockAlone => 0,
            _ => correction_ms,
        };
        self.expiry_clock.review(correction_ms, wall_offset_ms);
    }

    /// Returns the size of a forward step of the wall clock since [`Host::review_clock`].
    #[doc(hidden)]
    pub fn unreviewed_clock_step_ms(&self) -> Option<i64> {
        self.expiry_clock.forward_step_ms(&*self.env)
    }

    /// Returns the Unix time in milliseconds used for expiry: the local wall clock, corrected to
    /// the peers' time if they have found it to be wrong.
    pub fn wall_ms(&self) -> u64 {
        self.expiry_clock.unix_ms(&*self.env)
    }

    /// Returns the injected fault.
    #[inline]
    pub fn fault(&self) -> Fault {
        self.settings.fault.active()
    }

    /// Returns the settings.
    #[doc(hidden)]
    pub fn vnode_settings(&self) -> &crate::Settings {
        &self.settings
    }

    /// Ticks the next slice of all replicas, so that each is ticked within [`SWEEP_TICKS`].
    fn sweep(&self) {
        let mailboxes: Vec<&Mailbox> = self.mailboxes().collect();
        let slice = mailboxes.len().div_ceil(SWEEP_TICKS).max(1);
        let start = self.sweep.fetch_add(slice, Ordering::Relaxed);
        let mut outbox = Outbox::default();
        for at in start..start + slice.min(mailboxes.len()) {
            self.deliver(mailboxes[at % mailboxes.len()], Event::Tick, &mut outbox);
        }
        self.dispatch(outbox);
    }

    /// Returns whether a vnode has panicked. Its in-memory state may be inconsistent, so the node
    /// must restart.
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    /// Returns whether this node has no replicas and no hints left to hand off.
    pub fn is_empty(&self) -> bool {
        let is_empty = |actor: &Actor| {
            matches!(actor.phase(), Phase::Absent) && !actor.replica().may_have_hints()
        };
        self.mailboxes().all(|mailbox| self.look(mailbox, is_empty))
    }

    /// Returns the number of local entries repaired by anti-entropy since boot.
    pub fn repairs(&self) -> u64 {
        self.mailboxes()
            .map(|mailbox| self.look(mailbox, |actor| actor.counters().repairs))
            .sum()
    }

    /// Returns a snapshot of the metrics.
    pub fn figures(&self) -> Metrics {
        self.counters.read(self.mailboxes().map(Mailbox::waiting))
    }

    /// Calls `look` with a replica's state, for tests and checkers. `None` if there is no such
    /// replica.
    pub fn inspect<T>(
        &self,
        vnode_id: VnodeId,
        look: impl FnOnce(&Phase, &Actor) -> T,
    ) -> Option<T> {
        let mailbox = self.mailbox(vnode_id)?;
        Some(self.look(mailbox, |actor| look(actor.phase(), actor)))
    }

    /// Returns all entries of a replica that readers can see, for tests and checkers.
    pub fn shown(&self, vnode_id: VnodeId) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let Some(mailbox) = self.mailbox(vnode_id) else {
            return Ok(Vec::new());
        };
        let actor = mailbox.actor.lock();
        if !actor.answers() {
            return Ok(Vec::new());
        }
        let (from, to) = actor.replica().range(Space::Data);
        let all = usize::MAX;
        let page = actor.replica().page(&*self.store, &from, &to, all, all)?;
        Ok(page.entries)
    }

    /// Returns the limit on concurrent transfers in each direction: the cluster-wide override if an
    /// operator has set one, otherwise this node's configured limit.
    pub fn transfers_at_once(&self) -> usize {
        let overrides = self.view.load().ring().handoff;
        overrides.limit_or(self.settings.transfers)
    }

    /// Returns the parts of this node's report that do not concern its vnodes.
    #[doc(hidden)]
    pub fn status(&self) -> &NodeStatus {
        &self.status
    }

    /// Returns this node's alarms.
    #[doc(hidden)]
    pub fn alarms(&self) -> &Alarms {
        self.status.alarms()
    }

    /// Returns the bandwidth budget of this node's transfers.
    #[doc(hidden)]
    pub fn transfer_budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns the store that holds all replicas.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }
}
