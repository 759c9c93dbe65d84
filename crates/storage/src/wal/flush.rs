//! Writes a sealed memtable to the engine, leaving out entries that were only short-lived.
//!
//! - A key that was put and deleted within the segment needs no tombstone, unless the engine has an
//!   older value.
//! - A Raft log entry that the next segment has already truncated is left out too, provided that
//!   the truncation is durable before this segment is retired.
//!
//! The log is flushed last, so under load nearly all of its entries are truncated by then.

use bytes::Bytes;

use super::memtable::{Memtable, Tombstone};
use super::number;
use crate::backend::{Backend, Batch, Op};
use crate::engines::memory::{Memory, SHARDS};
use crate::error::Error;
use crate::key_encoding::StoreKey;

/// Approximate size in bytes of the batches in which a memtable is written to the engine.
const BATCH_BYTES: usize = 1 << 20;

/// The segment after the one that is being flushed.
pub(super) trait NextSegment {
    /// Returns whether the segment has deleted `key`.
    fn has_deleted(&self, key: &[u8]) -> bool;

    /// Returns whether its deletes of log keys so far are durable. May wait briefly for a sync.
    fn is_truncation_synced(&self) -> bool;
}

/// Collects operations into batches for the engine.
struct Batches<'a> {
    apply: &'a dyn Fn(&Batch) -> Result<(), Error>,
    batch: Batch,
    bytes: usize,
}

impl Batches<'_> {
    fn add(&mut self, op: Op) -> Result<(), Error> {
        self.bytes += op.bytes();
        self.batch.ops.push(op);
        match self.bytes >= BATCH_BYTES {
            true => self.apply(),
            false => Ok(()),
        }
    }

    fn apply(&mut self) -> Result<(), Error> {
        if !self.batch.is_empty() {
            (self.apply)(&self.batch)?;
        }
        self.batch.ops.clear();
        self.bytes = 0;
        Ok(())
    }
}

/// Writes `table` to `engine` through `apply`, and syncs the engine. The engine must contain all
/// earlier segments.
pub(super) fn flush(
    table: &Memtable,
    next: &dyn NextSegment,
    engine: &impl Backend,
    apply: &dyn Fn(&Batch) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut batches = Batches {
        apply,
        batch: Batch::default(),
        bytes: 0,
    };
    let mut log_keys = Vec::new();
    for shard in 0..SHARDS {
        table.for_each_tombstone(shard, |Tombstone { key, replaced_put }| {
            // Other deletes nearly always follow a read of the key, so a lookup would be wasted.
            let may_be_new = replaced_put || StoreKey::is_log(&key);
            match may_be_new && !engine.may_contain(&key)? {
                true => Ok(()),
                false => batches.add(Op::Delete(key)),
            }
        })?;
        table.values.for_each_in(shard, |key, value| {
            if StoreKey::is_log(&key) {
                log_keys.push(key);
            } else if key != number::KEY {
                batches.add(Op::Put(key, Bytes::copy_from_slice(value)))?;
            }
            Ok(())
        })?;
    }
    let (truncated, live): (Vec<_>, Vec<_>) =
        log_keys.into_iter().partition(|key| next.has_deleted(key));
    if !truncated.is_empty() && !next.is_truncation_synced() {
        copy_values(&table.values, truncated, &mut batches)?;
    }
    copy_values(&table.values, live, &mut batches)?;
    // Write the segment number last, so that its presence implies all other entries.
    let number = [Bytes::from_static(number::KEY)];
    copy_values(&table.values, number, &mut batches)?;
    batches.apply()?;
    engine.sync()
}

fn copy_values(
    values: &Memory,
    keys: impl IntoIterator<Item = Bytes>,
    batches: &mut Batches<'_>,
) -> Result<(), Error> {
    keys.into_iter()
        .try_for_each(|key| match values.get(&key)? {
            Some(value) => batches.add(Op::Put(key, value)),
            None => Ok(()),
        })
}
