//! Simulated runs keep the promises, and the checks notice every known fault.

use std::fs;
use std::path::Path;

use rkv_raft::Fault as GroupFault;
use rkv_sim::{FAULTS, OUTAGE_FAULTS, Options, Outcome, RARE_FAULTS, STRONG_FAULTS, World};
use rkv_vnode::Fault;

/// Lives of every kind; more are lived by `rkv-sim`.
const SEEDS: u64 = 100;
/// Within how many seeds each known fault must be caught.
const CAUGHT_WITHIN: u64 = 2_000;

fn live(seed: u64) -> Outcome {
    World::new(Options::of_seed(seed)).live()
}

/// Lives `seeds` and panics with all that were broken, each with its seed.
fn keep_their_promises(seeds: impl IntoIterator<Item = u64>) {
    let broken = seeds.into_iter().filter_map(|seed| {
        let violation = live(seed).violation?;
        Some(format!("seed {seed}: {violation}"))
    });
    let broken: Vec<String> = broken.collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Lost without it: a change to any machine could break a promise, and nobody would know before a user does.
#[test]
fn even_lives_keep_their_promises() {
    keep_their_promises((0..SEEDS).step_by(2));
}

/// Lost without it: as above; two halves, for two cores.
#[test]
fn odd_lives_keep_their_promises() {
    keep_their_promises((1..SEEDS).step_by(2));
}

/// Lost without it: what was mended once would break again unseen.
#[test]
fn seeds_that_once_failed_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
    let mut seeds = Vec::new();
    for file in fs::read_dir(&folder).expect("the folder of seeds is there") {
        let path = file.expect("it can be listed").path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            let text = fs::read_to_string(&path).expect("a file of seeds can be read");
            let lines = text
                .lines()
                .map(|line| line.split('#').next().unwrap_or("").trim());
            let numbers = lines.filter(|line| !line.is_empty());
            seeds.extend(numbers.map(|n| n.parse::<u64>().expect("a seed is a number")));
        }
    }
    assert!(!seeds.is_empty(), "no seeds in {}", folder.display());
    // The two tests above run the lower seeds.
    keep_their_promises(seeds.into_iter().filter(|seed| *seed >= SEEDS));
}

/// Lost without it: a violation could not be lived again to be understood.
#[test]
fn the_same_seed_lives_the_same_life() {
    for seed in 0..6 {
        assert_eq!(live(seed), live(seed), "seed {seed}");
    }
}

/// Where a fault showed when it was looked for last. It is lived first, since the way there is long.
fn last_seen(fault: Fault) -> u64 {
    match fault {
        Fault::OverwriteInsteadOfMerge => 2,
        Fault::AckBeforeForward => 2,
        Fault::DeleteSourceEarly => 78,
        Fault::HintToOldOwner => 4,
        Fault::ExpireRewritesValue => 1,
        Fault::FloorNotAppliedAtOpening => 8,
        Fault::MajoritySkipped => 2,
        Fault::HintAckedBeforeSync => 25,
        Fault::ReapByAgeAlone => 2,
        Fault::FallbackAbsenceVotes => 11,
        Fault::MergeIntoLeftover => 4,
        Fault::DeadIdentityReused => 23,
        Fault::ReapDespiteHints => 52,
        Fault::UntriedTakenForDead => 2,
        Fault::OwnClockAlone => 40,
        Fault::PartsOutliveDelete => 17,
        Fault::NumberReused => 3,
        Fault::EntryNotSynced => 288,
        Fault::NoStones => 12,
        _ => 0,
    }
}

/// A seed whose life shows `fault`.
fn caught(fault: Fault) -> Option<(u64, String)> {
    let seeds = std::iter::once(last_seen(fault)).chain(0..CAUGHT_WITHIN);
    let seeds = seeds.map(Options::of_seed);
    // Lives in which it cannot show would be lived in vain.
    let telling = seeds.filter(|life| life.may_show(fault));
    let mut violations = telling.filter_map(|life| {
        let seed = life.seed;
        let violation = World::new(Options { fault, ..life }).live().violation?;
        Some((seed, violation))
    });
    violations.next()
}

fn are_caught(faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        let caught = caught(fault);
        println!("{fault:?}: {caught:?}");
        assert!(caught.is_some(), "{fault:?} goes unnoticed");
    }
}

/// Lost without it: the checks could be blind, and every life pass for that.
#[test]
fn every_known_fault_is_caught() {
    are_caught(FAULTS);
}

/// Lost without it: as above, of the strong keyspace; by itself, for the other core.
#[test]
fn every_known_fault_of_strong_groups_is_caught() {
    are_caught(STRONG_FAULTS);
}

#[test]
fn every_known_fault_of_outages_is_caught() {
    for group_fault in OUTAGE_FAULTS {
        // The seed that showed the fault last is tried first.
        let (last_seen, check) = match group_fault {
            GroupFault::EmptyWaitWithoutBarrier => (5, "14 linear"),
            GroupFault::BlockedStayWithOldLeader => (345, "23 unblocked"),
            _ => (26, "22 available"),
        };
        let seeds = std::iter::once(last_seen).chain(0..CAUGHT_WITHIN);
        let runs = seeds.map(Options::of_seed).filter(|run| run.outages);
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

/// Lost without it: as above, of what shows in few lives.
#[test]
#[ignore = "minutes of one core"]
fn every_rare_fault_is_caught() {
    are_caught(RARE_FAULTS);
}

/// Within how long many nodes that join at once have settled, in simulated milliseconds.
const SETTLED_WITHIN_MS: u64 = 60_000;

/// Lost without it: a plan in which many nodes come is carried out one by one, or never comes to rest.
#[test]
fn thirty_nodes_join_at_once() {
    let world = World::new(Options::crowd(1, 30, 64));
    let settled = world.join_at_once(SETTLED_WITHIN_MS);
    assert!(settled.is_ok(), "{settled:?}");
}

/// The same of a hundred.
#[test]
#[ignore = "takes minutes"]
fn a_hundred_nodes_join_at_once() {
    let world = World::new(Options::crowd(1, 100, 64));
    let settled = world.join_at_once(SETTLED_WITHIN_MS);
    println!("settled after {settled:?} simulated milliseconds");
    assert!(settled.is_ok(), "{settled:?}");
}
