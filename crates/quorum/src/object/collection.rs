//! Merge rules for hashes, sets, sorted sets and multi-element strings.
//!
//! ```text
//! key           metadata record ("head"):  delete watermark, expiry, collection version
//! key, field 1  element ("part"):          collection version, timestamp, value
//! key, field 2  element ("part"):          collection version, timestamp, value
//! ```
//!
//! The key's own object is the collection's metadata record. It has one extra register, the highest
//! collection version ([`CollectionVersion`]). Each field or member is a separate object whose
//! version is normally the time of its own write. A replica that stores an element's value merges
//! that version into the record ([`Version::implied_record`]). The record's value register acts as
//! the delete watermark ("floor"): elements with a version at or below its time are deleted. Versions
//! and watermarks compare by time only, and a writer that has seen one writes the next at least a
//! tick later.
//!
//! A multi-element string ("text") is a counter incremented on several nodes, or a set of siblings.
//! The value written by SET is its base value and stays in the metadata record's value register.
//! The base value and the elements share one expiry.
//!
//! A *lasting* expiry ends the versions before its expiry time, whether or not their writers had
//! seen it. Every expiry of a string is lasting. That of a hash, set or sorted set from before ring
//! version 13 ends only the versions up to its own timestamp. The two kinds are encoded differently,
//! because stored data has live versions above expiries that passed long ago.
//!
//! Every register is thus a maximum, and an element's visibility depends only on the version that
//! it records. Metadata records and elements can arrive in any order and any number of times.

use super::{Expiry, Kind, Object, Version};
use crate::clock::{self, Timestamp};

/// The `seq` in [`Expiry::of`] that marks a lasting expiry. Its `boot` is 0, which no write has.
const LASTING_SEQ: u32 = u32::MAX;

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Collection {
    /// A multi-element string: a counter or a set of siblings, depending on the keyspace.
    Text = 0,
    /// Fields with values.
    Hash = 1,
    /// Members.
    Set = 2,
    /// Members with scores.
    SortedSet = 3,
}

impl Collection {
    /// Returns the type with the discriminant `number`, or `None` if there is none.
    pub fn of(number: u8) -> Option<Collection> {
        let all = [
            Collection::Text,
            Collection::Hash,
            Collection::Set,
            Collection::SortedSet,
        ];
        all.into_iter().find(|it| *it as u8 == number)
    }

    /// Returns the name that the TYPE command reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Collection::Text => "string",
            Collection::Hash => "hash",
            Collection::Set => "set",
            Collection::SortedSet => "zset",
        }
    }
}

/// A collection version: the time of a write to the collection, and its type. The type
/// breaks ties, so that all replicas choose the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectionVersion {
    /// Hybrid time.
    pub time: u64,
    /// The type of the collection.
    pub of: Collection,
}

impl CollectionVersion {
    /// Returns the version of a write at the HLC time `time`.
    pub fn new(time: u64, collection_type: Collection) -> CollectionVersion {
        CollectionVersion {
            time,
            of: collection_type,
        }
    }

    /// Returns the timestamp by which an expiry refers to this collection version. No write has
    /// this timestamp.
    pub fn as_stamp(self) -> Timestamp {
        Timestamp {
            time: self.time,
            boot: 0,
            seq: 0,
        }
    }

    /// Like [`CollectionVersion::as_stamp`], for a lasting expiry. Use it only once the ring has
    /// [`lasting_ttls`](rkv_ring::Ring::lasting_ttls).
    #[doc(hidden)]
    pub fn as_lasting_stamp(self) -> Timestamp {
        Timestamp {
            seq: LASTING_SEQ,
            ..self.as_stamp()
        }
    }
}

/// An object's role in a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Link {
    /// The key has never been a collection.
    #[default]
    None,
    /// The collection's metadata record.
    Head {
        /// The highest collection version seen, whether live or deleted.
        collection: CollectionVersion,
        /// Whether the stored expiry time has passed and this replica has purged the element
        /// values. This is local state and is excluded from the digest.
        has_ended: bool,
    },
    /// A field or member, written under this collection version.
    Part(CollectionVersion),
}

impl Version {
    /// Returns the metadata record of a collection created at the time of `stamp`, with the delete
    /// watermark `floor`.
    pub fn of_birth(
        collection_type: Collection,
        stamp: Timestamp,
        floor: Option<Timestamp>,
    ) -> Version {
        let collection = CollectionVersion::new(stamp.time, collection_type);
        Version {
            value: floor.map(|floor| (floor, Kind::Tombstone)),
            link: Link::Head {
                collection,
                has_ended: false,
            },
            ..Version::default()
        }
    }

    /// Returns the metadata record that this element implies. A removal implies none, or it would
    /// replace a key of another type that its writer has not seen.
    #[doc(hidden)]
    pub fn implied_record(&self) -> Option<Version> {
        let Link::Part(collection) = self.link else {
            return None;
        };
        let is_value = self.kind() == Some(Kind::Value);
        is_value.then(|| Version::of_birth(collection.of, collection.as_stamp(), None))
    }

    /// Returns whether both are metadata records that differ at most in the time of their version,
    /// and so show the same elements. The replicas of a busy collection nearly always do.
    #[doc(hidden)]
    pub fn shows_same_elements(&self, other: &Version) -> bool {
        let (Some(one), Some(another)) = (self.collection(), other.collection()) else {
            return false;
        };
        one.of == another.of
            && (self.value, self.deadline) == (other.value, other.deadline)
            && self.deadline_of_collection() == other.deadline_of_collection()
            && self.outlived_expiry() == other.outlived_expiry()
    }

    /// Returns the highest collection version in a metadata record, or the version that an element
    /// was written under.
    pub fn linked_collection(&self) -> Option<CollectionVersion> {
        match self.link {
            Link::None => None,
            Link::Head { collection, .. } | Link::Part(collection) => Some(collection),
        }
    }

    /// Returns whether this is an element (a field or member) and not a key's own object.
    pub fn is_part(&self) -> bool {
        matches!(self.link, Link::Part(_))
    }

    /// Returns the key's collection version if it is above the delete watermark. Ignores expiry.
    pub fn collection(&self) -> Option<CollectionVersion> {
        match self.link {
            Link::Head { collection, .. } if collection.time > self.delete_watermark() => {
                Some(collection)
            }
            _ => None,
        }
    }

    /// Returns whether this is a value or the metadata record of a collection. Ignores expiry.
    #[inline]
    pub(crate) fn is_value_or_collection(&self) -> bool {
        self.kind() == Some(Kind::Value) || self.collection().is_some()
    }

    /// Like [`Version::collection`], but returns `None` if the collection has expired at `now_ms`.
    /// The collection may be empty; only its elements can show that.
    pub fn collection_at(&self, now_ms: u64) -> Option<CollectionVersion> {
        let has_ended = |at_ms: u64| at_ms <= now_ms;
        self.collection()
            .filter(|_| !self.ends_ms().is_some_and(has_ended))
    }

    /// Returns the delete watermark, which is the time of the value register.
    #[doc(hidden)]
    pub fn delete_watermark(&self) -> u64 {
        self.stamp().map_or(0, |stamp| stamp.time)
    }

    /// Returns whether the key is a multi-element string. Ignores expiry.
    pub fn is_text(&self) -> bool {
        let collection_type = self.collection().map(|collection| collection.of);
        collection_type == Some(Collection::Text)
    }

    /// Returns whether the key is a multi-element string with a base value written by SET. A value
    /// that had expired before the latest increment does not count.
    pub fn has_value_beneath(&self) -> bool {
        self.is_text() && self.kind() == Some(Kind::Value) && self.outlived_expiry().is_none()
    }

    /// Returns the expiry if it applies to a collection version above the delete watermark. A
    /// multi-element string also inherits the expiry of its base value.
    pub(super) fn deadline_of_births(&self) -> Option<&Expiry> {
        let is_beneath = |target: Timestamp| {
            self.is_text() && self.stamp() == Some(target) && self.kind() != Some(Kind::Tombstone)
        };
        let lives = |deadline: &&Expiry| match deadline.is_for_birth() {
            true => deadline.of.time > self.delete_watermark(),
            false => is_beneath(deadline.of),
        };
        self.deadline.as_ref().filter(lives)
    }

    /// Returns the time up to which collection versions expire with `expiry`.
    ///
    /// Invariant: this includes a version above the delete watermark, so a writer can always keep
    /// the TTL. That of a base value therefore covers at least the tick after its own timestamp.
    fn ends_up_to(&self, expiry: &Expiry) -> u64 {
        let is_of_value = !expiry.is_for_birth();
        let is_lasting = expiry.is_lasting() || is_of_value || self.is_text();
        let lasts_until_ms = expiry.at_ms.filter(|_| is_lasting);
        let before_expiry = lasts_until_ms.map_or(0, |at_ms| clock::at(at_ms).saturating_sub(1));
        let written = expiry.stamp.time.saturating_add(u64::from(is_of_value));
        written.max(before_expiry)
    }

    /// Returns the time of the last version that expires with the key. For a plain value, that is
    /// the last of the increments above it. `None` if the key has no TTL.
    #[doc(hidden)]
    pub fn last_expiring_version(&self) -> Option<u64> {
        self.ends_ms()?;
        self.deadline.map(|expiry| self.ends_up_to(&expiry))
    }

    /// Returns the expiry if the collection was written after it had passed. It then counts as
    /// passed on every clock.
    fn outlived_expiry(&self) -> Option<&Expiry> {
        let (collection, expiry) = (self.collection()?, self.deadline_of_births()?);
        let is_beyond = expiry.at_ms? <= self.created_ms();
        (is_beyond && collection.time > self.ends_up_to(expiry)).then_some(expiry)
    }

    /// Returns the expiry of the current collection, or `None` if it has a version beyond that.
    pub(super) fn deadline_of_collection(&self) -> Option<&Expiry> {
        let collection = self.collection()?;
        self.deadline_of_births()
            .filter(|deadline| collection.time <= self.ends_up_to(deadline))
    }

    /// Returns the time at or below which collection versions are deleted or expired at `now_ms`.
    pub fn buries(&self, now_ms: u64) -> u64 {
        let passed = |deadline: &&Expiry| deadline.at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let expiry = self.deadline_of_births().filter(passed);
        let expiry = expiry.or_else(|| self.outlived_expiry());
        self.delete_watermark()
            .max(expiry.map_or(0, |deadline| self.ends_up_to(deadline)))
    }

    /// Returns the Unix time in milliseconds at which version `collection` was deleted or expired,
    /// or `None` if it is still live at `now_ms`. Unlike [`Version::buries`], it judges an expiry by
    /// `now_ms` alone, because the result decides whether data is purged.
    pub fn buried_ms(&self, collection: CollectionVersion, now_ms: u64) -> Option<u64> {
        if collection.time <= self.delete_watermark() {
            return self.stamp().map(|floor| floor.wall_ms());
        }
        let expiry = self.deadline_of_births()?;
        let at_ms = expiry.at_ms.filter(|at_ms| *at_ms <= now_ms)?;
        (collection.time <= self.ends_up_to(expiry)).then(|| at_ms.max(expiry.stamp.wall_ms()))
    }

    /// Returns whether the collection has expired and this replica has purged its element values.
    pub fn has_ended(&self) -> bool {
        self.has_purged() && self.deadline_of_collection().is_some()
    }

    /// Like [`Version::has_ended`], but does not check that the expiry applies to the current
    /// version.
    fn has_purged(&self) -> bool {
        matches!(
            self.link,
            Link::Head {
                has_ended: true,
                ..
            }
        )
    }

    /// Returns whether the element `part` is visible at `now_ms` under this metadata record.
    ///
    /// It is visible if its collection version is live, its type matches the collection's, and it
    /// was not deleted. Its own timestamp is irrelevant, and its version need not equal the
    /// record's.
    pub fn holds(&self, part: &Version, now_ms: u64) -> bool {
        let (Some(current), Link::Part(collection)) = (self.collection(), part.link) else {
            return false;
        };
        let is_value = part.kind() == Some(Kind::Value);
        is_value && collection.of == current.of && collection.time > self.buries(now_ms)
    }

    /// Returns the lowest delete watermark that deletes everything this record refers to.
    pub fn all_seen(&self) -> Option<Timestamp> {
        let collection = self
            .linked_collection()
            .map(|collection| Timestamp::last_of(collection.time));
        let expiry = self.deadline_of_births();
        let expiry = expiry.map(|deadline| Timestamp::last_of(deadline.stamp.time));
        self.stamp().max(collection).max(expiry)
    }

    /// Returns the Unix time in milliseconds of the highest collection version, or 0.
    #[doc(hidden)]
    pub fn created_ms(&self) -> u64 {
        self.linked_collection()
            .map_or(0, |it| it.as_stamp().wall_ms())
    }

    /// Returns a record that turns the expiry into a delete watermark, if the collection was
    /// written after it had passed.
    ///
    /// Invariant: a write that replaces such an expiry includes this record. Nothing else hides the
    /// expired elements. A merge never adds it, since its replica may have missed a PERSIST.
    pub(crate) fn expiry_as_watermark(&self) -> Option<Object> {
        let (collection, expiry) = (self.collection()?, self.outlived_expiry()?);
        let watermark = Some(Timestamp::last_of(self.ends_up_to(expiry)));
        Some(Object::birth(
            collection.of,
            collection.as_stamp(),
            watermark,
        ))
    }

    /// Returns the timestamp that a new expiry for the current value or collection must refer to,
    /// or `None` if there is nothing to expire.
    pub fn ending(&self) -> Option<Timestamp> {
        match self.collection() {
            Some(collection) => Some(collection.as_stamp()),
            None => self.stamp(),
        }
    }
}

impl Object {
    /// Creates the metadata record of a new collection. See [`Version::of_birth`].
    pub fn birth(
        collection_type: Collection,
        stamp: Timestamp,
        floor: Option<Timestamp>,
    ) -> Object {
        Object {
            version: Version::of_birth(collection_type, stamp, floor),
            body: bytes::Bytes::new(),
        }
    }

    /// Creates the metadata record of a multi-element string at the time of `stamp`, with the value
    /// of `self` as its base value. An expiry that was written separately from that value is not
    /// copied; it stays on the replicas that store it.
    pub fn begun_above(&self, stamp: Timestamp) -> Object {
        let is_attached = |deadline: &Expiry| Some(deadline.of) == self.version.stamp();
        let deadline = self.version.deadline.filter(is_attached);
        let deadline = deadline.filter(|deadline| deadline.stamp == deadline.of);
        Object {
            version: Version {
                value: self.version.value,
                deadline,
                link: Version::of_birth(Collection::Text, stamp, None).link,
            },
            body: self.body.clone(),
        }
    }

    /// Creates an element of collection version `collection`, or its tombstone if `body` is `None`.
    pub fn part(
        collection: CollectionVersion,
        stamp: Timestamp,
        body: Option<bytes::Bytes>,
    ) -> Object {
        let kind = match body {
            Some(_) => Kind::Value,
            None => Kind::Tombstone,
        };
        Object {
            version: Version {
                value: Some((stamp, kind)),
                link: Link::Part(collection),
                ..Version::default()
            },
            body: body.unwrap_or_default(),
        }
    }

    /// Purges the value of an element whose collection was deleted or expired at `at_ms`. Returns
    /// whether anything changed. The digest stays the same, because replicas purge at different
    /// times.
    pub fn bury(&mut self, at_ms: u64) -> bool {
        match &mut self.version.value {
            Some((_, kind @ Kind::Value)) if matches!(self.version.link, Link::Part(_)) => {
                *kind = Kind::Stub { at_ms };
                self.body = bytes::Bytes::new();
                true
            }
            _ => false,
        }
    }
}

impl Expiry {
    /// Returns whether this expiry applies to a collection and not to a plain value.
    fn is_for_birth(&self) -> bool {
        (self.of.boot, self.target().seq) == (0, 0)
    }

    pub(super) fn is_lasting(&self) -> bool {
        (self.of.boot, self.of.seq) == (0, LASTING_SEQ)
    }

    /// Returns [`Expiry::of`] without the mark of a lasting expiry, so that the later of two
    /// expiries wins whichever kind it is.
    pub(super) fn target(&self) -> Timestamp {
        let seq = if self.is_lasting() { 0 } else { self.of.seq };
        Timestamp { seq, ..self.of }
    }
}

/// Merges two versions of an element: the later write wins.
pub(super) fn later_part(one: &Version, other: &Version) -> Version {
    let rank = |it: &Version| (it.is_part(), it.value, it.linked_collection());
    match rank(other) > rank(one) {
        true => *other,
        false => *one,
    }
}

/// Merges the collection version registers of two metadata records. `merged` contains the merged
/// value and expiry registers.
pub(super) fn later_link(one: &Version, other: &Version, merged: &Version) -> Link {
    let collection = match one.linked_collection().max(other.linked_collection()) {
        Some(collection) => collection,
        None => return Link::None,
    };
    // The purge flag is valid only for the expiry under which it was set.
    let has_purged = |it: &Version| it.has_purged() && it.deadline == merged.deadline;
    let has_ended = merged.deadline.is_some() && (has_purged(one) || has_purged(other));
    Link::Head {
        collection,
        has_ended,
    }
}

#[cfg(test)]
#[path = "collection_tests.rs"]
mod tests;
