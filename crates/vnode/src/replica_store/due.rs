//! Records where and when a replica has entries to free, so that scans read only those places.
//!
//! Each slot has two *sections*: its keys, and the elements of its collections. A key that expires
//! beside a large set therefore causes no read of the set.
//!
//! In large slots, the earliest entries are also recorded by their keys, within a limit on memory.
//! Those that do not fit fall back to their sections, whose scans record the next ones.
//!
//! **Invariant:** a section's time is no later than that of any entry in it whose key is not
//! recorded. Writes only lower it, and only a complete scan of the section raises it, so a scan can
//! be abandoned at any point.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_storage::{Space, StoreKey};
use serde::{Deserialize, Serialize};

use super::due_keys::{DueKey, DueKeys};
use crate::service::EntryMeta;

/// The time of a section that has nothing to free.
const NEVER: u64 = u64::MAX;
/// In the store key of an element, the byte after the slot has at least this value.
const FIRST_ELEMENT_BYTE: u8 = 0x80;

/// The memory for the keys of one kind, per section: 4 MiB for all slots.
const KEY_BYTES_PER_SECTION: usize = 128;

/// The reason to scan a section.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Due {
    /// A value expires.
    Expiry,
    /// An entry was deleted.
    Tombstone,
    /// A collection may have no elements, or an element no collection. That is rare, so it starts
    /// no scan, and is checked once with the next scan for tombstones.
    Orphan,
    /// An expiry becomes a deletion once the horizon has passed it.
    FinalExpiry,
    /// A key was purged for an expiry that the clock may not have reached. Its time is [`reversed`].
    EarlyPurge,
}

impl Due {
    const ALL: [Due; 5] = [
        Due::Expiry,
        Due::Tombstone,
        Due::Orphan,
        Due::FinalExpiry,
        Due::EarlyPurge,
    ];
}

/// The times of the sections that have one, by kind and section number.
#[derive(Serialize, Deserialize)]
pub(super) struct DueTimes([BTreeMap<usize, u64>; 5]);

/// Reverses the order of Unix times, so that a section's time stands for its latest entry.
pub(crate) fn reversed(unix_ms: u64) -> u64 {
    NEVER - unix_ms
}

/// The keys or the elements of one slot. Sections are numbered in store key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Section(usize);

impl Section {
    /// Returns the section of a data key or of a range bound.
    pub(crate) fn of(key: &[u8]) -> Section {
        let byte = |at: usize| key.get(at).copied().unwrap_or(0);
        let slot = u16::from_be_bytes([byte(2), byte(3)]);
        Section(2 * usize::from(slot) + usize::from(byte(4) >= FIRST_ELEMENT_BYTE))
    }

    pub(crate) fn slot(self) -> u16 {
        (self.0 / 2) as u16
    }
}

/// The times of one kind of [`Due`], as Unix time in milliseconds.
#[derive(Debug, Default)]
struct Times {
    /// One time per section. Allocated with the first.
    by_section: Vec<u64>,
    keys: DueKeys,
    /// A lower bound on `by_section` and `keys`.
    earliest_ms: Option<u64>,
    /// The position of the section being scanned, and the earliest time noted since that began.
    rescan: Option<(usize, u64)>,
}

/// The times at which the sections of one replica need a scan.
#[derive(Debug)]
pub(crate) struct DueIndex {
    service: u8,
    sections: Range<usize>,
    times: [Times; 5],
}

impl DueIndex {
    pub(super) fn new(service: u8, slots: RangeInclusive<u16>) -> DueIndex {
        DueIndex {
            service,
            sections: 2 * usize::from(*slots.start())..2 * (usize::from(*slots.end()) + 1),
            times: Default::default(),
        }
    }

    /// Returns a lower bound on the times of all sections. `None` if none has a time.
    pub(super) fn earliest_ms(&self, due: Due) -> Option<u64> {
        self.times[due as usize].earliest_ms
    }

    /// Returns an upper bound on the expiry times for which keys were purged, or 0.
    pub(crate) fn last_purged_expiry_ms(&self) -> u64 {
        self.earliest_ms(Due::EarlyPurge).map_or(0, reversed)
    }

    /// Records the expiry time of a purged key, or `max_ms` if that is earlier. A deletion has none,
    /// because it dates from its own write.
    pub(crate) fn note_purge(&mut self, key: &[u8], meta: &EntryMeta, max_ms: u64) {
        if let Some(at_ms) = meta.trace_ms
            && at_ms > Timestamp::last_of(meta.newest).wall_ms()
            && !StoreKey::is_part(key)
        {
            self.note(Due::EarlyPurge, key, Some(reversed(at_ms.min(max_ms))));
        }
    }

    /// Lowers the time of the section of `key` to `at_ms`.
    pub(crate) fn note(&mut self, due: Due, key: &[u8], at_ms: Option<u64>) {
        if let Some(at_ms) = at_ms {
            self.lower(due, Section::of(key).0, at_ms);
        }
    }

    /// Records that the entry of `key` is due at `at_ms`, unless a scan will pass it by then.
    pub(super) fn note_key(&mut self, due: Due, key: &[u8], at_ms: u64) {
        let section = Section::of(key).0;
        if at_ms == NEVER || !self.sections.contains(&section) {
            return;
        }
        let (times, at) = (&mut self.times[due as usize], section - self.sections.start);
        let is_in_scan = times.rescan.filter(|(scanned, _)| *scanned == at);
        let next_scan_ms = is_in_scan
            .map(|(_, noted_ms)| noted_ms)
            .or_else(|| times.by_section.get(at).copied());
        if next_scan_ms.is_some_and(|scan_ms| scan_ms <= at_ms) {
            return;
        }
        times.keys.insert(at_ms, key);
        times.earliest_ms = Some(times.earliest_ms.unwrap_or(NEVER).min(at_ms));
        let max_bytes = KEY_BYTES_PER_SECTION * self.sections.len();
        while let Some((at_ms, key)) = self.times[due as usize].keys.pop_excess(max_bytes) {
            self.note(due, &key, Some(at_ms));
        }
    }

    /// Removes a recorded key. The caller must note its entry again if that is still due.
    pub(crate) fn forget_key(&mut self, due: Due, key: &Bytes, at_ms: u64) {
        self.times[due as usize].keys.remove(at_ms, key);
    }

    /// Returns the recorded keys after `cursor` that are due by `cutoff_ms`, earliest first.
    pub(crate) fn due_keys(
        &self,
        due: Due,
        cursor: Option<&DueKey>,
        cutoff_ms: u64,
    ) -> impl Iterator<Item = &DueKey> + use<'_> {
        let keys = self.times[due as usize].keys.after(cursor);
        keys.take_while(move |(at_ms, _)| *at_ms <= cutoff_ms)
    }

    /// Lowers the times of the sections that overlap `from..to`.
    pub(crate) fn note_range(&mut self, due: Due, (from, to): (&[u8], &[u8]), at_ms: u64) {
        let last = Section::of(to);
        let end = last.0 + usize::from(*self.keys_of(last).start < *to);
        (Section::of(from).0..end).for_each(|section| self.lower(due, section, at_ms));
    }

    /// Records the times at which an entry is due, apart from its expiry and deletion.
    pub(super) fn note_rare_kinds(
        &mut self,
        key: &[u8],
        meta: &EntryMeta,
        may_lack_collection: bool,
    ) {
        self.note_purge(key, meta, u64::MAX);
        if meta.needs_parts || (may_lack_collection && StoreKey::is_part(key)) {
            let written_ms = Timestamp::last_of(meta.newest).wall_ms();
            self.note(Due::Orphan, key, Some(written_ms));
        }
    }

    fn lower(&mut self, due: Due, section: usize, at_ms: u64) {
        if at_ms == NEVER || !self.sections.contains(&section) {
            return;
        }
        let (times, at) = (&mut self.times[due as usize], section - self.sections.start);
        if times.by_section.is_empty() {
            times.by_section = vec![NEVER; self.sections.len()];
        }
        times.by_section[at] = times.by_section[at].min(at_ms);
        times.earliest_ms = Some(times.earliest_ms.unwrap_or(NEVER).min(at_ms));
        if let Some((_, noted_ms)) = times.rescan.as_mut().filter(|it| it.0 == at) {
            *noted_ms = at_ms.min(*noted_ms);
        }
    }

    /// Forgets all times of one kind.
    pub(crate) fn clear(&mut self, due: Due) {
        self.times[due as usize] = Times::default();
    }

    /// Adds the times that `other` has for this replica's slots.
    pub(super) fn inherit(&mut self, other: &DueIndex) {
        self.add_times(&other.times());
    }

    /// Returns the times of the sections, lowered to those of their recorded keys.
    pub(super) fn times(&self) -> DueTimes {
        DueTimes(self.times.each_ref().map(|times| {
            let sections = self.sections.clone().zip(times.by_section.iter().copied());
            let mut all = BTreeMap::from_iter(sections.filter(|(_, at_ms)| *at_ms != NEVER));
            for (key_ms, key) in times.keys.after(None) {
                let at_ms = all.entry(Section::of(key).0).or_insert(NEVER);
                *at_ms = (*at_ms).min(*key_ms);
            }
            all
        }))
    }

    pub(super) fn add_times(&mut self, DueTimes(times): &DueTimes) {
        for (due, sections) in Due::ALL.into_iter().zip(times) {
            sections
                .iter()
                .for_each(|(section, at_ms)| self.lower(due, *section, *at_ms));
        }
    }

    fn keys_of(&self, section: Section) -> Range<Bytes> {
        let slot = section.slot();
        let (start, end) = StoreKey::range(Space::Data, self.service, slot..=slot);
        let elements = Bytes::from([&start[..], &[FIRST_ELEMENT_BYTE]].concat());
        match section.0 % 2 {
            0 => start..elements,
            _ => elements..end,
        }
    }

    /// Begins the scan of the first section at or after the key `from` that is due by `cutoff_ms`,
    /// and returns its keys. The caller must note every entry that it leaves in place.
    pub(crate) fn begin_section(
        &mut self,
        kinds: &[Due],
        from: &[u8],
        cutoff_ms: u64,
    ) -> Option<Range<Bytes>> {
        let first = Section::of(from).0.saturating_sub(self.sections.start);
        let first_due = |due: &Due| {
            let times = self.times[*due as usize].by_section.get(first..)?;
            times.iter().position(|at_ms| *at_ms <= cutoff_ms)
        };
        let at = first + kinds.iter().filter_map(first_due).min()?;
        for due in kinds {
            self.times[*due as usize].rescan = Some((at, NEVER));
        }
        Some(self.keys_of(Section(self.sections.start + at)))
    }

    /// Raises the scanned section's times to those noted since [`DueIndex::begin_section`].
    pub(crate) fn finish_section(&mut self, kinds: &[Due]) {
        for due in kinds {
            let times = &mut self.times[*due as usize];
            if let Some((at, noted_ms)) = times.rescan.take()
                && let Some(at_ms) = times.by_section.get_mut(at)
            {
                *at_ms = noted_ms;
            }
        }
    }

    /// Recomputes the bounds on all sections.
    pub(crate) fn finish_pass(&mut self, kinds: &[Due]) {
        for due in kinds {
            let times = &mut self.times[*due as usize];
            let first_key = times.keys.after(None).next().map(|(at_ms, _)| at_ms);
            let earliest_ms = times.by_section.iter().chain(first_key).min().copied();
            times.earliest_ms = earliest_ms.filter(|at_ms| *at_ms != NEVER);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPIRY: &[Due] = &[Due::Expiry];

    fn key(slot: u16) -> Bytes {
        StoreKey::entry(Space::Data, 1, slot, u32::MAX >> 1, b"k")
    }

    #[test]
    fn keys_and_elements_of_a_slot_are_due_separately() {
        let (key, mut index) = (key(16_383), DueIndex::new(1, 16_000..=16_383));
        let element = StoreKey::part(&key, 0, b"e");
        index.note(Due::Expiry, &key, Some(9));
        index.note(Due::Expiry, &element, Some(5));
        assert_eq!(index.begin_section(EXPIRY, &[], 4), None);
        let elements = index.begin_section(EXPIRY, &[], 5).unwrap();
        assert!(elements.contains(&element) && !elements.contains(&key));
        let keys = index.begin_section(EXPIRY, &[], 9).unwrap();
        assert!(keys.contains(&key) && keys.end == elements.start);
        assert_eq!(index.begin_section(EXPIRY, &elements.end, 9), None);
    }

    #[test]
    fn keys_that_do_not_fit_fall_back_to_their_sections() {
        let mut index = DueIndex::new(1, 0..=7);
        (0..100)
            .rev()
            .for_each(|at_ms| index.note_key(Due::Expiry, &key(3), at_ms));
        let recorded = Vec::from_iter(index.due_keys(Due::Expiry, None, 99).map(|it| it.0));
        let count = recorded.len() as u64;
        assert!((10..30).contains(&count) && recorded.into_iter().eq(0..count));
        assert_eq!(index.begin_section(EXPIRY, &[], count - 1), None);
        assert!(index.begin_section(EXPIRY, &[], count).is_some());

        let mut successor = DueIndex::new(1, 2..=3);
        successor.inherit(&index);
        assert!(successor.begin_section(EXPIRY, &[], 0).is_some());
    }

    #[test]
    fn time_rises_only_after_a_complete_scan_and_keeps_concurrent_writes() {
        let mut index = DueIndex::new(1, 0..=7);
        index.note(Due::Expiry, &key(3), Some(5));
        index.begin_section(EXPIRY, &[], 5).unwrap();
        index.note(Due::Expiry, &key(3), Some(8));
        for (slots, expected) in [(2..=3, Some(5)), (4..=7, None), (0..=15, Some(5))] {
            let mut successor = DueIndex::new(1, slots);
            successor.inherit(&index);
            assert_eq!(successor.earliest_ms(Due::Expiry), expected);
        }
        index.finish_section(EXPIRY);
        index.finish_pass(EXPIRY);
        assert_eq!(index.earliest_ms(Due::Expiry), Some(8));
    }
}
