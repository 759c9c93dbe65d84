//! Writes and removes elements: HSET, SADD, ZADD and the corresponding removals.
//!
//! A write reads its key, lets `plan` decide what to store, and finally adjusts the key's TTL. Each
//! element is a separate put, so a command that writes several is not atomic.
//!
//! - `puts`: executes a plan.
//! - `ttl`: keeps a TTL from outliving its collection, and gives a new one the default.
//! - `outcome`: what became of each element.

mod outcome;
mod puts;
mod ttl;

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_quorum::outcome::Replicas;
use rkv_quorum::policy::{PutOptions, PutPolicy};

use super::KeyRead;
use super::plan::{Intent, Plan, Rules, Writer, plan};
use super::read::CollectionReader;
use super::sloppy::for_write;
use crate::clock::ClockGuard;
use crate::cluster::RingRequests;
use crate::environment::Done;
use crate::error::KvError;
use crate::expire::KeyExpiry;
use crate::keyspace::Keyspace;
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::RecordStore;

pub use outcome::ChangeOutcome;
pub(super) use puts::ElementPuts;

/// A set of element writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The collection's type.
    pub of: Collection,
    /// Element names and their new values. `None` deletes the element.
    pub parts: Vec<(Bytes, Option<Bytes>)>,
}

impl Change {
    fn intent(&self) -> Intent {
        match self.parts.iter().any(|(_, value)| value.is_some()) {
            true => Intent::Add,
            false => Intent::Remove,
        }
    }
}

/// The result of a [`Change`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// The change was written, or the keyspace has never had a collection to delete from.
    Written {
        /// The replicas that had stored each record when it was acknowledged.
        replicas: Replicas,
    },
    /// The key has another type.
    OtherType,
}

component! {
    /// Writes and deletes the elements of collections.
    pub struct CollectionWriter {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
        expiry: Arc<KeyExpiry>,
        ring_requests: Arc<RingRequests>,
    }
}

impl CollectionWriter {
    /// Like [`CollectionReader::read_named`], for a change of these elements that follows.
    #[doc(hidden)]
    pub fn read(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        names: (Collection, Vec<Bytes>),
        done: Done<Result<KeyRead, KvError>>,
    ) {
        let ring_n = self.node.host().view_now().ring().replicas;
        let policy = match PutPolicy::new(&PutOptions::default(), &keyspace.defaults, ring_n) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(Op::Put, error.into(), done),
        };
        let reachable = self.records.reachable(key, Some(policy.n));
        let keyspace = for_write(keyspace, policy, reachable);
        self.reader
            .read_named(&keyspace, key, names, self.dated(done));
    }

    /// Wraps the callback of a read that starts now, so that it gets [`KeyRead::as_of`].
    pub(super) fn dated(
        &self,
        done: Done<Result<KeyRead, KvError>>,
    ) -> Done<Result<KeyRead, KvError>> {
        let as_of = self.clock.write_time();
        Box::new(move |key_read| done(key_read.map(|key_read| KeyRead { as_of, ..key_read })))
    }

    /// Applies `change` to a key. `key_read` is the result of a preceding read of that key.
    pub fn apply(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        change: (Change, KeyRead),
        options: &PutOptions,
        done: Done<Result<Changed, KvError>>,
    ) {
        let callback = move |outcome: Result<Option<ChangeOutcome>, KvError>| {
            done(outcome.and_then(|outcome| match outcome {
                Some(outcome) => outcome.into_result().map(|put| Changed::Written {
                    replicas: put.replicas,
                }),
                None => Ok(Changed::OtherType),
            }));
        };
        self.apply_each(keyspace, key, change, options, Box::new(callback));
    }

    /// Like [`CollectionWriter::apply`], but reports the outcome of each element. The result is
    /// `None` if the key has another type, and an error only if nothing was written.
    #[doc(hidden)]
    pub fn apply_each(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (change, key_read): (Change, KeyRead),
        options: &PutOptions,
        done: Done<Result<Option<ChangeOutcome>, KvError>>,
    ) {
        let policy = match self.policy_of(keyspace, key, &change, options) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(Op::Put, error, done),
        };
        let key = Bytes::copy_from_slice(key);
        if change.intent() == Intent::Remove || !self.may_inherit_ttl(&key_read, change.of) {
            return self.write(keyspace.clone(), key, (change, key_read), policy, done);
        }
        let (writer, space, name) = (self.clone(), keyspace.clone(), key.clone());
        let and_write = Box::new(move |key_read| match key_read {
            Ok(key_read) => writer.write(space, name, (change, key_read), policy, done),
            Err(error) => done(Err(error)),
        });
        self.drop_ttl_of_missing_key(keyspace.clone(), key, key_read, and_write);
    }

    fn write(
        self: &Arc<Self>,
        keyspace: Keyspace,
        key: Bytes,
        (change, key_read): (Change, KeyRead),
        policy: PutPolicy,
        done: Done<Result<Option<ChangeOutcome>, KvError>>,
    ) {
        let intent = change.intent();
        let Some(plan) = self.plan(&keyspace, &key_read, change.of, intent) else {
            return done(Ok(None));
        };
        let changes_ttl = match intent {
            Intent::Remove => plan.has_ttl,
            // A keyspace's default TTL applies to a collection from its first element on.
            _ => !plan.has_ttl && keyspace.ttl_ms.is_some(),
        };
        let done: Done<ChangeOutcome> = Box::new(move |outcome| done(Ok(Some(outcome))));
        let done = match changes_ttl {
            true => self.then_update_ttl(keyspace.clone(), key.clone(), intent, done),
            false => done,
        };
        let puts = ElementPuts {
            keyspace,
            key,
            elements: change.parts,
            plan,
            policy,
            until_ms: self.node.now_ms().saturating_add(policy.timeout_ms),
            is_known: key_read
                .head
                .is_some_and(|it| it.version().collection().is_some()),
        };
        self.execute(puts, done);
    }

    /// Returns the quorum for `change`. Fails if this node may not coordinate it.
    fn policy_of(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        change: &Change,
        options: &PutOptions,
    ) -> Result<PutPolicy, KvError> {
        let values = change.parts.iter().filter_map(|(_, value)| value.as_ref());
        let (view, length) = (self.node.view(), values.map(Bytes::len).max().unwrap_or(0));
        self.records
            .may_write_elements(&view, keyspace, key, length)?;
        for (name, _) in &change.parts {
            self.node.limits().check_key(name.len())?;
        }
        let ring_n = view.ring().replicas;
        let policy = PutPolicy::new(options, &keyspace.defaults, ring_n)?;
        self.records.check_congestion(&view, key, length, &policy)?;
        Ok(policy)
    }

    /// Plans a write with this node's ring and clocks. `None` if the key has another type.
    pub(super) fn plan(
        &self,
        keyspace: &Keyspace,
        key_read: &KeyRead,
        collection_type: Collection,
        intent: Intent,
    ) -> Option<Plan> {
        let view = self.node.view();
        let writer = Writer {
            rules: Rules::of(view.ring()),
            now: self.clock.next_stamp().time,
            wall_ms: self.node.wall_ms(),
            flushed: view.floors().of(keyspace.id),
        };
        plan(key_read, collection_type, intent, writer)
    }
}
