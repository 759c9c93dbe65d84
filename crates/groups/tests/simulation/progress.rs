//! Voters that are up, but slow or without progress.

use crate::world::{MS, World};

#[test]
fn new_group_acknowledges_no_write_before_a_slow_third_node_votes() {
    for delay_ms in [1_000, 5_000] {
        let mut world = World::new(1, &["a", "b", "c"], 3);
        let listed = |world: &World, name| world.groups(name).glances().count() > 0;
        while !["a", "b", "c"].iter().any(|name| listed(&world, *name)) {
            world.run(MS / 10);
        }
        let slow = if listed(&world, "c") { "b" } else { "c" };
        // It replies to heartbeats, but its snapshot is delayed.
        ["a", "b", "c"]
            .iter()
            .for_each(|from| world.stall_bulk(from, slow));
        world.run(delay_ms * MS);
        assert!(world.clients.done == 0 || world.voters() == ["abc"]);
        world.resume_links();
        world.run(1_000 * MS);
        assert!(world.clients.done > 0 && world.voters() == ["abc"]);
    }
}

#[test]
fn new_group_is_replicated_while_a_node_that_never_reported_its_store_is_down() {
    let mut world = World::new(1, &["a", "b", "c"], 3);
    world.isolate("c");
    world.crash("c");
    for name in ["a", "b"] {
        world.crash(name);
        world.start(name);
    }
    world.run(5_000 * MS);
    assert!(world.clients.done > 0);
    assert_eq!(world.voters(), ["ab"]);
    world.resume_links();
    world.start("c");
    world.run(3_000 * MS);
    assert_eq!(world.voters(), ["abc"]);
}

#[test]
fn new_group_whose_first_replica_is_wiped_continues_from_the_second() {
    let nodes = ["a", "b", "c"];
    let mut world = World::new(1, &nodes, 3);
    let mut next_replica = |except: &str| {
        let found = (0..50_000).find_map(|_| {
            world.run(MS / 10);
            let mut others = nodes.into_iter().filter(|it| *it != except);
            others.find(|it| !world.groups(it).reports().is_empty())
        });
        found.unwrap()
    };
    let voter = next_replica("");
    next_replica(voter);
    world.empty(voter);
    world.pause();
    assert_eq!(world.voters(), ["abc"]);
    assert_eq!(world.call(voter, "set key v"), "+OK");
}

#[test]
fn voter_that_stores_nothing_is_reported_and_not_relied_on() {
    let (mut world, [leader, stalled, other]) = World::idle(1, [1 << 40; 3]);
    let led = |world: &World| world.leader_reports().remove(0).led.unwrap();
    world.delay_disk(stalled, 15_000 * MS);
    assert_eq!(world.call(leader, "incr n"), ":1");
    world.run(2_000 * MS);
    assert_eq!(led(&world).needs, [leader.into(), other.into()].into());
    world.run(9_000 * MS);
    assert_eq!(led(&world).lagging, [stalled.into()].into());
    assert!(world.raft(stalled).is_stalled && !world.raft(leader).is_stalled);
    world.run(5_000 * MS);
    assert!(led(&world).needs.is_empty() && led(&world).lagging.is_empty());
    assert!(!world.raft(stalled).is_stalled);
}

#[test]
fn voter_that_lacks_few_large_entries_is_not_relied_on() {
    let (mut world, [leader, slow, other]) = World::idle(1, [1 << 40; 3]);
    let led = |world: &World| world.leader_reports().remove(0).led.unwrap();
    world.crash(slow);
    for key in 0..10 {
        let set = format!("set key{key} {}", "x".repeat(400_000));
        assert_eq!(world.call(leader, &set), "+OK");
    }
    world.run(1_000 * MS);
    world.stall_bulk(leader, slow);
    world.start(slow);
    for _ in 0..20 {
        world.run(100 * MS);
        assert_eq!(led(&world).needs, [leader.into(), other.into()].into());
        assert_eq!(led(&world).behind, [slow.into()].into());
    }
    world.resume_links();
    world.run(1_000 * MS);
    assert!(led(&world).needs.is_empty() && led(&world).behind.is_empty());
}

#[test]
fn leader_that_commits_nothing_is_reported() {
    let (mut world, [leader, followers @ ..]) = World::idle(1, [1 << 40; 3]);
    followers
        .iter()
        .for_each(|name| world.delay_disk(name, 8_000 * MS));
    world.submit(leader, "incr n");
    world.run(7_000 * MS);
    assert!(world.raft(leader).is_stalled);
    world.run(2_000 * MS);
    assert!(!world.raft(leader).is_stalled);
}
