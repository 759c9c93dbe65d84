//! The voters with which a new group starts.

use crate::world::{MS, World};

const ROW: [&str; 3] = ["a", "b", "c"];
const NODES: [&str; 4] = ["a", "b", "c", "d"];

/// Returns a cluster without a group, whose nodes know each other's stores.
fn cluster(seed: u64) -> World {
    let mut world = World::new(seed, &ROW, NODES.len());
    world.pause();
    world
}

fn replicas(world: &World) -> usize {
    let hosts = NODES.iter();
    hosts
        .filter(|node| !world.groups(node).reports().is_empty())
        .count()
}

#[test]
fn group_survives_any_crash_once_a_second_node_has_its_log() {
    for (seed, crashed) in (0..).zip(NODES) {
        let mut world = cluster(seed);
        world.resume();
        let is_replicated = (0..20_000).any(|_| {
            world.run(MS / 10);
            replicas(&world) >= 2
        });
        assert!(is_replicated, "{seed}");
        world.crash(crashed);
        world.pause();
        let client = if crashed == "a" { "b" } else { "a" };
        assert_eq!(world.call(client, "set key v"), "+OK", "{seed}");
    }
}

#[test]
fn group_serves_only_once_most_of_its_nodes_vote() {
    let mut world = cluster(1);
    world.crash("b");
    world.crash("c");
    world.run(3_000 * MS);
    for _restart in 0..2 {
        assert_eq!(world.call("a", "set key v"), "NoLeader");
        world.crash("a");
        world.start("a");
    }
    world.start("b");
    world.run(3_000 * MS);
    assert_eq!(world.call("a", "set key v"), "+OK");
}
