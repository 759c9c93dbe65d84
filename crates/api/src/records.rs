//! A key with all that it holds, on its way out of a keyspace or into one: what export, import, backup and restore move.
//!
//! [`json`] encodes a record as a line of text. [`by_command`] reads and writes one with Redis commands.
//!
//! A large collection is several records: each after the first *continues*, and adds to what those before it have written. So memory is
//! bounded by a piece, whatever a key holds.

pub mod by_command;
pub mod json;

use bytes::Bytes;
use rkv_ring::Slot;
use rkv_storage::order::{HASH_BYTES, HEADER_BYTES};
use rkv_storage::{Space, StoreKey};

/// A record is about as large as this, or as its largest part.
pub const PIECE_BYTES: usize = 1 << 20;

/// What keys are ordered by on their way: as they lie in every store, whatever the ring.
pub fn place(key: &[u8]) -> Bytes {
    StoreKey::entry(Space::Data, 0, Slot::of(key).0, 0, key)
}

/// The key that lies at a place.
pub fn key_at(place: &Bytes) -> Bytes {
    place.slice(HEADER_BYTES.min(place.len())..)
}

/// The position of a place, as the cursors of SCAN have it: the slot, and the upper 38 bits of the key's hash.
pub fn position(place: &[u8]) -> u64 {
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let hash = &place[HEADER_BYTES - HASH_BYTES..HEADER_BYTES];
    number(&place[2..4]) << 38 | number(hash) >> 10
}

/// A key, or a piece of a large one.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// Its value, or this piece of it.
    pub content: Content,
    /// When the key ends, in unix milliseconds.
    pub ends_ms: Option<u64>,
    /// It adds to the record before it; otherwise it replaces whatever the key held.
    pub continues: bool,
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// Nothing: the key is deleted.
    Nothing,
    /// A string.
    String(Bytes),
    /// Values that were written side by side. Who can have but one takes the last.
    Siblings(Vec<Bytes>),
    /// Fields and values.
    Hash(Vec<(Bytes, Bytes)>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// Members and scores.
    SortedSet(Vec<(Bytes, f64)>),
    /// The elements of a list, in order.
    List(Vec<Bytes>),
    /// A stream.
    Stream(Stream),
}

/// A stream, or a piece of one: its entries come first, then the rest.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Stream {
    /// Ids, each with fields and values in turn.
    pub entries: Vec<(Bytes, Vec<Bytes>)>,
    /// The last id that was given, also if its entry is gone.
    pub last: Option<Bytes>,
    /// The consumer groups.
    pub groups: Vec<Group>,
}

/// A group of consumers.
#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    /// The name of the group.
    pub name: Bytes,
    /// The last id that it was given.
    pub last: Bytes,
    /// What was delivered and not acknowledged.
    pub pending: Vec<Pending>,
}

/// An entry that a consumer has not acknowledged.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    /// The ID of the entry.
    pub id: Bytes,
    /// The consumer that the entry was delivered to.
    pub consumer: Bytes,
    /// How often it was delivered.
    pub count: u64,
}

impl Content {
    /// About how many bytes it takes.
    pub fn bytes(&self) -> usize {
        const EACH: usize = 8;
        match self {
            Content::Nothing => 0,
            Content::String(value) => value.len(),
            Content::Hash(all) => all.iter().map(|(a, b)| a.len() + b.len() + EACH).sum(),
            Content::Set(all) | Content::List(all) | Content::Siblings(all) => {
                all.iter().map(|it| it.len() + EACH).sum()
            }
            Content::SortedSet(all) => all.iter().map(|(it, _)| it.len() + 2 * EACH).sum(),
            Content::Stream(stream) => {
                let entries = stream.entries.iter().flat_map(|(_, fields)| fields);
                let pending = stream.groups.iter().flat_map(|group| &group.pending);
                let pending = pending.map(|it| it.consumer.len() + 4 * EACH);
                entries.map(|it| it.len() + EACH).sum::<usize>() + pending.sum::<usize>()
            }
        }
    }

    /// How long its longest text is.
    pub fn longest(&self) -> usize {
        let all = |all: &[Bytes]| all.iter().map(Bytes::len).max();
        let longest = match self {
            Content::Nothing => None,
            Content::String(value) => Some(value.len()),
            Content::Hash(pairs) => pairs.iter().map(|(a, b)| a.len().max(b.len())).max(),
            Content::Set(members) | Content::List(members) | Content::Siblings(members) => {
                all(members)
            }
            Content::SortedSet(pairs) => pairs.iter().map(|(member, _)| member.len()).max(),
            Content::Stream(stream) => stream.entries.iter().filter_map(|(_, it)| all(it)).max(),
        };
        longest.unwrap_or(0)
    }

    /// Takes in the next piece of the same collection.
    pub fn append(&mut self, more: Content) {
        match (self, more) {
            (Content::Hash(all), Content::Hash(more)) => all.extend(more),
            (Content::Set(all), Content::Set(more)) => all.extend(more),
            (Content::Siblings(all), Content::Siblings(more)) => all.extend(more),
            (Content::List(all), Content::List(more)) => all.extend(more),
            (Content::SortedSet(all), Content::SortedSet(more)) => all.extend(more),
            (Content::Stream(all), Content::Stream(more)) => {
                all.entries.extend(more.entries);
                all.last = more.last.or(all.last.take());
                for group in more.groups {
                    match all.groups.last_mut().filter(|it| it.name == group.name) {
                        Some(same) => same.pending.extend(group.pending),
                        None => all.groups.push(group),
                    }
                }
            }
            (all, more) => debug_assert!(false, "{all:?} is not continued by {more:?}"),
        }
    }

    /// What is left behind the first `PIECE_BYTES`; a part is never split.
    pub fn split_off(&mut self) -> Option<Content> {
        fn cut<T>(all: &mut Vec<T>, bytes: impl Fn(&T) -> usize) -> Option<Vec<T>> {
            let mut sum = 0;
            let mut fits = |it: &T| {
                sum += bytes(it) + 8;
                sum <= PIECE_BYTES
            };
            let at = all.iter().take_while(|it| fits(it)).count().max(1);
            (at < all.len()).then(|| all.split_off(at))
        }
        match self {
            Content::Hash(all) => cut(all, |(a, b)| a.len() + b.len()).map(Content::Hash),
            Content::Set(all) => cut(all, Bytes::len).map(Content::Set),
            Content::List(all) => cut(all, Bytes::len).map(Content::List),
            Content::SortedSet(all) => cut(all, |(it, _)| it.len() + 8).map(Content::SortedSet),
            Content::Stream(stream) => {
                let bytes = |fields: &[Bytes]| fields.iter().map(|it| it.len() + 8).sum();
                let entries = cut(&mut stream.entries, |(_, fields)| bytes(fields))?;
                // What stands behind the entries stays there.
                Some(Content::Stream(Stream {
                    entries,
                    last: stream.last.take(),
                    groups: std::mem::take(&mut stream.groups),
                }))
            }
            Content::Siblings(all) => cut(all, Bytes::len).map(Content::Siblings),
            Content::Nothing | Content::String(_) => None,
        }
    }
}

impl Record {
    /// The same in pieces that are not too large.
    pub fn in_pieces(self) -> impl Iterator<Item = Record> {
        let mut rest = Some(self);
        std::iter::from_fn(move || {
            let mut piece = rest.take()?;
            rest = piece.content.split_off().map(|content| Record {
                key: piece.key.clone(),
                content,
                ends_ms: piece.ends_ms,
                continues: true,
            });
            Some(piece)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a large collection goes out as one line that no node takes in, or loses a part at a border.
    #[test]
    fn a_large_collection_is_cut_between_its_parts() {
        let element = Bytes::from(vec![b'x'; 400_000]);
        let all: Vec<Bytes> = vec![element; 7];
        let record = Record {
            key: "q".into(),
            content: Content::List(all.clone()),
            ends_ms: Some(5),
            continues: false,
        };
        let pieces: Vec<Record> = record.in_pieces().collect();
        assert_eq!(pieces.len(), 4);
        assert!(pieces.iter().all(|it| it.content.bytes() <= PIECE_BYTES));
        assert!(pieces.iter().all(|it| it.ends_ms == Some(5)));
        let continues: Vec<bool> = pieces.iter().map(|it| it.continues).collect();
        assert_eq!(continues, [false, true, true, true]);
        let mut pieces = pieces.into_iter().map(|it| it.content);
        let mut whole = pieces.next().unwrap();
        pieces.for_each(|piece| whole.append(piece));
        assert_eq!(whole, Content::List(all));
    }
}
