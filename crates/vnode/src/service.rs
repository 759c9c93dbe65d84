//! The traits that a service implements to run on the ring.
//!
//! The framework stores the bytes, and the service defines their meaning. A vnode's entries are
//! kept in the node's store under the service's ID, ordered by slot. The framework reads, writes,
//! hands off, compares and drops them. The service defines what a command does and how two versions
//! of an entry merge.
//!
//! Only [`Vnode::handle_command`] and [`Vnode::merge`] are required. The other methods add support
//! for batches, coverage, tombstones, expiry, flushes and collections.
//!
//! The callbacks follow `riak_core_vnode`: `handle_command`, the handoff item (`merge`, `digest`),
//! `handoff_starting`, `handoff_finished`, `handoff_cancelled`, `start` and `stop`. The framework
//! itself implements the equivalents of `is_empty`, `delete` and the fold.
//!
//! - [`handler`]: hosts a [`Handler`](crate::Handler) on these traits.
//! - `call`, `job`, `lifecycle`, `work`: a command, and the calls of a handler outside the lock.
//! - `transaction`: buffers a handler's writes.
//! - `scheduled`: the stored form of its timers, messages and receipts. `failure`: why they fail.
//! - `backlog`, `time_share`, `admin`, `conditions`: their limits, their share of the handler's
//!   time, and what an operator sees and does. The ring and Raft share all of the above.
//! - `resources`: what a node's services share, namely the limits in `memory` and the journal of
//!   `aborts`.
//! - [`partition_reader`]: reads a service's entries by prefix.
//! - [`ping`]: a minimal service.

pub(crate) mod aborts;
pub(crate) mod admin;
pub(crate) mod backlog;
pub(crate) mod call;
pub(crate) mod conditions;
pub(crate) mod failure;
pub mod handler;
pub(crate) mod job;
pub(crate) mod lifecycle;
pub(crate) mod memory;
pub mod partition_reader;
pub mod ping;
pub(crate) mod resources;
pub(crate) mod scheduled;
pub(crate) mod time_share;
pub(crate) mod transaction;
pub(crate) mod work;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, NO_COVERAGE};
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_quorum::clock::Timestamp;
use rkv_ring::{FlushWatermarks, NodeName, Partition};

use crate::raft::RaftHandler;
use crate::service::job::DetachedVnode;
use crate::service::partition_reader::PartitionReader;

#[doc(hidden)]
pub use crate::compat::vnode_names::*;

/// The start of the error that [`catch_panic`] returns.
pub(crate) const PANICKED: &str = "the service's own code panicked";

/// Runs user code, and returns a description of its panic as an error.
#[doc(hidden)]
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        format!("{PANICKED}: {}", message.unwrap_or("see the node's log"))
    })
}

/// Returns the entry under a store key, or `None` if there is none.
pub type EntryLookup<'a> = &'a dyn Fn(&Bytes) -> Result<Option<Bytes>, rkv_storage::Error>;

/// Calls a closure with the borrowed entry under a store key, or with `None` if there is none.
pub type BorrowedLookup<'a> =
    &'a dyn Fn(&Bytes, &mut dyn FnMut(Option<&[u8]>)) -> Result<(), rkv_storage::Error>;

/// The state available to a vnode while it handles one command.
pub struct Context<'a> {
    /// This node's name.
    pub node: &'a NodeName,
    /// The vnode's partition.
    pub partition: Partition,
    /// Unix time in milliseconds.
    pub wall_ms: u64,
    /// Set while the replica may have lost acknowledged writes. The vnode must reject a write at or
    /// below this timestamp with [`Answer::Floor`], because a newer one may have been lost.
    pub floor: Option<Timestamp>,
    /// The flush watermark of each keyspace. Data written at or below it is deleted and is hidden
    /// from `held` and `look`. The vnode must reject a write at or below it with [`Answer::Floor`].
    pub floors: &'a FlushWatermarks,
    /// The highest HLC timestamp of any reaped tombstone. The vnode must reject a write of a
    /// missing key at or below it with [`Answer::Floor`], because a reaped tombstone may have
    /// superseded that write.
    pub reaped: u64,
    /// Reads the entry under a store key, including in-flight writes.
    pub held: EntryLookup<'a>,
    /// Like `held`, but avoids copying an entry that is in memory.
    pub look: BorrowedLookup<'a>,
}

/// The outcome of [`Vnode::handle_command`].
#[derive(Debug)]
pub enum Decision {
    /// Reply immediately with this answer and body.
    Answer(Answer, Bytes),
    /// The entry under `key` already includes this write. It may still be in flight, so reply
    /// [`Answer::Stored`] once it has reached the configured durability.
    Held {
        /// A store key of this service and partition.
        key: Bytes,
    },
    /// Store `value` under `key`, and reply once it has reached the configured durability.
    Write {
        /// A store key of this service and partition.
        key: Bytes,
        /// The complete new entry.
        value: Bytes,
        /// The reply to send once the entry is stored.
        answer: Answer,
        /// Metadata of the old and new entry, as an optimisation. If `None`, the framework reads
        /// both entries again to update its totals.
        known: Option<WriteMeta>,
    },
}

/// A client's call of a service whose writes the framework replicates.
#[non_exhaustive]
pub struct Call<'a> {
    /// The key by which the call was routed.
    pub key: Bytes,
    /// The command.
    pub command: Bytes,
    /// Iterates over the partition's entries.
    pub reader: PartitionReader<'a>,
    /// The coordinator's timestamp, if every owner executes this call itself.
    pub timestamp: Option<Timestamp>,
}

impl Call<'_> {
    /// Returns whether the call runs on a fallback: see [`Vnode::runs_on_fallbacks`].
    pub fn is_fallback(&self) -> bool {
        self.reader.is_fallback
    }
}

/// The outcome of [`Vnode::handle_call`].
#[derive(Debug)]
#[non_exhaustive]
pub enum CallDecision {
    /// Reply, or write a single entry.
    Single(Decision),
    /// Store these entries in one atomic write on each owner, and then reply.
    Batch {
        /// The complete new entries, by store key. They must belong to this partition.
        entries: BTreeMap<Bytes, Bytes>,
        /// The reply to the client.
        reply: Bytes,
    },
}

/// Metadata of a new entry and of the entry that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteMeta {
    /// Describes the entry that [`Context::held`] returned. `None` if the key did not exist.
    pub held: Option<SizedMeta>,
    /// Describes the new entry.
    pub nature: EntryMeta,
}

/// The size and metadata of a stored entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizedMeta {
    /// The entry's size in bytes, without its key.
    pub bytes: usize,
    /// The entry's metadata.
    pub nature: EntryMeta,
}

/// The result of [`Vnode::merge`].
#[derive(Debug, PartialEq, Eq)]
pub enum Merged {
    /// The stored entry already includes the incoming one.
    Unchanged,
    /// Replace the stored entry with this one.
    Changed(Bytes),
}

/// Metadata that the framework needs about a stored entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryMeta {
    /// See [`Vnode::digest`].
    pub digest: u64,
    /// The highest HLC timestamp in the entry, or 0 if it has none.
    pub newest: u64,
    /// Whether the entry is a user-visible key, as opposed to a tombstone.
    pub is_value: bool,
    /// The expiry time as Unix time in milliseconds. `None` if the entry never expires or has
    /// already been replaced by [`Vnode::shrunk`].
    pub ends_ms: Option<u64>,
    /// Unix time in milliseconds at which the entry became a tombstone, by deletion or expiry.
    /// `None` if it still holds data.
    pub trace_ms: Option<u64>,
    /// A collection's delete watermark: the HLC timestamp up to which its elements are deleted. 0
    /// if none ever were. See [`Vnode::fate`].
    pub buries: u64,
    /// Whether the entry is a collection that exists only while it has a live element.
    pub needs_parts: bool,
}

impl EntryMeta {
    /// Returns whether the entry is a value that has not expired at `wall_ms`.
    pub fn is_live(&self, wall_ms: u64) -> bool {
        self.is_value && self.ends_ms.is_none_or(|ends_ms| wall_ms < ends_ms)
    }

    /// Returns the Unix time in milliseconds at which the entry became a tombstone, or will become
    /// one by expiry. `None` if it is neither deleted nor expiring.
    pub fn gone_ms(&self) -> Option<u64> {
        let written_ms = Timestamp::last_of(self.newest).wall_ms();
        let expired_ms = || self.ends_ms.map(|ends_ms| ends_ms.max(written_ms));
        self.trace_ms.or_else(expired_ms)
    }
}

/// The action to take on a collection element, returned by [`Vnode::fate`].
#[derive(Debug, PartialEq, Eq)]
pub enum ElementAction {
    /// Keep the element.
    Stays,
    /// Replace the element with this tombstone, which must have the same digest.
    Becomes(Bytes),
    /// Remove the element, so that anti-entropy restores it from a replica that has its value.
    Goes,
}

/// Returns the part of an entry that was written after an HLC timestamp, or `None` if there is
/// none.
pub type FlushFilter = fn(&Bytes, u64) -> Option<Bytes>;

/// The vnode of one service and partition. Calls are serialised and must not block.
pub trait Vnode: Send {
    /// Handles one command. Commands are handled in order, and each sees the writes of earlier
    /// ones.
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision;

    /// Handles a client's call, with the ability to iterate and to write several entries. The
    /// default passes it to [`handle_command`](Vnode::handle_command) as a [`Command::Custom`].
    fn handle_call(&mut self, cx: &Context<'_>, call: Call<'_>) -> CallDecision {
        CallDecision::Single(self.handle_command(cx, Command::Custom(call.command), call.key))
    }

    /// Returns the results of a coverage query for one page of live entries, each with the key
    /// that follows the header of its store key. The default rejects the query.
    fn handle_coverage(
        &mut self,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        let _ = (query, entries);
        Err(NO_COVERAGE.to_owned())
    }

    /// Returns whether [`PartitionReader::store_key`] orders the keys of a slot by their bytes
    /// instead of their hash, which makes prefix scans cheap. Must not change once data is stored.
    fn has_sorted_keys(&self) -> bool {
        false
    }

    /// Returns whether a sloppy call may run on a fallback while no owner is up. It then sees only
    /// the entries that were written during the outage, and the owners merge its writes later.
    fn runs_on_fallbacks(&self) -> bool {
        false
    }

    /// Returns the instance that gets the commands and callbacks instead, outside the actor's lock.
    #[doc(hidden)]
    fn detach(&self) -> Option<Box<dyn DetachedVnode>> {
        None
    }

    /// Returns whether a command is a read whose caller accepts a stale result. It is served even
    /// without a majority.
    #[doc(hidden)]
    fn is_stale_read(&self, command: &Bytes) -> bool {
        let _ = command;
        false
    }

    /// Removes the futures of the last call, which start once its writes are stored.
    #[doc(hidden)]
    fn take_futures(&mut self) -> Vec<BoxFuture> {
        Vec::new()
    }

    /// Removes the description of a panic in a method that cannot return an error.
    #[doc(hidden)]
    fn take_failure(&mut self) -> Option<String> {
        None
    }

    /// Merges an entry from another replica into the stored one, `stored`.
    ///
    /// Must be commutative, associative and idempotent, because entries can arrive out of order,
    /// late or twice. Must return [`Merged::Unchanged`] if `incoming` is malformed.
    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged;

    /// Like [`merge`](Vnode::merge), for a write that another owner is waiting to have
    /// acknowledged. An error means that this replica has not stored the write.
    fn try_merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Result<Merged, String> {
        Ok(self.merge(stored, incoming))
    }

    /// Returns a hash that identifies the entry's version. Equal versions must have equal digests
    /// on every node.
    fn digest(&self, entry: &[u8]) -> u64 {
        xxhash_rust::xxh3::xxh3_64(entry)
    }

    /// Returns the entry's metadata. Called for every entry, so it must be fast.
    fn nature(&self, entry: &[u8]) -> EntryMeta {
        EntryMeta {
            digest: self.digest(entry),
            newest: 0,
            is_value: true,
            ends_ms: None,
            trace_ms: None,
            buries: 0,
            needs_parts: false,
        }
    }

    /// Returns the half-open range of store keys that holds the elements of a collection. The
    /// elements must be in the same slot. `None` if `entry` is not a collection.
    fn parts(&self, key: &Bytes, entry: &[u8]) -> Option<(Bytes, Bytes)> {
        let _ = (key, entry);
        None
    }

    /// Returns the update of the metadata record that must be stored together with the element
    /// `entry` under `key`, even if that is a duplicate. `None` if the element implies none.
    #[doc(hidden)]
    fn update_record(&self, cx: &Context<'_>, key: &Bytes, entry: &[u8]) -> Option<Decision> {
        let _ = (cx, key, entry);
        None
    }

    /// Returns whether the element `part` is live at `wall_ms`, given its collection's metadata
    /// record `head`.
    fn holds(&self, head: &[u8], part: &[u8], wall_ms: u64) -> bool {
        let _ = (head, part, wall_ms);
        true
    }

    /// Returns the action to take on the element `part`, given its collection's metadata record
    /// `head`. All nodes agree that expiry times before `wall_ms` have passed.
    fn fate(&self, head: &[u8], part: &Bytes, wall_ms: u64) -> ElementAction {
        let _ = (head, part, wall_ms);
        ElementAction::Stays
    }

    /// Returns an element without its value, for readers that only need to know that it exists.
    /// `None` sends the complete element.
    fn bared(&self, part: &Bytes) -> Option<Bytes> {
        let _ = part;
        None
    }

    /// Returns the function that applies a flush watermark to an entry. The default keeps every
    /// entry, which suits services without timestamps.
    fn cut(&self) -> FlushFilter {
        |entry, _| Some(entry.clone())
    }

    /// Restamps an entry imported from another cluster, to which the flush watermark `floor` does
    /// not apply. Returns the entry as if written at `stamp` if it is at or below `floor`, and
    /// unchanged otherwise. `None` discards it.
    fn lifted(&self, entry: &Bytes, floor: u64, stamp: Timestamp) -> Option<Bytes> {
        let _ = (floor, stamp);
        Some(entry.clone())
    }

    /// Returns the marker that replaces an entry that expired before `wall_ms`. The marker must
    /// have the same digest, and merging it into the original must change nothing. `None` keeps the
    /// entry.
    fn shrunk(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        let _ = (entry, wall_ms);
        None
    }

    /// Returns `entry` in a form that repair restores, if [`Vnode::shrunk`] has replaced it for an
    /// expiry after `wall_ms`. Returns it unchanged if it already waits for its value.
    #[doc(hidden)]
    fn reopened(&self, entry: &Bytes, wall_ms: u64) -> Option<Bytes> {
        let _ = (entry, wall_ms);
        None
    }

    /// Returns `entry` with its expiry turned into a deletion written at `wall_ms`, and the Unix time
    /// up to which a replica must have all writes to store that. `None` if nothing in it expires.
    #[doc(hidden)]
    fn finalized(&self, entry: &Bytes, wall_ms: u64) -> Option<(Bytes, u64)> {
        let _ = (entry, wall_ms);
        None
    }

    /// Called before a handoff of this replica to `to` starts. An error postpones the handoff and
    /// is shown to the operator.
    fn handoff_starting(&mut self, to: &NodeName) -> Result<(), String> {
        let _ = to;
        Ok(())
    }

    /// Called when the replica has been handed off to `to`.
    fn handoff_finished(&mut self, to: &NodeName) {
        let _ = to;
    }

    /// Called when a handoff is aborted. The replica stays on this node.
    fn handoff_cancelled(&mut self) {}

    /// Called when this node starts to own the partition: at boot, or after a ring change.
    fn start(&mut self) {}

    /// Called when this node stops owning the partition, or a resize replaces the partition. The
    /// entries are dropped once the new owners have them.
    fn stop(&mut self) {}
}

/// A service: its ID, its name and a factory for its vnodes.
pub trait Service: Send + Sync + 'static {
    /// Returns the ID that prefixes the service's store keys. Must be unique within a node.
    fn id(&self) -> ServiceId;

    /// Returns the name used for display and for routing calls.
    fn name(&self) -> &'static str;

    /// Creates the vnode for one partition. Called at startup and again when the partition count
    /// changes, so a vnode must not keep durable state in its own fields.
    fn vnode(&self, partition: Partition) -> Box<dyn Vnode>;

    /// Returns whether the service stores entries. If not, its vnodes are never handed off.
    fn has_entries(&self) -> bool {
        true
    }

    /// Returns whether the caller replicates writes to the other owners, as the key-value store's
    /// coordinators do. If not, the framework replicates them: a [`Command::Custom`] is
    /// acknowledged once every reachable owner, and at least a majority, has stored its write.
    fn is_coordinated(&self) -> bool {
        false
    }

    /// Returns the handler that runs on Raft, if this service only announces it.
    #[doc(hidden)]
    fn raft_handler(&self) -> Option<RaftHandler> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Anti-entropy relies on this to avoid restoring reaped values while still sending live ones.
    #[test]
    fn expired_entry_counts_as_deleted_from_its_expiry_time() {
        let written_ms = 300;
        let value = EntryMeta {
            digest: 0,
            newest: written_ms << 16,
            is_value: true,
            ends_ms: None,
            trace_ms: None,
            buries: 0,
            needs_parts: false,
        };
        let expiring = |ends_ms| EntryMeta {
            ends_ms: Some(ends_ms),
            ..value
        };
        assert_eq!(value.gone_ms(), None);
        assert_eq!(expiring(500).gone_ms(), Some(500));
        assert_eq!(expiring(200).gone_ms(), Some(written_ms), "written expired");
        let tombstone = EntryMeta {
            trace_ms: Some(400),
            ..expiring(500)
        };
        assert_eq!(tombstone.gone_ms(), Some(400));
    }
}
