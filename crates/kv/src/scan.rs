//! Walks the keys of a keyspace in pages, as SCAN does.
//!
//! A position is a slot, 14 bits, and the upper 38 bits of a key's hash: below 2^53, which every client counts exactly. Keys of
//! one position come together. Nothing is remembered between the calls, and a position says nothing of the ring.
//!
//! Each page is asked of so many replicas that one of them holds whatever was acknowledged; what only some of them name is read
//! with a quorum before it is told.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::policy::majority;
use rkv_ring::slot::SLOTS;
use rkv_ring::{NodeName, Slot};
use rkv_storage::order::{HASH_BYTES, HEADER_BYTES, after};
use rkv_storage::{Space, StoreKey};

use crate::coordinate::{Question, Reply};
use crate::engine::{Done, Engine};
use crate::error::KvError;
use crate::key_count::{MOST_KEYS, PAGE_MS, behind};
use crate::keyspace::Keyspace;
use crate::parts::{Held, Wanted, What};
use crate::replica::KV;

/// Bits of a key's hash in a position.
const HASH_BITS: u32 = 38;
/// The others of its 48.
const REST_BITS: u32 = 48 - HASH_BITS;

/// Some keys, and where to go on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// In no particular order.
    pub keys: Vec<Bytes>,
    /// The position behind them; 0: there are no more.
    pub next: u64,
}

/// What one replica names.
struct List {
    /// Store keys.
    keys: Vec<Bytes>,
    /// All before this store key are among them.
    end: Bytes,
}

/// One page in the making.
struct Walk {
    keyspace: Keyspace,
    position: u64,
    /// The last slot of its partition.
    last: u16,
    most: u32,
    /// Values lie on the first so many owners.
    n: usize,
    /// Those of so many of the places are to answer; a node may be in several.
    wanted: usize,
    /// Of so many still.
    missing: usize,
    asked: Vec<NodeName>,
    lists: Vec<List>,
    done: Done<Result<Page, KvError>>,
}

/// The first store key of a position.
fn place(position: u64, keyspace: u32) -> Bytes {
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

impl Engine {
    /// About `most` keys from a position on, or fewer: at most those of one partition.
    pub fn scan(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        position: u64,
        most: u32,
        done: Done<Result<Page, KvError>>,
    ) {
        if let Err(error) = self.check_joined() {
            return done(Err(error));
        }
        let Some(slot) = slot_of(position) else {
            return done(Ok(Page::default()));
        };
        let view = self.view();
        let partition = view.ring().partition_of(Slot(slot));
        let slots = view.ring().partitions.slots(partition);
        let owners = view.preflist(partition).places.len().max(1);
        let defaults = &keyspace.defaults;
        let n = defaults.n.map_or(owners, |n| owners.min(n.into()));
        let w = defaults.w.unwrap_or(majority(n as u8));
        let wanted = match defaults.is_strict {
            true => usize::from(defaults.min_owners(n as u8)),
            false => n - usize::from(w).clamp(1, n) + 1,
        };
        self.ask_next(Walk {
            keyspace: keyspace.clone(),
            position,
            last: *slots.end(),
            // One more shows where the next page begins.
            most: most.clamp(1, MOST_KEYS) + 1,
            n,
            wanted,
            missing: wanted,
            asked: Vec::new(),
            lists: Vec::new(),
            done,
        });
    }

    fn ask_next(self: &Arc<Self>, mut walk: Walk) {
        if walk.missing == 0 {
            return self.merge_lists(walk);
        }
        let slot = Slot(slot_of(walk.position).unwrap_or_default());
        let view = self.view();
        let preflist = view.preflist(view.ring().partition_of(slot)).clone();
        let mut places = preflist.places.iter().take(walk.n);
        let place = places.find(|place| place.up && !walk.asked.contains(&place.node));
        let Some(place) = place else {
            let why = "too few replicas tell their keys now".to_owned();
            return (walk.done)(Err(KvError::NotListed { why }));
        };
        walk.asked.push(place.node.clone());
        let held = preflist.places.iter().take(walk.n);
        let held = held.filter(|it| it.node == place.node).count();
        let question = Question {
            service: KV,
            slot,
            ring: preflist.ring,
            command: Command::Keys {
                from: self::place(walk.position, walk.keyspace.id),
                to: walk.end(),
                most: walk.most,
            },
            body: Bytes::new(),
            timeout_ms: PAGE_MS,
        };
        let engine = self.clone();
        let tell = Box::new(move |reply| {
            if let Some(list) = walk.list(reply) {
                walk.lists.push(list);
                walk.missing = walk.missing.saturating_sub(held);
            }
            engine.ask_next(walk);
        });
        self.coordinator()
            .ask(&place.node, question, self.now(), tell);
    }

    fn merge_lists(self: &Arc<Self>, mut walk: Walk) {
        let end = walk.end();
        let reached = walk.lists.iter().map(|list| &list.end).min();
        let next = match reached.filter(|reached| **reached < end) {
            Some(reached) => position_of(reached),
            None => u64::from(walk.last + 1) << HASH_BITS,
        };
        if next <= walk.position && walk.most <= MOST_KEYS {
            // More keys of one position than were asked for.
            (walk.most, walk.missing) = (walk.most.saturating_mul(8), walk.wanted);
            walk.lists.clear();
            walk.asked.clear();
            return self.ask_next(walk);
        }
        let next = next.max(walk.position + 1);
        let replicas = walk.lists.len();
        let mut named = BTreeMap::<Bytes, usize>::new();
        for key in walk.lists.into_iter().flat_map(|list| list.keys) {
            if position_of(&key) < next {
                *named.entry(key).or_default() += 1;
            }
        }
        let (mut page, mut doubtful) = (Page::default(), Vec::new());
        page.next = slot_of(next).map_or(0, |_| next);
        for (key, count) in named {
            match StoreKey::parse(key) {
                Ok(key) if count == replicas => page.keys.push(key.key()),
                Ok(key) => doubtful.push(key.key()),
                Err(_) => {}
            }
        }
        self.look(walk.keyspace, page, doubtful, walk.done);
    }

    /// Reads the keys that only some of the replicas have named: they may have been deleted, or written just now.
    fn look(
        self: &Arc<Self>,
        keyspace: Keyspace,
        mut page: Page,
        mut doubtful: Vec<Bytes>,
        done: Done<Result<Page, KvError>>,
    ) {
        let Some(key) = doubtful.pop() else {
            return done(Ok(page));
        };
        let engine = self.clone();
        let (of, name) = (keyspace.clone(), key.clone());
        let looked = Box::new(move |held: Result<Held, KvError>| {
            if !held.is_ok_and(|held| held.what == What::Nothing) {
                page.keys.push(name);
            }
            engine.look(of, page, doubtful, done);
        });
        self.parts(&keyspace, &key, Wanted::Any, looked);
    }
}

impl Walk {
    /// The first store key behind its partition.
    fn end(&self) -> Bytes {
        StoreKey::range(Space::Data, KV.0, self.last..=self.last).1
    }

    /// What a replica names; none: it does not.
    fn list(&self, reply: Option<Reply>) -> Option<List> {
        let Reply {
            answer: Answer::Keys { live, next },
            body,
            ..
        } = reply?
        else {
            return None;
        };
        let items = read_items(body).ok()?;
        let is_cut = items.len() < live as usize;
        let end = match items.last().filter(|_| is_cut) {
            Some((last, _)) => after(last),
            None => next.unwrap_or_else(|| self.end()),
        };
        // Replicas list all keyspaces, and may stop anywhere. A position says nothing of others than this one.
        let id = self.keyspace.id;
        let is_ours =
            |key: &Bytes| StoreKey::keyspace_of(key) == Some(id) && !StoreKey::is_part(key);
        let end = match is_ours(&end) {
            true => end,
            false => behind(&end, id),
        };
        let keys = items.into_iter().map(|(key, _)| key);
        let keys = keys.filter(is_ours).collect();
        Some(List { keys, end })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::mpsc;
    use std::time::Duration;

    use rkv_quorum::object::Collection;

    use super::*;
    use crate::alone::{engine, ring};
    use crate::parts::Change;
    use crate::{Keyspace, Write};

    fn walk(engine: &Arc<Engine>, keyspace: &Keyspace, most: u32) -> (BTreeSet<Bytes>, usize) {
        let (mut all, mut pages, mut position) = (BTreeSet::new(), 0, 0);
        loop {
            let (tell, told) = mpsc::channel();
            let done = Box::new(move |page| tell.send(page).unwrap());
            engine.scan(keyspace, position, most, done);
            let page = told.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
            for key in page.keys {
                assert!(all.insert(key), "a key came twice");
            }
            pages += 1;
            position = page.next;
            if position == 0 {
                return (all, pages);
            }
        }
    }

    fn write(engine: &Arc<Engine>, keyspace: &Keyspace, name: &str, write: Write) {
        let (tell, told) = mpsc::channel();
        let done = Box::new(move |put: Result<_, KvError>| tell.send(put.map(drop)).unwrap());
        engine.put(keyspace, name.as_bytes(), write, &Default::default(), done);
        told.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
    }

    fn value() -> Write {
        let body = Bytes::from_static(b"x");
        Write::Value { body, at_ms: None }
    }

    /// A node with `default` and one more keyspace, which may hold collections.
    fn two_keyspaces() -> (Arc<Engine>, [Keyspace; 2]) {
        let mut ring = ring();
        let mut other = rkv_ring::keyspace::Keyspace {
            name: "other".to_owned(),
            ..Default::default()
        };
        other.properties.collections = true;
        ring.keyspaces.0.insert(7, other);
        let engine = engine(&ring);
        let both =
            ["default", "other"].map(|name| Keyspace::clone(&engine.keyspace(Some(name)).unwrap()));
        (engine, both)
    }

    /// Lost without it: SCAN and backups miss keys where a replica stops listing amid what was deleted of another keyspace.
    #[test]
    fn tombstones_of_another_keyspace_hide_no_key() {
        let (engine, [first, second]) = two_keyspaces();
        let name = |number: u32| format!("{{one slot}}{number}");
        for number in 0..5_000 {
            write(&engine, &first, &name(number), value());
            write(&engine, &first, &name(number), Write::Delete);
        }
        (0..100).for_each(|number| write(&engine, &second, &name(number), value()));
        assert_eq!(walk(&engine, &second, 1_000).0.len(), 100);
    }

    /// Lost without it: SCAN and backups miss a hash that one of the replicas has not got yet.
    #[test]
    fn a_collection_that_only_some_name_is_told() {
        let (engine, [_, keyspace]) = two_keyspaces();
        write(&engine, &keyspace, "string", value());
        let (tell, told) = mpsc::channel();
        let done = Box::new(move |changed: Result<_, _>| tell.send(changed.map(drop)).unwrap());
        let change = Change {
            of: Collection::Hash,
            parts: vec![(Bytes::from("field"), Some(Bytes::from("x")))],
        };
        let options = Default::default();
        engine.change_parts(
            &keyspace,
            b"hash",
            (change, Held::default()),
            &options,
            done,
        );
        told.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();

        let (tell, told) = mpsc::channel();
        let done = Box::new(move |page| tell.send(page).unwrap());
        let doubtful = ["string", "nothing", "hash"].map(Bytes::from).to_vec();
        engine.look(keyspace, Page::default(), doubtful, done);
        let page = told.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
        assert_eq!(page.keys, ["hash", "string"]);
    }

    /// Lost without it: beside another keyspace a backup asks for a whole page in each of 16,384 slots.
    #[test]
    fn keys_of_another_keyspace_end_no_page() {
        let (engine, both) = two_keyspaces();
        let names = |of: &Keyspace| -> Vec<String> {
            (0..500).map(|it| format!("{}{it}", of.name)).collect()
        };
        for keyspace in &both {
            for name in names(keyspace) {
                write(&engine, keyspace, &name, value());
            }
        }
        for keyspace in &both {
            let expected: BTreeSet<Bytes> = names(keyspace).into_iter().map(Bytes::from).collect();
            for most in [1, 7, 10_000] {
                assert_eq!(walk(&engine, keyspace, most).0, expected);
            }
            assert!(walk(&engine, keyspace, 10_000).1 < 100, "whole pages");
        }
    }

    /// Lost without it: whoever copies a keyspace by SCAN misses keys, or gets deleted ones.
    #[test]
    fn each_key_comes_once() {
        let engine = engine(&ring());
        let keyspace = engine.default_keyspace().clone();
        let name = |number: u32| format!("key{number}");
        (0..500).for_each(|number| write(&engine, &keyspace, &name(number), value()));
        (0..100).for_each(|number| write(&engine, &keyspace, &name(number), Write::Delete));
        let expected: BTreeSet<Bytes> = (100..500).map(|it| name(it).into()).collect();
        let (all, pages) = walk(&engine, &keyspace, 7);
        assert_eq!(all, expected);
        assert!(pages > 400 / 8);
        assert_eq!(walk(&engine, &keyspace, 1).0, expected);
        assert!(walk(&engine, &keyspace, 10_000).1 < 100, "whole pages");
    }

    /// Lost without it: a cursor that clients cannot count exactly, so that they loop for ever.
    #[test]
    fn positions_are_exact_in_a_double() {
        let key = StoreKey::entry(Space::Data, KV.0, 16_383, 3, b"k");
        let position = position_of(&key);
        assert!(position < 1 << 53 && slot_of(position) == Some(16_383));
        let from = place(position, 3);
        assert!(from <= key && key < place(position + 1, 3));
        assert_eq!(slot_of(16_384 << HASH_BITS), None);
    }
}
