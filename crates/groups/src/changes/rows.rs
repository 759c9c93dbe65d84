//! The stored records of a shard.
//!
//! ```text
//! key:   state prefix | group (8) | row number (8)
//! value: position (16) | size of the track's earlier rows (8) | part of the record
//! ```
//!
//! A large record takes several rows with the same position. Rows are numbered without gaps, so a
//! missing one is an error, a position is found by binary search, and trimming reads no keys.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use rkv_changes::{Position, Record};
use rkv_storage::{Error, Store};

use super::retention::{Mark, Track};
use crate::store::{corrupt, layout};

pub(super) const ROW_HEADER_BYTES: usize = 24;
/// The size of stored rows that a replica keeps in memory for readers that keep up.
const MAX_CACHED_BYTES: usize = 64 << 10;
/// Maximum number of rows that are read at a time.
const READ_ROWS: usize = 256;
/// The size at which such a read ends.
const READ_BYTES: usize = 128 << 10;

/// A decoded row.
pub(crate) struct Row {
    pub(crate) position: Position,
    /// The boundary before it.
    pub(crate) start: Mark,
    part: Bytes,
}

impl Row {
    pub(super) fn put_header(out: &mut Vec<u8>, position: Position, start: Mark) {
        out.put_u64(position.ms);
        out.put_u64(position.seq);
        out.put_u64(start.bytes);
    }

    fn decode(row: u64, value: Option<Bytes>) -> Result<Row, Error> {
        let value = value.filter(|it| it.len() > ROW_HEADER_BYTES);
        let mut part =
            value.ok_or_else(|| corrupt(format!("row {row} of a change log is missing")))?;
        let position = Position::from((part.get_u64(), part.get_u64()));
        let start = Mark {
            row,
            bytes: part.get_u64(),
        };
        Ok(Row {
            position,
            start,
            part,
        })
    }
}

/// The last rows of the shard's own track, including all that the store may lack.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentRows {
    /// Each with the index of its entry.
    rows: VecDeque<(u64, Bytes)>,
    bytes: usize,
    /// The index of a merge whose rows are not stored yet. The log cannot be read meanwhile.
    pub(super) unstored_merge: Option<u64>,
}

impl RecentRows {
    pub(super) fn push(&mut self, index: u64, value: Bytes) {
        self.bytes += value.len();
        self.rows.push_back((index, value));
    }

    /// Returns whether the store has all other rows.
    pub(crate) fn are_complete(&self) -> bool {
        self.unstored_merge.is_none()
    }

    /// Records that the store has all entries up to `index`.
    pub(crate) fn record_stored(&mut self, index: u64) {
        self.unstored_merge.take_if(|merge| *merge <= index);
        while self.bytes > MAX_CACHED_BYTES && self.rows.front().is_some_and(|it| it.0 <= index) {
            self.bytes -= self.rows.pop_front().map_or(0, |(_, value)| value.len());
        }
    }
}

/// The rows of a shard as of one entry. A later entry may delete those below its floor.
pub(crate) struct Rows<'a> {
    pub(super) store: Arc<dyn Store>,
    pub(super) prefix: u32,
    /// The shard's own track is first.
    pub(crate) tracks: Vec<Track>,
    pub(super) recent: Cow<'a, RecentRows>,
}

impl Rows<'_> {
    /// Returns the rows after a position, for a task. The earlier ones may be trimmed meanwhile.
    pub(crate) fn detach_after(mut self, after: Position) -> Result<Rows<'static>, Error> {
        for index in 0..self.tracks.len() {
            self.tracks[index].start.row = self.first_after(&self.tracks[index], after)?;
        }
        Ok(Rows {
            store: self.store,
            prefix: self.prefix,
            tracks: self.tracks,
            recent: Cow::Owned(self.recent.into_owned()),
        })
    }

    /// Returns the number of the first row of `track` that is in memory.
    fn first_recent(&self, track: &Track) -> u64 {
        let is_own = track.group == self.tracks[0].group;
        track.tail.end.row
            - if is_own {
                self.recent.rows.len() as u64
            } else {
                0
            }
    }

    /// Returns whether the records after a position are few, and in memory.
    pub(crate) fn are_cached_after(&self, after: Position) -> bool {
        self.tracks.iter().all(|track| {
            let first = self.first_recent(track);
            let has_earlier_row = || {
                self.get(track, first)
                    .is_ok_and(|row| row.position <= after)
            };
            track.tail.last <= after
                || self.recent.bytes <= 2 * MAX_CACHED_BYTES
                    && (first <= track.start.row || first < track.tail.end.row && has_earlier_row())
        })
    }

    pub(crate) fn get(&self, track: &Track, row: u64) -> Result<Row, Error> {
        let value = match row.checked_sub(self.first_recent(track)) {
            Some(index) => self.recent.rows.get(index as usize).map(|it| it.1.clone()),
            None => self
                .store
                .get(&layout::change_row(self.prefix, track.group, row))?,
        };
        Row::decode(row, value)
    }

    /// Returns the number of the first row for which `is_before` is false.
    pub(crate) fn search(
        &self,
        track: &Track,
        is_before: impl Fn(&Row) -> bool,
    ) -> Result<u64, Error> {
        let (mut low, mut high) = (track.start.row, track.tail.end.row);
        // Most searches end in memory or at the start.
        let mut guesses = [self.first_recent(track), low].into_iter();
        while low < high {
            let guess = guesses.find(|row| (low..high).contains(row));
            let row = guess.unwrap_or(low.midpoint(high));
            match is_before(&self.get(track, row)?) {
                true => low = row + 1,
                false => high = row,
            }
        }
        Ok(low)
    }

    /// Returns the number of the first row after a position.
    pub(crate) fn first_after(&self, track: &Track, after: Position) -> Result<u64, Error> {
        match track.tail.last <= after {
            true => Ok(track.tail.end.row),
            false => self.search(track, |row| row.position <= after),
        }
    }

    /// Returns at least one row, from `first` on.
    fn read_from(&self, track: &Track, first: u64) -> Result<Vec<Row>, Error> {
        let key = |row| layout::change_row(self.prefix, track.group, row);
        let stored = match self.first_recent(track) {
            end if first < end => self
                .store
                .page(&key(first), &key(end), READ_ROWS, READ_BYTES)?,
            _ => Vec::new(),
        };
        if stored.is_empty() {
            return Ok(vec![self.get(track, first)?]);
        }
        let rows = (first..)
            .zip(stored)
            .map(|(row, (key, value)): (u64, (Bytes, Bytes))| {
                Row::decode(row, key.ends_with(&row.to_be_bytes()).then_some(value))
            });
        rows.collect()
    }

    /// Returns the records of a track after a position and up to `through`. If they exceed
    /// `max_bytes`, lowers `through` to the last one returned.
    pub(super) fn records(
        &self,
        track: &Track,
        after: Position,
        through: &mut Position,
        max_bytes: usize,
    ) -> Result<Vec<Record>, Error> {
        let (mut rows, mut bytes) = (Vec::<Row>::new(), 0);
        let mut next = self.first_after(track, after)?;
        'read: while next < track.tail.end.row {
            for row in self.read_from(track, next)? {
                if row.position > *through {
                    break 'read;
                }
                (next, bytes) = (next + 1, bytes + row.part.len());
                if bytes >= max_bytes {
                    *through = row.position;
                }
                rows.push(row);
            }
        }
        let records = rows
            .chunk_by(|a, b| a.position == b.position)
            .map(|rows| Record {
                position: rows[0].position,
                body: match rows {
                    [row] => row.part.clone(),
                    _ => Vec::from_iter(rows.iter().map(|row| &row.part[..]))
                        .concat()
                        .into(),
                },
            });
        Ok(records.collect())
    }
}
