//! Writes a sealed memtable to the engine, leaving out entries that were only short-lived.
//!
//! - A key that was put and deleted within the segment needs no tombstone, unless the engine has an
//!   older value.
//! - An entry of a Raft log or a change log that the next segment has already truncated is left out
//!   too, provided that the truncation is durable before this segment is retired.
//!
//! The entries are written in key order. The logs sort after the data, so under load nearly all of
//! their entries are truncated by then. The segment's number is last, so that its presence implies
//! all other entries.

use std::cell::LazyCell;
use std::ops::Range;

use bytes::Bytes;

use super::memtable::{Memtable, Tombstone};
use crate::backend::Backend;
use crate::backend::ingest::{Ingest, Value, Writes};
use crate::engines::memory::SHARDS;
use crate::engines::memory::frozen::Frozen;
use crate::error::Error;
use crate::key_encoding::{SHORT_LIVED_PREFIXES, StoreKey};

/// The segment after the one that is being flushed.
pub(super) trait NextSegment {
    /// Returns whether the segment has deleted `key`.
    fn has_deleted(&self, key: &[u8]) -> bool;

    /// Returns whether its deletes of log keys so far are durable. May wait briefly for a sync.
    fn is_truncation_synced(&self) -> bool;
}

/// The keys to delete from the engine, packed into one buffer.
#[derive(Default)]
struct Deletes {
    buffer: Vec<u8>,
    /// The positions of the keys in `buffer`, in key order.
    keys: Vec<Range<usize>>,
}

impl Deletes {
    fn collect(table: &Memtable, engine: &impl Backend) -> Result<Deletes, Error> {
        let Deletes {
            mut buffer,
            mut keys,
        } = Deletes::default();
        for shard in 0..SHARDS {
            table.for_each_tombstone(shard, |Tombstone { key, replaced_put }| {
                // Other deletes nearly always follow a read of the key, so a lookup would be wasted.
                let may_be_new = replaced_put || StoreKey::is_short_lived(&key);
                if !may_be_new || engine.may_contain(&key)? {
                    keys.push(buffer.len()..buffer.len() + key.len());
                    buffer.extend_from_slice(&key);
                }
                Ok::<(), Error>(())
            })?;
        }
        keys.sort_by_key(|key| &buffer[key.clone()]);
        Ok(Deletes { buffer, keys })
    }

    /// Merges the deletes with `puts`, which are sorted and have other keys.
    fn merge<'a: 'b, 'b>(
        &'b self,
        puts: impl Iterator<Item = (Bytes, &'a [u8])> + 'b,
    ) -> Writes<'b> {
        let deletes = self.keys.iter().map(|key| &self.buffer[key.clone()]);
        let (mut puts, mut deletes) = (puts.peekable(), deletes.peekable());
        Box::new(std::iter::from_fn(move || {
            match deletes.next_if(|key| puts.peek().is_none_or(|(put, _)| **key < **put)) {
                Some(key) => Some((Bytes::copy_from_slice(key), None)),
                None => puts
                    .next()
                    .map(|(key, value)| (key, Some(Value::new(value)))),
            }
        }))
    }
}

/// Returns for each log key in `values` whether `next` has durably deleted it.
fn find_truncated(values: &Frozen<'_>, next: &dyn NextSegment) -> Vec<bool> {
    let entries = SHORT_LIVED_PREFIXES
        .iter()
        .flat_map(|it| values.entries_under(it));
    let mut truncated: Vec<bool> = entries.map(|(key, _)| next.has_deleted(&key)).collect();
    if truncated.contains(&true) && !next.is_truncation_synced() {
        truncated.fill(false);
    }
    truncated
}

/// Writes `table` to `engine` durably. The engine must contain all earlier segments.
pub(super) fn flush(
    table: &Memtable,
    next: &dyn NextSegment,
    engine: &impl Backend,
) -> Result<(), Error> {
    let deletes = Deletes::collect(table, engine)?;
    let values = Frozen::new(&table.values);
    // Decided when the first pass reaches the logs, and the same for all later passes.
    let truncated = &LazyCell::new(|| find_truncated(&values, next));
    let is_bulk_load = table.slot_order.lock().is_bulk_load();
    let bulk_ranges = table.slot_order.lock().streams.ranges(values.bytes());
    engine.ingest(Ingest {
        writes: &|| {
            let mut log_keys = 0;
            deletes.merge(values.entries().filter(move |(key, _)| {
                let is_log = StoreKey::is_short_lived(key);
                log_keys += usize::from(is_log);
                !(is_log && truncated[log_keys - 1])
            }))
        },
        bytes: values.bytes() + deletes.buffer.len() as u64,
        is_bulk_load,
        bulk_ranges: &bulk_ranges,
    })
}
