//! Tests the cost and correctness of collections whose elements are separate entries.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use crate::common::{Keyspace, words};
use bytes::Bytes;
use rkv_resp::Reply;
use rkv_types::{Entry, Evaluation, Limits, ReadError, Table};

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    keyspace.run(&[words(line)]).remove(0)
}

fn texts(reply: Reply) -> Vec<String> {
    let (Reply::Array(items) | Reply::Set(items)) = reply else {
        panic!("not an array: {reply:?}");
    };
    let text = |item| match item {
        Reply::Bulk(text) => String::from_utf8(text.to_vec()).expect("text"),
        other => panic!("not a text: {other:?}"),
    };
    items.into_iter().map(text).collect()
}

/// Fills a hash, a set, a sorted set and a list with `count` elements each.
fn filled(count: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(Limits::default());
    // Insert in a scrambled order.
    for at in (0..count).map(|at| at * 7919 % count) {
        keyspace.run(&[
            words(&format!("HSET h f{at} {at}")),
            words(&format!("SADD s m{at}")),
            words(&format!("ZADD z {} m{at:05}", at / 3)),
        ]);
        run(&mut keyspace, &format!("RPUSH l {at}"));
    }
    keyspace
}

/// A table that counts the entries read.
struct Counting<'t> {
    table: &'t BTreeMap<Bytes, Bytes>,
    entries: Cell<usize>,
}

impl Table for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.entries.set(self.entries.get() + 1);
        Table::get(self.table, key)
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        let found = Table::range(self.table, from, to, max_count)?;
        self.entries.set(self.entries.get() + found.len());
        Ok(found)
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let found = self.table.range_back(from, to, max_count)?;
        self.entries.set(self.entries.get() + found.len());
        Ok(found)
    }
}

#[test]
fn commands_on_large_collections_touch_few_entries() {
    let mut keyspace = filled(3000);
    run(&mut keyspace, "SADD few m00007 other");
    for (line, max_read, max_written) in [
        ("HGET h f7", 2, 0),
        ("HSET h f7 new", 2, 1),
        ("HSET h new 1", 2, 2),
        ("HDEL h f7", 2, 2),
        ("HLEN h", 1, 0),
        ("SISMEMBER s m7", 2, 0),
        ("SADD s m7", 2, 0),
        ("SPOP s", 70, 2),
        ("ZSCORE z m00007", 2, 0),
        ("ZADD z 5 new", 5, 4),
        ("ZADD z 500 m00007", 8, 5),
        ("ZPOPMIN z", 6, 5),
        ("ZPOPMAX z", 7, 5),
        ("ZRANGE z 0 9", 20, 0),
        ("ZREVRANGE z 0 9", 13, 0),
        ("ZREVRANGE z 1000 1009", 600, 0),
        ("ZRANK z m01500", 600, 0),
        ("ZRANGE z 500 +inf BYSCORE LIMIT 0 5", 7, 0),
        ("ZRANGE z 0 +inf BYSCORE LIMIT 2500 5", 600, 0),
        ("ZINTER 2 few z", 6, 0),
        ("ZDIFF 2 few z", 6, 0),
        ("SINTERCARD 2 s s LIMIT 5", 13, 0),
        ("LPUSH l a", 1, 2),
        ("LPOP l", 2, 2),
        ("RPOP l", 2, 2),
        ("LINDEX l 1500", 2, 0),
        ("LLEN l", 1, 0),
        ("LRANGE l 100 109", 11, 0),
        ("DEL h s z l", 4, 8),
        ("RENAME h {h}2", 2, 2),
    ] {
        let table = Counting {
            table: &keyspace.table,
            entries: Cell::new(0),
        };
        let mut evaluation = Evaluation::new(&table, keyspace.context);
        let reply = evaluation
            .run(&words(line))
            .expect("in-memory reads cannot fail");
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        let written = evaluation.finish().writes.len();
        let read = table.entries.get();
        assert!(
            read <= max_read && written <= max_written,
            "{line}: {read} read, {written} written"
        );
    }
}

#[test]
fn large_sorted_set_ranks_stay_correct_after_removals() {
    let mut keyspace = filled(3000);
    let member = |at: usize| format!("m{at:05}");
    let mut left: Vec<usize> = (0..3000).collect();
    for round in 0..12 {
        for index in [0, 1, left.len() / 3, left.len() / 2, left.len() - 1] {
            let rank = run(&mut keyspace, &format!("ZRANK z {}", member(left[index])));
            assert_eq!(rank, Reply::Integer(index as i64), "round {round}");
            let here = run(&mut keyspace, &format!("ZRANGE z {index} {}", index + 3));
            let expected = left.iter().skip(index).take(4).map(|at| member(*at));
            assert_eq!(texts(here), expected.collect::<Vec<_>>(), "round {round}");
        }
        let (low, high) = (left[20] / 3, left[left.len() - 20] / 3);
        let within = left
            .iter()
            .filter(|at| (low..=high).contains(&(**at / 3)))
            .count();
        let counted = run(&mut keyspace, &format!("ZCOUNT z {low} {high}"));
        assert_eq!(counted, Reply::Integer(within as i64), "round {round}");
        // Remove from both ends and from the middle.
        run(&mut keyspace, "ZPOPMIN z 90");
        run(&mut keyspace, "ZPOPMAX z 40");
        run(&mut keyspace, "ZREMRANGEBYRANK z 1000 1099");
        left.drain(..90);
        left.truncate(left.len() - 40);
        left.drain(1000.min(left.len())..1100.min(left.len()));
    }
}

#[test]
fn linsert_preserves_order_when_gaps_run_out() {
    for (pivot, side) in [
        ("1", "AFTER"),
        ("2998", "BEFORE"),
        ("1", "BEFORE"),
        ("2998", "AFTER"),
    ] {
        let mut keyspace = Keyspace::new(Limits::default());
        let mut expected: Vec<String> = (0..3000).map(|at| at.to_string()).collect();
        run(&mut keyspace, &format!("RPUSH l {}", expected.join(" ")));
        for number in 0..60 {
            let new = format!("new{number}");
            run(&mut keyspace, &format!("LINSERT l {side} {pivot} {new}"));
            let at = expected
                .iter()
                .position(|element| element == pivot)
                .expect("it is there");
            expected.insert(at + usize::from(side == "AFTER"), new);
        }
        assert_eq!(texts(run(&mut keyspace, "LRANGE l 0 -1")), expected);
        assert_eq!(
            texts(run(&mut keyspace, "LRANGE l 3010 3020")),
            expected[3010..=3020]
        );
        assert_eq!(
            texts(run(&mut keyspace, "LRANGE l 30 40")),
            expected[30..=40]
        );
    }
}

#[test]
fn scans_return_each_element_once() {
    let mut keyspace = filled(1000);
    for (command, each) in [("HSCAN h", 2), ("SSCAN s", 1), ("ZSCAN z", 2)] {
        let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
        loop {
            let reply = run(&mut keyspace, &format!("{command} {cursor} COUNT 7"));
            let Reply::Array(mut parts) = reply else {
                panic!("{reply:?}");
            };
            seen.extend(
                texts(parts.pop().expect("a page"))
                    .into_iter()
                    .step_by(each),
            );
            cursor = texts(Reply::Array(parts)).remove(0);
            assert!(cursor.parse::<u64>().expect("a number") < 1 << 48);
            if cursor == "0" {
                break;
            }
        }
        let different: BTreeSet<_> = seen.iter().collect();
        assert_eq!((seen.len(), different.len()), (1000, 1000), "{command}");
    }
}

#[test]
fn random_picks_vary_and_are_distinct() {
    let mut keyspace = filled(2000);
    let one = |keyspace: &mut Keyspace| run(keyspace, "SRANDMEMBER s");
    let picks: Vec<_> = (0..20).map(|_| one(&mut keyspace)).collect();
    assert!(picks.iter().any(|pick| *pick != picks[0]));
    let some = texts(run(&mut keyspace, "SRANDMEMBER s 100"));
    assert_eq!(some.into_iter().collect::<BTreeSet<_>>().len(), 100);
    assert_eq!(texts(run(&mut keyspace, "SRANDMEMBER s -100")).len(), 100);
    let mut popped = BTreeSet::new();
    while popped.len() < 2000 {
        let some = texts(run(&mut keyspace, "SPOP s 90"));
        assert!(!some.is_empty());
        for member in some {
            assert!(popped.insert(member));
        }
    }
    assert_eq!(run(&mut keyspace, "EXISTS s"), Reply::Integer(0));
}

#[test]
fn picks_from_a_medium_set_are_uniform() {
    let mut keyspace = filled(200);
    for (line, rounds) in [("SRANDMEMBER s -2", 10_000), ("SRANDMEMBER s 50", 400)] {
        let mut counts = BTreeMap::<String, usize>::new();
        for reply in keyspace.run(&vec![words(line); rounds]) {
            texts(reply)
                .into_iter()
                .for_each(|it| *counts.entry(it).or_default() += 1);
        }
        assert_eq!(counts.len(), 200, "{line}");
        assert!(
            counts.values().all(|it| (60..=140).contains(it)),
            "{line}: {counts:?}"
        );
    }
}

#[test]
fn offsets_in_a_stored_sorted_set_skip_the_right_members() {
    let mut keyspace = filled(3000);
    run(&mut keyspace, "ZUNIONSTORE u 2 z z AGGREGATE MIN");
    let mut members = Vec::from_iter((300..2703).map(|at| format!("m{at:05}")));
    for range in ["100 900 BYSCORE", "900 100 BYSCORE REV"] {
        for skip in (0..3100).step_by(97).chain(2400..2404) {
            let page = run(&mut keyspace, &format!("ZRANGE u {range} LIMIT {skip} 3"));
            assert_eq!(
                texts(page),
                Vec::from_iter(members.iter().skip(skip).take(3).cloned()),
                "{range} {skip}"
            );
        }
        members.reverse();
    }
}
