//! The state machine of one replica.
//!
//! There is one actor per service and partition. It handles one event at a time and returns
//! effects, which the host executes. It answers commands in order and runs the replica's background
//! work: handoff, hint delivery, anti-entropy and garbage collection. It upholds the invariants
//! stated in the crate's documentation.
//!
//! The actor owns the phase and the order of events. The state of each background task belongs to a
//! component that cannot reach the actor: see `gc`, [`repair`](crate::repair) and
//! [`handoff`](crate::handoff) at the top of the crate.
//!
//! Commands:
//!
//! - `event`: the inputs.
//! - `commands`, `inline`: reads and writes, and those that need no waiting.
//! - `writes`: continuations of completed writes.
//! - `stored_read`: reads that wait for the writes which they show.
//! - `hints`: writes that owners missed.
//! - `listing`: lists keys and collection elements.
//! - `service_requests`: passes the requests of user-defined services to `execution`.
//!
//! Ownership:
//!
//! - `ring_change`: adapts to a new ring.
//! - `handoff`: performs what the source and the target of a handoff decide.
//! - `forwarding`, `gates`: hold replies and relay reads while the replica is handed off.
//! - `drop_replica`: drops a replica that this node no longer owns.
//! - `import`: imports data from another cluster.
//! - `resize`: closes a replica and creates its successors when the partition count changes.
//!
//! Background work:
//!
//! - `slices`: passes a slice to its component, and runs the counts.
//! - `exchange`: both sides of anti-entropy exchanges.
//! - `catch_up`, `repair`: recovery after a restart or data loss, and routine anti-entropy.
//! - `gc`: frees dead data.
//! - `marks`: exports and merges entries for the change log.
//! - `report`: the progress of that work, for operators.
//! - `step`: the current transfer steps, for the simulator.

mod catch_up;
mod commands;
mod drop_replica;
mod elements;
mod event;
mod exchange;
mod forwarding;
mod gates;
mod gc;
mod handoff;
mod hints;
mod import;
mod inline;
pub(crate) mod listing;
mod marks;
mod repair;
mod report;
mod resize;
mod ring_change;
mod service_requests;
mod slices;
mod step;
mod stored_read;
mod writes;

use std::sync::Arc;

use rkv_messages::message::{Message, ReplicaState, Totals, VnodeId};
use rkv_ring::{ClusterId, NodeName, PartitionCount, RingId};
use rkv_storage::{Error, Store};

use crate::execution::Execution;
use crate::gc::Collector;
use crate::gc::reaping::Reaping;
use crate::handoff::hint_delivery::HintDelivery;
use crate::handoff::source::HandoffSource;
use crate::handoff::target::HandoffTarget;
use crate::phase::Phase;
use crate::repair::backfill::Backfill;
use crate::repair::catch_up::CatchUp;
use crate::repair::schedule::RepairSchedule;
use crate::replica_store::{Contents, ReplicaStore, Summary};
use crate::service::Vnode;
use crate::transfer::permits::TransferPermit;
use crate::view::View;
use crate::writer::{Continuation, PendingWrites};

pub use crate::cx::{BarrierTime, Cx};
pub use crate::effect::Effect;
pub use crate::ids::{Ids, asking_copy};
pub use crate::phase::phase_key;
pub use crate::reply::ReplyTo;
pub(crate) use commands::CommandEnv;
pub use event::{Event, Request};
pub use import::ImportOptions;
pub(crate) use inline::PendingCommit;
#[doc(hidden)]
pub use marks::{LockedReplica, MarkedEntries};
pub use step::Step;

pub(crate) use report::{Reporter, repair_report};
pub(crate) use resize::Successor;

use drop_replica::Leaving;
use gates::Gates;
use import::Import;
use ring_change::Assignment;

#[doc(hidden)]
pub use crate::compat::actor_names::*;

/// The state machine of one replica.
pub struct Actor {
    id: VnodeId,
    /// The cluster to which the data belongs.
    cluster: ClusterId,
    /// The ring that was last applied to this replica.
    applied_ring: Option<RingId>,
    /// Set while data from this node's previous cluster waits to be converted to hints.
    import: Option<Import>,
    /// Set once successors are to take over: see [`Event::Close`].
    is_closed: bool,
    /// Whether the vnode is between [`Vnode::start`] and [`Vnode::stop`].
    is_started: bool,
    phase: Phase,
    assignment: Assignment,
    replica: ReplicaStore,
    vnode: Box<dyn Vnode>,
    writes: PendingWrites<Continuation>,
    handoff_gates: Gates,
    source: HandoffSource,
    target: HandoffTarget,
    execution: Box<Execution>,
    hint_delivery: HintDelivery,
    leaving: Leaving,
    catch_up: Option<CatchUp>,
    /// Held while a catch-up exchange runs.
    catch_up_permit: Option<TransferPermit>,
    repair: RepairSchedule,
    backfill: Backfill,
    gc: Collector,
    ids: Ids,
    host_state: HostState,
    counters: Counters,
}

/// The totals of a replica's activity.
#[derive(Default)]
pub(crate) struct Counters {
    /// The number of entries repaired by anti-entropy, for metrics and for convergence checks.
    pub(crate) repairs: u64,
    /// The number of commands handled by the service, to identify hot partitions.
    commands_handled: u64,
    /// The number of times that the response to [`Event::Damaged`] has become durable.
    pub(crate) recorded_losses: u64,
}

/// State that the host keeps under the actor's lock. The actor never reads it.
#[derive(Default)]
pub(crate) struct HostState {
    /// The commit of the last batch that wrote inline. It also covers the earlier batches.
    pub(crate) pending_commit: Option<Arc<PendingCommit>>,
    /// A reusable buffer for effects. Empty between steps.
    pub(crate) effects: Vec<Effect>,
}

impl Actor {
    /// Creates a replica in its persisted phase. `seed` must differ between boots, so that request
    /// IDs do not repeat.
    pub fn new(
        id: VnodeId,
        cluster: ClusterId,
        partitions: PartitionCount,
        phase: Phase,
        vnode: Box<dyn Vnode>,
        seed: u64,
    ) -> Actor {
        let handler = vnode.detach();
        let mut replica = ReplicaStore::new(id, partitions, vnode.cut());
        replica.schedule.is_enabled = handler.is_some();
        Actor {
            id,
            cluster,
            applied_ring: None,
            import: None,
            is_closed: false,
            is_started: false,
            phase,
            assignment: Assignment::default(),
            replica,
            vnode,
            writes: PendingWrites::new(),
            handoff_gates: Gates::default(),
            source: HandoffSource::new(id, seed),
            target: HandoffTarget::new(id),
            execution: Box::new(Execution::new(handler)),
            hint_delivery: HintDelivery::default(),
            leaving: Leaving::default(),
            catch_up: None,
            catch_up_permit: None,
            repair: RepairSchedule::default(),
            backfill: Backfill::default(),
            gc: Collector::default(),
            ids: Ids::new(id, seed),
            host_state: HostState::default(),
            counters: Counters::default(),
        }
    }

    /// Restores the persisted replica positions and reap watermark. Call before the first event.
    pub(crate) fn restore(&mut self, places: Option<u8>, reaped: u64) {
        self.assignment.places = places;
        self.gc.reaping = Reaping::new(reaped);
    }

    pub(crate) fn id(&self) -> VnodeId {
        self.id
    }

    pub(crate) fn phase(&self) -> &Phase {
        &self.phase
    }

    pub(crate) fn replica(&self) -> &ReplicaStore {
        &self.replica
    }

    pub(crate) fn replica_mut(&mut self) -> &mut ReplicaStore {
        &mut self.replica
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn host_state(&mut self) -> &mut HostState {
        &mut self.host_state
    }

    pub(crate) fn has_sorted_keys(&self) -> bool {
        self.vnode.has_sorted_keys()
    }

    pub(crate) fn execution(&self) -> &Execution {
        &self.execution
    }

    #[cfg(test)]
    pub(crate) fn execution_mut(&mut self) -> &mut Execution {
        &mut self.execution
    }

    /// Loads the totals from the store. Call once, before the first event.
    pub fn load(&mut self, store: &dyn Store) -> Result<(), Error> {
        self.replica.count(store, &*self.vnode)
    }

    /// Like [`Actor::load`], but reads only two pages and stops at corrupt data. Slices finish the
    /// count, unless a `summary` has replaced it.
    pub(crate) fn begin_load(
        &mut self,
        store: &dyn Store,
        summary: Option<Summary>,
    ) -> Result<(), Error> {
        self.replica.begin_count();
        if let Some(summary) = summary {
            self.replica.adopt_summary(summary);
        }
        // The first step counts hints, and the second entries unless there are more hints.
        let mut step = || self.replica.count_step(store, &*self.vnode);
        match step().and_then(|()| step()) {
            Err(Error::Corrupt(_)) => Ok(()),
            result => result,
        }
    }

    /// Returns whether the replica has every write that it ever acknowledged, and acknowledges
    /// writes without a handoff target. That is unknown until it has been counted.
    pub(crate) fn is_whole(&self) -> bool {
        let lost_nothing = matches!(
            self.phase,
            Phase::Serving | Phase::CatchingUp { lost: false, .. }
        );
        lost_nothing && !self.is_importing() && self.replica.knows_newest()
    }

    /// Returns whether this replica lacks writes of a partition that `view` assigns to it. That
    /// includes the moment between the adoption of a ring and the start of the rebuild.
    pub(crate) fn needs_catch_up(&self, view: &View) -> bool {
        let is_empty = self.cluster != view.id().cluster || self.phase == Phase::Absent;
        matches!(self.phase, Phase::CatchingUp { .. })
            || (is_empty && !self.is_closed && view.owns(self.id.partition))
    }

    /// Returns the replica's totals.
    pub fn totals(&self) -> Totals {
        self.replica.totals()
    }

    /// Returns the number of collection elements that are not tombstones.
    pub fn part_count(&self) -> u64 {
        self.replica.parts()
    }

    fn is_importing(&self) -> bool {
        self.import.is_some()
    }

    /// Returns whether the replica answers commands. It does not during an import.
    pub(crate) fn answers(&self) -> bool {
        !self.is_importing()
    }

    /// Returns the state to report.
    pub fn state(&self) -> ReplicaState {
        self.phase.state(self.source.has_session())
    }

    /// Returns the highest HLC timestamp that the replica stores or may have lost.
    pub(crate) fn newest(&self) -> u64 {
        let lost = self.phase.floor().map_or(0, |floor| floor.time);
        self.replica.newest().max(lost)
    }

    /// Returns whether the replica is serving under the ring of `view` with no outgoing handoff, so
    /// that its replies depend on no other node.
    pub fn serves_by_itself(&self, view: &View) -> bool {
        matches!(self.phase, Phase::Serving)
            && !self.is_importing()
            && !self.source.has_session()
            && self.applied_ring == Some(view.id())
    }

    /// Returns whether a handoff session or an import is in progress.
    pub(crate) fn is_moving(&self) -> bool {
        self.is_importing() || self.source.has_session() || self.target.source().is_some()
    }

    /// Returns whether the replica has background work and therefore needs every tick.
    pub fn has_background_work(&self) -> bool {
        !matches!(self.phase, Phase::Serving | Phase::Absent)
            || self.is_importing()
            || !self.replica.is_counted()
            || self.replica.needs_audit()
            || self.is_deleting()
            || self.is_left_over()
            || self.replica.is_masked()
            || self.replica.marks.has_unloaded()
            || self.replica.hints() > 0
            || self.source.is_in_progress()
            || self.hint_delivery.drain().is_some()
            || self.repair.is_in_progress()
            || self.backfill.next_peer().is_some()
            || self.gc.is_in_progress()
            || self.replica.next_buried().is_some()
            || !self.handoff_gates.is_empty()
            || self.execution.needs_ticks()
    }

    /// Returns whether the ring of `view` has not been applied yet. If so, [`Event::View`] must be
    /// delivered first, because all other events are evaluated against that ring.
    pub fn is_behind(&self, view: &View) -> bool {
        !self.is_closed && self.applied_ring != Some(view.id())
    }

    /// Handles one event and appends the resulting effects.
    pub fn step(&mut self, cx: &Cx<'_>, event: Event, effects: &mut Vec<Effect>) {
        debug_assert!(
            !self.is_behind(cx.view) || matches!(event, Event::View | Event::Landed { .. }),
            "the current ring must be applied first"
        );
        let may_postpone = cx.has_executor()
            && !self.execution.needs_step()
            && self.serves_by_itself(cx.view)
            && matches!(event, Event::Command(_) | Event::Landed { .. });
        if cx.has_executor() {
            self.execution.request_step();
        }
        if self.is_closed {
            return self.closed_step(cx, event, effects);
        }
        self.apply_watermarks(cx);
        match event {
            Event::Command(request) => self.command(cx, request, effects),
            Event::Message { from, message } => self.message(cx, from, *message, effects),
            Event::Landed { token, result } => self.landed(cx, token, result, effects),
            Event::Confirmed => self.advance_calls(cx, effects),
            Event::Completed(completion) => self.work_completed(cx, completion, effects),
            Event::View => self.view_changed(cx, effects),
            Event::Tick => self.tick(cx, effects),
            Event::Slice(activity) => self.slice(cx, activity, effects),
            Event::Repair if self.is_importing() => {}
            Event::Repair => self.request_repair(cx, effects),
            Event::Damaged => self.damaged(cx, effects),
            #[allow(deprecated)]
            Event::MoveOn | Event::CompareOn => {}
            Event::Close => self.close(cx, effects),
        }
        if may_postpone {
            self.execution.postpone_idle_step();
        }
    }

    fn message(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_importing() {
            return;
        }
        match message {
            Message::HandoffOpen { .. }
            | Message::HandoffItems { .. }
            | Message::HandoffForward { .. }
            | Message::HandoffMark { .. }
            | Message::HandoffOpened { .. }
            | Message::HandoffTook { .. }
            | Message::HandoffMarked { .. }
            | Message::HandoffBroken { .. } => {
                self.handle_handoff_message(cx, from, message, effects)
            }
            Message::AskSums { .. }
            | Message::SumsAre { .. }
            | Message::Compare { .. }
            | Message::Compared { .. }
            | Message::Fill { .. }
            | Message::Filled { .. } => self.handle_exchange_message(cx, from, message, effects),
            Message::Answer { id, answer, body }
                if !self.handle_peer_reply(cx, &from, id, &answer, effects) =>
            {
                // A rejection is passed on too, because this node may not answer the read itself.
                if let Some(to) = self.handoff_gates.take_read(id) {
                    effects.push(Effect::Answer { to, answer, body });
                }
            }
            _ => {}
        }
    }

    /// Runs the timers, and has each component that has a page to read request a slice.
    fn tick(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.run_count(cx, effects);
        if self.is_importing() {
            return self.advance_import(cx, effects);
        }
        self.run_audit(cx, effects);
        self.run_marks(cx, effects);
        self.run_reaping(cx, effects);
        self.release_gates(cx, effects);
        self.handoff_gates.expire_reads(cx.now_ms);
        self.run_sweep(cx, effects);
        self.step_source(cx, effects, |source, replica, effects| {
            source.tick(cx, replica, effects)
        });
        self.target.tick(cx);
        self.advance_drop(cx, effects);
        self.run_catch_up(cx, effects);
        self.run_repair(cx, effects);
        let is_serving = self.phase == Phase::Serving;
        self.repair
            .abort_if_stale(cx, self.id.partition, is_serving);
        self.pump_exchanges(cx, effects);
        self.end_repair(cx);
        self.run_backfill(cx, effects);
        self.pump_hints(cx, effects);
        self.run_purges(cx, effects);
        if cx.has_executor() {
            self.execution.tick();
        }
        if let Some(text) = self.vnode.take_failure() {
            cx.report_failure(self.id, &text);
        }
    }

    /// Returns whether the ring and the phase let the replica answer as an owner.
    fn is_owner(&self, cx: &Cx<'_>) -> bool {
        self.phase.answers() && cx.view.owns(self.id.partition)
    }

    /// Returns read access to the entries.
    fn contents(&self) -> Contents<'_> {
        Contents::new(&self.replica, &*self.vnode)
    }
}
