//! Forced recovery of groups that lose their majority during a split or a merge.

use crate::world::{MS, World};

const KEYS: usize = 12;

/// Returns a cluster with keys in both halves of the slots.
fn cluster(seed: u64, row: &[&str], is_split: bool) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed, row, row.len());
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
