//! The contents, retention and bounds of the change log. `rkv-sim --changes` adds random faults.

use rkv_changes::mirror::{self, Mirror, Source};
use rkv_changes::{Error, KeyFilter, Position, Status};
use rkv_groups::Event;

use crate::sites::{CONSUMER, Site, sites, wait};
use crate::world::MS;

fn latest(site: &Site) -> Position {
    wait(site.reader().latest()).unwrap()
}

fn status(site: &Site) -> Status {
    wait(site.reader().status()).unwrap()
}

/// Returns all changes after `position`, with the length of long values, and advances it.
fn changes(site: &Site, position: &mut Position) -> Result<Vec<String>, Error> {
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
