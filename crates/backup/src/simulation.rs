//! Runs the uploaders, the housekeeping and restores over a faulty store, in simulated time.
//!
//! It checks that retention keeps the last good base, that every time in a status can be restored,
//! that a restored state is one that the source had at that time, and that the backup recovers.

mod bucket;
mod cluster;
mod world;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use rkv_changes::Position;
use rkv_testkit::{by_tier, seeds};

use crate::destination::Destination;
use crate::names::{Marker, SegmentId};
use crate::{chain, heartbeat, status};
use cluster::Cluster;
use world::{World, now};

const WEEK_S: u64 = 604_800;

fn damage(world: &mut World) {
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
    let suffix = *world.bucket.state().rng.pick(&suffixes);
    if let Some(name) = world.object(suffix, world.bucket.below(2) == 0) {
        match world.bucket.below(3) {
            0 => world.lose(&name),
            kind => world.corrupt(&name, kind == 1),
        }
    }
}

fn add_stray(world: &mut World) {
    let (name, now_ms) = (world.object("", false).unwrap(), world.bucket.now_ms());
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
    let state = &mut *world.bucket.state();
    state
        .objects
        .insert(state.rng.pick(&strays).clone(), ("stray".into(), now_ms));
}

fn inject(world: &mut World, snapshot: &mut Arc<Cluster>) {
    let (bucket, production) = (world.bucket.clone(), world.production());
    match bucket.below(14) {
        0..5 => damage(world),
        5 => add_stray(world),
        6 | 7 => {
            let per_mille = [100, 1_000][bucket.below(2) as usize];
            bucket.state().errors_per_mille = per_mille;
            world.run(bucket.below(40));
            bucket.state().errors_per_mille = 0;
        }
        8 | 9 => world.restart(production, bucket.below(8)),
        10 => world.busy_keyspaces = bucket.below(3) as usize,
        11 => *snapshot = production.copy(),
        12 => {
            let older = std::mem::replace(snapshot, production.copy());
            world.sources.push(older.clone());
            world.restart(older, 0);
            world.run(55);
        }
        // Without a heartbeat to warn it, a clone writes beside the original.
        _ => {
            let clone = production.copy();
            world.sources.push(clone.clone());
            world.start(clone);
            for _ in 0..bucket.below(40) {
                world.lose(heartbeat::NAME);
                world.step();
            }
            drop(world.running.pop());
            world.lose(heartbeat::NAME);
            world.restart(production, 0);
        }
    }
}

#[test]
fn backup_stays_true_and_recovers_under_random_faults() {
    for seed in seeds(0, by_tier(2, 60)) {
        println!("FIRST={seed} SEEDS=1");
        let mut world = World::new(seed, 2, [40, 40, WEEK_S][seed as usize % 3]);
        let (bucket, mut snapshot) = (world.bucket.clone(), world.production().copy());
        bucket.state().delays_per_mille = 50;
        for _ in 0..10 {
            inject(&mut world, &mut snapshot);
            if !world.check_status() && bucket.below(2) == 0 {
                world.request_audit();
            }
            // The next fault may hit the copy of a new base.
            let interrupts_copy = bucket.below(2) == 0;
            for _ in 0..bucket.below(80) {
                world.step();
                if interrupts_copy && world.production().is_copying.load(Ordering::Relaxed) {
                    break;
                }
            }
            let at_ms = bucket.now_ms() - bucket.below(60_000);
            let _ = world.restore(bucket.below(2) as usize, Some(at_ms));
        }
        bucket.state().delays_per_mille = 0;
        if world
            .production()
            .error()
            .is_some_and(|it| it.contains("no catalog"))
            || world.object(".catalog", true).is_none()
        {
            world.claim_location();
        }
        for _ in 0..2 {
            // A status on the real store also marks silent corruption.
            let _ = world.status(bucket.store());
            world.request_audit();
            world.run(35);
        }
        world.sources = vec![world.production()];
        assert!(world.check_status(), "{:?}", world.status(bucket.store()));
        assert_eq!(world.production().error(), None);
    }
}

#[test]
fn damage_fails_the_status_until_the_uploader_has_repaired_it() {
    let mut world = World::new(1, 1, WEEK_S);
    for suffix in [".segment", ".part", ".catalog"] {
        for is_lost in [true, false] {
            let name = world.object(suffix, true).unwrap();
            world.run(5);
            match is_lost {
                true => world.lose(&name),
                false => world.corrupt(&name, false),
            }
            assert!(!world.check_status(), "{name}");
            world.run(40);
            assert!(world.check_status(), "{name}");
        }
    }
}

#[test]
fn loss_of_the_last_segment_of_an_idle_keyspace_is_noticed() {
    let mut world = World::new(1, 1, WEEK_S);
    world.busy_keyspaces = 0;
    world.run(70);
    world.lose(&world.object(".segment", true).unwrap());
    let status = world.status(world.frozen_store()).unwrap();
    assert!(
        status.keyspaces[0]
            .1
            .problem
            .as_ref()
            .unwrap()
            .contains("the end of")
    );
    world.request_audit();
    world.run(5);
    assert!(world.check_status());
}

#[test]
fn request_for_a_base_outlasts_its_uploader() {
    let mut world = World::new(1, 1, WEEK_S);
    let (store, first) = (world.bucket.store(), world.object(".base", true));
    let marker = now(chain::list_ids(&store)).unwrap()[0].marker(Marker::Request(1));
    now(store.put(&marker, &[Bytes::new()])).unwrap();
    world.restart(world.production(), 0);
    world.run(10);
    assert!(world.object(".base", true) > first && world.object(".request", true).is_none());
}

#[test]
fn clone_uploads_nothing_even_after_the_original_has_stopped() {
    let mut world = World::new(1, 2, WEEK_S);
    let clone = world.production().copy();
    world.start(clone.clone());
    world.run(40);
    assert!(world.check_status() && world.production().error().is_none());
    drop(world.running.remove(0));
    let objects = world.bucket.state().objects.clone();
    world.run(80);
    assert!(!world.check_status() && clone.error().unwrap().contains("another writer"));
    assert_eq!(world.bucket.state().objects, objects);
}

#[test]
fn idle_cluster_makes_under_10_000_requests_a_day_and_stays_restorable() {
    for keyspaces in [1, by_tier(4, 8)] {
        let (mut world, seconds) = (World::new(1, keyspaces, WEEK_S), by_tier(100, 1_900));
        world.busy_keyspaces = 0;
        world.run(60);
        world.bucket.state().requests = 0;
        world.run(seconds);
        let per_day = world.bucket.state().requests * 86_400 / seconds;
        assert!(per_day < 10_000 && world.check_status(), "{per_day}");
    }
}

#[test]
fn idle_period_stays_restorable_after_its_chain_has_ended() {
    let mut world = World::new(1, 1, WEEK_S);
    let older = world.production().copy();
    world.run(10);
    world.busy_keyspaces = 0;
    world.run(70);
    let idle_ms = world.bucket.now_ms() - 30_000;
    world.restart(older, 0);
    world.run(90);
    assert_eq!(world.restore(0, Some(idle_ms)), Ok(idle_ms));
}

#[test]
fn status_of_a_hung_store_fails_within_ten_seconds() {
    let mut world = World::new(1, 1, WEEK_S);
    world.bucket.state().delays_per_mille = 1_000;
    let destination = Destination::new(world.production(), world.bucket.store(), 1);
    let mut status = status::read(&destination).boxed();
    assert!((&mut status).now_or_never().is_none());
    world.run(9);
    assert!(
        now(status)
            .unwrap_err()
            .to_string()
            .contains("did not reply")
    );
}
