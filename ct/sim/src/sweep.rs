//! Executes many runs on all cores.

use std::sync::mpsc;
use std::thread;

use crate::summary::Summary;
use crate::{Options, Outcome, World};

/// How far one thread may be ahead of the others.
const BUFFERED_OUTCOMES: usize = 64;
/// The number of further seeds within which the required events must occur. The rarest occur in
/// about one run of a hundred, so a sweep of fresh seeds does not miss them by chance.
const MAX_FURTHER_SEEDS: u64 = 1_000;

/// Runs the simulations on all cores and returns the outcomes in order. The threads stop when the
/// iterator is dropped.
pub fn in_parallel(runs: Vec<Options>) -> impl Iterator<Item = (u64, Outcome)> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let spawn = |first: usize| {
        let own: Vec<Options> = runs.iter().skip(first).step_by(threads).cloned().collect();
        let (sender, receiver) = mpsc::sync_channel(BUFFERED_OUTCOMES);
        thread::spawn(move || {
            let mut outcomes = own.into_iter().map(|run| World::new(run).live());
            outcomes.try_for_each(|outcome| sender.send(outcome).ok())
        });
        receiver
    };
    let receivers: Vec<_> = (0..threads).map(spawn).collect();
    runs.into_iter().enumerate().map(move |(at, run)| {
        let outcome = receivers[at % threads].recv();
        let outcome = outcome.unwrap_or_else(|_| panic!("seed {} panicked", run.seed));
        (run.seed, outcome)
    })
}

/// Executes the run of each of `seeds`, and then of the following seeds until all `events` have
/// occurred. Calls `on_violation` with the seed as soon as a run fails.
pub fn sweep(
    seeds: impl IntoIterator<Item = u64>,
    run_of: impl Fn(u64) -> Options,
    events: impl IntoIterator<Item = impl Into<String>>,
    on_violation: impl Fn(u64, &str),
) -> Summary {
    let record = |summary: &mut Summary, (seed, outcome): (u64, Outcome)| {
        if let Some(violation) = &outcome.violation {
            on_violation(seed, violation);
        }
        summary.record(&run_of(seed), outcome);
    };
    let seeds = Vec::from_iter(seeds);
    let next = seeds.iter().max().map_or(0, |last| last + 1);
    let mut summary = Summary::default();
    summary.require(events);
    for result in in_parallel(seeds.into_iter().map(&run_of).collect()) {
        record(&mut summary, result);
    }
    for seed in next..next + MAX_FURTHER_SEEDS {
        let missing = summary.missing_events();
        if missing.is_empty() || !summary.violations().is_empty() {
            break;
        }
        println!("adding seed {seed} for {missing:?}");
        record(&mut summary, (seed, World::new(run_of(seed)).live()));
    }
    summary
}

/// Executes `runs` and prints their summary. Panics with all violations, each with its seed, or if
/// a check was waived too often.
#[track_caller]
pub fn assert_invariants_hold(runs: impl IntoIterator<Item = Options>) {
    let runs = Vec::from_iter(runs);
    let mut summary = Summary::default();
    for (run, (_, outcome)) in runs.iter().zip(in_parallel(runs.clone())) {
        summary.record(run, outcome);
    }
    summary.assert_passes();
}
