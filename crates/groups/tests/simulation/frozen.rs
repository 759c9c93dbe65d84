//! Snapshots for backups: holds end, and confirmed shards are one point in time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_groups::export::frozen::{self, LEASE_MS, LOST_CODE, MAX_HOLD_MS, Position};
use rkv_groups::machine::MachineCall;
use rkv_groups::machine::backup::{Cursor, Page};
use rkv_groups::{EncodedRequest, Failure, RequestId};
use rkv_ring::slot::SLOTS;

use crate::clients::request;
use crate::counters::MACHINE;
use crate::sessions::execute;
use crate::world::{MS, World};

const UNLIMITED: [u64; 3] = [1 << 40; 3];
/// Longer than the timeout of a request, which never completes if its node crashes.
const GIVE_UP_MS: u64 = 3_100;

fn open(world: &mut World, node: &str, id: u64, holds: bool) -> Position {
    let reply = execute(world, node, frozen::open(id, 0, holds));
    Position::decode(&reply.unwrap()).unwrap()
}

fn is_lost(result: &Result<Bytes, Failure>) -> bool {
    matches!(result, Err(Failure::Refused(text)) if text.starts_with(LOST_CODE))
}

/// Returns the keys and stored values of a shard; `None` if a request fails.
fn read_all(
    position: &Position,
    mut send: impl FnMut(EncodedRequest) -> Option<Bytes>,
) -> Option<BTreeMap<Bytes, Bytes>> {
    let (mut all, mut next) = (BTreeMap::new(), Some(Cursor::at_slot(position.slots.0)));
    while let Some(cursor) = next {
        let page = Page::decode(send(position.page(&cursor))?).unwrap();
        all.extend(page.states);
        next = page.next;
    }
    Some(all)
}

#[test]
fn hold_ends_with_the_confirmation_or_the_close() {
    let (mut world, [_, node, _]) = World::idle(1, UNLIMITED);
    for (id, end) in (1..).zip([Position::confirm, Position::close]) {
        let position = open(&mut world, node, id, true);
        let write = world.submit(node, "incr n");
        assert_eq!(world.reply(write, MAX_HOLD_MS / 4), "pending");
        assert_eq!(world.call(node, "get ready"), "$1 1");
        execute(&mut world, node, end(&position)).unwrap();
        assert_eq!(world.reply(write, MAX_HOLD_MS / 4), format!(":{id}"));
        // A duplicate of a confirmation succeeds although the shard has changed since.
        let confirmed = execute(&mut world, node, position.confirm());
        assert_eq!(is_lost(&confirmed), id == 2, "{confirmed:?}");
    }
}

#[test]
fn hold_and_lease_end_if_the_reader_dies_or_hangs() {
    for dies in [true, false] {
        let (mut world, [leader, reader, _]) = World::idle(2, UNLIMITED);
        let position = open(&mut world, reader, 1, true);
        let write = world.submit(leader, "set ready 2");
        assert_eq!(world.reply(write, MAX_HOLD_MS * 3 / 4), "pending");
        match dies {
            true => world.crash(reader),
            false => assert_eq!(open(&mut world, reader, 1, true), position),
        }
        assert_eq!(world.reply(write, MAX_HOLD_MS / 2), "+OK");
        assert!(is_lost(&execute(&mut world, leader, position.confirm())));
        assert!(matches!(world.groups(leader).snapshots(), (1, 1..)));
        world.run(LEASE_MS * MS);
        assert_eq!(world.groups(leader).snapshots(), (0, 0));
        assert!(is_lost(&execute(&mut world, leader, position.renew())));
    }
}

#[test]
fn snapshot_survives_an_election_a_split_and_a_flush() {
    let (mut world, [leader, follower, _]) = World::idle(3, UNLIMITED);
    let keys = Vec::from_iter((0..20).map(|number| format!("key{number}")));
    let write_all = |world: &mut World, value: &str| {
        for key in &keys {
            let fields = String::from_iter((0..200).map(|field| format!(" {field} {value}")));
            world.call(follower, &format!("hset {key}{fields}"));
            world.call(follower, &format!("set string-{key} {value}"));
        }
    };
    write_all(&mut world, "old");
    let [before, position] = [1, 2].map(|id| open(&mut world, follower, id, false));
    let expected = read_all(&before, |it| execute(&mut world, follower, it).ok()).unwrap();
    assert_eq!(expected.len(), 2 * keys.len() + 1);
    execute(&mut world, follower, before.close()).unwrap();

    world.elect(leader, follower, world.raft(leader).term);
    world.run(3_000 * MS);
    assert_eq!(world.groups(leader).led().count(), 0);
    assert_eq!(world.call(follower, "del key0 key1 string-key0"), ":3");
    world.set(&[("shards", "1..2")]);
    world.split_at(SLOTS / 2);
    world.run(10_000 * MS);
    assert_eq!(world.shards(), (2, 2));
    write_all(&mut world, "new");
    assert_eq!(world.call(follower, "flushdb"), "+OK");
    write_all(&mut world, "newer");
    world.run(5_000 * MS);

    for key in &keys {
        let read = position.read(&request(&["hvals", key]).commands);
        let ask = world.enqueue(follower, read);
        world.flush(follower);
        let expected = format!("*200{}", " $3 old".repeat(200));
        assert_eq!(world.reply(ask, 1_000), expected, "{key}");
    }
    let found = read_all(&position, |it| execute(&mut world, follower, it).ok());
    assert_eq!(found, Some(expected));

    // The flushed data is deleted once the snapshot is closed.
    let stored = world.stored_bytes(leader);
    execute(&mut world, follower, position.close()).unwrap();
    world.run(10_000 * MS);
    assert!(world.stored_bytes(leader) < stored - 100_000);
}

#[test]
fn single_state_is_frozen_at_its_position() {
    let mut world = World::with_machine(4, &["a", "b", "c"], 3, true);
    world.run(3_000 * MS);
    let positions = [1, 2].map(|id| open(&mut world, "a", id, true));
    let read = |world: &mut World, at: usize| {
        execute(world, "a", positions[at].confirm()).unwrap();
        world.run(1_000 * MS);
        read_all(&positions[at], |it| execute(world, "a", it).ok()).unwrap()
    };
    execute(&mut world, "a", positions[1].confirm()).unwrap();
    let (first, done) = (read(&mut world, 0), world.clients.done);
    assert_eq!(read(&mut world, 1), first);
    assert!(world.clients.done > done, "commands continue");
    let later = open(&mut world, "a", 3, false);
    let later = read_all(&later, |it| execute(&mut world, "a", it).ok());
    assert!(first.len() == 1 && later.unwrap() != first);
}

/// A reader, and a writer that creates the keys 0, 1, 2 and so on, each after the previous one.
struct Backup {
    world: World,
    node: &'static str,
    acknowledged: usize,
    /// The write in progress, and when to send it again.
    write: Option<(RequestId, u64)>,
}

impl Backup {
    fn start(&mut self, request: EncodedRequest) -> RequestId {
        self.world.start(self.node);
        let ask = self.world.enqueue(self.node, request);
        self.world.flush(self.node);
        ask
    }

    /// Runs for a millisecond.
    fn step(&mut self) {
        let now = self.world.unix_ms();
        if let Some((ask, deadline)) = self.write {
            match self.world.result(ask) {
                None if now < deadline => return self.world.run(MS),
                result => self.acknowledged += usize::from(matches!(result, Some(Ok(_)))),
            }
        }
        let key = self.acknowledged.to_string();
        let write = match self.world.clients.machine {
            Some(_) => MachineCall::Write(key.clone().into()).of(MACHINE, key.into()),
            None => request(&["set", &key, "x"]),
        };
        self.write = Some((self.start(write.into()), now + GIVE_UP_MS));
        self.world.run(MS);
    }

    fn run(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    fn send(&mut self, request: EncodedRequest) -> Option<Bytes> {
        let ask = self.start(request);
        for _ in 0..GIVE_UP_MS {
            match self.world.result(ask) {
                Some(result) => return result.clone().ok(),
                None => self.step(),
            }
        }
        None
    }

    /// Returns the keys of a confirmed snapshot and its number of shards. Pauses for `pause_ms` after
    /// opening each shard, and calls `disturb` before reading.
    fn take(
        &mut self,
        id: u64,
        pause_ms: u64,
        disturb: fn(&mut World),
    ) -> Option<(BTreeSet<usize>, usize)> {
        let (mut shards, mut slot) = (Vec::new(), 0);
        while slot < SLOTS {
            let shard = Position::decode(&self.send(frozen::open(id, slot, true))?).unwrap();
            if std::mem::replace(&mut slot, shard.slots.1) != shard.slots.0 {
                return None;
            }
            shards.push(shard);
            self.run(pause_ms);
        }
        for shard in &shards {
            self.send(shard.confirm())?;
        }
        disturb(&mut self.world);
        self.run(300);
        let mut keys = BTreeSet::new();
        for shard in &shards {
            let found = read_all(shard, |request| self.send(request))?.into_keys();
            keys.extend(found.filter_map(|key| str::from_utf8(&key).ok()?.parse::<usize>().ok()));
            self.send(shard.close());
        }
        Some((keys, shards.len()))
    }
}

#[test]
fn confirmed_shards_are_one_point_in_time_under_faults() {
    for seed in rkv_testkit::seeds(900, 2) {
        println!("seed {seed}");
        let mut world = match seed % 2 {
            0 => World::new(seed, &["a", "b", "c"], 4),
            _ => World::with_machine(seed, &["a", "b", "c"], 4, false),
        };
        world.run(3_000 * MS);
        world.set(&[("shards", "3..6")]);
        world.pause();
        world.run(30_000 * MS);
        let (node, acknowledged, write) = ("a", 0, None);
        let mut backup = Backup {
            world,
            node,
            acknowledged,
            write,
        };
        for id in 0..12 {
            let is_calm = id % 6 == 0;
            let disturb = match id % 3 {
                _ if is_calm => |_: &mut World| {},
                1 => World::inject_fault,
                _ => World::reshard,
            };
            if is_calm {
                backup.world.recover();
                backup.world.run(20_000 * MS);
            }
            disturb(&mut backup.world);
            backup.run(200);
            let before = backup.acknowledged;
            // A long pause lets the first hold run out before the last shard is opened.
            let pause_ms = if id % 4 == 3 { MAX_HOLD_MS + 200 } else { 20 };
            let Some((keys, shards)) = backup.take(id, pause_ms, disturb) else {
                assert!(!is_calm, "snapshot {id} failed without a fault");
                continue;
            };
            let is_prefix = keys.iter().copied().eq(0..keys.len());
            assert!(is_prefix && keys.len() >= before, "snapshot {id}: {keys:?}");
            assert!(shards > 1 || !is_calm, "the keyspace was not split");
        }
        backup.world.recover();
        backup.world.run(2 * LEASE_MS * MS);
        assert!(backup.send(request(&["ping"]).into()).is_some());
        for node in ["a", "b", "c", "d"] {
            assert_eq!(backup.world.groups(node).snapshots(), (0, 0), "{node}");
        }
    }
}
