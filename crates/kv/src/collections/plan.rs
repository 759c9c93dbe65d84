//! Decides what a write to a collection, a counter or siblings stores, given a read of its key.
//!
//! **Invariant:** an element depends on nothing that its writer has merely read. Its version is the
//! time of its own write, and each replica derives the metadata record from it. The read may
//! therefore have missed any write, or seen one that a single replica has.
//!
//! A *cap* keeps the version below that time in two cases:
//!
//! - **The key has a TTL.** Hybrid time may be beyond the expiry time while the wall clock is not,
//!   and a version from then would end the TTL.
//! - **An increment continues its element.** A later version would carry the earlier increments in
//!   its sum past a DEL.
//!
//! `older_nodes` adapts a plan to replicas of earlier releases.

mod older_nodes;

use bytes::Bytes;
use rkv_quorum::clock::{self, Timestamp};
use rkv_quorum::object::{Collection, CollectionVersion, Kind, Object, Version};
use rkv_quorum::put::WriteOp;
use rkv_ring::Ring;

use super::{KeyRead, KeyType};

/// What all nodes that may store a write support, in the order of their releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rules {
    /// A collection's TTL covers only the versions up to its own timestamp.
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
    /// Replaces the sum in a counter's element, which has this version.
    Continue(CollectionVersion),
}

/// The writer's state after the read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Writer {
    pub(super) rules: Rules,
    /// The hybrid time.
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
    /// The time of all timestamps.
    pub(super) time: u64,
    /// The highest version that a value may take.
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
    // The reply is computed from the read, so a key that it saw alive has not expired.
    let is_passed = |at_ms: &u64| read.what == KeyType::Nothing && *at_ms <= writer.wall_ms;
    let expired_ms = head.ends_ms().filter(is_passed);
    let expired = expired_ms.and(head.last_expiring_version());
    let is_continued = continues(&head, of);
    let ttl_ms = head.ends_ms();
    let ttl_ms = ttl_ms.filter(|_| is_continued && expired_ms.is_none());
    let adds = intent != Intent::Remove;

    // A concurrent write may be above the cap, and must not be displaced by this one. The time is
    // therefore that before the read, and before the expiry time.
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

    // The first record receives the replicas' reap watermark, which is safe only for a key that a
    // quorum lacks. After a partial read, it is written only to delete another type.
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
    // The elements may have been read long after the record. A value under an older version than
    // theirs could be deleted already, and would take them with it.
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

/// Returns whether an element of the type `of` joins what `head` describes, even if that has expired.
fn continues(head: &Version, of: Collection) -> bool {
    match head.collection() {
        Some(collection) => collection.of == of,
        None => of == Collection::Text && head.kind().is_some_and(|it| it != Kind::Tombstone),
    }
}

/// Returns the delete watermark that removes what `head` describes, and the versions up to `expired`.
fn watermark_above(head: &Version, expired: Option<u64>) -> Option<Timestamp> {
    let version = head.collection().map(|it| it.time);
    head.stamp()
        .max(version.max(expired).map(Timestamp::last_of))
}

/// Returns the last hybrid time before the Unix time `at_ms`.
fn last_time_before(at_ms: u64) -> u64 {
    clock::at(at_ms).saturating_sub(1)
}

impl Plan {
    /// Records that [`Plan::first`] is stored with `stamp`, which a restamp may have raised.
    pub(super) fn first_stored(&mut self, stamp: Timestamp) {
        self.time = stamp.time;
        self.sends_record = false;
    }

    /// Returns the put of an element. `None` removes it, and is written even if the read did not show
    /// the element.
    pub(super) fn element(&self, body: Option<Bytes>) -> WriteOp {
        // The version must not rise above that of the record that is sent beside it.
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

    /// Returns the put of the metadata record that goes beside the elements, if there is one.
    pub(super) fn record(&self) -> Option<WriteOp> {
        let stamp = CollectionVersion::new(self.version(), self.of).as_stamp();
        let record = || WriteOp::Merge(Object::birth(self.of, stamp, None));
        self.sends_record.then(record)
    }

    fn version(&self) -> u64 {
        self.cap.map_or(self.time, |cap| cap.min(self.time))
    }
}

/// Returns the put that sets the expiry time of the key whose record was read as `record`. It refers
/// to the last write that the record shows. `None` if there is nothing to expire.
pub(crate) fn expiry_write(record: &Object, at_ms: Option<u64>, rules: Rules) -> Option<WriteOp> {
    let of = match record.version().collection() {
        Some(collection) if rules >= Rules::LastingTtls => collection.as_lasting_stamp(),
        _ => record.version().ending()?,
    };
    let value = record.clone();
    Some(WriteOp::Deadline { at_ms, of, value })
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
