//! Verifies that runs of every kind satisfy the invariants, and meet the faults that they are for.
//!
//! Each test has its own thousand seeds, and so its own combinations of the other options. The
//! first thousand belong to the default tier and to the injected bugs.

use rkv_sim::exemptions::Exemption;
use rkv_sim::sweep::{assert_invariants_hold, in_parallel};
use rkv_sim::{KeyspaceN, Options, SCRIPTED_FEED_FAULTS, World, coverage};

/// The time within which a mass join must converge, in virtual milliseconds.
const SETTLED_WITHIN_MS: u64 = 60_000;

/// Runs `scenario` on `seeds`, and then on as many further seeds as it takes for all `events` to
/// occur. Panics if they do not, if an invariant is violated, or if a check is waived too often.
///
/// Single seeds in a list are known to have a rare event, and spare that search.
#[track_caller]
fn sweep(
    seeds: impl IntoIterator<Item = u64>,
    scenario: impl Fn(Options) -> Options,
    events: &[&str],
) {
    let run_of = |seed| scenario(Options::of_seed(seed));
    rkv_sim::sweep::sweep(seeds, run_of, events.iter().copied(), |_, _| ()).assert_passes();
}

#[test]
fn all_kinds_of_runs_satisfy_the_invariants() {
    sweep(1_000..1_040, |run| run, &[]);
}

#[test]
fn default_settings_lose_no_write_in_partitions_and_power_failures() {
    let events = [
        "power failure of all nodes",
        "power failure of some nodes",
        "partition into two sides",
    ];
    sweep(23_000..23_010, Options::with_defaults, &events);
}

#[test]
fn runs_with_large_stores_satisfy_the_invariants() {
    let large = |run| Options {
        large_stores: true,
        ..run
    };
    sweep(2_000..2_010, large, &["fetched"]);
    sweep(2_500..2_504, |run| large(run).with_services(), &[]);
}

#[test]
fn reads_do_not_wait_for_a_slow_node() {
    let events = ["read beside a slow node"];
    sweep(3_000..3_001, Options::with_slow_nodes, &events);
}

#[test]
fn reads_succeed_right_after_a_power_failure() {
    let events = [
        "power failure",
        "long power failure",
        "power failure after a hinted write",
        "reply of a rebuilding replica",
    ];
    sweep(3_501..3_504, Options::with_power_failures, &events);
}

#[test]
fn runs_with_paused_purging_satisfy_the_invariants() {
    let runs = (4_000..4_004).map(|seed| Options::of_seed(seed).with_paused_purging());
    for (seed, outcome) in in_parallel(runs.collect()) {
        assert_eq!(outcome.violation, None, "seed {seed}");
        let has_paused = outcome.exemptions.contains(&Exemption::PurgingPaused);
        assert!(has_paused, "seed {seed}");
    }
}

#[test]
fn both_sides_of_a_partition_stay_writable_with_sloppy_quorums() {
    let events = [0, 1, 2, 3].map(|owners| format!("required request with {owners} owners"));
    let events = events.each_ref().map(String::as_str);
    sweep(5_000..5_002, Options::with_splits, &events);
}

#[test]
fn consolidations_of_counters_lose_no_increment() {
    let events = ["increment after a consolidation"];
    sweep(5_500..5_504, Options::with_consolidations, &events);
}

#[test]
fn requests_survive_the_loss_of_a_zone() {
    let events = [
        "request with 1 owners after a zone loss",
        "request with 2 owners after a zone loss",
    ];
    sweep(6_000..6_002, Options::with_zone_losses, &events);
}

#[test]
fn runs_with_a_low_n_satisfy_the_invariants() {
    for (seeds, n) in [(7_000..7_004, 1), (7_500..7_504, 2)] {
        sweep(seeds, |run| run.with_keyspace_n(KeyspaceN::Fixed(n)), &[]);
    }
}

#[test]
fn runs_with_storage_faults_satisfy_the_invariants() {
    sweep(
        (8_000..8_012).chain([8_016, 8_047]),
        Options::with_storage_faults,
        &coverage::STORAGE,
    );
}

#[test]
fn runs_with_services_on_raft_satisfy_the_invariants() {
    sweep(
        21_000..21_010,
        Options::with_raft_services,
        &coverage::RAFT_SERVICES,
    );
}

#[test]
fn runs_with_services_satisfy_the_invariants() {
    sweep(9_000..9_024, Options::with_services, &coverage::SERVICES);
}

#[test]
fn runs_with_a_change_log_satisfy_the_invariants() {
    let scenario = |run: Options| run.with_storage_faults().with_changes();
    sweep(10_000..10_003, scenario, &[]);
}

#[test]
fn runs_with_two_sites_satisfy_the_invariants() {
    sweep(
        (11_000..11_008).chain([11_010, 11_077]),
        Options::with_sites,
        &coverage::SITES,
    );
}

#[test]
fn runs_with_comparisons_satisfy_the_invariants() {
    let sites = |run: Options| run.with_comparisons().with_sites();
    // Over a hundred runs may pass without this event, so only `rkv-sim` requires it.
    let mut events = Vec::from(coverage::COMPARISONS);
    events.retain(|event| *event != "entries repaired after a forced recovery");
    sweep((12_000..12_004).chain([12_006, 12_016]), sites, &events);
    let raft = |run: Options| run.with_comparisons().with_changes();
    sweep(12_500..12_502, raft, &[]);
}

/// In this run, a site flushes during a comparison, while the link between the sites is cut.
#[test]
fn flushed_key_is_not_reported_as_a_difference() {
    let run = Options::of_seed(853_704_165_754);
    assert_invariants_hold([run.with_comparisons().with_sites()]);
}

/// In this run, the only node reaps a tombstone a few milliseconds before it crashes.
#[test]
fn tombstone_reaped_just_before_a_crash_is_not_reported_as_lost() {
    assert_invariants_hold([Options::of_seed(273_635_663_411).with_storage_faults()]);
}

/// In this run, the node reaps an expired value while its stalled disk still has that value.
#[test]
fn expired_value_reaped_on_a_stalled_disk_is_not_reported_as_a_stale_read() {
    assert_invariants_hold([Options::of_seed(942_143_106_542).with_storage_faults()]);
}

#[test]
fn scripts_of_two_sites_bring_no_deleted_key_back() {
    for (_, script) in SCRIPTED_FEED_FAULTS {
        assert_invariants_hold([Options::of_seed(0).with_site_script(script)]);
    }
}

#[test]
fn runs_with_power_cuts_after_votes_satisfy_the_invariants() {
    let events = ["power cut after a vote"];
    sweep(13_000..13_006, Options::with_election_faults, &events);
}

#[test]
fn runs_with_blackouts_after_replies_satisfy_the_invariants() {
    let events = ["blackout after a reply"];
    sweep(14_000..14_004, Options::with_blackouts, &events);
}

#[test]
fn runs_with_late_jumps_of_several_clocks_satisfy_the_invariants() {
    let events = ["late jump of a second clock"];
    sweep(15_003..15_009, Options::with_late_clock_jumps, &events);
}

#[test]
fn runs_with_rollbacks_satisfy_the_invariants() {
    sweep(16_000..16_005, Options::with_rollbacks, &[]);
}

#[test]
fn runs_with_an_empty_restart_satisfy_the_invariants() {
    let events = ["empty node started first"];
    sweep(17_000..17_004, Options::with_empty_restart, &events);
}

#[test]
fn coverage_calls_return_each_key_once_during_handoffs_and_resizes() {
    let events = [
        "coverage call spanned a handoff",
        "coverage call spanned a resize",
    ];
    let mut runs = (18_000..18_200).map(Options::of_seed);
    let mut missing = Vec::from(events);
    while !missing.is_empty() {
        let run = runs.next().unwrap_or_else(|| panic!("no {missing:?}"));
        let seed = run.seed;
        let outcome = World::new(run.with_coverage_calls()).live();
        assert_eq!(outcome.violation, None, "seed {seed}");
        // A run that has lost a quorum does not check its calls.
        missing.retain(|event| outcome.excused || !outcome.occurred.contains_key(*event));
    }
}

/// Verifies that a seed fully determines a run, so that failures can be reproduced.
#[test]
fn simulation_is_deterministic() {
    let usual = Options::of_seed(19_000);
    let raft = Options::of_seed(19_001).with_election_faults();
    let services = Options::of_seed(19_003).with_services();
    for run in [usual, raft, services] {
        let [first, second] = [(); 2].map(|()| World::new(run.clone()).live());
        assert_eq!(first.violation, None, "seed {}", run.seed);
        assert_eq!(first, second, "seed {}", run.seed);
    }
}

/// Verifies that a plan with many joining nodes is executed concurrently and converges.
#[test]
fn thirty_nodes_join_concurrently() {
    let world = World::new(Options::crowd(1, 30, 64));
    let settled = world.join_at_once(SETTLED_WITHIN_MS);
    assert!(settled.is_ok(), "{settled:?}");
}

#[test]
#[ignore = "takes minutes"]
fn hundred_nodes_join_concurrently() {
    let world = World::new(Options::crowd(1, 100, 64));
    let settled = world.join_at_once(SETTLED_WITHIN_MS);
    println!("settled after {settled:?} simulated milliseconds");
    assert!(settled.is_ok(), "{settled:?}");
}
