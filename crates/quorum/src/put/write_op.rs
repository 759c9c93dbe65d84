//! The content of a quorum write.

use bytes::Bytes;

use super::Extent;
use crate::clock::Timestamp;
use crate::object::{Collection, CollectionVersion, Expiry, Object};

/// The content of a write. It excludes the timestamp, which changes if the write is restamped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOp {
    /// A value.
    Value {
        /// The value itself.
        body: Bytes,
        /// The expiry time in Unix milliseconds.
        at_ms: Option<u64>,
    },
    /// A deletion.
    Tombstone,
    /// The metadata record that precedes a collection's first element, versioned with the time of
    /// the put's timestamp.
    Birth {
        /// The type of the collection.
        of: Collection,
        /// The delete watermark, which covers every collection version that the writer has seen.
        floor: Option<Timestamp>,
    },
    /// A new multi-element string (a counter or siblings), versioned with the time of the put's
    /// timestamp.
    Text {
        /// The object that was read. Its value becomes the base value.
        above: Object,
    },
    /// Like `Text`, but also sets the string's expiry, which replaces those of all earlier
    /// versions.
    Renew {
        /// The base value or delete watermark to keep.
        above: Option<Object>,
        /// The expiry time in Unix milliseconds. `None` removes the TTL.
        at_ms: Option<u64>,
    },
    /// Like `Element`, with a fixed version.
    Part {
        /// The collection version that it is written under.
        birth: CollectionVersion,
        /// The element's value. `None` deletes the element.
        body: Option<Bytes>,
    },
    /// An expiry for the value with timestamp `of`.
    Deadline {
        /// The expiry time in Unix milliseconds. `None` removes the TTL.
        at_ms: Option<u64>,
        /// The timestamp of the value that the expiry applies to.
        of: Timestamp,
        /// The value as it was read. Replicas that lack it receive it with its original timestamp,
        /// as in read repair.
        value: Object,
    },
    /// An element of a collection. Its version is the time of the put's timestamp, or `cap` if that
    /// is lower.
    Element {
        /// The type of the collection.
        of: Collection,
        /// The highest version that the element may take, also after a restamp.
        cap: Option<u64>,
        /// The element's value. `None` deletes the element.
        body: Option<Bytes>,
    },
    /// An object that the replicas merge as it is. It is never rejected or restamped.
    Merge(Object),
}

impl WriteOp {
    /// Returns the object to write with timestamp `stamp`. For an expiry, this excludes the value.
    pub fn stamped(&self, stamp: Timestamp) -> Object {
        match self {
            WriteOp::Value { body, at_ms: None } => Object::value(stamp, body.clone()),
            WriteOp::Value {
                body,
                at_ms: Some(at_ms),
            } => Object::value_until(stamp, body.clone(), *at_ms),
            WriteOp::Tombstone => Object::tombstone(stamp),
            WriteOp::Birth { of, floor } => Object::birth(*of, stamp, *floor),
            WriteOp::Text { above } => above.begun_above(stamp),
            WriteOp::Renew { above, at_ms } => {
                let (time, collection_type) = (stamp.time, Collection::Text);
                let mut head = match above {
                    Some(above) => above.begun_above(stamp),
                    None => Object::birth(collection_type, stamp, None),
                };
                head.merge(&Object::deadline(Expiry {
                    at_ms: *at_ms,
                    stamp,
                    of: CollectionVersion::new(time, collection_type).as_stamp(),
                }));
                head
            }
            WriteOp::Part {
                birth: collection,
                body,
            } => Object::part(*collection, stamp, body.clone()),
            WriteOp::Deadline { at_ms, of, value } => {
                let (at_ms, of) = (*at_ms, *of);
                let mut object = Object::deadline(Expiry { at_ms, stamp, of });
                if let Some(watermark) = value.version().expiry_as_watermark() {
                    object.merge(&watermark);
                }
                object
            }
            WriteOp::Element { of, cap, body } => {
                let time = cap.map_or(stamp.time, |cap| cap.min(stamp.time));
                Object::part(CollectionVersion::new(time, *of), stamp, body.clone())
            }
            WriteOp::Merge(object) => object.clone(),
        }
    }

    /// Returns whether a restamp can order this write after the stored write `newer`. It cannot if
    /// an element's version would stay below that: a version that has expired or was deleted must
    /// not displace a later value.
    pub(crate) fn can_follow(&self, newer: Timestamp) -> bool {
        match self {
            WriteOp::Element { cap: Some(cap), .. } => newer.time < *cap,
            _ => true,
        }
    }

    /// Returns the size of the contained value in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            WriteOp::Value { body, .. } => body.len(),
            WriteOp::Tombstone | WriteOp::Birth { .. } => 0,
            WriteOp::Part { body, .. } | WriteOp::Element { body, .. } => {
                body.as_ref().map_or(0, Bytes::len)
            }
            WriteOp::Deadline { value, .. }
            | WriteOp::Text { above: value }
            | WriteOp::Merge(value) => value.body().len(),
            WriteOp::Renew { above, .. } => above.as_ref().map_or(0, |it| it.body().len()),
        }
    }

    /// Like [`WriteOp::stamped`], but an expiry includes its value, for replicas that lack it.
    pub fn whole(&self, stamp: Timestamp) -> Object {
        let mut object = self.stamped(stamp);
        if let WriteOp::Deadline { value, .. } = self {
            object.merge(value);
        }
        object
    }

    pub(super) fn object(&self, stamp: Timestamp, extent: Extent) -> Object {
        match extent {
            Extent::Draft => self.stamped(stamp),
            Extent::Whole => self.whole(stamp),
        }
    }
}
