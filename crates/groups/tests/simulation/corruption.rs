//! Replicas whose state is corrupt.

use rkv_groups::machine::{MachineCall, answered};
use rkv_ring::Slot;

use crate::counters::MACHINE;
use crate::world::{MS, World};

pub(crate) const NODES: [&str; 3] = ["a", "b", "c"];
const ALL_SLOTS: std::ops::RangeInclusive<u16> = 0..=16_383;

/// Returns an idle cluster in which `n` is 1000, and its nodes with the leader first.
pub(crate) fn cluster(seed: u64) -> (World, [&'static str; 3]) {
    let mut world = World::new(seed, &NODES, 3).with_bad_disks();
    world.pause();
    assert_eq!(world.call("a", "set n 1000"), "+OK");
    // Long enough for the group to quiesce.
    world.run(8_000 * MS);
    let mut nodes = NODES;
    nodes.sort_by_key(|name| world.groups(name).led().count() == 0);
    (world, nodes)
}

fn has_lost_state(world: &World, name: &str) -> bool {
    world.groups(name).reports()[0].has_lost_state
}

/// Checks that every replica has the same state, in which `n` has this value.
pub(crate) fn assert_repaired(world: &mut World, n: u32) {
    world.await_repair();
    world.run(3_000 * MS);
    assert_eq!(world.call("a", "get n"), format!("$4 {n}"));
    let content = |name| {
        let groups = world.groups(name);
        groups.content(groups.reports()[0].group).unwrap()
    };
    assert!(NODES.iter().all(|name| content(name) == content("a")));
}

/// Increments `n`, or overwrites it if it cannot be read.
const CATCHES_ERROR: &str = "eval if(redis.pcall('get','n').err)then\t\
                             return(redis.call('set','n',1))end\treturn(redis.call('incr','n')) 0";

#[test]
fn leader_logs_nothing_that_it_computed_from_a_failed_read() {
    for (seed, command) in (0..).zip(["incr n", CATCHES_ERROR]) {
        let (mut world, [leader, ..]) = cluster(seed);
        world.fail_read(leader, 0);
        assert_eq!(world.call(leader, command), ":1001", "{command}");
        assert!(!has_lost_state(&world, leader));
        assert_repaired(&mut world, 1_001);
    }
}

#[test]
fn replica_applies_a_machine_command_again_after_a_failed_read() {
    for (seed, nodes) in (0..).zip([&NODES[..], &NODES[..1]]) {
        let mut world = World::with_machine(seed, nodes, nodes.len(), false).with_bad_disks();
        world.pause();
        let increment = || MachineCall::Write("n".into()).of(MACHINE, "key".into());
        world.answer(increment());
        world.run(8_000 * MS);
        // The leader's first read validates the command, and a follower's applies it.
        for name in nodes {
            let is_leader = world.groups(name).led().count() > 0;
            world.fail_read(name, u32::from(is_leader));
        }
        world.tell(increment());
        world.run(8_000 * MS);
        let applied = |name| {
            world.groups(name).reports()[0]
                .raft
                .as_ref()
                .unwrap()
                .applied_index
        };
        assert!(nodes.iter().all(|name| applied(name) == applied("a")));
        let read = MachineCall::Read("n".into()).of(MACHINE, "key".into());
        assert_eq!(answered(&world.answer(read)).unwrap(), "2");
    }
}

#[test]
fn leader_that_meets_corruption_passes_the_request_to_a_healthy_replica() {
    for (seed, (command, reply, n)) in (0..).zip([
        ("get n", "$4 1000", 1_000),
        ("incr n", ":1001", 1_001),
        ("setnx n 1", ":0", 1_000),
        ("keys n", "*1 $1 n", 1_000),
        (CATCHES_ERROR, ":1001", 1_001),
    ]) {
        let (mut world, [leader, ..]) = cluster(seed);
        world.corrupt(leader, ALL_SLOTS);
        assert_eq!(world.call(leader, command), reply, "{command}");
        assert_eq!(world.groups(leader).led().count(), 0);
        world.scrub();
        assert_repaired(&mut world, n);
    }
}

#[test]
fn group_survives_the_corruption_of_all_but_one_replica() {
    for healthy in 0..3 {
        let (mut world, nodes) = cluster(healthy as u64);
        for name in nodes.iter().filter(|name| **name != nodes[healthy]) {
            world.corrupt(name, ALL_SLOTS);
        }
        world.scrub();
        assert_eq!(world.call(nodes[0], "incr n"), ":1001");
        assert_repaired(&mut world, 1_001);
    }
}

#[test]
fn replica_without_state_passes_on_the_entries_that_only_it_has() {
    let (mut world, [leader, damaged, stale]) = cluster(1);
    world.crash(stale);
    assert_eq!(world.call(leader, "incr n"), ":1001");
    world.crash(leader);
    world.corrupt(damaged, ALL_SLOTS);
    world.scrub();
    world.run(500 * MS);
    world.crash(damaged);
    world.start(damaged);
    world.run(5_000 * MS);
    assert!(has_lost_state(&world, damaged), "the mark is durable");
    world.start(stale);
    assert_eq!(world.call(stale, "incr n"), ":1002");
    world.start(leader);
    assert_repaired(&mut world, 1_002);
}

#[test]
fn group_without_an_intact_state_is_unavailable() {
    let (mut world, nodes) = cluster(2);
    for name in nodes {
        world.corrupt(name, ALL_SLOTS);
    }
    world.scrub();
    world.run(20_000 * MS);
    assert_eq!(world.call("a", "get n"), "NoLeader");
    assert!(nodes.iter().all(|name| has_lost_state(&world, name)));
}

#[test]
fn loss_in_one_shard_leaves_the_others_alone() {
    let (mut world, [name, ..]) = cluster(3);
    world.set(&[("shards", "2..2")]);
    world.split_at(8_000);
    world.run(5_000 * MS);
    world.isolate(name);
    world.corrupt(name, 8_000..=8_010);
    world.scrub();
    let reports = world.groups(name).reports().into_iter();
    let lost = Vec::from_iter(reports.map(|it| (it.slots.0, it.has_lost_state)));
    assert_eq!(lost, [(0, false), (8_000, true)]);
}

#[test]
fn sole_replica_fails_only_the_affected_commands() {
    let mut world = World::new(4, &["a"], 1).with_bad_disks();
    world.pause();
    assert_eq!(world.call("a", "mset n 1000 other 1"), "+OK");
    world.run(1_000 * MS);
    let slot = Slot::of(b"n").0;
    world.corrupt("a", slot..=slot);
    for _ in 0..2 {
        for command in ["get n", "incr n", "keys *"] {
            let reply = world.call("a", command);
            assert!(
                reply.starts_with('-') && reply.contains("corrupt"),
                "{reply}"
            );
        }
        assert_eq!(world.call("a", "get other"), "$1 1");
        world.scrub();
    }
}

#[test]
fn group_does_not_start_empty_while_its_data_may_be_set_aside() {
    let (mut world, nodes) = cluster(5);
    nodes.iter().for_each(|name| world.crash(name));
    for name in nodes {
        world.empty(name);
        world.set_awaits_rebuild(name, name == "c");
    }
    world.run(20_000 * MS);
    assert_eq!(world.call("a", "get n"), "NoLeader");
    world.set_awaits_rebuild("c", false);
    world.run(10_000 * MS);
    assert_eq!(world.call("a", "get n"), "$-1");
}

#[test]
fn full_follower_deletes_its_stale_state_to_receive_a_snapshot() {
    const LIMIT: u64 = 5 << 20;
    let (mut world, nodes) = World::idle(6, [1 << 40, 1 << 40, LIMIT]);
    world.archive_logs(0);
    let write = |world: &mut World, fill: &str| {
        for key in 0..100 {
            let set = format!("set key{key} {}", fill.repeat(32 << 10));
            assert_eq!(world.call("a", &set), "+OK");
            world.run(100 * MS);
        }
    };
    write(&mut world, "x");
    world.crash("c");
    write(&mut world, "y");
    world.start("c");
    world.run(30_000 * MS);
    let content = |name| {
        let groups = world.groups(name);
        groups.content(groups.reports()[0].group).unwrap()
    };
    assert!(nodes.iter().all(|name| content(name) == content("a")));
    assert!(world.groups("c").rebuild_status().is_whole);
    assert!(world.stored_bytes("c") < LIMIT);
}

#[test]
fn increments_take_effect_once_under_corruption_crashes_and_resharding() {
    for seed in rkv_testkit::seeds(700, 4) {
        println!("seed {seed}");
        let mut world = match seed % 2 {
            0 => World::new(seed, &NODES, 3),
            _ => World::with_machine(seed, &NODES, 3, false),
        }
        .with_bad_disks();
        world.pace = 4;
        world.run(3_000 * MS);
        world.set(&[("shards", "1..8")]);
        for round in 0..6 {
            world.corrupt_any();
            world.reshard();
            world.run((seed + round) % 7 * 100 * MS);
            world.scrub();
            world.run((seed + round) % 5 * 3 * MS);
            let name = NODES[(seed + round) as usize % 3];
            world.crash(name);
            world.run(round * 300 * MS);
            world.start(name);
            world.await_repair();
        }
        world.finish();
    }
}

#[test]
fn forced_recovery_prefers_an_intact_state_to_a_longer_log() {
    let mut world = World::new(7, &["a", "b", "c", "d"], 4).with_bad_disks();
    world.pause();
    assert_eq!(world.call("a", "set n 1000"), "+OK");
    world.run(5_000 * MS);
    world.crash("b");
    assert_eq!(world.call("a", "incr n"), ":1001");
    for name in ["c", "d"] {
        world.crash(name);
    }
    world.corrupt("a", ALL_SLOTS);
    world.scrub();
    world.run(5_000 * MS);
    world.start("b");
    world.remove(&["c", "d"]);
    world.run(15_000 * MS);
    assert_eq!(world.call("b", "get n"), "$4 1000");
}
