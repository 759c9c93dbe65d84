//! Lives of a group under everything that may go wrong, and deliberate mistakes that must not go unseen.

use std::ops::Range;
use std::panic::catch_unwind;

use crate::sim::{Counts, Fault, live};

const STORM_MS: u64 = 3_000;

/// Lives them all, and says which were bad and why.
fn live_all(seeds: Range<u64>) -> Counts {
    let (mut counts, mut bad) = (Counts::default(), Vec::new());
    for seed in seeds {
        let life = catch_unwind(|| live(seed, STORM_MS, None));
        match life.unwrap_or_else(|_| Err("a panic".to_owned())) {
            Ok(life) => counts.add(&life),
            Err(why) => {
                println!("seed {seed}: {why}");
                bad.push(seed);
            }
        }
    }
    assert!(bad.is_empty(), "bad lives: {bad:?}");
    counts
}

/// Lost without it: acknowledged writes.
#[test]
fn hundreds_of_lives_keep_all_promises() {
    let counts = live_all(0..250);
    println!("{counts:?}");
    let rare = [counts.set_aside, counts.snapshots, counts.departures];
    assert!(
        rare.iter().all(|count| *count > 50),
        "too little happens: {counts:?}"
    );
}

/// Lost without it: what goes wrong in one life of thousands. `RKV_SEEDS=7..8` lives the life of seed 7.
#[test]
#[ignore = "takes minutes"]
#[allow(clippy::disallowed_methods)]
fn thousands_of_lives_keep_all_promises() {
    let seeds = std::env::var("RKV_SEEDS").unwrap_or_else(|_| "1000..11000".to_owned());
    let (from, to) = seeds.split_once("..").expect("a range of seeds");
    let number = |text: &str| text.parse().expect("a seed");
    println!("{:?}", live_all(number(from)..number(to)));
}

/// Lost without it: the checks may see nothing at all.
fn is_caught(fault: Fault) {
    let is_bad = |seed: &u64| live(*seed, STORM_MS, Some(fault)).is_err();
    let caught = (0..2_000).find(is_bad);
    println!("{fault:?} is caught at seed {caught:?}");
    assert!(caught.is_some(), "{fault:?} goes unseen");
}

/// Lost without it: nobody notices when writes are acknowledged that a crash takes away.
#[test]
fn an_acknowledgement_before_the_sync_is_caught() {
    is_caught(Fault::AckBeforeSync);
}

/// Lost without it: nobody notices two leaders in a term.
#[test]
fn a_forgotten_vote_is_caught() {
    is_caught(Fault::VoteNotSynced);
}

/// Lost without it: nobody notices that a deposed leader shows what is overwritten.
#[test]
fn a_read_without_a_barrier_is_caught() {
    is_caught(Fault::ReadWithoutBarrier);
}

/// Lost without it: nobody notices that a command is carried out twice.
#[test]
fn forgotten_sessions_are_caught() {
    is_caught(Fault::SessionsForgotten);
}

/// Lost without it: nobody notices that a replica which has left votes again.
#[test]
fn a_missing_stone_is_caught() {
    is_caught(Fault::NoStones);
}
