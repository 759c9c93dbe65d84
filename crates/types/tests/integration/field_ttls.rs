//! Tests the TTLs of hash fields against a model, their events, and their cost on large hashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use rkv_resp::{Protocol, Reply};
use rkv_ring::Slot;
use rkv_types::reclaim::expiry_index::{is_for_fields, lower_bound, position};
use rkv_types::{Entry, Evaluation, EventClasses, Format, Limits, Table, apply, command};

use crate::common::metered::Metered;
use crate::common::{Keyspace, shown, words};

const KEYS: [&str; 3] = ["{a}1", "{a}2", "b"];

fn keyspace(packed_parts: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(Limits {
        packed_parts,
        ..Limits::default()
    });
    (keyspace.context.format, keyspace.context.is_unsharded) = (Format::V2, true);
    keyspace
}

fn all_events() -> EventClasses {
    EventClasses::parse(b"AEn").unwrap()
}

impl Keyspace {
    fn call(&mut self, line: &str) -> Reply {
        self.run(&[words(line)]).remove(0)
    }

    /// Evaluates one log entry.
    fn evaluate<T>(&mut self, run: impl FnOnce(&mut Evaluation<'_>) -> T) -> T {
        let mut evaluation = Evaluation::new(&self.table, self.context);
        let result = run(&mut evaluation);
        let outcome = evaluation.finish();
        self.context.last_id = outcome.last_id;
        self.dropped.extend(outcome.dropped);
        apply(&mut self.table, outcome.writes);
        result
    }

    /// Executes a write command with events enabled. Returns its reply and their names.
    fn call_with_events(&mut self, line: &str) -> (Reply, String) {
        let (args, mut events) = (words(line), Vec::new());
        let spec = command::find(&args).unwrap();
        let reply = self.evaluate(|on| on.run_with_events(spec, &args, all_events(), &mut events));
        let names = Vec::from_iter(events.iter().map(|it| it.name));
        (reply.unwrap(), names.join(" "))
    }

    /// Returns the entries of the expiry index before `end_ms`.
    fn index(&self, end_ms: u64) -> Vec<Entry> {
        let slots = ["a", "b"].map(|key| Slot::of(key.as_bytes()).0);
        let of_slot = |slot| {
            let (from, to) = (lower_bound(slot, 0), lower_bound(slot, end_ms));
            Table::range(&self.table, &from, &to, usize::MAX).unwrap()
        };
        slots.into_iter().flat_map(of_slot).collect()
    }

    /// Takes one step of active expiry. Returns the names of its events.
    fn expire(&mut self, max_fields: usize) -> String {
        let (due, mut events) = (self.index(self.context.now_ms + 1), Vec::new());
        self.evaluate(|on| {
            for entry in &due {
                on.expire_entry(entry, max_fields, all_events(), &mut events)
                    .unwrap();
            }
        });
        Vec::from_iter(events.iter().map(|it| it.name)).join(" ")
    }
}

/// Values and expiry times, by field.
type Fields = BTreeMap<String, Field>;
type Field = (String, Option<u64>);

#[derive(Default)]
struct Model {
    hashes: BTreeMap<&'static str, Fields>,
    now_ms: u64,
}

#[derive(Debug, Clone)]
struct Step {
    kind: usize,
    keys: [usize; 2],
    fields: Vec<usize>,
    /// A TTL, and the source of other choices.
    number: u64,
}

fn bulk(value: Option<&String>) -> Reply {
    value.map_or(Reply::Null, |it| Reply::bulk(it.clone()))
}

impl Model {
    fn advance(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        for fields in self.hashes.values_mut() {
            fields.retain(|_, (_, time)| time.is_none_or(|ms| ms > now_ms));
        }
        self.hashes.retain(|_, fields| !fields.is_empty());
    }

    /// Executes the write command of a step. Returns the command and its reply.
    fn write(&mut self, step: &Step) -> (String, Reply) {
        let [key, other] = step.keys.map(|at| KEYS[at]);
        let names = Vec::from_iter(step.fields.iter().map(|it| format!("f{it}")));
        let list = format!("FIELDS {} {}", names.len(), names.join(" "));
        let (now_ms, ttl) = (self.now_ms, step.number % 8);
        let (time, choice) = (now_ms + ttl, step.number as usize / 8);
        // A long value changes the representation of a small hash.
        let value = "7".repeat(if choice.is_multiple_of(7) { 70 } else { 1 });
        let pairs = String::from_iter(names.iter().map(|name| format!(" {name} {value}")));
        let hash = self.hashes.entry(key).or_default();
        let mut each = |run: &dyn Fn(&mut Fields, &String) -> Reply| {
            let replies = names.iter().map(|name| {
                let reply = run(hash, name);
                hash.retain(|_, (_, time)| time.is_none_or(|ms| ms > now_ms));
                reply
            });
            Reply::Array(replies.collect())
        };
        let result = match step.kind {
            0 | 1 => {
                let set = |name: &String| hash.insert(name.clone(), (value.clone(), None));
                let created = names.iter().map(set).filter(Option::is_none).count();
                (format!("HSET {key}{pairs}"), Reply::Integer(created as i64))
            }
            2..=4 => {
                let condition = ["", "", "NX", "XX", "GT", "LT"][choice % 6];
                let reply = each(&|hash, name| {
                    let Some((_, current)) = hash.get_mut(name) else {
                        return Reply::Integer(-2);
                    };
                    let is_met = match condition {
                        "NX" => current.is_none(),
                        "XX" => current.is_some(),
                        "GT" => time > current.unwrap_or(u64::MAX),
                        "LT" => time < current.unwrap_or(u64::MAX),
                        _ => true,
                    };
                    *current = if is_met { Some(time) } else { *current };
                    Reply::Integer(i64::from(is_met) << u8::from(ttl == 0))
                });
                (format!("HPEXPIRE {key} {ttl} {condition} {list}"), reply)
            }
            5 => {
                let reply = each(&|hash, name| {
                    let removed = hash.get_mut(name).map(|(_, time)| time.take());
                    Reply::Integer(removed.map_or(-2, |time| time.map_or(-1, |_| 1)))
                });
                (format!("HPERSIST {key} {list}"), reply)
            }
            6 => {
                let reply = each(&|hash, name| bulk(hash.remove(name).as_ref().map(|it| &it.0)));
                (format!("HGETDEL {key} {list}"), reply)
            }
            7 => {
                let option = ["", "PERSIST", "PX #"][choice % 3].replace('#', &ttl.to_string());
                let reply = each(&|hash, name| {
                    bulk(hash.get_mut(name).map(|(value, current)| {
                        *current = [*current, None, Some(time)][choice % 3];
                        &*value
                    }))
                });
                (format!("HGETEX {key} {option} {list}"), reply)
            }
            8..=10 => {
                let option = ["", "KEEPTTL", "PXAT #", "PXAT #", "PXAT #"][choice % 5];
                let condition = ["", "", "FNX", "FXX"][choice / 5 % 4];
                let must_exist = condition == "FXX";
                let is_met = condition.is_empty()
                    || names.iter().all(|it| hash.contains_key(it) == must_exist);
                for name in names.iter().filter(|_| is_met) {
                    let current = hash.get(name).and_then(|it| it.1);
                    let new = [None, current, Some(time)][(choice % 5).min(2)];
                    hash.insert(name.clone(), (value.clone(), new));
                }
                let option = option.replace('#', &time.to_string());
                let count = names.len();
                let line = format!("HSETEX {key} {condition} {option} FIELDS {count}{pairs}");
                (line, Reply::Integer(is_met.into()))
            }
            11 => {
                let (value, _) = hash.entry(names[0].clone()).or_insert(("0".into(), None));
                let sum = value.parse::<i64>().map(|number| number + 1);
                sum.iter().for_each(|sum| *value = sum.to_string());
                let error = Reply::error("ERR hash value is not an integer");
                let line = format!("HINCRBY {key} {} 1", names[0]);
                (line, sum.map_or(error, Reply::Integer))
            }
            12 => {
                let deleted = names.iter().filter_map(|name| hash.remove(name)).count();
                let line = format!("HDEL {key} {}", names.join(" "));
                (line, Reply::Integer(deleted as i64))
            }
            _ if hash.is_empty() || key == other => {
                let existed = !std::mem::take(hash).is_empty();
                (format!("DEL {key}"), Reply::Integer(existed.into()))
            }
            13 => {
                let moved = std::mem::take(hash);
                self.hashes.insert(other, moved);
                (format!("RENAME {key} {other}"), Reply::OK)
            }
            _ => {
                let copy = hash.clone();
                self.hashes.insert(other, copy);
                (format!("COPY {key} {other} REPLACE"), Reply::Integer(1))
            }
        };
        self.advance(now_ms);
        result
    }

    /// Compares every way of reading a hash with the model.
    fn check(&self, keyspace: &mut Keyspace, key: &'static str) {
        let hash = self.hashes.get(key).cloned().unwrap_or_default();
        let mut call = |line: &str| keyspace.call(&line.replace('#', key));
        let names = Vec::from_iter((0..6).map(|it| format!("f{it}")));
        let each = |reply: &dyn Fn(Option<&Field>) -> Reply| {
            Reply::Array(names.iter().map(|name| reply(hash.get(name))).collect())
        };
        assert_eq!(call("EXISTS #"), Reply::Integer((!hash.is_empty()).into()));
        assert_eq!(call("HLEN #"), Reply::Integer(hash.len() as i64));
        let list = names.join(" ");
        let values = each(&|it| bulk(it.map(|it| &it.0)));
        assert_eq!(call(&format!("HMGET # {list}")), values);
        let time = |time: Option<u64>| time.map_or(-1, |ms| ms as i64);
        let times = each(&|it| Reply::Integer(it.map_or(-2, |it| time(it.1))));
        assert_eq!(call(&format!("HPEXPIRETIME # FIELDS 6 {list}")), times);
        let live = Vec::from_iter(hash.keys().map(|it| Bytes::from(it.clone())));
        assert_eq!(sorted(call("HKEYS #")), live);
        assert_eq!(sorted(call("HRANDFIELD # 9")), live);
        let repeated = sorted(call("HRANDFIELD # -4"));
        assert_eq!(repeated.len(), if live.is_empty() { 0 } else { 4 });
        assert!(repeated.iter().all(|it| live.contains(it)));
        match call("HRANDFIELD #") {
            Reply::Bulk(name) => assert!(live.contains(&name)),
            _ => assert!(live.is_empty()),
        }
        let (mut cursor, mut scanned) = (Bytes::from("0"), Vec::new());
        while let Reply::Array(page) = call(&format!("HSCAN # {} COUNT 2", cursor.escape_ascii()))
            && let [Reply::Bulk(next), Reply::Array(pairs)] = &page[..]
        {
            scanned.extend(pairs.iter().step_by(2).cloned());
            cursor = next.clone();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(sorted(Reply::Array(scanned)), live);
    }
}

fn sorted(reply: Reply) -> Vec<Bytes> {
    let Reply::Array(items) = reply else {
        panic!("not an array: {reply:?}");
    };
    let text = |item| match item {
        Reply::Bulk(text) => text,
        other => panic!("not a string: {other:?}"),
    };
    let mut all = Vec::from_iter(items.into_iter().map(text));
    all.sort();
    all
}

fn step() -> impl Strategy<Value = Step> {
    let fields = prop::collection::vec(0usize..6, 1..5);
    (0usize..19, [0usize..3, 0..3], fields, 0u64..10_000).prop_map(
        |(kind, keys, fields, number)| Step {
            kind,
            keys,
            fields,
            number,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rkv_testkit::by_tier(12, 120)))]

    #[test]
    fn commands_match_the_model_whenever_fields_are_deleted(
        packed_parts in prop::sample::select(vec![0, 3, 128]),
        steps in prop::collection::vec(step(), 1..100),
    ) {
        let (mut keyspace, mut model) = (keyspace(packed_parts), Model::default());
        for step in steps {
            model.advance(keyspace.context.now_ms);
            let small = 1 + step.number as usize % 2;
            match step.kind {
                15 | 16 => keyspace.context.now_ms += step.number % 5,
                17 => drop(keyspace.expire(small)),
                18 => {
                    keyspace.context.is_unsharded = small == 1;
                    keyspace.relocate_page(4 * small);
                }
                _ => {
                    let (line, expected) = model.write(&step);
                    let reply = match step.number % 11 {
                        0 => keyspace.call_with_events(&line).0,
                        _ => keyspace.call(&line),
                    };
                    prop_assert_eq!(reply, expected, "{}", line);
                }
            }
            model.advance(keyspace.context.now_ms);
            step.keys.iter().for_each(|at| model.check(&mut keyspace, KEYS[*at]));
        }
        // Once nothing is due, the index lists each hash under its earliest field.
        while !keyspace.expire(2).is_empty() {}
        let index = keyspace.index(u64::MAX);
        prop_assert!(index.iter().all(is_for_fields));
        let mut indexed = Vec::from_iter(index.iter().map(|(entry, _)| position(entry).1));
        let first = |hash: &Fields| hash.values().filter_map(|it| it.1).min();
        let mut expected = Vec::from_iter(model.hashes.values().filter_map(first));
        indexed.sort();
        expected.sort();
        prop_assert_eq!(indexed, expected);
        keyspace.call(&format!("DEL {}", KEYS.join(" ")));
        while keyspace.sweep_page(100) {}
        prop_assert_eq!(keyspace.table, BTreeMap::new());
    }
}

#[test]
fn events_match_those_of_redis() {
    for packed_parts in [0, 128] {
        let mut keyspace = keyspace(packed_parts);
        for (line, expected) in [
            ("HSETEX b EX 0 FIELDS 1 f 1", "new hset hdel del"),
            ("HSETEX b FXX FIELDS 1 f 1", ""),
            ("HSETEX b EX 9 FIELDS 3 f 1 g 2 h 3", "new hset hexpire"),
            ("HSETEX b KEEPTTL FIELDS 1 f 1", "hset"),
            ("HEXPIRE b 9 FIELDS 1 f", "hexpire"),
            ("HEXPIRE b 9 NX FIELDS 2 f none", ""),
            ("HPERSIST b FIELDS 1 f", "hpersist"),
            ("HGETEX b PERSIST FIELDS 1 f", ""),
            ("HGETEX b PERSIST FIELDS 1 g", "hpersist"),
            ("HGETEX b EX 9 FIELDS 1 f", "hexpire"),
            ("HGETEX b FIELDS 1 f", ""),
            ("HGETEX b EX 0 FIELDS 1 f", "hdel"),
            ("HGETDEL b FIELDS 1 g", "hdel"),
            ("HEXPIRE b 0 FIELDS 1 h", "hdel del"),
            ("HSETEX b PX 1 FIELDS 2 f 1 g 2", "new hset hexpire"),
            ("HSET b g 2 h 3", "hset"),
            ("wait", ""),
            ("HPEXPIRE b 1 FIELDS 1 g", "hexpired hexpire"),
            ("wait", ""),
            ("expire", "hexpired"),
            ("HPEXPIRE b 1 FIELDS 1 h", "hexpire"),
            ("wait", ""),
            ("expire", "hexpired del"),
            ("HSETEX b PX 1 FIELDS 1 f 1", "new hset hexpire"),
            ("wait", ""),
            ("SET b 1", "hexpired del new set"),
        ] {
            keyspace.context.now_ms += u64::from(line == "wait");
            let events = match line {
                "wait" => String::new(),
                "expire" => keyspace.expire(10),
                line => keyspace.call_with_events(line).1,
            };
            assert_eq!(events, expected, "{line}");
        }
    }
}

#[test]
fn format_1_stores_no_field_ttls() {
    let mut keyspace = Keyspace::new(Limits::default());
    assert_eq!(keyspace.call("HSETEX b FIELDS 1 f 1"), Reply::Integer(1));
    let before = keyspace.table.clone();
    for line in [
        "HEXPIRE b 9 FIELDS 1 f",
        "HGETEX b EX 9 FIELDS 1 f",
        "HSETEX b EX 9 FIELDS 1 g 2",
    ] {
        let reply = shown(&keyspace.call(line), Protocol::Resp2, false);
        assert!(reply.contains("rkv cluster upgrade"), "{line}: {reply}");
    }
    assert_eq!(keyspace.table, before);
}

#[test]
fn read_of_an_expired_field_reports_its_time() {
    for packed_parts in [0, 128] {
        let mut keyspace = keyspace(packed_parts);
        keyspace.call("HSET b f 1 g 2");
        keyspace.call("HPEXPIRE b 5 FIELDS 1 f");
        keyspace.call("RPUSH list b");
        let expiry_ms = keyspace.context.now_ms + 5;
        keyspace.context.now_ms += 9;
        for (line, expected) in [
            ("HGET b f", "$-1"),
            ("HLEN b", ":1"),
            ("HVALS b", "*1 $1 2"),
            ("HTTL b FIELDS 1 f", "*1 :-2"),
            ("HRANDFIELD b", "$1 g"),
            ("HSCAN b 0", "*2 $1 0 *2 $1 g $1 2"),
            ("SORT_RO list BY nosort GET *->f", "*1 $-1"),
        ] {
            let mut evaluation = Evaluation::new(&keyspace.table, keyspace.context);
            let reply = evaluation.run(&words(line)).unwrap();
            assert_eq!(shown(&reply, Protocol::Resp2, false), expected, "{line}");
            assert_eq!(evaluation.finish().ended_ms, Some(expiry_ms), "{line}");
        }
    }
}

/// Returns a keyspace whose hash `k` has `count` fields with this TTL, and the field `kept`.
fn large_hash(count: usize, ttl_ms: u64) -> Metered {
    let mut keyspace = Metered::new(Format::V2, Limits::default());
    keyspace.run("HSET k kept 1");
    for numbers in Vec::from_iter(0..count).chunks(500) {
        let pairs = String::from_iter(numbers.iter().map(|it| format!(" f{it} 1")));
        let count = numbers.len();
        keyspace.run(&format!("HSETEX k PX {ttl_ms} FIELDS {count}{pairs}"));
    }
    keyspace
}

#[test]
fn cost_does_not_depend_on_the_number_of_ttls() {
    let mut keyspace = large_hash(5_000, 10);
    assert_eq!(keyspace.measure("HGET k f1").1.read, 2);
    for wait_ms in [0, 10] {
        keyspace.context.now_ms += wait_ms;
        for line in [
            "HGET k f1",
            "HSET k f2 2",
            "HINCRBY k f3 1",
            "HPEXPIRE k 5 FIELDS 1 f4",
            "HTTL k FIELDS 1 f5",
            "HPERSIST k FIELDS 1 f6",
            "HDEL k f7",
            "HSCAN k 0 COUNT 5",
            "RENAME k other",
            "RENAME other k",
        ] {
            let (reply, cost) = keyspace.measure(line);
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
            assert!(cost.read < 20 && cost.written < 10, "{line}: {cost:?}");
        }
    }
    // The fields that were overwritten or made persistent remain.
    assert_eq!(keyspace.run("HLEN k"), Reply::Integer(4));
    let live = sorted(keyspace.run("HKEYS k"));
    assert_eq!(live, ["f2", "f3", "f6", "kept"]);
    assert_eq!(sorted(keyspace.run("HRANDFIELD k 4")), live);
    assert!(keyspace.measure("DEL k").1.written < 10);
    assert_eq!(keyspace.sweep(), 0);
}

#[test]
fn random_fields_of_a_large_hash_are_live() {
    for expired in [10, 5_000] {
        let mut keyspace = large_hash(expired, 10);
        let pairs = String::from_iter((0..1_500).map(|it| format!(" k{it} 1")));
        keyspace.run(&format!("HSET k{pairs}"));
        keyspace.context.now_ms += 10;
        for count in [1_i64, -1, 20, -20, 100] {
            let picked = sorted(keyspace.run(&format!("HRANDFIELD k {count}")));
            assert_eq!(picked.len() as u64, count.unsigned_abs());
            assert!(picked.iter().all(|name| name.starts_with(b"k")));
        }
    }
}

#[test]
fn hash_without_ttls_is_stored_as_before() {
    for packed_parts in [0, 128] {
        let mut keyspace = keyspace(packed_parts);
        keyspace.call("HSET b f 1 g 2");
        let before = keyspace.table.clone();
        keyspace.call("HEXPIRE b 9 FIELDS 2 f g");
        assert_ne!(keyspace.table, before);
        keyspace.call("HPERSIST b FIELDS 2 f g");
        assert_eq!(keyspace.table, before);
    }
}
