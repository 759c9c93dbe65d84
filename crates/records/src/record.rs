//! A key with its value, and its division into chunks.

use bytes::Bytes;

use crate::stream::Stream;
use crate::{ELEMENT_OVERHEAD, cut};

/// A key with its value, or with one chunk of a large value.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The value or chunk.
    pub content: Content,
    /// The expiry time, in Unix milliseconds.
    pub ends_ms: Option<u64>,
    /// Whether this record appends to the previous one. Otherwise it replaces the key's value.
    pub continues: bool,
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// No value: the key was deleted.
    Nothing,
    /// A string.
    String(Bytes),
    /// Concurrently written values. A keyspace without siblings keeps only the last.
    Siblings(Vec<Bytes>),
    /// Fields and values.
    Hash(Vec<(Bytes, Bytes)>),
    /// The fields of a hash, of which at least one has a TTL. Other chunks of the same key may be
    /// [`Content::Hash`]. See [`Content::hash`].
    ExpiringHash(Vec<Field>),
    /// The members of a set.
    Set(Vec<Bytes>),
    /// Members and scores.
    SortedSet(Vec<(Bytes, f64)>),
    /// The elements of a list, in order.
    List(Vec<Bytes>),
    /// A stream.
    Stream(Stream),
}

/// A field of a hash.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The name of the field.
    pub name: Bytes,
    /// The value.
    pub value: Bytes,
    /// The field's own expiry time, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

impl Field {
    fn persistent((name, value): (Bytes, Bytes)) -> Field {
        Field {
            name,
            value,
            expires_at_ms: None,
        }
    }

    /// A line names a field with a TTL twice.
    fn bytes(&self) -> usize {
        let ttl = self
            .expires_at_ms
            .map(|_| self.name.len() + 2 * ELEMENT_OVERHEAD);
        self.name.len() + self.value.len() + ttl.unwrap_or(0)
    }
}

impl Content {
    /// Returns [`Content::ExpiringHash`] if a field has a TTL, and otherwise [`Content::Hash`].
    pub fn hash(fields: Vec<Field>) -> Content {
        match fields.iter().any(|it| it.expires_at_ms.is_some()) {
            true => Content::ExpiringHash(fields),
            false => Content::Hash(fields.into_iter().map(|it| (it.name, it.value)).collect()),
        }
    }

    /// Returns the approximate size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Content::Nothing => 0,
            Content::String(value) => value.len(),
            Content::Hash(all) => all
                .iter()
                .map(|(a, b)| a.len() + b.len() + ELEMENT_OVERHEAD)
                .sum(),
            Content::ExpiringHash(all) => all.iter().map(|it| it.bytes() + ELEMENT_OVERHEAD).sum(),
            Content::Set(all) | Content::List(all) | Content::Siblings(all) => {
                all.iter().map(|it| it.len() + ELEMENT_OVERHEAD).sum()
            }
            Content::SortedSet(all) => all
                .iter()
                .map(|(it, _)| it.len() + 2 * ELEMENT_OVERHEAD)
                .sum(),
            Content::Stream(stream) => stream.bytes(),
        }
    }

    /// Returns the length of the longest string, field or element.
    pub fn longest(&self) -> usize {
        let all = |all: &[Bytes]| all.iter().map(Bytes::len).max();
        let longest = match self {
            Content::Nothing => None,
            Content::String(value) => Some(value.len()),
            Content::Hash(pairs) => pairs.iter().map(|(a, b)| a.len().max(b.len())).max(),
            Content::ExpiringHash(fields) => {
                let lengths = fields.iter().map(|it| it.name.len().max(it.value.len()));
                lengths.max()
            }
            Content::Set(members) | Content::List(members) | Content::Siblings(members) => {
                all(members)
            }
            Content::SortedSet(pairs) => pairs.iter().map(|(member, _)| member.len()).max(),
            Content::Stream(stream) => stream.entries.iter().filter_map(|(_, it)| all(it)).max(),
        };
        longest.unwrap_or(0)
    }

    /// Appends the next chunk of the same collection.
    pub fn append(&mut self, more: Content) {
        match (self, more) {
            (Content::Hash(all), Content::Hash(more)) => all.extend(more),
            (Content::ExpiringHash(all), Content::ExpiringHash(more)) => all.extend(more),
            (Content::ExpiringHash(all), Content::Hash(more)) => {
                all.extend(more.into_iter().map(Field::persistent));
            }
            (all @ Content::Hash(_), more @ Content::ExpiringHash(_)) => {
                let first = std::mem::replace(all, Content::ExpiringHash(Vec::new()));
                all.append(first);
                all.append(more);
            }
            (Content::Set(all), Content::Set(more)) => all.extend(more),
            (Content::Siblings(all), Content::Siblings(more)) => all.extend(more),
            (Content::List(all), Content::List(more)) => all.extend(more),
            (Content::SortedSet(all), Content::SortedSet(more)) => all.extend(more),
            (Content::Stream(all), Content::Stream(more)) => all.append(more),
            (all, more) => debug_assert!(false, "cannot append {more:?} to {all:?}"),
        }
    }

    /// Keeps the first `MAX_CHUNK_BYTES` and returns the rest, if any. Elements are never split.
    pub fn split_off(&mut self) -> Option<Content> {
        match self {
            Content::Hash(all) => cut(all, |(a, b)| a.len() + b.len()).map(Content::Hash),
            Content::ExpiringHash(all) => {
                let rest = cut(all, Field::bytes)?;
                *self = Content::hash(std::mem::take(all));
                Some(Content::hash(rest))
            }
            Content::Set(all) => cut(all, Bytes::len).map(Content::Set),
            Content::List(all) => cut(all, Bytes::len).map(Content::List),
            Content::SortedSet(all) => cut(all, |(it, _)| it.len() + 8).map(Content::SortedSet),
            Content::Stream(stream) => stream.split_off().map(Content::Stream),
            Content::Siblings(all) => cut(all, Bytes::len).map(Content::Siblings),
            Content::Nothing | Content::String(_) => None,
        }
    }
}

/// The lowest values of `limits.key_bytes` and `limits.value_bytes` with which a node imports some
/// records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequiredLimits {
    /// `limits.key_bytes`.
    pub key_bytes: usize,
    /// `limits.value_bytes`.
    pub value_bytes: usize,
}

impl RequiredLimits {
    /// Raises the limits to those of `record`.
    ///
    /// In a Raft keyspace, scripts can write keys and elements of any size that fits in a request,
    /// so only strings count, which are exported in chunks.
    pub fn add(&mut self, record: &Record, is_raft: bool) {
        if !is_raft {
            self.key_bytes = self.key_bytes.max(record.key.len());
        }
        if !is_raft || matches!(record.content, Content::String(_) | Content::Siblings(_)) {
            self.value_bytes = self.value_bytes.max(record.content.longest());
        }
    }
}

impl Record {
    /// Returns a record that replaces the value of `key`.
    pub fn new(key: Bytes, content: Content, ends_ms: Option<u64>) -> Record {
        Record {
            key,
            content,
            ends_ms,
            continues: false,
        }
    }

    /// Removes and returns the first `max_bytes` of a longer string. The rest continues them.
    pub fn take_string_chunk(&mut self, max_bytes: usize) -> Option<Record> {
        match &mut self.content {
            Content::String(rest) if rest.len() > max_bytes => Some(Record {
                key: self.key.clone(),
                content: Content::String(rest.split_to(max_bytes)),
                ends_ms: self.ends_ms,
                continues: std::mem::replace(&mut self.continues, true),
            }),
            _ => None,
        }
    }

    /// Splits the record into chunks of about `MAX_CHUNK_BYTES`.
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
    use crate::MAX_CHUNK_BYTES;

    #[test]
    fn large_collection_is_split_between_elements() {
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
        assert!(
            pieces
                .iter()
                .all(|it| it.content.bytes() <= MAX_CHUNK_BYTES)
        );
        assert!(pieces.iter().all(|it| it.ends_ms == Some(5)));
        let continues: Vec<bool> = pieces.iter().map(|it| it.continues).collect();
        assert_eq!(continues, [false, true, true, true]);
        let mut pieces = pieces.into_iter().map(|it| it.content);
        let mut joined = pieces.next().unwrap();
        pieces.for_each(|piece| joined.append(piece));
        assert_eq!(joined, Content::List(all));
    }
}
