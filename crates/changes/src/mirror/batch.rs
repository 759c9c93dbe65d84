//! Selects the writes of a shard's next step from a page of records.

use bytes::Bytes;
use rkv_ring::Slot;

use super::protocol::{Slots, overlap};
use crate::protocol::cursor_slot;
use crate::{Cause, ChangedKeys, Position, Record, RecordContents, Write, events};

/// The size of the writes from which a step takes no further record.
const MAX_STEP_BYTES: usize = 1 << 20;
/// Added for each write, because the shard reads the value that it replaces.
const WRITE_COST_BYTES: usize = 256;

/// A record with its position.
pub(super) type Decoded = (Position, RecordContents);

/// Returns whether a store key belongs to `slots`.
pub(super) fn is_within(slots: Slots, store_key: &[u8]) -> bool {
    (slots.0..slots.1).contains(&cursor_slot(store_key))
}

fn flushed(record: &RecordContents, slots: Slots) -> Option<Slots> {
    overlap(record.header.slots, slots).filter(|_| record.header.flushes)
}

fn writes_within(record: &RecordContents, slots: Slots) -> impl Iterator<Item = &Write> {
    record
        .writes
        .iter()
        .filter(move |(key, _)| is_within(slots, key))
}

/// Returns the first records that fit into one step. A larger record has a step of its own.
fn within_budget<'a, 'r>(records: &'a [&'r Decoded], slots: Slots) -> &'a [&'r Decoded] {
    let size =
        |(key, value): &Write| WRITE_COST_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
    let mut bytes = 0;
    let excess = records.iter().position(|(_, record)| {
        bytes += writes_within(record, slots).map(size).sum::<usize>();
        bytes > MAX_STEP_BYTES
    });
    &records[..excess.map_or(records.len(), |index| index.max(1))]
}

/// Returns whether the records together flush all of `slots`.
fn flushes_all(records: &[&Decoded], slots: Slots) -> bool {
    let mut ranges = Vec::from_iter(records.iter().filter_map(|(_, it)| flushed(it, slots)));
    ranges.sort_unstable();
    let extend = |reached: u16, (first, end): Slots| {
        if first <= reached {
            reached.max(end)
        } else {
            reached
        }
    };
    ranges.into_iter().fold(slots.0, extend) == slots.1
}

/// Combines the next records for the shard with `slots`. Also returns the position of the last one
/// if more remain.
pub(super) fn next_batch(records: &[Decoded], slots: Slots) -> (RecordContents, Option<Position>) {
    let relevant = records
        .iter()
        .filter(|(_, it)| overlap(it.header.slots, slots).is_some());
    let relevant = Vec::from_iter(relevant);
    let records = within_budget(&relevant, slots);
    // A flush of the whole shard takes constant time. That of a part may take several steps, so it
    // is not combined with other records.
    let (records, flush) = match records.iter().position(|(_, it)| it.header.flushes) {
        None => (records, None),
        Some(_) if flushes_all(records, slots) => (records, Some(slots)),
        Some(0) => (&records[..1], flushed(&records[0].1, slots)),
        Some(index) => (&records[..index], None),
    };
    let (mut batch, mut keys) = (RecordContents::default(), Vec::new());
    (batch.header.flushes, batch.header.slots) = (flush.is_some(), flush.unwrap_or(slots));
    for (_, record) in records {
        if let Some(range) = flushed(record, slots) {
            batch.writes.retain(|(key, _)| !is_within(range, key));
            keys.retain(|key: &Bytes| !(range.0..range.1).contains(&Slot::of(key).0));
        }
        batch.header.last_id = batch.header.last_id.max(record.header.last_id);
        batch.writes.extend(writes_within(record, slots).cloned());
        let changed = record.changed.iter().flat_map(|it| &it.keys);
        keys.extend(
            changed
                .filter(|key| (slots.0..slots.1).contains(&Slot::of(key).0))
                .cloned(),
        );
    }
    batch.changed = Some(ChangedKeys {
        cause: Cause::Command,
        keys,
    });
    let last = records.last().filter(|_| records.len() < relevant.len());
    (batch, last.map(|(position, _)| *position))
}

/// Returns the item with the events in `slots` of the records up to `through`.
pub(super) fn batch_events(records: &[Record], through: Position, slots: Slots) -> Bytes {
    let records = records
        .iter()
        .take_while(|it| it.position.offset() <= through.offset());
    let all = records.flat_map(|it| events::decode(&it.body));
    events::encode(all.filter(|[_, key]| (slots.0..slots.1).contains(&Slot::of(key).0)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn record(slots: Slots, flushes: bool, writes: &[(u16, Option<usize>)]) -> RecordContents {
        static VALUE: [u8; 2 * MAX_STEP_BYTES] = [0; 2 * MAX_STEP_BYTES];
        let mut record = RecordContents::default();
        (record.header.slots, record.header.flushes) = (slots, flushes);
        for (slot, bytes) in writes {
            let slot = slots.0 + slot % (slots.1 - slots.0);
            let key = [[1, 2], slot.to_be_bytes()].concat();
            record
                .writes
                .push((key.into(), bytes.map(|it| Bytes::from_static(&VALUE[..it]))));
        }
        record
    }

    fn apply(sizes: &mut BTreeMap<Bytes, usize>, record: &RecordContents) {
        sizes.retain(|key, _| !(record.header.flushes && is_within(record.header.slots, key)));
        for (key, value) in &record.writes {
            match value {
                Some(value) => sizes.insert(key.clone(), value.len()),
                None => sizes.remove(key),
            };
        }
    }

    fn numbered(records: Vec<RecordContents>) -> Vec<Decoded> {
        (1..).map(Position::at_ms).zip(records).collect()
    }

    #[test]
    fn flushes_of_all_source_shards_become_one_flush() {
        let records = numbered(vec![record((4, 8), true, &[]), record((0, 4), true, &[])]);
        let (batch, last) = next_batch(&records, (2, 6));
        assert_eq!((flushed(&batch, (0, 8)), last), (Some((2, 6)), None));
    }

    fn any_slots() -> impl Strategy<Value = Slots> {
        (0..4_u16, 1..5_u16).prop_map(|(first, count)| (first, first + count))
    }

    fn any_record() -> impl Strategy<Value = RecordContents> {
        let bytes = prop_oneof![9 => 0..1_000_usize, 1 => 0..2 * MAX_STEP_BYTES];
        let writes = prop::collection::vec((0..8_u16, prop::option::of(bytes)), 0..4);
        (any_slots(), prop::bool::weighted(0.2), writes)
            .prop_map(|(slots, flushes, writes)| record(slots, flushes, &writes))
    }

    proptest! {
        #[test]
        fn each_batch_yields_the_source_at_its_position(
            records in prop::collection::vec(any_record(), 1..30),
            slots in any_slots(),
        ) {
            let records = numbered(records);
            let (mut source, mut target, mut applied) = (BTreeMap::new(), BTreeMap::new(), 0);
            while applied < records.len() {
                let (batch, last) = next_batch(&records[applied..], slots);
                let end = last.map_or(records.len(), |it| it.ms as usize);
                prop_assert!(end > applied);
                records[applied..end].iter().for_each(|(_, it)| apply(&mut source, it));
                source.retain(|key, _| is_within(slots, key));
                apply(&mut target, &batch);
                prop_assert_eq!(&source, &target);
                applied = end;
            }
        }
    }
}
