//! Replicas whose tasks hang, and the pauses that splits and merges cause.

use crate::world::{MS, World};

const NODES: [&str; 3] = ["a", "b", "c"];

/// Returns the node that leads the only group, with its term.
fn leader(world: &World) -> (&'static str, u64) {
    let leads = |node: &'static str| {
        let status = world.groups(node).glances().next()?.status;
        status.is_leader.then_some((node, status.term))
    };
    NODES.into_iter().find_map(leads).expect("a leader")
}

fn is_serving(world: &mut World) -> bool {
    let before = world.clients.done;
    world.run(1_000 * MS);
    world.clients.done > before + 20
}

#[test]
fn slow_task_on_the_leader_causes_no_election() {
    for is_one in [true, false] {
        let mut world = World::with_machine(1, &NODES, 3, is_one);
        world.pace = 4;
        world.run(5_000 * MS);
        let before = leader(&world);
        world.hanging.insert(before.0.to_owned());
        world.run(5_000 * MS);
        assert!(!is_serving(&mut world));
        world.hanging.clear();
        assert!(is_serving(&mut world));
        assert_eq!(leader(&world), before);
        world.finish();
    }
}

#[test]
fn leader_whose_task_hangs_hands_over_and_catches_up_later() {
    for is_one in [true, false] {
        let mut world = World::with_machine(2, &NODES, 3, is_one);
        world.pace = 4;
        world.run(5_000 * MS);
        let (stalled, _) = leader(&world);
        world.hanging.insert(stalled.to_owned());
        world.run(20_000 * MS);
        assert_ne!(leader(&world).0, stalled);
        assert!(is_serving(&mut world));
        world.hanging.clear();
        world.finish();
    }
}

#[test]
fn splits_and_merges_pause_writes_for_less_than_an_election_timeout() {
    for seed in 0..20 {
        let (mut world, _) = World::idle(seed, [1 << 40; 3]);
        for shards in [2, 1] {
            world.set(&[("shards", &shards.to_string())]);
            let mut rounds = 0..1_000;
            while world.shards() != (shards, shards) {
                assert!(rounds.next().is_some(), "seed {seed}: {:?}", world.shards());
                // These keys are in the lower and in the upper half of the slots.
                for line in ["set bar 1", "set b 1", "set foo 1", "set a 1"] {
                    world.slow_work_us = 0;
                    let request = world.submit("a", line);
                    world.reply(request, 900);
                    // A slow worker delays a write whether or not its shard changes.
                    assert_eq!(
                        world.reply(request, world.slow_work_us.div_ceil(MS)),
                        "+OK",
                        "seed {seed}, {shards} shards"
                    );
                    world.run(20 * MS);
                }
            }
        }
    }
}

#[test]
fn state_of_a_merged_shard_is_sent_once_over_a_slow_link() {
    let (mut world, _) = World::idle(3, [1 << 40; 3]);
    // These keys are in the lower and in the upper half of the slots.
    assert_eq!(world.call("a", "mset bar 1 b 1 foo 1 a 1"), "+OK");
    world.set(&[("shards", "2")]);
    world.run(30_000 * MS);
    assert_eq!(world.shards(), (2, 2));
    let value = "x".repeat(1 << 20);
    assert_eq!(world.call("a", &format!("set a {value}")), "+OK");
    world.run(1_000 * MS);
    let before = world.large_messages();
    for (from, to) in NODES.into_iter().flat_map(|a| NODES.map(|b| (a, b))) {
        world.stall_bulk(from, to);
    }
    world.set(&[("shards", "1")]);
    let has_begun = (0..3_000).any(|_| {
        world.run(10 * MS);
        world.is_holding_large_message()
    });
    assert!(has_begun);
    world.run(900 * MS);
    world.resume_links();
    world.run(5_000 * MS);
    assert_eq!(world.shards(), (1, 1));
    assert!(world.large_messages() <= before + 1);
    assert_eq!(world.call("b", "strlen a"), format!(":{}", value.len()));
}
