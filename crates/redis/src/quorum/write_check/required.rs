//! Decides whether an owner stores a write, by comparing its versions with those of the others.
//!
//! Invariant: an owner counts as having the write of an element only if it stores that write, a
//! later write of the element, or the deletion or expiry of its collection. The version in the
//! metadata record is no evidence, because a write of any other element also raises it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_kv::store::OwnerVersions;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Kind, Version};
use rkv_ring::NodeName;

/// The versions that an owner must have.
#[derive(Debug, Default)]
pub(super) struct Required {
    record: Option<Version>,
    elements: BTreeMap<Bytes, Version>,
    /// The store key at which the next page starts, which is where the shortest reply ended. `None`
    /// if all replies reached the end of the range.
    pub(super) next: Option<Bytes>,
}

impl Required {
    /// Merges the owners' replies. Ignores the elements written before the HLC time `since`.
    pub(super) fn of(replies: &[&OwnerVersions], since: u64) -> Required {
        let next = replies.iter().filter_map(|it| it.next.clone()).min();
        // If the HLC is past the key's expiry time, a write that keeps the TTL gets a timestamp
        // just before that time. Such an element may be the connection's even if it precedes
        // `since`.
        let expiry_ms = replies.iter().filter_map(|it| it.record?.ends_ms()).min();
        let is_recent = |stamp: Timestamp| {
            stamp.time >= since || expiry_ms.is_some_and(|at_ms| stamp.wall_ms() + 1 >= at_ms)
        };
        let mut elements = BTreeMap::<Bytes, Version>::new();
        for (key, version) in replies.iter().flat_map(|it| &it.elements) {
            if version.stamp().is_some_and(is_recent) && next.as_ref().is_none_or(|next| key < next)
            {
                let merged = elements.entry(key.clone()).or_insert(*version);
                *merged = merged.merge(version);
            }
        }
        let records = replies.iter().filter_map(|it| it.record);
        Required {
            record: records.reduce(|merged, record| merged.merge(&record)),
            elements,
            next,
        }
    }

    /// Returns whether no owner has reported anything.
    pub(super) fn is_empty(&self) -> bool {
        self.record.is_none() && self.elements.is_empty()
    }

    /// Returns whether the key was set or deleted at the HLC time `time` or later.
    pub(super) fn has_value_since(&self, time: u64) -> bool {
        let stamp = self.record.and_then(|record| record.stamp());
        stamp.is_some_and(|stamp| stamp.time >= time)
    }

    /// Returns whether an element was written or removed at the HLC time `time` or later.
    pub(super) fn has_element_since(&self, time: u64) -> bool {
        let mut stamps = self.elements.values().filter_map(Version::stamp);
        stamps.any(|stamp| stamp.time >= time)
    }

    /// Returns the nodes that have all required versions. `wall_ms` is the Unix time that decides
    /// expiry.
    pub(super) fn holders(&self, replies: &[&OwnerVersions], wall_ms: u64) -> BTreeSet<NodeName> {
        let holders = replies.iter().filter(|it| self.is_met_by(it, wall_ms));
        holders.map(|it| it.node.clone()).collect()
    }

    /// Returns whether `owner` counts for WAIT. It must have the required record, and of each required
    /// element that version or a later one, unless its record has deleted the element's collection.
    fn is_met_by(&self, owner: &OwnerVersions, wall_ms: u64) -> bool {
        let record = owner.record.unwrap_or_default();
        let has_element = |(key, required): (&Bytes, &Version)| {
            let is_deleted = (required.linked_collection())
                .is_some_and(|version| version.time <= record.buries(wall_ms));
            is_deleted
                || owner
                    .elements
                    .get(key)
                    .is_some_and(|it| it.covers(required))
        };
        self.record
            .is_none_or(|it| has_record(&record, &it, wall_ms))
            && self.elements.iter().all(has_element)
    }
}

/// Returns whether the record `stored` includes all writes in the record `required`.
///
/// Ignores two differences that no read can detect and that may never be repaired: an older
/// collection version, provided that the key has the same live type, and a delete watermark that
/// was derived instead of written by DEL.
fn has_record(stored: &Version, required: &Version, wall_ms: u64) -> bool {
    let Some(version) = required.linked_collection() else {
        return stored.covers(required);
    };
    // A derived watermark, such as an owner's reap watermark, is the last timestamp of its HLC
    // time. The watermark of a DEL is the timestamp of that write, and is required.
    let derived = required.stamp().filter(|stamp| {
        required.kind() == Some(Kind::Tombstone) && *stamp == Timestamp::last_of(stamp.time)
    });
    let derived = derived.filter(|_| required.collection().is_some());
    let raised = stored.merge(&Version::of_birth(version.of, version.as_stamp(), derived));
    let live_type = |record: &Version| record.collection_at(wall_ms).map(|it| it.of);
    raised.covers(required) && live_type(stored) == live_type(&stored.merge(required))
}

#[cfg(test)]
mod tests {
    use rkv_quorum::object::{Collection, CollectionVersion, Object};

    use super::*;

    fn stamp(time: u64) -> Timestamp {
        let (boot, seq) = (1, 0);
        Timestamp { time, boot, seq }
    }

    fn hash(time: u64, watermark: Option<Timestamp>) -> Version {
        Version::of_birth(Collection::Hash, stamp(time), watermark)
    }

    /// Returns a reply with `record`, and with the field `f` if it has a time.
    fn reply(node: &str, record: Version, field: Option<u64>) -> OwnerVersions {
        let element = |time| {
            let version = CollectionVersion::new(time, Collection::Hash);
            let element = Object::part(version, stamp(time), Some(Bytes::new()));
            (Bytes::from("f"), *element.version())
        };
        OwnerVersions {
            node: node.into(),
            record: Some(record),
            elements: field.map(element).into_iter().collect(),
            next: None,
        }
    }

    #[test]
    fn only_the_element_or_its_replacement_counts() {
        let required = Required::of(&[&reply("a", hash(9, None), Some(5))], 0);
        let deleted = *Object::tombstone(stamp(10)).version();
        for (record, field, expected) in [
            (hash(5, None), Some(5), true),
            (hash(12, None), Some(12), true),
            (deleted, None, true),
            (hash(12, None), Some(4), false),
            (hash(12, None), None, false),
            (Version::default(), Some(5), false),
        ] {
            let owner = reply("b", record, field);
            assert_eq!(required.is_met_by(&owner, 0), expected, "{owner:?}");
        }
    }

    #[test]
    fn watermark_of_a_delete_is_required_but_that_of_reaping_is_not() {
        assert!(!has_record(&hash(9, None), &hash(9, Some(stamp(3))), 0));
        assert!(has_record(
            &hash(8, None),
            &hash(9, Some(Timestamp::last_of(3))),
            0
        ));
        let string = Version::of_value(stamp(10), None);
        assert!(has_record(&string, &string.merge(&hash(9, None)), 0));
    }

    #[test]
    fn elements_that_are_old_or_beyond_the_shortest_reply_are_not_required() {
        let (full, mut short) = (
            reply("a", hash(5, None), Some(5)),
            reply("b", hash(5, None), None),
        );
        assert_eq!(Required::of(&[&full, &short], 5).elements.len(), 1);
        assert!(Required::of(&[&full, &short], 6).elements.is_empty());
        short.next = Some("f".into());
        let required = Required::of(&[&full, &short], 0);
        assert!(required.elements.is_empty() && required.next == short.next);
    }

    #[test]
    fn replicas_on_one_node_count_once() {
        let reply = reply("a", hash(5, None), Some(5));
        let replies = [&reply; 3];
        assert_eq!(Required::of(&replies, 0).holders(&replies, 0).len(), 1);
    }
}
