//! Damage to Raft logs and to the metadata of states, and stores that are beyond repair.

use std::ops::Range;

use bytes::Bytes;
use rkv_groups::machine::{MachineCall, answered};
use rkv_storage::LossExtent;
use rkv_storage::key_encoding::after;

use crate::corruption::{NODES, assert_repaired, cluster};
use crate::counters::MACHINE;
use crate::world::{MS, World};

fn logs() -> Range<Bytes> {
    Bytes::from_static(&[4])..Bytes::from_static(&[5])
}

fn metadata_and_logs() -> Range<Bytes> {
    Bytes::from_static(&[1, 2, 0xff, 0xff])..logs().end
}

/// Returns the key of the entry or chunk that contains `text`.
fn entry_with(world: &World, name: &str, text: &str) -> Bytes {
    let mut records = world.records(name, &logs()).into_iter();
    records
        .find(|(key, value)| key[29] >= 4 && String::from_utf8_lossy(value).contains(text))
        .unwrap()
        .0
}

/// Stops a node and removes the entry that contains `text`. With `is_open_ended`, the store cannot
/// tell how many entries followed it.
fn lose_at_rest(world: &mut World, name: &str, text: &str, is_open_ended: bool) {
    world.crash(name);
    let key = entry_with(world, name, text);
    let end = match is_open_ended {
        true => [&key[..29], &[6]].concat().into(),
        false => after(&key),
    };
    world.corrupt_keys(name, key..end);
    world.scrub();
}

fn restart_all(world: &mut World) {
    NODES.iter().for_each(|name| world.crash(name));
    NODES.iter().for_each(|name| world.start(name));
}

#[test]
fn running_nodes_restore_all_their_records_without_a_snapshot() {
    let (mut world, _) = cluster(1);
    // The merge leaves a tombstone.
    world.set(&[("shards", "1..2")]);
    world.split_at(8_000);
    world.run(3_000 * MS);
    world.merge_first();
    world.run(5_000 * MS);
    assert_eq!(world.call("a", "incr n"), ":1001");
    world.run(300 * MS);
    let stored = |world: &World| NODES.map(|name| world.records(name, &metadata_and_logs()));
    let (before, snapshots) = (stored(&world), world.snapshots());
    assert!(before[0].iter().any(|(key, _)| key[0] == 4 && key[29] == 0));
    NODES
        .iter()
        .for_each(|name| world.corrupt_keys(name, metadata_and_logs()));
    world.scrub();
    world.await_repair();
    assert_eq!(stored(&world), before);
    restart_all(&mut world);
    assert_repaired(&mut world, 1_001);
    assert_eq!(world.snapshots(), snapshots);
}

#[test]
fn single_state_is_restored_with_a_new_checkpoint() {
    let mut world = World::with_machine(2, &NODES, 3, true).with_bad_disks();
    world.pause();
    world.answer(MachineCall::Write("n".into()).of(MACHINE, Bytes::new()));
    // The second round destroys the checkpoint of the first.
    for _ in 0..2 {
        world.run(8_000 * MS);
        NODES
            .iter()
            .for_each(|name| world.corrupt_keys(name, metadata_and_logs()));
        world.scrub();
        world.await_repair();
    }
    restart_all(&mut world);
    let read = MachineCall::Read("n".into()).of(MACHINE, Bytes::new());
    assert_eq!(answered(&world.answer(read)).unwrap(), "1");
}

#[test]
fn sole_copy_restores_its_log() {
    let mut world = World::new(3, &["a"], 1).with_bad_disks();
    world.pause();
    assert_eq!(world.call("a", "set n 1000"), "+OK");
    world.corrupt_keys("a", logs());
    world.scrub();
    world.await_repair();
    world.crash("a");
    world.start("a");
    assert_eq!(world.call("a", "incr n"), ":1001");
}

#[test]
fn applied_entry_that_all_nodes_lose_at_rest_costs_nothing() {
    let (mut world, _) = cluster(4);
    assert_eq!(world.call("a", "mset n 1001 marker 1"), "+OK");
    world.run(500 * MS);
    let snapshots = world.snapshots();
    NODES
        .iter()
        .for_each(|name| lose_at_rest(&mut world, name, "marker", false));
    restart_all(&mut world);
    assert_repaired(&mut world, 1_001);
    assert_eq!(world.snapshots(), snapshots);
}

#[test]
fn replica_that_has_lost_an_acknowledged_entry_elects_no_leader_without_it() {
    for is_open_ended in [false, true] {
        let (mut world, [leader, damaged, stale]) = cluster(5);
        world.crash(stale);
        assert_eq!(world.call(leader, "mset n 1001 marker 1"), "+OK");
        world.crash(leader);
        lose_at_rest(&mut world, damaged, "marker", is_open_ended);
        world.start(stale);
        // By the second start, the store has forgotten the loss.
        for _ in 0..2 {
            world.crash(damaged);
            world.start(damaged);
            world.run(5_000 * MS);
            assert_eq!(world.call(stale, "get n"), "NoLeader");
            assert!(world.losses(damaged).is_empty());
        }
        world.start(leader);
        assert_repaired(&mut world, 1_001);
    }
}

#[test]
fn replica_that_has_lost_its_configuration_at_rest_is_rebuilt() {
    let mut world = World::new(6, &NODES, 3).with_bad_disks();
    world.pause();
    // The group starts without c, so that only a log entry has its final configuration.
    world.crash("c");
    world.run(3_000 * MS);
    assert_eq!(world.call("a", "set n 1000"), "+OK");
    world.start("c");
    world.run(5_000 * MS);
    assert_eq!(world.voters(), ["abc"]);
    lose_at_rest(&mut world, "a", "", true);
    world.start("a");
    assert!(world.groups("a").glances().any(|it| it.has_lost_state));
    assert_repaired(&mut world, 1_000);
}

#[test]
fn majority_that_has_lost_the_end_of_its_logs_waits_for_the_operator() {
    let (mut world, _) = cluster(7);
    assert_eq!(world.call("a", "mset n 1001 marker 1"), "+OK");
    world.run(500 * MS);
    for name in ["a", "b"] {
        lose_at_rest(&mut world, name, "marker", true);
    }
    restart_all(&mut world);
    world.run(8_000 * MS);
    assert!(world.groups("c").reports()[0].is_lost);
    world.accept_loss("c");
    world.run(8_000 * MS);
    assert_repaired(&mut world, 1_001);
}

#[test]
fn lost_stores_are_replaced_one_at_a_time_and_only_beside_intact_peers() {
    let (mut world, _) = cluster(8);
    let spared = |world: &World| {
        Vec::from_iter(
            NODES
                .into_iter()
                .filter(|it| world.losses(it).needs_restart().is_some()),
        )
    };
    world.crash("c");
    for name in ["a", "b"] {
        world
            .losses(name)
            .record(LossExtent::Store, "manifest".to_owned());
    }
    world.run(8_000 * MS);
    assert_eq!(world.call("a", "incr n"), ":1001");
    world.losses("c").set_rebuilding(true);
    world.start("c");
    world.run(8_000 * MS);
    assert!(spared(&world).is_empty());
    world.losses("c").set_rebuilding(false);
    world.run(8_000 * MS);
    let [first] = spared(&world)[..] else {
        panic!("exactly one node must be spared")
    };
    world.empty(first);
    assert!((0..2_000).any(|_| {
        world.run(10 * MS);
        spared(&world).len() == 2
    }));
    world.empty(if first == "a" { "b" } else { "a" });
    assert_eq!(world.call("c", "incr n"), ":1002");
}

#[test]
fn consent_requires_an_intact_replica_of_an_unconfirmed_split() {
    for is_damaged in [false, true] {
        let (mut world, _) = cluster(9);
        world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
        world.split_at(1_000);
        // Stop the ring updates before the new shard can report the split.
        assert!((0..5_000).any(|_| {
            world.run(MS);
            NODES.iter().any(|it| world.groups(it).reports().len() == 2)
        }));
        world.blind.extend(NODES.map(str::to_owned));
        world.run(8_000 * MS);
        let rings = NODES.map(|name| world.groups(name).reports()[0].ring);
        assert_eq!(rings, [rings[0]; 3], "consent needs a common ring");
        if is_damaged {
            for name in NODES {
                world.corrupt(name, 2_000..=16_000);
            }
            world.scrub();
            world.run(3_000 * MS);
        }
        let losses = world.losses("a");
        losses.record(LossExtent::Store, "manifest".to_owned());
        world.run(8_000 * MS);
        assert_eq!(losses.is_spared(), !is_damaged);
    }
}

#[test]
fn split_waits_until_a_lost_store_is_replaced() {
    let (mut world, _) = cluster(8);
    world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
    let losses = world.losses("b");
    losses.record(LossExtent::Store, "manifest".to_owned());
    world.run(3_000 * MS);
    world.split_at(8_000);
    world.run(8_000 * MS);
    assert_eq!(world.shards(), (1, 2));
    assert!(losses.is_spared());
    world.empty("b");
    world.run(8_000 * MS);
    assert_eq!(world.shards(), (2, 2));
    assert_eq!(world.call("b", "incr n"), ":1001");
}

#[test]
fn damage_that_a_split_finds_on_most_nodes_is_repaired() {
    for keys in [logs(), metadata_and_logs()] {
        let (mut world, [leader, followers @ ..]) = cluster(8);
        world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
        for name in followers {
            world.corrupt_keys(name, keys.clone());
        }
        world.split_at(1_000);
        world.run(8_000 * MS);
        assert_eq!(world.call(leader, "incr n"), ":1001");
        assert_eq!(world.shards(), (2, 2));
        world.scrub();
        world.await_repair();

        restart_all(&mut world);
        world.run(8_000 * MS);
        world.crash(leader);
        world.run(8_000 * MS);
        assert_eq!(world.call(followers[0], "incr n"), ":1002");
    }
}

#[test]
fn obsolete_stores_wait_for_all_members_but_not_for_each_others_vnodes() {
    let (mut world, _) = cluster(8);
    let spared = |world: &World| {
        NODES
            .iter()
            .filter(|it| world.losses(it).is_spared())
            .count()
    };
    world.crash("c");
    for name in ["a", "b"] {
        world.losses(name).set_obsolete(true);
        world.losses(name).set_rebuilding(true);
    }
    world.run(8_000 * MS);
    assert_eq!(spared(&world), 0);
    assert_eq!(world.call("a", "incr n"), ":1001");
    world.start("c");
    world.run(8_000 * MS);
    assert_eq!(spared(&world), 1);
}

#[test]
fn store_that_was_set_aside_is_spared_once_all_members_are_whole() {
    let (mut world, _) = cluster(8);
    world.set_awaits_rebuild("a", true);
    for name in ["a", "b"] {
        world.losses(name).set_rebuilding(true);
        world.run(8_000 * MS);
        assert!(!world.losses("a").is_spared());
        world.losses(name).set_rebuilding(false);
    }
    world.run(8_000 * MS);
    assert!(world.losses("a").is_spared());
}

#[test]
fn increments_take_effect_once_under_log_damage_and_crashes() {
    for seed in rkv_testkit::seeds(800, 3) {
        println!("seed {seed}");
        let mut world = match seed % 3 {
            0 => World::new(seed, &NODES, 3),
            kind => World::with_machine(seed, &NODES, 3, kind == 1),
        }
        .with_bad_disks();
        let mut rng = rkv_testkit::Rng(seed);
        world.pace = 4;
        world.run(3_000 * MS);
        for name in NODES {
            NODES
                .iter()
                .for_each(|name| world.corrupt_keys(name, metadata_and_logs()));
            world.scrub();
            world.await_repair();
            world.crash(name);
            let mut entries = world.records(name, &logs());
            entries.retain(|(key, _)| key[29] >= 4);
            if let Some((key, _)) = entries.iter().rev().nth(rng.below(4) as usize) {
                world.corrupt_keys(name, key.clone()..after(key));
                world.scrub();
            }
            world.start(name);
            world.run(rng.below(10) * MS);
            world.crash(name);
            world.start(name);
            world.await_repair();
        }
        world.finish();
    }
}
