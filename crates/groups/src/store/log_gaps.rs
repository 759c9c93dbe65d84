//! Makes the logs that have lost entries contiguous again, before their replicas open.
//!
//! | lost entries | repair |
//! |---|---|
//! | before the base | none is needed |
//! | applied | the log is compacted up to the applied index |
//! | applied, with the latest configuration | as below, and the state needs a snapshot |
//! | not applied | the log ends before them, and the leader sends the rest again |
//!
//! **Invariant:** before a log is shortened, its replica's record says how far it may have reached.
//! A crash repeats the repair, because the loss is acknowledged only after a later sync.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_raft::{Content, Entry, GroupId, Position, SnapshotMeta, Vote};
use rkv_storage::integrity::loss::intact_parts;
use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Error, LossExtent, Store};
use serde::de::DeserializeOwned;

use super::layout::{self, Note, Row};
use super::opening::{PAGE_BYTES, ReplicaRecord, parse};
use super::{corrupt, entry_chunks, to_msgpack};
use crate::log_names::log_shard;
use crate::state::{Anchor, Applied};

/// Describes a replica that waits for its lost entries.
pub(crate) const LOST_ENTRIES: &str = "entries of a Raft log were corrupt";

/// The remaining entries after a log's base. `None` if only a part of one remains.
type Remains = BTreeMap<u64, Option<Entry>>;

/// Repairs all logs. Returns the lost ranges, in order, which no longer have a needed record.
pub(crate) fn close_all(store: &dyn Store) -> Result<Vec<Range<Bytes>>, Error> {
    let mut lost = store
        .losses()
        .map(|it| it.lost_ranges())
        .unwrap_or_default();
    // The loss of any other record fails the read of the logs.
    lost.retain(|range| LossExtent::of_range(range.clone()) != LossExtent::Store);
    for group_id in BTreeSet::from_iter(lost.iter().filter_map(|it| layout::group_of(&it.start))) {
        close(store, group_id, &lost)?;
    }
    Ok(lost)
}

fn close(store: &dyn Store, group_id: GroupId, lost: &[Range<Bytes>]) -> Result<(), Error> {
    let (row, entry) = (
        |row| layout::row(group_id, row),
        |index| layout::entry(group_id, index),
    );
    let record: Option<ReplicaRecord> = get(store, &row(Row::Replica))?;
    let base: Option<SnapshotMeta> = get(store, &row(Row::Base))?;
    let (Some(mut record), Some(mut base)) = (record, base) else {
        return Ok(());
    };
    let vote: Vote = get(store, &row(Row::Vote))?.unwrap_or_default();
    let applied: Applied =
        get(store, &layout::meta(record.prefix, Note::Applied, &[]))?.unwrap_or_default();
    let remains = read_remains(store, group_id, base.at.index + 1, lost)?;
    let mut batch = Batch {
        without_values: true,
        ..Batch::default()
    };
    if first_missing(&remains, &base) <= applied.index {
        match base_at(&applied, &base, &remains) {
            Some(later) => base = later,
            None => batch.put(layout::lost_state(record.prefix), LOST_ENTRIES.into()),
        }
        batch.put(row(Row::Base), to_msgpack(&base));
    }
    let gap = first_missing(&remains, &base);
    let mut last = remains.keys().last().map_or(0, |it| *it).max(base.at.index);
    // The log may have continued to the end of any lost range that follows it.
    for range in lost {
        if range.contains(&entry(last.saturating_add(1))) {
            last = layout::last_entry_before(group_id, &range.end);
        }
    }
    if gap <= last {
        let latest_term = vote.term.max(base.at.term);
        let term = remains
            .get(&last)
            .and_then(Option::as_ref)
            .map_or(latest_term, |it| it.term);
        record.lost_through = record
            .lost_through
            .max(Some(Position { term, index: last }));
        batch.put(row(Row::Replica), to_msgpack(&record));
        // The new term deposes a leader that counts on the lost entries. The first entry of its
        // successor is beyond them, however many there were.
        let vote = Vote {
            term: latest_term + 1,
            candidate: 0,
        };
        batch.put(row(Row::Vote), to_msgpack(&vote));
        log_shard!(
            warn,
            group_id,
            first = gap,
            "{LOST_ENTRIES}; fetching them from the leader"
        );
    }
    store.apply(&batch)?;
    store.drop_now(&entry(0), &entry(base.at.index + 1))?;
    store.drop_now(&entry(gap), &row(Row::Chunk))
}

fn get<T: DeserializeOwned>(store: &dyn Store, key: &[u8]) -> Result<Option<T>, Error> {
    store.get(key)?.map(|bytes| parse(&bytes)).transpose()
}

fn read_remains(
    store: &dyn Store,
    group_id: GroupId,
    first: u64,
    lost: &[Range<Bytes>],
) -> Result<Remains, Error> {
    let chunk = |number| layout::chunk(group_id, number);
    let is_lost = |number| lost.iter().any(|range| range.contains(&chunk(number)));
    let mut remains = Remains::new();
    for mut part in intact_parts(
        layout::entry(group_id, first)..layout::row(group_id, Row::Chunk),
        lost,
    ) {
        while !part.is_empty() {
            let page = store.page(&part.start, &part.end, usize::MAX, PAGE_BYTES)?;
            part.start = page.last().map_or(part.end.clone(), |(key, _)| after(key));
            for (key, record) in page {
                let (_, _, index) = layout::read(&key).ok_or_else(|| corrupt("invalid log key"))?;
                if entry_chunks::referenced(&record).is_some_and(|mut it| it.any(is_lost)) {
                    remains.insert(index, None);
                    continue;
                }
                let bytes = entry_chunks::assemble(record, |number| store.get(&chunk(number)))?;
                remains.insert(index, Some(Entry::decode(&bytes).map_err(corrupt)?));
            }
        }
    }
    Ok(remains)
}

fn first_missing(remains: &Remains, base: &SnapshotMeta) -> u64 {
    let mut index = base.at.index + 1;
    while let Some(Some(_)) = remains.get(&index) {
        index += 1;
    }
    index
}

/// Returns the base of a log that is compacted up to the applied index. `None` unless the state
/// confirms that no lost entry has the configuration there.
fn base_at(applied: &Applied, base: &SnapshotMeta, remains: &Remains) -> Option<SnapshotMeta> {
    let (anchor, mut base) = (applied.anchor?, base.clone());
    for entry in remains
        .range(..=applied.index)
        .filter_map(|(_, entry)| entry.as_ref())
    {
        if let Content::Members(members) = &entry.content {
            base.members = members.clone();
        }
    }
    base.at = Position {
        term: anchor.term(),
        index: applied.index,
    };
    base.time_ms = applied.time_ms;
    (Anchor::of(&base) == anchor).then_some(base)
}
