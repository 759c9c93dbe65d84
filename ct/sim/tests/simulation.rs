//! A few runs that are quick without optimisation. `sweeps` has the others.

use std::process::Command;

use rkv_sim::sweep::assert_invariants_hold;
use rkv_sim::{Options, World};
use rkv_vnode::Fault;

/// Short runs with Raft shards, a resize, an upgrade, and faults of disks, clocks and membership.
const SEEDS: [u64; 3] = [11, 15, 43];

#[test]
fn sample_of_seeds_satisfies_the_invariants() {
    let all_types = Options {
        collections: true,
        counters: true,
        siblings: true,
        ..Options::of_seed(26)
    };
    let others = [all_types, Options::of_seed(37).in_format_1()];
    assert_invariants_hold(SEEDS.map(Options::of_seed).into_iter().chain(others));
}

#[test]
fn run_with_services_and_faults_satisfies_the_invariants() {
    assert_invariants_hold([Options::of_seed(1).with_services()]);
}

#[test]
fn injected_bug_is_caught_and_its_seed_reproduces_it() {
    let live = |seed| {
        let run = Options {
            fault: Fault::BatchStoresFirstPutOnly,
            ..Options::of_seed(seed).in_format_1()
        };
        World::new(run).live()
    };
    let mut outcomes = (1..20).map(|seed| (seed, live(seed)));
    let caught = outcomes.find(|(_, outcome)| outcome.violation.is_some());
    let (seed, outcome) = caught.expect("the bug goes unnoticed");
    assert_eq!(live(seed), outcome);
}

#[test]
fn fresh_seeds_differ_and_come_with_the_command_that_repeats_them() {
    let first_seed = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rkv-sim"));
        let output = command.args(["0", "--fresh", "--sites"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let (_, rest) = text.split_once("rkv-sim 0 --from ").unwrap();
        let (seed, _) = rest.split_once(" --sites\n").unwrap();
        seed.parse::<u64>().unwrap()
    };
    assert_ne!(first_seed(), first_seed());
}
