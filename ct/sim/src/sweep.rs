//! Executes many runs on all cores.

use std::sync::mpsc;
use std::thread;

use crate::exemptions::ExemptionCounts;
use crate::{Options, Outcome, World};

/// How far one thread may be ahead of the others.
const BUFFERED_OUTCOMES: usize = 64;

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

/// Executes `runs` and prints the share of each exemption. Panics with all violations, each with
/// its seed, or if a check was waived too often.
pub fn assert_invariants_hold(runs: impl IntoIterator<Item = Options>) {
    let (mut failures, mut exemptions) = (Vec::new(), ExemptionCounts::default());
    for (seed, outcome) in in_parallel(Vec::from_iter(runs)) {
        exemptions.record(&outcome.exemptions);
        failures.extend(outcome.violation.map(|why| format!("seed {seed}: {why}")));
    }
    println!("{exemptions}");
    failures.extend(exemptions.check().err());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
