//! Applies a keyspace's flush watermark ("floor") to an object.
//!
//! A value written at or below the watermark is deleted, and so is an expiry that belongs to it. An
//! expiry for a later value that has not arrived yet is kept, without the old value. For a
//! collection, the flush watermark acts as a second delete watermark: an element is deleted
//! together with the collection version that it was written under.
//!
//! Apply the watermark to elements before merging them: a flushed element can have a later timestamp
//! than one that survives.

use bytes::Bytes;

use super::collection::Link;
use super::{CollectionVersion, Expiry, Kind, Object, Version};
use crate::clock::Timestamp;

impl Version {
    /// Returns the registers above the hybrid time `floor`, or `None` if there are none.
    pub fn above(&self, floor: u64) -> Option<Version> {
        let collection = self
            .linked_collection()
            .filter(|collection| collection.time > floor);
        if self.is_part() {
            return collection.map(|_| *self);
        }
        let left = Version {
            link: collection.map_or(Link::None, |_| self.link),
            value: self.value.filter(|(stamp, _)| stamp.time > floor),
            deadline: self.deadline.filter(|d| d.of.time > floor),
        };
        (left != Version::default()).then_some(left)
    }

    /// Returns the highest hybrid time in any register. A watermark at that time deletes
    /// everything.
    pub fn newest(&self) -> u64 {
        let value = self.value.map(|(stamp, _)| stamp.time);
        let deadline = self.deadline.map(|d| d.stamp.time.max(d.of.time));
        let collection = self.linked_collection().map(|collection| collection.time);
        value.max(deadline).max(collection).unwrap_or(0)
    }
}

impl Object {
    /// Returns the registers above the hybrid time `floor`, or `None` if there are none.
    pub fn above(mut self, floor: u64) -> Option<Object> {
        self.version = self.version.above(floor)?;
        if self.version.value.is_none() {
            self.body = Bytes::new();
        }
        Some(self)
    }

    /// Applies [`Object::above`] to an encoded object. Invalid encodings are returned unchanged.
    pub fn cut(encoded: &Bytes, floor: u64) -> Option<Bytes> {
        let Ok(version) = Version::peek(encoded) else {
            return Some(encoded.clone());
        };
        if version.above(floor)? == version {
            return Some(encoded.clone());
        }
        let object = Object::decode(encoded.clone()).ok()?;
        object.above(floor).map(|left| Bytes::from(left.encode()))
    }

    /// Restamps an encoded object with `stamp` if it was written at or below `floor`. This
    /// preserves data that the flush did not apply to, such as that of a joining node. Returns
    /// `None` if there is no readable value to preserve.
    pub fn lifted(encoded: &Bytes, floor: u64, stamp: Timestamp) -> Option<Bytes> {
        let mut object = Object::decode(encoded.clone()).ok()?;
        if object.version.is_part() || object.version.collection().is_some() {
            return object.lifted_with_birth(floor, stamp);
        }
        object.version.link = Link::None;
        let (old, kind) = object.version.value?;
        if old.time > floor {
            return Some(encoded.clone());
        }
        if kind != Kind::Value {
            return None;
        }
        object.version.value = Some((stamp, kind));
        object.version.deadline = object.version.deadline.filter(|d| d.of == old);
        if let Some(deadline) = &mut object.version.deadline {
            deadline.of = stamp;
            deadline.stamp = deadline.stamp.max(stamp);
        }
        Some(Bytes::from(object.encode()))
    }

    /// Maps all collection versions at or below `floor` to one version at the time of `stamp`. A
    /// metadata record keeps its expiry, even if its own version is above `floor`, and loses a value
    /// register that is not.
    fn lifted_with_birth(mut self, floor: u64, stamp: Timestamp) -> Option<Bytes> {
        let is_part = self.version.is_part();
        if is_part && self.version.kind() != Some(Kind::Value) {
            return None;
        }
        let expiry = self.version.deadline_of_births().copied();
        let (Link::Head { collection, .. } | Link::Part(collection)) = &mut self.version.link
        else {
            return None;
        };
        let was_below = collection.time <= floor;
        collection.time = collection.time.max(stamp.time);
        if is_part && was_below {
            let lifted = |(old, kind): (Timestamp, Kind)| (old.max(stamp), kind);
            self.version.value = self.version.value.map(lifted);
        }
        if let Some(expiry) = expiry.filter(|it| it.of.time <= floor) {
            let target = CollectionVersion::new(stamp.time, collection.of);
            self.version.deadline = Some(Expiry {
                of: match expiry.is_lasting() {
                    true => target.as_lasting_stamp(),
                    false => target.as_stamp(),
                },
                stamp: expiry.stamp.max(stamp),
                ..expiry
            });
        }
        self.above(floor).map(|left| Bytes::from(left.encode()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Collection;

    fn at(time: u64) -> Timestamp {
        Timestamp {
            time,
            boot: 1,
            seq: 0,
        }
    }

    fn cut(object: &Object, floor: u64) -> Option<Object> {
        let left = Object::cut(&Bytes::from(object.encode()), floor)?;
        Some(Object::decode(left).unwrap())
    }

    #[test]
    fn values_at_or_below_watermark_are_deleted() {
        let value = Object::value(at(5), Bytes::from("v"));
        assert_eq!(cut(&value, 4), Some(value.clone()));
        assert_eq!(cut(&value, 5), None);
        assert_eq!(cut(&Object::tombstone(at(5)), 6), None);
        let until = Object::value_until(at(5), Bytes::from("v"), 99);
        assert_eq!(
            (cut(&until, 5), cut(&until, 4)),
            (None, Some(until.clone()))
        );
        assert_eq!(until.version().newest(), 5);
    }

    #[test]
    fn expiry_is_flushed_only_with_its_value() {
        let deadline = Expiry {
            at_ms: Some(99),
            stamp: at(9),
            of: at(7),
        };
        let mut early = Object::value(at(5), Bytes::from("old"));
        early.merge(&Object::deadline(deadline));
        assert_eq!(early.version().newest(), 9);
        assert_eq!(cut(&early, 5), Some(Object::deadline(deadline)));
        assert_eq!(
            cut(&early, 7),
            None,
            "the expiry's own timestamp does not keep it"
        );
        assert_eq!(cut(&Object::deadline(deadline), 7), None);
        assert_eq!(
            Object::cut(&Bytes::from("no object"), 7),
            Some("no object".into())
        );
    }

    /// Verifies that a joining node keeps data that is older than the cluster's last flush.
    #[test]
    fn restamping_preserves_value_and_expiry_above_watermark() {
        let old = Bytes::from(Object::value_until(at(5), Bytes::from("v"), 99).encode());
        let lifted = Object::lifted(&old, 7, at(8)).unwrap();
        let object = Object::decode(lifted).unwrap();
        assert_eq!(object, Object::value_until(at(8), Bytes::from("v"), 99));
        assert_eq!(Object::lifted(&old, 4, at(8)), Some(old));
        let deleted = Bytes::from(Object::tombstone(at(5)).encode());
        assert_eq!(Object::lifted(&deleted, 7, at(8)), None);
    }

    #[test]
    fn element_is_flushed_and_restamped_with_its_collection_version() {
        let head = Object::birth(Collection::Hash, at(5), None);
        let birth = head.version().linked_collection().unwrap();
        let part = |stamp| Object::part(birth, at(stamp), Some(Bytes::from("v")));
        assert_eq!(
            (cut(&head, 4), cut(&part(9), 4)),
            (Some(head.clone()), Some(part(9)))
        );
        assert_eq!((cut(&head, 5), cut(&part(9), 5)), (None, None));
        assert_eq!(
            (head.version().newest(), part(9).version().newest()),
            (5, 9)
        );
        let lifted = |object: &Object| {
            let encoded = Bytes::from(object.encode());
            let lifted = Object::lifted(&encoded, 7, at(8));
            Object::decode(lifted.unwrap()).unwrap()
        };
        let (head, part) = (lifted(&head), lifted(&part(6)));
        assert!(head.version().holds(part.version(), 0));
        assert_eq!((cut(&head, 7), cut(&part, 7)), (Some(head), Some(part)));
    }

    #[test]
    fn restamped_collection_that_straddles_the_watermark_keeps_its_ttl() {
        let version = |time| CollectionVersion::new(time, Collection::Hash);
        let mut record = Object::birth(Collection::Hash, at(20), None);
        record.merge(&Object::deadline(Expiry {
            at_ms: Some(99),
            stamp: at(6),
            of: version(5).as_lasting_stamp(),
        }));
        let lifted = |object: Object| {
            let lifted = Object::lifted(&object.encode().into(), 7, at(8));
            Version::peek(&lifted.unwrap()).unwrap()
        };
        let record = lifted(record);
        assert_eq!(record.ends_ms(), Some(99));
        for time in [5, 20] {
            let element = lifted(Object::part(version(time), at(time), Some("v".into())));
            assert!(record.holds(&element, 98) && !record.holds(&element, 99));
        }
    }
}
