//! The keys that a leader's recent entries have changed, and the encoding in which nodes poll them.
//!
//! A leader keeps this log in memory, and only while some node polls it. Positions are Raft log
//! indexes. A reader whose position is no longer covered learns that it has missed changes.

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};

use super::keyspace_commands::KeyspaceCommand;
use super::{EncodedRequest, Request, put, take};

/// Maximum size of a shard's log.
const MAX_BYTES: usize = 2 << 20;
/// Approximate memory per entry, apart from its keys.
const ENTRY_BYTES: usize = 64;
/// The first byte of a page. The error reply of a version without change logs never starts with it.
const PAGE_TAG: u8 = 0xFF;

/// A position in the log of a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The group's number and generation.
    pub(crate) group: (u64, u32),
    pub(crate) index: u64,
}

/// A request for the changes after a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Poll {
    /// The expected half-open slot range of the shard. The request goes to the owner of the first.
    pub(crate) slots: (u16, u16),
    /// Whether the leader delays an empty reply.
    pub(crate) waits: bool,
    /// `None` asks only for the current position.
    pub(crate) after: Option<Cursor>,
}

/// The reply to a [`Poll`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    /// The half-open slot range of the shard.
    pub(crate) slots: (u16, u16),
    /// The page has all changes after this index, up to and including `to`.
    pub(crate) from: u64,
    pub(crate) to: Cursor,
    pub(crate) changes: Vec<Change>,
}

/// The effect of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) index: u64,
    /// See [`EncodedRequest::with_origin`]; 0 if the request had none.
    pub(crate) origin: u64,
    /// The changed keys, possibly repeated. `None` if any key may have changed.
    pub(crate) keys: Option<Vec<Bytes>>,
}

/// The changes of the entries that a leader has appended after some index.
#[derive(Debug)]
pub(crate) struct InvalidationLog {
    since: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    index: u64,
    origin: u64,
    has_all_keys: bool,
    /// Length-prefixed keys.
    keys: Vec<u8>,
}

impl InvalidationLog {
    /// Returns a log that starts after the entry `since`.
    pub(crate) fn new(since: u64) -> InvalidationLog {
        InvalidationLog {
            since,
            entries: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Returns the index up to which changes are unknown.
    pub(crate) fn since(&self) -> u64 {
        self.since
    }

    /// Records that an entry changes a key, or any key if `key` is `None`.
    pub(crate) fn record(&mut self, index: u64, key: Option<&[u8]>) {
        if index <= self.since {
            return;
        }
        if self.entries.back().is_none_or(|last| last.index != index) {
            self.bytes += ENTRY_BYTES;
            self.entries.push_back(Entry {
                index,
                origin: 0,
                has_all_keys: false,
                keys: Vec::new(),
            });
        }
        if let Some(last) = self.entries.back_mut() {
            let before = last.keys.len();
            match key {
                Some(key) => put(&mut last.keys, key),
                None => last.has_all_keys = true,
            }
            self.bytes += last.keys.len() - before;
        }
        while let Some(first) = self.entries.front().filter(|_| self.bytes > MAX_BYTES) {
            self.discard_through(first.index);
        }
    }

    /// Attributes the last recorded entry to `origin`, if it has this index.
    pub(crate) fn set_origin(&mut self, index: u64, origin: u64) {
        if let Some(last) = self.entries.back_mut().filter(|it| it.index == index) {
            last.origin = origin;
        }
    }

    /// Discards the changes up to and including `index`.
    pub(crate) fn discard_through(&mut self, index: u64) {
        while let Some(first) = self.entries.front().filter(|it| it.index <= index) {
            self.bytes -= ENTRY_BYTES + first.keys.len();
            self.since = first.index;
            self.entries.pop_front();
        }
    }

    fn between(&self, from: u64, to: u64) -> impl Iterator<Item = &Entry> {
        let first = self.entries.partition_point(|it| it.index <= from);
        let entries = self.entries.range(first..);
        entries.take_while(move |it| it.index <= to)
    }

    /// Returns the index from which a poll continues without a gap, if it does.
    fn continues(&self, poll: &Poll, slots: (u16, u16), applied: Cursor) -> Option<u64> {
        let after = poll.after.filter(|it| it.group == applied.group)?;
        (poll.slots == slots && after.index >= self.since).then_some(after.index)
    }

    /// Returns whether the reply to a poll would have changes or report a gap.
    pub(crate) fn has_news(&self, poll: &Poll, slots: (u16, u16), applied: Cursor) -> bool {
        let from = self.continues(poll, slots, applied);
        from.is_none_or(|from| self.between(from, applied.index).next().is_some())
    }

    /// Returns the encoded [`Page`] for a poll. `applied` must not be below [`InvalidationLog::since`].
    pub(crate) fn page(&self, poll: &Poll, slots: (u16, u16), applied: Cursor) -> Bytes {
        let from = self.continues(poll, slots, applied);
        let from = from.unwrap_or(applied.index);
        let mut out = vec![PAGE_TAG];
        put_slots(&mut out, slots);
        out.put_u64(from);
        applied.put(&mut out);
        for entry in self.between(from, applied.index) {
            out.put_u64(entry.index);
            out.put_u64(entry.origin);
            out.put_u8(entry.has_all_keys.into());
            put(&mut out, &entry.keys);
        }
        out.into()
    }
}

fn put_slots(out: &mut Vec<u8>, (first, end): (u16, u16)) {
    out.put_u16(first);
    out.put_u16(end);
}

fn take_slots(bytes: &mut impl Buf) -> Option<(u16, u16)> {
    let (first, end) = (bytes.try_get_u16().ok()?, bytes.try_get_u16().ok()?);
    (first < end && end <= rkv_ring::SLOTS).then_some((first, end))
}

impl Cursor {
    fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.group.0);
        out.put_u32(self.group.1);
        out.put_u64(self.index);
    }

    fn take(bytes: &mut impl Buf) -> Option<Cursor> {
        Some(Cursor {
            group: (bytes.try_get_u64().ok()?, bytes.try_get_u32().ok()?),
            index: bytes.try_get_u64().ok()?,
        })
    }
}

impl Poll {
    pub(crate) fn encode(&self) -> EncodedRequest {
        let mut out = vec![u8::from(self.waits)];
        put_slots(&mut out, self.slots);
        self.after.iter().for_each(|it| it.put(&mut out));
        let request = Request::single(vec![KeyspaceCommand::CHANGES.into(), out.into()]);
        request.into()
    }

    /// Decodes the command of [`Poll::encode`]. `None` for any other command.
    pub(crate) fn decode(args: &[Bytes]) -> Option<Poll> {
        let mut bytes = match args {
            [name, bytes] if name == KeyspaceCommand::CHANGES => &bytes[..],
            _ => return None,
        };
        Some(Poll {
            waits: bytes.try_get_u8().ok()? != 0,
            slots: take_slots(&mut bytes)?,
            after: Cursor::take(&mut bytes),
        })
    }
}

impl Page {
    /// Decodes the output of [`InvalidationLog::page`]. `None` if it is anything else.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Page> {
        bytes.try_get_u8().ok().filter(|tag| *tag == PAGE_TAG)?;
        let mut page = Page {
            slots: take_slots(&mut bytes)?,
            from: bytes.try_get_u64().ok()?,
            to: Cursor::take(&mut bytes)?,
            changes: Vec::new(),
        };
        while !bytes.is_empty() {
            let (index, origin) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
            let has_all_keys = bytes.try_get_u8().ok()? != 0;
            let keys = rkv_messages::redis::split(take(&mut bytes)?)?;
            page.changes.push(Change {
                index,
                origin,
                keys: (!has_all_keys).then_some(keys),
            });
        }
        Some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOTS: (u16, u16) = (0, 100);

    fn at(index: u64) -> Cursor {
        let group = (7, 0);
        Cursor { group, index }
    }

    fn read(log: &InvalidationLog, after: Cursor, applied: u64) -> Page {
        let poll = Poll {
            slots: SLOTS,
            waits: true,
            after: Some(after),
        };
        assert_eq!(Poll::decode(&poll.encode().to_commands()[0]), Some(poll));
        Page::decode(log.page(&poll, SLOTS, at(applied))).unwrap()
    }

    #[test]
    fn page_has_only_applied_changes_after_the_cursor() {
        let mut log = InvalidationLog::new(10);
        log.record(11, Some(b"a"));
        log.record(12, Some(b"b"));
        log.record(12, Some(b"c"));
        log.set_origin(12, 5);
        log.record(13, None);
        let change = |index, origin, keys| Change {
            index,
            origin,
            keys,
        };
        let twelfth = change(12, 5, Some(vec!["b".into(), "c".into()]));
        assert_eq!(read(&log, at(11), 12).changes, [twelfth]);
        assert_eq!(read(&log, at(12), 20).changes, [change(13, 0, None)]);
    }

    #[test]
    fn reader_behind_the_log_or_of_another_group_sees_a_gap() {
        let mut log = InvalidationLog::new(10);
        assert_eq!(read(&log, at(10), 12).from, 10);
        assert_eq!(read(&log, at(9), 12).from, 12);
        let group = (7, 1);
        assert_eq!(read(&log, Cursor { group, index: 10 }, 12).from, 12);
        for _ in 0..3 {
            log.record(13, Some(&vec![0; MAX_BYTES / 2]));
        }
        assert_eq!((log.bytes, read(&log, at(12), 14).from), (0, 14));
    }
}
