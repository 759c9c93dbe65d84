//! Damages the files of a stopped node, starts it, and checks its answers and its recovery.
//!
//! A seed selects one case: a kind of file, a fault, the node and how it is stopped. Each job builds
//! one cluster with data, and starts every case from a copy of its directories.
//!
//! In reading order:
//!
//! - [`files`]: lists, changes and compares the files of a data directory
//! - [`table`]: finds the blocks of a table
//! - `fault`: the kinds of files and faults, and their injection
//! - `dataset`: the keys, and the values that they must have
//! - [`operator`]: the commands and health checks of an operator
//! - [`salvage`]: recovers a sole copy
//! - `fixture`: the cluster from which each case starts
//! - `traffic`: reads and writes during a repair
//! - `three_nodes`, `one_node`: the steps and checks of a case
//! - `summary`: the outcomes by kind of file and fault

mod dataset;
mod fault;
pub mod files;
mod fixture;
mod one_node;
pub mod operator;
pub mod salvage;
mod summary;
pub mod table;
mod three_nodes;
mod traffic;

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use parking_lot::Mutex;
use rkv_testkit::Rng;

use fault::{Cell, Damage};
use fixture::Fixture;
use summary::Outcome;
pub use summary::Summary;

/// The number of lines of each node's log that a failed case prints.
const LOG_LINES: usize = 30;

/// The cluster that a run tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The damaged node has two healthy peers.
    ThreeNodes,
    /// The damaged node has the only copy.
    OneNode,
}

impl Mode {
    fn node_count(self) -> usize {
        match self {
            Mode::ThreeNodes => 3,
            Mode::OneNode => 1,
        }
    }
}

/// One case in progress.
struct Case {
    rng: Rng,
    /// The cell that the seed selects.
    cell: Cell,
    /// The damage, once it has been injected.
    damage: Option<Damage>,
    /// The choices made so far, for the case's line of output.
    steps: Vec<String>,
    /// The number of requests that the damaged node did not serve because it was starting.
    retries: u64,
}

/// Runs the case of each seed, on `jobs` clusters at once, and prints a line for each. Fails only if
/// a cluster cannot be set up.
pub fn run(mode: Mode, seeds: Range<u64>, jobs: usize) -> Result<Summary> {
    let jobs = seeds.clone().take(jobs).count();
    let (seeds, summary) = (Mutex::new(seeds), Mutex::new(Summary::default()));
    let next_seed = || seeds.lock().next();
    let job = || -> Result<()> {
        let mut fixture = Fixture::build(mode).context("failed to set up a cluster")?;
        while let Some(seed) = next_seed() {
            run_case(mode, seed, &mut fixture, &summary);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        let mut results = threads.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.map_err(|_| anyhow!("a job panicked"))?)
    })?;
    Ok(summary.into_inner())
}

fn run_case(mode: Mode, seed: u64, fixture: &mut Fixture, summary: &Mutex<Summary>) {
    let mut case = Case {
        rng: Rng(seed),
        cell: Cell::of_seed(seed),
        damage: None,
        steps: Vec::new(),
        retries: 0,
    };
    let started_at = Instant::now();
    let result = match mode {
        Mode::ThreeNodes => three_nodes::run(fixture, &mut case),
        Mode::OneNode => one_node::run(fixture, &mut case),
    };
    let outcome = *result.as_ref().unwrap_or(&Outcome::Failed);
    let (seconds, steps) = (started_at.elapsed().as_secs_f64(), case.steps.join("; "));
    let mut report = format!("seed {seed}: {outcome} in {seconds:.1} s: {steps}");
    if let Err(error) = result {
        report += &format!("\n  {error:#}");
        for node in &fixture.cluster.nodes {
            let log = std::fs::read_to_string(node.log()).unwrap_or_default();
            let skipped = log.lines().count().saturating_sub(LOG_LINES);
            report += &format!("\n  log of {}:", node.name);
            report.extend(log.lines().skip(skipped).map(|it| format!("\n    {it}")));
        }
        let nodes = mode.node_count();
        report += &format!("\n  rerun: scripts/damage --nodes {nodes} --seed {seed} --cases 1");
    }
    println!("{report}");
    let cell = case.damage.map(|damage| damage.cell);
    summary.lock().record(seed, cell, outcome, case.retries);
}
