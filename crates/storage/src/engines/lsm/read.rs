//! Reads that name the corrupt file and start its repair.
//!
//! lsm-tree's errors name no file, so a failed read is repeated table by table. Its iterators also
//! continue after an error, without the table that failed, and would then return outdated values.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{
    AbstractTree as _, Guard as _, InternalValue, IterGuardImpl, SeqNo, Table, UserKey, UserValue,
};

use super::convert;
use super::files::{Pointer, TreeFile, to_io};
use super::tree::Tree;
use crate::backend::page::Direction;
use crate::engines::fjall::verify::is_corruption;
use crate::error::Error;

/// Larger values are shared with lsm-tree instead of copied. A blob's length has no checksum, so
/// the value may also be gigabytes of untouched memory.
const MAX_COPIED_BYTES: usize = 1 << 20;

/// A merge reads ahead, so its error lies within this many entries of the last one it returned.
const READ_AHEAD_ENTRIES: usize = 4;

/// A read that has met corruption.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FailedRead {
    /// The entry of a key, with its value.
    Key(UserKey),
    /// The first entries of `start..=end`, without their values in blob files.
    Range {
        start: UserKey,
        end: UserKey,
        is_forward: bool,
    },
}

impl FailedRead {
    pub(super) fn range(start: &[u8], end: &[u8], direction: Direction) -> FailedRead {
        FailedRead::Range {
            start: start.into(),
            end: end.into(),
            is_forward: direction == Direction::Forward,
        }
    }
}

/// Runs a read, and converts a panic to an error.
pub(super) fn contain<T>(read: impl FnOnce() -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or(Err(lsm_tree::Error::Unrecoverable))
}

/// Returns the newest entry of `key` in `table`, which may be a tombstone.
pub(super) fn get_in(table: &Table, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
    match table.metadata.key_range.contains_key(key) {
        true => contain(|| table.get(key, SeqNo::MAX, Bloom::get_hash(key))),
        false => Ok(None),
    }
}

/// The entries of a key range in several tables, with all their versions.
pub(super) struct Merged {
    tables: Vec<Table>,
    /// The index of the last table that has failed.
    failed: Arc<AtomicUsize>,
}

impl Merged {
    pub(super) fn new(tables: Vec<Table>) -> Merged {
        let failed = Arc::new(AtomicUsize::new(usize::MAX));
        Merged { tables, failed }
    }

    /// Iterates over `start..=end`. The caller must stop at the first error.
    pub(super) fn entries(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>> + use<'_> {
        let range = UserKey::from(start)..=UserKey::from(end);
        let overlapping = self.tables.iter().enumerate().filter(|(_, table)| {
            let keys = &table.metadata.key_range;
            keys.min() <= range.end() && range.start() <= keys.max()
        });
        let entries = overlapping.map(|(index, table)| {
            table.range(range.clone()).inspect(move |entry| {
                if entry.is_err() {
                    self.failed.store(index, Ordering::Relaxed);
                }
            })
        });
        Merger::new(entries.collect())
    }

    /// Reads as far into `start..=end` as a range read does for its first entry.
    fn read_first(&self, start: &[u8], end: &[u8], direction: Direction) -> lsm_tree::Result<()> {
        contain(|| {
            let mut entries = MvccStream::new(self.entries(start, end))
                .filter(|entry| !entry.as_ref().is_ok_and(InternalValue::is_tombstone));
            (0..READ_AHEAD_ENTRIES)
                .try_for_each(|_| direction.next(&mut entries).transpose().map(drop))
        })
    }

    /// Returns the table that has caused an error.
    pub(super) fn failed(&self) -> Option<TreeFile> {
        let table = self.tables.get(self.failed.load(Ordering::Relaxed));
        table.cloned().map(TreeFile::Table)
    }
}

fn to_bytes(value: UserValue) -> Bytes {
    match value.len() <= MAX_COPIED_BYTES {
        true => Bytes::copy_from_slice(&value),
        false => Bytes::from_owner(value),
    }
}

impl Tree {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match contain(|| self.get_filtered(key)) {
            Ok(value) => Ok(value.map(to_bytes)),
            Err(error) => Err(self.read_failure(error, FailedRead::Key(key.into()))),
        }
    }

    /// Returns the size of the entry under `key`, or `None` if there is none. An unreadable entry
    /// counts as present.
    pub(super) fn size_of(&self, key: &[u8]) -> Option<u64> {
        let value_bytes = match contain(|| self.live_entry(key)) {
            Ok(entry) => {
                let entry = entry?;
                let blob_bytes = Pointer::of(&entry).map(|blob| u64::from(blob.value_bytes));
                blob_bytes.unwrap_or(entry.value.len() as u64)
            }
            Err(error) => {
                self.read_failure(error, FailedRead::Key(key.into()));
                0
            }
        };
        Some(key.len() as u64 + value_bytes)
    }

    /// Converts the error of `read`. If it means corruption, starts the repair.
    pub(super) fn read_failure(&self, error: lsm_tree::Error, read: FailedRead) -> Error {
        if !is_corruption(&error) {
            return convert(error);
        }
        // There is none if the error was transient, or the file has been replaced meanwhile.
        let file = match &read {
            FailedRead::Key(key) => self.locate_key(key),
            FailedRead::Range { .. } => self.repeat(&read).and_then(|(_, file)| file),
        };
        let cause = self.describe_failure(error, file.as_ref());
        self.suspects.report(file.map(|file| file.id()), &cause);
        self.suspects.report_read(read);
        Error::Corrupt(cause)
    }

    pub(super) fn describe_failure(
        &self,
        error: lsm_tree::Error,
        file: Option<&TreeFile>,
    ) -> String {
        let path = file.map_or(&*self.dir, TreeFile::path);
        format!("failed to read {}: {}", path.display(), to_io(error))
    }

    /// Repeats `read`. If it meets corruption again, returns the error, and the file if it is known.
    pub(super) fn repeat(&self, read: &FailedRead) -> Option<(lsm_tree::Error, Option<TreeFile>)> {
        let (error, file) = match read {
            FailedRead::Key(key) => (
                contain(|| self.get_filtered(key)).err()?,
                self.locate_key(key),
            ),
            FailedRead::Range {
                start,
                end,
                is_forward,
            } => {
                let direction = if *is_forward {
                    Direction::Forward
                } else {
                    Direction::Backward
                };
                let merged = Merged::new(self.tables());
                (
                    merged.read_first(start, end, direction).err()?,
                    merged.failed(),
                )
            }
        };
        is_corruption(&error).then_some((error, file))
    }

    /// Returns the file that keeps `key` from being read.
    fn locate_key(&self, key: &[u8]) -> Option<TreeFile> {
        let version = self.inner.current_version();
        for table in version.iter_tables() {
            let blob = match get_in(table, key) {
                Ok(None) => continue,
                Ok(Some(entry)) => version.blob_files.get(Pointer::of(&entry)?.file),
                Err(_) => None,
            };
            // A table is also at fault if it refers to a blob file that the tree does not have.
            let blob = blob.cloned().map(TreeFile::Blob);
            return Some(blob.unwrap_or_else(|| TreeFile::Table(table.clone())));
        }
        None
    }

    /// Converts the error of a forward read of keys that has reached `start`.
    pub(super) fn range_failure(&self, error: lsm_tree::Error, start: &[u8], end: &[u8]) -> Error {
        self.read_failure(error, FailedRead::range(start, end, Direction::Forward))
    }
}

/// A snapshot of a range, which ends at its first error.
pub(super) struct Entries {
    /// `None` after an error.
    guards: Option<Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>>,
    direction: Direction,
    /// The bounds of the unread range. Each may itself have been read or be excluded.
    start: UserKey,
    end: UserKey,
    /// A scan must not keep the tree open.
    tree: Weak<Tree>,
}

impl Entries {
    /// `start..end` must not be empty.
    pub(super) fn new(tree: &Arc<Tree>, start: &[u8], end: &[u8], to: Direction) -> Entries {
        Entries {
            guards: Some(tree.range(start, end)),
            direction: to,
            start: start.into(),
            end: end.into(),
            tree: Arc::downgrade(tree),
        }
    }

    /// Converts an error. `key` is that of the entry if only its value is unreadable.
    fn fail(&mut self, error: lsm_tree::Error, key: Option<UserKey>) -> Error {
        self.guards = None;
        let Some(tree) = self.tree.upgrade() else {
            return Error::Closed;
        };
        let read = match key {
            Some(key) => FailedRead::Key(key),
            None => FailedRead::range(&self.start, &self.end, self.direction),
        };
        tree.read_failure(error, read)
    }
}

impl Iterator for Entries {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let (guards, reached) = (self.guards.as_mut()?, Cell::new(None));
        let remember = |key: &UserKey| {
            reached.set(Some(key.clone()));
            true
        };
        let next = contain(|| {
            let guard = self.direction.next(guards);
            guard.map(|guard| guard.into_inner_if(remember)).transpose()
        });
        let (key, value) = match next {
            Ok(entry) => entry?,
            Err(error) => return Some(Err(self.fail(error, reached.take()))),
        };
        let entry = (Bytes::copy_from_slice(&key), to_bytes(value?));
        match self.direction {
            Direction::Forward => self.start = key,
            Direction::Backward => self.end = key,
        }
        Some(Ok(entry))
    }
}
