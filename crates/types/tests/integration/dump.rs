//! DUMP and RESTORE in every stored form.

use bytes::Bytes;
use rkv_rdb::{Item, payload};
use rkv_resp::Reply;
use rkv_types::{Format, Limits};

use crate::common::{Keyspace, words};

fn keyspace(limits: Limits) -> Keyspace {
    let mut keyspace = Keyspace::new(limits);
    keyspace.context.format = Format::V2;
    keyspace
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    keyspace.run(&[words(line)]).remove(0)
}

fn dump(keyspace: &mut Keyspace, key: &str) -> Bytes {
    match run(keyspace, &format!("dump {key}")) {
        Reply::Bulk(payload) => payload,
        other => panic!("expected a payload for {key}, got {other:?}"),
    }
}

fn restore(keyspace: &mut Keyspace, key: &str, payload: Bytes) -> Reply {
    let mut command = words(&format!("restore {key} 0 payload replace"));
    command[3] = payload;
    keyspace.run(&[command]).remove(0)
}

#[test]
fn every_type_is_restored_completely_over_any_other() {
    for count in [3, 700] {
        let (mut from, mut to) = (keyspace(Limits::default()), keyspace(Limits::default()));
        let expiry = from.context.now_ms + 5_000;
        for number in 1..=count {
            for line in [
                format!("append string {number:020}"),
                format!("rpush list {}", number % 7),
                format!("sadd set m{number}"),
                format!("zadd zset {number}.5 m{number}"),
                format!("hset hash f{number} {number}"),
                format!("xadd stream {number}-1 f{} {number}", number % 3),
            ] {
                run(&mut from, &line);
            }
        }
        for line in [
            &format!("hpexpireat hash {expiry} fields 2 f1 f3"),
            "xgroup create stream unread 2-0",
            "xgroup create stream workers 0",
            "xreadgroup group workers ann streams stream >",
            "xreadgroup group workers ann streams stream >",
            "xclaim stream workers bob 0 2-1",
            "xgroup createconsumer stream workers idle",
            "xnack stream workers fatal ids 1 3-1",
            "xdel stream 1-1",
        ] {
            from.context.now_ms += 10;
            assert!(!matches!(run(&mut from, line), Reply::Error(_)), "{line}");
        }
        to.context.now_ms = from.context.now_ms;
        for (key, query) in [
            ("string", "get KEY"),
            ("list", "lrange KEY 0 -1"),
            ("set", "sort KEY alpha"),
            ("zset", "zrange KEY 1 -1 withscores"),
            ("hash", "hmget KEY f1 f2 f3 f700"),
            ("stream", "xinfo stream KEY full count 0"),
            ("hash", "hpexpiretime KEY fields 3 f1 f2 f3"),
        ] {
            assert_eq!(restore(&mut to, "copy", dump(&mut from, key)), Reply::OK);
            let expected = run(&mut from, &query.replace("KEY", key));
            assert_eq!(
                run(&mut to, &query.replace("KEY", "copy")),
                expected,
                "{query}"
            );
        }
        // Fields that expire between DUMP and RESTORE are omitted.
        to.context.now_ms = expiry;
        restore(&mut to, "copy", dump(&mut from, "hash"));
        assert_eq!(run(&mut to, "hlen copy"), Reply::Integer(count - 2));
        run(&mut to, "del copy");
        while to.sweep_page(1_000) {}
        assert!(to.table.is_empty(), "a replaced value left entries behind");
    }
}

#[test]
fn string_above_the_value_limit_is_restored_in_segments() {
    let mut keyspace = keyspace(Limits {
        value_bytes: 5_000,
        ..Limits::default()
    });
    run(&mut keyspace, "setbit bits 20000000 1");
    let payload = dump(&mut keyspace, "bits");
    assert_eq!(restore(&mut keyspace, "copy", payload), Reply::OK);
    assert_eq!(
        run(&mut keyspace, "bitpos copy 1"),
        Reply::Integer(20_000_000)
    );
    assert!(keyspace.table.values().all(|value| value.len() <= 5_000));
}

#[test]
fn rejected_payload_leaves_the_key_unchanged() {
    let mut keyspace = Keyspace::new(Limits {
        value_bytes: 100,
        ..Limits::default()
    });
    keyspace.context.format = Format::V1;
    run(&mut keyspace, "set key kept");
    let (long, before) = (Bytes::from("x".repeat(101)), keyspace.table.clone());
    for (items, error) in [
        (vec![Item::Member("a".into()); 2], "ERR Bad data format"),
        (vec![Item::Element(long.clone())], "limits.value_bytes"),
        (vec![Item::Chunk(long)], "limits.value_bytes"),
        (
            vec![Item::Field("f".into(), "v".into(), Some(1 << 45))],
            "rkv cluster upgrade",
        ),
    ] {
        let reply = restore(&mut keyspace, "key", payload::dump(&items).unwrap());
        assert!(
            matches!(&reply, Reply::Error(text) if text.contains(error)),
            "{reply:?}"
        );
        assert_eq!(keyspace.table, before);
    }
}
