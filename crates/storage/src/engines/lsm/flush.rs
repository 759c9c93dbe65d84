//! Writes to the memtable, and adds runs to level 0: from it, or directly from a sorted stream.
//!
//! A run becomes visible and durable as a whole, with the manifest that lists its files.
//! lsm-tree's own ingestion is not used: it keeps the entries' sequence number in the manifest
//! instead of the table, which then could not be salvaged without it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Builder;
use std::time::Duration;

use bytes::Bytes;
use lsm_tree::{
    AbstractTree as _, InternalValue, MemtableId, SeqNo, Slice, Table, TableId, ValueType,
};
use parking_lot::{Mutex, MutexGuard};

use super::bulk::BulkWriter;
use super::pinned::Pinned;
use super::read::contain;
use super::signals::Signals;
use super::space::SpaceAccount;
use super::tree::Tree;
use super::writeback::Writeback;
use super::{BLOB_BYTES, BLOBS, TABLES, convert};
use crate::backend::ingest::{BulkRange, Ingest, Write};
use crate::backend::{Batch, Op};
use crate::disk::files::sync_dir;
use crate::engines::fjall::{STALL_TIMEOUT, last_ops};
use crate::error::Error;
use crate::key_encoding::StoreKey;
use crate::key_filter::KeyFilter;

/// A generous estimate of the space that a change of the tree needs beside its tables.
const MANIFEST_BYTES: u64 = 256 << 10;

fn to_entry((key, value): Write<'_>, seqno: SeqNo) -> lsm_tree::Result<InternalValue> {
    let Some(value) = value else {
        return Ok(InternalValue::new_tombstone(&*key, seqno));
    };
    let value = Slice::from_reader(&mut value.header.chain(value.body), value.len())?;
    Ok(InternalValue::from_components(
        &*key,
        value,
        seqno,
        ValueType::Value,
    ))
}

/// Fails at an entry that is out of order. lsm-tree would write a table in which reads miss entries.
fn verify_order(
    entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
) -> impl Iterator<Item = lsm_tree::Result<InternalValue>> {
    let mut previous = None;
    entries.map(move |entry| {
        let entry = entry?;
        let key = &entry.key.user_key;
        match previous.replace(key.clone()).as_ref() < Some(key) {
            true => Ok(entry),
            false => Err(io::Error::other("the flushed keys are not sorted").into()),
        }
    })
}

/// The write path of a tree.
pub(super) struct TreeWriter {
    pub(super) tree: Arc<Tree>,
    memtable_bytes: u64,
    /// Held while the memtable is written or flushed.
    writing: Mutex<()>,
    pub(super) pinned: Pinned,
    /// The bulk tables that wait for their placement.
    pub(super) bulk_tables: Mutex<BTreeSet<TableId>>,
    /// The garbage that the writes have left.
    pub(super) space: Arc<SpaceAccount>,
    /// Announces new tables.
    pub(super) signals: Arc<Signals>,
    /// Whether a flush has timed out. Other threads may be blocked on the disk too.
    pub(super) is_stuck: AtomicBool,
}

impl TreeWriter {
    pub(super) fn new(tree: Arc<Tree>, memtable_bytes: u64) -> TreeWriter {
        TreeWriter {
            pinned: Pinned::load(&tree),
            tree,
            memtable_bytes,
            writing: Mutex::new(()),
            bulk_tables: Mutex::default(),
            space: Arc::default(),
            signals: Arc::default(),
            is_stuck: AtomicBool::new(false),
        }
    }

    /// Locks `writing`, which excludes all other writes and flushes.
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    pub(super) fn apply(self: &Arc<Self>, batch: &Batch) -> Result<(), Error> {
        let _writing = self.lock();
        self.tree.insert_batch(|seqno| {
            for op in last_ops(batch) {
                let value = match op {
                    Op::Put(_, value) => Some(&value[..]),
                    Op::Delete(_) => None,
                };
                if self.prepare_write(op.key(), value.is_none()) {
                    self.pinned.record(op.key(), value);
                    match op {
                        Op::Put(key, value) => self.tree.insert(&**key, &**value, seqno),
                        Op::Delete(key) => self.tree.remove(&**key, seqno),
                    };
                }
            }
        });
        self.flush_if_full(|| self.flush_with_timeout())
    }

    /// Writes the value of `entry` again, unless its key has changed since.
    pub(super) fn write_again(&self, entry: &InternalValue) -> Result<(), Error> {
        let key = &entry.key.user_key;
        let _writing = self.lock();
        let newest = contain(|| self.tree.get_internal_entry(key, SeqNo::MAX));
        if !matches!(newest, Ok(Some(newest)) if newest.key.seqno == entry.key.seqno) {
            return Ok(());
        }
        let Ok(Some(value)) = self.tree.get(key) else {
            return Ok(());
        };
        let insert = |seqno| _ = self.tree.insert(key.clone(), &*value, seqno);
        self.tree.insert_batch(insert);
        self.flush_if_full(|| self.flush())
    }

    /// Durably writes the pinned entries in `ranges` again.
    pub(super) fn restore_pinned(&self, ranges: &[Range<Bytes>]) -> Result<(), Error> {
        let _writing = self.lock();
        let entries = self.pinned.entries_in(ranges);
        if entries.is_empty() {
            return Ok(());
        }
        let seqno = self.tree.next_seqno.next();
        for (key, value) in entries {
            self.tree.insert(&*key, &*value, seqno);
        }
        self.tree.visible_seqno.fetch_max(seqno + 1);
        self.flush()
    }

    fn flush_if_full(&self, flush: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let is_full = self.tree.active_memtable().size() > self.memtable_bytes;
        if is_full { flush() } else { Ok(()) }
    }

    /// Like [`TreeWriter::flush`], but fails the tree if the disk hangs, because nothing else watches
    /// the replay of a WAL. The abandoned thread keeps the directory locked.
    pub(super) fn flush_with_timeout(self: &Arc<Self>) -> Result<(), Error> {
        if self.tree.active_memtable().is_empty() {
            return self.tree.check();
        }
        let (writer, (running, finished)) = (Arc::clone(self), mpsc::channel::<()>());
        let flush = move || {
            let _running = running;
            writer.flush()
        };
        let Ok(thread) = Builder::new().name("rkv-flush".to_owned()).spawn(flush) else {
            return self.flush();
        };
        // Short waits, so that a pause of the whole process counts as only one of them.
        let is_running =
            |_| finished.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout);
        if (0..STALL_TIMEOUT.as_secs()).all(is_running) {
            self.is_stuck.store(true, Ordering::Relaxed);
            return Err(self.tree.fail_as_stalled());
        }
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Writes the memtable to a table. The caller must hold `writing`.
    pub(super) fn flush(&self) -> Result<(), Error> {
        self.tree.check()?;
        let Some(memtable) = self.tree.rotate_memtable() else {
            return Ok(());
        };
        self.tree.make_room(2 * memtable.size() + MANIFEST_BYTES);
        // Open scans keep the memtable, so the table needs only the newest version of a key.
        let mut previous = None;
        let newest = memtable.iter().filter(|entry| {
            let key = &entry.key.user_key;
            previous.replace(key.clone()).as_ref() != Some(key)
        });
        self.add_run(newest.map(Ok), &[], u64::MAX, &[memtable.id()])
    }

    /// Writes `ingest` to tables. The caller must hold `writing`.
    pub(super) fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        // Reads prefer the memtable, whose entries are older.
        self.flush()?;
        let file_bytes = self.tree.headroom().table_bytes();
        self.tree
            .make_room(ingest.bytes + ingest.bytes.min(file_bytes) + MANIFEST_BYTES);
        let seqno = self.tree.next_seqno.next();
        let writes = (ingest.writes)();
        let writes = writes.filter(|(key, value)| self.prepare_write(key, value.is_none()));
        let pin = |entry: &InternalValue| {
            let value = (!entry.is_tombstone()).then_some(&*entry.value);
            self.pinned.record(&entry.key.user_key, value);
        };
        let mut entries = writes
            .map(|write| to_entry(write, seqno).inspect(pin))
            .peekable();
        // A low disk needs few tables in level 0.
        let bulk_ranges = if self.space.is_low() {
            &[]
        } else {
            ingest.bulk_ranges
        };
        match entries.peek() {
            Some(_) => self.add_run(entries, bulk_ranges, file_bytes, &[]),
            None => Ok(()),
        }
    }

    /// Counts the garbage that a write to `key` leaves. Returns `false` if the write is needless:
    /// an entry that never reached the tree needs no tombstone.
    fn prepare_write(&self, key: &[u8], is_delete: bool) -> bool {
        let is_low = self.space.is_low();
        let Some(bytes) = (is_delete || is_low)
            .then(|| self.tree.size_of(key))
            .flatten()
        else {
            return !is_delete;
        };
        // Log entries are deleted young, so ordinary compactions remove them.
        if is_low || !StoreKey::is_log(key) {
            self.space.record_delete(bytes);
        }
        true
    }

    /// Adds `entries` as files of about `file_bytes`, which replace `memtables`. An error fails the
    /// tree.
    fn add_run(
        &self,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        bulk_ranges: &[BulkRange],
        file_bytes: u64,
        memtables: &[MemtableId],
    ) -> Result<(), Error> {
        let written = self.write_run(entries, bulk_ranges, file_bytes, memtables);
        written.map_err(|error| self.tree.fail(&convert(error)))?;
        self.space.record_flush(self.tree.headroom());
        self.signals.tables_changed();
        Ok(())
    }

    fn write_run(
        &self,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        bulk_ranges: &[BulkRange],
        file_bytes: u64,
        memtables: &[MemtableId],
    ) -> lsm_tree::Result<()> {
        let mut bulk = BulkWriter::new(&self.tree, bulk_ranges, file_bytes);
        let mut entries = verify_order(entries)
            .filter_map(|entry| entry.and_then(|entry| bulk.offer(entry)).transpose())
            .peekable();
        let (mut tables, mut blobs) = (Vec::new(), Vec::new());
        let mut key_hashes = Vec::new();
        while entries.peek().is_some() {
            let mut bytes = 0;
            let [mut to_table, mut to_blob] =
                [TABLES, BLOBS].map(|it| Writeback::new(self.tree.dir.join(it)));
            let part = std::iter::from_fn(|| {
                let entry = entries.next_if(|_| bytes < file_bytes)?;
                Some(entry.and_then(|entry| {
                    let entry_bytes = entry.key.user_key.len() + entry.value.len();
                    match entry.value.len() < BLOB_BYTES as usize {
                        true => to_table.advance(entry_bytes)?,
                        false => to_blob.advance(entry_bytes)?,
                    }
                    key_hashes.push(KeyFilter::hash(&entry.key.user_key));
                    bytes += entry_bytes as u64;
                    Ok(entry)
                }))
            });
            let (new_tables, new_blobs) = self.tree.flush_to_tables(part)?.unwrap_or_default();
            tables.extend(new_tables);
            blobs.extend(new_blobs.unwrap_or_default());
        }
        if !blobs.is_empty() {
            // lsm-tree syncs a blob file but not its directory.
            sync_dir(&self.tree.dir.join(BLOBS))?;
        }
        drop(entries);
        // The ordinary run must come second: it has the segment's number, which implies all others.
        self.add_bulk_run(&bulk.finish()?)?;
        self.tree.published.add(&tables);
        (self.tree).register_tables(&tables, Some(&blobs), None, memtables, 0)?;
        self.tree.resident_filters.add(&tables, &key_hashes);
        self.tree.release_versions()
    }

    fn add_bulk_run(&self, tables: &[Table]) -> lsm_tree::Result<()> {
        if !tables.is_empty() {
            self.tree.published.add(tables);
            self.tree.register_tables(tables, None, None, &[], 0)?;
            self.bulk_tables.lock().extend(tables.iter().map(Table::id));
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
