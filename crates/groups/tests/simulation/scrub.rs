//! Compares the replicas of a Redis keyspace for a scrub.

use rkv_groups::ShardScrubState::{self, Blocked, Compared, OldFormat, Running};
use rkv_types::Format;

use crate::world::{MS, World};

const FAST: u64 = 1 << 30;
const EQUAL: ShardScrubState = Compared { divergence: None };

/// Returns three idle nodes, the leader first, with more elements than one window has.
fn with_data(seed: u64) -> (World, [&'static str; 3]) {
    let (mut world, nodes) = World::idle(seed, [1 << 30; 3]);
    let fields = String::from_iter((0..1_500).map(|number| format!(" field{number} 1")));
    assert_eq!(world.call("a", &format!("hset hash{fields}")), ":1500");
    assert_eq!(world.call("a", "set string 1 ex 9000"), "+OK");
    world.run(3_000 * MS);
    (world, nodes)
}

fn divergence(states: &[ShardScrubState]) -> &str {
    match states {
        [Compared { divergence }] => divergence.as_deref().unwrap_or_default(),
        _ => panic!("{states:?}"),
    }
}

#[test]
fn equal_replicas_are_compared_at_the_rate_and_only_during_a_scrub() {
    let (mut world, [leader, ..]) = with_data(1);
    let (states, fast) = world.run_scrub(1, FAST);
    assert_eq!(states, [EQUAL]);
    let (states, slow) = world.run_scrub(2, 64 << 10);
    assert_eq!(states, [EQUAL]);
    assert!(fast < 2_000 * MS && slow > 10_000 * MS, "{fast} {slow}");

    world.call("a", "set string 2");
    let last_index = world.raft(leader).last_index;
    world.run(60_000 * MS);
    assert_eq!(world.raft(leader).last_index, last_index);
}

#[test]
fn replica_that_differs_from_the_majority_is_named_and_rebuilt() {
    // A key on the leader, and an element on a follower.
    for (position, text, value) in [(0, "string", Some("x")), (1, "field1499", None)] {
        let (mut world, nodes) = with_data(2);
        let (damaged, snapshots) = (nodes[position], world.snapshots());
        world.tamper(damaged, text, value);
        let (states, _) = world.run_scrub(1, FAST);
        let expected = format!(
            "keyspace strong, shard 0-16383, have diverged: the state on {damaged} differs"
        );
        assert!(divergence(&states[..1]).contains(&expected), "{states:?}");
        assert!(!world.divergences().is_empty());

        world.run(30_000 * MS);
        assert_eq!(world.snapshots(), snapshots + 1);
        assert_eq!(world.divergences(), [""; 0]);
        assert_eq!(world.run_scrub(2, FAST).0, [EQUAL]);
        assert_eq!(world.call(damaged, "incr string"), ":2");
    }
}

#[test]
fn no_replica_is_rebuilt_without_a_majority() {
    let (mut world, [_, first, second]) = with_data(3);
    let snapshots = world.snapshots();
    world.tamper(first, "string", Some("x"));
    world.tamper(second, "string", Some("y"));
    let (states, _) = world.run_scrub(1, FAST);
    assert!(divergence(&states).contains("a, b, c"), "{states:?}");
    world.run(30_000 * MS);
    assert_eq!(world.snapshots(), snapshots);
    assert_eq!(world.divergences().len(), 3);
}

#[test]
fn new_leader_continues_the_comparison() {
    let (mut world, [leader, follower, _]) = with_data(4);
    world.poll_scrub(1, 64 << 10);
    world.run(4_000 * MS);
    assert!(matches!(
        world.poll_scrub(1, 64 << 10)[..],
        [Running { percent: 1.. }]
    ));
    world.elect(leader, follower, world.raft(leader).term);
    world.run(500 * MS);
    let states = world.poll_scrub(1, 64 << 10);
    assert!(matches!(
        states[..],
        [Running { percent: 1.. }, Running { percent: 1.. }]
    ));
    assert_eq!(world.run_scrub(1, 64 << 10).0, [EQUAL, EQUAL]);
}

#[test]
fn nothing_is_logged_unless_all_members_support_it() {
    let (mut world, [leader, follower, _]) = with_data(5);
    world.run_as_older_release(follower);
    let last_index = world.raft(leader).last_index;
    let reason = format!("keyspace strong, shard 0-16383: {follower} runs an older version");
    assert_eq!(world.run_scrub(1, FAST).0, [Blocked { reason }]);
    world.run(20_000 * MS);
    assert_eq!(world.raft(leader).last_index, last_index);

    let (mut world, [leader, ..]) = World::idle_in(Format::V1, 6, [1 << 30; 3]);
    let last_index = world.raft(leader).last_index;
    assert_eq!(world.run_scrub(1, FAST).0, [OldFormat]);
    assert_eq!(world.raft(leader).last_index, last_index);
}

#[test]
fn silent_replica_is_named_and_the_comparison_continues_later() {
    let (mut world, [_, follower, _]) = with_data(7);
    world.hanging.insert(follower.to_owned());
    let reason =
        format!("keyspace strong, shard 0-16383: the replica on {follower} sends no digest");
    assert_eq!(world.run_scrub(1, FAST).0, [Blocked { reason }]);
    world.hanging.clear();
    world.run(40_000 * MS);
    assert_eq!(world.run_scrub(1, FAST).0, [EQUAL]);
}

#[test]
fn scrub_covers_state_machines() {
    let mut world = World::with_machine(8, &["a", "b", "c"], 3, false);
    world.set_format(Format::V2);
    world.run(4_000 * MS);
    assert_eq!(world.run_scrub(1, FAST).0, [EQUAL]);
}

#[test]
fn faults_splits_and_merges_cause_no_false_divergence() {
    for seed in rkv_testkit::seeds(10, 1) {
        let mut world = World::new(seed, &["a", "b", "c"], 4);
        world.set_format(Format::V2);
        world.set(&[("shards", "1..4")]);
        (world.has_jobs, world.pace) = (true, 10);
        world.run(3_000 * MS);
        assert_eq!(world.run_scrub(1, FAST).0, [EQUAL], "seed {seed}");
        for id in 2..=9 {
            match id % 2 {
                0 => world.reshard(),
                _ => world.inject_fault(),
            }
            for _ in 0..8 {
                world.poll_scrub(id, FAST);
                world.run(200 * MS);
                assert_eq!(world.divergences(), [""; 0], "seed {seed}");
            }
        }
    }
}
