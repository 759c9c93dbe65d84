//! A few runs that are quick without optimisation. `sweeps.rs` has the others.

use rkv_sim::sweep::assert_invariants_hold;
use rkv_sim::{Options, World};
use rkv_vnode::Fault;

/// Short runs that together have every data format and data type, Raft shards, a resize, a storm,
/// long outages, and faults of disks, clocks and membership.
const SEEDS: [u64; 12] = [2, 3, 7, 9, 10, 17, 18, 25, 26, 34, 40, 43];

#[test]
fn sample_of_seeds_satisfies_the_invariants() {
    assert_invariants_hold(SEEDS.map(Options::of_seed));
}

#[test]
fn sample_of_runs_with_services_satisfies_the_invariants() {
    assert_invariants_hold((0..4).map(|seed| Options::of_seed(seed).with_services()));
}

#[test]
fn injected_bug_is_caught_and_its_seed_reproduces_it() {
    let run = Options {
        fault: Fault::BatchStoresFirstPutOnly,
        ..Options::of_seed(0).in_format_1()
    };
    let outcome = World::new(run.clone()).live();
    assert!(outcome.violation.is_some());
    assert_eq!(World::new(run).live(), outcome);
}
