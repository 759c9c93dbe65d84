//! Small collections are listed in the order of Redis, whether they are packed or split.

use rkv_resp::Reply;
use rkv_types::{Evaluation, Format, Limits};

use crate::common::metered::Metered;
use crate::common::{Keyspace, words};

/// Returns the strings in a reply, separated by spaces.
fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(items) | Reply::Set(items) => Vec::from_iter(items.iter().map(text)).join(" "),
        Reply::Map(pairs) => {
            let pair = |(name, value): &_| format!("{} {}", text(name), text(value));
            Vec::from_iter(pairs.iter().map(pair)).join(" ")
        }
        other => format!("{other:?}"),
    }
}

/// Runs commands separated by `;`, and returns the text of the last reply.
fn run(keyspace: &mut Metered, lines: &str) -> String {
    let replies = Vec::from_iter(lines.split(';').map(|line| keyspace.run(line)));
    text(replies.last().unwrap())
}

fn joined(words: impl Iterator<Item = String>) -> String {
    Vec::from_iter(words).join(" ")
}

#[test]
fn small_collections_have_the_order_of_redis() {
    for packed_parts in [2, 128] {
        let limits = Limits {
            packed_parts,
            ..Limits::default()
        };
        let mut keyspace = Metered::new(Format::V2, limits);
        // The replies of redis-server 7.4.
        for (lines, expected) in [
            ("HSET h z 1 a 2 m 3 b 4; HGETALL h", "z 1 a 2 m 3 b 4"),
            ("HSET h a 5; HINCRBY h z 5; HVALS h", "6 5 3 4"),
            ("HDEL h a; HSETNX h a 7; HKEYS h", "z m b a"),
            ("HSCAN h 0 COUNT 1", "0 z 6 m 3 b 4 a 7"),
            ("COPY h c; RENAME c d; HSET d c 8; HKEYS d", "z m b a c"),
            ("HRANDFIELD h 4", "z m b a"),
            ("SADD n 10 -2 7 3; SMEMBERS n", "-2 3 7 10"),
            ("SSCAN n 0 COUNT 1", "0 -2 3 7 10"),
            ("SADD s 9 3 x 7 b a; SMEMBERS s", "3 9 x 7 b a"),
            ("SREM s x; SADD s x; SSCAN s 0 COUNT 1", "0 3 9 7 b a x"),
            ("SINTER s n", "3 7"),
            ("SDIFF s n", "9 b a x"),
            ("SUNION n s", "-2 3 7 9 10 b a x"),
            (
                "SADD t q p; SUNIONSTORE u t s; SMEMBERS u",
                "q p 3 9 7 b a x",
            ),
            (
                "ZADD z 3 a 1 c 2 b 2 a2; ZSCAN z 0 COUNT 1",
                "0 c 1 a2 2 b 2 a 3",
            ),
        ] {
            assert_eq!(run(&mut keyspace, lines), expected, "{lines}");
        }
    }
}

#[test]
fn order_is_kept_up_to_the_thresholds_of_redis() {
    let mut keyspace = Metered::new(Format::V2, Limits::default());
    let long = |count: u32| (0..count).rev().map(|at| format!("{at:x>64}"));
    for field in long(512) {
        let (_, cost) = keyspace.measure(&format!("HSET h {field} {field}"));
        assert!(cost.bytes < 8 << 10, "{cost:?}");
    }
    assert_eq!(run(&mut keyspace, "HKEYS h"), joined(long(512)));
    let lines = format!("SADD s {}; SMEMBERS s", joined(long(128)));
    assert_eq!(run(&mut keyspace, &lines), joined(long(128)));
    let numbers = || (0..512).map(|at| at.to_string());
    let lines = format!("SADD n {}; SSCAN n 0", joined(numbers().rev()));
    assert_eq!(
        run(&mut keyspace, &lines),
        format!("0 {}", joined(numbers()))
    );

    // One more element, or a longer one, ends the order but changes no value.
    for change in ["c new x".to_owned(), format!("c {:x>64} {:y>65}", 0, 0)] {
        run(&mut keyspace, &format!("COPY h c REPLACE; HSET {change}"));
        let read = format!("HMGET c {}", joined(long(512).take(511)));
        assert_eq!(run(&mut keyspace, &read), joined(long(512).take(511)));
        let (read, value) = change.rsplit_once(' ').unwrap();
        assert_eq!(run(&mut keyspace, &format!("HGET {read}")), value);
        assert!(!run(&mut keyspace, "HSCAN c 0").starts_with("0 "));
    }
    run(&mut keyspace, "DEL h s n c");
    assert_eq!(keyspace.sweep(), 0);
}

/// Earlier versions binary-search a packed collection by hash, and expect plain values.
#[test]
fn first_format_stores_the_same_bytes_for_any_insertion_order() {
    for packed_parts in [2, 128] {
        let tables = ["z 1 a 2 m 3 b 4", "b 4 m 3 a 2 z 1"].map(|pairs| {
            let mut keyspace = Keyspace::new(Limits {
                packed_parts,
                ..Limits::default()
            });
            keyspace
                .run(&[format!("HSET h {pairs}"), format!("SADD s {pairs}")].map(|it| words(&it)));
            keyspace.table
        });
        assert_eq!(tables[0], tables[1]);
    }
}

#[test]
fn upgraded_hash_keeps_its_order_and_appends_new_fields() {
    let mut keyspace = Metered::new(Format::V1, Limits::default());
    let before = run(&mut keyspace, "HSET h z 1 a 2 m 3 b 4; HKEYS h");
    keyspace.context.format = Format::V2;
    let after = run(&mut keyspace, "HSET h y 5 a 6 c 7; HKEYS h");
    assert_eq!(after, format!("{before} y c"));
}

#[test]
fn sort_by_nosort_orders_a_set_only_for_scripts_and_store() {
    let mut keyspace = Keyspace::new(Limits::default());
    keyspace.context.format = Format::V2;
    let lines = ["SADD s c a b", "SORT s BY nosort STORE l"];
    keyspace.run(&lines.map(words));
    for (is_client, line, expected) in [
        (true, "SORT s BY nosort DESC", "c a b"),
        (false, "SORT s BY nosort", "a b c"),
        (false, "LRANGE l 0 -1", "a b c"),
    ] {
        let mut evaluation = Evaluation::new(&keyspace.table, keyspace.context);
        evaluation.answers_client(is_client);
        assert_eq!(text(&evaluation.run(&words(line)).unwrap()), expected);
    }
}

#[test]
fn merged_sets_match_whatever_the_order_of_their_members() {
    // Small sets of integers are listed in numeric order, and large ones in that of the store.
    for count in [200, 600] {
        let mut keyspace = Metered::new(Format::V2, Limits::default());
        let multiples = |step: u32| joined((0..count).map(|it| (it * step).to_string()));
        run(
            &mut keyspace,
            &format!("SADD a {}; SADD b {}", multiples(1), multiples(2)),
        );
        for (command, expected) in [
            ("SINTERCARD 2 a b", count / 2),
            ("SINTERCARD 3 b a b LIMIT 70", 70),
            ("SDIFFSTORE odd a b", count / 2),
            ("SINTERCARD 2 odd b", 0),
            ("ZINTERSTORE even 2 a b", count / 2),
            ("ZINTERCARD 2 even b", count / 2),
        ] {
            assert_eq!(
                keyspace.run(command),
                Reply::Integer(expected.into()),
                "{command}"
            );
        }
    }
}
