//! Strict quorums on five nodes in three zones, amid two faults at once.
//!
//! One task injects faults of nodes, links and zones. Another changes the membership, has a node lose
//! its data, and then injects faults too. Fewer than half of the nodes have a fault at any time, and
//! only one node of a run loses its data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::change::Change;
use super::fleet::{Fleet, Member};
use super::membership::{Operator, forget_who_left};
use super::nemesis::{Fault, Nemesis, start_again};
use super::pipelines::Pipelines;
use super::rebuild::Losses;
use super::stats::Stats;
use super::values::create_keyspaces;
use super::waiting::{FAST_POLL, holds_within, rest};
use super::{evidence, heal, most_taken};
use crate::pending_unless;
use crate::processes::NodeOptions;
use crate::transient::retry;

const NODES: usize = 5;
const ZONES: &[&str] = &["a", "b", "c"];
const CLIENTS: usize = 15;
/// How long faults are injected. The run continues until it has made all its changes and enough
/// requests have succeeded, which takes longer on a slow host.
const MIN_DURATION: Duration = Duration::from_secs(10);
const MAX_DURATION: Duration = Duration::from_secs(180);
/// The minimum number of successful writes, and of reads, of each type.
const MIN_REQUESTS: u64 = 20;

/// The faults of a node that lose no data.
const NODE_FAULTS: [Fault; 7] = [
    Fault::Pause,
    Fault::CutOff,
    Fault::CutLink,
    Fault::Deaf,
    Fault::SlowLink,
    Fault::SlowLink,
    Fault::DiskFull,
];

/// Runs the trial, and returns its statistics. The seed selects the faults but not their timing.
/// Fails if a read misses an acknowledged write, or sees one that was reported as not applied.
pub fn run(seed: u64) -> Result<Stats> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let fleet = Fleet::in_zones(NODES, ZONES, options)?;
    let stats = Stats::new(false);
    let losses = Losses::of_quorum_keyspaces();
    let trial = Trial {
        seed,
        fleet: &fleet,
        stats: &stats,
        losses: &losses,
        has_made_changes: AtomicBool::new(false),
        stop_faults: AtomicBool::new(false),
    };
    trial.run().map_err(|error| {
        let directory = evidence::save(&fleet, &stats);
        let ports = fleet.all_nodes();
        let ports = Vec::from_iter(ports.iter().map(|it| (&it.name, it.redis)));
        anyhow!(
            "seed {seed}: {error:#}\nports: {ports:?}\nfaults:\n{}{stats}\nlogs: {directory:?}",
            stats.events()
        )
    })?;
    Ok(stats)
}

struct Trial<'a> {
    seed: u64,
    fleet: &'a Fleet,
    stats: &'a Stats,
    losses: &'a Losses,
    has_made_changes: AtomicBool,
    stop_faults: AtomicBool,
}

impl Trial<'_> {
    fn run(&self) -> Result<()> {
        let (fleet, pipelines) = (self.fleet, &Pipelines::new(self.stats, false));
        let first = fleet.members().remove(0);
        create_keyspaces(&first.node.lock(), "quorum=strict")?;
        // Reads are strict once all nodes know the property.
        fleet.ask(&["cluster", "wait", "--timeout", "60"])?;
        let stop = &AtomicBool::new(false);
        let result = std::thread::scope(|scope| {
            let ports = || fleet.redis_ports();
            let client = |it| scope.spawn(move || pipelines.run_client(it, self.seed, ports, stop));
            let clients = Vec::from_iter((0..CLIENTS).map(client));
            let tasks = [
                scope.spawn(|| self.inject_faults(&mut self.rng(1))),
                scope.spawn(|| self.change_members(&mut self.rng(2))),
            ];
            let has_failed = || tasks.iter().chain(&clients).any(|it| it.is_finished());
            let end = self.stats.elapsed() + MIN_DURATION;
            let is_complete =
                || self.stats.elapsed() >= end && self.expect_progress(pipelines).is_ok();
            holds_within(MAX_DURATION, FAST_POLL, || has_failed() || is_complete());
            self.stop_faults.store(true, Ordering::Relaxed);
            let tasks = tasks.map(|it| it.join());
            stop.store(true, Ordering::Relaxed);
            let results = tasks
                .into_iter()
                .chain(clients.into_iter().map(|it| it.join()));
            results
                .into_iter()
                .try_for_each(|it| it.map_err(|_| anyhow!("a task panicked"))?)
        });
        pipelines.check_reads().and(result)?;
        heal(fleet, self.stats)?;
        self.stats.say("reading all keys");
        let mut turns = 0..;
        for key in pipelines.keys() {
            let read = retry(|| {
                let members = fleet.calm();
                let member = &members[turns.next().unwrap_or(0) % members.len()];
                pending_unless!(!member.has_left(), "{} has left", member.name);
                pipelines.check_key(&member.node.lock(), &key, Duration::ZERO)
            });
            read?.map_err(anyhow::Error::msg)?;
        }
        fleet.expect_no_internal_errors()?;
        self.expect_progress(pipelines)
    }

    fn expect_progress(&self, pipelines: &Pipelines<'_>) -> Result<()> {
        let has_made_changes = self.has_made_changes.load(Ordering::Relaxed);
        ensure!(has_made_changes, "the membership changes took too long");
        pipelines.expect_progress(MIN_REQUESTS)
    }

    fn rng(&self, task: u64) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(self.seed ^ (task << 48))
    }

    fn is_stopped(&self) -> bool {
        self.stop_faults.load(Ordering::Relaxed)
    }

    /// Injects one fault after another, into a node or a whole zone.
    fn inject_faults(&self, rng: &mut ChaCha8Rng) -> Result<()> {
        while !self.is_stopped() {
            let mut victims = self.fleet.members();
            let victim = victims.choose(rng).context("there is no member")?.clone();
            let is_zone = rng.random_bool(0.25);
            victims.retain(|it| it.name == victim.name || (is_zone && it.zone == victim.zone));
            let faults = match is_zone {
                true => &[Fault::Kill, Fault::CutOff][..],
                false => &NODE_FAULTS,
            };
            let fault = faults[rng.random_range(0..faults.len())];
            let duration = Duration::from_millis(rng.random_range(500..2_500));
            self.with_reserved(&victims, || {
                self.stats.count_many("lost zone", u64::from(is_zone));
                self.inject(fault, &victims, duration)
            })?;
            let pause = Duration::from_millis(rng.random_range(50..400));
            rest(pause, &self.stop_faults);
        }
        Ok(())
    }

    /// Injects a fault into all `victims` at once, and heals it after `duration`.
    fn inject(&self, fault: Fault, victims: &[Arc<Member>], duration: Duration) -> Result<()> {
        let nemesis = &Nemesis {
            fleet: self.fleet,
            losses: self.losses,
            told: self.stats,
            volatile: false,
        };
        let (members, stop) = (&self.fleet.members(), &self.stop_faults);
        std::thread::scope(|scope| {
            let inject = |victim: &Arc<Member>| {
                let victim = victim.clone();
                scope.spawn(move || nemesis.inject(fault, &victim, (duration, stop), members))
            };
            let mut threads = Vec::from_iter(victims.iter().map(inject)).into_iter();
            threads.try_for_each(|it| it.join().map_err(|_| anyhow!("a fault panicked"))?)
        })
    }

    /// Runs `fault` unless too many nodes would then have one. Returns whether it did.
    fn with_reserved(
        &self,
        victims: &[Arc<Member>],
        fault: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        // Two faults are allowed on four members too: they cost availability, but no data.
        let max = most_taken(NODES);
        let reserved = victims.iter().take_while(|it| self.fleet.take(it, max));
        let reserved = Vec::from_iter(reserved);
        // The other task may have dropped a member before it was reserved.
        let is_running = |it: &Arc<Member>| it.node.lock().is_running();
        let may_inject = reserved.len() == victims.len() && victims.iter().all(is_running);
        let result = may_inject.then(fault).transpose();
        reserved.iter().for_each(|it| self.fleet.give_back(it));
        Ok(result?.is_some())
    }

    /// Makes a join, a leave and one loss of data in a random order, with faults in between.
    fn change_members(&self, rng: &mut ChaCha8Rng) -> Result<()> {
        let operator = Operator {
            fleet: self.fleet,
            losses: self.losses,
            told: self.stats,
            usual: NODES - 1,
            volatile: false,
        };
        // `None` stands for lost storage.
        let loss = rng.random_bool(0.5).then_some(Change::ForceReplace);
        let mut changes = [Some(Change::Join), Some(Change::Leave), loss];
        changes.shuffle(rng);
        for change in changes {
            let pause = Duration::from_millis(rng.random_range(300..1_500));
            rest(pause, &self.stop_faults);
            // A change has to wait while the other task has reserved a whole zone.
            while !self.is_stopped() {
                forget_who_left(self.fleet, self.stats)?;
                let was_tried = match change {
                    Some(change) => operator.attempt(change, rng, &self.stop_faults),
                    None => self.lose_storage(rng)?,
                };
                if was_tried {
                    break;
                }
                rest(Duration::from_millis(100), &self.stop_faults);
            }
        }
        (self.has_made_changes).store(!self.is_stopped(), Ordering::Relaxed);
        self.inject_faults(rng)
    }

    /// Restarts a node without its storage directory. Returns whether it did.
    fn lose_storage(&self, rng: &mut ChaCha8Rng) -> Result<bool> {
        let mut members = self.fleet.calm();
        members.retain(|it| !it.has_left());
        let victim = members.choose(rng).context("every member has a fault")?;
        self.with_reserved(std::slice::from_ref(victim), || {
            self.stats.count("lost storage");
            self.stats.say(&format!("{}: lost storage", victim.name));
            let mut node = victim.node.lock();
            node.kill()?;
            std::fs::remove_dir_all(node.data().join("storage"))?;
            start_again(&mut node)
        })
    }
}
