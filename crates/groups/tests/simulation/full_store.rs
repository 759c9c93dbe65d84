//! Groups whose stores are full.

use crate::world::{MS, World};

const LIMIT: u64 = 1 << 20;
const VALUE_BYTES: usize = 8 << 10;

/// Writes values until one is rejected although the log had time to be compacted. Returns the
/// number of values and the error.
fn fill(world: &mut World, node: &str) -> (usize, String) {
    let value = "x".repeat(VALUE_BYTES);
    for count in 0..1_000 {
        let set = format!("set key{count} {value}");
        if world.call(node, &set) != "+OK" {
            world.run(3_000 * MS);
            let reply = world.call(node, &set);
            if reply != "+OK" {
                return (count, reply);
            }
        }
    }
    (1_000, "+OK".to_owned())
}

#[test]
fn full_group_rejects_new_data_and_serves_reads_and_deletes() {
    let (mut world, nodes @ [_, node, _]) = World::idle(1, [LIMIT; 3]);
    assert_eq!(world.call(node, "rpush q a b"), ":2");
    assert_eq!(world.call(node, "set short v"), "+OK");
    let (count, error) = fill(&mut world, node);
    assert!(error.starts_with("-OOM "), "{error}");
    assert!(count > 100, "{count}");
    for name in nodes {
        assert!(world.stored_bytes(name) < LIMIT + LIMIT / 8);
    }
    for command in [
        "incr n",
        "eval redis.call('del','key0')redis.call('set','n',1) 0",
    ] {
        assert!(world.call(node, command).starts_with("-OOM "), "{command}");
    }
    assert_eq!(world.call(node, "exists key0 n"), ":1");
    assert_eq!(world.call(node, "blpop q 1"), "*2 $1 q $1 a");
    assert_eq!(
        world.call(node, "eval return(redis.call('lpop','q')) 0"),
        "$1 b"
    );
    assert_eq!(world.call(node, "pexpire short 100"), ":1");
    world.run(3_000 * MS);
    assert_eq!(world.call(node, "dbsize"), format!(":{}", count + 1));
    assert_eq!(world.call(node, "del key0"), ":1");

    assert_eq!(world.call(node, "flushdb"), "+OK");
    world.run(3_000 * MS);
    assert!(fill(&mut world, node).0 > 100);
}

#[test]
fn full_group_elects_a_leader() {
    let (mut world, nodes) = World::idle(2, [LIMIT; 3]);
    fill(&mut world, nodes[0]);
    for name in nodes {
        world.crash(name);
    }
    world.start(nodes[1]);
    world.start(nodes[2]);
    assert_eq!(world.call(nodes[1], "del key0 key1"), ":2");
}

#[test]
fn one_full_replica_does_not_stop_writes_or_exceed_its_limit() {
    for seed in rkv_testkit::by_tier(3..4, 0..6) {
        for (position, full) in ["a", "b", "c"].into_iter().enumerate() {
            let mut limits = [1 << 40; 3];
            limits[position] = LIMIT;
            let (mut world, _) = World::idle(seed, limits);
            let filled = fill(&mut world, full);
            assert_eq!(filled, (1_000, "+OK".to_owned()), "seed {seed}, {full}");
            // Long enough for a snapshot to begin.
            for _ in 0..10 {
                let bytes = world.stored_bytes(full);
                assert!(bytes < LIMIT + LIMIT / 8, "seed {seed}, {full}: {bytes}");
                world.run(500 * MS);
            }
        }
    }
}

#[test]
fn full_follower_catches_up_once_the_data_fits() {
    let (mut world, _) = World::idle(3, [1 << 40, 1 << 40, LIMIT]);
    fill(&mut world, "a");
    assert_eq!(world.call("a", "flushdb"), "+OK");
    // This ends the transfer of the snapshot that does not fit.
    for name in ["a", "b"] {
        world.crash(name);
        world.start(name);
    }
    world.run(10_000 * MS);
    world.crash("a");
    assert_eq!(world.call("b", "set key 1"), "+OK");
}
