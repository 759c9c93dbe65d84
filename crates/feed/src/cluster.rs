//! The operations on all nodes of a cluster, on which watches, restores and followers are built.

use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::quorum::Entry;
use rkv_changes::{Error, Transport};
use rkv_kv::NodeCore;
use rkv_ring::quorum_log::QuorumChange;

use crate::{EntryPage, Environment, Fault, Pending};

/// One node's access to the quorum keyspaces of its cluster, which it names by number.
pub trait Cluster: Send + Sync {
    /// Returns the node's core.
    fn node(&self) -> &Arc<NodeCore>;

    /// Returns the node's environment.
    fn env(&self) -> &Arc<dyn Environment>;

    /// Returns the injected bug.
    fn fault(&self) -> Fault;

    /// Returns a transport to a keyspace's current log, which also serves its bases. Fails with
    /// [`Error::Disabled`] if there is none.
    fn log(&self, keyspace: u32) -> Result<Arc<dyn Transport>, Error>;

    /// Changes the ring, and waits until this node routes by the result.
    fn change_ring(&self, change: QuorumChange) -> Pending<'_, ()>;

    /// Returns a page of entries, merged from a majority of their owners.
    fn scan(&self, keyspace: u32, from: Bytes) -> Pending<'_, EntryPage>;

    /// Returns the existing entries of the store keys `keys`, merged from a majority of their
    /// owners. A majority has synced the result.
    fn read(&self, keyspace: u32, keys: Vec<Bytes>) -> Pending<'_, Vec<Entry>>;

    /// Validates entries of any keyspace, and merges them into this one, until a majority of their
    /// owners has synced them. A follower passes the revision of the checkpoint that it had before
    /// it read them.
    fn merge(&self, keyspace: u32, entries: Vec<Entry>, revision: Option<u64>) -> Pending<'_, ()>;

    /// Waits until all members have this node's ring, and have exported the writes that they had
    /// acknowledged by then. Fails, and names the member, if one does not reply.
    fn await_exported(&self, keyspace: u32) -> Pending<'_, ()>;

    /// Waits until all replicas have completed a reaping proof that began after this call. Fails
    /// with the cause if a member does not reply or the ring changes.
    fn prove(&self) -> Pending<'_, ()>;

    /// Returns a Unix time beyond which no member has reaped a tombstone. Fails until all members
    /// respect the keyspace's current horizon.
    fn reaped_ms(&self, _keyspace: u32) -> Pending<'_, u64> {
        Box::pin(std::future::ready(Ok(u64::MAX)))
    }
}
