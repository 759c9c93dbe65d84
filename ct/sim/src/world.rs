//! The simulated cluster: its events, nodes, network and clients.
//!
//! Every event is an entry in one queue, ordered by virtual time. A step takes the next event,
//! passes it to a node, and decides at random the outcome of the resulting effects. The checks then
//! inspect the cluster.
//!
//! ```text
//! event queue --> node --> effects --> network, disks, timers --> event queue
//!                   |
//!                   +--> checks
//! ```
//!
//! The submodules:
//!
//! - `boot`: starting, stepping and crashing a node
//! - `network`: message delivery and gossip
//! - `batching`: the timing of disk writes
//! - `large_stores`: slow reads, and summaries
//! - `nemesis`, `disks`, `outages`: random faults, disk faults and long faults
//! - `power_cuts`: power cuts just after a Raft vote or reply
//! - `slow_nodes`: a distant node, and the reads that must not wait for it
//! - `rollbacks`: restarts on older copies of the data directories
//! - `splits`, `zones`: long network partitions; the loss of a zone
//! - `operator`, `membership_faults`: joins and leaves; forced removals, replacements, restores
//! - `client`, `collections`, `counters`, `siblings`, `keyspaces`: clients of quorum keyspaces
//! - `replica_changes`: a keyspace whose n is low or changes, and its clients
//! - `coverage_calls`: a user-defined service and its coverage calls
//! - `strong`, `shards`: the Raft groups and their clients; splits and merges
//! - `blocking`, `scans`, `deposed`: queues, streams and leases; scans; reads at deposed leaders
//! - `changes`: the clients of the change log
//! - `departures`: disconnects of blocked clients, and graceful shutdown
//! - `service`: whether nodes serve requests when they can
//! - `fault_overlap`, `coverage`: writes that overlap a fault; counts of transfers and crashes
//! - `exemptions`: the checks that a run skipped
//! - `discovery`: nodes that find each other through seeds; restarts on an empty disk
//! - `sites`: two clusters that replicate their quorum keyspaces
//! - `services`: user-defined services under planned changes and faults
//! - `mass_join`: many nodes that join concurrently

mod blocking;
mod boot;
mod changes;
mod client;
mod clocks;
mod collections;
mod corruption;
mod counters;
mod coverage;
mod coverage_calls;
mod departures;
mod deposed;
mod discovery;
mod disks;
mod exemptions;
mod fault_overlap;
mod isolation;
mod keyspaces;
mod landing;
mod large_stores;
mod local_reads;
mod mass_join;
mod membership_faults;
mod nemesis;
mod network;
mod operator;
mod outages;
mod power_cuts;
mod replica_changes;
mod retries;
mod rollbacks;
mod scans;
mod service;
mod services;
mod shards;
mod siblings;
mod sites;
mod slow_nodes;
mod splits;
mod strong;
mod zones;

pub use fault_overlap::OVERLAPPING_FAULTS;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_messages::message::{Envelope, Message};
use rkv_ring::PartitionCount;
use rkv_ring::cluster::{Event, GossipState};
use rkv_testkit::EventQueue;
use xxhash_rust::xxh3::Xxh3;

use crate::check::Observer;
use crate::check::available::Availability;
use crate::check::collections::Fields;
use crate::check::counters::Counts;
use crate::check::full::FullStores;
use crate::check::one_cluster::OneCluster;
use crate::check::replica_changes::ReplicaChanges;
use crate::check::round_trips::Isolation;
use crate::check::siblings::SiblingHistory;
use crate::check::writable::Writable;
use crate::collections::Collections;
use crate::commands::Commands;
use crate::coverage::written_amid;
use crate::disk::SimDisk;
use crate::exemptions::Exemption;
use crate::history::History;
use crate::links::Links;
use crate::node::{Deferred, SimNode, Spawned};
use crate::options::{ConsensusOptions, Options};

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// A hash of the trace, equal for identical runs.
    pub digest: u64,
    /// The first invariant violation.
    pub violation: Option<String>,
    /// Steps taken.
    pub steps: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// The number of acknowledged writes that overlapped a fault.
    pub amid_fault: u64,
    /// The highest epoch.
    pub epochs: u64,
    /// Whether more disks were lost at once than the durability guarantees tolerate.
    pub excused: bool,
    /// The reasons for which checks were skipped or weakened.
    pub exemptions: BTreeSet<Exemption>,
    /// The number of occurrences of each counted event.
    pub occurred: BTreeMap<String, u64>,
}

/// An event in the queue.
enum SimEvent {
    Deliver {
        from: usize,
        to: usize,
        /// The sender's incarnation and boot ID at the time of sending.
        speaks_as: Option<GossipState>,
        envelope: Envelope,
    },
    Tick {
        node: usize,
        boot: u64,
    },
    Fetched {
        node: usize,
        boot: u64,
    },
    DiskJob {
        node: usize,
        boot: u64,
    },
    /// A disk reports the completion of a batch.
    DiskCompletion {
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
    /// An event for the Raft groups of a node.
    Groups {
        node: usize,
        boot: u64,
        event: Box<rkv_groups::Event>,
    },
    /// A local read takes its next step.
    LocalRead {
        node: usize,
        boot: u64,
        read: local_reads::PendingRead,
    },
    /// A timer of a node's Raft groups expires.
    GroupsDue {
        node: usize,
        boot: u64,
    },
    /// Some disk begins to fail.
    DiskFails,
    /// A step of a fault that destroys data.
    Storage(corruption::StorageEvent),
    /// A disk works again.
    DiskWorks {
        node: usize,
    },
    /// Node `at` receives the gossip state of node `of`.
    GossipArrives {
        at: usize,
        of: usize,
    },
    /// A gossip round between all nodes.
    Gossip,
    Start {
        node: usize,
    },
    /// A node that has just voted loses power.
    PowerCutAfterVote {
        node: usize,
    },
    /// All nodes lose power.
    Blackout,
    /// A node probes its seeds.
    Discover {
        node: usize,
        boot: u64,
    },
    /// A paused node resumes.
    Resume {
        node: usize,
    },
    /// A client writes a key to a node before it joins.
    OwnKey {
        node: usize,
        number: u32,
    },
    /// A node's data directory is restored from its backup.
    RestoreBackup {
        node: usize,
    },
    Rollback(rollbacks::RollbackEvent),
    Client,
    /// A client uses a hash.
    Collection,
    /// A client increments a counter.
    Counter,
    /// A client writes a sibling.
    Sibling,
    /// A client uses the keyspace whose n changes.
    KeyspaceWithOwnN,
    /// A client uses the Raft keyspace.
    Command,
    /// A step of a client's disconnect or of a graceful shutdown.
    Departure(departures::DepartureEvent),
    /// The clients of the change log are polled.
    Changes,
    /// A client scans, or writes an item.
    Scan,
    /// A client of this node reads while another node is slow.
    TimedReadBegins {
        node: usize,
    },
    TimedReadIsDue(slow_nodes::TimedRead),
    /// A client advances a coverage call, or writes to its service.
    Coverage,
    /// Connectivity, readiness and blocked requests are sampled.
    Sample,
    /// The clients of the Raft keyspace are idle until the next outage.
    ClientsIdle,
    OutageBegins,
    OutageEnds,
    /// A node is killed during a network partition.
    KillInSplit,
    /// A client of this node pushes a job for every worker.
    Jobs {
        node: usize,
    },
    /// A handler takes its next step, or its future is polled.
    Spawned {
        node: usize,
        boot: u64,
        work: Spawned,
    },
    Service(services::ServiceEvent),
    Nemesis,
    Storm,
    Operator,
}

impl SimEvent {
    /// Returns the node whose process handles the event. The event waits while that node is paused.
    fn process(&self) -> Option<usize> {
        match self {
            SimEvent::Deliver { to: node, .. }
            | SimEvent::Tick { node, .. }
            | SimEvent::DiskJob { node, .. }
            | SimEvent::Fetched { node, .. }
            | SimEvent::DiskCompletion { node, .. }
            | SimEvent::DiskSync { node }
            | SimEvent::Keeper { node, .. }
            | SimEvent::Groups { node, .. }
            | SimEvent::GroupsDue { node, .. }
            | SimEvent::LocalRead { node, .. }
            | SimEvent::Spawned { node, .. }
            | SimEvent::Discover { node, .. }
            | SimEvent::GossipArrives { at: node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns whether the event concerns only the Raft groups.
    fn is_of_groups(&self) -> bool {
        match self {
            SimEvent::Groups { .. }
            | SimEvent::GroupsDue { .. }
            | SimEvent::LocalRead { .. }
            | SimEvent::Command
            | SimEvent::Changes
            | SimEvent::Sample => true,
            SimEvent::Deliver { envelope, .. } => {
                matches!(envelope.message, Message::Raft { .. })
            }
            _ => false,
        }
    }

    /// Returns the node whose disk the event waits for.
    fn disk(&self) -> Option<usize> {
        match self {
            SimEvent::DiskJob { node, .. }
            | SimEvent::DiskSync { node }
            | SimEvent::Keeper { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// One run of the simulator.
pub struct World {
    options: Options,
    rng: ChaCha8Rng,
    now_ms: Arc<AtomicU64>,
    queue: EventQueue<SimEvent>,
    nodes: Vec<SimNode>,
    /// The paused nodes, each with its deferred events in order.
    paused: BTreeMap<usize, Vec<SimEvent>>,
    /// While a client sends a pipeline: the work that its node has deferred.
    pipeline: Option<Vec<Deferred>>,
    links: Links,
    stalls: disks::Stalls,
    damage: corruption::Damage,
    /// The end time of each false suspicion, by suspecting and suspected node.
    false_suspicions: BTreeMap<(usize, usize), u64>,
    /// The nodes that have taken a step since the invariants were last checked.
    acted: BTreeSet<usize>,
    trace: Xxh3,
    occurred: BTreeMap<String, u64>,
    fault_counts: fault_overlap::FaultCounts,
    steps: u64,
    epochs: u64,
    /// The number of partitions in the latest ring.
    partitions: Option<PartitionCount>,
    healed: bool,
    /// During the final read of every key at every node: the number of its first get.
    reading_back: Option<usize>,
    /// Whether the first final read has completed. A second one follows after the last expiry time.
    read_once: bool,
    loss_percent: u32,
    history: Arc<Mutex<History>>,
    /// The history of hashes.
    collections: Arc<Mutex<Collections>>,
    fields: Fields,
    /// The history of counters.
    counts: Arc<Mutex<Counts>>,
    /// The history of siblings.
    carts: Arc<Mutex<SiblingHistory>>,
    failed_writes: retries::FailedWrites,
    replica_changes: Arc<Mutex<ReplicaChanges>>,
    /// The long network partition in progress.
    split: Option<splits::Split>,
    writable: Arc<Mutex<Writable>>,
    /// The number of hash reads before the final read.
    hash_reads_before: usize,
    /// The history of the Raft keyspace.
    commands: Commands,
    /// The number of commands before the final read.
    commands_before: usize,
    /// The commands that clients still wait for, by number.
    pending: BTreeMap<usize, service::Pending>,
    workers: blocking::Workers,
    departures: departures::Departures,
    changes: changes::ChangeClients,
    scans: scans::Scans,
    coverage: coverage_calls::CoverageClient,
    services: services::ServiceRun,
    deposed: deposed::Deposed,
    traffic: outages::Traffic,
    availability: Availability,
    isolation: Isolation,
    full_stores: FullStores,
    /// The last time at which a replica was seen asleep.
    asleep_ms: Option<u64>,
    /// The lowest and the highest offset that any wall clock has had.
    clock_offsets_ms: Option<(i64, i64)>,
    /// Whether several clocks have been wrong independently at the same time.
    had_several_wrong_clocks: bool,
    /// A violation of invariant 56.
    wrong_summary: Option<String>,
    observer: Observer,
    operator: operator::Operator,
    upheaval: membership_faults::Stage,
    seed_tasks: BTreeMap<usize, discovery::SeedTask>,
    one_cluster: OneCluster,
    /// A backup of a data directory, until it is restored.
    backup: Option<membership_faults::Backup>,
    /// The Unix time of the backup.
    backed_up_ms: u64,
    /// The node whose data directory was restored.
    restored_node: Option<usize>,
    /// The number of queued steps of the run's rollback.
    rollback_steps: usize,
    /// The start and end of the run's long absence or old rollback, once it has begun.
    absence: Option<(u64, u64)>,
    /// Set if the cluster is one of two sites, which have their own clients and checks.
    site: Option<sites::SitePort>,
}

/// One in this many disks takes no inline writes, like an engine without the WAL.
const QUEUED_WRITES_ONE_IN: u64 = 4;
const TICK_MS: u64 = 50;
const GOSSIP_MS: u64 = 100;
/// Until this time only the network has faults, so that the first joins can complete.
const FAULTS_FROM_MS: u64 = 4_000;
/// The number of steps between two convergence checks, which are expensive.
const SETTLED_EVERY: u64 = 64;

impl World {
    /// Returns a world in which every node runs alone and the operator is about to join them.
    pub fn new(options: Options) -> World {
        let rng = ChaCha8Rng::seed_from_u64(options.seed);
        let mut world = World {
            rng,
            now_ms: Arc::new(AtomicU64::new(1_000)),
            queue: EventQueue::default(),
            nodes: Vec::new(),
            paused: BTreeMap::new(),
            pipeline: None,
            links: Links::default(),
            stalls: disks::Stalls::default(),
            damage: corruption::Damage::default(),
            false_suspicions: BTreeMap::new(),
            acted: BTreeSet::new(),
            trace: Xxh3::new(),
            occurred: BTreeMap::new(),
            fault_counts: fault_overlap::FaultCounts::of(options.nodes),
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
            failed_writes: Arc::default(),
            replica_changes: Arc::default(),
            split: None,
            writable: Arc::default(),
            hash_reads_before: 0,
            commands: Commands::default(),
            commands_before: 0,
            pending: BTreeMap::new(),
            workers: blocking::Workers::default(),
            departures: departures::Departures::new(options.seed),
            changes: changes::ChangeClients::new(&options),
            scans: scans::Scans::default(),
            coverage: coverage_calls::CoverageClient::default(),
            services: services::ServiceRun::default(),
            deposed: deposed::Deposed::default(),
            traffic: outages::Traffic::default(),
            availability: Availability::default(),
            isolation: Isolation::default(),
            full_stores: FullStores::default(),
            asleep_ms: None,
            clock_offsets_ms: None,
            had_several_wrong_clocks: false,
            wrong_summary: None,
            observer: Observer::default(),
            operator: operator::Operator::default(),
            upheaval: membership_faults::Stage::default(),
            seed_tasks: BTreeMap::new(),
            one_cluster: OneCluster::default(),
            backup: None,
            backed_up_ms: 0,
            restored_node: None,
            rollback_steps: 0,
            absence: None,
            site: None,
            options,
        };
        for node in 0..world.options.nodes {
            // Accurate clocks leave the check of TTLs almost no tolerance.
            let is_accurate = world.options.outages || world.options.lone_clock;
            let max_offset = if is_accurate {
                clocks::ACCURATE_MS
            } else {
                200
            };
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
            if !(world.options.seed / 3 + node as u64).is_multiple_of(QUEUED_WRITES_ONE_IN) {
                world.nodes[node].disk.allow_inline_writes();
            }
            world.push(1, SimEvent::Start { node });
            world.push(1_000, SimEvent::DiskSync { node });
            for number in 0..world.options.own_keys {
                let after = world.rng.random_range(50..450);
                world.push(after, SimEvent::OwnKey { node, number });
            }
        }
        world.push(300, SimEvent::Gossip);
        if world.options.services.is_some() {
            world.begin_service_run();
            return world;
        }
        world.push(500, SimEvent::Client);
        if world.options.changes {
            world.push(100, SimEvent::Changes);
        } else if world.options.strong {
            world.push(500, SimEvent::Command);
            world.push(500, SimEvent::Sample);
        }
        if world.options.scans {
            world.push(500, SimEvent::Scan);
        }
        if world.options.coverage_calls {
            world.push(500, SimEvent::Coverage);
        }
        if world.options.collections {
            world.push(500, SimEvent::Collection);
        }
        if world.options.counters {
            world.push(500, SimEvent::Counter);
        }
        if world.options.siblings {
            world.push(500, SimEvent::Sibling);
        }
        if world.options.keyspace_n.is_some() {
            world.push(500, SimEvent::KeyspaceWithOwnN);
        }
        let alone_ms = world.plan_storage_faults();
        world.push(500 + alone_ms, SimEvent::Operator);
        if world.options.outages {
            world.plan_outage(outages::FIRST_OUTAGE_MS);
        } else if world.options.rollback.is_some() {
            world.await_rollback();
        } else if world.options.paused_purging {
            world.set_all_clocks_behind();
        } else {
            world.begin_usual_faults();
        }
        if world.options.disks_fail {
            world.push(FAULTS_FROM_MS, SimEvent::DiskFails);
        }
        world
    }

    /// Makes the network lossy, and schedules the nemesis.
    fn begin_usual_faults(&mut self) {
        self.loss_percent = self.rng.random_range(0..4);
        self.push(FAULTS_FROM_MS - 1_000, SimEvent::Nemesis);
        self.push(FAULTS_FROM_MS - 1_000, SimEvent::Storm);
    }

    /// Runs until the cluster has converged and all keys have been read back, an invariant is
    /// violated, or the time limit is reached.
    pub fn live(mut self) -> Outcome {
        if self.options.sites {
            return sites::live(&self.options);
        }
        let violation = self.run_events();
        self.into_outcome(violation)
    }

    /// Handles events until the run ends. Returns the violation that ended it, if any.
    fn run_events(&mut self) -> Option<String> {
        let mut violation = None;
        while violation.is_none() {
            let Some((at, sim_event)) = self.queue.pop() else {
                break;
            };
            self.now_ms.store(at, Ordering::Relaxed);
            self.steps += 1;
            if at >= self.options.trouble_ms && !self.healed {
                self.heal();
            }
            let is_of_groups = sim_event.is_of_groups();
            match sim_event.process() {
                Some(node) => drop(self.acted.insert(node)),
                None => self.acted.extend(0..self.nodes.len()),
            }
            self.dispatch(sim_event);
            if !is_of_groups {
                self.retry_failed_writes();
            }
            violation = match is_of_groups {
                _ if self.options.services.is_some() => self.check_service_step().err(),
                true => self.observer.broken(),
                false => {
                    let acted = std::mem::take(&mut self.acted);
                    let history = self.history.lock();
                    let broken = self.observer.step(&self.nodes, &acted, at, &history);
                    drop(history);
                    let broken = broken.or_else(|| self.writable.lock().violation());
                    let broken = broken.or_else(|| self.replica_changes.lock().violation());
                    broken.or_else(|| self.check_collections().err())
                }
            };
            violation = violation.or(self.wrong_summary.take());
            if violation.is_none() && self.options.has_seeds() {
                violation = self.one_cluster.check(&self.nodes).err();
            }
            if violation.is_none() && self.healed && self.steps.is_multiple_of(SETTLED_EVERY) {
                match self.has_ended() {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(why) => violation = Some(why),
                }
            }
        }
        violation
    }

    /// Checks the histories of a run that has ended, and summarises it.
    fn into_outcome(self, mut violation: Option<String>) -> Outcome {
        let is_of_liveness =
            |why: &String| ["10 ", "22 ", "23 "].iter().any(|it| why.starts_with(it));
        if violation.as_ref().is_none_or(is_of_liveness) {
            // A wrong reply is more informative than the liveness failure that it may cause.
            violation = self.check_linearizability().err().or(violation);
            violation = self.check_change_log().err().or(violation);
        }
        let exemptions = self.exemptions();
        let history = self.history.lock();
        Outcome {
            digest: self.trace.digest(),
            violation,
            steps: self.steps,
            acknowledged: history.acknowledged()
                + self.services.journal.lock().acknowledged_writes(),
            amid_fault: history.amid_fault(),
            epochs: self.epochs,
            excused: self.observer.is_excused(),
            exemptions,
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

    /// After the last fault, returns whether the cluster has converged and all keys have been read
    /// back. Fails if it does not converge in time or a final read is wrong.
    fn has_ended(&mut self) -> Result<bool, String> {
        if self.options.services.is_some() {
            return self.service_run_has_ended();
        }
        if let Some(before) = self.reading_back {
            let (nodes, last) = (&self.nodes, self.read_once);
            let read = self
                .observer
                .read_back(nodes, &self.history.lock(), before, last)?;
            let read = read
                && self.groups_are_read()?
                && self.replica_changes.lock().is_read_back()
                && self.collections_are_read()
                && self.check_counters()?
                && self.check_siblings()?;
            if read && !last {
                self.reading_back = None;
                self.read_once = true;
                self.resume_purging_on_one_node();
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
        if let Err(why) = self.change_clients_are_done() {
            return self.not_yet(why);
        }
        if self.departures.has_shutdown() {
            return self.not_yet("a shutdown never ended".to_owned());
        }
        if self.rollback_steps > 0 {
            return Ok(false);
        }
        if !self.membership_fault_is_over() {
            return self.not_yet(format!("{:?} never ended", self.options.upheaval));
        }
        if self
            .nodes
            .iter()
            .any(|node| !node.left && node.disk.is_damaged())
        {
            return self.not_yet("a store is still damaged".to_owned());
        }
        let settled = self.observer.settled(&self.nodes, &self.history.lock());
        let settled = settled.and_then(|()| self.all_serve());
        match settled.and_then(|()| self.groups_have_settled()) {
            Ok(()) => {
                self.read_back();
                self.read_groups_back();
                self.read_own_n_keys_back();
                self.read_collections_back();
                self.read_counters_back();
                self.read_siblings_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// Fails unless every node serves clients. A node that was marked down serves again once it has
    /// a ring that lists it as up.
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

    /// Starts the second final read once the last expiry time has passed and the cluster has
    /// converged again.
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
                self.read_collections_back();
                Ok(false)
            }
            Err(why) => self.not_yet(why),
        }
    }

    /// Returns `Ok(false)` while there is time left to converge, and then fails with `why`.
    fn not_yet(&self, why: String) -> Result<bool, String> {
        if self.now() >= self.options.trouble_ms + self.options.settle_within_ms {
            return Err(format!("10 converges: {why}"));
        }
        Ok(false)
    }

    fn now(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn push(&mut self, after_ms: u64, sim_event: SimEvent) {
        self.queue.push(self.now() + after_ms, sim_event);
    }

    fn log(&self, what: impl FnOnce() -> String) {
        if self.options.trace {
            let site = self.site.as_ref().map(|it| format!("[{}] ", it.index));
            println!("{:>7} {}{}", self.now(), site.unwrap_or_default(), what());
        }
    }

    /// Increments a coverage counter.
    fn count(&mut self, what: impl Into<String>) {
        *self.occurred.entry(what.into()).or_default() += 1;
    }

    fn note(&mut self, what: u64, node: usize) {
        self.trace.update(&self.now().to_le_bytes());
        self.trace.update(&what.to_le_bytes());
        self.trace.update(&(node as u64).to_le_bytes());
    }

    /// Returns whether faults may be injected now.
    fn faults_are_active(&self) -> bool {
        !self.healed && self.now() >= FAULTS_FROM_MS && !self.options.is_planned_only()
    }

    /// Returns the current conditions of ring consensus.
    fn council(&self) -> ConsensusOptions {
        if self.faults_are_active() {
            self.options.council
        } else {
            ConsensusOptions::CALM
        }
    }

    fn dispatch(&mut self, sim_event: SimEvent) {
        if let Some(node) = sim_event.process()
            && let Some(waiting) = self.paused.get_mut(&node)
        {
            waiting.push(sim_event);
            return;
        }
        if let Some(node) = sim_event.disk()
            && let Some(after) = self.stalled_for(node)
        {
            return self.push(after, sim_event);
        }
        match sim_event {
            SimEvent::Deliver {
                from,
                to,
                speaks_as,
                envelope,
            } => self.deliver((from, to), speaks_as, envelope),
            SimEvent::Tick { node, boot } => {
                if self.runs(node, boot) {
                    self.note(2, node);
                    self.with(node, |engine| engine.tick());
                    self.update_groups(node);
                    self.push(TICK_MS, SimEvent::Tick { node, boot });
                    self.watch_store(node);
                    self.replace_obsolete_store(node);
                }
            }
            SimEvent::DiskJob { node, boot } => {
                if self.runs(node, boot) {
                    self.note(3, node);
                    self.land(node, boot);
                }
            }
            SimEvent::Fetched { node, boot } => {
                if self.runs(node, boot) {
                    self.count("fetched");
                    self.observer.before_fetch_ends(&self.nodes, node);
                    let disk = self.nodes[node].disk.clone();
                    self.with(node, |_| disk.cold_reads.finish_one());
                }
            }
            SimEvent::DiskCompletion { node, boot } => {
                if self.runs(node, boot) {
                    self.note(7, node);
                    self.tell_landed(node, boot);
                }
            }
            SimEvent::DiskSync { node } => {
                self.nodes[node].disk.sync_all();
                self.push(100, SimEvent::DiskSync { node });
            }
            SimEvent::Keeper { node, boot, event } => {
                if self.runs(node, boot) {
                    self.step_keeper(node, event);
                }
            }
            SimEvent::GossipArrives { at, of } => self.look(at, of),
            SimEvent::Gossip => {
                for of in 0..self.nodes.len() {
                    self.gossip_round(of);
                }
                self.push(GOSSIP_MS * 4, SimEvent::Gossip);
            }
            SimEvent::Groups { node, boot, event } => {
                if self.runs(node, boot) {
                    self.step_groups(node, *event);
                }
            }
            SimEvent::LocalRead { node, boot, read } => {
                if self.runs(node, boot) {
                    self.step_local_read(node, read);
                }
            }
            SimEvent::GroupsDue { node, boot } => {
                if self.runs(node, boot) {
                    self.groups_are_due(node);
                }
            }
            SimEvent::DiskFails => self.inject_disk_fault(),
            SimEvent::Storage(event) => self.storage_event(event),
            SimEvent::DiskWorks { node } => self.restore_disk(node),
            SimEvent::Start { node } => self.start(node),
            SimEvent::PowerCutAfterVote { node } => self.cut_power_after_vote(node),
            SimEvent::Blackout => self.cut_power_of_all(),
            SimEvent::Discover { node, boot } => self.discover(node, boot),
            SimEvent::Resume { node } => self.resume(node),
            SimEvent::OwnKey { node, number } => self.own_key(node, number),
            SimEvent::RestoreBackup { node } => self.put_back(node),
            SimEvent::Rollback(event) => self.rollback_event(event),
            SimEvent::Client => self.client(),
            SimEvent::Collection => self.use_collection(),
            SimEvent::Counter => self.use_counter(),
            SimEvent::Sibling => self.use_siblings(),
            SimEvent::KeyspaceWithOwnN => self.use_keyspace_with_own_n(),
            SimEvent::Command => self.command(),
            SimEvent::Departure(event) => self.departure_event(event),
            SimEvent::Changes => self.poll_change_clients(),
            SimEvent::Scan => self.use_scans(),
            SimEvent::TimedReadBegins { node } => self.begin_timed_read(node),
            SimEvent::TimedReadIsDue(read) => self.check_timed_read(&read),
            SimEvent::Coverage => self.use_coverage(),
            SimEvent::Sample => self.sample_service(),
            SimEvent::ClientsIdle => self.traffic = outages::Traffic::Idle,
            SimEvent::OutageBegins => self.begin_outage(),
            SimEvent::Jobs { node } => self.push_jobs(node),
            SimEvent::OutageEnds => self.end_outage(),
            SimEvent::KillInSplit => self.kill_in_split(),
            SimEvent::Spawned { node, boot, work } => {
                if self.runs(node, boot) {
                    self.step_spawned(node, boot, work);
                }
            }
            SimEvent::Service(event) => self.service_event(event),
            SimEvent::Nemesis => self.nemesis(),
            SimEvent::Storm => self.storm(),
            SimEvent::Operator => self.operate(),
        }
    }

    fn runs(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].running.is_some()
    }
}
