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

mod actions;
pub(crate) mod skipped;

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, EntryPage, PageRange};
use rkv_messages::handler::{Action, BoxFuture, HandlerError, RawEntries, ScanPage};
use rkv_messages::machine::check_size;
use rkv_messages::message::{Span, VnodeId};
use rkv_quorum::clock::Timestamp;
use rkv_ring::{NodeName, Partition, Slot};
use xxhash_rust::xxh3::xxh3_64;

use crate::service::partition_reader::{cursor_of, position, sorted_key, user_key};
use crate::service::scheduled::{Kind, MessageIds};
use crate::settings::Limits;
use skipped::Skipping;

pub(crate) const MAX_KEY_BYTES: usize = 4 << 10;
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

/// Returns an entry with `value` that any write supersedes.
pub(crate) fn unversioned(value: &[u8]) -> Bytes {
    Version { time: 0, writer: 0 }.entry(true, value)
}

/// Returns the reply that follows the tombstone of a receipt. It is empty if none was kept.
pub(crate) fn reply_of(receipt: &Bytes) -> Bytes {
    receipt.slice(receipt.len().min(VERSION_BYTES + 1)..)
}

/// Returns the tombstone with which `node` deletes `entry`.
pub(crate) fn tombstone_of(entry: &[u8], node: &NodeName, wall_ms: u64) -> Bytes {
    Version::after(time_of(entry), node, wall_ms).entry(false, &[])
}

/// Returns the entry with which `node` replaces the value of `entry`.
pub(crate) fn rewritten(entry: &[u8], value: &[u8], node: &NodeName, wall_ms: u64) -> Bytes {
    Version::after(time_of(entry), node, wall_ms).entry(true, value)
}

#[derive(Clone, Copy)]
struct Version {
    time: u64,
    writer: u64,
}

impl Version {
    /// Returns a version of `node` that supersedes those up to the time `latest`.
    fn after(latest: Option<u64>, node: &NodeName, wall_ms: u64) -> Version {
        let next = latest.map_or(0, |time| time.saturating_add(1));
        Version {
            time: next.max(wall_ms << COUNTER_BITS),
            writer: xxh3_64(node.as_str().as_bytes()),
        }
    }

    fn entry(self, is_value: bool, content: &[u8]) -> Bytes {
        let [time, writer] = [self.time, self.writer].map(u64::to_be_bytes);
        [&time[..], &writer, &[u8::from(is_value)], content]
            .concat()
            .into()
    }
}

/// The stored entries of a partition, by store key.
pub trait EntrySource {
    /// Returns one entry.
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, HandlerError>;
    /// Returns a page of entries, including tombstones.
    fn page(&self, range: &PageRange) -> Result<EntryPage, HandlerError>;
    /// Fails if `service` cannot receive `command` as a message.
    fn check_message(&self, service: &str, command: &[u8]) -> Result<(), HandlerError>;
    /// Returns the milliseconds since the [`Invocation`] was created.
    fn elapsed_ms(&self) -> u64;
}

/// The numbers of timers and of messages that a command may add, or has added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScheduleCounts {
    pub(crate) timers: usize,
    pub(crate) messages: usize,
}

/// The circumstances of one call of a handler.
pub struct Invocation {
    pub(crate) node: NodeName,
    pub(crate) vnode_id: VnodeId,
    pub(crate) slots: Span,
    pub(crate) wall_ms: u64,
    /// The Unix time as timers see it.
    pub(crate) timer_wall_ms: u64,
    /// The monotonic time.
    pub(crate) now_ms: u64,
    /// Whether the peers contradict `wall_ms`, so that no timer may be set.
    pub(crate) is_clock_disputed: bool,
    pub(crate) is_fallback: bool,
    /// Differs from that of every other invocation.
    pub(crate) unique_id: u128,
    /// The timers and messages that it may add, or why it may not use them.
    pub(crate) schedule_capacity: Result<ScheduleCounts, &'static str>,
    /// The permits for its futures, or why it may not start any.
    pub(crate) futures: Result<Limits, &'static str>,
    /// Set if its messages are numbered, as on Raft.
    pub(crate) message_ids: Option<MessageIds>,
    /// Set only by an injected bug.
    pub(crate) ignores_receipts: bool,
}

/// Everything that takes effect if a command succeeds.
#[derive(Default)]
pub(crate) struct Buffer {
    /// The new value of each store key. `None` deletes it.
    pub(crate) writes: BTreeMap<Bytes, Option<Bytes>>,
    write_bytes: usize,
    /// The new timers and messages.
    scheduled: ScheduleCounts,
    pub(crate) futures: Vec<BoxFuture>,
    pub(crate) deferred: Option<BoxFuture<Result<Bytes, HandlerError>>>,
}

impl Buffer {
    fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), HandlerError> {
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
}

/// The reads and buffered writes of one command.
pub(crate) struct Transaction<'a> {
    invocation: &'a Invocation,
    source: &'a dyn EntrySource,
    pub(crate) skipped: Skipping<'a>,
    /// The last key that was read, and its entry. Most commands write that key next.
    last_read: RefCell<Option<(Bytes, Option<Bytes>)>>,
    pub(crate) buffer: Buffer,
    /// Identifies the call, and starts the IDs of its messages.
    pub(crate) origin: u128,
    /// Whether the command has tried to write.
    pub(crate) has_written: bool,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(invocation: &'a Invocation, source: &'a dyn EntrySource) -> Transaction<'a> {
        Transaction {
            invocation,
            source,
            skipped: Skipping::Never,
            last_read: RefCell::default(),
            buffer: Buffer::default(),
            origin: invocation.unique_id,
            has_written: false,
        }
    }

    /// Removes the writes, and returns the entries to store. They supersede the stored versions,
    /// unless the coordinator has assigned an earlier `timestamp`; the later version then stays.
    pub(crate) fn commit(
        &mut self,
        timestamp: Option<Timestamp>,
    ) -> Result<BTreeMap<Bytes, Bytes>, HandlerError> {
        let writes = std::mem::take(&mut self.buffer.writes);
        let stored = writes.keys().map(|key| self.stored(key));
        let stored: Vec<Option<Bytes>> = stored.collect::<Result<_, _>>()?;
        let version = match timestamp {
            Some(timestamp) => Version {
                time: timestamp.time | COORDINATED,
                writer: timestamp.boot,
            },
            None => {
                let latest = stored
                    .iter()
                    .flatten()
                    .filter_map(|entry| time_of(entry))
                    .max();
                Version::after(latest, &self.invocation.node, self.invocation.wall_ms)
            }
        };
        let entries = writes
            .into_iter()
            .zip(stored)
            .map(|((key, value), stored)| {
                // A receipt is a tombstone, so that it is reaped.
                let is_value = value.is_some() && Kind::of(&key) != Some(Kind::Receipt);
                let entry = version.entry(is_value, &value.unwrap_or_default());
                (key, entry.max(stored.unwrap_or_default()))
            });
        Ok(entries.collect())
    }

    /// Returns the entry under a store key, without this command's writes.
    pub(crate) fn stored(&self, store_key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        let mut last_read = self.last_read.borrow_mut();
        if let Some((_, entry)) = last_read.as_ref().filter(|(key, _)| key == store_key) {
            return Ok(entry.clone());
        }
        let entry = self.source.get(store_key)?;
        *last_read = Some((store_key.clone(), entry.clone()));
        Ok(entry)
    }

    fn value(&self, store_key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        match self.buffer.writes.get(store_key) {
            Some(written) => Ok(written.clone()),
            None => Ok(self.stored(store_key)?.as_ref().and_then(value_of)),
        }
    }

    fn store_key(&self, key: &[u8]) -> Result<Bytes, HandlerError> {
        check_size("the key", key.len(), MAX_KEY_BYTES).map_err(HandlerError::TooLarge)?;
        let Span { first, last } = self.invocation.slots;
        let Slot(slot) = Slot::of(key);
        match (first..=last).contains(&slot) {
            true => Ok(sorted_key(self.invocation.vnode_id.service, slot, key)),
            false => Err(HandlerError::OtherPartition(Bytes::copy_from_slice(key))),
        }
    }
}

impl RawEntries for Transaction<'_> {
    fn node(&self) -> &NodeName {
        &self.invocation.node
    }

    fn partition(&self) -> Partition {
        self.invocation.vnode_id.partition
    }

    fn unix_ms(&self) -> u64 {
        (self.invocation.timer_wall_ms).saturating_add(self.source.elapsed_ms())
    }

    fn is_fallback(&self) -> bool {
        self.invocation.is_fallback
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, HandlerError> {
        self.value(&self.store_key(key)?)
    }

    fn write(&mut self, key: &[u8], value: Option<Bytes>) -> Result<(), HandlerError> {
        self.skipped.check(key)?;
        self.has_written = true;
        self.buffer.write(self.store_key(key)?, value)
    }

    fn may_skip(&self, key: &Bytes, error: &HandlerError) -> bool {
        self.skipped.skip(key, error)
    }

    fn perform(&mut self, call_key: &[u8], action: Action<'_>) -> Result<(), HandlerError> {
        self.buffer_action(call_key, action)
    }

    fn scan(
        &self,
        prefix: &[u8],
        from: Cursor,
        limit: usize,
    ) -> Result<ScanPage<Bytes>, HandlerError> {
        let service = self.invocation.vnode_id.service;
        let (start, limit) = (position(service, &from), limit.max(1));
        let range = PageRange {
            prefix: Bytes::copy_from_slice(prefix),
            from,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let page = self.source.page(&range)?;
        let end = position(service, &page.next);
        let written = self
            .buffer
            .writes
            .range(start..)
            .take_while(|(key, _)| **key < end);
        let written = written.filter(|(key, _)| Kind::of(key).is_none());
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
        let next = Some(next).filter(|next| next.slot <= self.invocation.slots.last);
        Ok(ScanPage { entries, next })
    }
}
