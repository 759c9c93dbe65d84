//! Requests and replies of many megabytes.

use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];
const MIB: usize = 1 << 20;

fn value(bytes: usize) -> String {
    "x".repeat(bytes)
}

#[test]
fn slow_reply_is_sent_once_and_delays_no_small_request() {
    let (mut world, [leader, follower, _]) = World::idle(1, UNLIMITED);
    let set = format!("set big {}", value(5 * MIB));
    assert_eq!(world.call(leader, &set), "+OK");
    world.stall_bulk(leader, follower);
    let large = world.submit(follower, "get big");
    for count in 1..=15 {
        let small = world.submit(follower, "incr n");
        assert_eq!(world.reply(small, 100), format!(":{count}"));
        world.run(1_000 * MS);
    }
    assert_eq!(world.reply(large, 0), "pending");
    world.resume_links();
    assert!(world.reply(large, 100).len() > 5 * MIB);
    assert_eq!(world.large_messages(), 1);
}

#[test]
fn slow_request_is_sent_once_and_outlives_the_timeout() {
    let (mut world, [leader, follower, _]) = World::idle(2, UNLIMITED);
    world.stall_bulk(follower, leader);
    let large = world.submit(follower, &format!("append big {}", value(5 * MIB)));
    assert_eq!(world.reply(large, 15_000), "pending");
    world.resume_links();
    assert_eq!(world.reply(large, 1_000), format!(":{}", 5 * MIB));
    assert_eq!(world.large_messages(), 1);
}

#[test]
fn lost_request_or_reply_is_sent_again_and_executed_once() {
    for loses_request in [true, false] {
        let (mut world, [leader, follower, _]) = World::idle(3, UNLIMITED);
        let old = value(5 * MIB);
        assert_eq!(world.call(leader, &format!("set big {old}")), "+OK");
        match loses_request {
            true => world.stall_bulk(follower, leader),
            false => world.stall_bulk(leader, follower),
        }
        let ask = world.submit(follower, &format!("getset big y{old}"));
        world.run(500 * MS);
        world.reset_links();
        assert!(world.reply(ask, 2_000) == format!("${} {old}", old.len()));
    }
}

#[test]
fn large_reply_leaves_the_session_once_it_has_arrived() {
    let (mut world, nodes) = World::idle(4, UNLIMITED);
    let set = format!("set big {}", value(2 * MIB));
    assert_eq!(world.call(nodes[0], &set), "+OK");
    assert!(world.call(nodes[1], "getdel big").len() > 2 * MIB);
    world.run(10_000 * MS);
    for node in nodes {
        assert!(world.stored_bytes(node) < MIB as u64, "{node}");
    }
}

#[test]
fn large_entry_is_applied_in_a_task_and_before_later_entries() {
    let (mut world, [leader, follower, _]) = World::idle(6, UNLIMITED);
    world.hanging.insert(leader.to_owned());
    let large = world.submit(leader, &format!("set big {}", value(3 * MIB)));
    assert_eq!(world.reply(large, 100), "pending");
    let small = world.submit(follower, "append big y");
    assert_eq!(world.reply(small, 3_000), "pending");
    world.hanging.clear();
    assert_eq!(world.reply(large, 200), "+OK");
    let length = format!(":{}", 3 * MIB + 1);
    assert_eq!(world.reply(small, 200), length);
    world.crash(leader);
    assert_eq!(world.call(follower, "strlen big"), length);
}

#[test]
fn crash_while_a_large_entry_is_stored_exposes_no_part_of_it() {
    const KEYS: [&str; 4] = ["w", "x", "y", "z"];
    // The first four megabytes are the entry's chunks, and the others its writes.
    for stored_mib in [1, 3, 5, 6] {
        let (mut world, [leader, follower, _]) = World::idle(8, UNLIMITED);
        world.set(&[("stale_reads", "true")]);
        let pairs = KEYS.map(|key| format!(" {key} {}", value(MIB)));
        let mset = world.submit(leader, &format!("mset{}", pairs.concat()));
        world.run_until_stored(follower, stored_mib * MIB);
        assert!(world.stored_bytes(follower) < (stored_mib as u64 + 2) << 20);
        world.crash(follower);
        world.isolate(follower);
        assert_eq!(world.reply(mset, 1_000), "+OK");
        world.start(follower);
        world.run(100 * MS);
        let is_stored = |world: &mut World, key| {
            let read = world.submit(follower, &format!("get|stale {key}"));
            world.reply(read, 100).len() > MIB
        };
        assert_eq!(KEYS.map(|key| is_stored(&mut world, key)), [false; 4]);
        world.reset_links();
        world.run(10_000 * MS);
        world.isolate(follower);
        assert_eq!(KEYS.map(|key| is_stored(&mut world, key)), [true; 4]);
        let leftover = world
            .stored_bytes(follower)
            .abs_diff(world.stored_bytes(leader));
        assert!(leftover < MIB as u64 / 2, "{stored_mib}: {leftover} bytes");
    }
}

#[test]
fn slow_snapshot_does_not_keep_the_log_beyond_its_limit() {
    let (mut world, [leader, follower, _]) = World::idle(9, UNLIMITED);
    world.limit_logs(leader, MIB);
    let overwrite = |world: &mut World| {
        for _ in 0..20 {
            let set = format!("set big {}", value(MIB / 2));
            assert_eq!(world.call(leader, &set), "+OK");
            world.run(200 * MS);
        }
    };
    world.crash(follower);
    overwrite(&mut world);
    world.stall_bulk(leader, follower);
    world.start(follower);
    world.run(2_000 * MS);
    assert!(world.is_holding_large_message());
    overwrite(&mut world);
    let stored = world.stored_bytes(leader);
    assert!(stored < 4 << 20, "{stored} bytes");
    world.resume_links();
    world.run(10_000 * MS);
    let commit = |name| world.groups(name).glances().next().unwrap().status.commit;
    assert_eq!(commit(follower), commit(leader));
}

#[test]
fn sequential_client_does_not_grow_the_log_beyond_its_limit() {
    // The applied writes are too large to wait for the next entry, or it comes too late.
    for (bytes, pause_ms) in [(16 << 10, 2), (1 << 10, 10)] {
        let (mut world, nodes) = World::idle(9, UNLIMITED);
        let limit = 16 * bytes;
        for node in nodes {
            world.limit_logs(node, limit);
        }
        let set = format!("set key {}", value(bytes));
        for _ in 0..50 {
            assert_eq!(world.call(nodes[0], &set), "+OK");
            world.run(pause_ms * MS);
            let used = nodes.map(|node| world.groups(node).figures().log_bytes);
            assert!(used.iter().all(|it| *it <= limit), "{bytes}: {used:?}");
        }
    }
}

#[test]
fn slow_write_causes_an_election_only_if_it_is_small() {
    for (values, is_elected) in [(0, true), (4, false)] {
        let (mut world, [leader, ..]) = World::idle(7, UNLIMITED);
        let term = |world: &World| world.groups(leader).glances().next().unwrap().status.term;
        let before = term(&world);
        world.delay_disks(4_000 * MS);
        let pairs = (0..values).map(|key| format!(" {key} {}", value(6 * MIB)));
        let mset = format!("mset small 1{}", pairs.collect::<String>());
        assert_eq!(world.call(leader, &mset), "+OK");
        assert_eq!(term(&world) > before, is_elected);
    }
}

#[test]
fn older_release_gets_no_probes_and_no_announcements() {
    let (mut world, [leader, follower, _]) = World::idle(5, UNLIMITED);
    world.run_as_older_release(follower);
    let set = format!("set big {}", value(MIB));
    assert_eq!(world.call(follower, &set), "+OK");
    assert!(world.call(follower, "get big").len() > MIB);

    let (mut world, [old_leader, follower, _]) = World::idle(5, UNLIMITED);
    assert_eq!(old_leader, leader);
    world.run_as_older_release(leader);
    world.stall_bulk(follower, leader);
    let ask = world.submit(follower, &set);
    world.run(3_000 * MS);
    world.resume_links();
    assert_eq!(world.reply(ask, 1_000), "+OK");

    let huge = format!("mset{}", format!(" big {}", value(8 * MIB)).repeat(9));
    let error = world.call(follower, &huge);
    assert!(error.ends_with("upgrade that node"), "{error}");
}
