//! Tests that partial writes to long strings, RENAME and large trims cost what they touch.

use rkv_resp::{Protocol, Reply};
use rkv_types::{Format, Limits};

use crate::common::metered::Metered;
use crate::common::{Keyspace, shown, words};

fn limits() -> Limits {
    Limits {
        value_bytes: 8 << 20,
        ..Limits::default()
    }
}

/// Fills the key `k` with `count` elements, numbered from 1.
fn filled(kind: &str, count: usize) -> Metered {
    let mut keyspace = Metered::new(Format::V2, limits());
    let (command, element, batch) = match kind {
        "list" => ("RPUSH k", " #", 500),
        "set" => ("SADD k", " #", 500),
        "hash" => ("HSET k", " # #", 500),
        "zset" => ("ZADD k", " # m#", 500),
        "names" => ("ZADD k", " 0 m#", 500),
        _ => ("XADD k", " #-0 f v", 1),
    };
    for numbers in Vec::from_iter(1..=count).chunks(batch) {
        let elements = numbers
            .iter()
            .map(|it| element.replace('#', &it.to_string()));
        keyspace.run(&format!("{command}{}", String::from_iter(elements)));
    }
    keyspace
}

#[test]
fn partial_access_to_a_long_string_touches_few_segments() {
    for bytes in [100_000, 2_000_000] {
        let mut keyspace = Metered::new(Format::V1, limits());
        keyspace.run(&format!("SET k {}", "x".repeat(bytes)));
        keyspace.context.format = Format::V2;
        assert_eq!(keyspace.run("APPEND k y"), Reply::Integer(bytes as i64 + 1));
        for line in [
            "SETBIT k 400000 1",
            "GETBIT k 400000",
            "SETRANGE k 51199 ab",
            "GETRANGE k 51198 51201",
            "APPEND k more",
            "STRLEN k",
            "BITFIELD k INCRBY u16 409592 1 GET u8 0",
            "BITCOUNT k 60000 60100",
            "BITPOS k 1 60000",
            "BITPOS k 0",
            "MEMORY USAGE k SAMPLES 2",
            "PEXPIRE k 5000",
            "RENAME k other",
            "DEL other",
        ] {
            let (reply, cost) = keyspace.measure(line);
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
            assert!(
                cost.written <= 5 && cost.bytes < 8 << 10,
                "{line}: {cost:?}"
            );
        }
        assert_eq!(keyspace.sweep(), 0);
    }
}

#[test]
fn large_value_is_stored_in_segments() {
    let mut keyspace = Keyspace::new(Limits::default());
    keyspace.context.format = Format::V2;
    let mut value = Vec::from_iter((0..9 << 20).map(|at: u32| (at % 251) as u8));
    value[8 << 20..].fill(0);
    let value = bytes::Bytes::from(value);
    let run = |keyspace: &mut Keyspace, args| keyspace.run(&[args]).remove(0);
    run(&mut keyspace, words("RPUSH k element"));
    for options in ["PX 9000", "KEEPTTL"] {
        let set = [words("SET k"), vec![value.clone()], words(options)].concat();
        assert_eq!(run(&mut keyspace, set), Reply::OK);
        assert!(keyspace.table.values().all(|it| it.len() <= 256 << 10));
        assert!(run(&mut keyspace, words("GET k")) == Reply::Bulk(value.clone()));
        assert!(matches!(
            run(&mut keyspace, words("PTTL k")),
            Reply::Integer(1..)
        ));
    }
    for line in ["COPY k copy", "SETRANGE copy 262143 ab", "SET k small"] {
        run(&mut keyspace, words(line));
    }
    assert_eq!(
        run(&mut keyspace, words("GETRANGE copy 262143 262144")),
        Reply::bulk("ab")
    );
    run(&mut keyspace, words("DEL copy"));
    while keyspace.sweep_page(100) {}
    assert!(keyspace.table.values().all(|it| it.len() < 100));
}

#[test]
fn bitmaps_are_sparse_and_reach_the_redis_limit() {
    let mut keyspace = Metered::new(Format::V2, limits());
    for (line, expected) in [
        ("SETBIT k 4294967295 1", 0),
        ("SETBIT k 9 1", 0),
        ("SETBIT other 3000000000 1", 0),
        ("STRLEN k", 512 << 20),
        ("BITPOS k 1 2", 4_294_967_295),
        ("BITOP OR k k other", 512 << 20),
        ("BITCOUNT k", 3),
        ("SETBIT other 3000000000 0", 1),
    ] {
        let (reply, cost) = keyspace.measure(line);
        assert_eq!(reply, Reply::Integer(expected), "{line}");
        assert!(cost.bytes < 16 << 10, "{line}: {cost:?}");
    }
    assert_eq!(keyspace.sweep(), 2 + 3, "two keys, and three segments");
    for line in ["APPEND k x", "GET k", "BITOP NOT other k"] {
        let (reply, cost) = keyspace.measure(line);
        assert!(
            matches!(reply, Reply::Error(_)) && cost.written == 0,
            "{line}"
        );
    }
}

#[test]
fn first_format_keeps_strings_plain_and_names_the_upgrade() {
    let mut keyspace = Metered::new(Format::V1, limits());
    assert!(Format::V1.is_costly_for(&words("XADD k maxlen 1 * f v")));
    assert!(!Format::V1.is_costly_for(&words("XADD k * f v")));
    assert!(!Format::V2.is_costly_for(&words("RENAME a b")));
    keyspace.run("SETBIT k 800000 1");
    assert_eq!(keyspace.sweep(), 1);
    let (reply, _) = keyspace.measure("SETBIT k 800000000 1");
    assert!(
        matches!(&reply, Reply::Error(text) if text.contains("rkv cluster upgrade")),
        "{reply:?}"
    );
}

#[test]
fn rename_across_slots_moves_only_metadata() {
    for (kind, length) in [
        ("list", "LLEN"),
        ("hash", "HLEN"),
        ("zset", "ZCARD"),
        ("stream", "XLEN"),
    ] {
        let mut keyspace = filled(kind, 2_000);
        let entries = keyspace.sweep();
        for line in ["RENAME k a", "RENAMENX a b", "RENAME b k"] {
            let (_, cost) = keyspace.measure(line);
            assert!(
                cost.read <= 6 && cost.written <= 3,
                "{kind}: {line}: {cost:?}"
            );
        }
        assert_eq!(keyspace.run(&format!("{length} k")), Reply::Integer(2_000));
        assert_eq!(keyspace.sweep(), entries);
        for (format, is_unsharded, line) in [
            (Format::V1, true, "RENAME k a"),
            (Format::V2, false, "RENAME a k"),
        ] {
            (keyspace.context.format, keyspace.context.is_unsharded) = (format, is_unsharded);
            let (_, cost) = keyspace.measure(line);
            assert!(cost.written > 2_000, "{kind}: elements follow their key");
        }
    }
}

#[test]
#[ignore = "system tier: slow"]
fn large_trims_write_little_and_are_swept() {
    const COUNT: usize = 20_000;
    // The type, the trim, the number of elements left, and the number of entries it may read.
    for (kind, line, left, max_read) in [
        ("list", "LTRIM k 9000 9099", 100, 10),
        ("stream", "XTRIM k MAXLEN 100", 100, 110),
        ("stream", "XTRIM k MAXLEN 0", 0, 10),
        ("stream", "XADD k MINID 18001 * f v", 2_001, COUNT),
        ("zset", "ZREMRANGEBYSCORE k -inf 18000", 2_000, 2_200),
        ("zset", "ZREMRANGEBYSCORE k 8001 12000", 16_000, 2_200),
        ("zset", "ZREMRANGEBYRANK k 100 -1", 100, 2_200),
        ("zset", "ZREMRANGEBYRANK k 0 -1", 0, 2_200),
        ("names", "ZREMRANGEBYLEX k [m1 (m2", COUNT - 11_111, 2_200),
        ("zset", "ZRANGESTORE k k 0 9", 10, 30),
    ] {
        let mut keyspace = filled(kind, COUNT);
        let (_, cost) = keyspace.measure(line);
        assert!(
            cost.written <= 10 + COUNT / 256 && cost.read <= max_read,
            "{line}: {cost:?}"
        );
        let (length, ends, entries_each) = match kind {
            "list" => ("LLEN k", ["LPUSH k a", "RPOP k"], 1),
            "stream" => ("XLEN k", ["XADD k * f v", "XTRIM k MAXLEN 50000"], 1),
            _ => ("ZCARD k", ["ZADD k 10000 m10000", "ZREVRANGE k 0 9"], 2),
        };
        assert_eq!(keyspace.run(length), Reply::Integer(left as i64), "{line}");
        for other in ends {
            let (_, cost) = keyspace.measure(other);
            assert!(cost.read < 600, "{other} after {line}: {cost:?}");
        }
        let entries = keyspace.sweep();
        assert!(
            entries <= (left + 1) * entries_each + left / 128 + 3,
            "{line}: {entries} entries remain"
        );
    }
}

#[test]
fn ranks_near_the_top_do_not_depend_on_the_size() {
    for count in [2_000, 20_000] {
        let (reply, cost) = filled("zset", count).measure(&format!("ZREVRANK k m{}", count - 9));
        assert_eq!((reply, cost.read), (Reply::Integer(9), 14));
    }
}

#[test]
fn destroyed_group_is_swept_and_its_name_can_be_reused_at_once() {
    let mut keyspace = filled("stream", 5_000);
    keyspace.run("XGROUP CREATE k g 0");
    keyspace.run("XREADGROUP GROUP g ann STREAMS k >");
    let (_, cost) = keyspace.measure("XGROUP DESTROY k g");
    assert!(cost.written <= 5, "{cost:?}");
    keyspace.run("XGROUP CREATE k g 0");
    keyspace.run("XREADGROUP GROUP g bob COUNT 2 STREAMS k >");
    assert_eq!(keyspace.run("XACK k g 2-0 3-0"), Reply::Integer(1));
    assert_eq!(
        keyspace.sweep(),
        5_000 + 4,
        "the key, the group, its consumer and one pending entry"
    );
    assert_eq!(keyspace.run("XACK k g 1-0"), Reply::Integer(1));
}

#[test]
fn ranks_stay_correct_if_a_renamed_set_is_written_during_its_relocation() {
    let limits = Limits {
        packed_parts: 0,
        block_members: 4,
        ..Limits::default()
    };
    for pages in 1..40 {
        let mut keyspace = Keyspace::new(limits);
        (keyspace.context.format, keyspace.context.is_unsharded) = (Format::V2, true);
        let add = "ZADD a 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i 10 j";
        keyspace.run(&[words(add), words("RENAME a b")]);
        for _ in 0..pages {
            keyspace.relocate_page(1);
        }
        keyspace.run(&[words("ZADD b 0 first")]);
        while keyspace.relocate_page(1) {}
        let replies = keyspace.run(&[words("ZADD b 0.5 second"), words("ZRANK b c")]);
        assert_eq!(replies[1], Reply::Integer(4), "after {pages} pages");
        let replies = keyspace.run(&[words("ZRANGE b 4 4")]);
        assert_eq!(shown(&replies[0], Protocol::Resp3, false), "*1 $1 c");
    }
}

#[test]
fn popping_many_members_reads_the_set_at_most_once() {
    for count in [10, 400, 4_000] {
        let mut keyspace = filled("set", 20_000);
        let (_, cost) = keyspace.measure(&format!("SPOP k {count}"));
        assert!(cost.read < 21_000 + count as usize, "{count}: {cost:?}");
        assert_eq!(keyspace.run("SCARD k"), Reply::Integer(20_000 - count));
    }
}

#[test]
fn metadata_commands_do_not_touch_a_detached_value() {
    for (bytes, entries) in [(16_000, 1), (100_000, 2)] {
        let (mut keyspace, value) = (Metered::new(Format::V2, limits()), "x".repeat(bytes));
        keyspace.run(&format!("SET k {value}"));
        assert_eq!(keyspace.sweep(), entries);
        keyspace.run("EXPIRE k 100");
        for line in [
            "TTL k",
            "EXPIRE k 200",
            "TYPE k",
            "EXISTS k",
            "STRLEN k",
            "PERSIST k",
            "RENAME k other",
        ] {
            let (_, cost) = keyspace.measure(line);
            assert!(cost.bytes < 400, "{line}: {cost:?}");
        }
        assert_eq!(keyspace.run("GET other"), Reply::bulk(value.clone()));
        keyspace.run("APPEND other y");
        assert!(keyspace.measure("APPEND other z").1.bytes < 4 << 10);
        assert_eq!(keyspace.run("GETDEL other"), Reply::bulk(value + "yz"));
        assert_eq!(keyspace.sweep(), 0);
    }
}

#[test]
fn replacing_a_detached_value_leaves_nothing_to_sweep() {
    let set = format!("SET k {}", "x".repeat(100_000));
    for (line, entries) in [
        (&*set, 2),
        ("SET k v", 1),
        ("GETSET k v", 1),
        ("DEL k", 0),
        ("EXPIRE k 0", 0),
    ] {
        let mut keyspace = Keyspace::new(limits());
        keyspace.context.format = Format::V2;
        keyspace.run(&[words(&set)]);
        keyspace.run(&[words(line)]);
        assert_eq!((keyspace.table.len(), keyspace.dropped.len()), (entries, 0));
    }
}

#[test]
fn detached_value_can_be_overwritten_during_its_relocation() {
    for pages in 0..3 {
        let mut keyspace = Keyspace::new(limits());
        (keyspace.context.format, keyspace.context.is_unsharded) = (Format::V2, true);
        let (old, new) = ("x".repeat(100_000), "y".repeat(70_000));
        keyspace.run(&[words(&format!("SET a {old}")), words("RENAME a b")]);
        for _ in 0..pages {
            keyspace.relocate_page(1);
        }
        keyspace.run(&[words(&format!("SET b {new}"))]);
        while keyspace.relocate_page(1) {}
        assert!(keyspace.run(&[words("GETDEL b")]) == [Reply::bulk(new)]);
        while keyspace.sweep_page(1) {}
        assert!(keyspace.table.is_empty());
    }
}
