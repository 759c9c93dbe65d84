//! Runs the uploaders, the housekeeping and restores over a faulty store, in simulated time.
//!
//! It checks that retention keeps the last good base, that every time in a status can be restored,
//! that a restored state is one that the source had at that time, and that the backup recovers.

mod bucket;
mod cluster;
mod simulator;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use rkv_changes::Position;
use rkv_testkit::{by_tier, seeds_by_each_tier};

use crate::destination::Destination;
use crate::names::{Marker, SegmentId};
use crate::{chain, heartbeat, status};
use cluster::Cluster;
use simulator::{Simulator, now};

const WEEK_S: u64 = 604_800;

fn damage(sim: &mut Simulator) {
    let suffixes = [
        ".segment",
        ".segment",
        ".part",
        ".part",
        ".base",
        ".idle",
        ".catalog",
        heartbeat::NAME,
    ];
    let suffix = *sim.bucket.state().rng.pick(&suffixes);
    if let Some(name) = sim.object(suffix, sim.bucket.below(2) == 0) {
        match sim.bucket.below(3) {
            0 => sim.lose(&name),
            kind => sim.corrupt(&name, kind == 1),
        }
    }
}

fn add_stray(sim: &mut Simulator) {
    let (name, now_ms) = (sim.object("", false).unwrap(), sim.bucket.now_ms());
    let (parent, child) = name.rsplit_once('/').unwrap_or(("chains", &name));
    let [after, through] = [90_000, 95_000].map(|it| Position::at_ms(now_ms + it));
    let segment = SegmentId {
        after,
        through,
        unix_ms: through.ms,
        is_idle: false,
    };
    let strays = [
        format!("{name}.bak"),
        format!("{parent} copy/{child}"),
        format!("{parent}/00000001.part"),
        format!("{parent}/{segment}"),
    ];
    let state = &mut *sim.bucket.state();
    state
        .objects
        .insert(state.rng.pick(&strays).clone(), ("stray".into(), now_ms));
}

fn inject(sim: &mut Simulator, snapshot: &mut Arc<Cluster>) {
    let (bucket, production) = (sim.bucket.clone(), sim.production());
    match bucket.below(14) {
        0..5 => damage(sim),
        5 => add_stray(sim),
        6 | 7 => {
            let per_mille = [100, 1_000][bucket.below(2) as usize];
            bucket.state().errors_per_mille = per_mille;
            sim.run(bucket.below(40));
            bucket.state().errors_per_mille = 0;
        }
        8 | 9 => sim.restart(production, bucket.below(8)),
        10 => sim.busy_keyspaces = bucket.below(3) as usize,
        11 => *snapshot = production.duplicate(),
        12 => {
            let older = std::mem::replace(snapshot, production.duplicate());
            sim.sources.push(older.clone());
            older.is_started.store(true, Ordering::Relaxed);
            sim.restart(older, 0);
            sim.run(55);
        }
        // Without a heartbeat to warn it, a clone writes beside the original.
        _ => {
            let clone = production.duplicate();
            sim.sources.push(clone.clone());
            sim.start(clone);
            for _ in 0..bucket.below(40) {
                sim.lose(heartbeat::NAME);
                sim.step();
            }
            drop(sim.running.pop());
            sim.lose(heartbeat::NAME);
            sim.restart(production, 0);
        }
    }
}

#[test]
fn backup_stays_true_and_recovers_under_random_faults() {
    for seed in seeds_by_each_tier(2, 18, 60) {
        println!("FIRST={seed} SEEDS=1");
        let mut sim = Simulator::new(seed, 2, [40, 40, WEEK_S][seed as usize % 3]);
        let (bucket, mut snapshot) = (sim.bucket.clone(), sim.production().duplicate());
        bucket.state().delays_per_mille = 50;
        for _ in 0..10 {
            inject(&mut sim, &mut snapshot);
            if !sim.check_status() && bucket.below(2) == 0 {
                sim.request_audit();
            }
            // The next fault may hit the copy of a new base.
            let interrupts_copy = bucket.below(2) == 0;
            for _ in 0..bucket.below(80) {
                sim.step();
                if interrupts_copy && sim.production().is_copying.load(Ordering::Relaxed) {
                    break;
                }
            }
            let at_ms = bucket.now_ms() - bucket.below(60_000);
            let _ = sim.restore(bucket.below(2) as usize, Some(at_ms));
        }
        bucket.state().delays_per_mille = 0;
        if sim
            .production()
            .error()
            .is_some_and(|it| it.contains("no catalog"))
            || sim.object(".catalog", true).is_none()
        {
            sim.claim_location();
        }
        for _ in 0..2 {
            // A status on the real store also marks silent corruption.
            let _ = sim.status(bucket.store());
            sim.request_audit();
            sim.run(35);
        }
        sim.sources = vec![sim.production()];
        assert!(sim.check_status(), "{:?}", sim.status(bucket.store()));
        assert_eq!(sim.production().error(), None);
    }
}

#[test]
fn damage_fails_the_status_until_the_uploader_has_repaired_it() {
    let mut sim = Simulator::new(1, 1, WEEK_S);
    for suffix in [".segment", ".part", ".catalog"] {
        for is_lost in [true, false] {
            let name = sim.object(suffix, true).unwrap();
            sim.run(5);
            match is_lost {
                true => sim.lose(&name),
                false => sim.corrupt(&name, false),
            }
            assert!(!sim.check_status(), "{name}");
            sim.run(40);
            assert!(sim.check_status(), "{name}");
        }
    }
}

#[test]
fn loss_of_the_last_segment_of_an_idle_keyspace_is_noticed() {
    let mut sim = Simulator::new(1, 1, WEEK_S);
    sim.busy_keyspaces = 0;
    sim.run(70);
    sim.lose(&sim.object(".segment", true).unwrap());
    let status = sim.status(sim.frozen_store()).unwrap();
    assert!(
        status.keyspaces[0]
            .1
            .problem
            .as_ref()
            .unwrap()
            .contains("the end of")
    );
    sim.request_audit();
    sim.run(5);
    assert!(sim.check_status());
}

#[test]
fn request_for_a_base_outlasts_its_uploader() {
    let mut sim = Simulator::new(1, 1, WEEK_S);
    let (store, first) = (sim.bucket.store(), sim.object(".base", true));
    let marker = now(chain::list_ids(&store)).unwrap()[0].marker(Marker::Request(1));
    now(store.put(&marker, &[Bytes::new()])).unwrap();
    sim.restart(sim.production(), 0);
    sim.run(10);
    assert!(sim.object(".base", true) > first && sim.object(".request", true).is_none());
}

#[test]
fn clone_uploads_nothing_even_after_the_original_has_stopped() {
    let mut sim = Simulator::new(1, 2, WEEK_S);
    let clone = sim.production().duplicate();
    sim.start(clone.clone());
    sim.run(40);
    assert!(sim.check_status() && sim.production().error().is_none());
    drop(sim.running.remove(0));
    let objects = sim.bucket.state().objects.clone();
    sim.run(80);
    assert!(!sim.check_status() && clone.error().unwrap().contains("another writer"));
    assert_eq!(sim.bucket.state().objects, objects);
}

#[test]
fn clone_of_a_stopped_cluster_uploads_nothing_until_its_backup_is_started() {
    // A copy of the latest files, and an older copy of the disk.
    for (directory, age_s) in [(1, 0), (0, 20)] {
        let mut sim = Simulator::new(1, 1, WEEK_S);
        let clone = sim.production().duplicate();
        clone.directory.store(directory, Ordering::Relaxed);
        sim.run(age_s);
        sim.restart(clone.clone(), 0);
        let objects = sim.bucket.state().objects.clone();
        sim.run(80);
        assert!(sim.bucket.state().objects == objects, "the clone uploaded");
        assert!(clone.error().unwrap().contains("another writer"));
        clone.is_started.store(true, Ordering::Relaxed);
        sim.sources.push(clone);
        sim.run(40);
        assert!(sim.check_status());
    }
}

#[test]
fn rebooted_cluster_resumes_its_backup() {
    let mut sim = Simulator::new(1, 2, WEEK_S);
    let rebooted = sim.production().duplicate();
    sim.sources.push(rebooted.clone());
    sim.restart(rebooted, 0);
    sim.run(90);
    assert!(sim.check_status());
}

#[test]
fn idle_cluster_makes_under_10_000_requests_a_day_and_stays_restorable() {
    for keyspaces in [1, by_tier(4, 8)] {
        let (mut sim, seconds) = (Simulator::new(1, keyspaces, WEEK_S), by_tier(100, 1_900));
        sim.busy_keyspaces = 0;
        sim.run(60);
        sim.bucket.state().requests = 0;
        sim.run(seconds);
        let per_day = sim.bucket.state().requests * 86_400 / seconds;
        assert!(per_day < 10_000 && sim.check_status(), "{per_day}");
    }
}

#[test]
fn idle_period_stays_restorable_after_its_chain_has_ended() {
    let mut sim = Simulator::new(1, 1, WEEK_S);
    let older = sim.production().duplicate();
    sim.run(10);
    sim.busy_keyspaces = 0;
    sim.run(70);
    let idle_ms = sim.bucket.now_ms() - 30_000;
    older.is_started.store(true, Ordering::Relaxed);
    sim.restart(older, 0);
    sim.run(90);
    assert_eq!(sim.restore(0, Some(idle_ms)), Ok(idle_ms));
}

#[test]
fn status_of_a_hung_store_fails_within_ten_seconds() {
    let mut sim = Simulator::new(1, 1, WEEK_S);
    sim.bucket.state().delays_per_mille = 1_000;
    let destination = Destination::new(sim.production(), sim.bucket.store(), 1);
    let mut status = status::read(&destination).boxed();
    assert!((&mut status).now_or_never().is_none());
    sim.run(9);
    assert!(
        now(status)
            .unwrap_err()
            .to_string()
            .contains("did not reply")
    );
}
