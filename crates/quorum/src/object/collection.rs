//! Merge rules for hashes, sets, sorted sets and multi-element strings.
//!
//! ```text
//! key           metadata record ("head"):  delete watermark, expiry, collection version
//! key, field 1  element ("part"):          collection version, timestamp, value
//! key, field 2  element ("part"):          collection version, timestamp, value
//! ```
//!
//! The key's own object is the collection's metadata record. It has one extra register, the highest
//! collection version ([`CollectionVersion`]). Each field or member is a separate object that
//! records the collection version it was written under. The metadata record's value register acts
//! as the delete watermark ("floor"): versions at or below its time are deleted, together with all
//! their elements. Versions and watermarks compare by time only, and a writer that has seen one
//! writes the next at least a tick later.
//!
//! A multi-element string ("text") is a counter incremented on several nodes, or a set of siblings.
//! The value written by SET is its base value and stays in the metadata record's value register.
//! The base value and the elements share one expiry time, and a writer that recreates the string
//! raises the watermark above both.
//!
//! An expiry ends the versions created before it was written. A *lasting* expiry also ends those
//! created before its expiry time, by writers that had not seen it. The two kinds are encoded
//! differently, because stored data has live versions above expiries that passed long ago.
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

/// A collection version: the time at which the collection was created, and its type. The type
/// breaks ties, so that all replicas choose the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CollectionVersion {
    /// Hybrid time.
    pub time: u64,
    /// The type of the collection.
    pub of: Collection,
}

impl CollectionVersion {
    /// Returns the version of a collection that was created at the HLC time `time`.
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

/// The collection version to write elements under, based on a quorum read of the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteVersion {
    /// The collection exists and has this version.
    Birth(CollectionVersion),
    /// A new version is needed, with this delete watermark. `None` if the key had no stored state.
    New(Option<Timestamp>),
    /// The key is a string or a collection of another type.
    Other,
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
            Link::Head { collection, .. } if collection.time > self.floor() => Some(collection),
            _ => None,
        }
    }

    /// Like [`Version::collection`], but returns `None` if the collection has expired at `now_ms`.
    /// The collection may be empty; only its elements can show that.
    pub fn collection_at(&self, now_ms: u64) -> Option<CollectionVersion> {
        let has_ended = |at_ms: u64| at_ms <= now_ms;
        self.collection()
            .filter(|_| !self.ends_ms().is_some_and(has_ended))
    }

    /// Returns the delete watermark, which is the time of the value register.
    fn floor(&self) -> u64 {
        self.stamp().map_or(0, |stamp| stamp.time)
    }

    /// Returns whether the key is a multi-element string. Ignores expiry.
    pub fn is_text(&self) -> bool {
        let collection_type = self.collection().map(|collection| collection.of);
        collection_type == Some(Collection::Text)
    }

    /// Returns whether the key is a multi-element string with a base value written by SET.
    pub fn has_value_beneath(&self) -> bool {
        self.is_text() && self.kind() == Some(Kind::Value)
    }

    /// Returns the expiry if it applies to a collection version above the delete watermark. A
    /// multi-element string also inherits the expiry of its base value.
    pub(super) fn deadline_of_births(&self) -> Option<&Expiry> {
        let is_beneath = |target: Timestamp| {
            self.is_text() && self.stamp() == Some(target) && self.kind() != Some(Kind::Tombstone)
        };
        let lives = |deadline: &&Expiry| match deadline.is_for_birth() {
            true => deadline.of.time > self.floor(),
            false => is_beneath(deadline.of),
        };
        self.deadline.as_ref().filter(lives)
    }

    /// Returns the time up to which collection versions expire with `deadline`. For a multi-element
    /// string this includes every version seen: concurrent creators share one string, and a writer
    /// that recreates it raises the watermark above them.
    ///
    /// Invariant: a hash, set or sorted set that is created after both the expiry's write and its
    /// expiry time is never included.
    fn ends_up_to(&self, deadline: &Expiry) -> u64 {
        let joined = self.collection().filter(|_| self.is_text());
        let joined = joined.map_or(0, |collection| collection.time);
        let lasts_until_ms = deadline.at_ms.filter(|_| deadline.is_lasting());
        let unseen = lasts_until_ms.map_or(0, |at_ms| clock::at(at_ms).saturating_sub(1));
        deadline.stamp.time.max(joined).max(unseen)
    }

    /// Returns the expiry of the current collection, or `None` if the collection was created later.
    pub(super) fn deadline_of_collection(&self) -> Option<&Expiry> {
        let collection = self.collection()?;
        self.deadline_of_births()
            .filter(|deadline| collection.time <= self.ends_up_to(deadline))
    }

    /// Returns the time at or below which collection versions are deleted or expired at `now_ms`.
    pub fn buries(&self, now_ms: u64) -> u64 {
        let passed = |deadline: &&Expiry| deadline.at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let expiry = self.deadline_of_births().filter(passed);
        self.floor()
            .max(expiry.map_or(0, |deadline| self.ends_up_to(deadline)))
    }

    /// Returns the Unix time in milliseconds at which version `collection` was deleted or expired,
    /// or `None` if it is still live at `now_ms`.
    pub fn buried_ms(&self, collection: CollectionVersion, now_ms: u64) -> Option<u64> {
        if collection.time <= self.floor() {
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

    /// Returns whether an element written under `collection` must be rejected at `now_ms`, because
    /// that version is deleted, expired or superseded by a live collection of another type.
    pub fn rejects(&self, collection: CollectionVersion, now_ms: u64) -> bool {
        let is_other =
            |current: CollectionVersion| current.of != collection.of && current > collection;
        collection.time <= self.buries(now_ms) || self.collection_at(now_ms).is_some_and(is_other)
    }

    /// Returns the version under which to write elements of type `collection_type`. `self` must be
    /// the metadata record returned by a quorum read.
    pub fn under(&self, collection_type: Collection, now_ms: u64) -> WriteVersion {
        match self.collection_at(now_ms) {
            Some(collection) if collection.of == collection_type => WriteVersion::Birth(collection),
            Some(_) => WriteVersion::Other,
            None if self.is_live(now_ms) => WriteVersion::Other,
            None => WriteVersion::New(self.all_seen()),
        }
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
    /// created again after it had passed.
    ///
    /// Invariant: a write that replaces such an expiry includes this record. Nothing else hides the
    /// expired elements.
    pub(crate) fn expiry_as_watermark(&self) -> Option<Object> {
        let (collection, expiry) = (self.collection()?, self.deadline_of_births()?);
        let floor = Some(Timestamp::last_of(expiry.stamp.time));
        (expiry.at_ms? <= self.created_ms() && collection.time > self.ends_up_to(expiry))
            .then(|| Object::birth(collection.of, collection.as_stamp(), floor))
    }

    /// Returns when a lasting TTL was set or the TTL was removed, if that is above the version. A
    /// version at that time has the same TTL, but is above the watermarks of earlier expiries.
    #[doc(hidden)]
    pub fn ttl_changed_at(&self) -> Option<Timestamp> {
        let expiry = self.deadline_of_collection();
        let expiry = expiry.filter(|it| it.is_lasting() || it.at_ms.is_none())?;
        (self.collection()?.time < expiry.stamp.time).then_some(expiry.stamp)
    }

    /// Like [`Version::ending`], for a lasting expiry. `None` for strings. It keeps the target of
    /// the current expiry, so that concurrent changes of one TTL are ordered by their timestamps.
    #[doc(hidden)]
    pub fn lasting_ending(&self) -> Option<Timestamp> {
        let collection = self.collection().filter(|_| !self.is_text())?;
        let current = self.deadline_of_collection().filter(|it| it.is_lasting());
        Some(current.map_or(collection.as_lasting_stamp(), |it| it.of))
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
