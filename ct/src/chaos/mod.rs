//! Chaos runs: faults and membership changes on real nodes under client load.
//!
//! One task injects faults, another changes the membership, and the clients record which writes
//! were acknowledged. At the end, all faults are healed and every key is verified.
//!
//! In reading order:
//!
//! - [`ledger`]: the expected value of each key
//! - [`clients`]: the writers' connections
//! - [`writers`]: clients of database 0
//! - [`strong`]: clients of database 1
//! - [`shards`]: splits and merges of database 1
//! - [`fleet`]: the nodes of the run
//! - [`nemesis`]: fault injection
//! - [`change`], [`membership`]: membership changes
//! - [`rebuild`]: decides when another node may lose its replicas
//! - [`verify`]: the final check
//! - [`evidence`]: saves the logs and status of a failed run
//! - [`stats`]: counters and statistics
//! - [`waiting`]: polling for conditions
//! - [`progress`]: reports during long waits
//!
//! [`zoned`] is a shorter run that checks every read of a strict quorum keyspace. It adds:
//!
//! - [`values`]: the commands for each type of value
//! - [`history`]: the operations on one key, and their check
//! - [`pipelines`]: its clients

pub mod change;
pub mod clients;
pub mod evidence;
pub mod fleet;
pub mod history;
pub mod ledger;
pub mod membership;
pub mod nemesis;
pub mod pipelines;
pub mod progress;
pub mod rebuild;
pub mod shards;
pub mod stats;
pub mod strong;
pub mod values;
pub mod verify;
pub mod waiting;
pub mod writers;
pub mod zoned;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rkv_client::Client;

use crate::processes::{NodeOptions, Processes};
use change::Change;
use clients::Protocol;
use fleet::Fleet;
use ledger::{Content, Entry, value};
use membership::{Operator, forget_who_left};
use nemesis::{Nemesis, start_again};
use progress::{Progress, REPORT_INTERVAL};
use rebuild::Losses;
use rkv_sim::commands::Commands;
use stats::Stats;
use strong::Caller;
use verify::Findings;
use waiting::{FAST_POLL, holds_within};
use writers::Writer;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Chaos {
    /// How long faults are injected.
    pub lasts: Duration,
    /// Initial number of members; at least 3.
    pub nodes: usize,
    /// `storage.backend`.
    pub backend: String,
    /// Seed for the choice of faults. Their timing depends on the host.
    pub seed: u64,
    /// Number of clients on database 0.
    pub writers: usize,
    /// Number of clients on database 1.
    pub callers: usize,
    /// Number of keys written before the first fault, so that transfers take some time.
    pub preloaded: u64,
    /// Whether to print each fault and change as it happens.
    pub aloud: bool,
}

/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(15);

/// Returns the maximum number of nodes with concurrent faults: fewer than half.
pub fn most_taken(members: usize) -> usize {
    members.saturating_sub(1) / 2
}

/// Returns the faults and changes that never occurred. A run of several minutes should have none.
pub fn never(told: &Stats) -> Vec<String> {
    let mut never = nemesis::names();
    never.extend(Change::ALL.map(Change::name));
    never.retain(|name| told.how_often(name) == 0);
    never
}

/// Returns whether a completed run has found no violation and no stuck node.
pub fn has_passed(stats: &Stats, findings: &Findings) -> bool {
    findings.is_clean() && stats.how_often("reads of unwritten values") + stats.sum("stuck") == 0
}

impl Chaos {
    /// Runs the test. Returns the statistics, the violations and the number of keys verified.
    pub fn run(&self) -> Result<(Stats, Findings, usize)> {
        let progress = Progress::start(REPORT_INTERVAL, |report| eprintln!("{report}"));
        let set = |name: &str, value: &str| (format!("RKV_{name}"), value.to_owned());
        let processes = Processes::start_shaped(
            self.nodes,
            NodeOptions {
                backend: self.backend.clone(),
                durability: "batch".to_owned(),
                // Reap tombstones during the run, and make transfers take some time.
                environment: vec![
                    set("DELETE__GRACE_S", "20"),
                    set("TRANSFERS__BYTES_PER_S", "1000000"),
                ],
                faults: true,
                ..NodeOptions::default()
            },
        )?;
        processes.join()?;
        let told = Stats::new(self.aloud);
        let fleet = Fleet::new(processes);
        let result = self.run_phases(&fleet, &told, &progress);
        if !result
            .as_ref()
            .is_ok_and(|(findings, _)| has_passed(&told, findings))
        {
            progress.phase("saving the evidence");
            match evidence::save(&fleet, &told) {
                Ok(path) => eprintln!("events, statuses and logs are in {}", path.display()),
                Err(error) => eprintln!("failed to save the evidence: {error:#}"),
            }
        }
        let (findings, keys) = result?;
        Ok((told, findings, keys))
    }

    fn run_phases(
        &self,
        fleet: &Fleet,
        stats: &Stats,
        progress: &Progress,
    ) -> Result<(Findings, usize)> {
        progress.phase("preloading keys");
        let mut ledger = self.preload(fleet)?;
        let history = Mutex::default();
        progress.phase("injecting faults");
        self.run_workload(fleet, stats, progress, &mut ledger, &history)?;
        progress.phase("healing the cluster");
        heal(fleet, stats)?;
        fleet.expect_no_internal_errors()?;
        progress.phase("waiting for the cluster to settle");
        verify::wait(fleet, stats, progress)?;
        progress.phase("comparing replicas before repair");
        // Check before requesting any repair: quorum reads must not depend on one.
        let behind = verify::unequal(fleet, &ledger, progress)?.len() as u64;
        stats.count_many("keys whose replicas differed after settling", behind);
        progress.phase("reading all keys");
        let mut findings = verify::read_back(fleet, &ledger, progress)?;
        progress.phase("waiting for anti-entropy");
        verify::compare(fleet, progress)?;
        progress.phase("comparing replicas");
        findings.differ(verify::unequal(fleet, &ledger, progress)?);
        progress.phase("checking database 1");
        findings.unordered = strong::verify(fleet, stats, &history)?;
        fleet.expect_no_internal_errors()?;
        Ok((findings, ledger.len()))
    }

    fn preload(&self, fleet: &Fleet) -> Result<Vec<Entry>> {
        let mut ledger = Vec::new();
        for number in 0..self.preloaded {
            ledger.push(Entry {
                acknowledged: Content::Value(1),
                number: 1,
                ..Entry::new(format!("before-{number}"))
            });
        }
        let pairs = ledger.iter().map(|it| (it.key.clone(), value(&it.key, 1)));
        let members = fleet.members();
        let first = members.first().context("the cluster has no nodes")?;
        crate::processes::set_all(&mut first.node.lock().redis()?, pairs)?;
        Ok(ledger)
    }

    /// Runs the clients, the faults and the membership changes for the configured duration.
    fn run_workload(
        &self,
        fleet: &Fleet,
        told: &Stats,
        progress: &Progress,
        ledger: &mut Vec<Entry>,
        history: &Mutex<Commands>,
    ) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let seeds: Vec<String> = fleet
            .members()
            .iter()
            .map(|it| format!("127.0.0.1:{}", it.peer))
            .collect();
        let client = runtime.block_on(Client::builder().seeds(seeds).build())?;
        let losses = Losses::prepare(fleet)?;
        let (stop, stop_faults) = (AtomicBool::new(false), AtomicBool::new(false));
        let disturber = Nemesis {
            fleet,
            losses: &losses,
            told,
            volatile: self.backend == "memory",
        };
        let operator = Operator {
            fleet,
            losses: &losses,
            told,
            usual: self.nodes,
            volatile: self.backend == "memory",
        };
        std::thread::scope(|scope| -> Result<()> {
            let (stop, stop_faults) = (&stop, &stop_faults);
            let writers: Vec<_> = (0..self.writers)
                .map(|number| {
                    let door = match number % 2 {
                        0 => Protocol::redis(),
                        _ => Protocol::Client(runtime.handle().clone(), client.clone()),
                    };
                    let writer = Writer {
                        number,
                        door,
                        fleet,
                        told,
                        pause: PAUSE,
                    };
                    scope.spawn(move || writer.work(self.seed, stop))
                })
                .collect();
            for number in 0..self.callers {
                let caller = Caller {
                    number,
                    fleet,
                    told,
                    history,
                    pause: PAUSE,
                };
                scope.spawn(move || caller.work(self.seed, stop));
            }
            let nemeses = [
                scope.spawn(|| disturber.work(self.seed, stop_faults)),
                scope.spawn(|| operator.work(self.seed, stop_faults)),
                scope.spawn(|| shards::work(fleet, told, stop_faults)),
            ];
            let is_over = || {
                progress.detail(format!("{} writes acknowledged", told.sum("acknowledged")));
                nemeses.iter().any(|task| task.is_finished())
            };
            holds_within(self.lasts, FAST_POLL, is_over);
            progress.phase("waiting for the last fault and membership change");
            stop_faults.store(true, Ordering::Relaxed);
            let nemeses = nemeses.map(|task| task.join().expect("a nemesis task panicked"));
            stop.store(true, Ordering::Relaxed);
            for writer in writers {
                ledger.append(&mut writer.join().expect("a writer does not panic"));
            }
            nemeses.into_iter().collect()
        })
    }
}

/// Starts every node that the ring lists, drops the others, clears the plan and resumes handoff.
fn heal(fleet: &Fleet, told: &Stats) -> Result<()> {
    forget_who_left(fleet, told)?;
    fleet.ask(&["cluster", "clear"])?;
    fleet.ask(&["cluster", "handoff", "resume"])?;
    let statuses = crate::admin::statuses(|args| fleet.ask(args))?;
    for name in statuses.keys() {
        if let Some(member) = fleet.take_back(name) {
            told.count("ODD: a node was listed after all");
            start_again(&mut member.node.lock())?;
        }
    }
    for member in fleet.members() {
        if !statuses.contains_key(&member.name) {
            fleet.drop_member(&member)?;
        }
    }
    Ok(())
}
