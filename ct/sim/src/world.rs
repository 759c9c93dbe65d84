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
//! - `events`, `final_reads`: the events and their handlers; the end of a run
//! - `boot`: starting, stepping and crashing a node
//! - `network`: message delivery and gossip
//! - `batching`: the timing of disk writes
//! - `large_stores`: slow reads, and summaries
//! - `nemesis`, `disks`, `outages`: random faults, disk faults and long faults
//! - `power_cuts`: power cuts just after a Raft vote or reply
//! - `mass_faults`: partitions and power cuts of many nodes, under the default settings
//! - `power_failures`: power cuts of several nodes, and the reads that follow them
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
mod events;
mod exemptions;
mod fault_overlap;
mod final_reads;
mod isolation;
mod keyspaces;
mod landing;
mod large_stores;
mod local_reads;
mod mass_faults;
mod mass_join;
mod membership_faults;
mod nemesis;
mod network;
mod operator;
mod outages;
mod power_cuts;
mod power_failures;
mod raft_services;
mod replica_changes;
mod retries;
mod rollbacks;
mod scans;
mod service;
mod services;
mod shards;
mod siblings;
mod sites;
mod slices;
mod slow_nodes;
mod splits;
mod strong;
mod zones;

pub use fault_overlap::OVERLAPPING_FAULTS;
pub use raft_services::LinkRequest;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_ring::PartitionCount;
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
use crate::node::{Deferred, SimNode};
use crate::options::{ConsensusOptions, Options};
use events::SimEvent;

/// The result of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
    power_failure: power_failures::PowerFailure,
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
    bank: raft_services::BankRun,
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
    /// A violation of invariant 56 or 59, which are found inside a node's step.
    node_violation: Option<String>,
    /// Whether any clock has been set since the run began.
    has_set_clock: bool,
    keyspace_requests: Vec<keyspaces::KeyspaceRequest>,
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
            power_failure: power_failures::PowerFailure::default(),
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
            bank: raft_services::BankRun::default(),
            deposed: deposed::Deposed::default(),
            traffic: outages::Traffic::default(),
            availability: Availability::default(),
            isolation: Isolation::default(),
            full_stores: FullStores::default(),
            asleep_ms: None,
            clock_offsets_ms: None,
            had_several_wrong_clocks: false,
            node_violation: None,
            has_set_clock: false,
            keyspace_requests: Vec::new(),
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
        let queuing_disk = (world.options.draws()).below("queuing disk", QUEUED_WRITES_ONE_IN);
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
            if node as u64 % QUEUED_WRITES_ONE_IN != queuing_disk {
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
        if !world.options.raft_services {
            world.push(500, SimEvent::Client);
        }
        if world.options.raft_services {
            world.push(500, SimEvent::Bank);
            world.push(500, SimEvent::Sample);
        } else if world.options.changes {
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
            violation = violation.or(self.node_violation.take());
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
            violation = self.check_bank_history().err().or(violation);
            violation = self.check_change_log().err().or(violation);
        }
        let exemptions = self.exemptions();
        let may_count_fallbacks = self.options.is_sloppy() && !self.options.mass_faults;
        if exemptions.contains(&Exemption::FallbackVoted) && !may_count_fallbacks {
            violation.get_or_insert("5 quorums intersect: a fallback has counted".to_owned());
        }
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

    fn runs(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].running.is_some()
    }
}
