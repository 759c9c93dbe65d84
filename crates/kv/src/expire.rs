//! EXPIRE and PERSIST: changes a key's expiry time without rewriting its value.
//!
//! The coordinator reads the version with a quorum, then writes only an expiry time that is bound
//! to the value it read. A value written in the meantime is therefore unaffected. A collection's
//! expiry is bound to the latest write that was read. With lasting TTLs, it also applies to all
//! later writes up to the expiry time.
//!
//! - `timing`: decides whether an extension comes in time.

pub(crate) mod timing;

use std::sync::Arc;

use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Object, Version};
use rkv_quorum::outcome::{ErrorKind, GetOutcome, PutOutcome, QuorumError};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy};
use rkv_quorum::put::WriteOp;
use rkv_vnode::Fault;

use self::timing::{Replacement, TimeLeft};
use crate::clock::ClockGuard;
use crate::collections::{CollectionReader, KeyType, Rules, default_expiry, expiry_write};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::RecordStore;

#[doc(hidden)]
pub use crate::compat::expire_names::*;

/// A change to a key's expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiryChange {
    /// The new expiry time in Unix milliseconds. A time in the past deletes the key, and `None`
    /// removes the expiry.
    pub at_ms: Option<u64>,
    /// The condition under which the change applies.
    pub when: ExpiryCondition,
}

/// A condition for changing an expiry time. It is checked against the version that was read, so it
/// is not atomic with the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpiryCondition {
    /// Unconditionally.
    #[default]
    Always,
    /// Only if the key has no expiry.
    Unset,
    /// Only if the key has an expiry.
    Set,
}

impl ExpiryCondition {
    /// Returns whether the expiry time `old` may be replaced.
    fn admits(self, old: Option<u64>) -> bool {
        match self {
            ExpiryCondition::Always => true,
            ExpiryCondition::Unset => old.is_none(),
            ExpiryCondition::Set => old.is_some(),
        }
    }
}

const PERSIST: ExpiryChange = ExpiryChange {
    at_ms: None,
    when: ExpiryCondition::Set,
};

/// The result of an expiry change.
#[derive(Debug, Clone, PartialEq)]
pub struct ExpiryOutcome {
    /// The object before the change. `None` if the key did not exist.
    pub object: Option<Object>,
    /// The outcome of the write. `None` if the key did not exist or the condition did not hold.
    pub put: Option<PutOutcome>,
}

/// A key's record, read before a change of its expiry time.
struct ExistingKey {
    /// `None` if the key does not exist.
    object: Option<Object>,
    /// Whether a partial read may have missed a lasting TTL.
    may_hide_ttl: bool,
    /// The duration of the record's read.
    read_ms: u64,
}

component! {
    /// Changes the expiry times of keys of any type.
    pub struct KeyExpiry {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
    }
}

impl KeyExpiry {
    /// Reads `key` and changes its expiry time if the key exists and the condition holds.
    ///
    /// A key that is about to expire is not extended. The call then waits for the expiry, and finds
    /// the key missing.
    pub fn change(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        change: ExpiryChange,
        options: &PutOptions,
        done: Done<Result<ExpiryOutcome, KvError>>,
    ) {
        self.change_if(keyspace, key, (change, |_| true), options, done);
    }

    /// Like [`KeyExpiry::change`], but changes only strings.
    pub fn change_string(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        change: ExpiryChange,
        options: &PutOptions,
        done: Done<Result<ExpiryOutcome, KvError>>,
    ) {
        let timeout_ms = options.timeout_ms.unwrap_or(keyspace.defaults.timeout_ms);
        let until_ms = self.node.now_ms().saturating_add(timeout_ms);
        self.change_string_until(keyspace, key, change, options, until_ms, done);
    }

    /// Starts again if the key's type changes between its reads, until the time `until_ms`.
    fn change_string_until(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        change: ExpiryChange,
        options: &PutOptions,
        until_ms: u64,
        done: Done<Result<ExpiryOutcome, KvError>>,
    ) {
        let is_string =
            |object: &Object| object.version().is_text() || object.version().collection().is_none();
        if keyspace.strings == StringMode::Whole {
            return self.change_if(keyspace, key, (change, is_string), options, done);
        }
        // The caller needs the assembled string, not just the record that carries the expiry.
        let (expiry, space, name, options) =
            (self.clone(), keyspace.clone(), key.to_vec(), *options);
        let and_end = Box::new(move |got: Result<GetOutcome, KvError>| {
            let read = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let wall_ms = expiry.node.wall_ms();
            if read.as_ref().is_none_or(|it| it.read(wall_ms).is_none()) {
                let (reader, keyspace, key) = (expiry.reader.clone(), space.clone(), name.clone());
                let record = read.clone();
                let callback = Box::new(move |key_type: Result<KeyType, KvError>| match key_type {
                    // It has just replaced a collection.
                    Ok(KeyType::String) if expiry.node.now_ms() < until_ms => {
                        expiry.change_string_until(&space, &name, change, &options, until_ms, done);
                    }
                    Ok(KeyType::String) => {
                        done(Err(QuorumError::of_get(ErrorKind::Timeout, (0, 1)).into()));
                    }
                    key_type => done(key_type.map(|key_type| ExpiryOutcome {
                        object: read.filter(|_| key_type != KeyType::Nothing),
                        put: None,
                    })),
                });
                return reader.key_type(&keyspace, &key, record.as_ref(), callback);
            }
            let callback = Box::new(move |outcome: Result<ExpiryOutcome, KvError>| {
                done(outcome.map(|outcome| ExpiryOutcome {
                    object: outcome.object.and(read),
                    ..outcome
                }));
            });
            expiry.change_if(&space, &name, (change, is_string), &options, callback);
        });
        self.reader
            .get_text(keyspace, key, &GetOptions::default(), and_end);
    }

    fn change_if(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (change, is_selected): (ExpiryChange, fn(&Object) -> bool),
        options: &PutOptions,
        done: Done<Result<ExpiryOutcome, KvError>>,
    ) {
        let view = self.node.view();
        let policy = match self.records.put_policy(&view, keyspace, key, 0, options) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(Op::Put, error, done),
        };
        let read = GetOptions {
            n: Some(u32::from(policy.n)),
            timeout_ms: Some(policy.timeout_ms),
            ..GetOptions::default()
        };
        let until_ms = self.node.now_ms().saturating_add(policy.timeout_ms);
        let (expiry, space, name) = (self.clone(), keyspace.clone(), key.to_vec());
        let options = *options;
        let and_write = Box::new(move |read: Result<ExistingKey, KvError>| {
            let ExistingKey {
                object,
                may_hide_ttl,
                read_ms,
            } = match read {
                Ok(read) => read,
                Err(error) => return done(Err(error)),
            };
            let is_admitted = |object: &&Object| {
                change.when.admits(object.version().ends_ms())
                    || (may_hide_ttl && change == PERSIST)
            };
            let selected = object.as_ref().filter(|object| is_selected(object));
            let Some(record) = selected.filter(is_admitted).cloned() else {
                return done(Ok(ExpiryOutcome { object, put: None }));
            };
            let callback = |done: Done<Result<ExpiryOutcome, KvError>>| {
                Box::new(move |put: Result<Option<PutOutcome>, KvError>| {
                    done(put.map(|put| ExpiryOutcome { object, put }));
                })
            };
            // The read has used part of the timeout.
            let timeout_ms = until_ms.saturating_sub(expiry.node.now_ms());
            let policy = PutPolicy {
                timeout_ms,
                ..policy
            };
            let replacement = Replacement {
                old_ms: record.version().ends_ms(),
                new_ms: change.at_ms,
                steps: 1,
                read_ms,
            };
            let write = (&record, change.at_ms);
            match replacement.time_left(expiry.node.wall_ms()) {
                TimeLeft::Unlimited => expiry.write(&space, &name, write, policy, callback(done)),
                TimeLeft::Until(latest_ms) => {
                    expiry.extend(&space, &name, write, (policy, latest_ms), callback(done));
                }
                TimeLeft::TooLittle(at_ms) => {
                    let again = expiry.clone();
                    let repeat = Box::new(move |left: Result<u64, KvError>| match left {
                        Ok(left_ms) => {
                            let timeout_ms = Some(left_ms);
                            let options = PutOptions {
                                timeout_ms,
                                ..options
                            };
                            again.change_if(&space, &name, (change, is_selected), &options, done);
                        }
                        Err(error) => done(Err(error)),
                    });
                    expiry.await_expiry(at_ms, until_ms, repeat);
                }
            }
        });
        self.get_existing(keyspace, key, &read, and_write);
    }

    /// Like [`KeyExpiry::write`], but fails unless the quorum is reached before the Unix time
    /// `latest_ms`. Nothing is sent after that time.
    fn extend(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        write: (&Object, Option<u64>),
        (mut policy, latest_ms): (PutPolicy, u64),
        done: Done<Result<Option<PutOutcome>, KvError>>,
    ) {
        let left_ms = latest_ms.saturating_sub(self.node.wall_ms());
        policy.timeout_ms = policy.timeout_ms.min(left_ms);
        let node = self.node.clone();
        // A put still succeeds between its deadline and the next tick.
        let callback = Box::new(move |put: Result<Option<PutOutcome>, KvError>| match put {
            Ok(Some(_)) if node.wall_ms() > latest_ms => {
                let counted = (0, usize::from(policy.w));
                done(Err(
                    QuorumError::of_put(ErrorKind::Timeout, counted, true).into()
                ));
            }
            put => done(put),
        });
        self.write(keyspace, key, write, policy, callback);
    }

    /// Calls `done` at the Unix time `at_ms`, with the milliseconds that are left until the
    /// monotonic time `until_ms`. Fails if that comes first.
    pub(crate) fn await_expiry(
        self: &Arc<Self>,
        at_ms: u64,
        until_ms: u64,
        done: Done<Result<u64, KvError>>,
    ) {
        let left_ms = until_ms.saturating_sub(self.node.now_ms());
        if left_ms == 0 {
            done(Err(
                QuorumError::of_put(ErrorKind::Timeout, (0, 1), false).into()
            ));
        } else if self.node.wall_ms() >= at_ms {
            done(Ok(left_ms));
        } else {
            (self.node).defer(self, move |expiry| {
                expiry.await_expiry(at_ms, until_ms, done)
            });
        }
    }

    /// Gives a collection without a TTL the default of its keyspace. `written` is the timestamp of
    /// the element that needs it.
    ///
    /// The expiry is ordered directly after that element. Every EXPIRE and PERSIST that has seen
    /// the element therefore prevails, even if it arrives first.
    pub(crate) fn set_default(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        written: Timestamp,
        done: Done<Result<(), KvError>>,
    ) {
        let (at_ms, options) = (keyspace.ends_ms(self.node.wall_ms()), PutOptions::default());
        if self.rules() < Rules::TimestampOrder {
            // An element's version may then precede its timestamp.
            let when = ExpiryCondition::Unset;
            let done = Box::new(move |result: Result<_, KvError>| done(result.map(drop)));
            return self.change(keyspace, key, ExpiryChange { at_ms, when }, &options, done);
        }
        let view = self.node.view();
        let policy = match self.records.put_policy(&view, keyspace, key, 0, &options) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(Op::Put, error, done),
        };
        let (records, space, name) = (self.records.clone(), keyspace.clone(), key.to_vec());
        let and_write = Box::new(move |got: Result<GetOutcome, KvError>| {
            let record = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let Some(object) = record.and_then(|it| default_expiry(it, at_ms, written)) else {
                return done(Ok(()));
            };
            let done = Box::new(move |put: Result<PutOutcome, KvError>| done(put.map(drop)));
            records.start_put(
                &space,
                &name,
                (WriteOp::Merge(object), written),
                policy,
                done,
            );
        });
        self.records
            .get_record(keyspace, key, &GetOptions::default(), and_write);
    }

    /// Reads a key's record, and checks that the key exists.
    fn get_existing(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<ExistingKey, KvError>>,
    ) {
        let began_ms = self.node.now_ms();
        let (expiry, space, name) = (self.clone(), keyspace.clone(), key.to_vec());
        let looked = Box::new(move |got: Result<GetOutcome, KvError>| {
            let got = match got {
                Ok(got) => got,
                Err(error) => return done(Err(error)),
            };
            let read_ms = expiry.node.now_ms().saturating_sub(began_ms);
            let may_last = |object: &Object| {
                object.version().collection().is_some() && expiry.rules() >= Rules::LastingTtls
            };
            let may_hide_ttl = got.object.as_ref().is_some_and(may_last)
                && expiry.reader.is_partial(&space, &name, &got);
            let callback = Box::new(move |typed: Result<(KeyType, Option<Object>), KvError>| {
                let object = typed.map(|(it, record)| record.filter(|_| it != KeyType::Nothing));
                done(object.map(|object| ExistingKey {
                    object,
                    may_hide_ttl,
                    read_ms,
                }));
            });
            (expiry.reader).typed_record(&space, &name, got.object, callback);
        });
        self.records.get_record(keyspace, key, options, looked);
    }

    fn rules(&self) -> Rules {
        Rules::of(self.node.host().view_now().ring())
    }

    /// Sets the expiry time of `key` to `at_ms`, or removes its TTL if that is `None`. `record` is
    /// the key's record from a preceding read. Calls `done` with `Ok(None)` if there is nothing to
    /// expire.
    pub(crate) fn write(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (record, at_ms): (&Object, Option<u64>),
        policy: PutPolicy,
        done: Done<Result<Option<PutOutcome>, KvError>>,
    ) {
        let Some(mut write_op) = expiry_write(record, at_ms, self.rules()) else {
            return done(Ok(None));
        };
        if self.node.host().fault() == Fault::ExpireRewritesValue {
            let body = record.body().clone();
            write_op = WriteOp::Value { body, at_ms };
        }
        if let Err(error) = self.clock.check_drift() {
            return self.records.reject(Op::Put, error, done);
        }
        let stamp = self.stamp_above_expiry(record.version());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| done(put.map(Some)));
        self.records
            .start_put(keyspace, key, (write_op, stamp), policy, callback);
    }

    /// Returns a timestamp above the stored expiry's timestamp and above the collection version.
    /// Replicas would otherwise reject the write of a coordinator whose clock is behind.
    fn stamp_above_expiry(&self, version: &Version) -> Timestamp {
        let now = self.clock.stamp(&self.node.host().view_now());
        let stored = version.deadline().map(|stored| stored.stamp);
        let created = version
            .collection()
            .map(|collection| Timestamp::last_of(collection.time));
        match stored.max(created).filter(|stored| *stored >= now) {
            Some(stored) => self.clock.after(&stored),
            None => now,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{await_result, node_core, ring};

    #[test]
    fn expiry_changes_only_for_an_existing_key_that_meets_the_condition() {
        let node_core = node_core(&ring());
        let (keyspace, options) = (
            node_core.catalog().default_keyspace(),
            PutOptions::default(),
        );
        let at_ms = Some(node_core.wall_ms() + 60_000);
        let is_changed = |when| {
            let (expiry, change) = (node_core.expiry(), ExpiryChange { at_ms, when });
            let outcome =
                await_result(|done| expiry.change(keyspace, b"k", change, &options, done));
            outcome.put.is_some()
        };
        assert!(!is_changed(ExpiryCondition::Always));
        assert!(
            node_core
                .records()
                .put_inline(keyspace, b"k", None, &"v".into(), None)
        );
        assert!(!is_changed(ExpiryCondition::Set));
        assert!(is_changed(ExpiryCondition::Unset));
        assert!(!is_changed(ExpiryCondition::Unset));
    }
}
