//! Concurrently written values, in keyspaces with the rule `siblings`.
//!
//! Each value is an element of its key, named by a unique timestamp, so writes never overwrite each
//! other. A writer passes the context of the values that it has read. Its own value is stored
//! first, then those values are deleted. Values written concurrently remain as siblings.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::clock::{ParseTimestampError, Timestamp};
use rkv_quorum::object::Collection;
use rkv_quorum::outcome::{GetOutcome, PutOutcome, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};

use super::read::{CollectionReader, SiblingSelection, TextRead};
use super::sloppy::for_write;
use super::write::CollectionWriter;
use super::{Change, ChangeOutcome, ElementSelection, KeyRead};
use crate::clock::ClockGuard;
use crate::environment::Done;
use crate::error::KvError;
use crate::expire::timing::{Replacement, TimeLeft};
use crate::expire::{ExpiryChange, ExpiryCondition, ExpiryOutcome, KeyExpiry};
use crate::keyspace::Keyspace;
use crate::limits::MAX_SIBLINGS;
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::{RecordStore, Write};

/// The causal context that a get returns: the timestamps of the values read. Its text form is a
/// comma-separated list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CausalContext(pub Vec<Timestamp>);

impl fmt::Display for CausalContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, stamp) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            write!(f, "{comma}{stamp}")?;
        }
        Ok(())
    }
}

impl FromStr for CausalContext {
    type Err = ParseTimestampError;

    fn from_str(text: &str) -> Result<CausalContext, ParseTimestampError> {
        let stamps = text.split(',').filter(|stamp| !stamp.is_empty());
        stamps
            .map(str::parse)
            .collect::<Result<_, _>>()
            .map(CausalContext)
    }
}

/// The values that a write replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replaces {
    /// All values that a quorum read returns at the time of the write.
    All,
    /// The values in this context.
    These(CausalContext),
}

/// All values of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Siblings {
    /// The values, newest first.
    pub values: Vec<Bytes>,
    /// The context to pass to a write that replaces these values.
    pub seen: CausalContext,
    /// The replicas that replied.
    pub replicas: Replicas,
}

/// A write to a key with siblings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// The new value. `None` only deletes the values in `over`.
    pub body: Option<Bytes>,
    /// The values to replace.
    pub over: Replaces,
    /// The change to the key's expiry time. `None` keeps it.
    pub ends: Option<ExpiryChange>,
}

impl Sibling {
    /// Converts a write and its context. Without a context, a value is added as another sibling and
    /// a delete removes all values.
    pub fn of(write: Write, seen: Option<CausalContext>) -> Sibling {
        let (body, ends) = match write {
            Write::Value { body, at_ms } => {
                let ends = at_ms.map(|at_ms| ending_of(Some(at_ms)));
                (Some(body), ends)
            }
            Write::ValueKeepingDeadline { body } => (Some(body), None),
            Write::Delete => (None, None),
        };
        let over = match seen {
            None if body.is_none() => Replaces::All,
            seen => Replaces::These(seen.unwrap_or_default()),
        };
        Sibling { body, over, ends }
    }
}

/// Decodes the timestamp in an element name.
fn stamp_of(name: &[u8]) -> Option<Timestamp> {
    name.try_into().ok().map(Timestamp::decode)
}

component! {
    /// Reads and writes the keys of keyspaces that keep siblings.
    pub struct SiblingStore {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
        writer: Arc<CollectionWriter>,
        expiry: Arc<KeyExpiry>,
    }
}

impl SiblingStore {
    /// Reads all values of a key.
    pub fn get(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<Siblings, KvError>>,
    ) {
        let callback = Box::new(move |read: Result<(Siblings, usize), KvError>| {
            done(read.map(|(siblings, _)| siblings));
        });
        let selection = SiblingSelection::up_to(usize::MAX);
        self.get_selected(keyspace, key, (options, selection), callback);
    }

    /// Reads some values of a key, and returns the number of those that did not fit. The context
    /// covers the returned values in their order, and then `selection.except`. A write with it
    /// therefore never replaces a value that the caller has not received.
    #[doc(hidden)]
    pub fn get_selected(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (options, selection): (&GetOptions, SiblingSelection),
        done: Done<Result<(Siblings, usize), KvError>>,
    ) {
        let except = selection.except.0.clone();
        let callback = move |read: Result<TextRead, KvError>| {
            done(read.map(|read| {
                let parts = read.elements.map(|it| it.parts).unwrap_or_default();
                let stamps = parts.iter().filter_map(|(name, _)| stamp_of(name));
                let siblings = Siblings {
                    seen: CausalContext(stamps.chain(except).collect()),
                    values: parts.into_iter().map(|(_, value)| value).collect(),
                    replicas: read.got.replicas,
                };
                (siblings, read.omitted)
            }));
        };
        self.reader
            .get_with_elements(keyspace, key, (options, selection), Box::new(callback));
    }

    /// Executes a write without a context, which replaces all values that a quorum read returns.
    pub(crate) fn replace_all(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        write: Write,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let ends = match &write {
            Write::Value { at_ms, .. } => {
                let usual = keyspace.ends_ms(self.node.wall_ms());
                Some(ending_of(at_ms.or(usual)))
            }
            _ => None,
        };
        let sibling = Sibling {
            over: Replaces::All,
            ends,
            ..Sibling::of(write, None)
        };
        self.put(keyspace, key, sibling, options, done);
    }

    /// Writes a value and deletes the values that it replaces. The timestamp in the outcome
    /// identifies the new value.
    pub fn put(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        sibling: Sibling,
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let (view, length) = (
            self.node.view(),
            sibling.body.as_ref().map_or(0, Bytes::len),
        );
        let records = &self.records;
        let policy = match records.put_policy(&view, keyspace, key, length, options) {
            Ok(policy) => policy,
            Err(error) => return self.records.reject(Op::Put, error, done),
        };
        let reachable = self.records.reachable(key, Some(policy.n));
        if let Err(error) = reachable.check(policy) {
            return self.records.reject(Op::Put, error, done);
        }
        let (keyspace, timeout_ms) = (&*for_write(keyspace, policy, reachable), policy.timeout_ms);
        let mut writing = SiblingWrite {
            keyspace: keyspace.clone(),
            key: Bytes::copy_from_slice(key),
            sibling,
            options: *options,
            until_ms: self.node.now_ms().saturating_add(timeout_ms),
            old_expiry_ms: None,
            done,
        };
        let read = GetOptions {
            n: options.n,
            timeout_ms: Some(timeout_ms),
            ..GetOptions::default()
        };
        let (siblings, began_ms) = (self.clone(), self.node.now_ms());
        let callback = Box::new(move |key_read: Result<KeyRead, KvError>| match key_read {
            Ok(key_read) => {
                // Large siblings take a page each, and a key must stay writable however many it has.
                let now_ms = siblings.node.now_ms();
                writing.until_ms = writing.until_ms.max(now_ms.saturating_add(timeout_ms / 2));
                match siblings.imminent_expiry(&writing, &key_read, now_ms - began_ms) {
                    Some(at_ms) => siblings.put_after_expiry(writing, at_ms),
                    None => siblings.add_sibling(writing, key_read),
                }
            }
            Err(error) => (writing.done)(Err(error)),
        });
        let callback = self.writer.dated(callback);
        self.reader
            .read_elements(keyspace, key, ElementSelection::Names, &read, callback);
    }

    /// Returns the key's expiry time if the write might extend it too late. The new value would
    /// then appear, expire with the old ones, and return.
    fn imminent_expiry(
        &self,
        writing: &SiblingWrite,
        key_read: &KeyRead,
        read_ms: u64,
    ) -> Option<u64> {
        let replacement = Replacement {
            old_ms: key_read.ends_ms().filter(|_| !key_read.parts.is_empty()),
            new_ms: writing.sibling.ends?.at_ms,
            // The value, the removals, the reads before the expiry, and the expiry.
            steps: 4,
            read_ms,
        };
        match replacement.time_left(self.node.wall_ms()) {
            TimeLeft::TooLittle(at_ms) => Some(at_ms),
            TimeLeft::Unlimited | TimeLeft::Until(_) => None,
        }
    }

    /// Starts a write again once the key has expired at `at_ms`.
    fn put_after_expiry(self: &Arc<Self>, writing: SiblingWrite, at_ms: u64) {
        let (siblings, until_ms) = (self.clone(), writing.until_ms);
        let callback = Box::new(move |left: Result<u64, KvError>| {
            let options = writing.options_at(siblings.node.now_ms());
            let SiblingWrite {
                keyspace,
                key,
                sibling,
                done,
                ..
            } = writing;
            match left {
                Ok(_) => siblings.put(&keyspace, &key, sibling, &options, done),
                Err(error) => done(Err(error)),
            }
        });
        self.expiry.await_expiry(at_ms, until_ms, callback);
    }

    fn add_sibling(self: &Arc<Self>, mut writing: SiblingWrite, key_read: KeyRead) {
        let may_have_ttl = key_read.ends_ms().is_some() || key_read.is_partial;
        let is_idle = |change: &ExpiryChange| change.at_ms.is_none() && !may_have_ttl;
        writing.old_expiry_ms = key_read.ends_ms().filter(|_| !key_read.parts.is_empty());
        writing.sibling.ends = writing.sibling.ends.filter(|change| !is_idle(change));
        let over: Vec<Bytes> = match &writing.sibling.over {
            Replaces::All => key_read
                .parts
                .iter()
                .map(|(name, _)| name.clone())
                .collect(),
            Replaces::These(CausalContext(stamps)) => {
                let name = |stamp: &Timestamp| Bytes::copy_from_slice(&stamp.encode());
                stamps.iter().map(name).collect()
            }
        };
        let Some(body) = writing.sibling.body.clone() else {
            return self.delete_replaced(writing, (key_read, over), None);
        };
        let stays = key_read
            .parts
            .iter()
            .filter(|(name, _)| !over.contains(name));
        if stays.count() >= MAX_SIBLINGS {
            return (writing.done)(Err(KvError::Siblings));
        }
        let newest = key_read
            .parts
            .iter()
            .filter_map(|(name, _)| stamp_of(name))
            .max();
        let stamp = match self.clock.stamp_above(newest) {
            Ok(stamp) => stamp,
            Err(error) => return (writing.done)(Err(error)),
        };
        let change = Change {
            of: Collection::Text,
            parts: vec![(Bytes::copy_from_slice(&stamp.encode()), Some(body))],
        };
        let (keyspace, key) = (writing.keyspace.clone(), writing.key.clone());
        let (options, siblings, before) = (
            writing.options_at(self.node.now_ms()),
            self.clone(),
            key_read.clone(),
        );
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                let put = PutOutcome { stamp, ..put };
                siblings.delete_replaced(writing, (before, over), Some(put));
            }
            Err(error) => (writing.done)(Err(error)),
        });
        self.apply(&keyspace, &key, (change, key_read), &options, callback);
    }

    /// Writes `change`. The outcome has one result for each replica position.
    fn apply(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        change: (Change, KeyRead),
        options: &PutOptions,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let done = Box::new(move |outcome: Result<Option<ChangeOutcome>, KvError>| {
            done(outcome.and_then(|it| it.ok_or(KvError::Siblings)?.into_result_of_last()));
        });
        self.writer.apply_each(keyspace, key, change, options, done);
    }

    /// Deletes the replaced values. This runs after the new value is stored, so the key is never
    /// empty in between.
    fn delete_replaced(
        self: &Arc<Self>,
        writing: SiblingWrite,
        (key_read, over): (KeyRead, Vec<Bytes>),
        put: Option<PutOutcome>,
    ) {
        if over.is_empty() {
            return match put {
                Some(put) => self.update_expiry(writing, put),
                None => self.finish_empty_delete(writing),
            };
        }
        let change = Change {
            of: Collection::Text,
            parts: over.into_iter().map(|name| (name, None)).collect(),
        };
        let (siblings, stamp) = (self.clone(), self.clock.next_stamp());
        let (keyspace, key) = (writing.keyspace.clone(), writing.key.clone());
        let options = writing.options_at(self.node.now_ms());
        let callback = Box::new(
            move |deleted: Result<PutOutcome, KvError>| match (deleted, put) {
                (Ok(_), Some(put)) => siblings.update_expiry(writing, put),
                (Ok(deleted), None) => (writing.done)(Ok(PutOutcome { stamp, ..deleted })),
                // The new value is stored, but the replaced ones may remain.
                (Err(error), Some(_)) => (writing.done)(Err(error.partially_applied())),
                (Err(error), None) => (writing.done)(Err(error)),
            },
        );
        self.apply(&keyspace, &key, (change, key_read), &options, callback);
    }

    /// Completes a delete that has nothing to remove. A quorum read supplies the list of replicas
    /// for the outcome.
    fn finish_empty_delete(&self, writing: SiblingWrite) {
        let (keyspace, key) = (writing.keyspace.clone(), writing.key.clone());
        let (options, stamp) = (
            writing.options_at(self.node.now_ms()),
            self.clock.next_stamp(),
        );
        let read = GetOptions {
            n: options.n,
            timeout_ms: options.timeout_ms,
            ..GetOptions::default()
        };
        let callback = Box::new(move |got: Result<GetOutcome, KvError>| {
            (writing.done)(got.map(|got| PutOutcome {
                reason: got.reason,
                stamp,
                replicas: got.replicas,
            }));
        });
        self.records.get_record(&keyspace, &key, &read, callback);
    }

    fn update_expiry(self: &Arc<Self>, writing: SiblingWrite, put: PutOutcome) {
        let Some(ending) = writing.sibling.ends else {
            return (writing.done)(Ok(put));
        };
        let (keyspace, key) = (writing.keyspace.clone(), writing.key.clone());
        let options = writing.options_at(self.node.now_ms());
        let siblings = self.clone();
        let callback = Box::new(move |outcome: Result<ExpiryOutcome, KvError>| {
            let has_passed = |at_ms: u64| at_ms <= siblings.node.wall_ms();
            match outcome {
                Ok(it) if it.object.is_none() && writing.old_expiry_ms.is_some_and(has_passed) => {
                    siblings.repeat(writing);
                }
                Ok(_) => (writing.done)(Ok(put)),
                Err(error) => (writing.done)(Err(error.partially_applied())),
            }
        });
        self.expiry
            .change(&keyspace, &key, ending, &options, callback);
    }

    /// Writes again, because the value has expired with the TTL that the write was to replace.
    fn repeat(self: &Arc<Self>, writing: SiblingWrite) {
        let (options, done) = (writing.options_at(self.node.now_ms()), writing.done);
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| {
            done(put.map_err(KvError::partially_applied));
        });
        self.put(
            &writing.keyspace,
            &writing.key,
            writing.sibling,
            &options,
            callback,
        );
    }
}

/// A sibling write in progress.
struct SiblingWrite {
    keyspace: Keyspace,
    key: Bytes,
    sibling: Sibling,
    options: PutOptions,
    until_ms: u64,
    /// The expiry time of the values that were read.
    old_expiry_ms: Option<u64>,
    done: Done<Result<PutOutcome, KvError>>,
}

impl SiblingWrite {
    /// Returns the options with the remaining time as their timeout.
    fn options_at(&self, now_ms: u64) -> PutOptions {
        let left_ms = self.until_ms.saturating_sub(now_ms);
        PutOptions {
            timeout_ms: Some(left_ms.max(1)),
            ..self.options
        }
    }
}

/// Returns the expiry change of a plain write: sets `at_ms`, or removes an existing expiry if it is
/// `None`.
pub fn ending_of(at_ms: Option<u64>) -> ExpiryChange {
    let when = match at_ms {
        Some(_) => ExpiryCondition::Always,
        None => ExpiryCondition::Set,
    };
    ExpiryChange { at_ms, when }
}

#[cfg(test)]
mod tests;
