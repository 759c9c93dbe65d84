//! Quorum reads and writes of single records: a key's own record, or one of its elements.
//!
//! Every value type is built on [`RecordStore`]; [`KeyStore`](crate::KeyStore) is the entry for
//! GET, SET and DEL. No call blocks. The callback runs exactly once, possibly before the call
//! returns.
//!
//! - `admission`: the checks that precede a request.
//! - `congestion`: rejects large puts while the links to their owners are congested.
//! - `sole_owner`: inline execution when this node holds all replicas of a key.
//! - `inspect`: reports the contents of each replica of a key.

mod admission;
mod congestion;
mod inspect;
mod sole_owner;

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::packed::PackedPage;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, GetPolicy, PutPolicy};
use rkv_quorum::put::WriteOp;

use crate::clock::ClockGuard;
use crate::cluster::JoinGate;
use crate::coordinate::{Coordinator, KeyLocation, Operation, PageReplies};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::metrics::Op;

pub(crate) use crate::coordinate::ReadMode;
pub(crate) use admission::Reachable;
pub use inspect::ReplicaView;
pub use sole_owner::{Located, PendingFlush};

/// A write to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets a value, optionally with an expiry time.
    Value {
        /// The value.
        body: Bytes,
        /// The expiry time in Unix milliseconds.
        at_ms: Option<u64>,
    },
    /// Sets a value and keeps the key's current expiry time, which is read first.
    ValueKeepingDeadline {
        /// The value.
        body: Bytes,
    },
    /// Writes a tombstone.
    Delete,
}

impl Write {
    pub(crate) fn op(&self) -> Op {
        match self {
            Write::Value { .. } | Write::ValueKeepingDeadline { .. } => Op::Put,
            Write::Delete => Op::Delete,
        }
    }
}

component! {
    /// Reads and writes single records with a quorum.
    pub struct RecordStore {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        coordinator: Arc<Coordinator>,
        join_gate: Arc<JoinGate>,
    }
}

impl RecordStore {
    /// Starts a put of the key's own record.
    pub(crate) fn start_put(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (write_op, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let (slot, key) = keyspace.locate(key);
        self.start_put_at(KeyLocation { slot, key }, (write_op, stamp), policy, done);
    }

    /// Like [`RecordStore::start_put`], with a timeout that counts from `issued_ms`.
    pub(crate) fn start_put_issued_at(
        &self,
        issued_ms: u64,
        (keyspace, key): (&Keyspace, &[u8]),
        (write_op, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let (slot, key) = keyspace.locate(key);
        let operation = Operation::put(KeyLocation { slot, key }, (write_op, stamp), policy, done);
        self.coordinator.submit(operation.issued_at(issued_ms));
    }

    /// Starts a put of the record at `location`.
    pub(crate) fn start_put_at(
        &self,
        location: KeyLocation,
        (write_op, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let operation = Operation::put(location, (write_op, stamp), policy, done);
        self.coordinator.submit(operation);
    }

    /// Reads the key's own record, without its elements. The result may be partial if the keyspace
    /// has counters or siblings.
    pub(crate) fn get_record(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let (slot, entry) = keyspace.locate(key);
        let location = KeyLocation { slot, key: entry };
        let mode = match keyspace.strings {
            StringMode::Whole => ReadMode::Quorum,
            _ => ReadMode::Partial,
        };
        self.get_at(keyspace, key, location, (options, mode), done);
    }

    /// Reads `page` and the record at `location` in a batch; see [`Operation::page`].
    pub(crate) fn get_page(
        &self,
        location: KeyLocation,
        page: PackedPage,
        policy: GetPolicy,
        done: Done<Option<PageReplies>>,
    ) {
        let operation = Operation::page(location, page, (policy, Op::Get), done);
        self.coordinator.submit(operation);
    }

    /// Reads the record at `location`, which is `key` itself or one of its elements.
    pub(crate) fn get_at(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        location: KeyLocation,
        (options, mode): (&GetOptions, ReadMode),
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let view = self.node.host().view_now();
        let policy = match self.get_policy(&view, keyspace, key, options) {
            Ok(policy) => policy,
            Err(error) => return self.reject(Op::Get, error, done),
        };
        drop(view);
        let operation = Operation::get(location, (policy, mode), done);
        self.coordinator.submit(operation);
    }
}
