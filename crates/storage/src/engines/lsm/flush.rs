//! Adds runs to level 0, from the tree's memtable or directly from a sorted stream of writes.
//!
//! A run becomes visible and durable as a whole, with the manifest that lists its files.
//! lsm-tree's own ingestion is not used: it keeps the entries' sequence number in the manifest
//! instead of the table, which then could not be salvaged without it.

use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Builder;
use std::time::Duration;

use lsm_tree::{AbstractTree as _, InternalValue, MemtableId, SeqNo, Slice, ValueType};

use super::writeback::Writeback;
use super::{BLOB_BYTES, BLOBS, Lsm, Shared, TABLES, convert};
use crate::backend::ingest::{Ingest, Write};
use crate::disk::files::sync_dir;
use crate::engines::fjall::STALL_TIMEOUT;
use crate::error::Error;
use crate::key_encoding::StoreKey;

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

impl Lsm {
    /// Like [`Shared::flush`], but fails the tree if the disk hangs, because nothing else watches
    /// the replay of a WAL. The abandoned thread keeps the directory locked.
    pub(super) fn flush_with_timeout(&self) -> Result<(), Error> {
        if self.shared.tree.active_memtable().is_empty() {
            return self.shared.check();
        }
        let (shared, (running, ended)) = (Arc::clone(&self.shared), mpsc::channel::<()>());
        let flush = move || {
            let _running = running;
            shared.flush()
        };
        let Ok(thread) = Builder::new().name("rkv-flush".to_owned()).spawn(flush) else {
            return self.shared.flush();
        };
        // Short waits, so that a pause of the whole process counts as only one of them.
        let is_running =
            |_| ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout);
        if (0..STALL_TIMEOUT.as_secs()).all(is_running) {
            self.is_stuck.store(true, Ordering::Relaxed);
            return Err(self.shared.fail_as_stalled());
        }
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Shared {
    /// Fails the tree after [`STALL_TIMEOUT`], and returns the error.
    pub(super) fn fail_as_stalled(&self) -> Error {
        let message = "fjall: no table could be written to disk for a minute";
        self.fail(&Error::Broken(message.to_owned()))
    }

    /// Writes the memtable to a table. The caller must hold `writing`.
    pub(super) fn flush(&self) -> Result<(), Error> {
        self.check()?;
        let Some(memtable) = self.tree.rotate_memtable() else {
            return Ok(());
        };
        self.make_room(2 * memtable.size() + MANIFEST_BYTES);
        // Open scans keep the memtable, so the table needs only the newest version of a key.
        let mut previous = None;
        let newest = memtable.iter().filter(|entry| {
            let key = &entry.key.user_key;
            previous.replace(key.clone()).as_ref() != Some(key)
        });
        self.add_run(newest.map(Ok), u64::MAX, &[memtable.id()])
    }

    /// Writes `ingest` to tables. The caller must hold `writing`.
    pub(super) fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        // Reads prefer the memtable, whose entries are older.
        self.flush()?;
        let file_bytes = self.headroom().table_bytes();
        self.make_room(ingest.bytes + ingest.bytes.min(file_bytes) + MANIFEST_BYTES);
        let seqno = self.next_seqno.next();
        let writes = (ingest.writes)();
        let writes = writes.filter(|(key, value)| self.prepare_write(key, value.is_none()));
        let pin = |entry: &InternalValue| {
            let value = (!entry.is_tombstone()).then_some(&*entry.value);
            self.pinned.record(&entry.key.user_key, value);
        };
        let mut entries = writes
            .map(|write| to_entry(write, seqno).inspect(pin))
            .peekable();
        match entries.peek() {
            Some(_) => self.add_run(entries, file_bytes, &[]),
            None => Ok(()),
        }
    }

    /// Counts the garbage that a write to `key` leaves. Returns `false` if the write is needless:
    /// an entry that never reached the tree needs no tombstone.
    pub(super) fn prepare_write(&self, key: &[u8], is_delete: bool) -> bool {
        let is_low = self.is_low.load(Ordering::Relaxed);
        let Some(bytes) = (is_delete || is_low).then(|| self.size_of(key)).flatten() else {
            return !is_delete;
        };
        // Log entries are deleted young, so ordinary compactions remove them.
        if is_low || !StoreKey::is_log(key) {
            (self.unflushed_deleted_bytes).fetch_add(bytes, Ordering::Relaxed);
        }
        true
    }

    /// Adds `entries` as files of about `file_bytes`, which replace `memtables`. An error fails the
    /// tree.
    fn add_run(
        &self,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        file_bytes: u64,
        memtables: &[MemtableId],
    ) -> Result<(), Error> {
        let written = self.write_run(entries, file_bytes, memtables);
        written.map_err(|error| self.fail(&convert(error)))?;
        let deleted_bytes = self.unflushed_deleted_bytes.swap(0, Ordering::Relaxed);
        (self.deleted_bytes).fetch_add(deleted_bytes, Ordering::Relaxed);
        if !(self.is_low).swap(self.headroom().is_low(), Ordering::Relaxed) {
            self.compactions.garbage.lock().miss();
        }
        self.compactions.tables_changed();
        Ok(())
    }

    fn write_run(
        &self,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        file_bytes: u64,
        memtables: &[MemtableId],
    ) -> lsm_tree::Result<()> {
        let (mut entries, mut previous) = (entries.peekable(), None);
        let (mut tables, mut blobs) = (Vec::new(), Vec::new());
        while entries.peek().is_some() {
            let mut bytes = 0;
            let [mut to_table, mut to_blob] =
                [TABLES, BLOBS].map(|it| Writeback::new(self.dir.join(it)));
            let part = std::iter::from_fn(|| {
                let entry = entries.next_if(|_| bytes < file_bytes)?;
                Some(entry.and_then(|entry| {
                    let key = &entry.key.user_key;
                    // lsm-tree would write a table in which reads miss entries.
                    if previous.replace(key.clone()).as_ref() >= Some(key) {
                        return Err(io::Error::other("the flushed keys are not sorted").into());
                    }
                    let entry_bytes = key.len() + entry.value.len();
                    match entry.value.len() < BLOB_BYTES as usize {
                        true => to_table.advance(entry_bytes)?,
                        false => to_blob.advance(entry_bytes)?,
                    }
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
            sync_dir(&self.dir.join(BLOBS))?;
        }
        self.compactions.published.add(&tables);
        (self.tree).register_tables(&tables, Some(&blobs), None, memtables, 0)?;
        self.release_versions()
    }
}

#[cfg(test)]
pub(super) mod tests;
