use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use proptest::prelude::*;
use rkv_ring::slot::SLOTS;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{Entry, Format, KeyPrefix};

use super::*;

/// A table that keeps tombstones, like an LSM tree, and counts the entries that reads visit.
#[derive(Default)]
struct CountingTable {
    entries: BTreeMap<Bytes, Option<Bytes>>,
    visited: Cell<usize>,
    /// Whether another keyspace uses every slot, so that none can be skipped.
    is_shared: bool,
}

impl CountingTable {
    fn live(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = Entry> {
        self.visited.update(|count| count + 1);
        let bounds = (Bound::Included(from), Bound::Excluded(to.max(from)));
        let entries = self.entries.range::<[u8], _>(bounds);
        let entries = entries.inspect(|_| self.visited.update(|count| count + 1));
        entries.filter_map(|(key, value)| Some((key.clone(), value.clone()?)))
    }
}

impl CountingTable {
    fn next_used_slot(&self, slot: u16) -> Result<u16, ReadError> {
        let (from, _) = KeyPrefix::default().heads(slot, 0);
        let first = self.live(&from, &[u8::MAX]).next();
        let own = first.map_or(u16::MAX, |(key, _)| slot_of(&key).0);
        Ok(if self.is_shared { slot } else { own })
    }
}

impl Table for CountingTable {
    fn next_slot(&self, _: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        Ok(Some(self.next_used_slot(slot)?).filter(|slot| *slot < SLOTS))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.visited.update(|count| count + 1);
        Ok(self.entries.get(key).cloned().flatten())
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(self.live(from, to).take(max).collect())
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        Ok(self.live(from, to).rev().take(max).collect())
    }
}

struct Leader {
    table: CountingTable,
    index: ExpiryIndex,
    context: Context,
}

impl Leader {
    fn new(format: Format) -> Leader {
        let mut index = ExpiryIndex::default();
        index.clear();
        let context = Context {
            now_ms: 1_000,
            format,
            ..Context::default()
        };
        Leader {
            table: CountingTable::default(),
            index,
            context,
        }
    }

    fn run(&mut self, line: &str) {
        let mut evaluation = Evaluation::new(&self.table, self.context);
        for command in line.split(';') {
            let args = command.split(' ').map(|it| Bytes::from(it.to_owned()));
            evaluation.run(&Vec::from_iter(args)).unwrap();
        }
        let outcome = evaluation.finish();
        self.index.record(&outcome.ttls);
        self.context.last_id = outcome.last_id;
        self.table.entries.extend(outcome.writes);
    }

    fn step(&mut self, unindexed: Option<Range<u16>>) -> Vec<Bytes> {
        let classes = EventClasses::default();
        let step = self
            .index
            .step(&self.table, self.context, classes, unindexed);
        let mut step = step.unwrap();
        self.index.commit(&mut step);
        self.table.entries.extend(step.outcome.writes);
        step.keys
    }

    /// Advances the time and returns the keys that each step has deleted.
    fn advance(&mut self, ms: u64) -> Vec<Vec<Bytes>> {
        self.context.now_ms += ms;
        let mut steps = Vec::new();
        while self
            .index
            .earliest()
            .is_some_and(|at| at <= self.context.now_ms)
        {
            steps.push(self.step(None));
        }
        steps
    }

    fn take_over(&mut self) {
        self.index = ExpiryIndex::default();
        while !self.index.is_loaded(&(0..SLOTS)) {
            let next_used = |slot| self.table.next_used_slot(slot);
            self.index.load(&self.table, next_used, 0..SLOTS).unwrap();
        }
    }

    fn count(&mut self) -> Totals {
        while !self.index.is_counted() {
            self.index.count(&self.table).unwrap();
        }
        self.index.totals().unwrap()
    }

    /// Returns the number of metadata records and of other entries.
    fn live(&self) -> (usize, usize) {
        let live = self.table.entries.iter().filter(|(_, it)| it.is_some());
        let keys = live.clone().filter(|(key, _)| slot_of(key).1).count();
        (keys, live.count() - keys)
    }
}

#[test]
fn cost_does_not_depend_on_other_keys_or_on_replaced_ttls() {
    let mut leader = Leader::new(Format::V2);
    for at in 0..2_000 {
        leader.run(&format!("set {{a}}plain{at} v"));
        leader.run(&format!("set {{a}}session v px {}", 1_000_000 + at));
    }
    leader.take_over();
    leader.table.visited.take();
    for at in 0..100 {
        leader.run(&format!("set {{a}}first v px 10;set {{a}}{at} v px 30"));
        assert_eq!(leader.advance(15).concat().len(), 1);
        assert_eq!(leader.advance(15).concat().len(), 1);
    }
    let visited = leader.table.visited.take();
    assert!(visited < 200 * 10, "{visited}");
    assert_eq!(leader.live(), (2_001, 1));
}

#[test]
fn keys_of_one_slot_and_time_expire_in_bounded_steps_without_rereads() {
    const KEYS: usize = 10_000;
    let mut leader = Leader::new(Format::V2);
    (0..KEYS).for_each(|at| leader.run(&format!("set {{a}}{at} v px 10")));
    assert!(leader.advance(9).is_empty());
    leader.table.visited.take();
    let steps = leader.advance(1);
    assert!(steps.iter().all(|keys| keys.len() <= STEP_BUDGET));
    let visited = leader.table.visited.take();
    assert!(visited < 3 * KEYS, "{visited}");
    assert_eq!(leader.live(), (0, 0));
    assert_eq!(leader.index.take_expired(), KEYS as u64);
}

#[test]
fn fields_of_one_hash_and_time_expire_in_bounded_steps_without_rereads() {
    const FIELDS: usize = 10_000;
    let mut leader = Leader::new(Format::V2);
    let pairs = String::from_iter((0..FIELDS).map(|at| format!(" f{at} v")));
    leader.run(&format!(
        "hsetex h px 10 fields {FIELDS}{pairs};hset h kept v"
    ));
    leader.run("set other v px 11;hsetex small px 11 fields 1 f v");
    leader.take_over();
    assert_eq!(leader.count().keys, 1, "fields are not keys with a TTL");
    leader.table.visited.take();
    let steps = leader.advance(11);
    assert!(steps.len() >= FIELDS / MAX_STEP_FIELDS);
    assert_eq!(steps[0].len(), 3, "other keys do not wait for the hash");
    let visited = leader.table.visited.take();
    assert!(visited < 4 * FIELDS, "{visited}");
    assert_eq!(leader.live(), (1, 1));
    assert_eq!((leader.index.take_expired(), leader.count().keys), (1, 0));
}

#[test]
fn step_ends_after_large_values() {
    // The shorter values are detached from their heads.
    for keys_per_step in [1, 8] {
        let mut leader = Leader::new(Format::V2);
        let value = "v".repeat(MAX_STEP_BYTES / keys_per_step);
        (0..3 * keys_per_step).for_each(|at| leader.run(&format!("set {at} {value} px 10")));
        assert!(
            leader
                .advance(10)
                .iter()
                .all(|keys| keys.len() <= keys_per_step)
        );
        assert_eq!(leader.live(), (0, 0));
    }
}

#[test]
fn ttls_of_format_1_are_backfilled_and_counted_once() {
    let mut leader = Leader::new(Format::V1);
    for at in 0..500 {
        leader.run(&format!("set old{at} v px 100;set plain{at} v"));
    }
    assert_eq!(leader.live(), (1_000, 0));
    leader.context.format = Format::V2;
    leader.run("set new v px 100;persist old7");
    while leader.index.backfilled_to() < SLOTS {
        leader.step(Some(0..SLOTS));
    }
    let totals = leader.count();
    assert_eq!((totals.keys, totals.mean_expiry_ms()), (500, Some(1_100)));
    assert_eq!(leader.advance(100).concat().len(), 500);
    assert_eq!(leader.live(), (501, 0));
}

#[test]
fn backfill_of_a_small_keyspace_beside_a_large_one_takes_bounded_steps() {
    let mut leader = Leader::new(Format::V1);
    (0..10).for_each(|at| leader.run(&format!("set {at} v px 100")));
    (leader.context.format, leader.table.is_shared) = (Format::V2, true);
    while leader.index.backfilled_to() < SLOTS {
        leader.table.visited.take();
        leader.step(Some(0..SLOTS));
        let visited = leader.table.visited.take();
        assert!(visited <= STEP_BUDGET, "{visited}");
    }
    assert_eq!(leader.advance(100).concat().len(), 10);
}

#[test]
fn new_leader_skips_unused_slots() {
    let mut leader = Leader::new(Format::V2);
    (0..10).for_each(|at| leader.run(&format!("set {at} v px 100")));
    leader.table.visited.take();
    leader.take_over();
    let visited = leader.table.visited.take();
    assert!(visited <= STEP_BUDGET, "{visited}");
    assert_eq!(leader.advance(100).concat().len(), 10);
}

#[test]
fn index_entries_are_not_drop_markers() {
    let mut leader = Leader::new(Format::V2);
    leader.run("set k v px 10");
    let (from, to) = rkv_types::notes(KeyPrefix::default(), rkv_ring::Slot::of(b"k").0);
    assert_eq!(leader.table.range(&from, &to, 1), Ok(Vec::new()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn every_field_is_deleted_when_it_is_due(
        script in prop::collection::vec((0usize..9, 0usize..3, 0usize..3, 1u64..40), 1..100),
    ) {
        let keys = ["{a}1", "{a}2", "b"];
        let mut leader = Leader::new(Format::V2);
        leader.context.limits.packed_parts = 2;
        for (kind, key, other, ms) in script {
            let (key, other, field) = (keys[key], keys[other], ms % 4);
            match kind {
                0..3 => leader.run(&format!("hsetex {key} px {ms} fields 1 f{field} v")),
                3 => leader.run(&format!("hset {key} f{field} v;pexpire {other} {ms}")),
                4 => leader.run(&format!("rename {key} {other}")),
                5 if ms < 5 => leader.take_over(),
                _ => drop(leader.advance(ms / 4)),
            }
            leader.advance(0);
            let mut evaluation = Evaluation::new(&leader.table, leader.context);
            for key in keys {
                evaluation.run(&["hgetall".into(), key.into()]).unwrap();
            }
            prop_assert_eq!(evaluation.finish().ended_ms, None);
        }
    }

    #[test]
    fn index_lists_exactly_the_keys_with_a_ttl(
        script in prop::collection::vec((0usize..12, 0usize..5, 0usize..5, 1u64..200), 1..150),
    ) {
        let long = "long".repeat(100);
        let keys = ["{a}1", "{a}2", "{a}3", "b", &long];
        let mut leader = Leader::new(Format::V2);
        for (kind, key, other, ms) in script {
            let (key, other) = (keys[key], keys[other]);
            match kind {
                0 | 1 => leader.run(&format!("set {key} 1 px {ms}")),
                2 => leader.run(&format!("set {key} 1 px {ms};set {key} 2;pexpire {key} 90")),
                3 => leader.run(&format!("incr {key};set {other} 1 keepttl")),
                4 => leader.run(&format!("rename {key} {other}")),
                5 => leader.run(&format!("copy {key} {other} replace")),
                6 => leader.run(&format!("persist {key};del {other}")),
                7 => leader.run(&format!("sadd {key} m;pexpire {key} {ms};srem {other} m")),
                8 => leader.context.now_ms += ms / 4,
                9 if ms < 20 => leader.take_over(),
                _ => drop(leader.advance(ms / 4)),
            }
        }
        leader.advance(0);
        let mut evaluation = Evaluation::new(&leader.table, leader.context);
        let mut ttl = |key: &str| evaluation.run(&["pttl".into(), key.to_owned().into()]).unwrap();
        let ttls = keys.map(&mut ttl);
        let count = |min| ttls.iter().filter(|it| matches!(it, rkv_resp::Reply::Integer(ttl) if *ttl >= min)).count();
        prop_assert_eq!(leader.live(), (count(-1), count(0)));
        prop_assert_eq!(leader.count().keys, count(0) as u64);
        leader.advance(200);
        prop_assert_eq!(leader.live(), (count(-1) - count(0), 0));
    }
}
