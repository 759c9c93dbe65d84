//! Counts and lists the keys of the whole cluster.
//!
//! Each key is counted once, on the first live replica of its partition. The count is approximate
//! while replicas are being handed off or are catching up. A caller always gets a count that
//! started after its call, so a client sees its own writes. Callers that arrive during a count
//! share the next one. After a restart they wait until a replica of each partition has counted its
//! entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command, KeyCount, ReplicaReport, ReplicaState, Report};
use rkv_ring::keyspace::group_number;
use rkv_ring::{DEFAULT_KEYSPACE, NodeName, Partition, Slot};
use rkv_storage::key_encoding::after;
use rkv_storage::{Space, StoreKey};
use rkv_vnode::View;

use crate::coordinate::replica_failure::ReplicaFailure;
use crate::coordinate::{Reply, VnodeCommand};
use crate::error::KvError;
use crate::keyspace::Keyspace;
use crate::node_core::{Done, NodeCore};
use crate::replica::KV;

#[doc(hidden)]
pub use crate::compat::key_count_names::*;

/// Age at which a cached count is refreshed in the background.
const MAX_AGE_MS: u64 = 200;
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Maximum time that a caller waits for restarted replicas to count their entries.
const COUNTING_TIMEOUT_MS: u64 = 10_000;
/// Timeout for one page of keys from a replica.
pub(crate) const PAGE_TIMEOUT_MS: u64 = 2_000;
/// Maximum number of pages per command, which bounds its cost.
const MAX_PAGES: u32 = 4_096;
/// Maximum number of keys that one command returns.
pub const MAX_KEYS: u32 = 100_000;

/// The live key counts of each partition, taken from its first live replica.
#[derive(Debug, Clone, Default)]
pub struct KeyCounts {
    at_ms: u64,
    partitions: Vec<Vec<KeyCount>>,
    /// Whether the counts of a partition are those of a replica that is still counting.
    is_counting: bool,
    /// For each Raft group number, its key count and how many of those keys have a TTL.
    groups: BTreeMap<u64, (u64, u64)>,
    /// For each Raft group whose leader knows it, the mean expiry time of those keys.
    mean_expiry_ms: BTreeMap<u64, u64>,
    /// For each Raft group with a leader, its number of hashes with field TTLs.
    hashes_with_ttls: BTreeMap<u64, u64>,
    activity_of_peers: KeyActivity,
}

/// The totals of what replicas have done with the keys of strong keyspaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyActivity {
    /// Keys that were removed because of `maxmemory`.
    pub evicted: u64,
    /// Keys that were removed because of their TTL.
    pub expired: u64,
    /// Hash fields that were removed because of their TTL.
    pub expired_fields: u64,
    /// Keys that reads have found.
    pub hits: u64,
    /// Keys that reads have not found.
    pub misses: u64,
}

impl KeyActivity {
    /// Combines each total with its counterpart in `other`.
    pub fn combine(self, other: KeyActivity, by: fn(u64, u64) -> u64) -> KeyActivity {
        KeyActivity {
            evicted: by(self.evicted, other.evicted),
            expired: by(self.expired, other.expired),
            expired_fields: by(self.expired_fields, other.expired_fields),
            hits: by(self.hits, other.hits),
            misses: by(self.misses, other.misses),
        }
    }
}

/// The last count, and the callers waiting for the next one.
#[derive(Default)]
pub(crate) struct KeyCountCache {
    known: Option<Arc<KeyCounts>>,
    is_in_progress: bool,
    waiting: Vec<Done<Arc<KeyCounts>>>,
}

impl KeyCounts {
    /// Counts the keys in the members' `reports`, which were collected at `at_ms`.
    pub fn of(view: &View, reports: &BTreeMap<NodeName, Report>, at_ms: u64) -> KeyCounts {
        let of_copy = |node: &NodeName, partition: Partition| {
            let mut copies = reports.get(node)?.copies.iter();
            let copy = copies.find(|c| (c.copy.service, c.copy.partition) == (KV, partition))?;
            let counts = !matches!(copy.state, ReplicaState::Receiving | ReplicaState::Draining);
            counts.then_some(copy)
        };
        let lacks_keys = |copy: &ReplicaReport| {
            copy.counting || copy.state == ReplicaState::CatchingUp && !copy.whole
        };
        let best = |partition| {
            let row = view.ring().row(partition).iter();
            let reported = row.filter_map(|node| of_copy(node, partition));
            reported.min_by_key(|copy| (lacks_keys(copy), copy.state == ReplicaState::CatchingUp))
        };
        let replicas: Vec<_> = view.ring().partitions.partitions().map(best).collect();
        let live = |copy: &Option<&ReplicaReport>| copy.map_or(Vec::new(), by_keyspace);
        let mut groups = BTreeMap::<u64, (u64, u64)>::new();
        let (mut mean_expiry_ms, mut hashes_with_ttls) = (BTreeMap::new(), BTreeMap::new());
        for report in reports.values().flat_map(|report| &report.groups) {
            let mean = report.led.as_ref().and_then(|led| led.mean_expiry_ms);
            mean_expiry_ms.extend(mean.map(|mean| (report.group.number, mean)));
            if report.led.is_some() {
                hashes_with_ttls.insert(report.group.number, report.memory.hashes_with_ttls);
            }
            let (keys, ending) = groups.entry(report.group.number).or_default();
            *keys = report.keys.max(*keys);
            *ending = report.led.as_ref().map_or(*ending, |led| led.ending);
        }
        let mut activity_of_peers = KeyActivity::default();
        let peers = reports.iter().filter(|(node, _)| *node != view.me());
        for report in peers.flat_map(|(_, report)| &report.groups) {
            activity_of_peers.evicted += report.memory.evicted_keys;
            activity_of_peers.expired += report.memory.expired_keys;
            activity_of_peers.expired_fields += report.memory.expired_fields;
            activity_of_peers.hits += report.memory.hits;
            activity_of_peers.misses += report.memory.misses;
        }
        KeyCounts {
            at_ms,
            partitions: replicas.iter().map(live).collect(),
            is_counting: replicas.iter().flatten().any(|copy| lacks_keys(copy)),
            groups,
            mean_expiry_ms,
            hashes_with_ttls,
            activity_of_peers,
        }
    }

    /// Returns whether a replica of every partition has reported all its keys. If not, totals are
    /// too low.
    pub fn is_complete(&self) -> bool {
        !self.is_counting && self.partitions.iter().all(|counts| !counts.is_empty())
    }

    /// Returns the number of live keys in a keyspace, and how many of them have a TTL.
    pub fn total(&self, keyspace: u32) -> (u64, u64) {
        let counts = self.partitions.iter().flatten();
        let counts = counts.filter(|keys| keys.keyspace == keyspace);
        counts.fold((0, 0), |(live, ending), keys| {
            (live + keys.live, ending + keys.ending)
        })
    }

    /// Returns the partition that contains the keyspace's `nth` live key.
    fn find(&self, keyspace: u32, mut nth: u64) -> Option<Partition> {
        for (partition, counts) in (0u16..).zip(&self.partitions) {
            let mut counts = counts.iter().filter(|keys| keys.keyspace == keyspace);
            let live = counts.next().map_or(0, |keys| keys.live);
            if nth < live {
                return Some(Partition(partition));
            }
            nth -= live;
        }
        None
    }
}

/// Returns a replica's key counts by keyspace. The count of `default` is the total minus all
/// others.
fn by_keyspace(copy: &ReplicaReport) -> Vec<KeyCount> {
    let elsewhere = copy.elsewhere.iter();
    let (live, ending) = elsewhere.fold((0, 0), |(live, ending), keys| {
        (live + keys.live, ending + keys.ending)
    });
    let default = KeyCount {
        keyspace: DEFAULT_KEYSPACE,
        live: copy.live.saturating_sub(live),
        ending: copy.ending.saturating_sub(ending),
    };
    let mut all = copy.elsewhere.clone();
    all.insert(0, default);
    all
}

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
    /// Replicas that have already been queried for the current page.
    asked: Vec<NodeName>,
    /// The time until which the search waits for suspected owners.
    until_ms: u64,
    failure: ReplicaFailure,
    done: Done<Result<(u64, Vec<Bytes>), KvError>>,
}

impl NodeCore {
    /// Calls `done` with the number of live keys in `keyspace`. Fails if restarted replicas do not
    /// count them in time.
    pub fn try_size(self: &Arc<Self>, keyspace: &Keyspace, done: Done<Result<u64, KvError>>) {
        let keyspace = keyspace.id;
        self.finished_counts(Box::new(move |key_counts| match key_counts.is_counting {
            true => done(Err(KvError::Counting)),
            false => done(Ok(key_counts.total(keyspace).0)),
        }));
    }

    /// Like [`NodeCore::try_size`], but gives the number counted so far instead of failing.
    pub fn size(self: &Arc<Self>, keyspace: &Keyspace, done: Done<u64>) {
        let keyspace = keyspace.id;
        self.finished_counts(Box::new(move |key_counts| {
            done(key_counts.total(keyspace).0)
        }));
    }

    /// Returns the cached number of live keys, and how many of them have a TTL. Starts a new count
    /// if the cached one is stale.
    pub fn size_known(self: &Arc<Self>, keyspace: &Keyspace) -> (u64, u64) {
        let is_old = |known: &Arc<KeyCounts>| self.now_ms() >= known.at_ms + MAX_AGE_MS;
        if self.cached_counts().as_ref().is_none_or(is_old) && !self.counting().is_in_progress {
            self.update_local_groups();
            self.fresh_counts(Box::new(|_| ()));
        }
        let known = self.cached_counts();
        let key_counts = known.unwrap_or_else(|| Arc::new(self.local_counts()));
        key_counts.total(keyspace.id)
    }

    /// Like [`NodeCore::size_known`], for the strong keyspace `name`.
    pub fn strong_size_known(self: &Arc<Self>, name: &str) -> (u64, u64) {
        // Called only to refresh a stale count.
        self.size_known(self.default_keyspace());
        let (view, key_counts) = (self.view(), self.cached_counts());
        let listed = view.ring().keyspaces.named(name);
        let Some((key_counts, (number, _))) = key_counts.zip(listed) else {
            return (0, 0);
        };
        let groups = group_number(number)..group_number(number + 1);
        let counts = key_counts.groups.range(groups).map(|(_, counts)| counts);
        counts.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    /// Returns the cached mean TTL in milliseconds of the strong keyspace's keys that have one.
    /// `None` if there are none, or if no leader knows it.
    pub fn strong_mean_ttl_ms(&self, name: &str) -> Option<u64> {
        let (view, key_counts) = (self.view(), self.cached_counts()?);
        let (number, _) = view.ring().keyspaces.named(name)?;
        let groups = group_number(number)..group_number(number + 1);
        let (mut keys, mut sum_ms) = (0u128, 0u128);
        for (group, mean_ms) in key_counts.mean_expiry_ms.range(groups) {
            let count = u128::from(key_counts.groups.get(group)?.1);
            (keys, sum_ms) = (keys + count, sum_ms + count * u128::from(*mean_ms));
        }
        let mean_ms = u64::try_from(sum_ms.checked_div(keys)?).ok()?;
        Some(mean_ms.saturating_sub(self.wall_ms()))
    }

    /// Returns the cached number of the strong keyspace's hashes that have field TTLs. `None` if
    /// the keyspace has not been counted.
    pub fn strong_hashes_with_ttls(&self, name: &str) -> Option<u64> {
        let (view, key_counts) = (self.view(), self.cached_counts()?);
        let (number, _) = view.ring().keyspaces.named(name)?;
        let groups = group_number(number)..group_number(number + 1);
        let counts = key_counts.hashes_with_ttls.range(groups);
        Some(counts.map(|(_, count)| count).sum())
    }

    /// Returns the cached totals of the other nodes. Starts a new count if the cached one is stale.
    pub fn activity_of_peers(self: &Arc<Self>) -> KeyActivity {
        self.size_known(self.default_keyspace());
        let key_counts = self.cached_counts();
        key_counts
            .map(|it| it.activity_of_peers)
            .unwrap_or_default()
    }

    /// Updates the cached counts of the Raft groups that have a replica on this node. The cache may
    /// be arbitrarily old, and the current caller does not wait for the other members.
    fn update_local_groups(&self) {
        let cached = self.cached_counts();
        let mut counts = cached.map_or_else(|| self.local_counts(), Arc::unwrap_or_clone);
        for report in self.host().report().groups {
            if report.led.is_some() {
                let hashes = report.memory.hashes_with_ttls;
                counts.hashes_with_ttls.insert(report.group.number, hashes);
            }
            let (keys, ending) = counts.groups.entry(report.group.number).or_default();
            *keys = report.keys;
            *ending = report.led.map_or(*ending, |led| led.ending).min(*keys);
        }
        self.counting().known = Some(Arc::new(counts));
    }

    fn cached_counts(&self) -> Option<Arc<KeyCounts>> {
        self.counting().known.clone()
    }

    /// Counts the local replicas only. The result is complete if this node has a replica of every
    /// partition.
    fn local_counts(&self) -> KeyCounts {
        let own = BTreeMap::from([(self.me().clone(), self.host().report())]);
        KeyCounts::of(&self.view(), &own, self.now_ms())
    }

    /// Like [`NodeCore::fresh_counts`], but waits a while for replicas that are still counting.
    fn finished_counts(self: &Arc<Self>, done: Done<Arc<KeyCounts>>) {
        self.await_counts(self.now_ms() + COUNTING_TIMEOUT_MS, done);
    }

    fn await_counts(self: &Arc<Self>, until_ms: u64, done: Done<Arc<KeyCounts>>) {
        let engine = self.clone();
        self.fresh_counts(Box::new(move |key_counts| {
            match key_counts.is_counting && key_counts.at_ms < until_ms {
                true => engine.later(Box::new(move |engine| engine.await_counts(until_ms, done))),
                false => done(key_counts),
            }
        }));
    }

    fn fresh_counts(self: &Arc<Self>, done: Done<Arc<KeyCounts>>) {
        self.counting().waiting.push(done);
        self.count();
    }

    /// Starts a count for all waiting callers. If one is in progress, the next starts when it
    /// completes.
    fn count(self: &Arc<Self>) {
        let mut counting = self.counting();
        if counting.is_in_progress || counting.waiting.is_empty() {
            return;
        }
        counting.is_in_progress = true;
        let waiting = std::mem::take(&mut counting.waiting);
        drop(counting);
        let engine = self.clone();
        let counted = Box::new(move |reports| {
            let key_counts = Arc::new(KeyCounts::of(&engine.view(), &reports, engine.now_ms()));
            let mut counting = engine.counting();
            counting.known = Some(key_counts.clone());
            counting.is_in_progress = false;
            drop(counting);
            waiting
                .into_iter()
                .for_each(|done| done(key_counts.clone()));
            engine.count();
        });
        self.reports(REPORT_TIMEOUT_MS, counted);
    }

    /// Calls `done` with a random live key, or `None` if there is none. Keys that follow a gap in
    /// hash order are slightly more likely.
    pub fn random_key(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        if let Err(error) = self.check_joined() {
            return done(Err(error));
        }
        let engine = self.clone();
        let keyspace = keyspace.id;
        self.finished_counts(Box::new(move |key_counts| match key_counts.is_counting {
            true => done(Err(KvError::Counting)),
            false => engine.random_key_of(keyspace, &key_counts, done),
        }));
    }

    fn random_key_of(
        self: &Arc<Self>,
        keyspace: u32,
        key_counts: &KeyCounts,
        done: Done<Result<Option<Bytes>, KvError>>,
    ) {
        let draw = self.draw();
        let Some(partition) = draw
            .checked_rem(key_counts.total(keyspace).0)
            .and_then(|n| key_counts.find(keyspace, n))
        else {
            return done(Ok(None));
        };
        let slots = self.view().ring().partitions.slots(partition);
        let count = u64::from(slots.end() - slots.start()) + 1;
        let slot = slots.start() + u16::try_from(self.draw() % count).unwrap_or(0);
        let (start, end) = StoreKey::range(Space::Data, KV.0, slots);
        // Start at a random hash within the slot, before all keys with that hash.
        let mut middle = StoreKey::entry(Space::Data, KV.0, slot, keyspace, b"").to_vec();
        let hash = self.draw().to_be_bytes();
        middle.truncate(
            rkv_storage::key_encoding::HEADER_BYTES - rkv_storage::key_encoding::HASH_BYTES,
        );
        middle.extend_from_slice(&hash[..rkv_storage::key_encoding::HASH_BYTES]);
        let middle = Bytes::from(middle);
        let engine = self.clone();
        let found = move |found: Result<(u64, Vec<Bytes>), KvError>| match found {
            // Empty if all keys have expired or been deleted since the count.
            Ok((_, keys)) => done(Ok(keys.into_iter().next())),
            Err(error) => done(Err(error)),
        };
        engine.search(Search {
            slot: Slot(slot),
            ranges: vec![(start, middle.clone()), (middle, end)],
            keyspace,
            enough: 1,
            named: 1,
            live: 0,
            keys: Vec::new(),
            pages: 0,
            failure: ReplicaFailure::default(),
            asked: Vec::new(),
            until_ms: engine.now_ms() + engine.bounds().request_ms,
            done: Box::new(found),
        });
    }

    /// Calls `done` with the number of live keys in `slot` and the first `most` of them. If `most`
    /// is 0, all keys are counted. Otherwise counting stops once enough have been found.
    pub fn keys_in_slot(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        slot: Slot,
        most: u32,
        done: Done<Result<(u64, Vec<Bytes>), KvError>>,
    ) {
        if let Err(error) = self.check_joined() {
            return done(Err(error));
        }
        let named = most.min(MAX_KEYS);
        let key_range = slot_range(slot, keyspace.id);
        self.search(Search {
            slot,
            ranges: vec![key_range],
            keyspace: keyspace.id,
            enough: if most == 0 {
                u64::MAX
            } else {
                u64::from(named)
            },
            named,
            until_ms: self.now_ms() + self.bounds().request_ms,
            live: 0,
            keys: Vec::new(),
            pages: 0,
            failure: ReplicaFailure::default(),
            asked: Vec::new(),
            done,
        });
    }

    /// Requests the next page from the first live replica that has not been tried yet.
    fn search(self: &Arc<Self>, mut search: Search) {
        let is_over = search.live >= search.enough || search.pages >= MAX_PAGES;
        let Some((from, to)) = search.ranges.last().cloned().filter(|_| !is_over) else {
            return (search.done)(Ok((search.live, search.keys)));
        };
        let view = self.view();
        let preflist = view.preflist(view.ring().partition_of(search.slot)).clone();
        let mut places = preflist.places.iter();
        let place = places.find(|place| place.up && !search.asked.contains(&place.node));
        let Some(place) = place else {
            if self.now_ms() < search.until_ms && self.coordinator().has_suspect(&preflist, None) {
                search.asked.clear();
                return self.later(Box::new(move |engine| engine.search(search)));
            }
            let error = search.failure.into_error("no replica of the slot replied");
            return (search.done)(Err(error));
        };
        search.asked.push(place.node.clone());
        let left = search.named.saturating_sub(search.keys.len() as u32);
        let question = VnodeCommand {
            service: KV,
            slot: search.slot,
            ring: preflist.ring,
            command: Command::Keys {
                from,
                to,
                most: left,
            },
            body: Bytes::new(),
            timeout_ms: PAGE_TIMEOUT_MS,
        };
        let engine = self.clone();
        let on_reply = Box::new(move |reply: Option<Reply>| {
            search.failure.record(reply.as_ref());
            search.take(reply);
            engine.search(search);
        });
        self.coordinator()
            .ask(&place.node, question, self.now(), on_reply);
    }

    /// Returns a pseudo-random number that is good enough for choosing a key.
    fn draw(&self) -> u64 {
        let number = self.coordinator().fresh_id().0;
        xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_be_bytes(), self.wall_ms())
    }
}

impl Search {
    /// Adds a page to the results. After any other reply, the next replica is tried.
    fn take(&mut self, reply: Option<Reply>) {
        let Some(Reply {
            answer: Answer::Keys { live, next },
            body,
            ..
        }) = reply
        else {
            return;
        };
        let Ok(items) = read_items(body) else {
            return;
        };
        self.asked.clear();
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
pub(crate) fn next_in_keyspace(key: &[u8], keyspace: u32) -> Bytes {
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
    let from = [&start[..], &keyspace.to_be_bytes()].concat();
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
    fn size_waits_until_restarted_replicas_have_counted() {
        use rkv_quorum::{clock::Timestamp, object::Object};

        use crate::test_node;

        let (store, mut batch) = (test_node::memory_store(), rkv_storage::Batch::default());
        drop(test_node::engine_with_store(
            &test_node::ring(),
            store.clone(),
        ));
        let (time, boot, seq) = (1, 1, 0);
        let object = Object::value(Timestamp { time, boot, seq }, Bytes::from("v"));
        for name in 0..2_000_u16 {
            let key = StoreKey::entry(Space::Data, KV.0, 0, 0, &name.to_be_bytes());
            batch.put(key, object.encode().into());
        }
        store.apply(&batch).unwrap();
        let engine = test_node::engine_with_store(&test_node::ring(), store);
        let (sender, receiver) = std::sync::mpsc::channel();
        let done = move |size: Result<u64, KvError>| sender.send(size.unwrap()).unwrap();
        engine.try_size(engine.default_keyspace(), Box::new(done));
        assert!(receiver.try_recv().is_err() && !engine.local_counts().is_complete());
        (0..10).for_each(|_| engine.tick());
        assert_eq!(receiver.try_recv(), Ok(2_000));

        // A replica that is being rebuilt has counted only the keys that it has left.
        assert!(engine.local_counts().is_complete());
        let mut report = engine.host().report();
        for replica in &mut report.copies {
            (replica.state, replica.whole) = (ReplicaState::CatchingUp, false);
        }
        let reports = BTreeMap::from([(engine.me().clone(), report)]);
        assert!(!KeyCounts::of(&engine.view(), &reports, 0).is_complete());
    }

    #[test]
    fn partition_is_chosen_in_proportion_to_its_keys() {
        let of = |keyspace, live| KeyCount {
            keyspace,
            live,
            ending: 0,
        };
        let key_counts = KeyCounts {
            at_ms: 0,
            is_counting: false,
            groups: BTreeMap::new(),
            mean_expiry_ms: BTreeMap::new(),
            hashes_with_ttls: BTreeMap::new(),
            activity_of_peers: KeyActivity::default(),
            partitions: [0, 2, 0, 1].map(|live| vec![of(0, live), of(3, 5)]).into(),
        };
        let found: Vec<_> = (0..4)
            .map(|nth| key_counts.find(0, nth).map(|p| p.0))
            .collect();
        assert_eq!(found, [Some(1), Some(1), Some(3), None]);
        assert_eq!((key_counts.total(0).0, key_counts.total(3).0), (3, 20));
        assert_eq!(
            (key_counts.find(3, 5), key_counts.total(9).0),
            (Some(Partition(1)), 0)
        );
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
