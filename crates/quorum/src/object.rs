//! The stored form of a key's value, and how two versions of it merge.
//!
//! An object under the `lww` rule has two registers. The value register holds a value and its
//! timestamp. The expiry register ([`Expiry`]) holds an expiry time, its own timestamp and the
//! timestamp of the value that it applies to. Each register keeps its maximum, so merging is
//! commutative, associative and idempotent, even if an expiry arrives before its value. The
//! [`Version`] alone decides a merge; bodies are never compared.
//!
//! Submodules:
//!
//! - `watermark`: removes data below a keyspace's flush watermark.
//! - `finalize`: turns an expiry that has passed into a deletion.
//! - `early_purge`: reopens an object that a wrong clock has purged.
//! - `collection`: hashes, sets and sorted sets, stored as one metadata record per key and one
//!   object per element.

mod collection;
mod early_purge;
mod finalize;
mod watermark;

use std::fmt;

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::Timestamp;

pub use collection::{Collection, CollectionVersion};
use collection::{Link, later_link, later_part};

#[doc(hidden)]
pub use crate::compat::object_names::*;

// Format, the first byte of an encoded object. Releases that know only format 1 drop the others.
const FORMAT: u8 = 1;
const FORMAT_OF_HEAD: u8 = 2;
const FORMAT_OF_PART: u8 = 3;

// Flags, the second byte. The lowest two bits are the kind.
const NO_VALUE: u8 = 0;
const VALUE: u8 = 1;
const TOMBSTONE: u8 = 2;
const STUB: u8 = 3;
const KIND_BITS: u8 = 0b11;
/// The expiry was written with the value, so both of its timestamps equal the value's.
const OWN_DEADLINE: u8 = 1 << 2;
/// The expiry was written separately and has two timestamps of its own.
const LATER_DEADLINE: u8 = 1 << 3;
/// The expiry register contains a time. If this bit is clear, it records that the TTL was removed.
const HAS_TIME: u8 = 1 << 4;
const ALL_BITS: u8 = KIND_BITS | OWN_DEADLINE | LATER_DEADLINE | HAS_TIME;
/// Position of the two bits that hold the collection type.
const TYPE_SHIFT: u8 = 5;
const TYPE_BITS: u8 = 0b11 << TYPE_SHIFT;
/// The collection has expired, and this replica has purged the values of its elements.
const HAS_ENDED: u8 = 1 << 7;

/// Maximum length of an encoded object, excluding the body.
const MAX_HEADER_BYTES: usize = 2 + Timestamp::LEN + 8 + 2 * Timestamp::LEN + 8 + 8;

/// The state of a key's value register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An expired-value marker: a value whose body was dropped after it expired. It ranks below
    /// `Value`, so a merge restores the body if another replica still has it, for example because
    /// that replica received a TTL extension in time.
    Stub {
        /// The expiry time that had passed, in Unix milliseconds.
        at_ms: u64,
    },
    /// A value.
    Value,
    /// Deleted.
    Tombstone,
}

/// The expiry register of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Expiry {
    /// The expiry time in Unix milliseconds. `None` removes an earlier TTL.
    pub at_ms: Option<u64>,
    /// The timestamp of the write that set this register.
    pub stamp: Timestamp,
    /// The timestamp of the value that this applies to. It has no effect on any other value.
    pub of: Timestamp,
}

impl Expiry {
    fn rank(&self) -> (Timestamp, Timestamp, Option<u64>, bool) {
        (self.target(), self.stamp, self.at_ms, self.is_lasting())
    }
}

/// An object without its body: the metadata that decides which object is newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Version {
    /// The value register. `None` if only an expiry has arrived so far.
    value: Option<(Timestamp, Kind)>,
    /// The expiry register. It never refers to a value older than the stored one, because such an
    /// expiry can never take effect again.
    deadline: Option<Expiry>,
    /// The object's role in a collection.
    link: Link,
}

impl Version {
    /// Decodes the version of an encoded object without reading its body. Fails if the encoding is
    /// invalid.
    pub fn peek(encoded: &[u8]) -> Result<Version, ObjectError> {
        parse(encoded).map(|(version, _)| version)
    }

    /// Returns the version of a value written together with an optional expiry time.
    pub fn of_value(stamp: Timestamp, at_ms: Option<u64>) -> Version {
        Version {
            value: Some((stamp, Kind::Value)),
            deadline: at_ms.map(|at_ms| Expiry {
                at_ms: Some(at_ms),
                stamp,
                of: stamp,
            }),
            link: Link::None,
        }
    }

    /// Encodes an object with this version and `body`, in the format of [`Object::encode`].
    pub fn encode_with(&self, body: &[u8]) -> Vec<u8> {
        let mut head = Header::default();
        self.write_header(&mut head);
        let mut out = Vec::with_capacity(head.len + body.len());
        out.extend_from_slice(head.bytes());
        out.extend_from_slice(body);
        out
    }

    /// Returns the timestamp of the value register.
    pub fn stamp(&self) -> Option<Timestamp> {
        self.value.map(|(stamp, _)| stamp)
    }

    /// Returns the state of the value register, or `None` if only an expiry has arrived.
    pub fn kind(&self) -> Option<Kind> {
        self.value.map(|(_, kind)| kind)
    }

    /// Returns the expiry register, whether or not it applies to the stored value.
    pub fn deadline(&self) -> Option<&Expiry> {
        self.deadline.as_ref()
    }

    /// Returns the timestamp of the write that produced this version: that of the expiry if it was
    /// written separately, otherwise the collection version, otherwise that of the value.
    pub fn written(&self) -> Option<Timestamp> {
        let later = self.later_deadline().map(|deadline| deadline.stamp);
        let born = self.collection().map(CollectionVersion::as_stamp);
        later.or(born).or(self.stamp())
    }

    /// Returns whether this replica lacks the body of the value that `deadline`, an expiry sent on
    /// its own, applies to.
    pub fn lacks_value_of(&self, deadline: &Expiry) -> bool {
        if self
            .linked_collection()
            .is_some_and(|collection| collection.as_stamp() >= deadline.target())
        {
            // The base value of a multi-element string may have been dropped.
            return self.is_text() && matches!(self.value, Some((_, Kind::Stub { .. })));
        }
        match self.value {
            Some((stamp, Kind::Stub { .. })) => stamp <= deadline.of,
            Some((stamp, _)) => stamp < deadline.of,
            None => true,
        }
    }

    fn later_deadline(&self) -> Option<Expiry> {
        let later = |d: &Expiry| self.stamp() != Some(d.of) || d.stamp != d.of;
        self.deadline.filter(later)
    }

    /// Returns the expiry time in Unix milliseconds, or `None` if the key has no TTL.
    pub fn ends_ms(&self) -> Option<u64> {
        if self.collection().is_some() {
            return self.deadline_of_collection()?.at_ms;
        }
        self.ends_of_value()
    }

    fn ends_of_value(&self) -> Option<u64> {
        let in_force = self.deadline.filter(|d| Some(d.of) == self.stamp());
        in_force.and_then(|d| d.at_ms)
    }

    /// Returns whether there is a readable value at `now_ms`. Returns `false` if the key was
    /// deleted, has expired or is a collection.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.is_live_by(|| now_ms)
    }

    /// Like [`Version::is_live`], but calls `now_ms` only if the value has a TTL.
    pub fn is_live_by(&self, now_ms: impl FnOnce() -> u64) -> bool {
        self.kind() == Some(Kind::Value)
            && self.collection().is_none()
            && self.ends_ms().is_none_or(|at_ms| now_ms() < at_ms)
    }

    /// Returns the result of merging all registers with those of `other`.
    pub fn merge(&self, other: &Version) -> Version {
        if self.is_part() || other.is_part() {
            return later_part(self, other);
        }
        let deadline = match (self.deadline, other.deadline) {
            (Some(a), Some(b)) if b.rank() > a.rank() => Some(b),
            (a, b) => a.or(b),
        };
        let merged = Version {
            value: self.value.max(other.value),
            deadline,
            link: Link::None,
        }
        .without_obsolete();
        let link = later_link(self, other, &merged);
        Version { link, ..merged }
    }

    /// Drops an expiry that belongs to an overwritten value, since it can never take effect again.
    fn without_obsolete(mut self) -> Version {
        if self.deadline.is_some_and(|d| Some(d.of) < self.stamp()) {
            self.deadline = None;
        }
        self
    }

    /// Returns whether merging `other` would add nothing, because every register here is equal or
    /// newer. An expired-value marker covers the value that it replaced.
    pub fn covers(&self, other: &Version) -> bool {
        match (self.deadline, other.deadline, self.link, other.link) {
            // Shortcut for the common case; the general rule below gives the same result.
            (None, None, Link::None, Link::None) => self.value >= other.value,
            _ => self == other || self.merge(other).identity() == self.identity(),
        }
    }

    /// Returns whether neither version covers the other, so that their merge differs from both.
    pub fn merges_with(&self, other: &Version) -> bool {
        !self.covers(other) && !other.covers(self)
    }

    /// Returns a hash of the timestamps, kind and expiry, which is equal on replicas that need no
    /// repair. It excludes the body, because timestamps are unique. It also ignores whether an
    /// expired body was dropped, because replicas do that at different times.
    pub fn digest(&self) -> u64 {
        let mut head = Header::default();
        match (self.value, self.link) {
            (Some((_, Kind::Stub { .. })), _) | (_, Link::Head { .. }) => {
                self.identity().write_header(&mut head);
            }
            _ => self.write_header(&mut head),
        }
        xxh3_64(head.bytes())
    }

    /// Returns the version with an expired-value marker normalised to the value that it replaced,
    /// provided that the marker matches the current expiry time. If the TTL was changed or removed
    /// since, the marker stays, because this replica needs the body back through repair.
    fn identity(mut self) -> Version {
        if let Link::Head { has_ended, .. } = &mut self.link {
            *has_ended = false;
        }
        if let Some((stamp, Kind::Stub { at_ms })) = self.value
            && (self.is_part() || self.ends_of_value() == Some(at_ms))
        {
            self.value = Some((stamp, Kind::Value));
        }
        self
    }

    /// Checks whether a replica that stores this version must reject a put of `incoming`.
    ///
    /// Returns the stored timestamp that the put has to exceed, or `None` if the put is accepted.
    /// Repeating the stored write is accepted and changes nothing.
    pub fn refuses(&self, incoming: &Version) -> Option<Timestamp> {
        match (incoming.value, incoming.later_deadline()) {
            // A new collection version must exceed the delete watermark, and a delete or overwrite
            // must exceed every collection version.
            (_, None) if !incoming.is_part() && incoming.linked_collection().is_some() => {
                let time = incoming
                    .linked_collection()
                    .map_or(0, |collection| collection.time);
                self.stamp().filter(|stored| stored.time >= time)
            }
            (Some((stamp, _)), None) => {
                let collection = self
                    .collection()
                    .map(|collection| Timestamp::last_of(collection.time));
                self.stamp()
                    .max(collection)
                    .filter(|&stored| stored > stamp)
            }
            (_, Some(new)) => {
                let same_value = self
                    .deadline
                    .filter(|stored| stored.target() == new.target());
                same_value
                    .map(|stored| stored.stamp)
                    .filter(|&stored| stored > new.stamp)
            }
            (None, None) => None,
        }
    }

    fn write_header(&self, head: &mut Header) {
        let has_own_expiry = self
            .deadline
            .is_some_and(|d| d.of == d.stamp && Some(d.of) == self.stamp());
        let kind = match self.kind() {
            None => NO_VALUE,
            Some(Kind::Value) => VALUE,
            Some(Kind::Tombstone) => TOMBSTONE,
            Some(Kind::Stub { .. }) => STUB,
        };
        let (format, link) = match self.link {
            Link::None => (FORMAT, 0),
            Link::Head {
                collection,
                has_ended,
            } => {
                let expired_flag = if has_ended { HAS_ENDED } else { 0 };
                (
                    FORMAT_OF_HEAD,
                    (collection.of as u8) << TYPE_SHIFT | expired_flag,
                )
            }
            Link::Part(collection) => (FORMAT_OF_PART, (collection.of as u8) << TYPE_SHIFT),
        };
        let expiry_flag = match self.deadline {
            None => 0,
            Some(_) if has_own_expiry => OWN_DEADLINE,
            Some(_) => LATER_DEADLINE,
        };
        let at_ms = self.deadline.and_then(|d| d.at_ms);
        let time = if at_ms.is_some() { HAS_TIME } else { 0 };
        head.put(&[format, kind | expiry_flag | time | link]);
        if let Some((stamp, kind)) = self.value {
            head.put(&stamp.encode());
            if let Kind::Stub { at_ms } = kind {
                head.put(&at_ms.to_be_bytes());
            }
        }
        if let Some(deadline) = self.deadline.filter(|_| !has_own_expiry) {
            head.put(&deadline.of.encode());
            head.put(&deadline.stamp.encode());
        }
        if let Some(at_ms) = at_ms {
            head.put(&at_ms.to_be_bytes());
        }
        if let Some(collection) = self.linked_collection() {
            head.put(&collection.time.to_be_bytes());
        }
    }
}

impl fmt::Display for Version {
    /// Formats the value's timestamp, or `-` if there is no value. Appends `+` and the expiry's
    /// timestamp if it was written separately, and `@` with a collection's type and version.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.stamp() {
            Some(stamp) => write!(f, "{stamp}")?,
            None => f.write_str("-")?,
        }
        match self.deadline {
            Some(d) if Some(d.stamp) != self.stamp() => write!(f, "+{}", d.stamp)?,
            _ => {}
        }
        match self.linked_collection() {
            Some(collection) => write!(f, "@{}:{:016x}", collection.of.as_str(), collection.time),
            None => Ok(()),
        }
    }
}

/// The stored state of a key. Cloning is cheap because the body is shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    version: Version,
    /// Empty unless the kind is `Value`.
    body: Bytes,
}

impl Object {
    /// Creates a value without a TTL.
    pub fn value(stamp: Timestamp, body: Bytes) -> Object {
        let version = Version::of_value(stamp, None);
        Object { version, body }
    }

    /// Creates a value that expires at `at_ms`, with both registers set by the same write.
    pub fn value_until(stamp: Timestamp, body: Bytes, at_ms: u64) -> Object {
        let version = Version::of_value(stamp, Some(at_ms));
        Object { version, body }
    }

    /// Creates a tombstone.
    pub fn tombstone(stamp: Timestamp) -> Object {
        let value = Some((stamp, Kind::Tombstone));
        Object {
            version: Version {
                value,
                ..Version::default()
            },
            body: Bytes::new(),
        }
    }

    /// Creates an object that contains only an expiry, without the value that it applies to.
    pub fn deadline(deadline: Expiry) -> Object {
        let deadline = Some(deadline);
        Object {
            version: Version {
                deadline,
                ..Version::default()
            },
            body: Bytes::new(),
        }
    }

    /// Returns the object's version.
    pub fn version(&self) -> &Version {
        &self.version
    }

    /// Returns the value visible at `now_ms`, or `None` unless it is [live](Version::is_live).
    pub fn read(&self, now_ms: u64) -> Option<&Bytes> {
        self.version.is_live(now_ms).then_some(&self.body)
    }

    /// Returns the stored body, ignoring expiry. It is empty unless the kind is [`Kind::Value`].
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Consumes the object and returns its [body](Object::body).
    pub fn into_body(self) -> Bytes {
        self.body
    }

    /// Merges another replica's object into this one.
    pub fn merge(&mut self, other: &Object) {
        if self.version != other.version {
            let merged = self.version.merge(&other.version);
            if merged.value != self.version.value {
                self.body = other.body.clone();
            }
            self.version = merged;
        }
    }

    /// Returns whether merging `other` would add nothing. See [`Version::covers`].
    pub fn covers(&self, other: &Object) -> bool {
        self.version.covers(&other.version)
    }

    /// See [`Version::digest`].
    pub fn digest(&self) -> u64 {
        self.version.digest()
    }

    /// Drops the body if it has expired at `now_ms`, and returns whether anything changed. The
    /// remaining marker keeps both registers; otherwise a replica that missed the expiry could
    /// resurrect the value.
    pub fn shrink(&mut self, now_ms: u64) -> bool {
        let Some(at_ms) = self.version.ends_ms().filter(|&at_ms| at_ms <= now_ms) else {
            return false;
        };
        if self.version.collection().is_some()
            && let Link::Head { has_ended, .. } = &mut self.version.link
        {
            return !std::mem::replace(has_ended, true);
        }
        match &mut self.version.value {
            Some((_, kind @ (Kind::Value | Kind::Stub { .. })))
                if *kind != (Kind::Stub { at_ms }) =>
            {
                *kind = Kind::Stub { at_ms };
                self.body = Bytes::new();
                true
            }
            _ => false,
        }
    }

    /// Returns the length of the output of [`Object::encode`], in bytes.
    pub fn encoded_len(&self) -> usize {
        let mut head = Header::default();
        self.version.write_header(&mut head);
        head.len + self.body.len()
    }

    /// Appends the encoded header to `out`. The full encoding is the header followed by the body,
    /// so a caller that can write two slices need not copy the body.
    pub fn encode_head(&self, out: &mut Vec<u8>) {
        let mut head = Header::default();
        self.version.write_header(&mut head);
        out.extend_from_slice(head.bytes());
    }

    /// Returns the encoding used on disk and on the wire.
    pub fn encode(&self) -> Vec<u8> {
        self.version.encode_with(&self.body)
    }

    /// Decodes the output of [`Object::encode`] without copying the body. Fails on invalid input,
    /// so it is safe for untrusted bytes.
    pub fn decode(mut encoded: Bytes) -> Result<Object, ObjectError> {
        let (version, head) = parse(&encoded)?;
        encoded.advance(head);
        Ok(Object {
            version,
            body: encoded,
        })
    }
}

/// A buffer for the longest header, so that encoding a header does not allocate.
struct Header {
    bytes: [u8; MAX_HEADER_BYTES],
    len: usize,
}

impl Default for Header {
    fn default() -> Header {
        Header {
            bytes: [0; MAX_HEADER_BYTES],
            len: 0,
        }
    }
}

impl Header {
    fn put(&mut self, part: &[u8]) {
        self.bytes[self.len..self.len + part.len()].copy_from_slice(part);
        self.len += part.len();
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Parses the header of `encoded`. Returns the version and the offset of the body.
fn parse(encoded: &[u8]) -> Result<(Version, usize), ObjectError> {
    let mut rest = encoded;
    let [format, flags] = take(&mut rest)?;
    let valid_flags = match format {
        FORMAT => ALL_BITS,
        FORMAT_OF_HEAD => u8::MAX,
        FORMAT_OF_PART => KIND_BITS | TYPE_BITS,
        _ => return Err(ObjectError::Format(format)),
    };
    if flags & !valid_flags != 0 {
        return Err(ObjectError::Flags(flags));
    }
    let value = match flags & KIND_BITS {
        NO_VALUE => None,
        VALUE => Some((take_stamp(&mut rest)?, Kind::Value)),
        TOMBSTONE => Some((take_stamp(&mut rest)?, Kind::Tombstone)),
        _ => {
            let stamp = take_stamp(&mut rest)?;
            Some((
                stamp,
                Kind::Stub {
                    at_ms: u64::from_be_bytes(take(&mut rest)?),
                },
            ))
        }
    };
    let stamps = match (flags & (OWN_DEADLINE | LATER_DEADLINE), value) {
        (0, Some(_)) if flags & HAS_TIME == 0 => None,
        (0, None) if flags & HAS_TIME == 0 && format == FORMAT_OF_HEAD => None,
        (OWN_DEADLINE, Some((stamp, _))) => Some((stamp, stamp)),
        (LATER_DEADLINE, _) => Some((take_stamp(&mut rest)?, take_stamp(&mut rest)?)),
        _ => return Err(ObjectError::Flags(flags)),
    };
    let at_ms = match flags & HAS_TIME {
        0 => None,
        _ => Some(u64::from_be_bytes(take(&mut rest)?)),
    };
    let deadline = stamps.map(|(target, stamp)| Expiry {
        at_ms,
        stamp,
        of: target,
    });
    let link = match format {
        FORMAT => Link::None,
        _ => {
            let collection_type = Collection::of((flags & TYPE_BITS) >> TYPE_SHIFT);
            let collection_type = collection_type.ok_or(ObjectError::Flags(flags))?;
            let time = u64::from_be_bytes(take(&mut rest)?);
            let (collection, has_ended) = (
                CollectionVersion::new(time, collection_type),
                flags & HAS_ENDED != 0,
            );
            match format {
                FORMAT_OF_PART if value.is_none() => return Err(ObjectError::Flags(flags)),
                FORMAT_OF_PART => Link::Part(collection),
                _ => Link::Head {
                    collection,
                    has_ended,
                },
            }
        }
    };
    if flags & KIND_BITS != VALUE && !rest.is_empty() {
        return Err(ObjectError::Trailing(rest.len()));
    }
    let version = Version {
        value,
        deadline,
        link,
    };
    Ok((version.without_obsolete(), encoded.len() - rest.len()))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], ObjectError> {
    let (taken, left) = rest.split_first_chunk().ok_or(ObjectError::Short)?;
    *rest = left;
    Ok(*taken)
}

fn take_stamp(rest: &mut &[u8]) -> Result<Timestamp, ObjectError> {
    take(rest).map(|bytes| Timestamp::decode(&bytes))
}

/// An error from decoding an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The format byte is unknown: the data is corrupt or was written by another release.
    #[error("unknown object format {0} (supported: {FORMAT} to {FORMAT_OF_PART})")]
    Format(u8),
    /// The flags byte is invalid.
    #[error("invalid object flags {0:#010b}")]
    Flags(u8),
    /// The input ends within the header.
    #[error("the object is truncated")]
    Short,
    /// There is trailing data after an object that has no body.
    #[error("{0} trailing bytes after an object without a body")]
    Trailing(usize),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stamp(time: u64) -> Timestamp {
        Timestamp {
            time,
            boot: time % 3,
            seq: 0,
        }
    }

    /// Generates objects from few timestamps, so that registers collide. The content is a function
    /// of the timestamp, because real timestamps are unique.
    fn object() -> impl Strategy<Value = Object> {
        let (value, deadline) = (0..7u64, (0..6u64, 0..9u64));
        (value, deadline, any::<bool>(), 0..100u64).prop_map(|(value, (of, at), shrunk, now_ms)| {
            let written = match value % 3 {
                _ if value == 6 => None,
                0 => Some(Object::tombstone(stamp(value))),
                _ => Some(Object::value(
                    stamp(value),
                    Bytes::from(format!("body {value}")),
                )),
            };
            let at_ms = (at % 3 != 0).then_some(at * 20);
            let stamp_at = stamp(of.max(at));
            let deadline = Object::deadline(Expiry {
                at_ms,
                stamp: stamp_at,
                of: stamp(of),
            });
            let mut object = match written {
                Some(object) if at > 5 => object,
                Some(object) => merged(&object, &deadline),
                None => deadline,
            };
            if shrunk {
                object.shrink(now_ms);
            }
            object
        })
    }

    fn merged(a: &Object, b: &Object) -> Object {
        let mut merged = a.clone();
        merged.merge(b);
        merged
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in object(), b in object(), c in object()) {
            prop_assert_eq!(merged(&a, &b), merged(&b, &a));
            prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
            prop_assert_eq!(merged(&a, &a), a.clone());
        }

        #[test]
        fn covers_agrees_with_merge(a in object(), b in object()) {
            prop_assert_eq!(a.covers(&b), merged(&a, &b).digest() == a.digest());
            prop_assert_eq!(a.digest() == b.digest(), a.covers(&b) && b.covers(&a));
            prop_assert!(merged(&a, &b).covers(&a));
            prop_assert!(merged(&a, &b).covers(&b));
        }

        #[test]
        fn objects_with_equal_digests_read_the_same(a in object(), b in object(), now_ms in 100..200u64) {
            if a.digest() == b.digest() {
                prop_assert_eq!(a.read(now_ms), b.read(now_ms));
            }
            let mut small = a.clone();
            small.shrink(now_ms);
            prop_assert_eq!(small.read(now_ms), a.read(now_ms));
            prop_assert!(small.read(now_ms).is_some() || small.body().is_empty() || !a.covers(&small));
            prop_assert!(!small.shrink(now_ms));
        }

        #[test]
        fn encoding_round_trips(a in object()) {
            let bytes = Bytes::from(a.encode());
            prop_assert_eq!(bytes.len(), a.encoded_len());
            prop_assert_eq!(Version::peek(&bytes), Ok(*a.version()));
            prop_assert_eq!(Object::decode(bytes.clone()), Ok(a.clone()));
            for len in 0..bytes.len() - a.body().len() {
                prop_assert!(Object::decode(bytes.slice(..len)).is_err());
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            head in prop::option::of((0..3u8, 0..40u8)), mut bytes in prop::collection::vec(any::<u8>(), 0..120)
        ) {
            if let (Some((format, flags)), [a, b, ..]) = (head, &mut bytes[..]) {
                (*a, *b) = (format, flags);
            }
            let peeked = Version::peek(&bytes);
            match Object::decode(Bytes::from(bytes)) {
                Ok(object) => {
                    prop_assert_eq!(Ok(*object.version()), peeked);
                    prop_assert_eq!(Object::decode(Bytes::from(object.encode())), Ok(object));
                }
                Err(error) => prop_assert_eq!(Err(error), peeked),
            }
        }
    }

    #[test]
    fn plain_value_has_minimal_header_and_decodes_without_copying() {
        let encoded = Bytes::from(Object::value(stamp(4), Bytes::from_static(b"abc")).encode());
        assert_eq!(encoded.len(), 2 + Timestamp::LEN + 3);
        let body = Object::decode(encoded.clone()).unwrap().body().clone();
        assert_eq!(body.as_ptr(), encoded[22..].as_ptr());
        let timed = Object::value_until(stamp(4), Bytes::new(), 99);
        assert_eq!(timed.encoded_len(), 2 + Timestamp::LEN + 8);
    }

    #[test]
    fn expiry_applies_only_to_its_own_value() {
        let expire = Object::deadline(Expiry {
            at_ms: Some(10),
            stamp: stamp(9),
            of: stamp(1),
        });
        let mut early = expire.clone();
        early.merge(&Object::value(stamp(1), Bytes::from_static(b"x")));
        assert_eq!((early.read(9).is_some(), early.read(10)), (true, None));
        early.merge(&Object::value(stamp(2), Bytes::from_static(b"y")));
        assert_eq!(early.read(10).map(|b| &b[..]), Some(&b"y"[..]));
        assert_eq!(early.version().deadline(), None);
        assert!(early.covers(&expire));
    }

    #[test]
    fn merge_restores_body_dropped_before_persist_arrived() {
        let full = Object::value_until(stamp(1), Bytes::from_static(b"x"), 10);
        let mut stub = full.clone();
        assert!(!stub.shrink(9));
        assert!(stub.shrink(10));
        assert_eq!(stub.digest(), full.digest());
        let persist = Object::deadline(Expiry {
            at_ms: None,
            stamp: stamp(2),
            of: stamp(1),
        });
        let (stub, full) = (merged(&stub, &persist), merged(&full, &persist));
        assert_ne!(stub.digest(), full.digest());
        assert!(!stub.covers(&full) && full.covers(&stub));
        assert_eq!(
            merged(&stub, &full).read(10).map(|b| &b[..]),
            Some(&b"x"[..])
        );
    }

    #[test]
    fn put_older_than_stored_version_is_rejected() {
        let value = |t| *Object::value(stamp(t), Bytes::new()).version();
        let deadline = |of, t| {
            *Object::deadline(Expiry {
                at_ms: None,
                stamp: stamp(t),
                of: stamp(of),
            })
            .version()
        };
        assert_eq!(value(5).refuses(&value(4)), Some(stamp(5)));
        assert_eq!(value(5).refuses(&value(5)), None);
        assert_eq!(value(5).refuses(&value(6)), None);
        assert_eq!(value(5).refuses(&deadline(5, 2)), None);
        assert_eq!(deadline(5, 9).refuses(&deadline(5, 8)), Some(stamp(9)));
        assert_eq!(deadline(5, 9).refuses(&deadline(6, 8)), None);
        assert_eq!(deadline(5, 9).refuses(&value(4)), None);
    }

    /// Verifies that `RKV.REPLICAS` can tell two versions apart.
    #[test]
    fn version_displays_its_timestamps() {
        let value = Object::value_until(stamp(1), Bytes::new(), 7);
        let later = Object::deadline(Expiry {
            at_ms: None,
            stamp: stamp(2),
            of: stamp(1),
        });
        let one = "0000000000000001-0000000000000001-00000000";
        let two = "0000000000000002-0000000000000002-00000000";
        assert_eq!(value.version().to_string(), one);
        assert_eq!(later.version().to_string(), format!("-+{two}"));
        assert_eq!(
            merged(&value, &later).version().to_string(),
            format!("{one}+{two}")
        );
    }
}
