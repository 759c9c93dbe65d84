//! Decides when the clients of one node must drop cached keys (`CLIENT TRACKING`).
//!
//! **Invariant:** if a client has read a key, and a write to that key has committed since, the
//! client receives an invalidation after the reply to that read, within [`LEASE_MS`].
//!
//! ```text
//! client           Tracker on its node                    leader
//!   |--- GET k --->| register k --------- GET k ----------->|
//!   |              |------------ poll after index 7 ------->| waits
//!   |              |<----------- index 8 changed k ---------| applies SET k
//!   |<- invalidate-| unregister k
//! ```
//!
//! A key is registered before its read is sent, so every change that the read misses finds it in
//! the table. The node polls each shard for changes (`feed`). Whenever it cannot prove that it has
//! seen all of them, it tells its clients to drop everything: after a gap, a new leader, a split or
//! a merge, and when no poll has been answered for [`LEASE_MS`].
//!
//! - `feed`: the polls to one shard.
//! - `table`: the readers of each key.
//! - `queue`: orders a client's invalidations with its replies.

mod feed;
mod queue;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::SLOTS;

pub use crate::request::ClientId;
use crate::request::EncodedRequest;
use crate::request::invalidations::{Change, Page};
use feed::Feed;
pub use feed::{LEASE_MS, PollId};
pub use queue::{Invalidation, InvalidationQueue};
use table::{Reader, Table};

/// The default of `tracking-table-max-keys`.
pub const DEFAULT_MAX_KEYS: usize = 1_000_000;
/// Maximum size of all tables, whatever the limit on their keys.
const MAX_TABLE_BYTES: usize = 256 << 20;
/// Number of keys that one call evicts, beyond as many as it has added.
const EVICTIONS_PER_STEP: usize = 1_000;
/// Maximum number of changed keys that are remembered for a client while its script runs.
const MAX_MISSED_KEYS: usize = 10_000;
/// How long [`Tracker::start`] waits for the first replies of the leaders.
const START_TIMEOUT_MS: u64 = 5_000;

/// Identifies a wait, which [`Effect::Resume`] ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitId(u64);

/// An output of the [`Tracker`]. Invalidations must be queued in order, before any later
/// [`Effect::Resume`] takes effect.
#[derive(Debug)]
pub enum Effect {
    /// Send this request to the keyspace of the poll, and pass the result to [`Tracker::polled`].
    Poll(PollId, EncodedRequest),
    /// Add this to the client's [`InvalidationQueue`].
    Invalidate(ClientId, Invalidation),
    /// The wait is over.
    Resume(WaitId),
}

/// The sizes that INFO reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TrackingStats {
    /// Clients with tracking enabled.
    pub clients: usize,
    /// Keys in the table.
    pub keys: usize,
    /// Pairs of a key and a client in the table.
    pub items: usize,
    /// Distinct prefixes of broadcast clients.
    pub prefixes: usize,
}

/// The tracking state of one node.
///
/// A parameter named `reply` is the position of a request on its connection, counted from 1.
#[derive(Debug)]
pub struct Tracker {
    clients: BTreeMap<ClientId, Client>,
    keyspaces: BTreeMap<Arc<str>, Keyspace>,
    /// The broadcast clients of each prefix.
    prefixes: BTreeMap<Bytes, BTreeSet<ClientId>>,
    /// The clients whose scripts are in flight.
    scripts: BTreeMap<ClientId, Scripts>,
    /// The waits of [`Tracker::start`], with their deadlines.
    starting: Vec<(WaitId, ClientId, u64)>,
    /// The waits of [`Tracker::sync`], with the number of feeds that each still needs.
    syncing: BTreeMap<WaitId, usize>,
    /// The last number given to a poll or a wait.
    last_number: u64,
    max_keys: usize,
}

#[derive(Debug, Default)]
struct Client {
    prefixes: Vec<Bytes>,
    skips_own_writes: bool,
    /// Whether [`Tracker::start`] has completed.
    has_started: bool,
    /// The replies to its last tracked read and to its last write.
    last_read: u64,
    last_write: u64,
}

#[derive(Debug, Default)]
struct Keyspace {
    /// Its clients, and whether each may have cached one of its keys.
    clients: BTreeMap<ClientId, bool>,
    /// By first slot. Together they cover all slots.
    feeds: BTreeMap<u16, Feed>,
    table: Table,
}

/// The keys that a script reads are known only from its reply, so the changes until then are kept.
#[derive(Debug, Default)]
struct Scripts {
    in_flight: usize,
    missed: BTreeSet<Bytes>,
    has_overflowed: bool,
}

impl Client {
    /// Returns whether it may cache keys that it has not read through this connection.
    fn is_listening(&self) -> bool {
        self.has_started && !self.prefixes.is_empty()
    }

    /// Returns the reply that an invalidation must follow: a client's own write is answered first.
    fn not_before(&self, id: ClientId, origin: u64) -> u64 {
        if id.0 == origin { self.last_write } else { 0 }
    }

    /// Returns an invalidation that is sent at once, and again after any read in flight.
    fn invalidate(&self, id: ClientId, origin: u64, keys: Option<Vec<Bytes>>) -> Effect {
        let invalidation = Invalidation {
            keys,
            not_before: self.not_before(id, origin),
            repeat_after: self.last_read,
        };
        Effect::Invalidate(id, invalidation)
    }
}

impl Default for Tracker {
    fn default() -> Tracker {
        Tracker {
            clients: BTreeMap::new(),
            keyspaces: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            scripts: BTreeMap::new(),
            starting: Vec::new(),
            syncing: BTreeMap::new(),
            last_number: 0,
            max_keys: DEFAULT_MAX_KEYS,
        }
    }
}

impl Tracker {
    /// Enables tracking for a client, or changes its options. A client with prefixes is told of all
    /// changes that match one; `prefixes` are added to its earlier ones.
    pub fn enable(&mut self, id: ClientId, prefixes: &[Bytes], skips_own_writes: bool) {
        let client = self.clients.entry(id).or_default();
        client.skips_own_writes = skips_own_writes;
        for prefix in prefixes {
            if self.prefixes.entry(prefix.clone()).or_default().insert(id) {
                client.prefixes.push(prefix.clone());
            }
        }
    }

    /// Removes a client. Its entries in the table are dropped when their keys are next used.
    pub fn disable(&mut self, id: ClientId, effects: &mut Vec<Effect>) {
        let prefixes = self.clients.remove(&id).map(|client| client.prefixes);
        for prefix in prefixes.unwrap_or_default() {
            let is_last = |clients: &mut BTreeSet<_>| clients.remove(&id) && clients.is_empty();
            if self.prefixes.get_mut(&prefix).is_some_and(is_last) {
                self.prefixes.remove(&prefix);
            }
        }
        self.scripts.remove(&id);
        let mut waits = Vec::new();
        self.keyspaces.retain(|_, keyspace| {
            keyspace.clients.remove(&id);
            if keyspace.clients.is_empty() {
                waits.extend(keyspace.feeds.values_mut().flat_map(Feed::take_waits));
            }
            !keyspace.clients.is_empty()
        });
        self.resume(waits, effects);
    }

    /// Starts following the changes of a keyspace for a client.
    pub fn follow(&mut self, now: u64, id: ClientId, name: &Arc<str>, effects: &mut Vec<Effect>) {
        let Some(client) = self.clients.get(&id) else {
            return;
        };
        let keyspace = self.keyspaces.entry(name.clone()).or_default();
        if keyspace.clients.contains_key(&id) {
            return;
        }
        keyspace.clients.insert(id, client.is_listening());
        if keyspace.feeds.is_empty() {
            keyspace.feeds.insert(0, Feed::new(now, (0, SLOTS), None));
            self.send_polls(now, name, effects);
        } else if client.is_listening() {
            // It has missed the changes so far.
            effects.push(client.invalidate(id, 0, None));
        }
    }

    /// Waits until the client's keyspaces are being followed, so that its first reads are not
    /// invalidated needlessly. The client may be told that tracking is on once the wait is over.
    pub fn start(&mut self, now: u64, id: ClientId, effects: &mut Vec<Effect>) -> WaitId {
        let wait = self.next_wait();
        self.starting.push((wait, id, now + START_TIMEOUT_MS));
        self.finish_starts(now, effects);
        wait
    }

    fn finish_starts(&mut self, now: u64, effects: &mut Vec<Effect>) {
        for (wait, id, deadline) in std::mem::take(&mut self.starting) {
            let is_ready = |it: &Keyspace| {
                !it.clients.contains_key(&id) || it.feeds.values().all(Feed::is_established)
            };
            if now < deadline && !self.keyspaces.values().all(is_ready) {
                self.starting.push((wait, id, deadline));
                continue;
            }
            if let Some(client) = self.clients.get_mut(&id) {
                client.has_started = true;
                let keyspaces = self.keyspaces.values_mut();
                for may_cache in keyspaces.filter_map(|it| it.clients.get_mut(&id)) {
                    *may_cache |= client.is_listening();
                }
            }
            effects.push(Effect::Resume(wait));
        }
    }

    /// Registers the keys of a read. Call this before the read is sent.
    pub fn read<'a>(
        &mut self,
        now: u64,
        (id, reply): (ClientId, u64),
        name: &Arc<str>,
        keys: impl IntoIterator<Item = &'a Bytes>,
        effects: &mut Vec<Effect>,
    ) {
        self.follow(now, id, name, effects);
        let Some(keyspace) = self.keyspaces.get_mut(name) else {
            return;
        };
        let (Some(client), Some(may_cache)) =
            (self.clients.get_mut(&id), keyspace.clients.get_mut(&id))
        else {
            return;
        };
        (client.last_read, *may_cache) = (client.last_read.max(reply), true);
        if !client.prefixes.is_empty() {
            return;
        }
        let mut added = 0;
        for key in keys {
            let is_enabled = |id| keyspace.clients.contains_key(&id);
            keyspace.table.insert(key, id, reply, is_enabled);
            added += 1;
        }
        self.evict(added, effects);
    }

    /// Records that a write of the client is about to be sent, with the client as its origin.
    pub fn write(&mut self, (id, reply): (ClientId, u64)) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.last_write = reply;
        }
    }

    /// Records that a script is about to be sent. [`Tracker::end_script`] must follow.
    pub fn begin_script(
        &mut self,
        now: u64,
        (id, reply): (ClientId, u64),
        name: &Arc<str>,
        effects: &mut Vec<Effect>,
    ) {
        self.read(now, (id, reply), name, [], effects);
        let client = self.clients.get(&id);
        if client.is_some_and(|it| it.prefixes.is_empty()) {
            self.scripts.entry(id).or_default().in_flight += 1;
        }
    }

    /// Registers the keys that a script has read; `None` if they are unknown. Call this before its
    /// reply is sent.
    pub fn end_script(
        &mut self,
        now: u64,
        (id, reply): (ClientId, u64),
        name: &Arc<str>,
        keys: Option<BTreeSet<Bytes>>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(scripts) = self.scripts.get_mut(&id) else {
            return;
        };
        let invalidate = |keys| Effect::Invalidate(id, Invalidation::after(reply, keys));
        let mut current = Vec::new();
        match keys.filter(|keys| keys.is_empty() || !scripts.has_overflowed) {
            None => effects.push(invalidate(None)),
            Some(keys) => {
                for key in keys {
                    match scripts.missed.get(&key) {
                        Some(key) => effects.push(invalidate(Some(vec![key.clone()]))),
                        None => current.push(key),
                    }
                }
            }
        }
        scripts.in_flight -= 1;
        if scripts.in_flight == 0 {
            self.scripts.remove(&id);
        }
        self.read(now, (id, reply), name, &current, effects);
    }

    /// Waits until the invalidations for all writes that were acknowledged so far have been issued.
    /// Covers the shards of `slots`, or all shards if it is empty. `None` if there is no need to
    /// wait.
    pub fn sync(
        &mut self,
        now: u64,
        name: &Arc<str>,
        slots: &[u16],
        effects: &mut Vec<Effect>,
    ) -> Option<WaitId> {
        let wait = self.next_wait();
        let feeds = self.keyspaces.get_mut(name)?.feeds.values_mut();
        let (mut count, mut is_blind) = (0, false);
        for feed in feeds.filter(|it| slots.is_empty() || slots.iter().any(|slot| it.has(*slot))) {
            match feed.add_wait(wait) {
                true => count += 1,
                false => is_blind = true,
            }
        }
        if is_blind {
            self.flush(name, None, effects);
        }
        self.send_polls(now, name, effects);
        (count > 0).then(|| {
            self.syncing.insert(wait, count);
            wait
        })
    }

    /// Handles the result of an [`Effect::Poll`]; `None` if the request has failed.
    pub fn polled(
        &mut self,
        now: u64,
        poll: &PollId,
        result: Option<Bytes>,
        effects: &mut Vec<Effect>,
    ) {
        let name = &poll.keyspace;
        let keyspace = self.keyspaces.get_mut(name);
        let feed = keyspace.and_then(|it| it.feeds.get_mut(&poll.first_slot));
        let Some(feed) = feed else {
            return;
        };
        let Some(mut waits) = feed.complete(poll) else {
            return;
        };
        match result.and_then(Page::decode) {
            Some(page) => match feed.advance(poll, &page) {
                Some(seen) => {
                    for change in page.changes.into_iter().filter(|it| it.index > seen) {
                        self.apply(name, change, effects);
                    }
                }
                None => {
                    waits.extend(self.replace_feeds(now, name, &page));
                    self.flush(name, None, effects);
                }
            },
            None => {
                feed.back_off(now);
                if !waits.is_empty() {
                    waits.extend(feed.restart(now));
                    self.flush(name, None, effects);
                }
            }
        }
        self.resume(waits, effects);
        self.finish_starts(now, effects);
        self.send_polls(now, name, effects);
    }

    /// Continues the page's slots from its end, in place of the feeds that overlap them. Returns
    /// the waits of those feeds.
    fn replace_feeds(&mut self, now: u64, name: &str, page: &Page) -> Vec<WaitId> {
        let Some(Keyspace { feeds, .. }) = self.keyspaces.get_mut(name) else {
            return Vec::new();
        };
        let (first, end) = page.slots;
        let (mut waits, mut covered) = (Vec::new(), page.slots);
        feeds.retain(|_, feed| {
            let overlaps = feed.slots.0 < end && first < feed.slots.1;
            if overlaps {
                waits.extend(feed.take_waits());
                covered = (covered.0.min(feed.slots.0), covered.1.max(feed.slots.1));
            }
            !overlaps
        });
        feeds.insert(first, Feed::new(now, page.slots, Some(page.to)));
        for rest in [(covered.0, first), (end, covered.1)] {
            if rest.0 < rest.1 {
                feeds.insert(rest.0, Feed::new(now, rest, None));
            }
        }
        waits
    }

    /// Handles timeouts. Call this about ten times per second while there are clients.
    pub fn tick(&mut self, now: u64, effects: &mut Vec<Effect>) {
        for name in Vec::from_iter(self.keyspaces.keys().cloned()) {
            let keyspace = self.keyspaces.get_mut(&name).into_iter();
            let feeds = keyspace.flat_map(|it| it.feeds.values_mut());
            let expired = feeds.filter(|feed| feed.has_expired(now));
            let waits = Vec::from_iter(expired.map(|feed| feed.restart(now)));
            if !waits.is_empty() {
                self.flush(&name, None, effects);
            }
            self.resume(waits.concat(), effects);
            self.send_polls(now, &name, effects);
        }
        self.finish_starts(now, effects);
        self.evict(EVICTIONS_PER_STEP, effects);
    }

    /// Returns `tracking-table-max-keys`.
    pub fn max_keys(&self) -> usize {
        self.max_keys
    }

    /// Sets `tracking-table-max-keys`; 0 limits only the size in bytes.
    pub fn set_max_keys(&mut self, max_keys: usize, effects: &mut Vec<Effect>) {
        self.max_keys = max_keys;
        self.evict(0, effects);
    }

    /// Returns the current sizes.
    pub fn stats(&self) -> TrackingStats {
        let tables = || self.keyspaces.values().map(|it| &it.table);
        TrackingStats {
            clients: self.clients.len(),
            keys: tables().map(Table::keys).sum(),
            items: tables().map(Table::items).sum(),
            prefixes: self.prefixes.len(),
        }
    }

    fn next_wait(&mut self) -> WaitId {
        self.last_number += 1;
        WaitId(self.last_number)
    }

    /// Records that one feed has done its part for each of `waits`.
    fn resume(&mut self, waits: Vec<WaitId>, effects: &mut Vec<Effect>) {
        for wait in waits {
            match self.syncing.get_mut(&wait) {
                Some(feeds @ 2..) => *feeds -= 1,
                _ => effects.extend(self.syncing.remove(&wait).map(|_| Effect::Resume(wait))),
            }
        }
    }

    fn send_polls(&mut self, now: u64, name: &Arc<str>, effects: &mut Vec<Effect>) {
        let keyspace = self.keyspaces.get_mut(name).into_iter();
        for feed in keyspace.flat_map(|it| it.feeds.values_mut()) {
            feed.send_polls(now, name, &mut self.last_number, effects);
        }
    }

    /// Tells the clients of a keyspace to drop their caches. `origin` is that of a FLUSHDB, of
    /// which all clients are told. Without one, only clients that may have cached a key are told.
    fn flush(&mut self, name: &str, origin: Option<u64>, effects: &mut Vec<Effect>) {
        let Some(keyspace) = self.keyspaces.get_mut(name) else {
            return;
        };
        keyspace.table = Table::default();
        for (id, may_cache) in &mut keyspace.clients {
            let client = self.clients.get(id);
            if let Some(client) =
                client.filter(|it| *may_cache || it.has_started && origin.is_some())
            {
                effects.push(client.invalidate(*id, origin.unwrap_or(0), None));
                *may_cache = client.is_listening();
            }
        }
    }

    /// Issues the invalidations for one log entry.
    fn apply(&mut self, name: &str, change: Change, effects: &mut Vec<Effect>) {
        let Change { origin, keys, .. } = change;
        let Some(keys) = keys else {
            return self.flush(name, Some(origin), effects);
        };
        let Some(keyspace) = self.keyspaces.get_mut(name) else {
            return;
        };
        // Copies, so that queued invalidations do not retain the page.
        let detached = |key: &Bytes| Bytes::copy_from_slice(key);
        let keys = BTreeSet::from_iter(keys);
        let clients = &self.clients;
        let is_skipped = |it: &ClientId| clients.get(it).is_some_and(|it| it.skips_own_writes);
        let skipped = Some(ClientId(origin)).filter(is_skipped);
        for key in &keys {
            // A skipped client stays registered, because it may cache the value that it wrote.
            for reader in keyspace.table.remove(key, skipped) {
                if let Some(client) = clients.get(&reader.client) {
                    let not_before = client.not_before(reader.client, origin);
                    effects.push(reader.invalidate(detached(key), not_before));
                }
            }
        }
        let is_told = |id: &ClientId| Some(*id) != skipped && keyspace.clients.contains_key(id);
        for (prefix, ids) in &self.prefixes {
            let matching = keys.range::<Bytes, _>(prefix..);
            let matching = Vec::from_iter(
                matching
                    .take_while(|it| it.starts_with(prefix))
                    .map(detached),
            );
            for id in ids.iter().filter(|id| !matching.is_empty() && is_told(id)) {
                let client = clients.get(id).filter(|it| it.has_started);
                effects.extend(client.map(|it| it.invalidate(*id, origin, Some(matching.clone()))));
            }
        }
        for (_, scripts) in self.scripts.iter_mut().filter(|(id, _)| is_told(id)) {
            scripts.has_overflowed |= scripts.missed.len() + keys.len() > MAX_MISSED_KEYS;
            if !scripts.has_overflowed {
                scripts.missed.extend(keys.iter().map(detached));
            }
        }
    }

    /// Invalidates keys while the tables exceed their limits.
    fn evict(&mut self, added: usize, effects: &mut Vec<Effect>) {
        for _ in 0..added + EVICTIONS_PER_STEP {
            let tables = || self.keyspaces.values().map(|it| &it.table);
            let keys: usize = tables().map(Table::keys).sum();
            let bytes: usize = tables().map(Table::bytes).sum();
            if (self.max_keys == 0 || keys <= self.max_keys) && bytes <= MAX_TABLE_BYTES {
                return;
            }
            let tables = self.keyspaces.values_mut().map(|it| &mut it.table);
            let largest = tables.max_by_key(|table| table.bytes());
            let Some((key, readers)) = largest.and_then(Table::evict) else {
                return;
            };
            let is_enabled = |it: &Reader| self.clients.contains_key(&it.client);
            let readers = readers.into_iter().filter(is_enabled);
            effects.extend(readers.map(|it| it.invalidate(key.clone(), 0)));
        }
    }
}
