//! Sorted entries whose keys begin alike, in compact pieces.
//!
//! What they have in common says [`StoreKey::common_bytes`](crate::StoreKey::common_bytes): so the few bytes that each has at hand are
//! those that differ, also among the million fields of one hash. A run that has become long is made two, or each new piece would move
//! all behind it.
//!
//! In pieces of [`PIECE_ENTRIES`], each one stretch of memory. A full piece gives to a neighbour that has room before it is
//! made two, so that pieces are some four fifths full when keys come in any order, where a tree's nodes are two thirds. What
//! comes in order or against it, as a copy that is handed over or what is pushed to a list, fills its pieces. All but a run's first few entries lie in pieces of one
//! size: of several, the allocator would keep room for each.

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use super::entry::{Entry, Sought, Stem};
use crate::prefetch;

/// Entries of a piece at most: just under 512 bytes, which allocators have a size for.
const PIECE_ENTRIES: usize = 21;
/// Entries that a run has room for at first; twice as many then, and then a piece's.
const FIRST_ENTRIES: usize = 5;
/// Pieces of a run at most.
const MOST_PIECES: usize = 256;
/// So many pieces are read around the place where a key is expected.
const WINDOW: usize = 12;

/// Entries whose keys begin alike, with neither another such key between them. There is at least one.
pub(super) struct Run {
    /// The first 8 bytes of all keys.
    prefix: u64,
    /// What else they have in common behind that.
    stem: Stem,
    /// The head of the first: a run that is passed over is not looked into.
    least: u64,
    /// In order; none is empty. The first is at hand: a small store has no more.
    pieces: SmallVec<[Piece; 1]>,
}

/// Some neighbouring entries.
struct Piece {
    /// The head of the first: a piece that is passed over is not looked into.
    least: u64,
    /// In order.
    entries: Vec<Entry>,
}

/// The piece of a key that is needed soon.
pub(super) struct Near<'a> {
    entries: &'a [Entry],
    head: u64,
}

impl Near<'_> {
    pub(super) fn prefetch_piece(&self) {
        prefetch::fetch_all(self.entries);
    }

    /// Reads the piece, and prefetches the entries that the key is compared with.
    pub(super) fn prefetch_entry(&self) {
        let like = self
            .entries
            .iter()
            .filter(|entry| entry.head() == self.head);
        like.for_each(Entry::expect);
    }
}

/// A piece, and a place in it.
type Place = (usize, usize);

impl Run {
    /// One entry.
    pub(super) fn of(key: &Sought<'_>, value: &[u8]) -> Run {
        let mut entries = Vec::with_capacity(FIRST_ENTRIES);
        entries.push(Entry::new(key, value));
        let least = key.head;
        Run {
            prefix: key.prefix,
            stem: key.stem,
            least,
            pieces: smallvec![Piece { least, entries }],
        }
    }

    /// Whether the key begins as those of this run.
    pub(super) fn is_of(&self, key: &Sought<'_>) -> bool {
        self.prefix == key.prefix && self.stem == key.stem
    }

    /// Whether its first key is at or before this one.
    #[inline]
    pub(super) fn begins_by(&self, key: &Sought<'_>) -> bool {
        let order = |key: &Sought<'_>| {
            let order = self.stem.cmp(&key.stem).then(self.least.cmp(&key.head));
            order.then_with(|| self.pieces[0].entries[0].order(key))
        };
        let prefixes = self.prefix.cmp(&key.prefix);
        let order = prefixes.then_with(|| match self.stem.len() == key.stem.len() {
            true => order(key),
            false => order(&Sought::behind(key.whole, self.stem.len())),
        });
        order.is_le()
    }

    /// How what its keys have in common lies to the beginning of this one.
    fn order(&self, key: &Sought<'_>) -> Ordering {
        let prefixes = self.prefix.cmp(&key.prefix);
        prefixes.then_with(|| self.stem.cmp(&key.stem))
    }

    /// The upper half, if it has become long.
    pub(super) fn split_if_long(&mut self) -> Option<Run> {
        if self.pieces.len() <= MOST_PIECES {
            return None;
        }
        let pieces: SmallVec<[Piece; 1]> = self.pieces.drain(MOST_PIECES / 2..).collect();
        Some(Run {
            prefix: self.prefix,
            stem: self.stem,
            least: pieces[0].least,
            pieces,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Where the key is, or else would be. Numbers are compared as long as they tell: almost always to the end.
    fn find(&self, key: &Sought<'_>) -> Result<Place, Place> {
        let at = self.piece_of(key);
        let entries = self.pieces.get(at).map_or(&[][..], |piece| &piece.entries);
        let is_less = |entry: &&Entry| entry.head() < key.head;
        // All are read, without a branch: their cache misses overlap.
        let less = entries.iter().filter(is_less).count();
        let is_like = |entry: &&Entry| entry.head() == key.head;
        let like = entries[less..].iter().take_while(is_like).count();
        let found = entries[less..less + like].binary_search_by(|entry| entry.order(key));
        match found {
            Ok(place) => Ok((at, less + place)),
            Err(place) => Err((at, less + place)),
        }
    }

    /// The last piece that begins at or before the key; the first, if none does.
    fn piece_of(&self, key: &Sought<'_>) -> usize {
        let at = self.pieces_upto(key.head).saturating_sub(1);
        if at == 0 || self.pieces[at].least < key.head {
            return at;
        }
        let begins_by = |piece: &Piece| match piece.least.cmp(&key.head) {
            Ordering::Less => true,
            Ordering::Equal => piece.entries[0].order(key) != Ordering::Greater,
            Ordering::Greater => false,
        };
        self.pieces.partition_point(begins_by).saturating_sub(1)
    }

    /// How many pieces begin at or before this head.
    ///
    /// Each step of a binary search waits for memory before the next can ask. Hashes, positions and most scores are spread evenly, so
    /// the place is interpolated first, and the pieces around it are read at once.
    #[inline]
    fn pieces_upto(&self, head: u64) -> usize {
        let pieces = &self.pieces[..];
        let begins_by = |piece: &Piece| piece.least <= head;
        if let Some(last) = pieces.last().filter(|_| pieces.len() > WINDOW) {
            let share = head.saturating_sub(self.least) as f64 / (last.least - self.least) as f64;
            let guess = (share * pieces.len() as f64) as usize;
            let first = guess.saturating_sub(WINDOW / 2).min(pieces.len() - WINDOW);
            let window = pieces[first..first + WINDOW].iter();
            let within = window.filter(|piece| begins_by(piece)).count();
            if (within > 0 || first == 0) && (within < WINDOW || first + WINDOW == pieces.len()) {
                return first + within;
            }
        }
        pieces.partition_point(begins_by)
    }

    /// The first entry of a piece is another one perhaps.
    fn note_least(&mut self, at: usize) {
        if let Some(piece) = self.pieces.get_mut(at)
            && let Some(first) = piece.entries.first()
        {
            piece.least = first.head();
        }
        self.note_first();
    }

    /// The first piece is another one perhaps.
    fn note_first(&mut self) {
        if let Some(first) = self.pieces.first() {
            self.least = first.least;
        }
    }

    pub(super) fn get(&self, key: &Sought<'_>) -> Option<&Entry> {
        let (at, place) = self.find(key).ok()?;
        Some(&self.pieces[at].entries[place])
    }

    /// Prefetches what a search reads first.
    pub(super) fn prefetch(&self) {
        prefetch::fetch(&self.prefix);
        prefetch::fetch(&self.least);
        prefetch::fetch(&self.pieces);
    }

    /// The entries that the key is among, as far as numbers tell: none is looked into.
    pub(super) fn near(&self, key: &Sought<'_>) -> Near<'_> {
        let behind = self.pieces_upto(key.head);
        let piece = self.pieces.get(behind.saturating_sub(1));
        Near {
            entries: piece.map_or(&[], |piece| &piece.entries),
            head: key.head,
        }
    }

    /// Holds the value under the key; how many bytes of key and value were held there before, if there was an entry.
    pub(super) fn put(&mut self, key: &Sought<'_>, value: &[u8]) -> Option<u64> {
        match self.find(key) {
            Ok((at, place)) => {
                let stem = self.stem.len() as u64;
                let entry = &mut self.pieces[at].entries[place];
                let held = entry.bytes() + stem;
                entry.replace(key, value);
                Some(held)
            }
            Err(place) => {
                self.insert(place, key, value);
                None
            }
        }
    }

    fn insert(&mut self, mut place: Place, key: &Sought<'_>, value: &[u8]) {
        if self.pieces[place.0].entries.len() == PIECE_ENTRIES {
            place = self.relieve(place, key);
        }
        let entries = &mut self.pieces[place.0].entries;
        make_room(entries);
        entries.insert(place.1, Entry::new(key, value));
        self.note_least(place.0);
    }

    /// Makes room at a place of a full piece, or beside it: by a neighbour that has some, else by another piece. What
    /// is to come behind all others, or before them, begins a new one. A neighbour keeps room for itself, so that both have some then.
    /// Says where the place of the key is now.
    fn relieve(&mut self, (at, place): Place, key: &Sought<'_>) -> Place {
        let room = |at: usize| match self.pieces.get(at) {
            Some(piece) => PIECE_ENTRIES - piece.entries.len(),
            None => 0,
        };
        let gives = |at: usize| room(at) / 2;
        let (before, behind) = (at.checked_sub(1).map_or(0, gives), gives(at + 1));
        if (at, place) == (0, 0) {
            let least = key.head;
            let entries = Vec::with_capacity(PIECE_ENTRIES);
            self.pieces.insert(0, Piece { least, entries });
            return (0, 0);
        } else if before > behind {
            let (lower, upper) = self.pieces.split_at_mut(at);
            let given = upper[0].entries.drain(..before);
            lower[at - 1].entries.extend(given);
            self.note_least(at);
        } else {
            let mut given = behind;
            if behind == 0 {
                let is_last = at + 1 == self.pieces.len() && place == PIECE_ENTRIES;
                let least = key.head;
                let entries = Vec::with_capacity(PIECE_ENTRIES);
                self.pieces.insert(at + 1, Piece { least, entries });
                if is_last {
                    return (at + 1, 0);
                }
                given = PIECE_ENTRIES / 2;
            }
            let (lower, upper) = self.pieces.split_at_mut(at + 1);
            let given = lower[at].entries.drain(PIECE_ENTRIES - given..);
            upper[0].entries.splice(..0, given);
            self.note_least(at + 1);
        }
        self.find(key).unwrap_or_else(|place| place)
    }

    /// Lets go of the key; how many bytes were held there, if there was an entry.
    pub(super) fn delete(&mut self, key: &Sought<'_>) -> Option<u64> {
        let (at, place) = self.find(key).ok()?;
        let held = self.pieces[at].entries.remove(place).bytes();
        self.note_least(at);
        self.tidy(at);
        Some(held + self.stem.len() as u64)
    }

    /// An entry went from a piece: gives it back when it is empty, and makes one of two neighbours that fit well into it.
    fn tidy(&mut self, at: usize) {
        if self.pieces[at].entries.is_empty() {
            self.pieces.remove(at);
            return self.note_first();
        }
        for lower in [at.saturating_sub(1), at] {
            let entries = |at: usize| self.pieces.get(at).map(|piece| piece.entries.len());
            let both = entries(lower).zip(entries(lower + 1));
            if both.is_some_and(|(one, other)| one + other <= PIECE_ENTRIES * 2 / 3) {
                let mut upper = self.pieces.remove(lower + 1);
                self.pieces[lower].entries.append(&mut upper.entries);
                return;
            }
        }
    }

    /// All entries, in order.
    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let entries = self.pieces.iter().flat_map(|piece| &piece.entries);
        entries.map(|entry| entry.to_pair(self.prefix, &self.stem))
    }

    /// The entries of `start..end`, in order.
    pub(super) fn between(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
        let (first, behind) = (self.place_of(start), self.place_of(end));
        let pieces = self.pieces.iter().enumerate();
        let pieces = pieces.take(behind.0 + 1).skip(first.0);
        pieces
            .flat_map(move |(at, piece)| &piece.entries[part(at, &piece.entries, first, behind)])
            .map(|entry| entry.to_pair(self.prefix, &self.stem))
    }

    /// Lets go of the entries of `start..end`; how many they were, and their bytes.
    pub(super) fn drop_between(&mut self, start: &[u8], end: &[u8]) -> (u64, u64) {
        let (first, behind) = (self.place_of(start), self.place_of(end));
        let (mut dropped, mut bytes) = (0, 0);
        for at in first.0..self.pieces.len().min(behind.0 + 1) {
            let entries = &mut self.pieces[at].entries;
            for entry in entries.drain(part(at, entries, first, behind)) {
                dropped += 1;
                bytes += entry.bytes() + self.stem.len() as u64;
            }
            self.note_least(at);
        }
        self.pieces.retain(|piece| !piece.entries.is_empty());
        self.note_first();
        (dropped, bytes)
    }

    /// Where the bound of a range lies.
    fn place_of(&self, bound: &[u8]) -> Place {
        let bound = Sought::behind(bound, self.stem.len());
        match self.order(&bound) {
            Ordering::Less => (self.pieces.len(), 0),
            Ordering::Equal => self.find(&bound).unwrap_or_else(|place| place),
            Ordering::Greater => (0, 0),
        }
    }
}

/// Grows a piece that is full and smaller than it may be.
fn make_room(piece: &mut Vec<Entry>) {
    if piece.len() == piece.capacity() {
        let room = match piece.len() {
            FIRST_ENTRIES => 2 * FIRST_ENTRIES,
            _ => PIECE_ENTRIES,
        };
        piece.reserve_exact(room - piece.len());
    }
}

/// What of a piece lies between two places.
fn part(at: usize, piece: &[Entry], first: Place, behind: Place) -> std::ops::Range<usize> {
    let begins = if at == first.0 { first.1 } else { 0 };
    let ends = if at == behind.0 {
        behind.1
    } else {
        piece.len()
    };
    begins..ends
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> Vec<u8> {
        [&[1; 8][..], &n.to_be_bytes()].concat()
    }

    /// A run with these keys, each as its own value.
    fn filled(keys: impl IntoIterator<Item = u64>) -> Run {
        let keys: Vec<Vec<u8>> = keys.into_iter().map(key).collect();
        let mut run = Run::of(&Sought::new(&keys[0]), &keys[0]);
        for key in &keys[1..] {
            assert_eq!(run.put(&Sought::new(key), key), None);
        }
        run
    }

    /// Keys in no order.
    fn mixed(n: u64) -> impl Iterator<Item = u64> {
        (0..n).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// Lost without it: memory that nobody uses, when keys come in order or in none, or when most of them go.
    #[test]
    fn pieces_stay_full() {
        let mut run = filled(0..1_000);
        let pieces = 1_000_usize.div_ceil(PIECE_ENTRIES);
        assert_eq!(run.pieces.len(), pieces);
        assert_eq!(filled((0..1_000).rev()).pieces.len(), pieces);
        for n in (0..1_000).filter(|n| n % 50 != 0) {
            assert_eq!(run.delete(&Sought::new(&key(n))), Some(32));
        }
        assert_eq!(run.entries().count(), 20);
        assert!(run.pieces.len() <= 3, "{} pieces", run.pieces.len());
        for n in (0..1_000).step_by(50) {
            assert!(run.get(&Sought::new(&key(n))).is_some());
            run.delete(&Sought::new(&key(n)));
        }
        assert!(run.is_empty());

        let run = filled(mixed(10_000));
        let room = run.pieces.iter().map(|piece| piece.entries.capacity());
        let room = room.sum::<usize>();
        assert!(room <= 10_000 * 5 / 4, "room for {room}");
        assert_eq!(room, run.pieces.len() * PIECE_ENTRIES);
    }

    /// Lost without it: a key is looked for in the wrong piece, where keys are not spread as evenly as the search expects.
    #[test]
    fn pieces_are_found_however_keys_are_spread() {
        let bunched = (0..3_000).map(|n: u64| n << (n % 50));
        let bunched = std::collections::BTreeSet::from_iter(bunched);
        for run in [filled(mixed(3_000)), filled(100..3_000), filled(bunched)] {
            let leasts = run.pieces.iter().map(|piece| piece.least);
            let near = leasts.flat_map(|it| [it.saturating_sub(1), it, it.saturating_add(1)]);
            for head in near.chain([0, u64::MAX]) {
                let expected = run.pieces.partition_point(|piece| piece.least <= head);
                assert_eq!(run.pieces_upto(head), expected, "{head}");
            }
        }
    }

    /// Lost without it: entries that are lost, doubled or out of order where pieces are made two, filled up and joined.
    #[test]
    fn a_run_is_what_an_ordered_map_is() {
        let mut run = filled([1]);
        let mut map = std::collections::BTreeMap::from([(key(1), 16)]);
        for (turn, n) in mixed(6_000).enumerate() {
            let key = key(n % 700);
            let sought = Sought::new(&key);
            if turn % 3 == 0 || (turn > 4_000 && turn % 8 != 0) {
                let held = map.remove(&key).map(|value| 16 + value as u64);
                assert_eq!(run.delete(&sought), held);
            } else {
                let held = map.insert(key.clone(), turn % 40);
                let held = held.map(|value| 16 + value as u64);
                assert_eq!(run.put(&sought, &vec![7; turn % 40]), held);
            }
            assert_eq!(run.entries().count(), map.len());
            if turn % 50 == 0 {
                let from = self::key(n % 300);
                let to = self::key(n % 300 + n % 400 + 1);
                let found: Vec<_> = run.between(&from, &to).collect();
                let expected = map.range(from.clone()..to.clone());
                let expected: Vec<_> = expected
                    .map(|(key, value)| (key.clone().into(), vec![7; *value].into()))
                    .collect();
                assert_eq!(found, expected);
                if turn % 500 == 0 {
                    let bytes = expected.iter().map(|(key, value)| key.len() + value.len());
                    let dropped = (expected.len() as u64, bytes.sum::<usize>() as u64);
                    assert_eq!(run.drop_between(&from, &to), dropped);
                    map.retain(|key, _| *key < from || *key >= to);
                }
            }
        }
    }
}
