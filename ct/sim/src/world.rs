//! The simulated cluster: its events, nodes, network and clients.
//!
//! Everything that happens is an entry in one queue ordered by virtual time. A step takes the next, gives it to a node
//! and draws what becomes of the wishes that follow. Observers look at each step.
//!
//! Beside this file, one question each: `boot` how a node starts, acts and crashes · `network` what becomes of
//! messages, and who is heard by whom · `nemesis` what goes wrong · `disks` what goes wrong with disks · `operator` who joins and leaves · `upheaval` who goes
//! by force · `client` who reads and writes, `collections` who uses hashes, `counters` who counts, `siblings` who writes values side by side · `landing` when disks land what is queued · `mass` how many join at once · `strong` the strong keyspaces and their clients · `amid` whether a write is within a fault ·
//! `tally` what is counted · `outages` long faults · `blocking` clients of queues, streams and leases · `scans` clients that scan ·
//! `service` whether nodes serve when they can · `deposed` reads at deposed leaders.

mod amid;
mod blocking;
mod boot;
mod client;
mod collections;
mod counters;
mod deposed;
mod disks;
mod keyspaces;
mod landing;
mod mass;
mod nemesis;
mod network;
mod operator;
mod outages;
mod scans;
mod service;
mod shards;
mod siblings;
mod strong;
mod tally;
mod upheaval;

pub use amid::AMID;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_messages::message::{Envelope, Message};
use rkv_ring::PartitionCount;
use rkv_ring::cluster::{Event, Facts};
use xxhash_rust::xxh3::Xxh3;

use crate::check::Observer;
use crate::check::available::Availability;
use crate::check::collections::Fields;
use crate::check::counters::Counts;
use crate::check::full::FullStores;
use crate::check::siblings::Carts;
use crate::collections::Collections;
use crate::commands::Commands;
use crate::disk::SimDisk;
use crate::history::History;
use crate::links::Links;
use crate::node::SimNode;
use crate::occurrence::written_amid;
use crate::options::{Council, Options};

/// What a life came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// Equal for equal lives.
    pub digest: u64,
    /// The first promise that was broken.
    pub violation: Option<String>,
    /// Steps taken.
    pub steps: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Those of them that fell within a fault.
    pub amid_fault: u64,
    /// The highest epoch.
    pub epochs: u64,
    /// Whether more disks were lost at once than the promises about data speak of.
    pub excused: bool,
    /// How often what occurred.
    pub occurred: BTreeMap<String, u64>,
}

/// What can happen next.
enum Happening {
    Deliver {
        from: usize,
        to: usize,
        /// In which life and start the sender was.
        speaks_as: Option<Facts>,
        envelope: Envelope,
    },
    Tick {
        node: usize,
        boot: u64,
    },
    DiskJob {
        node: usize,
        boot: u64,
    },
    /// A disk tells of what landed together.
    DiskTell {
        node: usize,
        boot: u64,
    },
    DiskSync {
        node: usize,
    },
    Keeper {
        node: usize,
        boot: u64,
        event: Event,
    },
    /// Something happens to the groups of a node.
    Groups {
        node: usize,
        boot: u64,
        event: Box<rkv_groups::Event>,
    },
    /// The groups of a node have something to do.
    GroupsDue {
        node: usize,
        boot: u64,
    },
    /// Some disk begins to fail.
    DiskFails,
    /// A disk works again.
    DiskWorks {
        node: usize,
    },
    /// A node looks at what gossip says of another.
    Look {
        at: usize,
        of: usize,
    },
    /// Everybody looks at everybody.
    Gossip,
    Start {
        node: usize,
    },
    /// A paused node goes on.
    Resume {
        node: usize,
    },
    /// A node is given a key before it joins.
    OwnKey {
        node: usize,
        number: u32,
    },
    /// The folder of the node that is to lose its present is exchanged for an older one.
    PutBack {
        node: usize,
    },
    Client,
    /// A client uses a hash.
    Collection,
    /// A client counts.
    Counter,
    /// A client writes a value beside others.
    Sibling,
    /// A client uses the strong keyspace.
    Command,
    /// A client scans, or writes an item.
    Scan,
    /// Connectivity, readiness and blocked requests are sampled.
    Sample,
    /// The clients of the strong keyspace are idle until the next outage.
    ClientsIdle,
    OutageBegins,
    OutageEnds,
    /// A client of this node pushes a job for every worker.
    Jobs {
        node: usize,
    },
    Nemesis,
    Rumour,
    Operator,
}

impl Happening {
    /// The node whose process takes it, which must not be paused for that.
    fn process(&self) -> Option<usize> {
        match self {
            Happening::Deliver { to: node, .. }
            | Happening::Tick { node, .. }
            | Happening::DiskJob { node, .. }
            | Happening::DiskTell { node, .. }
            | Happening::DiskSync { node }
            | Happening::Keeper { node, .. }
            | Happening::Groups { node, .. }
            | Happening::GroupsDue { node, .. }
            | Happening::Look { at: node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Whether it only concerns strong groups.
    fn is_of_groups(&self) -> bool {
        match self {
            Happening::Groups { .. }
            | Happening::GroupsDue { .. }
            | Happening::Command
            | Happening::Sample => true,
            Happening::Deliver { envelope, .. } => {
                matches!(envelope.message, Message::Raft { .. })
            }
            _ => false,
        }
    }

    /// The node whose disk it waits for.
    fn disk(&self) -> Option<usize> {
        match self {
            Happening::DiskJob { node, .. }
            | Happening::DiskSync { node }
            | Happening::Keeper { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// One life.
pub struct World {
    options: Options,
    rng: ChaCha8Rng,
    now_ms: Arc<AtomicU64>,
    queue: BTreeMap<(u64, u64), Happening>,
    sequence: u64,
    nodes: Vec<SimNode>,
    /// Nodes whose process stands still, and what waits for each, in order.
    paused: BTreeMap<usize, Vec<Happening>>,
    links: Links,
    /// Disks that stand still.
    stalls: disks::Stalls,
    /// Who takes whom for dead without reason, and until when.
    rumours: BTreeMap<(usize, usize), u64>,
    /// Who has done something since promises were looked at.
    acted: BTreeSet<usize>,
    trace: Xxh3,
    occurred: BTreeMap<String, u64>,
    /// How often something went wrong with whom.
    struck: amid::Struck,
    steps: u64,
    epochs: u64,
    /// How many there are by the latest ring.
    partitions: Option<PartitionCount>,
    healed: bool,
    /// Whether the last gets, of everything at every node, were begun: then how many of all gets came before.
    reading_back: Option<usize>,
    /// Whether they were answered; everything is read once more when the last deadline has passed.
    read_once: bool,
    loss_percent: u32,
    history: Arc<Mutex<History>>,
    /// What was done with hashes.
    collections: Arc<Mutex<Collections>>,
    fields: Fields,
    /// What was counted.
    counts: Arc<Mutex<Counts>>,
    /// What was written side by side.
    carts: Arc<Mutex<Carts>>,
    /// How many looks there were when everything was read back.
    looks_before: usize,
    /// What was asked of the strong keyspace.
    commands: Commands,
    /// How many there were when everything was read back.
    commands_before: usize,
    /// The commands that clients still wait for, by number.
    pending: BTreeMap<usize, service::Pending>,
    workers: blocking::Workers,
    scans: scans::Scans,
    deposed: deposed::Deposed,
    traffic: outages::Traffic,
    availability: Availability,
    full_stores: FullStores,
    /// The last time at which a replica was seen asleep.
    asleep_ms: Option<u64>,
    /// The lowest and the highest offset that any wall clock has had.
    clock_offsets_ms: Option<(i64, i64)>,
    observer: Observer,
    operator: operator::Operator,
    upheaval: upheaval::Stage,
    /// An older state of a folder, until it is put back.
    backup: Option<upheaval::Backup>,
    /// When it was saved, in Unix time.
    backed_up_ms: u64,
    /// Who runs on such.
    was_put_back: Option<usize>,
    /// When the one long absence began, if it has, and when it ends.
    absence: Option<(u64, u64)>,
}

const TICK_MS: u64 = 50;
const GOSSIP_MS: u64 = 100;
/// Nothing but the network goes wrong before: the first joins may get through.
const TROUBLE_FROM_MS: u64 = 4_000;
/// How often settling is looked for, in steps: it costs.
const SETTLED_EVERY: u64 = 64;

impl World {
    /// A world in which every node runs alone and the operator is about to join them.
    pub fn new(options: Options) -> World {
        let rng = ChaCha8Rng::seed_from_u64(options.seed);
        let mut world = World {
            rng,
            now_ms: Arc::new(AtomicU64::new(1_000)),
            queue: BTreeMap::new(),
            sequence: 0,
            nodes: Vec::new(),
            paused: BTreeMap::new(),
            links: Links::default(),
            stalls: disks::Stalls::default(),
            rumours: BTreeMap::new(),
            acted: BTreeSet::new(),
            trace: Xxh3::new(),
            occurred: BTreeMap::new(),
            struck: amid::Struck::of(options.nodes),
            steps: 0,
            epochs: 0,
            partitions: None,
            healed: false,
            reading_back: None,
            read_once: false,
            loss_percent: 0,
            history: Arc::default(),
            collections: Arc::default(),
            fields: Fields::default(),
            counts: Arc::default(),
            carts: Arc::default(),
            looks_before: 0,
            commands: Commands::default(),
            commands_before: 0,
            pending: BTreeMap::new(),
            workers: blocking::Workers::default(),
            scans: scans::Scans::default(),
            deposed: deposed::Deposed::default(),
            traffic: outages::Traffic::default(),
            availability: Availability::default(),
            full_stores: FullStores::default(),
            asleep_ms: None,
            clock_offsets_ms: None,
            observer: Observer::default(),
            operator: operator::Operator::default(),
            upheaval: upheaval::Stage::default(),
            backup: None,
            backed_up_ms: 0,
            was_put_back: None,
            absence: None,
            options,
        };
        for node in 0..world.options.nodes {
            // Accurate clocks leave the check of TTLs almost no tolerance.
            let max_offset = if world.options.outages { 5 } else { 200 };
            let offset = world.rng.random_range(-max_offset..max_offset);
            world.note_clock(offset);
            world.nodes.push(SimNode {
                name: format!("n{}", node + 1).into(),
                disk: Arc::new(SimDisk::new(world.options.volatile)),
                ring_file: Arc::default(),
                boot: 0,
                folder_boot: 0,
                life: 0,
                comeback: None,
                wall_offset_ms: Arc::new(AtomicI64::new(offset)),
                running: None,
                facts: None,
                left: false,
                power_cut: false,
            });
            world.push(1, Happening::Start { node });
            world.push(1_000, Happening::DiskSync { node });
            for number in 0..world.options.own_keys {
                let after = world.rng.random_range(50..450);
                world.push(after, Happening::OwnKey { node, number });
            }
        }
        world.push(300, Happening::Gossip);
        world.push(500, Happening::Client);
        if world.options.strong {
            world.push(500, Happening::Command);
            world.push(500, Happening::Sample);
        }
        if world.options.scans {
            world.push(500, Happening::Scan);
        }
        if world.options.collections {
            world.push(500, Happening::Collection);
        }
        if world.options.counters {
            world.push(500, Happening::Counter);
        }
        if world.options.siblings {
            world.push(500, Happening::Sibling);
        }
        world.push(500, Happening::Operator);
        if world.options.outages {
            world.plan_outage(outages::FIRST_OUTAGE_MS);
        } else {
            world.loss_percent = world.rng.random_range(0..4);
            world.push(TROUBLE_FROM_MS - 1_000, Happening::Nemesis);
            world.push(TROUBLE_FROM_MS - 1_000, Happening::Rumour);
        }
        if world.options.disks_fail {
            world.push(TROUBLE_FROM_MS, Happening::DiskFails);
        }
        world
    }

    /// Lives until everything has settled and was read back, a promise is broken, or the bound is reached.
    pub fn live(mut self) -> Outcome {
        let mut violation = None;
        while violation.is_none() {
            let Some(((at, _), happening)) = self.queue.pop_first() else {
                break;
            };
            self.now_ms.store(at, Ordering::Relaxed);
            self.steps += 1;
            if at >= self.options.trouble_ms && !self.healed {
                self.heal();
            }
            let is_of_groups = happening.is_of_groups();
            match happening.process() {
                Some(node) => drop(self.acted.insert(node)),
                None => self.acted.extend(0..self.nodes.len()),
            }
            self.happen(happening);
            violation = match is_of_groups {
                true => self.observer.broken(),
                false => {
                    let acted = std::mem::take(&mut self.acted);
                    let history = self.history.lock();
                    let broken = self.observer.step(&self.nodes, &acted, at, &history);
                    drop(history);
                    broken.or_else(|| self.collections_are_right().err())
                }
            };
            if violation.is_none() && self.healed && self.steps.is_multiple_of(SETTLED_EVERY) {
                match self.has_ended() {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(why) => violation = Some(why),
                }
            }
        }
        let is_of_liveness =
            |why: &String| ["10 ", "22 ", "23 "].iter().any(|it| why.starts_with(it));
        if violation.as_ref().is_none_or(is_of_liveness) {
            // What was not acknowledged rightly is worth more than that nothing comes to rest for it.
            violation = self.replies_are_right().err().or(violation);
        }
        let history = self.history.lock();
        Outcome {
            digest: self.trace.digest(),
            violation,
            steps: self.steps,
            acknowledged: history.acknowledged(),
            amid_fault: history.amid_fault(),
            epochs: self.epochs,
            excused: self.observer.is_excused(),
            occurred: {
                let mut occurred = self.occurred;
                occurred.insert("reaped".to_owned(), self.observer.reaped());
                occurred.insert("get hedged".to_owned(), self.observer.hedged());
                for (what, writes) in history.written_amid() {
                    occurred.insert(written_amid(what), writes);
                }
                occurred
            },
        }
    }

    /// After the last fault: whether all has come to rest and was read back; what is wrong if it never does.
    fn has_ended(&mut self) -> Result<bool, String> {
        if let Some(before) = self.reading_back {
            let (nodes, last) = (&self.nodes, self.read_once);
            let read = self
                .observer
                .read_back(nodes, &self.history.lock(), before, last)?;
            let read = read
                && self.groups_are_read()?
                && self.collections_are_read()
                && self.counters_are_right()?
                && self.siblings_are_right()?;
            if read && !last {
                self.reading_back = None;
                self.read_once = true;
                return Ok(false);
            }
            return Ok(read);
        }
        if self.read_once {
            return self.reads_again();
        }
        if self.now() < self.options.trouble_ms + client::AFTERWARDS_MS {
            return Ok(false);
        }
        if !self.upheaval_is_over() {
            return self.not_yet(format!("{:?} never ended", self.options.upheaval));
        }
        let settled = self.observer.settled(&self.nodes, &self.history.lock());
        let settled = settled.and_then(|()| self.all_serve());
        match settled.and_then(|()| self.groups_have_settled()) {
            Ok(()) => {
                self.read_back();
                self.read_groups_back();
                self.read_collections_back();
                self.read_counters_back();
                self.read_siblings_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// Whether every node answers clients. One that was marked as down does so again with the ring that says it is back.
    fn all_serve(&self) -> Result<(), String> {
        let there = self.nodes.iter().filter(|node| !node.left);
        let serves = |node: &SimNode| {
            let running = node.running.as_ref();
            running.is_some_and(|running| running.engine.view().serves())
        };
        match there.into_iter().find(|node| !serves(node)) {
            Some(node) => Err(format!("{} does not serve", node.name)),
            None => Ok(()),
        }
    }

    /// Reads everything once more when the last deadline has passed and all has come to rest again.
    fn reads_again(&mut self) -> Result<bool, String> {
        let now_ms = self.now();
        let gone = self
            .observer
            .let_go(&self.nodes, &self.history.lock(), now_ms);
        if !gone? {
            return Ok(false);
        }
        match self.observer.settled_again(&self.nodes) {
            Ok(()) => {
                self.read_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// It has not come to rest, and has so much time left to.
    fn not_yet(&self, why: String) -> Result<bool, String> {
        if self.now() >= self.options.trouble_ms + self.options.settle_within_ms {
            return Err(format!("10 converges: {why}"));
        }
        Ok(false)
    }

    fn now(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn push(&mut self, after_ms: u64, happening: Happening) {
        self.sequence += 1;
        let at = self.now() + after_ms;
        self.queue.insert((at, self.sequence), happening);
    }

    fn tell(&self, what: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>7} {}", self.now(), what());
        }
    }

    /// Something occurred that a run counts.
    fn count(&mut self, what: impl Into<String>) {
        *self.occurred.entry(what.into()).or_default() += 1;
    }

    fn note(&mut self, what: u64, node: usize) {
        self.trace.update(&self.now().to_le_bytes());
        self.trace.update(&what.to_le_bytes());
        self.trace.update(&(node as u64).to_le_bytes());
    }

    /// Whether things may go wrong now.
    fn is_troubled(&self) -> bool {
        !self.healed && self.now() >= TROUBLE_FROM_MS
    }

    /// What those who choose rings have to bear now.
    fn council(&self) -> Council {
        if self.is_troubled() {
            self.options.council
        } else {
            Council::CALM
        }
    }

    fn happen(&mut self, happening: Happening) {
        if let Some(node) = happening.process()
            && let Some(waiting) = self.paused.get_mut(&node)
        {
            waiting.push(happening);
            return;
        }
        if let Some(node) = happening.disk()
            && let Some(after) = self.stalled_for(node)
        {
            return self.push(after, happening);
        }
        match happening {
            Happening::Deliver {
                from,
                to,
                speaks_as,
                envelope,
            } => self.deliver((from, to), speaks_as, envelope),
            Happening::Tick { node, boot } => {
                if self.runs(node, boot) {
                    self.note(2, node);
                    self.with(node, |engine| engine.tick());
                    self.look_at_groups(node);
                    self.push(TICK_MS, Happening::Tick { node, boot });
                }
            }
            Happening::DiskJob { node, boot } => {
                if self.runs(node, boot) {
                    self.note(3, node);
                    self.land(node, boot);
                }
            }
            Happening::DiskTell { node, boot } => {
                if self.runs(node, boot) {
                    self.note(7, node);
                    self.tell_landed(node, boot);
                }
            }
            Happening::DiskSync { node } => {
                self.nodes[node].disk.sync_all();
                self.push(100, Happening::DiskSync { node });
            }
            Happening::Keeper { node, boot, event } => {
                if self.runs(node, boot) {
                    self.step_keeper(node, event);
                }
            }
            Happening::Look { at, of } => self.look(at, of),
            Happening::Gossip => {
                for of in 0..self.nodes.len() {
                    self.gossip_round(of);
                }
                self.push(GOSSIP_MS * 4, Happening::Gossip);
            }
            Happening::Groups { node, boot, event } => {
                if self.runs(node, boot) {
                    self.tell_groups(node, *event);
                }
            }
            Happening::GroupsDue { node, boot } => {
                if self.runs(node, boot) {
                    self.groups_are_due(node);
                }
            }
            Happening::DiskFails => self.trouble_disk(),
            Happening::DiskWorks { node } => self.mend_disk(node),
            Happening::Start { node } => self.start(node),
            Happening::Resume { node } => self.resume(node),
            Happening::OwnKey { node, number } => self.own_key(node, number),
            Happening::PutBack { node } => self.put_back(node),
            Happening::Client => self.client(),
            Happening::Collection => self.use_collection(),
            Happening::Counter => self.use_counter(),
            Happening::Sibling => self.use_siblings(),
            Happening::Command => self.command(),
            Happening::Scan => self.use_scans(),
            Happening::Sample => self.sample_service(),
            Happening::ClientsIdle => self.traffic = outages::Traffic::Idle,
            Happening::OutageBegins => self.begin_outage(),
            Happening::Jobs { node } => self.push_jobs(node),
            Happening::OutageEnds => self.end_outage(),
            Happening::Nemesis => self.nemesis(),
            Happening::Rumour => self.rumour(),
            Happening::Operator => self.operate(),
        }
    }

    fn runs(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].running.is_some()
    }
}
