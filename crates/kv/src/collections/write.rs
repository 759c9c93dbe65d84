//! Writes and deletes elements: HSET, SADD, ZADD and the corresponding removals.
//!
//! Each element write carries the collection version that a quorum read returned. If no version is
//! live, a new one is created first. A replica that knows the version to be deleted rejects the
//! write, and the coordinator reads the key again. Each element is a separate put, so a command
//! that writes several is not atomic. `sloppy` explains the rules that apply after a partial read.

use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Object, Version, WriteVersion};
use rkv_quorum::outcome::{ErrorKind, GetOutcome, PutOutcome, QuorumError, Replicas};
use rkv_quorum::policy::{PutOptions, PutPolicy, majority};
use rkv_quorum::put::WriteOp;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::Settings;
use rkv_ring::{AdminError, KeyspaceChange, Slot};

use super::fan_out::fan_out;
use super::read::CollectionReader;
use super::sloppy::{lags_other_site, may_be_partitioned, may_be_reaped_elsewhere};
use super::{KeyRead, KeyType, element_location, key_location};
use crate::clock::ClockGuard;
use crate::cluster::RingRequests;
use crate::environment::Done;
use crate::error::KvError;
use crate::expire::{ExpiryChange, ExpiryCondition, KeyExpiry};
use crate::keyspace::Keyspace;
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::RecordStore;

/// Maximum number of retries when the collection is deleted during a write.
const MAX_RETRIES: u8 = 4;
/// Maximum number of elements in a change that takes the local fast path.
const MAX_INLINE_ELEMENTS: usize = 1_024;

/// A set of element writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The collection's type.
    pub of: Collection,
    /// Element names and their new values. `None` deletes the element.
    pub parts: Vec<(Bytes, Option<Bytes>)>,
}

/// The result of a [`Change`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// The change was written, or there was nothing to delete.
    Written {
        /// The replicas that had stored each record when it was acknowledged.
        replicas: Replicas,
    },
    /// The key has another type.
    OtherType,
}

/// A change in progress.
struct ElementWrite {
    keyspace: Keyspace,
    key: Bytes,
    change: Change,
    policy: PutPolicy,
    until_ms: u64,
    tries: u8,
    /// The HLC time at which the key was read; see [`KeyRead::as_of`].
    as_of: Option<u64>,
    /// See [`KeyRead::is_partial`].
    is_partial: bool,
    /// Whether the collection was read with a TTL, which the write keeps.
    has_ttl: bool,
    /// Set if some elements may have been written.
    has_begun: bool,
    replicas: Replicas,
    done: Done<Result<Changed, KvError>>,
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
    /// Applies `change` to a key. `key_read` is the result of a preceding read of that key.
    pub fn apply(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        (change, key_read): (Change, KeyRead),
        options: &PutOptions,
        done: Done<Result<Changed, KvError>>,
    ) {
        let key_bytes = self.node.limits().key_bytes;
        let values = change.parts.iter().filter_map(|(_, value)| value.as_ref());
        let length = values.map(Bytes::len).max().unwrap_or(0);
        let name = change.parts.iter().map(|(name, _)| name.len()).max();
        let view = self.node.view();
        let (records, ring_n) = (&self.records, view.ring().replicas);
        let checked = records.may_write_elements(&view, keyspace, key, length);
        let checked = checked.and_then(|()| match name.filter(|length| *length > key_bytes) {
            Some(length) => Err(KvError::Key {
                length,
                most: key_bytes,
            }),
            None => Ok(PutPolicy::new(options, &keyspace.defaults, ring_n)?),
        });
        let policy = match checked {
            Ok(policy) => policy,
            Err(error) => return records.reject(Op::Put, error, done),
        };
        let writing = ElementWrite {
            keyspace: keyspace.clone(),
            key: Bytes::copy_from_slice(key),
            change,
            policy,
            until_ms: self.node.now_ms().saturating_add(policy.timeout_ms),
            tries: 0,
            as_of: key_read.as_of,
            is_partial: key_read.is_partial,
            has_ttl: false,
            has_begun: false,
            replicas: Replicas::new(),
            done,
        };
        let head = key_read.head.as_ref().map(|head| *head.version());
        self.write_under(writing, head.unwrap_or_default(), key_read.what);
    }

    /// Chooses the collection version for the elements, then writes them.
    fn write_under(self: &Arc<Self>, mut writing: ElementWrite, head: Version, key_type: KeyType) {
        let collection_type = writing.change.of;
        let under = match head.under(collection_type, self.node.wall_ms()) {
            WriteVersion::Other if key_type == KeyType::Nothing => {
                WriteVersion::New(head.all_seen())
            }
            // A replica knows that this version is deleted, or has reaped the key. Create a newer
            // version.
            WriteVersion::Birth(_) if writing.tries > 0 => WriteVersion::New(head.stamp()),
            under => under,
        };
        let deletes = !writing.has_values();
        let lives = head.collection_at(self.node.wall_ms());
        let lives = lives.is_some_and(|collection| collection.of == collection_type);
        let at_ms = head.ends_ms().filter(|_| lives);
        writing.has_ttl = at_ms.is_some();
        let (host, keyspace) = (self.node.host(), writing.keyspace.id);
        writing.is_partial |= lags_other_site(host, keyspace);
        let is_old =
            matches!(under, WriteVersion::Birth(it) if may_be_reaped_elsewhere(host, keyspace, it));
        let renews = match collection_type {
            _ if is_old && !writing.has_ttl => true,
            Collection::Text => {
                writing.is_partial || may_be_partitioned(&self.node.view(), writing.policy.w)
            }
            _ => writing.is_partial && !writing.has_ttl,
        };
        // Invariant: an expiry that another side may have replaced does not become a watermark here.
        let floor = match under {
            WriteVersion::New(_) if self.may_have_other_ttl(&writing, &head) => head.stamp(),
            WriteVersion::New(floor) => floor,
            _ => head.stamp(),
        };
        match under {
            WriteVersion::Other => (writing.done)(Ok(Changed::OtherType)),
            _ if deletes && !lives && !writing.is_partial => writing.end(),
            // Deletions carry a fresh version, so that a replica that has missed writes does not
            // reject them as obsolete.
            _ if deletes => match self.clock.stamp_above(head.all_seen()) {
                Ok(Timestamp { time, .. }) => {
                    let writing = ElementWrite {
                        as_of: Some(time),
                        ..writing
                    };
                    self.write_parts(writing, CollectionVersion::new(time, collection_type));
                }
                Err(error) => self.records.reject(Op::Put, error, writing.done),
            },
            WriteVersion::Birth(collection) if !renews => match head.ttl_changed_at() {
                Some(stamp) if self.may_have_other_ttl(&writing, &head) => {
                    let of = collection_type;
                    self.put_metadata(writing, (WriteOp::Birth { of, floor }, stamp));
                }
                _ => self.write_parts(writing, collection),
            },
            _ if renews && collection_type == Collection::Text => {
                let above = floor.map(Object::tombstone);
                self.begin_collection(writing, (head, WriteOp::Renew { above, at_ms }));
            }
            _ => {
                let write_op = WriteOp::Birth {
                    of: collection_type,
                    floor,
                };
                self.begin_collection(writing, (head, write_op));
            }
        }
    }

    /// Returns whether the hash, set or sorted set being written may have a different TTL on
    /// another side of a partition.
    fn may_have_other_ttl(&self, writing: &ElementWrite, head: &Version) -> bool {
        let is_same_type = head
            .collection()
            .is_some_and(|it| it.of == writing.change.of);
        if !is_same_type || head.is_text() {
            return false;
        }
        let (view, PutPolicy { n, w, pw, .. }) = (self.node.view(), writing.policy);
        view.ring().lasting_ttls
            && (writing.is_partial || (pw < majority(n) && may_be_partitioned(&view, w)))
    }

    /// Creates a collection. If necessary, first enables collections in the ring, which requires
    /// all members to support them.
    fn begin_collection(
        self: &Arc<Self>,
        writing: ElementWrite,
        (head, write_op): (Version, WriteOp),
    ) {
        // The ring's version does not suffice: the feature that raised it may be removed again.
        if !self.reader.allows_collections(&writing.keyspace) {
            let change = KeyspaceChange::Set {
                name: writing.keyspace.name.clone(),
                settings: Settings::of(&[("collections", "true")]),
            };
            let writer = self.clone();
            let then = Box::new(move |result: Result<AdminReply, AdminError>| match result {
                Ok(_) => writer.write_metadata(writing, (head, write_op)),
                Err(rejection) => {
                    let why = rejection.message();
                    let error = KvError::NoCollections { why };
                    writer.records.reject(Op::Put, error, writing.done);
                }
            });
            let request = AdminRequest::Keyspace(change);
            return self.ring_requests.submit(request, then);
        }
        self.write_metadata(writing, (head, write_op));
    }

    fn write_metadata(
        self: &Arc<Self>,
        mut writing: ElementWrite,
        (head, write_op): (Version, WriteOp),
    ) {
        let expired = Timestamp::last_of(head.buries(self.node.wall_ms()));
        match self.clock.stamp_above(head.all_seen().max(Some(expired))) {
            Ok(stamp) => {
                writing.as_of = Some(stamp.time);
                self.put_metadata(writing, (write_op, stamp));
            }
            Err(error) => self.records.reject(Op::Put, error, writing.done),
        }
    }

    /// Writes a collection version, and then the elements under it.
    fn put_metadata(
        self: &Arc<Self>,
        mut writing: ElementWrite,
        (write_op, stamp): (WriteOp, Timestamp),
    ) {
        let collection_type = writing.change.of;
        let location = key_location(&writing.keyspace, &writing.key);
        let (policy, writer) = (writing.policy_at(self.node.now_ms()), self.clone());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                let time = put.stamp.time;
                writing.replicas.extend(put.replicas);
                writer.write_parts(writing, CollectionVersion::new(time, collection_type));
            }
            Err(error) => (writing.done)(Err(error)),
        });
        self.records
            .start_put_at(location, (write_op, stamp), policy, callback);
    }

    fn write_parts(self: &Arc<Self>, mut writing: ElementWrite, collection: CollectionVersion) {
        let (space, key) = (writing.keyspace.clone(), writing.key.clone());
        let (policy, collection_type) = (writing.policy_at(self.node.now_ms()), writing.change.of);
        let as_of = writing.as_of;
        let objects = writing.change.parts.iter().map(|(name, body)| {
            let stamp = self.stamp_of_part(collection, as_of).ok()?;
            let object = Object::part(collection, stamp, body.clone());
            writing.has_begun = true;
            let location = element_location(&space, &key, collection_type, name);
            Some((location.key, object))
        });
        // A failed attempt repeats all elements, so it is worth it only for a few.
        if writing.change.parts.len() <= MAX_INLINE_ELEMENTS
            && let Some(replicas) =
                self.records
                    .put_all_inline((space.id, Slot::of(&key)), objects, &policy)
        {
            writing.replicas.extend(replicas);
            return self.written(writing);
        }
        let writer = self.clone();
        let put = move |(name, body): (Bytes, Option<Bytes>), done| {
            let stamp = match writer.stamp_of_part(collection, as_of) {
                Ok(stamp) => stamp,
                Err(error) => return writer.records.reject(Op::Put, error, done),
            };
            let location = element_location(&space, &key, collection_type, &name);
            let write_op = WriteOp::Part {
                birth: collection,
                body,
            };
            writer
                .records
                .start_put_at(location, (write_op, stamp), policy, done);
        };
        let writer = self.clone();
        let parts = writing.change.parts.clone();
        let callback = move |results: Vec<Result<PutOutcome, KvError>>| {
            let (all, mut failed) = (results.len(), Vec::new());
            for result in results {
                match result {
                    Ok(put) => writing.replicas.extend(put.replicas),
                    Err(error) => failed.push(error),
                }
            }
            writing.has_begun |=
                failed.len() < all || failed.iter().any(KvError::was_maybe_applied);
            match failed.into_iter().next() {
                None => writer.written(writing),
                Some(error) => writer.try_again(writing, error),
            }
        };
        fan_out(parts, Box::new(put), Box::new(callback));
    }

    /// Updates the key's expiry time after all elements have been written.
    fn written(self: &Arc<Self>, writing: ElementWrite) {
        let has_values = writing.has_values();
        let keeps_ttl = writing.is_partial && writing.has_ttl;
        let (keyspace, key) = (writing.keyspace.clone(), writing.key.clone());
        let callback: Done<Result<(), KvError>> = Box::new(move |result| match result {
            Ok(()) => writing.end(),
            Err(error) => (writing.done)(Err(partially_applied(&error))),
        });
        match keyspace.ends_ms(self.node.wall_ms()) {
            // The keyspace's default TTL applies to a collection from its first element on.
            Some(at_ms) if has_values && !keeps_ttl => {
                let ending = ExpiryChange {
                    at_ms: Some(at_ms),
                    when: ExpiryCondition::Unset,
                };
                let callback =
                    Box::new(move |result: Result<_, KvError>| callback(result.map(drop)));
                self.expiry
                    .change(&keyspace, &key, ending, &PutOptions::default(), callback);
            }
            _ if has_values => callback(Ok(())),
            _ => self.clear_expiry_if_empty(&keyspace, &key, callback),
        }
    }

    /// Clears the expiry time if the collection is now empty, because the next element starts a new
    /// collection.
    fn clear_expiry_if_empty(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        done: Done<Result<(), KvError>>,
    ) {
        let (writer, space, name) = (self.clone(), keyspace.clone(), Bytes::copy_from_slice(key));
        let looked = Box::new(move |got: Result<GetOutcome, KvError>| {
            let object = match got {
                Ok(got) => got.object,
                Err(error) => return done(Err(error)),
            };
            let Some(object) = object.filter(|it| it.version().ends_ms().is_some()) else {
                return done(Ok(()));
            };
            let Some(collection) = object.version().collection_at(writer.node.wall_ms()) else {
                return done(Ok(()));
            };
            let (again, keyspace, key) = (writer.clone(), space.clone(), name.clone());
            let record = object.clone();
            let callback = Box::new(move |key_type: Result<KeyType, KvError>| match key_type {
                Ok(KeyType::Nothing) => {
                    again.clear_expiry(&keyspace, &key, (object, collection), done)
                }
                Ok(_) => done(Ok(())),
                Err(error) => done(Err(error)),
            });
            writer
                .reader
                .key_type(&space, &name, Some(&record), callback);
        });
        self.reader.get_metadata(keyspace, key, looked);
    }

    fn clear_expiry(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        (value, collection): (Object, CollectionVersion),
        done: Done<Result<(), KvError>>,
    ) {
        let ring_n = self.node.view().ring().replicas;
        let policy = PutPolicy::new(&PutOptions::default(), &keyspace.defaults, ring_n);
        let newest = Timestamp::last_of(value.version().newest());
        let (policy, stamp) = match (policy, self.clock.stamp_above(Some(newest))) {
            (Ok(policy), Ok(stamp)) => (policy, stamp),
            (Err(error), _) => return done(Err(error.into())),
            (_, Err(error)) => return done(Err(error)),
        };
        let write_op = WriteOp::Deadline {
            at_ms: None,
            of: collection.as_stamp(),
            value,
        };
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| done(put.map(drop)));
        self.records
            .start_put(keyspace, key, (write_op, stamp), policy, callback);
    }

    /// Reads the key again and retries if replicas may have rejected the collection version as
    /// deleted. Fails the change otherwise.
    fn try_again(self: &Arc<Self>, mut writing: ElementWrite, error: KvError) {
        let is_refused =
            matches!(&error, KvError::Quorum(error) if error.kind == ErrorKind::QuorumNotMet);
        if !is_refused || writing.tries >= MAX_RETRIES || self.node.now_ms() >= writing.until_ms {
            let error = writing.qualify_error(error);
            return (writing.done)(Err(error));
        }
        writing.tries += 1;
        writing.as_of = Some(self.clock.corrected_reading());
        let (space, key) = (writing.keyspace.clone(), writing.key.clone());
        let writer = self.clone();
        let callback = Box::new(move |got: Result<GetOutcome, KvError>| match got {
            Ok(got) => {
                let (space, key) = (writing.keyspace.clone(), writing.key.clone());
                writing.is_partial = writer.reader.is_partial(&space, &key, &got);
                let object = got.object;
                let head = object.as_ref().map(|head| *head.version());
                let again = writer.clone();
                let callback = Box::new(move |key_type: Result<KeyType, KvError>| match key_type {
                    Ok(key_type) => again.write_under(writing, head.unwrap_or_default(), key_type),
                    Err(error) => (writing.done)(Err(error)),
                });
                writer
                    .reader
                    .key_type(&space, &key, object.as_ref(), callback);
            }
            Err(_) => (writing.done)(Err(error)),
        });
        self.reader.get_metadata(&space, &key, callback);
    }

    /// Returns the timestamp for an element, based on the time at which its key was read. The
    /// collection may have been deleted since, and an element of the deleted version must not
    /// overwrite one that was written afterwards.
    fn stamp_of_part(
        &self,
        collection: CollectionVersion,
        as_of: Option<u64>,
    ) -> Result<Timestamp, KvError> {
        let Some(as_of) = as_of else {
            let created = Timestamp::last_of(collection.time);
            return self.clock.stamp_above(Some(created));
        };
        self.clock.check_drift()?;
        let before = collection.time.max(as_of.saturating_sub(1));
        Ok(self.clock.after(&Timestamp::last_of(before)))
    }
}

/// Converts the error of a follow-up step into "may have been applied", because the elements have
/// already been written.
pub(super) fn partially_applied(error: &KvError) -> KvError {
    let (kind, counted) = match error {
        KvError::Quorum(error) => (error.kind, (error.got, error.needed)),
        _ => (ErrorKind::Timeout, (0, 1)),
    };
    QuorumError::of_put(kind, counted, true).into()
}

impl ElementWrite {
    fn end(self) {
        let replicas = self.replicas;
        (self.done)(Ok(Changed::Written { replicas }));
    }

    fn has_values(&self) -> bool {
        let mut parts = self.change.parts.iter();
        parts.any(|(_, value)| value.is_some())
    }

    /// Returns the policy with the remaining time as its timeout.
    fn policy_at(&self, now_ms: u64) -> PutPolicy {
        PutPolicy {
            timeout_ms: self.until_ms.saturating_sub(now_ms),
            ..self.policy
        }
    }

    /// Marks `error` as "may have been applied" if other elements of the change may have been
    /// written.
    fn qualify_error(&self, error: KvError) -> KvError {
        match error {
            KvError::Quorum(mut error) if self.has_begun && !error.maybe_applied => {
                error.maybe_applied = true;
                error.message = format!("{}; other elements may have been written", error.message);
                KvError::Quorum(error)
            }
            error => error,
        }
    }
}
