//! Tests anti-entropy and resumed handoffs, including the traffic that they cause.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command, Message, ReplicaState, Role, Totals, VnodeId};
use rkv_ring::{Partition, Slot};
use rkv_storage::engines::memory::Memory;
use rkv_storage::key_encoding::after;
use rkv_storage::{Backend, Batch, Error, LossExtent, Losses, Owner, Scan, Space, Stats, StoreKey};
use rkv_vnode::Service;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

use crate::hosts::two::{LARGEST, Largest, Two};

/// The partition under test, and its number of slots.
const PARTITION: Partition = Partition(0);
const SLOTS: u16 = 2_048;

/// Two owners, `a` and `b`.
struct Pair(TestRing);

impl Pair {
    fn new() -> Pair {
        let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Largest)] };
        let mut trial = TestRing::found("a", 2, SETTINGS, services);
        trial.join("b");
        Pair(trial)
    }

    fn key(i: usize) -> (Slot, Bytes) {
        let slot = (i % usize::from(SLOTS)) as u16;
        let name = format!("key{i}");
        let key = StoreKey::entry(Space::Data, LARGEST.0, slot, 0, name.as_bytes());
        (Slot(slot), key)
    }

    /// Puts an entry on one owner only.
    fn put(&mut self, node: &str, i: usize, value: &[u8]) {
        let (slot, key) = Pair::key(i);
        let command = Command::Put {
            key,
            hint_for: Vec::new(),
        };
        let value = Bytes::copy_from_slice(value);
        let place = (LARGEST, slot);
        let asked = self.0.ask_as(Role::Owner, node, place, command, value);
        assert_eq!(asked.0, Answer::Stored);
    }

    fn get(&self, node: &str, i: usize) -> Option<Bytes> {
        let store = self.0.host(node).store();
        store.get(&Pair::key(i).1).expect("the store is readable")
    }

    fn pass(&self, ms: u64, mut look: impl FnMut(&Message)) {
        for _ in 0..ms / 50 {
            self.0.tick();
            while let Some(in_flight) = self.0.next() {
                look(&in_flight.2);
                self.0.arrive(in_flight);
            }
        }
    }

    fn totals(&self, node: &str) -> Totals {
        let copy = VnodeId {
            service: LARGEST,
            partition: PARTITION,
        };
        let host = self.0.host(node);
        host.inspect(copy, |_, actor| actor.totals())
            .expect("the replica exists")
    }

    fn repairs(&self) -> u64 {
        ["a", "b"]
            .map(|node| self.0.host(node).repairs())
            .iter()
            .sum()
    }
}

/// Counts the traffic between two replicas.
#[derive(Debug, Default, PartialEq, Eq)]
struct Traffic {
    /// Anti-entropy messages in either direction.
    messages: u64,
    /// Entry digests sent.
    digests: u64,
    /// Entries sent.
    entries: u64,
}

impl Traffic {
    fn note(&mut self, message: &Message) {
        let count = |body: &bytes::Bytes| {
            let items = read_items(body.clone()).expect("valid items");
            items.len() as u64
        };
        match message {
            Message::AskSums { .. } | Message::SumsAre { .. } => self.messages += 1,
            Message::Compare { body, .. } => {
                self.messages += 1;
                self.digests += count(body);
            }
            Message::Compared { body, .. } => {
                self.messages += 1;
                self.entries += count(body);
            }
            Message::Fill { body, .. } | Message::HandoffItems { body, .. } => {
                self.entries += count(body);
            }
            _ => {}
        }
    }
}

#[test]
fn anti_entropy_traffic_is_proportional_to_the_difference() {
    let mut pair = Pair::new();
    for i in 0..20_000 {
        pair.put("a", i, b"same");
        pair.put("b", i, b"same");
    }
    pair.pass(3_000, |_| ());
    let (mut exchanges, mut equal) = (0, Traffic::default());
    pair.pass(5_000, |message| {
        equal.note(message);
        exchanges += u64::from(matches!(message, Message::AskSums { .. }));
    });
    // Two nodes with eight replicas each, every second or two, with two permits per node.
    assert!((30..=90).contains(&exchanges), "{exchanges}");
    assert_eq!(equal.messages, 2 * exchanges, "a message each way");
    assert_eq!((equal.digests, equal.entries), (0, 0));

    for i in 0..60 {
        pair.put("a", 30_000 + i, b"only here");
        pair.put("b", 40_000 + i, b"only there");
    }
    for i in 0..40 {
        pair.put("b", i * 100, b"zz newer");
    }
    let mut repair_traffic = Traffic::default();
    pair.pass(5_000, |message| repair_traffic.note(message));
    assert_eq!(pair.totals("a"), pair.totals("b"));
    assert_eq!(pair.totals("a").entries, 20_120);
    println!("{repair_traffic:?}");
    // If an entry has two versions, each side sends its own.
    assert_eq!(
        repair_traffic.entries,
        60 + 60 + 2 * 40,
        "{repair_traffic:?}"
    );
    assert!(repair_traffic.digests < 20_000 / 10, "{repair_traffic:?}");
    let repairs = pair.repairs();
    assert_eq!(repairs, 160);
    pair.pass(3_000, |_| ());
    assert_eq!(pair.repairs(), repairs, "no further repairs");
}

/// The differences fall before, on and after the bounds of chunks, and some messages are lost.
#[test]
fn chunks_find_every_difference_and_older_peers_get_digests() {
    for seed in 0..12 {
        let (mut pair, is_older) = (Pair::new(), seed % 4 == 3);
        let random = |i: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&i.to_le_bytes(), seed);
        pair.0.host("a").use_small_chunks(1 + seed as usize % 3);
        pair.0.host("b").use_small_chunks(2);
        for number in 0..90 {
            let i = number * usize::from(SLOTS) + number % 3;
            let versions: &[_] = match random(i) % 24 {
                0 => &[("a", b"1")],
                1 => &[("b", b"1")],
                2 => &[("a", b"1"), ("b", b"2")],
                _ => &[("a", b"1"), ("b", b"1")],
            };
            for (node, value) in versions {
                pair.put(node, i, *value);
            }
        }
        let (mut traffic, mut requests) = (Traffic::default(), 0);
        while pair.totals("a") != pair.totals("b") {
            assert!(pair.0.now_ms() < 100_000, "seed {seed}");
            pair.0.tick();
            while let Some(mut sent) = pair.0.next() {
                if let Message::AskSums { chunks, .. } = &mut sent.2
                    && chunks.is_some()
                {
                    requests += 1;
                    chunks.take_if(|_| is_older);
                    if requests == 3 {
                        continue;
                    }
                }
                traffic.note(&sent.2);
                pair.0.arrive(sent);
            }
        }
        assert_eq!(pair.totals("a").entries, 90);
        assert_eq!(requests <= 2, is_older, "seed {seed}: {requests}");
        assert!(is_older || traffic.digests < 50, "seed {seed}: {traffic:?}");
    }
}

#[test]
fn replica_under_constant_writes_is_repaired() {
    let mut pair = Pair::new();
    pair.put("a", 0, b"missed by the other");
    let mut i = 0;
    while pair.totals("b").entries == 0 || pair.get("b", 0).is_none() {
        // The other owner receives each write a little later.
        pair.put("a", 10 + i % 50, format!("{i:09}").as_bytes());
        if i > 0 {
            let before = i - 1;
            pair.put("b", 10 + before % 50, format!("{before:09}").as_bytes());
        }
        pair.pass(50, |_| ());
        i += 1;
        assert!(i < 1_000, "the entry was never repaired");
    }
}

#[test]
#[ignore = "system tier: slow"]
fn resumed_handoff_sends_only_the_difference() {
    for (killed, at_slots) in [("a", 2_048), ("b", 2_048), ("b", 1), ("", 2_048)] {
        let mut two = Two::new();
        for i in 0..20_000 {
            two.put_at(i, i as u16 % at_slots, 100);
        }
        two.trial.adopt(two.joined.clone());
        let mut sent = Traffic::default();
        while sent.entries < 10_000 {
            two.arrive_with(|message| sent.note(message));
        }
        match killed {
            // Cut the link: drop all messages until the session is aborted.
            "" => {
                while two.trial.next().is_some() {}
                for _ in 0..50 {
                    two.trial.tick();
                    while two.trial.next().is_some() {}
                }
            }
            node => two.trial.restart(node),
        }
        // These writes are not forwarded, because no session is open.
        two.put_at(20_000, 7 % at_slots, 100);
        two.put_at(3, 3 % at_slots, 200);
        while !two.is_ready() {
            two.trial.tick();
            while two.arrive_with(|message| sent.note(message)) {}
            assert!(
                two.trial.now_ms() < 120_000,
                "{killed} {at_slots}: {sent:?}"
            );
        }
        println!("{killed} {at_slots}: {sent:?}");
        assert!(sent.entries <= 21_000, "{killed} {at_slots}: {sent:?}");
        assert_eq!(two.totals("a"), two.totals("b"));
    }
}

#[test]
fn aborted_handoff_completes_under_request_load() {
    let mut two = Two::new();
    for i in 0..2_000 {
        two.put_at(i, i as u16 % SLOTS, 100);
    }
    two.trial.adopt(two.joined.clone());
    let mut sent = Traffic::default();
    while sent.entries < 1_000 {
        two.arrive_with(|message| sent.note(message));
    }
    two.trial.restart("b");
    two.trial.steps_take(100);
    for i in (0..2_000).cycle() {
        if two.is_ready() {
            break;
        }
        two.put_at(i, i as u16 % SLOTS, 100);
        two.trial.tick();
        while two.arrive_with(|message| sent.note(message)) {}
        assert!(two.trial.now_ms() < 120_000, "{sent:?}");
    }
    assert_eq!(two.totals("a"), two.totals("b"));
}

/// An in-memory engine that can lose entries, and to which the test keeps a handle.
#[derive(Clone, Default)]
struct Lossy(Arc<Memory>, Arc<Losses>);

impl Backend for Lossy {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.1.check_key(key).and_then(|()| self.0.get(key))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.0.apply(batch)
    }

    fn push(&self) -> Result<(), Error> {
        self.0.push()
    }

    fn sync(&self) -> Result<(), Error> {
        self.0.sync()
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        match self.1.check_range(start, end) {
            Ok(()) => self.0.scan(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn losses(&self) -> Option<Arc<Losses>> {
        Some(self.1.clone())
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }

    fn is_volatile(&self) -> bool {
        true
    }
}

#[test]
fn replica_with_a_lost_range_does_not_vote_until_it_is_rebuilt() {
    let engine = Lossy::default();
    let mut trial = TestRing::found("a", 2, SETTINGS, || vec![Arc::new(Largest)]);
    trial.join_on("b", Arc::new(engine.clone()));
    let mut pair = Pair(trial);
    for i in 0..100 {
        pair.put("a", i, b"value");
        pair.put("b", i, b"value");
    }
    pair.pass(3_000, |_| ());
    let (Lossy(memory, losses), (_, key)) = (&engine, Pair::key(7));
    let range = key.clone()..after(&key);
    memory.drop_range(&range.start, &range.end).unwrap();
    losses.set_repairable(true);
    losses.record(LossExtent::of_range(range), "table 1".to_owned());
    let state = |pair: &Pair| pair.0.host("b").report().copies[0].state;

    // The range stays unreadable until the other owner has acknowledged it too.
    pair.pass(5_000, |_| ());
    assert!(losses.pending(Owner::Vnodes).is_empty());
    assert_eq!(state(&pair), ReplicaState::CatchingUp);
    assert_eq!(pair.0.host("b").rebuilding(), 1);

    losses.acknowledge(Owner::Groups, losses.unresolved()[0].id);
    pair.pass(10_000, |_| ());
    assert_eq!(pair.get("b", 7), Some(Bytes::from_static(b"value")));
    assert_eq!(state(&pair), ReplicaState::Serving);
    assert_eq!(pair.totals("b"), pair.totals("a"));
}

/// Otherwise it could resurrect a key whose tombstone was reaped in the meantime.
#[test]
fn data_from_another_handoff_is_dropped_first() {
    for is_same in [true, false] {
        let mut two = Two::new();
        two.fill(1_000, 100);
        two.trial.adopt(two.joined.clone());
        while two.totals("b") == Totals::default() {
            two.arrive_one();
        }
        two.trial.restart("b");
        let listed = two.joined.moves.values_mut().next().expect("one handoff");
        // Either retry the same handoff, or replace it with a newly listed one.
        listed.attempt += 1;
        if !is_same {
            listed.since += 1;
        }
        two.joined.epoch.0 += 1;
        two.trial.adopt(two.joined.clone());
        let mut sent = Traffic::default();
        while !two.is_ready() {
            two.trial.tick();
            while two.arrive_with(|message| sent.note(message)) {}
        }
        assert_eq!(sent.entries == 1_000, !is_same, "{sent:?}");
    }
}

/// A write acknowledged by an owner and a fallback must stay on two nodes, even if the fallback
/// replaces that owner.
#[test]
fn old_replica_is_kept_while_the_new_owner_holds_fallback_hints() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Largest)] };
    let mut trial = TestRing::found("a", 2, SETTINGS, services);
    trial.join("b");
    trial.start("c");
    let mut joined = trial.joined("c");
    let (partition, listed) = joined
        .moves
        .first_key_value()
        .expect("c receives a partition");
    let (partition, from) = (*partition, listed.from.clone());
    joined.moves.retain(|of, _| *of == partition);
    joined.next.retain(|of, _| *of == partition);
    let mut owners = joined.row(partition).iter();
    let away = owners.find(|owner| **owner != from).expect("two owners");
    let (from, away) = (from.to_string(), away.clone());
    let set_liveness = |trial: &TestRing, up| {
        for node in ["a", "b", "c"]
            .iter()
            .filter(|node| **node != away.as_str())
        {
            trial.host(node).set_liveness(&away, up);
        }
    };
    set_liveness(&trial, false);
    let slot = *joined.partitions.slots(partition).start();
    let key = StoreKey::entry(Space::Data, LARGEST.0, slot, 0, b"key");
    for (role, node, hint_for) in [
        (Role::Owner, from.as_str(), Vec::new()),
        (Role::Fallback, "c", vec![away.clone()]),
    ] {
        let key = key.clone();
        let command = Command::Put { key, hint_for };
        let place = (LARGEST, Slot(slot));
        let asked = trial.ask_as(role, node, place, command, Bytes::from_static(b"value"));
        assert_eq!(asked.0, Answer::Stored, "{node}");
    }
    trial.adopt(joined);
    let holders = |trial: &TestRing| {
        let holds = |node: &&str| {
            trial
                .host(node)
                .store()
                .get(&key)
                .expect("the store is readable")
                .is_some()
        };
        ["a", "b", "c"].iter().filter(|node| holds(node)).count()
    };
    let pass_without = |trial: &TestRing| {
        for _ in 0..100 {
            trial.tick();
            while let Some(message) = trial.next() {
                if message.0 != away && message.1 != away {
                    trial.arrive(message);
                }
            }
        }
    };
    pass_without(&trial);
    assert!(trial.complete_ready());
    pass_without(&trial);
    assert_eq!(holders(&trial), 2, "the old owner and c");
    set_liveness(&trial, true);
    trial.pass(5_000);
    assert_eq!(holders(&trial), 2, "both owners");
    let store = trial.host(&from).store();
    assert_eq!(store.get(&key).expect("the store is readable"), None);
}
