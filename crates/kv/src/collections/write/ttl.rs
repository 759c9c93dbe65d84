//! Keeps a TTL from outliving its collection, and gives a new collection the keyspace's default.
//!
//! The metadata record of an emptied collection stays, and with it the TTL. The removal of the last
//! element resets that TTL, but can fail or miss a concurrent EXPIRE.
//!
//! **Invariant:** a write to a key that reads as missing first removes the TTL that is left.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::outcome::PutOutcome;
use rkv_quorum::policy::PutOptions;
use rkv_ring::WITH_STALE_TTL_CHECK;

use super::{ChangeOutcome, CollectionWriter};
use crate::collections::plan::{Intent, Rules, expiry_write};
use crate::collections::{ElementSelection, KeyRead, KeyType};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;

impl CollectionWriter {
    /// Returns whether an element of the type `of` would keep the TTL in `key_read`, although that
    /// read has not shown the key to exist. A partial read cannot show the opposite.
    pub(super) fn may_inherit_ttl(&self, key_read: &KeyRead, of: Collection) -> bool {
        let is_continued = |record: &Object| {
            let version = record.version();
            !version.has_value_beneath() && version.collection().is_some_and(|it| it.of == of)
        };
        key_read.parts.is_empty()
            && !key_read.is_partial
            && self.record_with_ttl(key_read).is_some_and(is_continued)
    }

    /// Returns the metadata record in `key_read` if it has a TTL that has not passed.
    fn record_with_ttl<'a>(&self, key_read: &'a KeyRead) -> Option<&'a Object> {
        let is_pending = (key_read.ends_ms()).is_some_and(|at_ms| at_ms > self.node.wall_ms());
        (key_read.head.as_ref()).filter(|it| is_pending && it.version().collection().is_some())
    }

    /// Removes the key's TTL if it has no elements. Returns `key_read` as it is afterwards.
    pub(super) fn drop_ttl_of_missing_key(
        self: &Arc<Self>,
        keyspace: Keyspace,
        key: Bytes,
        key_read: KeyRead,
        done: Done<Result<KeyRead, KvError>>,
    ) {
        if key_read.what == KeyType::Nothing {
            return self.reset_ttl(&keyspace, &key, (key_read, None), done);
        }
        let (writer, space, name) = (self.clone(), keyspace.clone(), key.clone());
        let callback = Box::new(move |any: Result<KeyRead, KvError>| match any {
            Ok(any) if any.what == KeyType::Nothing && !any.is_partial => {
                let missing = KeyRead {
                    head: any.head,
                    what: any.what,
                    ..key_read
                };
                writer.reset_ttl(&space, &name, (missing, None), done);
            }
            any => done(any.map(|_| key_read)),
        });
        self.reader
            .read(&keyspace, &key, ElementSelection::Any, callback);
    }

    /// Replaces the expiry time in `key_read`, if it has one, with `at_ms`. Returns `key_read` as
    /// it is afterwards.
    fn reset_ttl(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (key_read, at_ms): (KeyRead, Option<u64>),
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let Some(record) = self.record_with_ttl(&key_read).cloned() else {
            return done(Ok(key_read));
        };
        let (view, options) = (self.node.view(), PutOptions::default());
        let policy = match self.records.put_policy(&view, keyspace, key, 0, &options) {
            Ok(policy) => policy,
            Err(error) => return done(Err(error)),
        };
        let write_op = expiry_write(&record, at_ms, Rules::of(view.ring()));
        let callback = Box::new(move |put: Result<Option<PutOutcome>, KvError>| {
            done(put.map(|put| {
                KeyRead {
                    head: write_op
                        .zip(put)
                        .map(|(write_op, put)| write_op.whole(put.stamp)),
                    ..key_read
                }
            }));
        });
        self.expiry
            .write(keyspace, key, (&record, at_ms), policy, callback);
    }

    /// Wraps `done`, so that the key first gets the keyspace's default TTL after an addition, or
    /// loses its own after the removal of its last element.
    pub(in crate::collections) fn then_update_ttl(
        self: &Arc<Self>,
        keyspace: Keyspace,
        key: Bytes,
        intent: Intent,
        done: Done<ChangeOutcome>,
    ) -> Done<ChangeOutcome> {
        let writer = self.clone();
        Box::new(move |outcome: ChangeOutcome| {
            let Some(stamp) = outcome.stamp else {
                return done(outcome);
            };
            let callback: Done<Result<(), KvError>> = Box::new(move |result| match result {
                Ok(()) => done(outcome),
                Err(error) => done(outcome.incomplete(error)),
            });
            match intent {
                Intent::Remove => writer.reset_ttl_if_empty(keyspace, key, callback),
                _ => writer.expiry.set_default(&keyspace, &key, stamp, callback),
            }
        })
    }

    /// Gives an emptied collection the TTL of a new one, because a concurrent addition that has
    /// still seen an element starts it again.
    fn reset_ttl_if_empty(
        self: &Arc<Self>,
        keyspace: Keyspace,
        key: Bytes,
        done: Done<Result<(), KvError>>,
    ) {
        let (writer, space, name) = (self.clone(), keyspace.clone(), key.clone());
        let callback = Box::new(move |any: Result<KeyRead, KvError>| match any {
            Ok(any) if any.what == KeyType::Nothing => {
                // On an older node, a much later addition would keep that TTL too.
                let is_checked = writer.records.all_members_support(WITH_STALE_TTL_CHECK);
                let at_ms = space.ends_ms(writer.node.wall_ms()).filter(|_| is_checked);
                let done = Box::new(move |result: Result<KeyRead, _>| done(result.map(drop)));
                writer.reset_ttl(&space, &name, (any, at_ms), done);
            }
            any => done(any.map(drop)),
        });
        self.reader
            .read(&keyspace, &key, ElementSelection::Any, callback);
    }
}
