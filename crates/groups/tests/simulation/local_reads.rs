//! Reads through a leader's published handle.

use rkv_groups::{Event, Request};
use rkv_raft::Fault;
use rkv_types::EventClasses;

use crate::world::{MS, World};

const ALL: [&str; 3] = ["a", "b", "c"];

#[test]
fn local_read_needs_a_current_lease() {
    let (mut world, [leader, follower, _]) = World::idle(1, [1 << 40; 3]);
    assert_eq!(world.call(leader, "get ready"), "$1 1");
    assert!(!world.serves_locally(leader, "get ready", 0));
    world.set(&[("lease_ms", "400")]);
    world.run(1_000 * MS);
    assert_eq!(world.call(leader, "get ready"), "$1 1");
    assert!(world.serves_locally(leader, "get ready", 0));
    assert!(!world.serves_locally(follower, "get ready", 0));
    assert!(!world.serves_locally(leader, "get ready", 400));
}

#[test]
fn sole_voter_serves_only_plain_reads_locally() {
    let mut world = World::new(1, &["a"], 1);
    world.pause();
    assert_eq!(world.call("a", "set k v px 50"), "+OK");
    for command in ["get k", "dbsize", "eval_ro return(redis.call('get','k')) 0"] {
        assert!(world.serves_locally("a", command, 0), "{command}");
    }
    for command in ["del k", "watch k", "eval_ro while(true)do(type)(1)end 0"] {
        assert!(!world.serves_locally("a", command, 0), "{command}");
    }
    assert!(
        !world.serves_locally("a", "get k", 60),
        "the expiry must be logged"
    );
}

/// Checks that the read of `scenario` gives the `wrong` reply with the fault, and only then.
fn assert_needed(
    fault: Fault,
    row: &[&str],
    wrong: &str,
    scenario: fn(&mut World) -> Option<String>,
) {
    for fault in [Fault::None, fault] {
        let reply = scenario(&mut World::for_reads(row, fault));
        let is_wrong = reply.as_deref() == Some(wrong);
        assert_eq!(is_wrong, fault != Fault::None, "{fault:?}: {reply:?}");
    }
}

fn run_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let is_done = (0..30_000).any(|_| {
        world.run(MS);
        is_done(world)
    });
    assert!(is_done);
}

/// Writes through a node, and waits until the stores have the write.
fn write(world: &mut World, node: &str, command: &str) {
    assert_eq!(world.call(node, command), "+OK");
    world.run(100 * MS);
}

fn take_lease(world: &mut World) {
    world.set(&[("lease_ms", "400")]);
    world.run(1_000 * MS);
    world.call("a", "get k");
}

fn elect_b(world: &mut World) {
    world.elect("b", "b", u64::MAX);
    run_until(world, |it| it.groups("b").led().count() == 1);
}

#[test]
fn handle_is_published_before_the_reply_to_a_write() {
    assert_needed(Fault::HandleKeptAfterWrite, &["a"], "$3 old", |world| {
        let ask = world.submit("a", "set k new");
        // Only the overlay will have the write.
        world.delay_disk("a", 1_000 * MS);
        assert_eq!(world.reply(ask, 100), "+OK");
        Some(world.read_locally("a", "get k").unwrap())
    });
}

#[test]
fn read_does_not_mix_its_handle_with_later_writes() {
    assert_needed(Fault::HandleMissesWrites, &["a"], ":1 :2", |world| {
        let read = world.acquire("a", "dbsize; exists k n").unwrap();
        let unaffected = world.acquire("a", "get k").unwrap();
        write(world, "a", "set other 1");
        write(world, "a", "set n 1");
        assert_eq!(world.finish_read(unaffected).unwrap(), "$3 old");
        world.finish_read(read)
    });
}

#[test]
fn vote_revokes_the_handle() {
    assert_needed(Fault::HandleKeptAfterLeadership, &ALL, ":1 :2", |world| {
        take_lease(world);
        let read = world.acquire("a", "dbsize; exists k n").unwrap();
        elect_b(world);
        write(world, "b", "set n 1");
        write(world, "b", "set n 2");
        world.finish_read(read)
    });
}

#[test]
fn transfer_revokes_the_handle() {
    assert_needed(Fault::HandleKeptAfterLeadership, &ALL, ":1 :2", |world| {
        take_lease(world);
        let read = world.acquire("a", "dbsize; exists k n").unwrap();
        world.elect("a", "b", u64::MAX);
        run_until(world, |it| it.groups("b").led().count() == 1);
        write(world, "b", "set n 1");
        write(world, "b", "set n 2");
        world.finish_read(read)
    });
}

#[test]
fn snapshot_finds_the_handle_revoked() {
    assert_needed(Fault::HandleKeptAfterLeadership, &ALL, ":1 :0", |world| {
        take_lease(world);
        let read = world.acquire("a", "dbsize; exists k").unwrap();
        world.cut_off("a");
        world.archive_logs(0);
        elect_b(world);
        let snapshots = world.snapshots();
        for _ in 0..20 {
            write(world, "b", &format!("set n {}", "v".repeat(32 << 10)));
        }
        world.run(5_000 * MS);
        let stored = world.stored_bytes("a");
        world.heal();
        run_until(world, |it| {
            it.snapshots() > snapshots && it.stored_bytes("a") > stored
        });
        world.run(100 * MS);
        // A new leadership would revoke the faulty handle too.
        world.cut_off("a");
        world.run(5_000 * MS);
        world.finish_read(read)
    });
}

#[test]
fn new_voters_end_the_authority_of_a_sole_voter() {
    assert_needed(
        Fault::HandleKeptAfterMemberChange,
        &["a"],
        "$3 old",
        |world| {
            world.choose(&ALL);
            run_until(world, |it| it.voters() == ["abc"]);
            world.run(100 * MS);
            world.cut_off("a");
            elect_b(world);
            write(world, "b", "set k new");
            world.read_locally("a", "get k")
        },
    );
}

#[test]
fn leader_has_no_handle_while_followers_are_ahead() {
    assert_needed(Fault::HandleKeptBehindCommit, &ALL, "$3 old", |world| {
        world.hanging.insert("a".to_owned());
        // A large entry is decoded in a task.
        world.submit("a", &format!("mset k new large {}", "v".repeat(3 << 20)));
        world.run(1_000 * MS);
        let stale = world.enqueue("b", Request::of_stale_get("k".into()).into());
        world.flush("b");
        assert_eq!(world.reply(stale, 100), "$3 new");
        world.read_locally("a", "get k")
    });
}

#[test]
fn split_revokes_the_handle() {
    assert_needed(Fault::HandleKeptAfterSplit, &["a"], ":1 :2", |world| {
        world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
        world.run(1_000 * MS);
        world.call("a", "get k");
        let read = world.acquire("a", "dbsize; exists k {k}n").unwrap();
        world.split_at(1);
        run_until(world, |it| it.shards() == (2, 2));
        write(world, "a", "set {k}n 1");
        world.finish_read(read)
    });
}

#[test]
fn merge_revokes_the_handle_of_the_sealed_shard() {
    assert_needed(Fault::HandleKeptAfterSeal, &["a"], "$3 old", |world| {
        world.set(&[("shards", "1..2"), ("cooldown_s", "3600")]);
        world.spread_over(["a", "b", "a", "b"]);
        world.split_at(4_096);
        run_until(world, |it| it.voters() == ["a", "b"]);
        world.run(3_000 * MS);
        let mut nodes = ["a", "b"];
        nodes.sort_by_key(|it| world.groups(it).reports()[0].slots);
        let [left, right] = nodes;
        world.merge_first();
        run_until(world, |it| it.groups(left).reports()[0].slots.1 > 4_096);
        // The sealed shard does not learn that it has been absorbed.
        world.stall(left, right);
        world.blind.insert(right.to_owned());
        run_until(world, |it| it.shards() == (1, 1));
        write(world, left, "set k new");
        world.read_locally(right, "get k")
    });
}

#[test]
fn flush_revokes_the_handle() {
    assert_needed(Fault::HandleKeptAfterFlush, &["a"], ":1 :0", |world| {
        let read = world.acquire("a", "dbsize; exists k").unwrap();
        write(world, "a", "flushdb");
        world.run(5_000 * MS);
        world.finish_read(read)
    });
}

#[test]
fn closing_the_groups_revokes_the_handle() {
    assert_needed(Fault::HandleKeptAfterClose, &["a"], ":1 :2", |world| {
        let read = world.acquire("a", "dbsize; exists k n").unwrap();
        world.crash("a");
        world.start("a");
        write(world, "a", "set n 1");
        world.finish_read(read)
    });
}

#[test]
fn miss_goes_to_the_driver_once_it_must_publish_an_event() {
    assert_needed(Fault::HandleKeptAfterSettings, &["a"], "$-1", |world| {
        world.broadcast(|| Event::NotifyOf(EventClasses::parse(b"Em").unwrap()));
        world.read_locally("a", "get missing")
    });
}

#[test]
fn state_that_awaits_repair_is_not_read() {
    assert_needed(Fault::HandleKeptAfterFailedRead, &ALL, ":1", |world| {
        take_lease(world);
        let [count, get] = ["dbsize", "get k"].map(|it| world.acquire("a", it).unwrap());
        world.corrupt("a", 0..=16_383);
        assert_eq!(world.finish_read(get), None);
        world.finish_read(count)
    });
}

#[test]
fn read_needs_a_round_that_started_after_it() {
    assert_needed(Fault::EarlierRoundShared, &ALL, "$3 old", |world| {
        assert_eq!(world.read_locally("a", "get k").unwrap(), "$3 old");
        world.cut_off("a");
        elect_b(world);
        write(world, "b", "set k new");
        world.read_locally("a", "get k")
    });
}

#[test]
fn concurrent_reads_are_served_and_counted_without_a_lease() {
    let mut world = World::for_reads(&ALL, Fault::None);
    let reads = Vec::from_iter((0..200).map(|_| world.acquire("a", "get k").unwrap()));
    // Two round trips confirm all of them.
    world.run(12 * MS);
    world.cut_off("a");
    for read in reads {
        assert_eq!(world.finish_read(read).unwrap(), "$3 old");
    }
    world.heal();
    run_until(&mut world, |it| {
        let report = it.leader_reports().remove(0);
        report.memory.hits == 200 && report.led.unwrap().hot_keys.len() == 1
    });
}

#[test]
fn leader_publishes_only_while_it_is_read() {
    let mut world = World::for_reads(&["a"], Fault::None);
    (0..200).for_each(|_| drop(world.call("a", "incr n")));
    assert_eq!(world.read_locally("a", "get n"), None);
    assert_eq!(world.call("a", "get n"), "$3 200");
    assert_eq!(world.read_locally("a", "get n").unwrap(), "$3 200");
}

#[test]
fn cached_blocks_of_a_sorted_set_follow_writes() {
    let mut world = World::for_reads(&["a"], Fault::None);
    let members = String::from_iter((0..1_000).map(|it| format!(" {it} m{it}")));
    world.call("a", &format!("zadd z{members}"));
    for added in 0..5 {
        let rank = world.read_locally("a", "zrank z m600").unwrap();
        assert_eq!(rank, format!(":{}", 600 + added));
        // This read has the cache during every other write.
        let other = (added % 2 == 0).then(|| world.acquire("a", "get k").unwrap());
        world.call("a", &format!("zadd z 1 new{added}"));
        if let Some(other) = other {
            world.finish_read(other).unwrap();
        }
    }
}

#[test]
fn pipeline_shares_the_budgets_of_a_turn() {
    let mut world = World::for_reads(&["a"], Fault::None);
    for (key, first) in [("{s}a", 0), ("{s}b", 500)] {
        let members = String::from_iter((first..first + 1_000).map(|it| format!(" m{it}")));
        world.call("a", &format!("sadd {key}{members}"));
    }
    let pipeline = |count: usize| vec!["sintercard 2 {s}a {s}b"; count].join("; ");
    let replies = world.read_locally("a", &pipeline(8));
    assert_eq!(replies, Some([":500"; 8].join(" ")));
    assert_eq!(world.read_locally("a", &pipeline(32)), None);
}
