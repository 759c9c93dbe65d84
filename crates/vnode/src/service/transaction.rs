//! The entries of a [`Handler`](crate::Handler), and the buffered writes of one command.
//!
//! ```text
//! entry = HLC time (8) | writer (8) | 1 | value
//!         HLC time (8) | writer (8) | 0             a tombstone
//! ```
//!
//! Numbers are big-endian, so the later of two versions is the greater byte string. All writes of a
//! command have the same time and writer. Of two concurrent commands, the same one therefore wins
//! for every key that both wrote.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, PageRange};
use rkv_messages::handler::{HandlerError, RawEntries, ScanPage};
use rkv_messages::machine::check_size;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{NodeName, Partition};
use xxhash_rust::xxh3::xxh3_64;

use crate::service::Context;
use crate::service::partition_reader::{PartitionReader, cursor_of, user_key};

const MAX_KEY_BYTES: usize = 4 << 10;
/// Limits on the writes of one command.
const MAX_WRITES: usize = 10_000;
const MAX_WRITE_BYTES: usize = 16 << 20;

/// The length of an entry's time and writer.
const VERSION_BYTES: usize = 16;
/// The number of low bits of an HLC time that count within a millisecond.
const COUNTER_BITS: u32 = 16;
/// Set in the times that coordinators assign. They thus supersede the times that owners assigned
/// earlier in the same millisecond, which the coordinator's clock has not seen.
const COORDINATED: u64 = 1 << (COUNTER_BITS - 1);

/// Returns an entry's HLC time, or `None` if the entry is malformed.
pub(crate) fn time_of(entry: &[u8]) -> Option<u64> {
    let time = entry.first_chunk().filter(|_| entry.len() > VERSION_BYTES);
    time.copied().map(u64::from_be_bytes)
}

/// Returns the Unix time in milliseconds of a tombstone, or `None` for any other entry.
pub(crate) fn deleted_ms(entry: &[u8]) -> Option<u64> {
    let time = time_of(entry).filter(|_| entry[VERSION_BYTES] == 0);
    time.map(|time| time >> COUNTER_BITS)
}

/// Returns an entry's value, or `None` for a tombstone.
pub(crate) fn value_of(entry: &Bytes) -> Option<Bytes> {
    (entry.get(VERSION_BYTES) == Some(&1)).then(|| entry.slice(VERSION_BYTES + 1..))
}

/// The reads and buffered writes of one command.
pub(crate) struct Transaction<'a> {
    cx: &'a Context<'a>,
    reader: PartitionReader<'a>,
    /// The new value of each store key. `None` deletes it.
    writes: BTreeMap<Bytes, Option<Bytes>>,
    write_bytes: usize,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(cx: &'a Context<'a>, reader: PartitionReader<'a>) -> Transaction<'a> {
        Transaction {
            cx,
            reader,
            writes: BTreeMap::new(),
            write_bytes: 0,
        }
    }

    /// Returns the entries to store. They supersede the stored versions, unless the coordinator
    /// has assigned an earlier `timestamp`; the later version of a key then stays.
    pub(crate) fn commit(
        self,
        timestamp: Option<Timestamp>,
    ) -> Result<BTreeMap<Bytes, Bytes>, HandlerError> {
        let stored = self.writes.keys().map(|key| self.stored(key));
        let stored: Vec<Option<Bytes>> = stored.collect::<Result<_, _>>()?;
        let (time, writer) = match timestamp {
            Some(timestamp) => (timestamp.time | COORDINATED, timestamp.boot),
            None => {
                let latest = stored.iter().flatten().filter_map(|it| time_of(it)).max();
                let next = latest.map_or(0, |time| time.saturating_add(1));
                let writer = xxh3_64(self.cx.node.as_str().as_bytes());
                (next.max(self.cx.wall_ms << COUNTER_BITS), writer)
            }
        };
        let version = [time.to_be_bytes(), writer.to_be_bytes()].concat();
        let entries = self.writes.into_iter().zip(stored);
        let entries = entries.map(|((key, value), stored)| {
            let (kind, value) = ([u8::from(value.is_some())], value.unwrap_or_default());
            let entry = Bytes::from([&version[..], &kind, &value[..]].concat());
            (key, entry.max(stored.unwrap_or_default()))
        });
        Ok(entries.collect())
    }

    fn stored(&self, store_key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        (self.cx.held)(store_key).map_err(|error| HandlerError::Storage(error.to_string()))
    }

    fn store_key(&self, key: &[u8]) -> Result<Bytes, HandlerError> {
        check_size("the key", key.len(), MAX_KEY_BYTES).map_err(HandlerError::TooLarge)?;
        let other = || HandlerError::OtherPartition(Bytes::copy_from_slice(key));
        self.reader.store_key(key).ok_or_else(other)
    }
}

impl RawEntries for Transaction<'_> {
    fn node(&self) -> &NodeName {
        self.cx.node
    }

    fn partition(&self) -> Partition {
        self.cx.partition
    }

    fn unix_ms(&self) -> u64 {
        self.cx.wall_ms
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, HandlerError> {
        let key = self.store_key(key)?;
        match self.writes.get(&key) {
            Some(written) => Ok(written.clone()),
            None => Ok(self.stored(&key)?.as_ref().and_then(value_of)),
        }
    }

    fn write(&mut self, key: &[u8], value: Option<Bytes>) -> Result<(), HandlerError> {
        let key = self.store_key(key)?;
        let size = |value: &Option<Bytes>| key.len() + value.as_ref().map_or(0, Bytes::len);
        let replaced = self.writes.get(&key).map(size);
        if replaced.is_none() && self.writes.len() >= MAX_WRITES {
            let text = format!("the command writes more than {MAX_WRITES} keys");
            return Err(HandlerError::TooLarge(text));
        }
        let bytes = self.write_bytes - replaced.unwrap_or(0) + size(&value);
        check_size("the command's write batch", bytes, MAX_WRITE_BYTES)
            .map_err(HandlerError::TooLarge)?;
        self.write_bytes = bytes;
        self.writes.insert(key, value);
        Ok(())
    }

    fn scan(
        &self,
        prefix: &[u8],
        from: Cursor,
        limit: usize,
    ) -> Result<ScanPage<Bytes>, HandlerError> {
        let (start, limit) = (self.reader.position(&from), limit.max(1));
        let range = PageRange {
            prefix: Bytes::copy_from_slice(prefix),
            from,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let page = self.reader.page(&range);
        let page = page.map_err(|error| HandlerError::Storage(error.to_string()))?;
        let end = self.reader.position(&page.next);
        let written = self.writes.range(start..).take_while(|(it, _)| **it < end);
        let stored = page.entries.into_iter();
        let mut values: BTreeMap<_, _> = stored.map(|(key, it)| (key, value_of(&it))).collect();
        values.extend(written.map(|(key, value)| (key.clone(), value.clone())));

        let (mut entries, mut next) = (Vec::new(), page.next);
        for (store_key, value) in values {
            let key = user_key(&store_key).filter(|key| key.starts_with(prefix));
            let Some(entry) = key.zip(value) else {
                continue;
            };
            if entries.len() == limit {
                next = cursor_of(&store_key);
                break;
            }
            entries.push(entry);
        }
        let next = Some(next).filter(|next| *next < self.reader.end());
        Ok(ScanPage { entries, next })
    }
}
