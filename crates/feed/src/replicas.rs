//! The entries and marks of one node's replicas.
//!
//! A *mark* records that an entry has changed since it was last exported. Keys are store keys, and
//! times are on the node's monotonic clock unless they are called Unix times.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_changes::quorum::Entry;
use rkv_ring::{NodeName, Partition, RingId};
pub use rkv_vnode::LogLimits;
use serde::{Deserialize, Serialize};

use crate::Pending;

/// The marks that an append will make unnecessary. It is valid only on the node that issued it.
#[derive(Debug, Clone, Default)]
pub struct Ticket {
    /// When it was issued.
    pub issued_ms: u64,
    /// Each key, with a number that identifies its last change.
    pub marks: Vec<(Bytes, u64)>,
}

/// The input of one append.
#[derive(Debug, Clone, Default)]
pub struct Export {
    /// The marked entries, and the metadata record of each element, in key order.
    pub entries: Vec<Entry>,
    /// The key and the digest of each marked entry.
    pub digests: Vec<(Bytes, u64)>,
    /// Their marks, and those that no longer have an entry.
    pub ticket: Ticket,
    /// Whether further marks are due.
    pub has_more: bool,
}

/// The changes of one keyspace that a node has yet to pass on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The age of the oldest mark of an owned replica, or `u64::MAX` if that is unknown.
    pub oldest_age_ms: Option<u64>,
    /// The owners that may lack acknowledged writes: the recipients of this node's counted hints
    /// and of its former replicas, and the node itself while it rebuilds one.
    pub lacking: BTreeSet<NodeName>,
}

/// Entries of one keyspace in key order, including tombstones and elements.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryPage {
    /// All entries from the requested key on, and before `next`.
    pub entries: Vec<Entry>,
    /// The start of the next page, which may be in the next partition; `None` after the last slot.
    pub next: Option<Bytes>,
}

/// The replicas of one node. Every entry that they return is synced to disk.
///
/// A call with a `ring` fails unless the node routes by that ring. A read also fails unless the
/// replica would count towards a read quorum.
pub trait Replicas: Send + Sync {
    /// Returns about `max_bytes` of the marked entries of owned replicas, oldest first. A mark is
    /// due once it has the age that `min_age_ms` has at the index of its partition.
    fn export(&self, keyspace: u32, min_age_ms: Vec<u64>, max_bytes: usize) -> Pending<'_, Export>;

    /// Returns the marks of those keys whose entries have the given digests.
    fn ticket_for(&self, digests: &[(Bytes, u64)]) -> Ticket;

    /// Deletes marks. One whose entry has changed since stays, with the time of the ticket.
    fn clear(&self, ticket: Ticket);

    /// Returns the changes that are still to be exported.
    fn backlog(&self, keyspace: u32) -> Backlog;

    /// Returns a page of the partition that contains the key `from`, which is empty at the start.
    fn scan(&self, ring: RingId, keyspace: u32, from: Bytes) -> Pending<'_, EntryPage>;

    /// Returns the existing entries of `keys`, and the partitions that could not be read.
    fn read(&self, ring: RingId, keys: Vec<Bytes>) -> Pending<'_, (Vec<Entry>, Vec<Partition>)>;

    /// Brings into the caches what a merge of `entries` reads, with or without hints. A merge itself
    /// must not wait for that, because its entries were admitted only for a limited time.
    #[doc(hidden)]
    fn prepare_merge<'a>(&'a self, _entries: &'a [Entry], _has_hints: bool) -> Pending<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Merges and syncs entries, with hints for those of their owners that are in `missing`.
    /// Returns the partitions that could not be written.
    fn merge(
        &self,
        ring: RingId,
        entries: Vec<Entry>,
        missing: Vec<NodeName>,
    ) -> Pending<'_, Vec<Partition>>;

    /// Like [`Replicas::merge`], but may skip the missing entries from before the Unix time
    /// `horizon_ms`. An implementation that reaps must skip those whose tombstones can be gone.
    fn merge_unless_reaped(
        &self,
        ring: RingId,
        entries: Vec<Entry>,
        missing: Vec<NodeName>,
        _horizon_ms: u64,
    ) -> Pending<'_, Vec<Partition>> {
        self.merge(ring, entries, missing)
    }

    /// Succeeds once every owned replica has completed, under `ring`, a reaping proof that began
    /// after `since_ms`. Until then, requests those proofs and returns what they wait for.
    fn prove(&self, ring: RingId, since_ms: u64) -> Result<(), String>;

    /// Replaces the limits, by the number of the log. A log that is not listed has the default.
    fn set_limits(&self, limits: BTreeMap<u32, LogLimits>);
}
