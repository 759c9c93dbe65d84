//! `maxmemory`: the policies, large keys, and the accounting across faults, splits and merges.

use std::collections::BTreeSet;

use rkv_groups::{MemoryStatus, OUT_OF_MEMORY};
use rkv_ring::slot::SLOTS;
use rkv_testkit::{Rng, seeds};
use rkv_types::store::key_layout::slot_of;

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];
const LIMIT: u64 = 64 << 10;
/// The usage of an empty shard.
const BASE_BYTES: u64 = 256;

fn limited(seed: u64, policy: &str) -> (World, [&'static str; 3]) {
    let (mut world, nodes) = World::idle(seed, UNLIMITED);
    let limit = LIMIT.to_string();
    configure(
        &mut world,
        &[("maxmemory", &limit), ("maxmemory_policy", policy)],
    );
    (world, nodes)
}

/// Changes the keyspace's properties, and waits until the ring has reached all nodes.
fn configure(world: &mut World, settings: &[(&str, &str)]) {
    world.set(settings);
    world.run(400 * MS);
}

fn value(bytes: usize) -> String {
    "v".repeat(bytes)
}

fn used_bytes(world: &World) -> u64 {
    let reports = world.leader_reports().into_iter();
    reports.map(|report| report.memory.used_bytes).sum()
}

fn names(prefix: &str, numbers: std::ops::Range<u64>) -> String {
    numbers.map(|at| format!(" {prefix}{at}")).collect()
}

fn count(world: &mut World, node: &str, line: &str) -> u64 {
    let reply = world.call(node, line);
    reply[1..].parse().unwrap_or_else(|_| panic!("{reply}"))
}

/// Checks that each leader's count is exactly the size of its stored entries.
fn assert_exact(world: &World) {
    for node in ["a", "b", "c"] {
        let reports = world.groups(node).reports().into_iter();
        for report in reports.filter(|report| report.led.is_some()) {
            let (_, entries) = world.groups(node).content(report.group).unwrap();
            let data = entries.iter().filter(|(key, _)| slot_of(key).0 < SLOTS);
            let bytes: usize = data.map(|(key, value)| key.len() + value.len()).sum();
            assert_eq!(report.memory.used_bytes, BASE_BYTES + bytes as u64);
        }
    }
}

#[test]
fn each_policy_evicts_the_keys_that_it_names() {
    // The number of keys that remain of 20 without a TTL, 20 that are in use and 20 that expire late.
    for (policy, expected) in [
        ("allkeys-lru", [0..=2, 20..=20, 0..=2]),
        ("allkeys-lfu", [0..=2, 20..=20, 0..=2]),
        ("allkeys-random", [0..=12, 0..=12, 0..=12]),
        ("volatile-lru", [20..=20, 20..=20, 0..=2]),
        ("volatile-lfu", [20..=20, 20..=20, 0..=2]),
        ("volatile-random", [20..=20, 0..=12, 0..=12]),
        ("volatile-ttl", [20..=20, 0..=2, 20..=20]),
    ] {
        let (mut world, [leader, node, _]) = limited(1, policy);
        for at in 0..20 {
            for (name, ttl) in [("plain", ""), ("used", " ex 1000"), ("late", " ex 9000")] {
                world.call(node, &format!("set {name}{at} {}{ttl}", value(400)));
            }
        }
        for at in 0..320 {
            if at % 10 == 0 {
                world.run(100 * MS);
                world.call(node, &format!("touch{}", names("used", 0..20)));
            }
            let line = format!("set new{at} {} ex 2000", value(400));
            assert_eq!(world.call(node, &line), "+OK", "{policy}");
            assert!(used_bytes(&world) <= LIMIT + 1_000, "{policy}");
        }
        assert!(used_bytes(&world) >= LIMIT * 97 / 100, "{policy}");
        for (name, expected) in ["plain", "used", "late"].into_iter().zip(expected) {
            let left = count(&mut world, node, &format!("exists{}", names(name, 0..20)));
            assert!(expected.contains(&left), "{policy}: {left} of {name}");
        }
        let evicted = world.groups(leader).figures().evicted_keys;
        assert_eq!(count(&mut world, node, "dbsize") + evicted, 1 + 60 + 320);
        assert_exact(&world);
    }
}

#[test]
fn commands_that_add_data_fail_when_nothing_can_be_evicted() {
    let oom = format!("-{OUT_OF_MEMORY}");
    for policy in ["noeviction", "volatile-lru"] {
        let (mut world, [leader, node, _]) = limited(1, policy);
        let large = format!("set large {}", value(LIMIT as usize));
        assert_eq!(world.call(node, &large), "+OK");
        assert_eq!(world.call(node, "set a 1"), oom);
        assert_eq!(world.call(node, "get ready"), "$1 1");
        let script = "eval return(redis.pcall('set','a',1)) 0";
        assert_eq!(world.call(node, script), oom);
        assert_eq!(world.call(node, "eval #!lua\nreturn(1) 0"), oom);
        let script = "eval redis.call('del','ready')return(redis.call('incr','b')) 0";
        assert_eq!(world.call(node, script), ":1");
        world.crash(leader);
        assert_eq!(world.call(node, "exists large"), ":1");
        world.run(100 * MS);
        assert_eq!(world.call(node, "set a 1"), oom, "under a new leader");
        assert_eq!(world.call(node, "del large"), ":1");
        assert_eq!(world.call(node, "set a 1"), "+OK");
        world.call(node, &large);
        configure(&mut world, &[("maxmemory", "0")]);
        assert_eq!(world.call(node, "set a 2"), "+OK");
    }
}

#[test]
fn large_victim_takes_no_other_keys_along() {
    let (mut world, [leader, node, _]) = limited(1, "allkeys-lru");
    world.call(node, &format!("sadd large{}", names("member", 0..1_500)));
    world.run(200 * MS);
    world.call(node, "del ready");
    for at in 0..100 {
        world.call(node, &format!("set small{at} {}", value(400)));
    }
    assert_eq!(world.call(node, "exists large"), ":0");
    assert_eq!(world.call(node, "dbsize"), ":100");
    assert_eq!(world.groups(leader).figures().evicted_keys, 1);
    world.run(1_000 * MS);
    assert_exact(&world);
}

#[test]
fn new_leader_does_not_count_a_deleted_collection() {
    let (mut world, [leader, node, _]) = World::idle(1, UNLIMITED);
    world.call(node, &format!("sadd large{}", names("member", 0..8_000)));
    world.call(node, "del large");
    world.crash(leader);
    let limit = LIMIT.to_string();
    world.set(&[("maxmemory", &limit), ("maxmemory_policy", "allkeys-lru")]);
    assert_eq!(world.call(node, "set a 1"), "+OK");
    world.run(100 * MS);
    assert!(world.stored_bytes(node) > 2 * LIMIT, "nothing is swept yet");
    assert_eq!(world.call(node, "dbsize"), ":2");
    assert!(used_bytes(&world) < 1_000);
}

#[test]
fn lowered_limit_evicts_while_writes_continue() {
    let (mut world, [_, node, _]) = World::idle(1, UNLIMITED);
    let pairs = (0..4_000).map(|at| format!(" key{at} {}", value(100)));
    world.call(node, &format!("mset{}", String::from_iter(pairs)));
    let limit = LIMIT.to_string();
    world.set(&[("maxmemory", &limit), ("maxmemory_policy", "allkeys-lfu")]);
    for at in 0..40 {
        let ask = world.submit(node, &format!("set key{} 1", at * 100));
        assert_eq!(world.reply(ask, 100), "+OK");
    }
    world.run(500 * MS);
    let ask = world.enqueue(node, MemoryStatus::request().into());
    world.flush(node);
    world.reply(ask, 100);
    let replies = world.result(ask).unwrap().as_ref().unwrap();
    let status = MemoryStatus::decode(replies).unwrap()[0];
    assert!((LIMIT * 97 / 100..=LIMIT).contains(&status.used_bytes));
    assert!(!status.is_busy && !status.is_out_of_memory);
    assert_exact(&world);
}

#[test]
fn writes_wait_when_they_outrun_eviction() {
    let (mut world, [leader, ..]) = World::idle(1, UNLIMITED);
    let pairs = (0..6_000).map(|at| format!(" key{at} v"));
    world.call(leader, &format!("mset{}", String::from_iter(pairs)));
    world.set(&[("maxmemory", "160000"), ("maxmemory_policy", "allkeys-lru")]);
    world.run(500 * MS);
    // Each is larger than the 512 small keys that one step evicts.
    let set = |at| format!("set large{at} {}", value(25_000));
    let asks = Vec::from_iter((0..5).map(|at| world.submit(leader, &set(at))));
    assert!(used_bytes(&world) <= 168_000 + 25_100);
    for ask in asks {
        assert_eq!(world.reply(ask, 1_000), "+OK");
    }
}

#[test]
fn idle_time_and_frequency_follow_accesses() {
    let (mut world, [_, node, _]) = World::idle(1, UNLIMITED);
    world.call(node, "mset a 1 b 1 c 1");
    world.run(3_100 * MS);
    for line in ["exists a", "ttl a", "type a", "object encoding a", "get b"] {
        world.call(node, line);
    }
    let untouched = crate::clients::request(&["get", "a"]);
    for request in [untouched, crate::clients::request(&["touch", "c"])] {
        let request = rkv_groups::EncodedRequest::from(request);
        let ask = world.enqueue(node, request.without_touching(true));
        world.flush(node);
        world.reply(ask, 100);
    }
    let idle =
        ["a", "b", "c"].map(|key| count(&mut world, node, &format!("object idletime {key}")));
    assert_eq!(idle, [3, 0, 0]);
    assert!(world.call(node, "object freq a").contains("not selected"));
    configure(&mut world, &[("maxmemory_policy", "allkeys-lfu")]);
    assert!(
        world
            .call(node, "object idletime a")
            .contains("is selected")
    );
    world.call(node, &format!("touch{}", " b".repeat(1_000)));
    assert!((12..=28).contains(&count(&mut world, node, "object freq b")));
    world.call(node, "del b");
    world.call(node, "set b 1");
    assert!((4..=5).contains(&count(&mut world, node, "object freq b")));
}

/// Returns a random write to keys that all have a TTL afterwards.
fn volatile_write(rng: &mut Rng) -> String {
    let (key, ttl_ms) = (rng.below(400), *rng.pick(&[300, 5_000, 900_000]));
    let script = |calls: String| {
        let expire = format!("redis.call('pexpire',KEYS[1],{ttl_ms})");
        let members = names("member", key..key + 150);
        format!("eval {calls}{expire} 1 large{}{members}", key % 8)
    };
    match rng.below(20) {
        0 => script("redis.pcall('sadd',KEYS[1],unpack(ARGV))".to_owned()),
        1 => script("redis.pcall('rpush',KEYS[1],unpack(ARGV))".to_owned()),
        2 => format!("del large{}", key % 8),
        3 => format!("ltrim large{} 0 20", key % 8),
        4 => format!("del key{key}"),
        _ => format!(
            "set key{key} {} px {ttl_ms}",
            value(rng.below(1_500) as usize)
        ),
    }
}

#[test]
fn usage_is_bounded_and_only_volatile_keys_go_despite_faults() {
    for seed in seeds(0, 3) {
        let mut rng = Rng(seed);
        let policies = ["lru", "lfu", "random", "ttl"];
        let policy = format!("volatile-{}", policies[seed as usize % 4]);
        let (mut world, nodes) = limited(seed, &policy);
        world.set(&[("shards", "1..4")]);
        let (mut persistent, mut has_evicted) = (BTreeSet::new(), false);
        for round in 0..8 {
            let (crashed, node) = (nodes[round % 3], nodes[(round + 1) % 3]);
            for step in 0..60 {
                match (step, rng.below(4)) {
                    (10, _) => world.reshard(),
                    (20, 0 | 1) => world.crash(crashed),
                    (20, 2) => world.cut_off(crashed),
                    (50, _) => world.recover(),
                    _ => {}
                }
                let key = format!("kept{round}:{step}");
                if step % 10 == 0 && world.call(node, &format!("set {key} 1")) == "+OK" {
                    persistent.insert(key);
                }
                world.call(node, &volatile_write(&mut rng));
                for report in world.leader_reports() {
                    let share = LIMIT * u64::from(report.slots.1 - report.slots.0) / 16_384;
                    // A shard may exceed its share by the last write, or by keys that a split left.
                    let used = report.memory.used_bytes;
                    assert!(used <= share + 24_000, "seed {seed}: {used} of {share}");
                    has_evicted |= report.memory.evicted_keys > 0;
                }
            }
            world.run(3_000 * MS);
        }
        assert!(has_evicted, "seed {seed}");
        world.run(30_000 * MS);
        for key in persistent {
            assert_eq!(world.call("a", &format!("exists {key}")), ":1", "{seed}");
        }
        let keys = count(&mut world, "a", "dbsize");
        world.assert_keys(keys as usize);
        assert_exact(&world);
        for report in world.leader_reports() {
            let share = LIMIT * u64::from(report.slots.1 - report.slots.0) / 16_384;
            let has_no_candidates = report.led.unwrap().ending == 0;
            assert!(report.memory.used_bytes <= share || has_no_candidates);
        }
    }
}
