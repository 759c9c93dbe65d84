//! Quorum put, get and delete.
//!
//! No call blocks. The callback runs exactly once, possibly before the call returns.

pub(crate) mod fast_path;
pub(crate) mod inspect;

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::Get;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, GetPolicy, PutOptions, PutPolicy};
use rkv_quorum::put::WriteOp;
use rkv_ring::{DEFAULT_KEYSPACE, Preflist, Slot};
use rkv_vnode::{Fault, View};

use crate::coordinate::{KeyLocation, Now, RequestTiming};
use crate::error::KvError;
use crate::keyspace::{Keyspace, MISSING_ID, StringMode};
use crate::metrics::{Op, RequestResult};
use crate::node_core::{Done, NodeCore};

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
    fn op(&self) -> Op {
        match self {
            Write::Value { .. } | Write::ValueKeepingDeadline { .. } => Op::Put,
            Write::Delete => Op::Delete,
        }
    }
}

impl NodeCore {
    /// Writes or deletes `key` with a quorum.
    pub fn put(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        write: Write,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        if keyspace.strings == StringMode::Siblings {
            return self.put_over_all(keyspace, key, write, options, done);
        }
        let length = match &write {
            Write::Value { body, .. } | Write::ValueKeepingDeadline { body } => body.len(),
            Write::Delete => 0,
        };
        let view = self.host().view_now();
        let checked = self.may_write(&view, keyspace, key, length).and_then(|()| {
            let ring_n = view.ring().replicas;
            Ok(PutPolicy::new(options, &keyspace.defaults, ring_n)?)
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return self.reject(write.op(), error, done),
        };
        let draft = match write {
            Write::Value { body, at_ms } => {
                let at_ms = at_ms.or_else(|| keyspace.ends_ms(self.wall_ms()));
                WriteOp::Value { body, at_ms }
            }
            Write::Delete => WriteOp::Tombstone,
            Write::ValueKeepingDeadline { body } => {
                return self.put_keeping_deadline(keyspace, key, body, policy, done);
            }
        };
        let stamp = self.stamp(&view);
        drop(view);
        self.start_put(keyspace, key, (draft, stamp), policy, done);
    }

    pub(crate) fn start_put(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (draft, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let (slot, key) = keyspace.locate(key);
        self.start_put_at(KeyLocation { slot, key }, (draft, stamp), policy, done);
    }

    /// Starts a put of the record at `place`.
    pub(crate) fn start_put_at(
        &self,
        place: KeyLocation,
        (draft, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let view = self.host().view_now();
        let preflist = view.preflist(view.ring().partition_of(place.slot)).clone();
        drop(view);
        let (times, coordinator) = (self.times(policy.timeout_ms), self.coordinator());
        coordinator.put((draft, stamp), policy, &preflist, place, times, done);
    }

    fn put_keeping_deadline(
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
        let engine = self.clone();
        let (space, name) = (keyspace.clone(), key.to_vec());
        let and_put = Box::new(move |got: Result<GetOutcome, KvError>| match got {
            Ok(got) => {
                if let Err(error) = engine.clock_agrees() {
                    return engine.reject(Op::Put, error, done);
                }
                let wall_ms = engine.wall_ms();
                let version = got.object.map(|object| *object.version());
                let live = version.filter(|version| version.is_live(wall_ms));
                let at_ms = match live {
                    Some(version) => version.ends_ms(),
                    None => space.ends_ms(wall_ms),
                };
                let draft = WriteOp::Value { body, at_ms };
                let stamp = engine.stamp(&engine.host().view_now());
                engine.start_put(&space, &name, (draft, stamp), policy, done);
            }
            Err(error) => done(Err(error)),
        });
        self.get(keyspace, key, &options, and_put);
    }

    /// Reads `key` with a quorum. Counters and siblings are assembled into a single string.
    pub fn get(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        match keyspace.strings {
            StringMode::Whole => self.get_record(keyspace, key, options, done),
            _ => self.get_text(keyspace, key, options, done),
        }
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
        let place = KeyLocation { slot, key: entry };
        let allows_partial = keyspace.strings != StringMode::Whole;
        self.get_at(keyspace, key, place, (options, allows_partial), done);
    }

    /// Reads the record at `place`, which is `key` itself or one of its elements. See
    /// [`Get::allow_partial`] for `allows_partial`.
    pub(crate) fn get_at(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        place: KeyLocation,
        (options, allows_partial): (&GetOptions, bool),
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let view = self.host().view_now();
        let checked = self.may_read(&view, keyspace, key).and_then(|()| {
            let ring_n = view.ring().replicas;
            Ok(GetPolicy::new(options, &keyspace.defaults, ring_n)?)
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return self.reject(Op::Get, error, done),
        };
        let preflist = view.preflist(view.ring().partition_of(place.slot)).clone();
        drop(view);
        let (host, keyspace) = (self.host().clone(), keyspace.id);
        let done = Box::new(move |result: Result<GetOutcome, KvError>| {
            // A replica may have replied before it learned of a flush that this node already knows.
            let floor = host.view_now().floors().of(keyspace);
            let seen = |mut got: GetOutcome| {
                got.object = got.object.and_then(|object| object.above(floor));
                got
            };
            done(result.map(seen));
        });
        self.start_get(&preflist, place, (policy, allows_partial), done);
    }

    fn start_get(
        &self,
        preflist: &Arc<Preflist>,
        place: KeyLocation,
        (policy, allows_partial): (GetPolicy, bool),
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let (times, coordinator) = (self.times(policy.timeout_ms), self.coordinator());
        let mut get = Get::new(policy, preflist);
        if allows_partial {
            get.allow_partial();
        }
        match self.host().fault() {
            Fault::FallbackAbsenceVotes => get.count_absence(),
            Fault::GetNeverHedges => get.never_hedge(),
            _ => {}
        }
        coordinator.spare(&mut get, self.bounds().sparing_from, times.now.ms());
        coordinator.get(get, policy.r, place, times, done);
    }

    /// Returns the slot of `key` and its current preference list.
    pub fn preflist(&self, key: &[u8]) -> (Slot, Arc<Preflist>) {
        let slot = Slot::of(key);
        let view = self.view();
        let partition = view.ring().partition_of(slot);
        (slot, view.preflist(partition).clone())
    }

    pub(crate) fn may_read(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
    ) -> Result<(), KvError> {
        let most = self.bounds().key_bytes;
        if key.len() > most {
            return Err(KvError::Key {
                length: key.len(),
                most,
            });
        }
        if !view.serves() {
            return Err(KvError::NotServing);
        }
        self.check_joined()?;
        check_exists(view, keyspace)
    }

    /// Checks that this node may coordinate the write of a value of `length` bytes.
    pub(crate) fn may_write(
        &self,
        view: &View,
        keyspace: &Keyspace,
        key: &[u8],
        length: usize,
    ) -> Result<(), KvError> {
        self.may_read(view, keyspace, key)?;
        let is_alone = || view.ring().members.len() == 1;
        if keyspace.id != DEFAULT_KEYSPACE && self.joins() && is_alone() {
            return Err(KvError::Joins(keyspace.name.clone()));
        }
        let most = self.bounds().value_bytes;
        if length > most {
            return Err(KvError::Value { length, most });
        }
        self.clock_agrees()
    }

    /// Fails if this node's clock is not accurate enough to timestamp a write. Call it immediately
    /// before timestamping, because drift may have been detected since the request arrived.
    pub(crate) fn clock_agrees(&self) -> Result<(), KvError> {
        match self.may_stamp() {
            true => Ok(()),
            false => Err(KvError::Drift {
                median_ms: -self.clock_ahead_ms(),
            }),
        }
    }

    fn times(&self, timeout_ms: u64) -> RequestTiming {
        let now = self.now();
        RequestTiming {
            now,
            until_ms: now.ms().saturating_add(timeout_ms),
        }
    }

    pub(crate) fn now(&self) -> Now {
        Now::at_us(self.now_us())
    }

    /// Counts and fails a request that was not started.
    pub(crate) fn reject<T>(&self, op: Op, error: KvError, done: Done<Result<T, KvError>>) {
        let counters = self.coordinator().counters();
        counters.ended(op, RequestResult::of_error(&error));
        done(Err(error));
    }

    /// Returns a timestamp for a new write. It is above every flush watermark in `view`, even one
    /// that is ahead of this node's clock.
    pub(crate) fn stamp(&self, view: &View) -> Timestamp {
        let stamp = self.next_stamp();
        let floor = view.floors().highest();
        if stamp.time > floor {
            stamp
        } else {
            self.clock().after(&Timestamp::last_of(floor))
        }
    }
}

/// Fails if the keyspace is a placeholder or has been dropped. Succeeds if the view's ring is too
/// old to know the keyspace.
pub(crate) fn check_exists(view: &View, keyspace: &Keyspace) -> Result<(), KvError> {
    match keyspace.id == MISSING_ID || view.floors().is_dropped(keyspace.id) {
        true => Err(KvError::Keyspace(keyspace.name.clone())),
        false => Ok(()),
    }
}
