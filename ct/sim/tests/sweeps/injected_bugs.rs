//! Verifies that the checks can fail, so that a passing run is meaningful.
//!
//! Each bug has a seed that is known to expose it. If a change makes that seed miss the bug, the
//! test searches for another, and prints it for the tables in this file.

use std::fmt::Debug;

use rkv_raft::Fault as GroupFault;
use rkv_ring::keyspace::Quorum;
use rkv_sim::batching::Batching;
use rkv_sim::exemptions::Exemption;
use rkv_sim::{
    CHANGE_FAULTS, COMPARISON_FAULTS, CursorFault, DIRECTED_FAULTS, FAULTS, FEED_FAULTS, KeyspaceN,
    OUTAGE_FAULTS, Options, Outcome, RAFT_SERVICE_FAULTS, RARE_FAULTS, SCRIPTED_FEED_FAULTS,
    SERVICE_FAULTS, STRONG_FAULTS, StorageBug, World,
};
use rkv_vnode::Fault;

/// The number of seeds within which each bug must be caught.
const CAUGHT_WITHIN: u64 = 2_000;

/// Returns the outcome of a run whose violation `is_symptom` of `bug`, and panics if there is none.
/// `inject` adds the bug to a run, or returns `None` if that run cannot expose it.
#[track_caller]
fn assert_caught(
    bug: impl Debug,
    known_seed: u64,
    inject: impl Fn(Options) -> Option<Options>,
    is_symptom: impl Fn(&str) -> bool,
) -> Outcome {
    let others = (0..CAUGHT_WITHIN).filter(|seed| *seed != known_seed);
    let seeds = std::iter::once(known_seed).chain(others);
    for run in seeds.map(Options::of_seed).filter_map(inject) {
        let seed = run.seed;
        let outcome = World::new(run).live();
        if let Some(why) = outcome.violation.as_deref().filter(|why| is_symptom(why)) {
            let note = if seed == known_seed { "" } else { "new " };
            println!("{bug:?}: {note}seed {seed}: {why}");
            return outcome;
        }
    }
    panic!("{bug:?} goes unnoticed");
}

fn known_seed(fault: Fault) -> u64 {
    match fault {
        Fault::OverwriteInsteadOfMerge => 1,
        Fault::AckBeforeForward => 10,
        Fault::DeleteSourceEarly => 18,
        Fault::EmptiedCopyVotes => 1,
        Fault::HintToOldOwner => 15,
        Fault::ExpireRewritesValue => 2,
        Fault::FloorNotAppliedAtOpening => 25,
        Fault::MergeIgnoresFloor => 1,
        Fault::FloorOfOneClock => 27,

        Fault::ReapByAgeAlone => 15,
        Fault::FallbackAbsenceVotes => 8,
        Fault::GetNeverHedges => 2,
        Fault::TimeoutStartsOnArrival => 12,
        Fault::MergeIntoLeftover => 1,
        Fault::DeadIdentityReused => 101,
        Fault::ReapDespiteHints => 106,
        Fault::UntriedTakenForDead => 18,
        Fault::OwnClockAlone => 27,
        Fault::PartsOutliveDelete => 4,
        Fault::NewReplicasCountAtOnce => 4,
        Fault::HintAckedBeforeSync => 41,
        Fault::ResumeByCursorAlone => 7,
        Fault::NoStones => 31,
        Fault::NumberReused => 8,
        Fault::SessionForgotten => 1,
        Fault::FirstClockTrusted => 381,
        Fault::ExecuteUnsettled => 5,
        Fault::FallbackStoresNothing => 5,
        Fault::GrantBeforeBatchesFinish => 34,
        Fault::MessageDeletedUndelivered => 17,
        Fault::ClaimNotRelayed => 72,
        Fault::MessagesShareOneWindow => 1,
        Fault::AbortsNotRecorded => 9,
        Fault::PromiseNotPersisted => 5,
        Fault::ForcedOwnerVotes => 3,
        Fault::MajoritySkipped => 22,
        Fault::TimerFromJobStart => 16,
        Fault::DriftCheckOnMerges => 27,
        _ => 0,
    }
}

fn assert_caught_in_usual_runs(faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        let inject = |run: Options| {
            let run = match fault {
                Fault::VoteNotSynced => run.with_election_faults(),
                Fault::EntryNotSynced => run.with_blackouts(),
                _ => run,
            };
            let run = match fault {
                // Counters are consolidated only in the current format.
                Fault::CutoffIgnored => run.with_consolidations(),
                _ => run.in_format_1(),
            };
            run.may_show(fault).then_some(Options { fault, ..run })
        };
        assert_caught(fault, known_seed(fault), inject, |_| true);
    }
}

#[test]
fn every_known_fault_is_caught() {
    // The default tier catches this one.
    let is_other = |fault: &Fault| *fault != Fault::BatchStoresFirstPutOnly;
    assert_caught_in_usual_runs(FAULTS.into_iter().filter(is_other));
}

#[test]
fn every_known_fault_of_strong_groups_is_caught() {
    assert_caught_in_usual_runs(STRONG_FAULTS);
}

#[test]
fn every_rare_fault_is_caught() {
    assert_caught_in_usual_runs(RARE_FAULTS);
}

#[test]
fn every_known_fault_of_services_is_caught() {
    for (fault, check) in SERVICE_FAULTS {
        if !DIRECTED_FAULTS.contains(&fault) {
            let inject = |run| Some(Options { fault, ..run }.with_services());
            assert_caught(fault, known_seed(fault), inject, |why| {
                why.starts_with(check)
            });
        }
    }
}

#[test]
fn every_known_fault_of_raft_services_is_caught() {
    for (fault, check) in RAFT_SERVICE_FAULTS {
        let seed = match fault {
            Fault::OutputsBeforeCommit => 5,
            Fault::MessageDeletedUndelivered => 34,
            Fault::ExecutorSurvivesReset => 19,
            Fault::MessagesUnordered => 1,
            _ => 0,
        };
        let inject = |run| Some(Options { fault, ..run }.with_raft_services());
        assert_caught(fault, seed, inject, |why| why.starts_with(check));
    }
}

fn known_seed_of_groups(fault: GroupFault) -> u64 {
    match fault {
        GroupFault::BlockedStayWithOldLeader => 19,
        GroupFault::NoRelay => 57,
        GroupFault::PopWithoutClaim => 6,
        GroupFault::FullStoreBlocksGroup => 80,
        GroupFault::MirrorPositionIgnored => 2,
        GroupFault::TimeClosedInMemory => 1,
        GroupFault::UnacknowledgedTrimmed => 1,
        GroupFault::FenceIgnored => 2,
        GroupFault::CopyReplacedInPlace => 3,
        _ => 0,
    }
}

#[test]
fn every_known_fault_of_outages_is_caught() {
    for group_fault in OUTAGE_FAULTS {
        let check = match group_fault {
            GroupFault::BlockedStayWithOldLeader => "23 unblocked",
            GroupFault::PopWithoutClaim => "26 departed",
            _ => "22 available",
        };
        let inject = |run: Options| {
            run.outages.then(|| Options {
                group_fault,
                ..run.in_format_1()
            })
        };
        let seed = known_seed_of_groups(group_fault);
        assert_caught(group_fault, seed, inject, |why| why.starts_with(check));
    }
}

#[test]
fn every_known_fault_of_the_change_log_is_caught() {
    for (group_fault, check) in CHANGE_FAULTS {
        let inject = |run| Some(Options { group_fault, ..run }.with_changes());
        let seed = known_seed_of_groups(group_fault);
        assert_caught(group_fault, seed, inject, |why| why.starts_with(check));
    }
}

#[test]
fn unnoticed_rollback_is_caught_in_both_kinds_of_keyspace() {
    for (fault, group_fault, seed) in [
        (Fault::None, GroupFault::RollbackUnnoticed, 0),
        (Fault::DeadIdentityReused, GroupFault::None, 17),
    ] {
        let inject = |run| {
            Some(
                Options {
                    fault,
                    group_fault,
                    ..run
                }
                .with_rollbacks(),
            )
        };
        assert_caught((fault, group_fault), seed, inject, |_| true);
    }
}

#[test]
fn every_known_bug_of_storage_faults_is_caught() {
    for bug in StorageBug::ALL {
        let seed = match bug {
            StorageBug::CorruptionReadAsMissing => 6,
            StorageBug::SoleCopyDiscarded => 62,
            StorageBug::FailedSyncIgnored => 119,
            StorageBug::LogDamageLosesStore => 7,
            StorageBug::StoreReplacedAtOnce => 19,
        };
        let storage_bug = Some(bug);
        let inject = |run: Options| {
            run.strong.then(|| Options {
                storage_bug,
                ..run.with_storage_faults()
            })
        };
        assert_caught(bug, seed, inject, |_| true);
    }
}

#[test]
fn every_known_fault_of_two_sites_is_caught() {
    for (feed_fault, seed) in FEED_FAULTS.into_iter().zip([1, 18]) {
        // The seed modulo 8 selects the scenario.
        let inject = |run: Options| {
            (run.seed % 8 == seed % 8).then(|| Options {
                feed_fault,
                ..run.with_sites()
            })
        };
        let is_of_data = |why: &str| {
            ["40 ", "41 ", "43 "]
                .iter()
                .any(|check| why.starts_with(check))
        };
        assert_caught(feed_fault, seed, inject, is_of_data);
    }
}

#[test]
fn every_known_fault_of_comparisons_is_caught() {
    let cases = [(0, "41 "), (0, "48 "), (2, "40 ")];
    for (feed_fault, (seed, check)) in COMPARISON_FAULTS.into_iter().zip(cases) {
        // The seed modulo 5 selects the scenario.
        let inject = |run: Options| {
            (run.seed % 5 == seed % 5).then(|| Options {
                feed_fault,
                ..run.with_comparisons().with_sites()
            })
        };
        assert_caught(feed_fault, seed, inject, |why| why.starts_with(check));
    }
}

/// A script exposes its bug with any seed, so there is no search.
#[test]
fn scripts_of_two_sites_bring_a_deleted_key_back_with_their_fault() {
    for (feed_fault, script) in SCRIPTED_FEED_FAULTS {
        let run = Options {
            feed_fault,
            ..Options::of_seed(0).with_site_script(script)
        };
        let why = World::new(run).live().violation.unwrap_or_default();
        assert!(why.starts_with("40 stays deleted"), "{feed_fault:?}: {why}");
    }
}

#[test]
fn expired_value_that_is_read_while_purging_is_paused_is_caught() {
    let inject = |run: Options| {
        Some(Options {
            reads_rely_on_purging: true,
            ..run.with_paused_purging()
        })
    };
    let is_symptom = |why: &str| why.contains("is read again") || why.contains("has been expired");
    let outcome = assert_caught("ReadsRelyOnPurging", 0, inject, is_symptom);
    // The run got past the deadline for purging, so the second final read caught the bug.
    assert!(outcome.exemptions.contains(&Exemption::PurgingPaused));
}

#[test]
fn counting_a_replica_that_awaits_hints_or_is_quarantined_is_caught() {
    let inject = |run: Options| {
        Some(Options {
            catching_up_counts: true,
            ..run.with_power_failures()
        })
    };
    for (event, seed) in [("after a hinted write", 12), ("long power failure", 22)] {
        let is_symptom = |why: &str| why.contains(&format!("{event}: a get missed"));
        assert_caught("CatchingUpCounts", seed, inject, is_symptom);
    }
}

#[test]
fn sloppy_quorum_in_place_of_the_default_is_caught() {
    let inject = |run: Options| {
        Some(Options {
            quorum: Quorum::Sloppy,
            ..run.with_defaults()
        })
    };
    assert_caught("sloppy quorum", 1, inject, |why| why.starts_with("5 "));
}

#[test]
fn reply_before_the_sync_is_caught() {
    let inject = |run: Options| {
        Some(Options {
            landing: Batching::Together,
            ..run.with_defaults()
        })
    };
    assert_caught("unsynced writes", 27, inject, |why| why.starts_with("3 "));
}

#[test]
fn placement_that_ignores_zones_is_caught() {
    // Even seeds have zones of different sizes.
    let inject = |run: Options| {
        run.seed.is_multiple_of(2).then(|| Options {
            ignores_zones: true,
            ..run.with_zone_losses()
        })
    };
    let is_symptom = |why: &str| why.contains("the loss of a zone");
    assert_caught("balanced placement", 6, inject, is_symptom);
}

#[test]
fn reordering_without_a_handoff_is_caught() {
    let inject = |run: Options| {
        Some(Options {
            reorders_without_handoff: true,
            ..run.with_keyspace_n(KeyspaceN::Fixed(1))
        })
    };
    let is_stale_read = |why: &str| why.starts_with("27 ");
    assert_caught("ReorderWithoutHandoff", 1, inject, is_stale_read);
}

#[test]
fn node_that_ignores_silent_seeds_is_caught() {
    let discovery_fault = rkv_ring::discovery::Fault::SilentSeedsIgnored;
    let inject = |run: Options| {
        Some(Options {
            discovery_fault,
            ..run.with_empty_restart()
        })
    };
    let is_symptom = |why: &str| why.contains("serves as a second cluster");
    assert_caught(discovery_fault, 1, inject, is_symptom);
}

#[test]
fn broken_coverage_cursors_are_caught() {
    for (fault, seed, symptom) in [
        (CursorFault::ByPartition, 6, "misses"),
        (CursorFault::SlotOnly, 0, "twice"),
    ] {
        let inject = |run: Options| {
            Some(Options {
                cursor_fault: Some(fault),
                ..run.with_coverage_calls()
            })
        };
        let is_symptom = |why: &str| why.starts_with("25 coverage") && why.contains(symptom);
        assert_caught(fault, seed, inject, is_symptom);
    }
}
