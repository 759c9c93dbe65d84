//! Snapshots under the bandwidth limit for transfers, and the sizes that plans are made from.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rkv_groups::{Event, TransferBudget};

use crate::world::{MS, World};

const KIB: usize = 1 << 10;
const BYTES_PER_MS: u64 = 100;

/// A limit of 100 kB/s without bursts.
#[derive(Default)]
struct Limit {
    free_at_ms: AtomicU64,
}

impl TransferBudget for Limit {
    fn is_limited(&self) -> bool {
        true
    }

    fn allows(&self, now_ms: u64) -> bool {
        now_ms >= self.free_at_ms.load(Relaxed)
    }

    fn spend(&self, now_ms: u64, bytes: usize) {
        let free_at_ms = self.free_at_ms.load(Relaxed).max(now_ms) + bytes as u64 / BYTES_PER_MS;
        self.free_at_ms.store(free_at_ms, Relaxed);
    }

    fn page_bytes(&self, max_bytes: usize) -> usize {
        max_bytes.min(25_000)
    }
}

/// Writes 2 MB, which take 20 s under the limit.
fn fill(world: &mut World, leader: &str) {
    for key in 0..40 {
        let set = format!("set key{key} {}", "x".repeat(50_000));
        assert_eq!(world.call(leader, &set), "+OK");
    }
}

/// Returns a cluster with 2 MB of data, whose leader keeps `log_bytes` of log and has the limit.
fn cluster(log_bytes: usize) -> (World, [&'static str; 3]) {
    let (mut world, nodes @ [leader, ..]) = World::idle(9, [1 << 40; 3]);
    world.limit_logs(leader, log_bytes);
    world.limit_transfers(leader, Arc::new(Limit::default()));
    fill(&mut world, leader);
    world.run(5_000 * MS);
    (world, nodes)
}

fn has_all_keys(world: &World, node: &str) -> bool {
    world.groups(node).keys() > 40
}

#[test]
fn snapshot_for_a_new_replica_keeps_to_the_limit() {
    let (mut world, [_, replaced, _]) = cluster(64 * KIB);
    world.empty(replaced);
    world.run(19_000 * MS);
    assert!(!has_all_keys(&world, replaced));
    world.run(8_000 * MS);
    assert!(has_all_keys(&world, replaced));
    assert_eq!(world.voters(), ["abc"]);
}

#[test]
fn snapshot_for_a_voter_is_exempt() {
    let (mut world, [leader, follower, _]) = cluster(64 * KIB);
    let before = world.snapshots();
    world.crash(follower);
    fill(&mut world, leader);
    world.run(3_000 * MS);
    let commit_index = world.raft(leader).commit_index;
    world.start(follower);
    world.run(3_000 * MS);
    assert!(world.snapshots() > before);
    assert!(world.raft(follower).applied_index >= commit_index);
}

#[test]
fn snapshot_completes_although_writes_outpace_the_limit() {
    let (mut world, [leader, replaced, _]) = cluster(512 * KIB);
    world.empty(replaced);
    let set = format!("set key0 {}", "y".repeat(50_000));
    for _ in 0..60 {
        assert_eq!(world.call(leader, &set), "+OK");
        world.run(200 * MS);
    }
    assert!(has_all_keys(&world, replaced));
    assert_eq!(world.voters(), ["abc"]);
}

#[test]
fn leader_reports_a_follower_whose_snapshots_repeat_until_it_catches_up() {
    let (mut world, [leader, follower, _]) = cluster(64 * KIB);
    let reported = |world: &World| world.groups(leader).repeated_snapshots();
    world.crash(follower);
    fill(&mut world, leader);
    world.run(3_000 * MS);
    let before = world.snapshots();
    world.start(follower);
    let set = format!("set key0 {}", "y".repeat(50_000));
    assert!((0..1_500).any(|_| {
        world.delay_disk(follower, 900 * MS);
        assert_eq!(world.call(leader, &set), "+OK");
        world.run(10 * MS);
        !reported(&world).is_empty()
    }));
    assert!(world.snapshots() >= before + 2);
    assert_eq!(reported(&world), [("strong".to_owned(), follower.into())]);
    world.run(20_000 * MS);
    assert_eq!(reported(&world), []);
}

#[test]
fn leader_reports_the_size_of_its_shard_while_changes_are_staged() {
    let (mut world, [leader, ..]) = cluster(64 * KIB);
    let bytes = |world: &World| world.leader_reports().remove(0).led.unwrap().bytes;
    assert_eq!(bytes(&world), None);
    world.broadcast(|| Event::MeasureShards(true));
    world.run(100 * MS);
    assert!((2_000_000..2_010_000).contains(&bytes(&world).unwrap()));
    assert_eq!(world.call(leader, "del key0 key1"), ":2");
    world.run(3_000 * MS);
    assert!((1_900_000..1_910_000).contains(&bytes(&world).unwrap()));
    world.broadcast(|| Event::MeasureShards(false));
    assert_eq!(bytes(&world), None);
}
