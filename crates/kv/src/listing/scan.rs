//! Iterates over the keys of a keyspace in pages, as SCAN does.
//!
//! A cursor (`position`) consists of the 14-bit slot and the upper 38 bits of the key hash. It is
//! below 2^53, so clients that store it in a double keep it exact. Keys with the same cursor are
//! returned on the same page. The server keeps no state between calls, and cursors do not depend on
//! the ring.
//!
//! Each page is read from enough replicas that at least one has every acknowledged write. A key
//! is checked with a quorum read unless all of them list it with the same conclusive [`Evidence`].

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::listing::Evidence;
use rkv_messages::message::Command;
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;
use rkv_storage::key_encoding::{HASH_BYTES, HEADER_BYTES, after};
use rkv_storage::{Space, StoreKey};

use crate::collections::{ElementSelection, KeyRead, KeyType};
use crate::environment::Done;

use super::KeyScanner;
use super::key_count::MAX_KEYS;
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::range_read::{Pages, RangeRequest, ReplicaPage};
use crate::replica::KV;
use crate::trampoline;

/// Number of key hash bits in a cursor.
pub(super) const HASH_BITS: u32 = 38;
/// Number of bits of the 48-bit key hash that the cursor omits.
const REST_BITS: u32 = 48 - HASH_BITS;

/// A page of keys and the cursor of the next page.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The keys, in no particular order.
    pub keys: Vec<Bytes>,
    /// The number of collections that were skipped because they have no elements.
    pub emptied: u64,
    /// The cursor of the next page, or 0 at the end.
    pub next: u64,
}

/// The keys that one replica listed.
struct List {
    /// Store keys, each with its encoded evidence.
    keys: Vec<(Bytes, Bytes)>,
    /// `keys` is complete up to this store key, exclusive.
    end: Bytes,
}

/// The read of one page.
struct PageRead {
    keyspace: Keyspace,
    position: u64,
    /// The last slot of the page, which is in the cursor's partition.
    last: u16,
    limit: u32,
    done: Done<Result<Page, KvError>>,
}

/// Returns the first store key at a cursor.
fn start_key(position: u64, keyspace: u32) -> Bytes {
    let slot = slot_of(position).unwrap_or(SLOTS - 1);
    let hash = (position & ((1 << HASH_BITS) - 1)) << REST_BITS;
    let (start, _) = StoreKey::range(Space::Data, KV.0, slot..=slot);
    let parts = [
        &start[..],
        &keyspace.to_be_bytes(),
        &hash.to_be_bytes()[8 - HASH_BYTES..],
    ];
    parts.concat().into()
}

fn slot_of(position: u64) -> Option<u16> {
    let slot = u16::try_from(position >> HASH_BITS).ok();
    slot.filter(|slot| *slot < SLOTS)
}

fn position_of(key: &[u8]) -> u64 {
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let slot = key.get(2..4).map_or(0, number);
    let hash = key.get(HEADER_BYTES - HASH_BYTES..HEADER_BYTES);
    slot << HASH_BITS | hash.map_or(0, number) >> REST_BITS
}

impl KeyScanner {
    /// Calls `done` with up to about `limit` keys, starting at the cursor `position`. A page never
    /// spans partitions.
    pub fn scan(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        position: u64,
        limit: u32,
        done: Done<Result<Page, KvError>>,
    ) {
        self.scan_through(keyspace, (position, SLOTS - 1), limit, done);
    }

    /// Like [`KeyScanner::scan`], but the page ends with the slot `last` at the latest.
    pub(super) fn scan_through(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        (position, last): (u64, u16),
        limit: u32,
        done: Done<Result<Page, KvError>>,
    ) {
        if let Err(error) = self.join_gate.check_joined() {
            return done(Err(error));
        }
        let Some(slot) = slot_of(position) else {
            return done(Ok(Page::default()));
        };
        let view = self.node.view();
        let partition = view.ring().partition_of(Slot(slot));
        let slots = view.ring().partitions.slots(partition);
        self.read_page(PageRead {
            keyspace: keyspace.clone(),
            position,
            last: last.min(*slots.end()),
            // The extra key shows where the next page starts.
            limit: limit.clamp(1, MAX_KEYS) + 1,
            done,
        });
    }

    fn read_page(self: &Arc<Self>, walk: PageRead) {
        let request = RangeRequest {
            keyspace: walk.keyspace.id,
            slot: Slot(slot_of(walk.position).unwrap_or_default()),
            command: Command::Keys {
                from: start_key(walk.position, walk.keyspace.id),
                to: walk.end(),
                most: walk.limit,
            },
            policy: self.page_policy(&walk.keyspace),
            fails_fast: true,
        };
        let scanner = self.clone();
        let callback = Box::new(move |pages| match pages {
            Ok(pages) => scanner.merge_lists(walk, pages),
            Err(error) => (walk.done)(Err(error)),
        });
        self.ranges.read(request, callback);
    }

    fn merge_lists(self: &Arc<Self>, mut walk: PageRead, pages: Pages) {
        walk.last = walk.last.min(pages.last_slot);
        let lists = Vec::from_iter(pages.replies.into_iter().map(|page| walk.list(page)));
        let end = walk.end();
        let reached = lists.iter().map(|list| &list.end).min();
        let next = match reached.filter(|reached| **reached < end) {
            Some(reached) => position_of(reached),
            None => u64::from(walk.last + 1) << HASH_BITS,
        };
        if next <= walk.position && walk.limit <= MAX_KEYS {
            // More keys share this cursor than were requested. Retry with a larger page.
            walk.limit = walk.limit.saturating_mul(8);
            return self.read_page(walk);
        }
        let next = next.max(walk.position + 1);
        let replicas = lists.len();
        let mut named = BTreeMap::<Bytes, Vec<Bytes>>::new();
        for (key, evidence) in lists.into_iter().flat_map(|list| list.keys) {
            if position_of(&key) < next {
                named.entry(key).or_default().push(evidence);
            }
        }
        let (mut page, mut unconfirmed) = (Page::default(), Vec::new());
        page.next = slot_of(next).map_or(0, |_| next);
        for (key, all) in named {
            let is_unanimous = all.len() == replicas && all.iter().all(|it| *it == all[0]);
            let is_live = Evidence::proves_live(&all[0]).filter(|_| is_unanimous);
            match (StoreKey::parse(key), is_live) {
                (Ok(key), Some(true)) => page.keys.push(key.key()),
                (Ok(_), Some(false)) => page.emptied += 1,
                (Ok(key), None) => unconfirmed.push(key.key()),
                (Err(_), _) => {}
            }
        }
        self.confirm_keys(walk.keyspace, page, unconfirmed, walk.done);
    }

    /// Reads the keys that the lists leave in doubt, with the quorum of a page.
    fn confirm_keys(
        self: &Arc<Self>,
        mut keyspace: Keyspace,
        mut page: Page,
        mut unconfirmed: Vec<Bytes>,
        done: Done<Result<Page, KvError>>,
    ) {
        let Some(key) = unconfirmed.pop() else {
            return done(Ok(page));
        };
        let scanner = self.clone();
        let (space, name) = (keyspace.clone(), key.clone());
        let looked = Box::new(move |key_read: Result<KeyRead, KvError>| {
            match key_read {
                Ok(key_read) if key_read.what == KeyType::Nothing => {
                    let wall_ms = scanner.node.wall_ms();
                    let collection = key_read
                        .head
                        .and_then(|it| it.version().collection_at(wall_ms));
                    page.emptied += u64::from(collection.is_some());
                }
                Ok(_) => page.keys.push(name),
                Err(error) => return done(Err(error)),
            }
            let node = scanner.node.clone();
            trampoline::run(node.env(), move || {
                scanner.confirm_keys(space, page, unconfirmed, done);
            });
        });
        let policy = self.page_policy(&keyspace);
        (keyspace.defaults.r, keyspace.defaults.pr) = (Some(policy.r), policy.pr);
        self.reader
            .read(&keyspace, &key, ElementSelection::Any, looked);
    }
}

impl PageRead {
    /// Returns the first store key after the partition.
    fn end(&self) -> Bytes {
        StoreKey::range(Space::Data, KV.0, self.last..=self.last).1
    }

    /// Returns the keys of this keyspace in a replica's page.
    fn list(&self, ReplicaPage { items, live, next }: ReplicaPage) -> List {
        let is_cut = items.len() < live as usize;
        let end = match items.last().filter(|_| is_cut) {
            Some((last, _)) => after(last),
            None => next.unwrap_or_else(|| self.end()),
        };
        // Replicas list all keyspaces and may stop anywhere, but a cursor can only point into this
        // keyspace.
        let id = self.keyspace.id;
        let is_ours =
            |key: &Bytes| StoreKey::keyspace_of(key) == Some(id) && !StoreKey::is_part(key);
        let end = match is_ours(&end) {
            true => end,
            false => next_in_keyspace(&end, id),
        };
        let keys = items.into_iter().filter(|(key, _)| is_ours(key)).collect();
        List { keys, end }
    }
}

/// Returns the next store key at which `keyspace` can have entries, given a `key` of another
/// keyspace.
fn next_in_keyspace(key: &[u8], keyspace: u32) -> Bytes {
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
    use std::collections::BTreeSet;

    use rkv_quorum::object::Collection;

    use super::*;
    use crate::collections::Change;
    use crate::test_node::{await_result, node_core, ring};
    use crate::{Keyspace, NodeCore, Write};

    fn walk(node_core: &Arc<NodeCore>, keyspace: &Keyspace, most: u32) -> (BTreeSet<Bytes>, usize) {
        let (mut all, mut pages, mut position) = (BTreeSet::new(), 0, 0);
        loop {
            let page =
                await_result(|done| node_core.scanner().scan(keyspace, position, most, done));
            for key in page.keys {
                assert!(all.insert(key), "duplicate key");
            }
            pages += 1;
            position = page.next;
            if position == 0 {
                return (all, pages);
            }
        }
    }

    fn write(node_core: &Arc<NodeCore>, keyspace: &Keyspace, name: &str, write: Write) {
        let options = Default::default();
        await_result(|done| {
            node_core
                .keys()
                .put(keyspace, name.as_bytes(), write, &options, done)
        });
    }

    fn value() -> Write {
        let body = Bytes::from_static(b"x");
        Write::Value { body, at_ms: None }
    }

    /// Returns a node with `default` and a second keyspace that has collections enabled.
    fn two_keyspaces() -> (Arc<NodeCore>, [Keyspace; 2]) {
        let mut ring = ring();
        let mut other = rkv_ring::keyspace::Keyspace {
            name: "other".to_owned(),
            ..Default::default()
        };
        other.properties.collections = true;
        ring.keyspaces.0.insert(7, other);
        let node_core = node_core(&ring);
        let both = ["default", "other"]
            .map(|name| Keyspace::clone(&node_core.catalog().keyspace(Some(name)).unwrap()));
        (node_core, both)
    }

    #[test]
    fn chain_of_inline_pages_fits_a_small_stack() {
        fn chain(node_core: Arc<NodeCore>, pages: u32, done: Done<Result<(), KvError>>) {
            let scanner = node_core.scanner().clone();
            let keyspace = node_core.catalog().keyspace(None).unwrap();
            let on_page = move |page: Result<Page, KvError>| {
                page.unwrap();
                match pages {
                    1 => done(Ok(())),
                    _ => chain(node_core, pages - 1, done),
                }
            };
            scanner.scan(&keyspace, 0, 1, Box::new(on_page));
        }
        let node_core = node_core(&ring());
        let read = move || await_result(|done| chain(node_core, 4_096, done));
        let thread = std::thread::Builder::new().stack_size(256 << 10);
        thread.spawn(read).unwrap().join().unwrap();
    }

    /// A replica may end its page among those tombstones. SCAN and backups must not miss keys then.
    #[test]
    fn tombstones_of_another_keyspace_do_not_hide_keys() {
        let (node_core, [first, second]) = two_keyspaces();
        let name = |number: u32| format!("{{one slot}}{number}");
        for number in 0..5_000 {
            write(&node_core, &first, &name(number), value());
            write(&node_core, &first, &name(number), Write::Delete);
        }
        (0..100).for_each(|number| write(&node_core, &second, &name(number), value()));
        assert_eq!(walk(&node_core, &second, 1_000).0.len(), 100);
    }

    #[test]
    fn collection_listed_by_only_some_replicas_is_returned() {
        let (node_core, [_, keyspace]) = two_keyspaces();
        write(&node_core, &keyspace, "string", value());
        let change = Change {
            of: Collection::Hash,
            parts: vec![(Bytes::from("field"), Some(Bytes::from("x")))],
        };
        let (change, options) = ((change, KeyRead::default()), Default::default());
        await_result(|done| {
            node_core
                .collection_writer()
                .apply(&keyspace, b"hash", change, &options, done)
        });

        let (scanner, page) = (node_core.scanner(), Page::default());
        let unconfirmed = ["string", "nothing", "hash"].map(Bytes::from).to_vec();
        let page = await_result(|done| scanner.confirm_keys(keyspace, page, unconfirmed, done));
        assert_eq!(page.keys, ["hash", "string"]);
    }

    #[test]
    fn small_collections_do_not_end_a_page() {
        let (node_core, [_, keyspace]) = two_keyspaces();
        let (_, partitions) = walk(&node_core, &keyspace, 10_000);
        let names = (0..).map(|it: u32| Bytes::from(it.to_string()));
        let names = BTreeSet::from_iter(names.filter(|it| Slot::of(it).0 < 256).take(150));
        for name in &names {
            let change = Change {
                of: Collection::Hash,
                parts: vec![(Bytes::from("field"), Some(Bytes::from("x")))],
            };
            let (change, options) = ((change, KeyRead::default()), Default::default());
            let writer = node_core.collection_writer();
            await_result(|done| writer.apply(&keyspace, name, change, &options, done));
        }
        assert_eq!(walk(&node_core, &keyspace, 10_000).1, partitions);
        for limit in [7, 10_000] {
            assert_eq!(walk(&node_core, &keyspace, limit).0, names);
        }
    }

    /// Otherwise a backup would request a separate page for each of the 16,384 slots.
    #[test]
    fn keys_of_another_keyspace_do_not_end_a_page() {
        let (node_core, both) = two_keyspaces();
        let names = |of: &Keyspace| -> Vec<String> {
            (0..500).map(|it| format!("{}{it}", of.name)).collect()
        };
        for keyspace in &both {
            for name in names(keyspace) {
                write(&node_core, keyspace, &name, value());
            }
        }
        for keyspace in &both {
            let expected: BTreeSet<Bytes> = names(keyspace).into_iter().map(Bytes::from).collect();
            for most in [1, 7, 10_000] {
                assert_eq!(walk(&node_core, keyspace, most).0, expected);
            }
            assert!(walk(&node_core, keyspace, 10_000).1 < 100, "too many pages");
        }
    }

    #[test]
    fn scan_returns_each_live_key_once() {
        let node_core = node_core(&ring());
        let keyspace = node_core.catalog().default_keyspace().clone();
        let name = |number: u32| format!("key{number}");
        (0..500).for_each(|number| write(&node_core, &keyspace, &name(number), value()));
        (0..100).for_each(|number| write(&node_core, &keyspace, &name(number), Write::Delete));
        let expected: BTreeSet<Bytes> = (100..500).map(|it| name(it).into()).collect();
        let (all, pages) = walk(&node_core, &keyspace, 7);
        assert_eq!(all, expected);
        assert!(pages > 400 / 8);
        assert_eq!(walk(&node_core, &keyspace, 1).0, expected);
        assert!(
            walk(&node_core, &keyspace, 10_000).1 < 100,
            "too many pages"
        );
    }

    /// A client that rounds the cursor could loop forever.
    #[test]
    fn cursors_are_exact_in_a_double() {
        let key = StoreKey::entry(Space::Data, KV.0, 16_383, 3, b"k");
        let position = position_of(&key);
        assert!(position < 1 << 53 && slot_of(position) == Some(16_383));
        let from = start_key(position, 3);
        assert!(from <= key && key < start_key(position + 1, 3));
        assert_eq!(slot_of(16_384 << HASH_BITS), None);
    }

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
