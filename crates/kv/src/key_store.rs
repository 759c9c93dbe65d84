//! GET, SET and DEL: reads and writes a key in the way that its keyspace stores strings.
//!
//! No call blocks. The callback runs exactly once, possibly before the call returns.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::Object;
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy};
use rkv_quorum::put::WriteOp;
use rkv_vnode::Fault;

use crate::clock::ClockGuard;
use crate::collections::{CollectionReader, KeyType, SiblingStore};
use crate::coordinate::KeyLocation;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::{ReadMode, RecordStore, Write};

component! {
    /// Reads, writes and deletes the keys of eventual keyspaces.
    pub struct KeyStore {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
        siblings: Arc<SiblingStore>,
    }
}

impl KeyStore {
    /// Reads `key` with a quorum. Counters and siblings are assembled into a single string.
    /// With sloppy quorums, one owner's value suffices if the others are unreachable.
    pub fn get(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        self.read(keyspace, key, (options, ReadMode::LoneOwner), done);
    }

    /// Reads `key`. `mode` applies only to keyspaces without counters and siblings.
    fn read(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (options, mode): (&GetOptions, ReadMode),
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        if keyspace.strings != StringMode::Whole {
            return self.reader.get_text(keyspace, key, options, done);
        }
        let (slot, entry) = keyspace.locate(key);
        let location = KeyLocation { slot, key: entry };
        self.records
            .get_at(keyspace, key, location, (options, mode), done);
    }

    /// Writes or deletes `key` with a quorum.
    pub fn put(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        write: Write,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        self.put_issued_at(self.node.now_ms(), keyspace, key, write, options, done);
    }

    /// Like [`KeyStore::put`], for a write whose client sent it at the monotonic time `issued_ms`.
    /// The timeout counts from then, so the write gets no timestamp after the client's deadline.
    pub fn put_issued_at(
        self: &Arc<Self>,
        issued_ms: u64,
        keyspace: &Keyspace,
        key: &[u8],
        write: Write,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let issued_ms = match self.node.host().fault() {
            Fault::TimeoutStartsOnArrival => self.node.now_ms(),
            _ => issued_ms,
        };
        if keyspace.strings == StringMode::Siblings {
            let waited_ms = self.node.now_ms().saturating_sub(issued_ms);
            let deduct_wait = |timeout_ms: u64| timeout_ms.saturating_sub(waited_ms).max(1);
            let options = PutOptions {
                timeout_ms: options.timeout_ms.map(deduct_wait),
                ..*options
            };
            return self
                .siblings
                .replace_all(keyspace, key, write, &options, done);
        }
        let length = match &write {
            Write::Value { body, .. } | Write::ValueKeepingDeadline { body } => body.len(),
            Write::Delete => 0,
        };
        let view = self.node.host().view_now();
        let records = &self.records;
        let policy = match records.put_policy(&view, keyspace, key, length, options) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(write.op(), error, done),
        };
        let write_op = match write {
            Write::Value { body, at_ms } => {
                let at_ms =
                    at_ms.or_else(|| Some(keyspace.ttl_ms?.saturating_add(self.node.wall_ms())));
                WriteOp::Value { body, at_ms }
            }
            Write::Delete => WriteOp::Tombstone,
            Write::ValueKeepingDeadline { body } => {
                return self.put_keeping_expiry(keyspace, key, body, policy, done);
            }
        };
        let stamp = self.clock.stamp(&view);
        drop(view);
        self.records.start_put_issued_at(
            issued_ms,
            (keyspace, key),
            (write_op, stamp),
            policy,
            done,
        );
    }

    fn put_keeping_expiry(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        body: Bytes,
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let options = GetOptions {
            n: Some(u32::from(policy.n)),
            timeout_ms: Some(policy.timeout_ms),
            ..GetOptions::default()
        };
        let keys = self.clone();
        let (space, name) = (keyspace.clone(), key.to_vec());
        let and_put = Box::new(move |expiry_ms: Result<Option<u64>, KvError>| {
            let at_ms = match expiry_ms {
                Ok(at_ms) => at_ms,
                Err(error) => return done(Err(error)),
            };
            if let Err(error) = keys.clock.check_drift() {
                return keys.records.reject(Op::Put, error, done);
            }
            let write_op = WriteOp::Value { body, at_ms };
            let stamp = keys.clock.stamp(&keys.node.host().view_now());
            keys.records
                .start_put(&space, &name, (write_op, stamp), policy, done);
        });
        self.expiry_to_keep(keyspace, key, &options, and_put);
    }

    /// Returns the expiry time of `key`, whatever its type, or that of a new key if it is missing.
    fn expiry_to_keep(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<Option<u64>, KvError>>,
    ) {
        let (reader, space, name) = (self.reader.clone(), keyspace.clone(), key.to_vec());
        let default_ms = keyspace.ends_ms(self.node.wall_ms());
        let and_check = Box::new(move |got: Result<GetOutcome, KvError>| {
            let object = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let done = Box::new(move |typed: Result<(KeyType, Option<Object>), KvError>| {
                done(typed.map(|(key_type, record)| match key_type {
                    KeyType::Nothing => default_ms,
                    _ => record.and_then(|it| it.version().ends_ms()),
                }));
            });
            reader.typed_record(&space, &name, object, done);
        });
        self.read(keyspace, key, (options, ReadMode::Quorum), and_check);
    }
}
