//! Forced recovery of groups that lose their majority during a split or a merge, or whose survivor
//! has missed one.

use rkv_groups::groups::LossReport;
use rkv_raft::ReplicaRole;
use rkv_ring::Slot;

use crate::world::{MS, World};

const KEYS: usize = 12;

/// Returns a cluster with keys in both halves of the slots.
fn cluster(seed: u64, row: &[&str], is_split: bool) -> World {
    cluster_of(seed, row, row.len(), is_split)
}

fn cluster_of(seed: u64, row: &[&str], nodes: usize, is_split: bool) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed, row, nodes);
    world.pause();
    for key in 0..KEYS {
        assert_eq!(world.call(row[0], &format!("set key{key} v")), "+OK");
    }
    world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
    if is_split {
        world.split_at(8_000);
    }
    world.run(5_000 * MS);
    world
}

fn reshard(world: &mut World) {
    match world.shards() {
        (1, 1) => world.split_at(8_000),
        _ => world.merge_first(),
    }
    assert_ne!(world.shards().0, world.shards().1);
}

fn assert_recovers(world: &mut World) {
    world.run(40_000 * MS);
    for key in 0..KEYS {
        assert_eq!(world.call("a", &format!("append key{key} w")), ":2");
    }
    assert_eq!(world.shards().0, world.shards().1);
    world.assert_keys(KEYS);
    let reports = world.loss_reports.lock().unwrap();
    let is_recovery = |report| matches!(report, &LossReport::RecoveredShard { .. });
    assert!(reports.iter().all(is_recovery), "{reports:?}");
}

fn is_reported_as_lost(world: &World, key: &str) -> bool {
    let Slot(slot) = Slot::of(key.as_bytes());
    world.loss_reports.lock().unwrap().iter().any(|report| {
        matches!(report, LossReport::EmptiedSlots { slots, .. } if (slots.0..slots.1).contains(&slot))
    })
}

/// A surviving leader also passes its log to the new store, which may become the recovery source.
#[test]
fn group_of_two_recovers_with_an_uncommitted_split_or_merge() {
    for seed in 0..6 {
        let row = [["a", "b"], ["b", "a"]][seed % 2];
        let lost = row[seed / 2 % 2];
        let mut world = cluster(seed as u64, &row, seed >= 4);
        world.cut_off(lost);
        reshard(&mut world);
        world.run(350 * MS);
        world.empty(lost);
        world.heal();
        assert_recovers(&mut world);
    }
}

#[test]
fn accepted_loss_recovers_each_step_of_a_split_or_merge() {
    let last_indexes = |world: &World| {
        let replicas = ["a", "b", "c"]
            .into_iter()
            .flat_map(|it| world.groups(it).glances());
        replicas.map(|it| it.status.last).sum::<u64>()
    };
    for seed in (0..36).step_by(7) {
        let mut nodes = ["a", "b", "c"];
        let mut world = cluster(seed, &nodes, seed % 2 == 1);
        let before = last_indexes(&world);
        reshard(&mut world);
        assert!((0..1_000).any(|_| {
            world.run(MS);
            last_indexes(&world) > before
        }));
        world.run((seed / 6).pow(2) * MS);
        nodes.rotate_left(seed as usize % 3);
        world.empty(nodes[1]);
        world.empty(nodes[2]);
        // A group that the recovered log creates has lost its majority too.
        for _ in 0..2 {
            world.run(15_000 * MS);
            world.accept_loss(nodes[0]);
        }
        assert_recovers(&mut world);
    }
}

/// Runs `missed` while node `a` is down, and then recovers from that node alone.
fn recover_from_stale_node(world: &mut World, missed: impl Fn(&mut World)) {
    world.crash("a");
    world.run(5_000 * MS);
    missed(world);
    world.run(8_000 * MS);
    assert_eq!(world.shards().0, world.shards().1);
    world.empty("b");
    world.empty("c");
    world.start("a");
    world.run(15_000 * MS);
    world.accept_loss("a");
}

/// Checks that every key is writable, and is either intact, or exported and reported. Returns the
/// number of exported keys.
fn assert_recovers_or_exports(world: &mut World) -> usize {
    world.run(40_000 * MS);
    let export = String::from_utf8(world.asides.lock().unwrap().clone()).unwrap();
    let mut exported = 0;
    for key in 0..KEYS {
        let reply = world.call("a", &format!("append key{key} w"));
        assert_eq!(
            is_reported_as_lost(world, &format!("key{key}")),
            reply != ":2"
        );
        if reply != ":2" {
            assert_eq!(reply, ":1");
            assert!(export.contains(&format!("key{key}\r\n")), "lost key{key}");
            exported += 1;
        }
    }
    world.assert_keys(KEYS);
    exported
}

#[test]
fn forced_recovery_is_reported_if_the_keyspace_has_or_had_several_shards() {
    for (is_split, has_missed_merge) in [(false, false), (true, false), (true, true)] {
        let mut world = cluster(0, &["a", "b", "c"], is_split);
        recover_from_stale_node(&mut world, |world| {
            if has_missed_merge {
                world.merge_first();
            }
        });
        world.run(40_000 * MS);
        let reports = world.loss_reports.lock().unwrap();
        let is_recovery = |report| matches!(report, &LossReport::RecoveredShard { .. });
        assert_eq!(reports.iter().any(is_recovery), is_split, "{reports:?}");
    }
}

#[test]
fn survivor_that_missed_splits_recovers_all_slots() {
    for seed in 0..4 {
        let mut world = cluster(seed, &["a", "b", "c"], false);
        world.set(&[("shards", "1..4")]);
        recover_from_stale_node(&mut world, |world| {
            for at in [12_000, 8_000, 4_000].into_iter().take(seed as usize + 1) {
                world.split_at(at);
                world.run(8_000 * MS);
            }
        });
        if seed == 3 {
            for _ in 0..8 {
                world.run(1_100 * MS);
                world.crash("a");
                world.start("a");
            }
        }
        assert_recovers(&mut world);
        assert!(world.asides.lock().unwrap().is_empty());
    }
}

#[test]
fn survivor_that_missed_a_merge_serves_all_slots_and_exports_the_absorbed_keys() {
    for seed in 0..3 {
        let mut world = cluster(seed, &["a", "b", "c"], true);
        recover_from_stale_node(&mut world, |world| {
            world.merge_first();
            world.run(8_000 * MS);
            assert_eq!(world.shards(), (1, 1));
            if seed > 0 {
                world.split_at([4_000, 12_000][seed as usize - 1]);
            }
        });
        assert!((1..KEYS).contains(&assert_recovers_or_exports(&mut world)));
    }
}

#[test]
fn write_is_kept_after_the_ring_has_forgotten_a_merge() {
    let mut keys = (0..).map(|number| format!("later{number}"));
    let key = keys
        .find(|key| Slot::of(key.as_bytes()).0 >= 8_000)
        .unwrap();
    for (seed, merge_ms) in [150, 300, 8_000].into_iter().enumerate() {
        let mut world = cluster(seed as u64, &["a", "b", "c"], true);
        let image = world.image();
        world.merge_first();
        world.run(merge_ms * MS);
        world.crash("a");
        world.empty("b");
        world.empty("c");
        world.recover_ring_from(&image);
        world.start("a");
        world.run(15_000 * MS);
        let is_acknowledged = world.call("a", &format!("set {key} v")) == "+OK";
        world.accept_loss("a");
        world.run(40_000 * MS);
        let exists = world.call("a", &format!("del {key}")) == ":1";
        assert!(exists || !is_acknowledged, "lost after {merge_ms} ms");
        assert_recovers(&mut world);
    }
}

/// Nodes learn of a plan at random times, so a follower may apply the seal first.
#[test]
fn follower_with_an_older_ring_does_not_cancel_a_merge() {
    for seed in 0..120 {
        let mut world = cluster(seed, &["a", "b", "c"], true);
        // Varies the time until the next maintenance.
        world.run(seed % 40 * 25 * MS);
        world.merge_first();
        world.run(3_000 * MS);
        assert_eq!(world.shards(), (1, 1));
    }
}

#[test]
fn replica_that_missed_a_split_or_merge_catches_up_without_an_export() {
    for seed in 0..2 {
        let mut world = cluster(seed, &["a", "b", "c"], seed == 1);
        world.crash("a");
        world.run(5_000 * MS);
        reshard(&mut world);
        world.run(8_000 * MS);
        world.start("a");
        assert_recovers(&mut world);
        assert!(world.asides.lock().unwrap().is_empty());
        assert_eq!(world.groups("a").glances().count(), world.shards().0);
    }
}

/// Returns a cluster in which the only surviving voter has logged a split, and only `learner` has
/// applied it.
fn split_applied_by_learner(seed: u64, voters: &[&str], learner: &str) -> World {
    let mut world = cluster_of(seed, voters, voters.len() + 1, false);
    let last = |world: &World, name| world.groups(name).glances().next().unwrap().status.last;
    let mut voters = voters.to_vec();
    voters.sort_by_key(|it| world.raft(it).role != ReplicaRole::Leader);
    let (leader, survivor) = (voters[0], voters[1]);
    let before = last(&world, leader);
    voters[2..].iter().for_each(|it| world.stall(leader, it));
    reshard(&mut world);
    assert!((0..20_000).any(|_| {
        world.run(MS / 10);
        last(&world, survivor) > before
    }));
    world.stall(leader, survivor);
    world.takes_over(learner);
    world.run((1 + seed) * 200 * MS);
    for lost in voters.iter().filter(|it| **it != survivor) {
        world.empty(lost);
    }
    world.reset_links();
    world
}

#[test]
fn group_of_two_recovers_a_split_from_its_voter_and_not_from_a_learner() {
    for seed in 0..8 {
        assert_recovers(&mut split_applied_by_learner(seed, &["a", "b"], "c"));
    }
}

#[test]
fn voter_exports_the_half_of_a_split_that_a_more_recent_learner_lacks() {
    let exported = (0..4).map(|seed| {
        let mut world = split_applied_by_learner(seed, &["a", "b", "c"], "d");
        for node in ["a", "b", "c"].repeat(2) {
            world.run(5_000 * MS);
            world.accept_loss(node);
        }
        assert_recovers_or_exports(&mut world)
    });
    assert_ne!(exported.sum::<usize>(), 0);
}

#[test]
fn keys_from_before_a_split_do_not_hide_a_store_that_was_set_aside() {
    let mut world = cluster(0, &["a", "b", "c"], false);
    recover_from_stale_node(&mut world, reshard);
    world.set_awaits_rebuild("b", true);
    world.run(40_000 * MS);
    assert_eq!(world.leader_reports().len(), 1);
    world.set_awaits_rebuild("b", false);
    assert_recovers(&mut world);
}

#[test]
fn second_survivor_of_a_pending_split_exports_nothing() {
    for seed in 0..4 {
        let mut world = cluster(seed, &["a", "b", "c", "d"], false);
        world.cut_off("c");
        world.cut_off("d");
        reshard(&mut world);
        world.run(15_000 * MS);
        world.empty("c");
        world.empty("d");
        world.heal();
        assert_recovers(&mut world);
        assert!(world.asides.lock().unwrap().is_empty());
    }
}
