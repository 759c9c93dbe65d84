//! The vnodes that run on this node, and how events reach them.
//!
//! Every service has one actor for each partition. Messages from others are checked and delivered here, effects are carried
//! out, and answers are passed on when no lock is held.
//!
//! In reading order: `mailbox` the mailbox of an actor · `fence` commands sent under another ring · `opening` the phase in
//! which a copy starts · `hints_heard` who holds hints for a copy that catches up · `gc_barrier` whether tombstones may go ·
//! `report` what `rkv status` shows · `troubles` what is wrong with this node · `repair` comparisons on request, and
//! damaged entries · `renumbering` a ring with another number of partitions.

mod fence;
mod gc_barrier;
mod hints_heard;
mod mailbox;
mod opening;
mod renumbering;
mod repair;
mod report;
mod store_watch;
mod troubles;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Answer, Command, CopyId, Message, RequestId, ServiceId};
use rkv_ring::{Incarnation, NodeName, Partition, Ring, RingId};
use rkv_storage::{Error, Space, Store};

use crate::actor::{Actor, Asked, Event, ReplyTo, asking_copy};
use crate::budget::Budget;
use crate::fault::Fault;
use crate::figures::{Counters, Figures};
use crate::phase::Phase;
use crate::places::Places;
use crate::router::Route;
use crate::settings::{Limits, Settings};
use crate::view::{Offered, View};
use crate::vnode::Service;
use crate::world::World;

use fence::{Parked, no_such_service};
use gc_barrier::Quiet;
use hints_heard::HintsHeard;
use mailbox::{Mailbox, Outbox, Running};
use opening::Opening;
use renumbering::Renumbering;

/// In how many ticks every copy is looked at once.
const SWEEP_TICKS: usize = 20;

/// How many copies are swept of what a flush killed at once: requests go on beside it.
const SWEEPS: usize = 2;

/// All vnodes of one node.
pub struct Host {
    this: Weak<Host>,
    world: Arc<dyn World>,
    store: Arc<dyn Store>,
    settings: Settings,
    places: Places,
    sweeps: Limits,
    budget: Budget,
    figures: Counters,
    view: ArcSwap<View>,
    services: Vec<Running>,
    /// Copies that want to see time pass.
    restless: Mutex<BTreeSet<CopyId>>,
    parked: Mutex<Vec<Parked>>,
    hints: Mutex<HintsHeard>,
    quiet: Mutex<Quiet>,
    upward: OnceLock<Arc<dyn Upward>>,
    sweep: AtomicUsize,
    /// Whether this node's clock agrees with its peers'; not before somebody has said so.
    clock_fits: AtomicBool,
    /// What is added to its wall clock where its peers have found that it is off.
    correction_ms: AtomicI64,
    /// Damaged values met since the start.
    damaged: AtomicU64,
    /// What people should know of the storage.
    notes: Mutex<Vec<String>>,
    /// A ring with another number of partitions, until copies are numbered by it.
    renumbering: Renumbering,
    /// What is wrong with this node now.
    troubles: troubles::Troubles,
    store_watch: store_watch::StoreWatch,
    next_id: Mutex<u64>,
    is_broken: AtomicBool,
}

/// What the host tells those above it.
pub trait Upward: Send + Sync {
    /// A replica answered a request of this node.
    fn answered(&self, id: RequestId, from: &NodeName, answer: Answer, body: Bytes);
    /// A move's target is ready.
    fn move_ready(&self, partition: Partition, attempt: u32, to: &NodeName);
    /// A move that was ready is so no more.
    fn move_broken(&self, partition: Partition, attempt: u32);
    /// `from` routes by a later ring.
    fn pull(&self, from: &NodeName);
    /// Something that people should know.
    fn warn(&self, text: String);
    /// The node routes by a ring that it has adopted some time ago.
    fn routes_anew(&self) {}
}

/// What is known of this node's data when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beginning {
    /// The cluster was founded just now: empty copies are whole.
    Founded,
    /// A restart after which every acknowledged write is there.
    Intact,
    /// A restart after which acknowledged writes may be missing.
    Lossy,
}

impl Host {
    /// Opens every copy that the store knows of.
    pub fn open(
        me: NodeName,
        ring: Arc<Ring>,
        services: Vec<Arc<dyn Service>>,
        store: Arc<dyn Store>,
        world: Arc<dyn World>,
        settings: Settings,
        beginning: Beginning,
    ) -> Result<Arc<Host>, Error> {
        let own = services.iter();
        let own = own.map(|service| (service.id(), service.name().to_owned()));
        let mut view = View::new(me.clone(), ring).with_offered(&me, own.collect());
        if settings.fault == Fault::UntriedTakenForDead {
            let peers: Vec<NodeName> = view.peers().cloned().collect();
            view = peers
                .iter()
                .fold(view, |view, peer| view.with_node(peer, false));
        }
        let opening = Opening {
            store: &*store,
            view: &view,
            settings: &settings,
            beginning,
            wall_ms: world.wall_ms(),
        };
        opening.renumber(&services)?;
        let running: Result<Vec<Running>, Error> = services
            .into_iter()
            .map(|service| opening.service(service))
            .collect();
        let services = running?;
        Ok(Arc::new_cyclic(|this| Host {
            this: this.clone(),
            world,
            store,
            next_id: Mutex::new(settings.boot),
            is_broken: AtomicBool::new(false),
            places: Places::default(),
            sweeps: Limits::new(SWEEPS),
            budget: Budget::new(settings.bytes_per_s),
            figures: Counters::default(),
            settings,
            view: ArcSwap::from_pointee(view),
            services,
            restless: Mutex::new(BTreeSet::new()),
            parked: Mutex::new(Vec::new()),
            hints: Mutex::new(HintsHeard::default()),
            quiet: Mutex::new(Quiet::default()),
            upward: OnceLock::new(),
            sweep: AtomicUsize::new(0),
            clock_fits: AtomicBool::new(false),
            correction_ms: AtomicI64::new(0),
            damaged: AtomicU64::new(0),
            notes: Mutex::default(),
            renumbering: Renumbering::default(),
            troubles: troubles::Troubles::default(),
            store_watch: store_watch::StoreWatch::default(),
        }))
    }

    /// Says whom to hand answers to, and begins: every copy is brought in line with the ring.
    pub fn start(&self, upward: Arc<dyn Upward>) {
        assert!(self.upward.set(upward).is_ok(), "a host starts once");
        self.tell_all(|| Event::View);
    }

    /// The view that requests are routed by.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// The same for a moment: held for long it slows whoever replaces it.
    pub fn view_now(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// The number of a service by its name: one of this node, or of another member's program.
    pub fn service_named(&self, name: &str) -> Option<ServiceId> {
        let found = self.services.iter().find(|r| r.service.name() == name);
        let own = found.map(|running| running.service.id());
        own.or_else(|| self.view.load().service_named(name))
    }

    /// A request of this node asks a vnode of this node. The answer comes back at once when it is there at once,
    /// otherwise by [`Upward::answered`].
    pub fn ask_here(&self, route: Route, command: Command, body: Bytes) -> Option<(Answer, Bytes)> {
        let view = self.view.load();
        if route.ring != view.id() {
            return Some((Answer::NotOwner(view.id()), Bytes::new()));
        }
        let service = route.service;
        let partition = view.ring().partition_of(route.slot);
        let Some(desk) = self.desk_by(&view, CopyId { service, partition }) else {
            return Some((no_such_service(service), Bytes::new()));
        };
        let fence = (route.ring, route.role);
        let (command, body) = match self.answer_at_once(desk, fence, (command, body), false) {
            Ok(answered) => return Some(answered),
            Err(asked) => asked,
        };
        let event = Event::Command(Asked {
            to: ReplyTo::Local(route.id),
            role: route.role,
            command,
            body,
            within_ms: route.within_ms,
        });
        let mut outbox = Outbox::default();
        self.deliver(desk, event, &mut outbox);
        let mine = outbox.take_answer(&ReplyTo::Local(route.id));
        self.hand_on(outbox);
        mine
    }

    /// The same of a vnode of `partition`, that of the slot by the route's ring, where the answer is there when this returns:
    /// the vnode is idle and waits for nothing. What it has written is to land before anybody is told of it: see
    /// [`Store::land`]. `None`: that is not so, and nothing has happened.
    pub fn ask_at_once(
        &self,
        partition: Partition,
        route: Route,
        command: Command,
        body: Bytes,
    ) -> Option<(Answer, Bytes)> {
        let service = route.service;
        let desk = self.desk(CopyId { service, partition })?;
        let fence = (route.ring, route.role);
        self.answer_at_once(desk, fence, (command, body), true).ok()
    }

    /// Writes that were made at once have not landed: any copy may hold less than it has counted.
    pub fn has_lost(&self) {
        let desks = self.desks();
        desks.for_each(|desk| desk.actor.lock().has_lost());
    }

    /// Whether entries that a node brings, in this life of its folder, may be merged: a member's, and those of one who was removed
    /// less than half the grace ago. After the whole of it the owners may have let go of the traces of what they deleted.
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

    /// A message came that concerns vnodes. Others are the caller's.
    pub fn message(&self, from: &NodeName, message: Message) {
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
                self.command_from_afar(from, route, command, body);
            }
            Message::Answer { id, answer, body } => match asking_copy(id) {
                Some(copy) => self.to_copy(copy, from, Message::Answer { id, answer, body }),
                None => self.upward().answered(id, from, answer, body),
            },
            // The attempt tells which ring it is about.
            Message::HandoffOpen { copy, ring, .. } => {
                if ring.supersedes(&self.view.load().id()) {
                    self.upward().pull(from);
                }
                self.to_copy(copy, from, message);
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
                if ring.supersedes(&self.view.load().id()) {
                    self.upward().pull(from);
                }
                // Else it means other slots: it is asked again when both go by one number of partitions.
                if numbered == self.view.load().numbered() {
                    self.to_copy(copy, from, message);
                }
            }
            Message::HandoffOpened { copy, .. }
            | Message::HandoffItems { copy, .. }
            | Message::HandoffForward { copy, .. }
            | Message::HandoffTook { copy, .. }
            | Message::HandoffMark { copy, .. }
            | Message::HandoffMarked { copy, .. }
            | Message::HandoffBroken { copy, .. } => self.to_copy(copy, from, message),
            Message::SumsAre { id, .. }
            | Message::Compared { id, .. }
            | Message::Filled { id, .. } => {
                if let Some(copy) = asking_copy(id) {
                    self.to_copy(copy, from, message);
                }
            }
            // Nobody knows of copies that are closed what they hold: it is asked again.
            Message::AskHints { .. } | Message::AskUnsettled { .. } if self.renumbers() => {}
            Message::AskHints { id } => {
                let message = Message::HintsAre {
                    id,
                    numbered: self.view.load().numbered(),
                    counted: self.counted_hints(),
                };
                self.world.send(from, message);
            }
            Message::HintsAre {
                id,
                numbered,
                counted,
            } => {
                if numbered == self.view.load().numbered() {
                    self.hints_heard(from, id, counted);
                }
            }
            Message::AskUnsettled { id } => {
                let ring = self.view.load().id();
                let copies = self.unsettled();
                self.world
                    .send(from, Message::UnsettledAre { id, ring, copies });
            }
            Message::UnsettledAre { id, ring, copies } => {
                self.unsettled_heard(from, id, ring, copies);
            }
            Message::AskReport { id } => {
                let report = Box::new(self.report());
                self.world.send(from, Message::ReportIs { id, report });
            }
            Message::AskRepair {
                id,
                ring,
                partition,
                begin,
            } => {
                if ring.supersedes(&self.view.load().id()) {
                    self.upward().pull(from);
                }
                let begun = if begin {
                    self.begin_repair(partition)
                } else {
                    0
                };
                let copies = self.repair_reports(partition);
                let message = Message::RepairIs { id, begun, copies };
                self.world.send(from, message);
            }
            Message::Cluster(_)
            | Message::RepairIs { .. }
            | Message::ReportIs { .. }
            | Message::Request { .. }
            | Message::Raft { .. }
            | Message::Redis { .. }
            | Message::Reply { .. } => {}
        }
    }

    /// A ring was adopted: route by it from now on, or as soon as copies are numbered by it.
    pub fn adopt(&self, ring: Arc<Ring>) {
        if self.is_to_renumber(&ring) {
            return self.renumber();
        }
        self.route_by(ring);
        self.tell_all(|| Event::View);
        self.unpark();
    }

    /// Requests are routed by `ring` from now on, and judged by it; the copies are told after that, one by one.
    pub(crate) fn route_by(&self, ring: Arc<Ring>) {
        self.view.rcu(|view| view.with_ring(ring.clone()));
    }

    /// `node` came up or is suspected.
    pub fn suspect(&self, node: &NodeName, up: bool) {
        if self.view.load().known(node) == Some(up) {
            return;
        }
        self.view.rcu(|view| view.with_node(node, up));
        self.hints.lock().forget(node);
        self.tell_restless(|| Event::View);
    }

    /// `node` was heard to have these services.
    pub fn heard_services(&self, node: &NodeName, services: Offered) {
        if self.view.load().offered(node) != Some(&services) {
            self.view
                .rcu(|view| view.with_offered(node, services.clone()));
            self.tell_all(|| Event::View);
        }
    }

    /// `node` was heard to route by `ring`.
    pub fn heard_ring(&self, node: &NodeName, ring: RingId) {
        if self.view.load().seen(node) != Some(ring) {
            self.view.rcu(|view| view.with_seen(node, ring));
        }
    }

    /// Time passed; to be called some twenty times a second.
    pub fn tick(&self) {
        self.renumber();
        self.count_one();
        self.watch_store();
        self.mend_damaged();
        self.ask_hints();
        self.ask_quiet();
        self.tell_restless(|| Event::Tick);
        self.sweep();
        self.forget_parked();
    }

    /// Lets transfers go on that gave way to requests; whether there were any. To be called often while there are.
    pub fn go_on(&self) -> bool {
        let has_put_off = self.budget.courtesy.take_put_off();
        if has_put_off {
            // What is left when the moves have sent what they may is for old copies that are to go.
            self.tell_restless(|| Event::MoveOn);
            self.tell_restless(|| Event::CompareOn);
        }
        has_put_off
    }

    /// Whether this node's clock agrees with its peers': else nothing that ended is let go of.
    pub fn clock_fits(&self, fits: bool) {
        self.clock_fits.store(fits, Ordering::Relaxed);
    }

    /// From now on time is judged so much later than this node's wall clock shows it.
    pub fn correct_clock(&self, by_ms: i64) {
        if self.settings.fault == Fault::OwnClockAlone {
            return;
        }
        // Called with each message: what others read is written only when it changes.
        if self.correction_ms.load(Ordering::Relaxed) != by_ms {
            self.correction_ms.store(by_ms, Ordering::Relaxed);
        }
    }

    /// Unix time in milliseconds, by which it is judged what has ended: this node's wall clock, or its peers' where they have
    /// found that this one is off.
    pub fn wall_ms(&self) -> u64 {
        let correction_ms = self.correction_ms.load(Ordering::Relaxed);
        self.world.wall_ms().saturating_add_signed(correction_ms)
    }

    /// The fault that is built in.
    pub fn fault(&self) -> Fault {
        self.settings.fault
    }

    /// Shows time to a slice of all copies: none waits for longer than [`SWEEP_TICKS`].
    fn sweep(&self) {
        let desks: Vec<&Mailbox> = self.desks().collect();
        let slice = desks.len().div_ceil(SWEEP_TICKS).max(1);
        let start = self.sweep.fetch_add(slice, Ordering::Relaxed);
        let mut outbox = Outbox::default();
        for at in start..start + slice.min(desks.len()) {
            self.deliver(desks[at % desks.len()], Event::Tick, &mut outbox);
        }
        self.hand_on(outbox);
    }

    /// Whether a step of a vnode has panicked: what that copy knew in memory may be half done, and only a new start finds
    /// out what is true.
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    /// Whether this node holds nothing that anybody waits for: no copy but empty ones, no hint.
    pub fn is_drained(&self) -> bool {
        let is_empty =
            |actor: &Actor| matches!(actor.phase, Phase::Absent) && actor.holding.hints() == 0;
        self.desks().all(|desk| self.look(desk, is_empty))
    }

    /// Entries of its copies that comparisons mended since the start.
    pub fn repairs(&self) -> u64 {
        self.desks()
            .map(|desk| self.look(desk, |actor| actor.repairs))
            .sum()
    }

    /// What was done since the start, and what waits now.
    pub fn figures(&self) -> Figures {
        self.figures.read(self.desks().map(Mailbox::waiting))
    }

    /// Looks at one copy: for tests and checks that observe from outside.
    pub fn inspect<T>(&self, copy: CopyId, look: impl FnOnce(&Phase, &Actor) -> T) -> Option<T> {
        let desk = self.desk(copy)?;
        Some(self.look(desk, |actor| look(&actor.phase, actor)))
    }

    /// What one copy shows to whoever reads it: for tests and checks that observe from outside.
    pub fn shown(&self, copy: CopyId) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let Some(desk) = self.desk(copy) else {
            return Ok(Vec::new());
        };
        let actor = desk.actor.lock();
        if !actor.answers() {
            return Ok(Vec::new());
        }
        let (from, to) = actor.holding.range(Space::Data);
        let all = usize::MAX;
        let page = actor.holding.page(&*self.store, &from, &to, all, all)?;
        Ok(page.entries)
    }

    /// How many transfers run here at once, in and out: as operators say, else as this node's configuration does.
    pub fn transfers_at_once(&self) -> usize {
        let said = self.view.load().ring().handoff;
        said.limit_or(self.settings.transfers)
    }

    /// The store that all copies lie in.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }
}
