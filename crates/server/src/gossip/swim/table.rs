//! The SWIM membership table and its queue of updates to forward.
//!
//! Only a node itself increments its version: when it publishes a new value, and when it refutes a
//! suspicion. Of two entries for a node, the higher version therefore wins, whatever path it took.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::packet::{Key, NodeBoot, Range, State, Update};

/// Maximum number of entries. Each boot of a node has one until it is forgotten.
pub(crate) const MAX_ENTRIES: usize = 20_000;

/// The known state of one boot of a node.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) start: NodeBoot,
    pub(crate) version: u64,
    pub(crate) state: State,
    /// When the entry entered this state.
    pub(crate) since: u64,
    /// The published value.
    pub(crate) value: Bytes,
    /// The lengths of the prefix and suffix shared with the previous version, if this node had that
    /// version.
    kept: Option<(u16, u16)>,
    /// The entry's position in the update queue.
    position: Option<Position>,
}

/// The order of the update queue: fewest transmissions first, then newest first.
type Position = (u32, std::cmp::Reverse<u64>);

/// The source of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// New to the cluster, so it is forwarded.
    Fresh,
    /// New only to this node, so it is not forwarded.
    Known,
}

/// One node's view of the cluster.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) me: Key,
    entries: BTreeMap<Key, Entry>,
    sum: u64,
    news: BTreeMap<Position, Key>,
    sequence: u64,
    /// Incremented by every change to a peer's entry.
    pub(crate) revision: u64,
    /// Set once an entry has been dropped because the table was full.
    pub(crate) is_full: bool,
}

impl Table {
    pub(crate) fn new(start: NodeBoot, now: u64, value: Bytes) -> Table {
        let me = start.key();
        let mut table = Table {
            me,
            entries: BTreeMap::new(),
            sum: 0,
            news: BTreeMap::new(),
            sequence: 0,
            revision: 0,
            is_full: false,
        };
        let entry = Entry {
            start,
            version: 1,
            state: State::Alive,
            since: now,
            value,
            kept: None,
            position: None,
        };
        table.put(me, entry, Origin::Fresh);
        table
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        self.entries.get(&key)
    }

    /// Iterates over all entries except this node's.
    pub(crate) fn others(&self) -> impl Iterator<Item = (Key, &Entry)> {
        let all = self.entries.iter().map(|(key, entry)| (*key, entry));
        all.filter(|(key, _)| *key != self.me)
    }

    /// Publishes `value` under a new version.
    pub(crate) fn publish(&mut self, now: u64, value: Bytes) {
        let mine = &self.entries[&self.me];
        let next = mine.version + 1;
        self.renew(now, next, value);
    }

    fn renew(&mut self, now: u64, version: u64, value: Bytes) {
        let mine = &self.entries[&self.me];
        let entry = Entry {
            start: mine.start.clone(),
            version,
            state: State::Alive,
            since: now,
            kept: (version == mine.version + 1).then(|| kept(&mine.value, &value)),
            value,
            position: None,
        };
        self.put(self.me, entry, Origin::Fresh);
    }

    /// Applies an update. Returns whether it changed a peer's entry.
    pub(crate) fn hear(&mut self, now: u64, news: Update, origin: Origin) -> bool {
        let key = news.key();
        let (version, state) = match news {
            Update::Full(_, version, state, _) | Update::State(_, version, state) => {
                (version, state)
            }
            Update::Change(_, version, ..) => (version, State::Alive),
        };
        if key == self.me {
            let mine = &self.entries[&key];
            if (version, state) > (mine.version, State::Alive) && version < u64::MAX {
                let value = mine.value.clone();
                self.renew(now, version + 1, value);
            }
            return false;
        }
        let current = self.entries.get(&key);
        if current.is_some_and(|current| (version, state) <= (current.version, current.state)) {
            return false;
        }
        let entry = match (news, current) {
            (Update::Full(start, _, _, value), current) => {
                if current.is_none() {
                    // Do not re-add dead nodes, or they would never be forgotten.
                    if state == State::Down {
                        return false;
                    }
                    if self.entries.len() >= MAX_ENTRIES {
                        self.is_full = true;
                        return false;
                    }
                }
                let before =
                    current.filter(|current| current.version.checked_add(1) == Some(version));
                Entry {
                    start,
                    version,
                    state,
                    since: now,
                    kept: before.map(|before| kept(&before.value, &value)),
                    value,
                    position: None,
                }
            }
            (Update::State(..), Some(current)) if current.version == version => Entry {
                start: current.start.clone(),
                state,
                since: now,
                value: current.value.clone(),
                position: None,
                ..*current
            },
            (Update::Change(_, _, front, back, middle), Some(current))
                if current.version.checked_add(1) == Some(version) =>
            {
                let (length, old) = (current.value.len(), &current.value);
                if usize::from(front) + usize::from(back) > length {
                    return false;
                }
                let front_part = &old[..usize::from(front)];
                let back_part = &old[length - usize::from(back)..];
                Entry {
                    start: current.start.clone(),
                    version,
                    state,
                    since: now,
                    value: [front_part, &middle, back_part].concat().into(),
                    kept: Some((front, back)),
                    position: None,
                }
            }
            // The update does not apply to the known version. Anti-entropy will fetch the entry.
            _ => return false,
        };
        self.put(key, entry, origin);
        self.revision += 1;
        true
    }

    /// Records this node's own verdict on `key`.
    pub(crate) fn judge(&mut self, now: u64, key: Key, state: State) {
        if let Some(current) = self.entries.get(&key) {
            let news = Update::State(key, current.version, state);
            self.hear(now, news, Origin::Fresh);
        }
    }

    /// Removes the nodes that were declared dead before the time `before`.
    pub(crate) fn forget(&mut self, before: u64) {
        let is_old = |entry: &Entry| entry.state == State::Down && entry.since < before;
        let old = self.entries.iter().filter(|(_, entry)| is_old(entry));
        for key in old.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove(key);
            self.revision += 1;
        }
    }

    fn put(&mut self, key: Key, mut entry: Entry, origin: Origin) {
        self.remove(key);
        if origin == Origin::Fresh {
            self.sequence += 1;
            let position = (0, std::cmp::Reverse(self.sequence));
            self.news.insert(position, key);
            entry.position = Some(position);
        }
        self.sum = self.sum.wrapping_add(weight(key, &entry));
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: Key) {
        if let Some(entry) = self.entries.remove(&key) {
            self.sum = self.sum.wrapping_sub(weight(key, &entry));
            if let Some(position) = entry.position {
                self.news.remove(&position);
            }
        }
    }

    /// Returns the number of updates that remain to be forwarded.
    pub(crate) fn pending_updates(&self) -> usize {
        self.news.len()
    }

    /// Returns up to `room` bytes of updates, least transmitted first. Each update is returned
    /// `times` times in total.
    pub(crate) fn take_updates(&mut self, mut room: usize, times: u32) -> Vec<Update> {
        let mut chosen = Vec::new();
        let mut positions = Vec::new();
        for (position, key) in &self.news {
            let news = self.entries[key].as_update();
            let is_first = chosen.is_empty();
            match room.checked_sub(news.size()) {
                Some(left) => room = left,
                // An oversized update is sent on its own.
                None if is_first => room = 0,
                None => break,
            }
            chosen.push(news);
            positions.push((*position, *key));
        }
        for (position, key) in positions {
            self.news.remove(&position);
            let next = (position.0 + 1, position.1);
            let entry = self
                .entries
                .get_mut(&key)
                .expect("a queued update must have an entry");
            entry.position = (next.0 < times).then_some(next);
            if entry.position.is_some() {
                self.news.insert(next, key);
            }
        }
        chosen
    }

    /// Returns the checksum of all entries, excluding dead nodes.
    pub(crate) fn sum(&self) -> u64 {
        self.sum
    }

    /// Returns the checksum of the entries in `range`.
    pub(crate) fn sum_of(&self, range: Range) -> u64 {
        let weights = self.entries.range(range.keys());
        let weights = weights.map(|(key, entry)| weight(*key, entry));
        weights.fold(0, u64::wrapping_add)
    }

    /// Iterates over the keys and versions in `range`, excluding dead nodes.
    pub(crate) fn list(&self, range: Range) -> impl Iterator<Item = (Key, u64)> {
        let there = self.entries.range(range.keys());
        let there = there.filter(|(_, entry)| entry.state != State::Down);
        there.map(|(key, entry)| (*key, entry.version))
    }
}

impl Entry {
    /// Returns the smallest update that suffices for peers with the previous state.
    fn as_update(&self) -> Update {
        let key = self.start.key();
        match (self.state, self.kept) {
            (State::Alive, Some((front, back))) => {
                let end = self.value.len() - usize::from(back);
                let middle = self.value.slice(usize::from(front)..end);
                Update::Change(key, self.version, front, back, middle)
            }
            (State::Alive, None) => self.full_update(),
            _ => Update::State(key, self.version, self.state),
        }
    }

    /// Returns the full entry as an update.
    pub(crate) fn full_update(&self) -> Update {
        let start = self.start.clone();
        Update::Full(start, self.version, self.state, self.value.clone())
    }
}

/// Returns the lengths of the common prefix and suffix of `old` and `new`.
fn kept(old: &[u8], new: &[u8]) -> (u16, u16) {
    let max_common = old.len().min(new.len()).min(u16::MAX.into());
    let same =
        |pairs: &mut dyn Iterator<Item = (&u8, &u8)>| pairs.take_while(|(a, b)| a == b).count();
    let front = same(&mut old.iter().zip(new).take(max_common));
    let back = same(
        &mut old
            .iter()
            .rev()
            .zip(new.iter().rev())
            .take(max_common - front),
    );
    (front as u16, back as u16)
}

/// Returns an entry's contribution to the checksums, a hash of its key and version.
fn weight(key: Key, entry: &Entry) -> u64 {
    match entry.state {
        State::Down => 0,
        _ => scramble(key.0 ^ scramble(entry.version)),
    }
}

/// One step of SplitMix64. Every bit of the result depends on every bit of `x`.
pub(crate) fn scramble(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}
