//! A node transfers its leaderships before it stops.

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];

#[test]
fn writes_do_not_wait_for_the_exit_of_a_resigned_leader_to_be_detected() {
    // After the longer pause the group is quiesced.
    for pause_ms in [0, 10_000] {
        let (mut world, [leader, first, second]) = World::idle(1, UNLIMITED);
        world.run(pause_ms * MS);
        world.resign(leader);
        world.run(100 * MS);
        assert!(world.groups(leader).has_resigned());
        world.isolate(leader);
        for (count, node) in (1..).zip([first, second]) {
            let ask = world.submit(node, "incr n");
            assert_eq!(world.reply(ask, 100), format!(":{count}"));
        }
    }
}

#[test]
fn leadership_skips_another_stopping_node() {
    for position in [1, 2] {
        let (mut world, nodes) = World::idle(2, UNLIMITED);
        for node in [nodes[position], nodes[0]] {
            world.resign(node);
            world.run(100 * MS);
        }
        assert_eq!(world.groups(nodes[3 - position]).led().count(), 1);
    }
}

#[test]
fn leader_without_a_successor_need_not_wait() {
    let (mut world, [leader, stopping, down]) = World::idle(3, UNLIMITED);
    world.crash(down);
    world.resign(stopping);
    world.run(1_000 * MS);
    assert!(!world.groups(leader).has_resigned());
    world.resign(leader);
    assert!(world.groups(leader).has_resigned());
    assert_eq!(world.call(leader, "incr n"), ":1");
}

#[test]
fn restarted_node_can_lead_again() {
    let (mut world, [leader, restarted, down]) = World::idle(4, UNLIMITED);
    world.resign(restarted);
    world.run(100 * MS);
    world.crash(restarted);
    world.start(restarted);
    world.crash(down);
    world.run(3_000 * MS);
    world.resign(leader);
    world.run(100 * MS);
    assert_eq!(world.groups(restarted).led().count(), 1);
}
