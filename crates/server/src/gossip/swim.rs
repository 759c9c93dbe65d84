//! SWIM with anti-entropy: gossip whose cost per node does not grow with the cluster.
//!
//! In each round a node pings one random peer. A peer that does not reply is suspected, and is
//! declared dead unless it refutes the suspicion in time.
//!
//! ```text
//!         pings unanswered             not refuted in time
//! Alive -------------------> Suspect ----------------------> Down
//!   ^                           |                              |
//!   +---------------------------+------------------------------+
//!             the node itself publishes a higher version
//! ```
//!
//! Updates are piggybacked on pings and acks, a few times each. Every packet also carries a
//! checksum of the sender's table. When two checksums differ, the nodes compare ever smaller key
//! ranges to find the entries that differ. `README.md` in this directory has the reasoning and the
//! measurements.
//!
//! This is a pure state machine: time, randomness and packets are passed in as arguments.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;

mod packet;
#[cfg(test)]
mod simulated;
mod table;

use packet::{Body, Range, Update};
pub(super) use packet::{Key, NodeBoot, Packet, State};
pub(super) use table::MAX_ENTRIES;
use table::{Entry, Origin, Table, scramble};

/// Maximum size of the updates in a packet, unless a single entry is larger. With encryption and
/// headers, the packet needs no segments.
const MAX_UPDATE_BYTES: usize = 1_200;
/// Maximum number of ranges followed up, or of update packets sent, in one reply step.
const MAX_REPLY_PACKETS: usize = 8;
/// Maximum number of entries in a range that is listed rather than subdivided.
const MAX_LISTED_ENTRIES: usize = 48;
/// How many times each node forwards an update. Each transmission reaches one node, so 1 to 2% of
/// the nodes miss the update and get it by anti-entropy.
const TRANSMISSIONS: u32 = 4;
/// Number of unanswered pings before a node is suspected, to tolerate packet loss.
const MAX_PING_ATTEMPTS: u32 = 3;
/// The ack timeout in rounds, and its minimum in milliseconds.
const ACK_TIMEOUT_ROUNDS: u64 = 3;
const MIN_ACK_TIMEOUT_MS: u64 = 250;
/// Number of rounds that a suspect has to refute, plus one for each doubling of the cluster.
const REFUTE_ROUNDS: u64 = 10;
/// Minimum number of rounds between anti-entropy exchanges started by one node.
const COMPARE_ROUNDS: u64 = 5;
/// Maximum number of additional pings per round while updates are pending.
const MAX_EXTRA_PINGS: usize = 3;
/// How long dead nodes are remembered.
const DEAD_RETENTION_MS: u64 = 15 * 60 * 1_000;

/// An input to the state machine.
#[derive(Debug)]
pub(super) enum Event {
    /// The round timer has fired.
    Round,
    /// This node publishes a new value.
    Publish(Bytes),
    /// An address at which there may be a peer should be contacted.
    Greet(SocketAddr),
    /// A packet has arrived from the address.
    Packet(SocketAddr, Packet),
}

/// A packet to send.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) to: SocketAddr,
    pub(super) packet: Packet,
}

/// The SWIM state of one node.
#[derive(Debug)]
pub(super) struct Swim {
    table: Table,
    round_ms: u64,
    /// Whether this node prefers SWIM itself, rather than running it only for its peers.
    pub(super) prefers_swim: bool,
    /// When a peer that prefers SWIM was last heard from.
    pub(super) swim_wanted_at: Option<u64>,
    /// For each peer with an unanswered ping, when it was sent and the number of attempts.
    awaiting_ack: BTreeMap<Key, (u64, u32)>,
    peers: Peers,
    last_round: u64,
    /// No peer is declared dead before this time.
    trusts_until: u64,
    next_comparison: u64,
    random: u64,
}

/// Peer lists cached from one revision of the table.
#[derive(Debug, Default)]
struct Peers {
    revision: u64,
    /// The ping targets: all peers that are not down.
    reachable: Vec<Key>,
    suspects: Vec<Key>,
}

impl Swim {
    /// Creates the state machine. `seed` drives the choice of ping targets.
    pub(super) fn new(now: u64, start: NodeBoot, value: Bytes, round_ms: u64, seed: u64) -> Swim {
        Swim {
            table: Table::new(start, now, value),
            round_ms,
            prefers_swim: false,
            swim_wanted_at: None,
            awaiting_ack: BTreeMap::new(),
            peers: Peers::default(),
            last_round: now,
            trusts_until: now,
            next_comparison: now,
            random: seed,
        }
    }

    /// Iterates over the peers' keys, identities, states, versions and published values.
    pub(super) fn others(&self) -> impl Iterator<Item = (Key, &NodeBoot, State, u64, &Bytes)> {
        let others = self.table.others();
        others.map(|(key, it)| (key, &it.start, it.state, it.version, &it.value))
    }

    /// Returns a counter that changes whenever a peer's entry does.
    pub(super) fn revision(&self) -> u64 {
        self.table.revision
    }

    /// Returns whether a node has been ignored because the table was full.
    pub(super) fn is_full(&self) -> bool {
        self.table.is_full
    }

    /// Handles `event` and appends the packets to send to `sends`.
    pub(super) fn step(&mut self, now: u64, event: Event, sends: &mut Vec<Outgoing>) {
        match event {
            Event::Round => self.round(now, sends),
            Event::Publish(value) => {
                self.table.publish(now, value);
                self.spread(sends);
            }
            Event::Greet(address) => {
                let me = self.table.get(self.table.me).map(Entry::full_update);
                self.send(address, Body::Ping(self.prefers_swim), me, sends);
            }
            Event::Packet(from, packet) => self.hear(now, from, packet, sends),
        }
    }

    fn round(&mut self, now: u64, sends: &mut Vec<Outgoing>) {
        if now.saturating_sub(self.last_round) > self.ack_timeout() {
            // This node was paused, and has not read the packets that arrived meanwhile.
            self.awaiting_ack.clear();
            self.trusts_until = now + self.refute_timeout();
        }
        self.last_round = now;
        self.table.forget(now.saturating_sub(DEAD_RETENTION_MS));
        self.refresh_peers();
        self.judge(now, sends);
        if let Some(key) = self.random_peer() {
            self.awaiting_ack.entry(key).or_insert((now, 1));
            self.ping(key, sends);
        }
        self.spread(sends);
    }

    /// Sends additional pings while updates are pending.
    fn spread(&mut self, sends: &mut Vec<Outgoing>) {
        for _ in 0..self.table.pending_updates().min(MAX_EXTRA_PINGS) {
            if let Some(key) = self.random_peer() {
                self.ping(key, sends);
            }
        }
    }

    fn refresh_peers(&mut self) {
        if self.peers.revision == self.table.revision {
            return;
        }
        self.peers.revision = self.table.revision;
        self.peers.reachable.clear();
        self.peers.suspects.clear();
        for (key, entry) in self.table.others() {
            if entry.state != State::Down {
                self.peers.reachable.push(key);
            }
            if entry.state == State::Suspect {
                self.peers.suspects.push(key);
            }
        }
    }

    /// Retries or suspects unresponsive peers, and declares suspects dead when their time is up.
    fn judge(&mut self, now: u64, sends: &mut Vec<Outgoing>) {
        let ack_timeout = self.ack_timeout();
        let is_late = |since: u64| now.saturating_sub(since) >= ack_timeout;
        let late = self
            .awaiting_ack
            .iter()
            .filter(|(_, (since, _))| is_late(*since));
        for (key, tries) in late
            .map(|(key, (_, tries))| (*key, *tries))
            .collect::<Vec<_>>()
        {
            if tries < MAX_PING_ATTEMPTS {
                self.awaiting_ack.insert(key, (now, tries + 1));
                self.ping(key, sends);
            } else {
                self.awaiting_ack.remove(&key);
                self.table.judge(now, key, State::Suspect);
            }
        }
        if now < self.trusts_until {
            return;
        }
        let time = self.refute_timeout();
        for key in &self.peers.suspects {
            let suspect = self.table.get(*key);
            if suspect.is_some_and(|it| it.state == State::Suspect && it.since + time <= now) {
                self.table.judge(now, *key, State::Down);
            }
        }
    }

    /// Returns the ack timeout in milliseconds.
    fn ack_timeout(&self) -> u64 {
        MIN_ACK_TIMEOUT_MS.max(ACK_TIMEOUT_ROUNDS * self.round_ms)
    }

    /// Returns how long a suspect has to refute. This must be long enough for the suspicion to
    /// reach it and for its refutation to reach all nodes.
    fn refute_timeout(&self) -> u64 {
        let others = self.peers.reachable.len().max(1);
        let rounds = REFUTE_ROUNDS + u64::from(others.ilog2());
        (rounds * self.round_ms).max(MIN_ACK_TIMEOUT_MS)
    }

    fn random_peer(&mut self) -> Option<Key> {
        self.refresh_peers();
        let there = &self.peers.reachable;
        self.random = scramble(self.random);
        let at = self.random.checked_rem(there.len() as u64)?;
        Some(there[at as usize])
    }

    fn hear(&mut self, now: u64, from: SocketAddr, packet: Packet, sends: &mut Vec<Outgoing>) {
        let sender = packet.from;
        if sender == self.table.me {
            return;
        }
        for news in packet.news {
            // Entries from anti-entropy are new only to this node, so they are not forwarded.
            let is_known = packet.body == Body::Update && news.key() != sender;
            let origin = if is_known {
                Origin::Known
            } else {
                Origin::Fresh
            };
            self.table.hear(now, news, origin);
        }
        self.awaiting_ack.remove(&sender);
        // The sender must learn that it is suspected or declared dead, or it cannot refute that.
        let suspicion = self.suspicion(sender);
        match packet.body {
            Body::Ping(prefers_swim) => {
                if prefers_swim {
                    self.swim_wanted_at = Some(now);
                }
                return self.send(from, Body::Ack, suspicion, sends);
            }
            Body::Ack if packet.sum != self.table.sum() && now >= self.next_comparison => {
                self.next_comparison = now + COMPARE_ROUNDS * self.round_ms;
                self.compare(from, Range::ALL, sends);
            }
            Body::Ack | Body::Update => {}
            Body::Sums(range, sums) => self.find(from, range, &sums, sends),
            Body::List(range, list) => self.complete(from, range, &list, sends),
            Body::Want(keys) => self.send_entries(from, &keys, sends),
        }
        if suspicion.is_some() {
            self.send(from, Body::Ping(self.prefers_swim), suspicion, sends);
        }
    }

    /// Returns the state of `key` as an update if the node is suspected or declared dead.
    fn suspicion(&self, key: Key) -> Option<Update> {
        let entry = self.table.get(key)?;
        let is_suspected = entry.state != State::Alive;
        is_suspected.then(|| Update::State(key, entry.version, entry.state))
    }

    fn compare(&mut self, with: SocketAddr, range: Range, sends: &mut Vec<Outgoing>) {
        let sums = range.parts().map(|part| self.table.sum_of(part));
        let sums = sums.collect();
        self.send(with, Body::Sums(range, sums), None, sends);
    }

    /// Descends into the subranges whose checksums differ.
    fn find(&mut self, from: SocketAddr, range: Range, sums: &[u64], sends: &mut Vec<Outgoing>) {
        let parts = range.parts().zip(sums);
        let differs = parts.filter(|(part, theirs)| self.table.sum_of(*part) != **theirs);
        let mut differing: Vec<(Range, u64)> =
            differs.map(|(part, theirs)| (part, *theirs)).collect();
        if differing.is_empty() {
            return;
        }
        self.random = scramble(self.random);
        let first = self.random % differing.len() as u64;
        differing.rotate_left(first as usize);
        for (part, theirs) in differing.into_iter().take(MAX_REPLY_PACKETS) {
            let list: Vec<(Key, u64)> =
                self.table.list(part).take(MAX_LISTED_ENTRIES + 1).collect();
            if theirs == 0 {
                self.complete(from, part, &[], sends);
            } else if list.len() <= MAX_LISTED_ENTRIES {
                self.send(from, Body::List(part, list), None, sends);
            } else {
                self.compare(from, part, sends);
            }
        }
    }

    /// Given a peer's `list` of a range, sends the entries that it lacks and requests those that
    /// this node lacks.
    fn complete(
        &mut self,
        from: SocketAddr,
        range: Range,
        list: &[(Key, u64)],
        sends: &mut Vec<Outgoing>,
    ) {
        let theirs: BTreeMap<Key, u64> = list.iter().copied().collect();
        let mine = |key: &Key| {
            self.table
                .get(*key)
                .map(|entry| (entry.version, entry.state))
        };
        let is_old = |key: &Key, version: u64| mine(key).is_none_or(|(local, _)| local < version);
        let outdated = theirs
            .iter()
            .filter(|(key, version)| is_old(key, **version));
        let outdated: Vec<Key> = outdated
            .map(|(key, _)| *key)
            .take(MAX_LISTED_ENTRIES)
            .collect();
        let lacking = self.table.list(range);
        let lacking =
            lacking.filter(|(key, version)| theirs.get(key).is_none_or(|it| it < version));
        let dead = theirs.iter().filter(|(key, version)| {
            mine(key).is_some_and(|local| local >= (**version, State::Down))
        });
        let outgoing = lacking.map(|(key, _)| key).chain(dead.map(|(key, _)| *key));
        let outgoing: Vec<Key> = outgoing.collect();
        self.send_entries(from, &outgoing, sends);
        if !outdated.is_empty() {
            self.send(from, Body::Want(outdated), None, sends);
        }
    }

    /// Sends the full entries of `keys`, up to the packet limit.
    fn send_entries(&mut self, to: SocketAddr, keys: &[Key], sends: &mut Vec<Outgoing>) {
        let (mut news, mut room, mut packets) = (Vec::new(), MAX_UPDATE_BYTES, 0);
        for entry in keys.iter().filter_map(|key| self.table.get(*key)) {
            let full_update = entry.full_update();
            if full_update.size() > room && !news.is_empty() {
                let packet = self.packet(Body::Update, std::mem::take(&mut news));
                sends.push(Outgoing { to, packet });
                packets += 1;
                room = MAX_UPDATE_BYTES;
                if packets == MAX_REPLY_PACKETS {
                    return;
                }
            }
            room = room.saturating_sub(full_update.size());
            news.push(full_update);
        }
        if !news.is_empty() {
            let packet = self.packet(Body::Update, news);
            sends.push(Outgoing { to, packet });
        }
    }

    fn ping(&mut self, key: Key, sends: &mut Vec<Outgoing>) {
        let address = self.table.get(key).map(|entry| entry.start.address);
        if let Some(address) = address {
            let suspicion = self.suspicion(key);
            self.send(address, Body::Ping(self.prefers_swim), suspicion, sends);
        }
    }

    /// Queues a packet. Pending updates are piggybacked on pings and acks.
    fn send(
        &mut self,
        to: SocketAddr,
        body: Body,
        first: Option<Update>,
        sends: &mut Vec<Outgoing>,
    ) {
        let mut news = Vec::from_iter(first);
        if matches!(body, Body::Ping(_) | Body::Ack) {
            let room = MAX_UPDATE_BYTES.saturating_sub(news.iter().map(Update::size).sum());
            news.extend(self.table.take_updates(room, TRANSMISSIONS));
        }
        let packet = self.packet(body, news);
        sends.push(Outgoing { to, packet });
    }

    fn packet(&self, body: Body, news: Vec<Update>) -> Packet {
        Packet {
            from: self.table.me,
            sum: self.table.sum(),
            body,
            news,
        }
    }
}
