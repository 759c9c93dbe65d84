//! Short simulations for the default tier. `main.rs` has the long ones.

#![allow(dead_code, reason = "the long simulations use the rest of the world")]

mod clients;
mod counters;
mod first_voters;
mod injected_bugs;
mod jobs;
mod resignation;
mod world;

use world::{MS, World};

#[test]
fn increments_take_effect_once_across_a_crash_of_the_leader() {
    let mut world = World::new(2, &["a", "b", "c"], 3);
    world.pace = 16;
    world.run(2_000 * MS);
    world.crash("a");
    let before = world.clients.done;
    world.run(3_000 * MS);
    assert!(world.clients.done > before, "{:?}", world.clients);
    world.finish();
}

#[test]
fn split_and_merge_keep_all_keys() {
    let (mut world, [node, ..]) = World::idle(3, [1 << 40; 3]);
    for key in 0..20 {
        assert_eq!(world.call(node, &format!("set key{key} v")), "+OK");
    }
    for shards in [2, 1] {
        world.set(&[("shards", &shards.to_string()), ("cooldown_s", "1")]);
        world.run(20_000 * MS);
        assert_eq!(world.shards(), (shards, shards));
        assert_eq!(world.call(node, "dbsize"), ":21");
    }
    world.assert_keys(21);
}

#[test]
fn wiped_replica_is_rebuilt_and_can_lead() {
    let (mut world, [leader, wiped, _]) = World::idle(4, [1 << 40; 3]);
    world.empty(wiped);
    world.run(12_000 * MS);
    world.elect(leader, wiped, u64::MAX);
    world.run(1_000 * MS);
    assert_eq!(world.groups(wiped).led().count(), 1);
    assert_eq!(world.call(wiped, "get ready"), "$1 1");
}
