//! Tracks the expired elements that a site purged before it was paired.
//!
//! A single site purges by its clock, and logs no deletion: the replica may have missed an extension
//! of the TTL. If a write replaces the TTL after every replica has purged an element, only the
//! reference and a backup show that element again. `rel/CONSISTENCY.md` permits this.

use std::collections::{BTreeMap, BTreeSet};

use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Kind, Version};

use super::{Contents, Entries, Item};

/// The purged elements of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Purged {
    /// The timestamps of each element's purged writes.
    writes: BTreeMap<Item, BTreeSet<Timestamp>>,
    was_paired: bool,
}

impl Purged {
    /// Records the purged elements in `all`, the merge of a site's disks. The first scan of a paired
    /// site is the last that counts.
    pub(crate) fn observe(&mut self, all: &Entries, wall_ms: u64, is_paired: bool) {
        if self.was_paired {
            return;
        }
        self.was_paired = is_paired;
        for (item, object) in all.0.iter().filter(|it| it.1.version().is_part()) {
            let (head, element) = (all.0.get(&(item.0.clone(), None)), object.version());
            // A merge yields a stub only if no disk has the value.
            if matches!(element.kind(), Some(Kind::Stub { .. }))
                && head.is_some_and(|it| has_expired(it.version(), element, wall_ms))
            {
                self.writes
                    .entry(item.clone())
                    .or_default()
                    .extend(element.stamp());
            }
        }
    }

    /// Removes the purged writes that none of `copies` shows from `expected`, the contents of
    /// `reference`. Returns whether there were any.
    pub(crate) fn exempt(
        &self,
        reference: &Entries,
        copies: &[&Contents],
        expected: &mut Contents,
    ) -> bool {
        let count = expected.len();
        for (item, purged) in &self.writes {
            let latest = reference.0.get(item).and_then(|it| it.version().stamp());
            if latest.is_some_and(|it| purged.contains(&it))
                && !copies.iter().any(|it| it.contains_key(item))
            {
                expected.remove(item);
            }
        }
        expected.len() < count
    }
}

/// Returns whether an expiry hides an element that is not deleted.
fn has_expired(head: &Version, element: &Version, wall_ms: u64) -> bool {
    let collection = element.linked_collection();
    collection
        .is_some_and(|it| head.delete_watermark() < it.time && it.time <= head.buries(wall_ms))
}

#[cfg(test)]
mod tests {
    use rkv_quorum::object::{Collection, CollectionVersion, Object};
    use rkv_quorum::put::WriteOp;

    use super::*;

    const EXPIRY_MS: u64 = 20;
    const NOW_MS: u64 = 50;

    fn at(ms: u64) -> Timestamp {
        Timestamp {
            time: ms << 16,
            boot: 1,
            seq: 0,
        }
    }

    /// Returns the metadata record of an increment that has not seen the counter.
    fn renewal(ms: u64, at_ms: Option<u64>) -> Object {
        WriteOp::Renew { above: None, at_ms }.stamped(at(ms))
    }

    fn increment(ms: u64) -> Object {
        let collection = CollectionVersion::new(at(10).time, Collection::Text);
        Object::part(collection, at(ms), Some("1".into()))
    }

    fn stub() -> Object {
        let mut element = increment(11);
        assert!(element.bury(EXPIRY_MS));
        element
    }

    /// Returns the merge of `objects` and a counter that expires at `EXPIRY_MS`.
    fn counter(objects: &[Object]) -> Entries {
        let mut entries = Entries::default();
        for object in objects.iter().chain([&renewal(10, Some(EXPIRY_MS))]) {
            let name = object.version().is_part().then(|| "n".into());
            entries.add(&("c".into(), name), object, 0);
        }
        entries
    }

    fn scan(objects: &[Object], wall_ms: u64) -> Purged {
        let mut purged = Purged::default();
        purged.observe(&counter(objects), wall_ms, false);
        purged
    }

    /// Returns whether a copy may lack the increment of `written_ms` once the TTL is replaced.
    fn may_lack(purged: &Purged, written_ms: u64, other_copy: &Contents) -> bool {
        let reference = counter(&[increment(written_ms), renewal(40, None)]);
        let mut expected = reference.contents(0, NOW_MS);
        assert_eq!(expected.len(), 1, "the reference shows the increment");
        let is_exempt = purged.exempt(&reference, &[&Contents::new(), other_copy], &mut expected);
        assert_eq!(is_exempt, expected.is_empty());
        is_exempt
    }

    #[test]
    fn purged_increment_may_be_missing_only_from_all_copies() {
        let purged = scan(&[stub()], EXPIRY_MS);
        assert!(may_lack(&purged, 11, &Contents::new()));
        assert!(!may_lack(
            &purged,
            11,
            &counter(&[increment(11)]).contents(0, 0)
        ));
    }

    #[test]
    fn other_missing_increments_are_not_exempt() {
        for (case, purged, written_ms) in [
            ("written again", scan(&[stub()], EXPIRY_MS), 41),
            ("purged early", scan(&[stub()], EXPIRY_MS - 1), 11),
            ("lost", scan(&[], EXPIRY_MS), 11),
            ("on one disk", scan(&[stub(), increment(11)], EXPIRY_MS), 11),
            (
                "extended",
                scan(&[stub(), renewal(15, None)], EXPIRY_MS),
                11,
            ),
        ] {
            assert!(!may_lack(&purged, written_ms, &Contents::new()), "{case}");
        }
    }

    #[test]
    fn purge_after_the_pairing_is_not_exempt() {
        let mut purged = Purged::default();
        purged.observe(&counter(&[increment(11)]), EXPIRY_MS, true);
        purged.observe(&counter(&[stub()]), EXPIRY_MS, false);
        assert!(!may_lack(&purged, 11, &Contents::new()));
    }
}
