//! Nodes that restart on older copies of their stores.

use crate::world::{MS, World};

const NODES: [&str; 3] = ["a", "b", "c"];

fn seeds() -> std::ops::Range<u64> {
    0..rkv_testkit::by_tier(3, 12)
}

/// Returns a cluster with one key, and its nodes. The seed decides which of them leads.
fn cluster(seed: u64) -> (World, [&'static str; 3]) {
    let (world, mut nodes) = World::idle(seed, [1 << 40; 3]);
    nodes.rotate_left(seed as usize % 3);
    (world, nodes)
}

fn write(world: &mut World, node: &str, prefix: &str, keys: usize) {
    for key in 0..keys {
        assert_eq!(world.call(node, &format!("set {prefix}{key} v")), "+OK");
    }
    world.run(500 * MS);
}

fn exported(world: &World) -> String {
    String::from_utf8_lossy(&world.asides.lock().unwrap()).into_owned()
}

#[test]
fn replica_catches_up_and_completes_a_majority() {
    for seed in seeds() {
        let (mut world, [first, restored, third]) = cluster(seed);
        let image = world.image();
        write(&mut world, first, "old", 30);
        world.run(seed % 2 * 8_000 * MS);
        world.restart_on(&image, &[restored]);
        world.assert_keys(31);
        world.crash(third);
        write(&mut world, restored, "new", 1);
    }
}

#[test]
fn store_from_before_the_group_existed_catches_up() {
    for restored in NODES {
        let mut world = World::new(1, &NODES, 3);
        world.pause();
        let image = world.image();
        write(&mut world, "a", "old", 5);
        world.run(8_000 * MS);
        world.restart_on(&image, &[restored]);
        world.assert_keys(5);
        assert_eq!(exported(&world), "");
        for other in NODES.into_iter().filter(|node| *node != restored) {
            world.crash(other);
        }
        assert_ne!(world.call(restored, "set alone v"), "+OK");
    }
}

#[test]
fn replica_does_not_elect_a_peer_that_missed_the_same_writes() {
    for seed in seeds() {
        let (mut world, [witness, restored, lagging]) = cluster(seed);
        let image = world.image();
        world.crash(lagging);
        write(&mut world, witness, "old", 10);
        world.crash(restored);
        world.run(4_000 * MS);
        // The witness replies to hellos, but cannot be elected before it fails.
        world.delay_disk(witness, 60_000 * MS);
        world.restart_on(&image, &[restored]);
        world.start(lagging);
        world.run(1_400 * MS);
        world.crash(witness);
        world.run(5_000 * MS);
        assert_eq!(world.call(restored, "get old0"), "NoLeader");
        for node in [restored, lagging] {
            world.crash(node);
            world.start(node);
        }
        world.run(5_000 * MS);
        assert_eq!(world.call(restored, "get old0"), "NoLeader");
        if seed % 2 == 0 {
            world.start(witness);
            world.assert_keys(11);
        } else {
            world.remove(&[witness]);
            world.assert_keys(1);
        }
    }
}

#[test]
fn replica_of_an_abandoned_branch_is_exported_and_rebuilt() {
    for seed in seeds() {
        // The new branch is shorter, longer, or compacted.
        for (new_keys, key_bytes) in [(2, 1), (15, 1), (15, 8_000)] {
            let (mut world, [witness, restored, lagging]) = cluster(seed);
            let image = world.image();
            world.crash(lagging);
            write(&mut world, witness, "old", 10);
            world.crash(witness);
            world.archive_bytes = 0;
            world.restart_on(&image, &[restored]);
            world.start(lagging);
            write(&mut world, restored, &"n".repeat(key_bytes), new_keys);
            world.run(3_000 * MS);
            world.start(witness);
            // A crash interrupts the export or the rebuild.
            world.run((1 + seed % 4) * 800 * MS);
            world.crash(witness);
            world.start(witness);
            world.assert_keys(1 + new_keys);
            assert!(
                exported(&world).contains("old9"),
                "{seed} {new_keys} {key_bytes}"
            );
        }
    }
}

#[test]
fn cluster_continues_from_the_newest_of_its_copies() {
    for seed in seeds() {
        let (mut world, nodes) = cluster(seed);
        let images = nodes.map(|node| {
            let image = world.image();
            write(&mut world, node, node, 3);
            image
        });
        nodes.iter().for_each(|node| world.crash(node));
        for (node, image) in nodes.into_iter().zip(&images) {
            world.restart_on(image, &[node]);
            world.run(300 * MS);
        }
        world.assert_keys(7);
        assert_eq!(exported(&world), "");
    }
}

#[test]
fn node_with_an_earlier_boot_id_still_coordinates_writes() {
    let (mut world, [_, restored, _]) = cluster(0);
    assert_eq!(world.call(restored, "incr n"), ":1");
    world.repeat_first_boot(restored);
    assert_eq!(world.call(restored, "incr n"), ":2");
    assert_eq!(world.call(restored, "incr n"), ":3");
}
