//! Verifies that hundreds of runs satisfy the invariants, and that the checks catch every injected
//! bug. Needs an optimised build:
//!
//!     cargo test --profile system -p rkv-sim --test sweeps

use std::collections::BTreeSet;
use std::ops::Range;

use rkv_raft::Fault as GroupFault;
use rkv_sim::exemptions::Exemption;
use rkv_sim::sweep::{assert_invariants_hold, in_parallel};
use rkv_sim::{
    CHANGE_FAULTS, COMPARISON_FAULTS, CursorFault, DIRECTED_FAULTS, FAULTS, FEED_FAULTS, KeyspaceN,
    OUTAGE_FAULTS, Options, Outcome, RARE_FAULTS, SCRIPTED_FEED_FAULTS, SERVICE_FAULTS,
    STRONG_FAULTS, StorageBug, World,
};
use rkv_vnode::Fault;

/// The number of seeds within which a fault of one scenario must be caught.
const SEEDS: u64 = 300;
/// The number of seeds within which each known fault must be caught.
const CAUGHT_WITHIN: u64 = 2_000;

/// Returns the seeds of a sweep, which is longer in the release tier. The `rkv-sim` binary runs more.
fn seeds(count: u64, release_count: u64) -> Range<u64> {
    0..rkv_testkit::by_each_tier(count, count, release_count)
}

fn live(seed: u64) -> Outcome {
    World::new(Options::of_seed(seed)).live()
}

#[test]
fn all_kinds_of_runs_satisfy_the_invariants() {
    assert_invariants_hold(seeds(120, 300).map(Options::of_seed));
}

#[test]
fn runs_with_large_stores_satisfy_the_invariants() {
    let large = |seed| Options {
        large_stores: true,
        ..Options::of_seed(seed)
    };
    let with_services = (0..10).map(|seed| large(seed).with_services());
    assert_invariants_hold((0..40).map(large).chain(with_services));
}

#[test]
fn reads_do_not_wait_for_a_slow_node() {
    for seed in [0, 12] {
        let outcome = World::new(Options::of_seed(seed).with_slow_nodes()).live();
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.occurred.contains_key("read beside a slow node"));
    }
}

#[test]
fn runs_with_paused_purging_satisfy_the_invariants() {
    for seed in 0..8 {
        let outcome = World::new(Options::of_seed(seed).with_paused_purging()).live();
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(
            outcome.exemptions.contains(&Exemption::PurgingPaused),
            "seed {seed}"
        );
    }
}

#[test]
fn expired_value_that_is_read_while_purging_is_paused_is_caught() {
    for seed in 0..2 {
        let run = Options {
            reads_rely_on_purging: true,
            ..Options::of_seed(seed).with_paused_purging()
        };
        let outcome = World::new(run).live();
        // The run got past the deadline for purging, so the second final read caught the bug.
        assert!(outcome.exemptions.contains(&Exemption::PurgingPaused));
        let why = outcome.violation.expect("the bug goes unnoticed");
        println!("ReadsRelyOnPurging: {:?}", (seed, &why));
        assert!(
            why.contains("is read again") || why.contains("has been expired"),
            "{why}"
        );
    }
}

#[test]
fn both_sides_of_a_partition_stay_writable() {
    let mut occurred = BTreeSet::new();
    for seed in 1..3 {
        let outcome = World::new(Options::of_seed(seed).with_splits()).live();
        assert_eq!(outcome.violation, None, "seed {seed}");
        occurred.extend(outcome.occurred.into_keys());
    }
    for owners in 0..=3 {
        let event = format!("required request with {owners} owners");
        assert!(occurred.contains(&event), "never occurred: {event}");
    }
}

#[test]
fn requests_survive_the_loss_of_a_zone() {
    for (seed, owners) in [(0, 2), (1, 1)] {
        let outcome = World::new(Options::of_seed(seed).with_zone_losses()).live();
        assert_eq!(outcome.violation, None, "seed {seed}");
        let event = format!("request with {owners} owners after a zone loss");
        assert!(
            outcome.occurred.contains_key(&event),
            "never occurred: {event}"
        );
    }
}

#[test]
fn placement_that_ignores_zones_is_caught() {
    let violation = (0..40).step_by(2).find_map(|seed| {
        let options = Options {
            ignores_zones: true,
            ..Options::of_seed(seed).with_zone_losses()
        };
        World::new(options).live().violation
    });
    assert!(
        format!("{violation:?}").contains("the loss of a zone"),
        "{violation:?}"
    );
}

#[test]
fn runs_with_a_low_n_satisfy_the_invariants() {
    for n in [1, 2].map(KeyspaceN::Fixed) {
        assert_invariants_hold((0..16).map(|seed| Options::of_seed(seed).with_keyspace_n(n)));
    }
}

#[test]
fn reordering_without_a_handoff_is_caught() {
    let violation = (0..40).find_map(|seed| {
        let options = Options {
            reorders_without_handoff: true,
            ..Options::of_seed(seed).with_keyspace_n(KeyspaceN::Fixed(1))
        };
        World::new(options).live().violation
    });
    let is_stale_read = |why: &String| why.starts_with("27 ");
    assert!(
        violation.as_ref().is_some_and(is_stale_read),
        "{violation:?}"
    );
}

#[test]
fn runs_with_storage_faults_satisfy_the_invariants() {
    assert_invariants_hold((0..12).map(|seed| Options::of_seed(seed).with_storage_faults()));
}

#[test]
fn every_known_bug_of_storage_faults_is_caught() {
    for bug in StorageBug::ALL {
        // The seed that showed the bug last is tried first.
        let last_seen = match bug {
            StorageBug::CorruptionReadAsMissing => 5,
            StorageBug::SoleCopyDiscarded => 0,
            StorageBug::FailedSyncIgnored => 96,
            StorageBug::LogDamageLosesStore => 2,
            StorageBug::StoreReplacedAtOnce => 38,
        };
        let seeds = std::iter::once(last_seen).chain(0..CAUGHT_WITHIN);
        let runs = seeds.map(|seed| Options::of_seed(seed).with_storage_faults());
        let caught = runs.filter(|run| run.strong).find_map(|run| {
            let (seed, storage_bug) = (run.seed, Some(bug));
            let outcome = World::new(Options { storage_bug, ..run }).live();
            Some((seed, outcome.violation?))
        });
        println!("{bug:?}: {caught:?}");
        assert!(caught.is_some(), "{bug:?} goes unnoticed");
    }
}

#[test]
fn runs_with_services_satisfy_the_invariants() {
    assert_invariants_hold(seeds(80, 300).map(|seed| Options::of_seed(seed).with_services()));
}

#[test]
fn every_known_fault_of_services_is_caught() {
    for (fault, check) in SERVICE_FAULTS {
        if DIRECTED_FAULTS.contains(&fault) {
            continue;
        }
        let caught = (0..CAUGHT_WITHIN).find(|seed| {
            let run = Options {
                fault,
                ..Options::of_seed(*seed).with_services()
            };
            let violation = World::new(run).live().violation;
            violation.is_some_and(|why| why.starts_with(check))
        });
        println!("{fault:?}: {caught:?}");
        assert!(caught.is_some(), "{fault:?} goes unnoticed");
    }
}

#[test]
fn runs_with_a_change_log_satisfy_the_invariants() {
    assert_invariants_hold(
        (0..6).map(|seed| Options::of_seed(seed).with_storage_faults().with_changes()),
    );
}

#[test]
fn every_known_fault_of_the_change_log_is_caught() {
    // The seed that showed the fault last is tried first.
    for ((group_fault, check), last_seen) in CHANGE_FAULTS.into_iter().zip([1, 0, 0, 3, 0, 3]) {
        let caught = std::iter::once(last_seen).chain(0..SEEDS).find(|seed| {
            let run = Options {
                group_fault,
                ..Options::of_seed(*seed).with_changes()
            };
            World::new(run)
                .live()
                .violation
                .is_some_and(|it| it.starts_with(check))
        });
        println!("{group_fault:?}: {caught:?}");
        assert!(caught.is_some(), "{group_fault:?} goes unnoticed");
    }
}

#[test]
fn runs_with_two_sites_satisfy_the_invariants() {
    assert_invariants_hold(seeds(16, 32).map(|seed| Options::of_seed(seed).with_sites()));
}

fn with_comparisons(seed: u64) -> Options {
    Options {
        comparisons: true,
        ..Options::of_seed(seed)
    }
}

#[test]
fn runs_with_comparisons_satisfy_the_invariants() {
    let quorum = (4..12).map(|seed| with_comparisons(seed).with_sites());
    let raft = (0..4).map(|seed| with_comparisons(seed).with_changes());
    assert_invariants_hold(quorum.chain(raft));
}

#[test]
fn every_known_fault_of_comparisons_is_caught() {
    // The seed modulo 5 selects the scenario.
    let cases = [(0, "41 "), (0, "48 "), (2, "40 ")];
    for (feed_fault, (first, check)) in COMPARISON_FAULTS.into_iter().zip(cases) {
        let caught = (first..SEEDS).step_by(5).find(|seed| {
            let run = Options {
                feed_fault,
                ..with_comparisons(*seed).with_sites()
            };
            let violation = World::new(run).live().violation;
            violation.is_some_and(|it| it.starts_with(check))
        });
        assert!(caught.is_some(), "{feed_fault:?} goes unnoticed");
    }
}

#[test]
fn every_known_fault_of_two_sites_is_caught() {
    // The seed that showed the fault last is tried first, and then others with the same scenario.
    for (feed_fault, last_seen) in FEED_FAULTS.into_iter().zip([49, 18]) {
        let caught = (last_seen..CAUGHT_WITHIN).step_by(8).find_map(|seed| {
            let run = Options {
                feed_fault,
                ..Options::of_seed(seed).with_sites()
            };
            let violation = World::new(run).live().violation?;
            let is_of_data = ["40 ", "41 ", "43 "]
                .iter()
                .any(|it| violation.starts_with(it));
            is_of_data.then_some((seed, violation))
        });
        println!("{feed_fault:?}: {caught:?}");
        assert!(caught.is_some(), "{feed_fault:?} goes unnoticed");
    }
}

#[test]
fn scripts_of_two_sites_bring_a_deleted_key_back_only_with_their_fault() {
    for (feed_fault, script) in SCRIPTED_FEED_FAULTS {
        let runs = (0..3).map(|seed| Options::of_seed(seed).with_site_script(script));
        assert_invariants_hold(runs.clone());
        let faulty_runs = runs.map(|run| Options { feed_fault, ..run });
        for (seed, outcome) in in_parallel(faulty_runs.collect()) {
            let why = outcome.violation.unwrap_or_default();
            let has_returned = why.starts_with("40 stays deleted");
            assert!(has_returned, "{feed_fault:?}, seed {seed}: {why:?}");
        }
    }
}

#[test]
fn runs_with_power_cuts_after_votes_satisfy_the_invariants() {
    assert_invariants_hold((0..32).map(|seed| Options::of_seed(seed).with_election_faults()));
}

#[test]
fn runs_with_blackouts_after_replies_satisfy_the_invariants() {
    assert_invariants_hold((0..16).map(|seed| Options::of_seed(seed).with_blackouts()));
}

#[test]
fn runs_with_late_jumps_of_several_clocks_satisfy_the_invariants() {
    let runs = (0..24).map(|seed| Options::of_seed(seed).with_late_clock_jumps());
    let mut has_jumped = false;
    for (seed, outcome) in in_parallel(runs.collect()) {
        assert_eq!(outcome.violation, None, "seed {seed}");
        has_jumped |= outcome.occurred.contains_key("late jump of a second clock");
    }
    assert!(has_jumped);
}

#[test]
fn runs_with_rollbacks_satisfy_the_invariants() {
    assert_invariants_hold((0..8).map(|seed| Options::of_seed(seed).with_rollbacks()));
}

#[test]
fn unnoticed_rollback_is_caught_in_both_kinds_of_keyspace() {
    for (fault, group_fault, last_seen) in [
        (Fault::None, GroupFault::RollbackUnnoticed, 3),
        (Fault::DeadIdentityReused, GroupFault::None, 1),
    ] {
        let caught = (last_seen..SEEDS).find(|seed| {
            let run = Options {
                fault,
                group_fault,
                ..Options::of_seed(*seed).with_rollbacks()
            };
            World::new(run).live().violation.is_some()
        });
        assert!(caught.is_some(), "{fault:?} {group_fault:?} goes unnoticed");
    }
}

#[test]
fn runs_with_an_empty_restart_satisfy_the_invariants() {
    assert_invariants_hold((0..8).map(|seed| Options::of_seed(seed).with_empty_restart()));
}

#[test]
fn node_that_ignores_silent_seeds_is_caught() {
    let caught = (0..20).find_map(|seed| {
        let run = Options {
            discovery_fault: rkv_ring::discovery::Fault::SilentSeedsIgnored,
            ..Options::of_seed(seed).with_empty_restart()
        };
        World::new(run).live().violation
    });
    let is_second_cluster = |why: &String| why.contains("serves as a second cluster");
    assert!(caught.as_ref().is_some_and(is_second_cluster), "{caught:?}");
}

/// Verifies that a seed fully determines a run, so that failures can be reproduced.
#[test]
fn simulation_is_deterministic() {
    for seed in 0..6 {
        assert_eq!(live(seed), live(seed), "seed {seed}");
    }
}

/// Returns the seed that last exposed a fault. It is tried first, because the search is slow.
fn last_seen(fault: Fault) -> u64 {
    match fault {
        Fault::OverwriteInsteadOfMerge => 3,
        Fault::AckBeforeForward => 2,
        Fault::DeleteSourceEarly => 41,
        Fault::HintToOldOwner => 12,
        Fault::ExpireRewritesValue => 19,
        Fault::MajoritySkipped => 8,
        Fault::HintAckedBeforeSync => 2,
        Fault::ReapByAgeAlone => 12,
        Fault::FallbackAbsenceVotes => 8,
        Fault::MergeIntoLeftover => 4,
        Fault::DeadIdentityReused => 23,
        Fault::ReapDespiteHints => 52,
        Fault::UntriedTakenForDead => 8,
        Fault::OwnClockAlone => 16,
        Fault::ReadyByGossip => 38,
        Fault::FirstClockTrusted => 16,
        Fault::PartsOutliveDelete => 40,
        Fault::NewReplicasCountAtOnce => 56,
        Fault::NumberReused => 3,
        Fault::NoStones => 47,
        Fault::ResumeByCursorAlone => 20,
        Fault::ForcedOwnerVotes => 7,
        Fault::DriftCheckOnMerges => 15,
        _ => 0,
    }
}

/// Returns a seed that exposes `fault`, with the violation.
fn caught(fault: Fault) -> Option<(u64, String)> {
    let seeds = std::iter::once(last_seen(fault)).chain(0..CAUGHT_WITHIN);
    let seeds = seeds.map(Options::of_seed).map(Options::in_format_1);
    let runs = seeds.map(|run| match fault {
        Fault::VoteNotSynced => run.with_election_faults(),
        Fault::EntryNotSynced => run.with_blackouts(),
        _ => run,
    });
    let runs = runs.filter(|run| run.may_show(fault));
    let mut violations = runs.filter_map(|run| {
        let seed = run.seed;
        let violation = World::new(Options { fault, ..run }).live().violation?;
        Some((seed, violation))
    });
    violations.next()
}

fn assert_caught(faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        let caught = caught(fault);
        println!("{fault:?}: {caught:?}");
        assert!(caught.is_some(), "{fault:?} goes unnoticed");
    }
}

/// Verifies that the checks can fail, so that a passing run is meaningful.
#[test]
fn every_known_fault_is_caught() {
    assert_caught(FAULTS);
}

/// A separate test, so that it runs on another core.
#[test]
fn every_known_fault_of_strong_groups_is_caught() {
    assert_caught(STRONG_FAULTS);
}

#[test]
fn every_known_fault_of_outages_is_caught() {
    for group_fault in OUTAGE_FAULTS {
        let check = match group_fault {
            GroupFault::BlockedStayWithOldLeader => "23 unblocked",
            GroupFault::PopWithoutClaim => "26 departed",
            _ => "22 available",
        };
        let runs = (0..CAUGHT_WITHIN).map(Options::of_seed);
        let runs = runs.filter(|run| run.outages);
        let runs = runs.map(Options::in_format_1);
        let mut violations = runs.filter_map(|run| {
            let seed = run.seed;
            let violation = World::new(Options { group_fault, ..run })
                .live()
                .violation?;
            violation.starts_with(check).then_some((seed, violation))
        });
        let caught = violations.next();
        println!("{group_fault:?}: {caught:?}");
        assert!(caught.is_some(), "{group_fault:?} goes unnoticed");
    }
}

/// Returns a run with coverage calls and resizes, and without the slow Raft keyspace.
fn with_coverage(seed: u64) -> Options {
    Options {
        coverage_calls: true,
        strong: false,
        shards: false,
        ..Options::of_seed(seed).resizing()
    }
}

#[test]
fn coverage_calls_return_each_key_once_during_handoffs_and_resizes() {
    let runs = [1, 2, 3, 6].map(|seed| (seed, World::new(with_coverage(seed)).live()));
    for (seed, run) in &runs {
        assert_eq!(run.violation, None, "seed {seed}");
    }
    for event in ["spanned a handoff", "spanned a resize"] {
        let event = format!("coverage call {event}");
        let has_occurred = |run: &Outcome| !run.excused && run.occurred.contains_key(&event);
        assert!(runs.iter().any(|(_, run)| has_occurred(run)), "no {event}");
    }
}

#[test]
fn broken_coverage_cursors_are_caught() {
    for (fault, symptom) in [
        (CursorFault::ByPartition, "misses"),
        (CursorFault::SlotOnly, "twice"),
    ] {
        let mut violations = (0..SEEDS).filter_map(|seed| {
            let run = Options {
                cursor_fault: Some(fault),
                ..with_coverage(seed)
            };
            Some((seed, World::new(run).live().violation?))
        });
        let caught = violations.next();
        println!("{fault:?}: {caught:?}");
        let is_symptom = |why: &str| why.starts_with("25 coverage") && why.contains(symptom);
        assert!(caught.is_some_and(|(_, why)| is_symptom(&why)), "{fault:?}");
    }
}

#[test]
fn every_rare_fault_is_caught() {
    assert_caught(RARE_FAULTS);
}

/// The time within which a mass join must converge, in virtual milliseconds.
const SETTLED_WITHIN_MS: u64 = 60_000;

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
