//! Finds a random key, the keys of a slot, or emptied collections, with the pages of a scan.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use rkv_ring::{Partition, Slot};

use super::KeyScanner;
use super::key_count::{KeyCounts, MAX_KEYS};
use super::scan::{HASH_BITS, Page};
use crate::collections::fan_out::fan_out;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::Keyspace;

/// The cursor after the last slot.
const END: u64 = (SLOTS as u64) << HASH_BITS;
/// Maximum number of keys per page.
const MAX_PAGE_KEYS: u32 = 4_096;
/// Maximum number of concurrent searches of one count.
const MAX_SEARCHES: usize = 8;

/// The keys that a search has passed.
#[derive(Default)]
struct Found {
    live: u64,
    /// The number of collections without elements.
    emptied: u64,
    /// The first live keys, up to the limit of the search.
    keys: Vec<Bytes>,
}

type SearchResult = Result<Found, KvError>;

/// A paged search for keys.
struct Search {
    keyspace: Keyspace,
    /// The cursors that remain to be searched, in reverse order.
    ranges: Vec<Range<u64>>,
    /// The search stops after this many keys. If it is 0, the search only counts them all.
    limit: u32,
    page_keys: u32,
    found: Found,
    done: Done<SearchResult>,
}

/// Returns the cursors of the slots from `first` through `last`.
fn cursors(first: u16, last: u16) -> Range<u64> {
    u64::from(first) << HASH_BITS..(u64::from(last) + 1) << HASH_BITS
}

impl KeyScanner {
    /// Calls `done` with the number of keys in `keyspace`, as DBSIZE does. The replicas' counts
    /// include emptied collections, so this scans the slots in which elements have been removed.
    pub fn count_keys(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        if let Err(error) = self.join_gate.check_joined() {
            return done(Err(error));
        }
        let (scanner, owned) = (self.clone(), keyspace.clone());
        self.key_counter
            .complete_counts(keyspace, move |key_counts| match key_counts {
                Ok(key_counts) => scanner.subtract_emptied(owned, &key_counts, done),
                Err(error) => done(Err(error)),
            });
    }

    fn subtract_emptied(
        self: Arc<Self>,
        keyspace: Keyspace,
        key_counts: &KeyCounts,
        done: Done<Result<u64, KvError>>,
    ) {
        let (total, _) = key_counts.total(keyspace.id);
        let slots = key_counts.slots_with_removals(keyspace.id);
        let ranges = Vec::from_iter(slots.map(|it| cursors(it.first, it.last)));
        if ranges.is_empty() {
            return done(Ok(total));
        }
        let shares = ranges.chunks(ranges.len().div_ceil(MAX_SEARCHES));
        let search = move |ranges, done| self.start_search(&keyspace, ranges, 0, done);
        let subtract = move |results: Vec<SearchResult>| {
            let emptied = results.into_iter().map(|it| Ok(it?.emptied));
            let emptied = emptied.sum::<Result<u64, KvError>>();
            done(emptied.map(|emptied| total.saturating_sub(emptied)));
        };
        let shares = shares.map(<[_]>::to_vec).collect();
        fan_out(shares, Box::new(search), None, Box::new(subtract));
    }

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

    /// The counts only choose the partition at which the search starts. They include keys that have
    /// expired or have no elements, and come from replicas that may lag.
    fn random_key_of(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key_counts: &KeyCounts,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        let nth = self.draw().checked_rem(key_counts.total(keyspace.id).0);
        let partition = nth.and_then(|nth| key_counts.find(keyspace.id, nth));
        let partitions = self.node.view().ring().partitions;
        // A resize may have removed the partition since the count.
        let partition = partition.filter(|it| it.0 < partitions.get());
        let slots = partitions.slots(partition.unwrap_or(Partition(0)));
        let Range { start, end } = cursors(*slots.start(), *slots.end());
        let middle = start + self.draw() % (end - start);
        let ranges = vec![0..start, end..END, start..middle, middle..end];
        let done: Done<SearchResult> =
            Box::new(move |result| done(result.map(|found| found.keys.into_iter().next())));
        self.start_search(keyspace, ranges, 1, done);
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
        let ranges = Vec::from([cursors(slot.0, slot.0)]);
        let done: Done<SearchResult> =
            Box::new(move |result| done(result.map(|found| (found.live, found.keys))));
        self.start_search(keyspace, ranges, limit, done);
    }

    fn start_search(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        ranges: Vec<Range<u64>>,
        limit: u32,
        done: Done<SearchResult>,
    ) {
        self.search(Search {
            keyspace: keyspace.clone(),
            ranges,
            limit: limit.min(MAX_KEYS),
            page_keys: if limit == 0 { MAX_PAGE_KEYS } else { limit },
            found: Found::default(),
            done,
        });
    }

    /// Requests the next page, or completes the search.
    fn search(self: &Arc<Self>, mut search: Search) {
        search.ranges.retain(|range| !range.is_empty());
        let has_enough = search.limit > 0 && search.found.keys.len() >= search.limit as usize;
        let Some(range) = search.ranges.pop().filter(|_| !has_enough) else {
            search.found.keys.truncate(search.limit as usize);
            return (search.done)(Ok(search.found));
        };
        let bounds = (range.start, ((range.end - 1) >> HASH_BITS) as u16);
        let (scanner, keyspace) = (self.clone(), search.keyspace.clone());
        let page_keys = search.page_keys.min(MAX_PAGE_KEYS);
        let callback = Box::new(move |page: Result<Page, KvError>| match page {
            Ok(Page {
                keys,
                emptied,
                next,
            }) => {
                search.found.live += keys.len() as u64;
                search.found.emptied += emptied;
                if search.limit > 0 {
                    search.found.keys.extend(keys);
                }
                search.ranges.extend((next != 0).then_some(next..range.end));
                // The keys of other keyspaces may have filled the page.
                search.page_keys = 8 * page_keys;
                scanner.search(search);
            }
            Err(error) => (search.done)(Err(error)),
        });
        self.scan_through(&keyspace, bounds, page_keys, callback);
    }

    /// Returns a pseudo-random number that is good enough for choosing a key.
    fn draw(&self) -> u64 {
        let number = self.coordinator.fresh_id().0;
        xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_be_bytes(), self.node.wall_ms())
    }
}
