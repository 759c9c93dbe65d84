//! Plans the puts of a write to a collection, a counter or siblings, from a read of the key.
//!
//! Each element has a *timestamp*, which orders the writes of that element, and a collection
//! *version*, which determines whether a DEL or an expiry of the key removes it. Both are hybrid
//! logical clock (HLC) times.
//!
//! **Invariant:** an element does not depend on a metadata record that its writer has only read.
//! Its version is the time of its own write, and each replica derives the metadata record from the
//! element. The plan is thus correct even if the read missed a write, or saw one that only a single
//! replica has.
//!
//! In two cases an upper bound, the *cap*, keeps the version below the time of the write:
//!
//! - **The key has a TTL.** The HLC may be past the expiry time while the wall clock is not. A
//!   version after the expiry time would make the key count as expired and recreated.
//! - **An increment updates an existing element of a counter.** The element stores the sum of a
//!   node's increments. With a later version, the earlier increments in that sum would survive a
//!   DEL that should remove them.
//!
//! `older_nodes` adapts a plan to replicas of earlier releases.

mod older_nodes;

use bytes::Bytes;
use rkv_quorum::clock::{self, Timestamp};
use rkv_quorum::object::{Collection, CollectionVersion, Kind, Object, Version};
use rkv_quorum::put::WriteOp;
use rkv_ring::Ring;

use super::{KeyRead, KeyType};

/// The write rules that every node that may store the write supports, from oldest to newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rules {
    /// A collection's expiry applies only to the versions up to the timestamp of the EXPIRE.
    Original,
    /// See [`Ring::lasting_ttls`].
    LastingTtls,
    /// See [`Ring::timestamp_order`].
    TimestampOrder,
}

impl Rules {
    pub(crate) fn of(ring: &Ring) -> Rules {
        match (ring.writes_in_timestamp_order(), ring.lasting_ttls) {
            (true, _) => Rules::TimestampOrder,
            (false, true) => Rules::LastingTtls,
            (false, false) => Rules::Original,
        }
    }
}

/// The purpose of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// Sets at least one element.
    Add,
    /// Only removes elements.
    Remove,
    /// Updates the sum in an existing element of a counter. Holds that element's version.
    Continue(CollectionVersion),
}

/// The writer's state after the read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Writer {
    pub(super) rules: Rules,
    /// The current HLC time.
    pub(super) now: u64,
    /// The Unix time that decides expiry.
    pub(super) wall_ms: u64,
    /// The keyspace's flush watermark.
    pub(super) flushed: u64,
}

/// The puts of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) of: Collection,
    /// A put of the key's own record, which must succeed before the elements are sent.
    pub(super) first: Option<WriteOp>,
    /// The HLC time for the timestamps of the puts.
    pub(super) time: u64,
    /// The highest version that an element may get. It does not apply to removals.
    pub(super) cap: Option<u64>,
    /// Whether the key has a TTL that the write keeps.
    pub(super) has_ttl: bool,
    /// Whether replicas may need the metadata record from the writer; see `older_nodes`.
    pub(super) sends_record: bool,
}

/// Plans a write to a collection of the type `of`. `None` if the key has another type.
pub(super) fn plan(read: &KeyRead, of: Collection, intent: Intent, writer: Writer) -> Option<Plan> {
    match read.what {
        KeyType::String if of != Collection::Text => return None,
        KeyType::Collection(other) if other != of => return None,
        _ => {}
    }
    let head = read.head.as_ref().map(|it| *it.version());
    let head = head.unwrap_or_default();
    // If the read found the key alive, treat it as alive even if its expiry time has passed since,
    // because the reply to the client is computed from that read.
    let is_passed = |at_ms: &u64| read.what == KeyType::Nothing && *at_ms <= writer.wall_ms;
    let expired_ms = head.ends_ms().filter(is_passed);
    let expired = expired_ms.and(head.last_expiring_version());
    let is_continued = continues(&head, of);
    let ttl_ms = head.ends_ms();
    let ttl_ms = ttl_ms.filter(|_| is_continued && expired_ms.is_none());
    let adds = intent != Intent::Remove;

    // A concurrent write of the same element, for example after a DEL or the expiry, may have a
    // version above the cap. This write must not replace it with a version that is already deleted.
    // Its timestamp is therefore from before the read and, if it adds elements, before the expiry
    // time. It is raised only as far as needed to supersede everything that was seen.
    let began = read.as_of.map_or(writer.now, |it| it.min(writer.now));
    let latest = ttl_ms.filter(|_| adds).map_or(u64::MAX, last_time_before);
    let seen = [
        head.newest(),
        read.newest,
        writer.flushed,
        expired.unwrap_or(0),
        expired_ms.map_or(0, last_time_before),
    ];
    let above_seen = seen.into_iter().fold(0, u64::max).saturating_add(1);

    // A replica that lacks the key merges its reap watermark into the first record, which deletes
    // all older elements. That is safe only if a quorum has no such collection. A partial read does
    // not prove that, so the record is then written only to delete a collection of another type.
    let needs_record = adds && !is_continued && (!read.is_partial || head.collection().is_some());
    let replacement = WriteOp::Birth {
        of,
        floor: watermark_above(&head, expired),
    };
    let mut plan = Plan {
        of,
        first: needs_record.then(|| replacement.clone()),
        time: above_seen.max(began.min(latest)),
        cap: match intent {
            Intent::Continue(version) => Some(version.time),
            Intent::Add | Intent::Remove => ttl_ms.and(head.last_expiring_version()),
        },
        has_ttl: ttl_ms.is_some(),
        sends_record: false,
    };
    if adds && writer.rules < Rules::TimestampOrder {
        let replacement = expired.map(|_| replacement);
        older_nodes::adapt(&mut plan, read, intent, replacement, writer);
    }
    // The record may have been read before a DEL, and the elements after it. A cap from that record
    // is then a deleted version, and a value written with it would replace a live element with an
    // invisible one. The cap is therefore at least the version of every element that was read.
    plan.cap = plan.cap.map(|cap| cap.max(read.newest_version));
    Some(plan)
}

/// Returns [`KeyRead::newest`] and [`KeyRead::newest_version`] for the elements that were read.
pub(super) fn newest_of(elements: impl Iterator<Item = Version>) -> (u64, u64) {
    elements.fold((0, 0), |(newest, newest_version), element| {
        let is_removed = element.kind() == Some(Kind::Tombstone);
        let version = element.linked_collection().filter(|_| !is_removed);
        let version = version.map_or(0, |it| it.time);
        (newest.max(element.newest()), newest_version.max(version))
    })
}

/// Returns whether an element of the type `of` extends the value in the record `head`, ignoring
/// expiry. That value must be a collection of the same type or, for a counter or siblings, a plain
/// string.
fn continues(head: &Version, of: Collection) -> bool {
    match head.collection() {
        Some(collection) => collection.of == of,
        None => of == Collection::Text && head.kind().is_some_and(|it| it != Kind::Tombstone),
    }
}

/// Returns the delete watermark that deletes the string or collection in the record `head`, and all
/// versions up to the HLC time `expired`.
fn watermark_above(head: &Version, expired: Option<u64>) -> Option<Timestamp> {
    let version = head.collection().map(|it| it.time);
    head.stamp()
        .max(version.max(expired).map(Timestamp::last_of))
}

/// Returns the last HLC time before the Unix time `at_ms`.
fn last_time_before(at_ms: u64) -> u64 {
    clock::at(at_ms).saturating_sub(1)
}

impl Plan {
    /// Records that [`Plan::first`] is stored with `stamp`, which a restamp may have raised.
    pub(super) fn first_stored(&mut self, stamp: Timestamp) {
        self.time = stamp.time;
        self.sends_record = false;
    }

    /// Returns the put of an element. A `body` of `None` writes a tombstone, even if the read did
    /// not find the element.
    pub(super) fn element(&self, body: Option<Bytes>) -> WriteOp {
        // If the writer sends the metadata record, a restamp must not raise the element's version
        // above the version in that record.
        let cap = match self.sends_record {
            true => Some(self.version()),
            false => self.cap,
        };
        WriteOp::Element {
            of: self.of,
            cap: cap.filter(|_| body.is_some()),
            body,
        }
    }

    /// Returns the put of the metadata record to send concurrently with the elements. `None` if the
    /// replicas derive the record, or have already stored it.
    pub(super) fn record(&self) -> Option<WriteOp> {
        let stamp = CollectionVersion::new(self.version(), self.of).as_stamp();
        let record = || WriteOp::Merge(Object::birth(self.of, stamp, None));
        self.sends_record.then(record)
    }

    fn version(&self) -> u64 {
        self.cap.map_or(self.time, |cap| cap.min(self.time))
    }
}

/// Returns the put that sets the expiry time of a key, or removes its TTL if `at_ms` is `None`.
/// `record` is the key's record as it was read, and the expiry is bound to the latest write in it.
/// Returns `None` if there is nothing to expire.
pub(crate) fn expiry_write(record: &Object, at_ms: Option<u64>, rules: Rules) -> Option<WriteOp> {
    let of = match record.version().collection() {
        Some(collection) if rules >= Rules::LastingTtls => collection.as_lasting_stamp(),
        _ => record.version().ending()?,
    };
    let value = record.clone();
    Some(WriteOp::Deadline { at_ms, of, value })
}

/// Returns `record` with the expiry time `at_ms`, bound to the element with the timestamp
/// `written`. Returns `None` if the key has a TTL, or is no collection.
pub(crate) fn default_expiry(
    record: Object,
    at_ms: Option<u64>,
    written: Timestamp,
) -> Option<Object> {
    let version = record.version();
    let current = version
        .collection()
        .filter(|_| version.ends_ms().is_none())?;
    let of = CollectionVersion::new(written.time, current.of).as_lasting_stamp();
    let value = record;
    Some(WriteOp::Deadline { at_ms, of, value }.whole(written))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_does_not_take_an_older_version_than_the_element_that_it_replaces() {
        let (of, at) = (Collection::Hash, |ms| Timestamp::last_of(clock::at(ms)));
        let record = Object::birth(of, at(1), None);
        let expiry = expiry_write(&record, Some(50), Rules::LastingTtls).unwrap();
        let later = Object::part(
            CollectionVersion::new(at(60).time, of),
            at(60),
            Some("v".into()),
        );
        for (record, rules) in [
            (record, Rules::Original),
            (expiry.whole(at(2)), Rules::LastingTtls),
            (expiry.whole(at(2)), Rules::TimestampOrder),
        ] {
            let mut read = KeyRead {
                head: Some(record),
                what: KeyType::Collection(of),
                ..KeyRead::default()
            };
            (read.newest, read.newest_version) = newest_of([*later.version()].into_iter());
            let writer = Writer {
                rules,
                now: at(3).time,
                wall_ms: 3,
                flushed: 0,
            };
            let plan = plan(&read, of, Intent::Add, writer).unwrap();
            let written = plan
                .element(Some("w".into()))
                .stamped(Timestamp::last_of(plan.time));
            assert!(written.covers(&later));
            let version = |it: &Object| it.version().linked_collection();
            assert!(version(&written) >= version(&later), "{rules:?}");
        }
    }
}
