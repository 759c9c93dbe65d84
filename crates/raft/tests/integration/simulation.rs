//! Simulation runs with all kinds of faults, and deliberate bugs that the checks must detect.

use std::ops::Range;
use std::panic::catch_unwind;

use crate::sim::{Counts, Fault, simulate};

const STORM_MS: u64 = 3_000;

/// Runs all seeds, and panics after printing those that failed.
fn simulate_all(seeds: Range<u64>) -> Counts {
    let (mut counts, mut failed) = (Counts::default(), Vec::new());
    for seed in seeds {
        let run = catch_unwind(|| simulate(seed, STORM_MS, None));
        match run.unwrap_or_else(|_| Err("a panic".to_owned())) {
            Ok(run) => counts.add(&run),
            Err(why) => {
                println!("seed {seed}: {why}");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    counts
}

#[test]
fn hundreds_of_runs_keep_all_invariants() {
    let seeds = rkv_testkit::seeds_by_tier(10, 250);
    let runs = seeds.end - seeds.start;
    let counts = simulate_all(seeds);
    println!("{counts:?}");
    let rare = [
        counts.lost_stores,
        counts.snapshots,
        counts.departures,
        counts.pauses,
    ];
    assert!(
        rare.iter().all(|count| *count > runs / 5),
        "too few rare events: {counts:?}"
    );
}

/// Finds rare failures. `RKV_SEEDS=7..8` runs only seed 7.
#[test]
#[ignore = "takes minutes"]
#[allow(clippy::disallowed_methods)]
fn thousands_of_runs_keep_all_invariants() {
    let seeds = std::env::var("RKV_SEEDS").unwrap_or_else(|_| "1000..11000".to_owned());
    let (from, to) = seeds.split_once("..").expect("a range of seeds");
    let number = |text: &str| text.parse().expect("a seed");
    println!("{:?}", simulate_all(number(from)..number(to)));
}

/// Asserts that some seed detects `fault`.
fn assert_detected(fault: Fault) {
    let fails = |seed: &u64| simulate(*seed, STORM_MS, Some(fault)).is_err();
    let caught = (0..2_000)
        .filter(|seed| fault.applies_to(*seed))
        .find(fails);
    println!("{fault:?} is caught at seed {caught:?}");
    assert!(caught.is_some(), "{fault:?} was not detected");
}

#[test]
#[ignore = "system tier: slow"]
fn acknowledgement_before_sync_is_detected() {
    assert_detected(Fault::AckBeforeSync);
}

#[test]
#[ignore = "system tier: slow"]
fn lost_vote_is_detected() {
    assert_detected(Fault::VoteNotSynced);
}

#[test]
fn read_without_a_barrier_is_detected() {
    assert_detected(Fault::ReadWithoutBarrier);
}

#[test]
#[ignore = "system tier: slow"]
fn leader_that_ignores_an_earlier_lease_is_detected() {
    assert_detected(Fault::LeaseNotAwaited);
}

#[test]
fn lease_with_a_clock_outside_the_assumption_is_detected() {
    assert_detected(Fault::ClockTooFast);
}

#[test]
fn lost_sessions_are_detected() {
    assert_detected(Fault::SessionsForgotten);
}

#[test]
#[ignore = "system tier: slow"]
fn missing_tombstone_is_detected() {
    assert_detected(Fault::NoTombstones);
}
