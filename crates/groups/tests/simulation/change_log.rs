//! The contents, retention and bounds of the change log. `rkv-sim --changes` adds random faults.

use rkv_changes::mirror::{self, Mirror, Source};
use rkv_changes::protocol::{Op, Output, Read, ShardReply, ShardRequest, decode, encode};
use rkv_changes::{Endpoint, Error, KeyFilter, Position, Status};
use rkv_groups::{Event, Request, endpoint_result};

use crate::sites::{CONSUMER, NODE, Site, sites, wait};
use crate::world::{MS, World};

pub(super) fn latest(site: &Site) -> Position {
    wait(site.reader().latest()).unwrap()
}

fn status(site: &Site) -> Status {
    wait(site.reader().status()).unwrap()
}

/// Returns all changes after `position`, with the length of long values, and advances it.
pub(super) fn changes(site: &Site, position: &mut Position) -> Result<Vec<String>, Error> {
    let (mut reader, filter, mut all) = (site.reader(), KeyFilter::Prefix("".into()), Vec::new());
    loop {
        let page = wait(reader.read_changes(*position, &filter, 0))?;
        all.extend(page.items.iter().map(|change| {
            let value = match &change.value {
                Some(value) if value.len() > 20 => format!("=[{}]", value.len()),
                Some(value) => format!("={}", value.escape_ascii()),
                None => String::new(),
            };
            format!(
                "{} {}{value}",
                change.kind.name(),
                change.key.escape_ascii()
            )
        }));
        *position = page.through;
        if !page.has_more {
            return Ok(all);
        }
    }
}

#[test]
fn each_kind_of_write_is_reported_once_and_maintenance_is_not() {
    let [site] = sites(1, [None]);
    let fields = Vec::from_iter((0..1_500).map(|it| format!("f{it} v"))).join(" ");
    let mut position = latest(&site);
    for (line, expected) in [
        ("set a 1", &["put a=1"][..]),
        ("set a 2 nx", &[]),
        ("pexpire a 100", &["put a=1", "expire a"]),
        (&format!("hset h {fields}"), &["put h"]),
        ("hset h f1 w", &["put h"]),
        ("hpexpire h 100 fields 1 f2", &["put h", "put h"]),
        ("del h missing", &["delete h"]),
        (
            "eval redis.call('incr','n')redis.call('incr','n') 0",
            &["put n=2"],
        ),
        (
            "eval redis.call('xadd','x','*','f','v')redis.call('del','x') 0",
            &["delete x"],
        ),
        (
            "eval redis.call('del','n')redis.call('flushdb')redis.call('set','z',1) 0",
            &["flush ", "put z=1"],
        ),
        (
            &format!("set big {}", "x".repeat(3 << 20)),
            &["put big=[3145728]"],
        ),
    ] {
        site.write(line);
        site.run(2_000);
        assert_eq!(
            changes(&site, &mut position).unwrap(),
            expected,
            "{line:.60}"
        );
    }
    site.write("del z");
    site.with(|it| {
        it.world.set(&[
            ("maxmemory", "1048576"),
            ("maxmemory_policy", "allkeys-lru"),
        ])
    });
    site.run(3_000);
    assert_eq!(
        changes(&site, &mut position).unwrap(),
        ["delete z", "evict big"]
    );
}

#[test]
fn records_stay_until_they_are_acknowledged_and_older_than_the_retention() {
    let [site] = sites(2, [Some(&[8_000])]);
    site.with(|it| it.world.set(&[("change_retention_s", "10")]));
    let start = latest(&site);
    wait(site.reader().acknowledge(CONSUMER, start)).unwrap();
    site.write("set a 1");
    site.run(20_000);
    assert!((20_000..21_000).contains(&status(&site).consumers[0].lag_ms));
    let mut position = start;
    assert_eq!(changes(&site, &mut position).unwrap(), ["put a=1"]);

    site.write("set b 2");
    wait(site.reader().acknowledge(CONSUMER, latest(&site))).unwrap();
    site.run(5_000);
    let oldest = status(&site).oldest;
    assert_eq!(
        changes(&site, &mut { start }),
        Err(Error::Compacted { oldest })
    );
    assert_eq!(changes(&site, &mut position).unwrap(), ["put b=2"]);

    site.run(60_000);
    let status = status(&site);
    assert_eq!(
        (
            status.retained_bytes,
            status.dropped_ago_ms,
            status.consumers[0].lag_ms
        ),
        (0, None, 0)
    );
    assert_eq!(
        changes(&site, &mut position),
        Ok(vec![]),
        "a quiet watch stays valid"
    );
}

#[test]
fn dead_consumer_cannot_exceed_the_bound() {
    let ([site], max_bytes) = (sites(3, [None]), 50_000);
    site.with(|it| {
        it.world.broadcast(|| Event::ChangeLogSpace {
            max_bytes,
            is_low: false,
        })
    });
    wait(site.reader().acknowledge(CONSUMER, latest(&site))).unwrap();
    let value = "x".repeat(1_000);
    for _ in 0..300 {
        site.write(&format!("set a {value}"));
        assert!(status(&site).retained_bytes < max_bytes + 1_200);
    }
    site.run(1_000);
    let mut after = status(&site);
    assert!(
        after.consumers[0].has_gap && after.dropped_ago_ms.is_some(),
        "{after:?}"
    );
    assert!(changes(&site, &mut after.oldest).unwrap().len() >= 40);

    site.with(|it| {
        it.world.broadcast(|| Event::ChangeLogSpace {
            max_bytes,
            is_low: true,
        })
    });
    site.run(2_000);
    assert!(status(&site).retained_bytes <= max_bytes / 16);
}

#[test]
fn snapshots_carry_the_log_to_new_replicas() {
    let [site] = sites(4, [None]);
    let mut position = latest(&site);
    for number in 0..200 {
        site.write(&format!("set a {number:01000}"));
    }
    for node in ["a", "b", "c"] {
        site.with(|it| it.world.empty(node));
        site.run(15_000);
    }
    assert_eq!(
        changes(&site, &mut position).unwrap(),
        ["put a=[1000]"; 200]
    );
}

#[test]
fn forced_recovery_starts_a_new_timeline() {
    let [site] = sites(5, [Some(&[8_000])]);
    // It stands for a position whose changes the survivor lacks.
    let mut lost = latest(&site);
    lost.ms += 3_600_000;
    site.with(|it| {
        it.world.empty("a");
        it.world.empty("c");
        it.world.run(5_000 * MS);
        it.world.accept_loss("b");
    });
    site.run(10_000);
    let Err(Error::Compacted { mut oldest }) = changes(&site, &mut lost) else {
        panic!("a position of the lost timeline is accepted");
    };
    site.write("set a 1");
    assert_eq!(changes(&site, &mut oldest).unwrap(), ["put a=1"]);
}

#[test]
fn consumers_cannot_copy_an_unfinished_restore() {
    let ([site], start) = (sites(6, [None]), Position::at_ms(1));
    let mut restore = wait(Mirror::begin(&site.keyspace, &Source::default(), start)).unwrap();
    wait(restore.end_base(&site.keyspace, start)).unwrap();
    let mut position = latest(&site);
    assert!(wait(mirror::describe(&site.keyspace)).is_err());
    assert!(wait(site.reader().scan("".into())).is_err());
    wait(restore.finish(&site.keyspace)).unwrap();
    assert!(matches!(
        changes(&site, &mut position),
        Err(Error::Compacted { .. })
    ));
    assert!(wait(mirror::describe(&site.keyspace)).is_ok());
}

/// Writes 100 records, which exceed the leader's cache, and returns the position after them.
fn write_records(site: &Site) -> Position {
    for number in 0..100 {
        site.write(&format!("set a {number:02000}"));
    }
    latest(site)
}

#[test]
fn trim_during_a_read_yields_all_records_or_a_higher_floor() {
    for is_overtaken in [false, true] {
        let [site] = sites(7, [None]);
        let [first, second, _] = [(); 3].map(|()| write_records(&site));
        let after = first.with_timeline(0);
        let request = ShardRequest {
            close_ms: 0,
            max_age_ms: u64::MAX,
            op: Op::Read(Read {
                after,
                until: Position::at_ms(u64::MAX),
                filter: None,
                max_bytes: 1 << 20,
                wait_ms: 0,
            }),
        };
        let request = Request::to_endpoint(Endpoint::Log, 0, encode(&request));
        let read = site.with(|it| {
            it.world.pause_tasks(true);
            let read = it.world.enqueue(NODE, request.into());
            it.world.flush(NODE);
            read
        });
        site.run(50);
        let released = if is_overtaken { second } else { first };
        wait(site.reader().acknowledge(CONSUMER, released)).unwrap();
        site.run(1_200);
        assert_eq!(status(&site).oldest, released);
        let reply = site.with(|it| {
            assert_eq!(it.world.result(read), None);
            it.world.pause_tasks(false);
            it.world.run(1_000 * MS);
            endpoint_result(it.world.result(read).unwrap().clone()).unwrap()
        });
        match decode::<ShardReply>(&reply).unwrap().unwrap() {
            (view, Output::None) => assert!(is_overtaken && view.floor > after),
            (_, Output::Page { records, .. }) => assert_eq!(records.len(), 200),
            other => panic!("{other:?}"),
        }
        assert_eq!(changes(&site, &mut { second }).unwrap().len(), 100);
    }
}

#[test]
fn trim_frees_the_store_of_a_full_follower() {
    const LIMIT: u64 = 1 << 20;
    let (mut world, [leader, ..]) = World::idle(8, [1 << 40, 1 << 40, LIMIT]);
    assert_ne!(leader, "c");
    world.set_change_log(CONSUMER, false);
    let site = Site::new(world, NODE);
    let mut position = latest(&site);
    for _ in 0..8 {
        write_records(&site);
    }
    site.run(3_000);
    let stored_bytes = || site.with(|it| it.world.stored_bytes("c"));
    assert!(
        (LIMIT * 3 / 4..LIMIT * 9 / 8).contains(&stored_bytes()),
        "{}",
        stored_bytes()
    );
    assert_eq!(changes(&site, &mut position).unwrap().len(), 800);

    wait(site.reader().acknowledge(CONSUMER, position)).unwrap();
    site.run(30_000);
    assert_eq!(status(&site).retained_bytes, 0);
    assert!(stored_bytes() < LIMIT / 2, "{}", stored_bytes());
    site.with(|it| {
        it.world.assert_keys(2);
        it.world.crash("a");
    });
    site.write("set b 1");
    assert_eq!(changes(&site, &mut position).unwrap(), ["put b=1"]);
}

#[test]
fn damaged_log_of_a_sole_replica_fails_its_readers_and_restarts() {
    const CHANGES_SLOT: u16 = u16::MAX - 1;
    for is_scrubbed in [false, true] {
        let mut world = World::new(9, &["a"], 1).with_bad_disks();
        world.pause();
        assert_eq!(world.call("a", "set a 1"), "+OK");
        world.set_change_log(CONSUMER, false);
        let site = Site::new(world, "a");
        let (start, end) = (latest(&site), write_records(&site));
        site.with(|it| {
            it.world.corrupt("a", CHANGES_SLOT..=CHANGES_SLOT);
            if is_scrubbed {
                it.world.scrub();
            }
        });
        let result = changes(&site, &mut { start });
        assert!(
            matches!(&result, Err(Error::Failed(text)) if text.contains("corrupt")),
            "{result:?}"
        );
        site.run(3_000);
        assert_eq!(
            changes(&site, &mut { start }),
            Err(Error::Compacted { oldest: end })
        );
        site.write("set b 1");
        assert_eq!(changes(&site, &mut { end }).unwrap(), ["put b=1"]);
    }
}
