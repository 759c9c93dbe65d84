//! Invariants 30 to 34, which compare the change log with the committed Raft entries.
//!
//! 30. A reader gets exactly the committed changes after its position, in order, or `COMPACTED`.
//! 31. Nothing commits at or below a position that a reader has passed.
//! 32. Unacknowledged records are retained up to the bound, and no further.
//! 33. A mirror's shard equals the source's slots at its position, byte for byte.
//! 34. A switchover loses no acknowledged write, and a closed site accepts none.
//!
//! The clients check 32 and 34 as they run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_changes::{Change, ChangeKind, Position, Record, RecordContents, Write};
use rkv_types::store::key_layout::{key_of, slot_of};

/// The prefix of the watched keys, which are all strings.
pub(crate) const WATCHED_PREFIX: &str = "s";

/// The store entries of a keyspace.
pub(crate) type Entries = BTreeMap<Bytes, Bytes>;

/// A committed Raft entry that changes data.
#[derive(Debug, Clone)]
pub(crate) struct CommittedWrites {
    /// When a replica was first seen to have it committed.
    pub(crate) seen_ms: u64,
    pub(crate) log_ms: u64,
    pub(crate) flushes: bool,
    pub(crate) writes: Vec<Write>,
}

/// The committed writes of a group, in log order.
pub(crate) struct GroupWrites {
    pub(crate) entries: Vec<CommittedWrites>,
    /// The number of entries that were compacted before any replica was seen to have them.
    pub(crate) unobserved: usize,
}

/// The items that a reader has received without a gap.
pub(crate) struct Span<T> {
    after: Position,
    began_ms: u64,
    items: Vec<T>,
    /// The end of each page, and when it arrived.
    pages: Vec<(Position, u64)>,
}

impl<T> Span<T> {
    pub(crate) fn after(after: Position, began_ms: u64) -> Span<T> {
        Span {
            after,
            began_ms,
            items: Vec::new(),
            pages: Vec::new(),
        }
    }

    /// Adds a page to the last span.
    pub(crate) fn extend(spans: &mut [Span<T>], items: Vec<T>, through: Position, now_ms: u64) {
        let span = spans.last_mut().expect("a reader starts a span");
        span.items.extend(items);
        span.pages.push((through, now_ms));
    }

    fn through(&self) -> Position {
        self.pages
            .last()
            .map_or(self.after, |(through, _)| *through)
    }

    fn contains(&self, position: Position) -> bool {
        self.after < position && position <= self.through()
    }

    fn check_order(&self, position: impl Fn(&T) -> Position) -> Result<(), String> {
        let positions = std::iter::once(self.after).chain(self.items.iter().map(position));
        match positions.is_sorted_by(|a, b| a < b) {
            true => Ok(()),
            false => Err(format!(
                "30 changes: the positions after {} do not increase",
                self.after
            )),
        }
    }
}

/// The contents of a mirror, of which one shard was at a position.
pub(crate) struct MirrorSample {
    pub(crate) slots: (u16, u16),
    pub(crate) position: Position,
    pub(crate) entries: Entries,
}

/// The observations of one site's log.
#[derive(Default)]
pub(crate) struct SiteHistory {
    pub(crate) records: Vec<Span<Record>>,
    pub(crate) changes: Vec<Span<Change>>,
    /// Its contents at some positions.
    pub(crate) known: Vec<(Position, Entries)>,
    /// Samples of the other site.
    pub(crate) mirrored: Vec<MirrorSample>,
}

/// The observations of all clients.
#[derive(Default)]
pub(crate) struct ChangeHistory {
    pub(crate) sites: [SiteHistory; 2],
    /// Each acknowledged increment with its reply. A lost one makes a reply repeat.
    pub(crate) increments: BTreeSet<(String, Bytes)>,
    pub(crate) violation: Option<String>,
    /// Explains a run that does not end.
    pub(crate) last_error: String,
    /// Events for the coverage counters.
    pub(crate) events: Vec<&'static str>,
}

fn contents(record: &Record) -> RecordContents {
    record.contents().expect("a delivered record is malformed")
}

impl SiteHistory {
    /// Checks the observations against the entries of each group. Those committed before
    /// `complete_ms` must have been delivered, unless the reader was told of a gap.
    pub(crate) fn check(&self, groups: &[GroupWrites], complete_ms: u64) -> Result<(), String> {
        self.check_records(groups, complete_ms)?;
        for span in &self.changes {
            span.check_order(|change| change.position)?;
            self.records
                .iter()
                .try_for_each(|records| check_changes(span, records))?;
        }
        self.mirrored
            .iter()
            .try_for_each(|sample| self.check_mirror(sample))
    }

    fn check_records(&self, groups: &[GroupWrites], complete_ms: u64) -> Result<(), String> {
        let mut delivered = Vec::new();
        for span in &self.records {
            span.check_order(|record| record.position)?;
            delivered.extend(
                span.items
                    .iter()
                    .map(contents)
                    .map(|it| (it.header.flushes, it.writes)),
            );
        }
        let mut unmatched = delivered.clone();
        for GroupWrites { entries, .. } in groups {
            let mut in_order = delivered.iter();
            for entry in entries {
                let is_same =
                    |it: &(bool, Vec<Write>)| (it.0, &it.1) == (entry.flushes, &entry.writes);
                if let Some(at) = unmatched.iter().position(is_same) {
                    unmatched.swap_remove(at);
                }
                let is_due = self
                    .records
                    .last()
                    .is_some_and(|it| entry.seen_ms > it.began_ms);
                let is_missing = is_due && !in_order.any(is_same);
                if let Some(span) = self.records.last()
                    && is_missing
                    && entry.seen_ms < complete_ms
                {
                    let closes = |(through, at_ms): &&(Position, u64)| {
                        through.ms > entry.log_ms && *at_ms < entry.seen_ms
                    };
                    return Err(match span.pages.iter().find(closes) {
                        Some((through, _)) => {
                            format!("31 closed time: {entry:?} committed below {through}")
                        }
                        None => format!("30 changes: {entry:?} is missing or out of order"),
                    });
                }
            }
        }
        match unmatched.get(groups.iter().map(|it| it.unobserved).sum::<usize>()) {
            Some(record) => Err(format!(
                "30 changes: {record:?} is repeated or was never committed"
            )),
            None => Ok(()),
        }
    }

    /// Compares a sample with a replay of the records, if they reach its position without a gap.
    fn check_mirror(&self, sample: &MirrorSample) -> Result<(), String> {
        let span = self.records.iter().find(|it| it.contains(sample.position));
        let known = self.known.iter().rfind(|it| it.0 <= sample.position);
        let Some((span, (start, entries))) =
            span.zip(known).filter(|(span, it)| span.after <= it.0)
        else {
            return Ok(());
        };
        let is_in = |(first, end): (u16, u16), key: &Bytes| (first..end).contains(&slot_of(key).0);
        let mut expected = entries.clone();
        for record in span
            .items
            .iter()
            .filter(|it| *start < it.position && it.position <= sample.position)
        {
            let RecordContents { header, writes, .. } = contents(record);
            expected.retain(|key, _| !(header.flushes && is_in(header.slots, key)));
            for (key, value) in writes {
                match value {
                    Some(value) => expected.insert(key, value),
                    None => expected.remove(&key),
                };
            }
        }
        let mut keys = expected.keys().chain(sample.entries.keys());
        match keys
            .find(|key| is_in(sample.slots, key) && expected.get(*key) != sample.entries.get(*key))
        {
            Some(key) => Err(format!("33 mirror: {key:?} differs at {}", sample.position)),
            None => Ok(()),
        }
    }
}

/// Compares a watch with the records, in the milliseconds that both cover completely.
fn check_changes(watch: &Span<Change>, records: &Span<Record>) -> Result<(), String> {
    let common = watch.after.max(records.after).ms + 1..watch.through().min(records.through()).ms;
    let mut expected = Vec::new();
    for record in records
        .items
        .iter()
        .filter(|it| common.contains(&it.position.ms))
    {
        let RecordContents { header, writes, .. } = contents(record);
        expected.extend(
            header
                .flushes
                .then_some((record.position.ms, Bytes::new(), None)),
        );
        for (store_key, head) in writes.iter().filter(|(key, _)| slot_of(key).1) {
            let (key, value) = (
                key_of(store_key).0,
                head.as_ref().map(rkv_types::plain_string),
            );
            expected.extend(key.starts_with(WATCHED_PREFIX.as_bytes()).then_some((
                record.position.ms,
                key,
                value,
            )));
        }
    }
    let changes = watch
        .items
        .iter()
        .filter(|it| common.contains(&it.position.ms));
    let delivered = Vec::from_iter(changes.map(|it| {
        (
            it.position.ms,
            it.key.clone(),
            (it.kind == ChangeKind::Put).then(|| it.value.clone()),
        )
    }));
    match (0..=expected.len()).find(|at| expected.get(*at) != delivered.get(*at)) {
        Some(at) => Err(format!(
            "30 changes: a watch got {:?} in place of {:?}",
            delivered.get(at),
            expected.get(at)
        )),
        None => Ok(()),
    }
}
