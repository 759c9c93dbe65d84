//! Finds keys within one partition: a random key, or the keys of a slot.
//!
//! Unlike a scan, a search reads from one replica only.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::Command;
use rkv_quorum::policy::GetPolicy;
use rkv_ring::Slot;
use rkv_storage::key_encoding::{HASH_BYTES, HEADER_BYTES, after};
use rkv_storage::{Space, StoreKey};

use super::KeyScanner;
use super::key_count::{KeyCounts, MAX_KEYS};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::range_read::{Pages, RangeRequest, ReplicaPage};
use crate::replica::KV;

/// Maximum number of pages per command, which bounds its cost.
const MAX_PAGES: u32 = 4_096;

/// The number of live keys that were counted, and those that were listed.
type SearchResult = Result<(u64, Vec<Bytes>), KvError>;

/// A paged search for keys within one partition.
struct Search {
    slot: Slot,
    /// The key ranges that remain to be searched, in reverse order.
    ranges: Vec<(Bytes, Bytes)>,
    /// Keys of other keyspaces within a range are skipped.
    keyspace: u32,
    /// The search stops after `enough` live keys and returns at most `named` of them.
    enough: u64,
    named: u32,
    live: u64,
    keys: Vec<Bytes>,
    pages: u32,
    policy: GetPolicy,
    done: Done<SearchResult>,
}

impl KeyScanner {
    /// Calls `done` with a random live key, or `None` if there is none. Keys that follow a gap in
    /// hash order are slightly more likely.
    pub fn random_key(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        if let Err(error) = self.join_gate.check_joined() {
            return done(Err(error));
        }
        let scanner = self.clone();
        let owned = keyspace.clone();
        self.key_counter
            .complete_counts(keyspace, move |key_counts| match key_counts {
                Ok(key_counts) => scanner.random_key_of(&owned, &key_counts, done),
                Err(error) => done(Err(error)),
            });
    }

    fn random_key_of(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key_counts: &KeyCounts,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        let draw = self.draw();
        let Some(partition) = draw
            .checked_rem(key_counts.total(keyspace.id).0)
            .and_then(|n| key_counts.find(keyspace.id, n))
        else {
            return done(Ok(None));
        };
        let slots = self.node.view().ring().partitions.slots(partition);
        let count = u64::from(slots.end() - slots.start()) + 1;
        let slot = slots.start() + u16::try_from(self.draw() % count).unwrap_or(0);
        let (start, end) = StoreKey::range(Space::Data, KV.0, slots);
        // Start at a random hash within the slot, before all keys with that hash.
        let mut middle = StoreKey::entry(Space::Data, KV.0, slot, keyspace.id, b"").to_vec();
        let hash = self.draw().to_be_bytes();
        middle.truncate(HEADER_BYTES - HASH_BYTES);
        middle.extend_from_slice(&hash[..HASH_BYTES]);
        let middle = Bytes::from(middle);
        // The result is empty if all keys have expired or been deleted since the count.
        let done: Done<SearchResult> =
            Box::new(move |result| done(result.map(|(_, keys)| keys.into_iter().next())));
        let ranges = vec![(start, middle.clone()), (middle, end)];
        self.start_search(Slot(slot), keyspace, ranges, 1, done);
    }

    /// Calls `done` with the number of live keys in `slot` and the first `limit` of them. If
    /// `limit` is 0, all keys are counted. Otherwise counting stops once enough have been found.
    pub fn keys_in_slot(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        slot: Slot,
        limit: u32,
        done: Done<Result<(u64, Vec<Bytes>), KvError>>,
    ) {
        if let Err(error) = self.join_gate.check_joined() {
            return done(Err(error));
        }
        let ranges = vec![slot_range(slot, keyspace.id)];
        self.start_search(slot, keyspace, ranges, limit, done);
    }

    /// Searches `ranges` for up to `limit` keys. If `limit` is 0, only counts them all.
    fn start_search(
        self: &Arc<Self>,
        slot: Slot,
        keyspace: &Keyspace,
        ranges: Vec<(Bytes, Bytes)>,
        limit: u32,
        done: Done<SearchResult>,
    ) {
        let named = limit.min(MAX_KEYS);
        self.search(Search {
            slot,
            ranges,
            keyspace: keyspace.id,
            enough: if limit == 0 {
                u64::MAX
            } else {
                u64::from(named)
            },
            named,
            policy: self.page_policy(keyspace, |_| 1),
            live: 0,
            keys: Vec::new(),
            pages: 0,
            done,
        });
    }

    /// Requests the next page, or completes the search.
    fn search(self: &Arc<Self>, mut search: Search) {
        let is_over = search.live >= search.enough || search.pages >= MAX_PAGES;
        let Some((from, to)) = search.ranges.last().cloned().filter(|_| !is_over) else {
            return (search.done)(Ok((search.live, search.keys)));
        };
        // A replica checks that the keyspace in which the range starts still exists.
        let from = match StoreKey::keyspace_of(&from) == Some(search.keyspace) {
            true => from,
            false => next_in_keyspace(&from, search.keyspace),
        };
        if from >= to {
            search.ranges.pop();
            return self.search(search);
        }
        let limit = search.named.saturating_sub(search.keys.len() as u32);
        let request = RangeRequest {
            keyspace: search.keyspace,
            slot: search.slot,
            command: Command::Keys {
                from,
                to,
                most: limit,
            },
            policy: search.policy,
            fails_fast: true,
        };
        let scanner = self.clone();
        let callback = Box::new(move |pages: Result<Pages, KvError>| match pages {
            Ok(mut pages) => {
                search.take(pages.replies.swap_remove(0));
                scanner.search(search);
            }
            Err(error) => (search.done)(Err(error)),
        });
        self.ranges.read(request, callback);
    }

    /// Returns a pseudo-random number that is good enough for choosing a key.
    fn draw(&self) -> u64 {
        let number = self.coordinator.fresh_id().0;
        xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_be_bytes(), self.node.wall_ms())
    }
}

impl Search {
    /// Adds a page to the results.
    fn take(&mut self, ReplicaPage { items, live, next }: ReplicaPage) {
        self.pages += 1;
        let foreign = items
            .iter()
            .find(|(key, _)| StoreKey::keyspace_of(key) != Some(self.keyspace));
        if let Some((key, _)) = foreign
            && let Some((from, _)) = self.ranges.last_mut()
        {
            *from = next_in_keyspace(key, self.keyspace).max(after(from));
            return;
        }
        let names = items
            .into_iter()
            .filter_map(|(key, _)| StoreKey::parse(key).ok());
        self.keys.extend(names.map(|key| key.key()));
        self.live += u64::from(live);
        match (self.ranges.last_mut(), next) {
            (Some((from, _)), Some(next)) if next > *from => *from = next,
            _ => drop(self.ranges.pop()),
        }
    }
}

/// Returns the next store key at which `keyspace` can have entries, given a `key` of another
/// keyspace.
pub(super) fn next_in_keyspace(key: &[u8], keyspace: u32) -> Bytes {
    let slot = key.get(2..4).and_then(|slot| slot.try_into().ok());
    let slot = slot.map_or(u16::MAX, u16::from_be_bytes);
    let here = slot_range(Slot(slot), keyspace).0;
    match slot.checked_add(1) {
        Some(next) if *here <= *key => slot_range(Slot(next), keyspace).0,
        None if *here <= *key => StoreKey::range(Space::Data, KV.0, slot..=slot).1,
        _ => here,
    }
}

/// Returns the store key range of a keyspace within a slot.
fn slot_range(slot: Slot, keyspace: u32) -> (Bytes, Bytes) {
    let (start, end) = StoreKey::range(Space::Data, KV.0, slot.0..=slot.0);
    // `StoreKey::keyspace_of` needs a whole header.
    let from = [&start[..], &keyspace.to_be_bytes(), &[0; HASH_BYTES]].concat();
    let to = match keyspace.checked_add(1) {
        Some(next) => Bytes::from([&start[..], &next.to_be_bytes()].concat()),
        None => end,
    };
    (Bytes::from(from), to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_other_keyspaces_are_skipped() {
        let key = |slot, keyspace| StoreKey::entry(Space::Data, KV.0, slot, keyspace, b"k");
        let next = |slot, keyspace| next_in_keyspace(&key(slot, keyspace), 3);
        assert_eq!(next(7, 1), slot_range(Slot(7), 3).0);
        assert_eq!(next(7, 5), slot_range(Slot(8), 3).0);
        assert!(next(7, 5) > key(7, 5) && next(16_383, 5) > key(16_383, 5));
    }

    #[test]
    fn slot_range_contains_only_its_slot_and_keyspace() {
        let (from, to) = slot_range(Slot(7), 3);
        let key = |slot, keyspace| StoreKey::entry(Space::Data, KV.0, slot, keyspace, b"k");
        let is_in = |key: Bytes| from <= key && key < to;
        assert!(is_in(key(7, 3)));
        assert!(!is_in(key(7, 2)) && !is_in(key(7, 4)) && !is_in(key(8, 3)));
    }
}
