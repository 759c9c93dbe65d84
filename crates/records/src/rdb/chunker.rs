//! Converts the items of a value to records of bounded size.

use bytes::{Bytes, BytesMut};
use rkv_rdb::{Item, Key, StreamId};

use crate::{Consumer, Content, Field, Group, MAX_CHUNK_BYTES, Pending, Record, Stream};

/// Collects the items of one key, and passes each full record to `send`.
pub struct Chunker<F> {
    record: Record,
    /// The size of the items in `record`.
    bytes: usize,
    /// The unsent bytes of a string. One that fits in `value_bytes` must be sent whole.
    string: Option<BytesMut>,
    value_bytes: usize,
    send: F,
}

impl<E, F: FnMut(&Record) -> Result<(), E>> Chunker<F> {
    /// Starts a key for a node whose `limits.value_bytes` is `value_bytes`.
    pub fn new(key: Key, value_bytes: usize, send: F) -> Chunker<F> {
        // SET rejects the time 0.
        let ends_ms = key.expires_at_ms.map(|it| it.max(1));
        Chunker {
            record: Record::new(key.name, Content::Nothing, ends_ms),
            bytes: 0,
            string: None,
            value_bytes: value_bytes.max(1),
            send,
        }
    }

    /// Adds the next item. Fails if `send` does.
    pub fn push(&mut self, item: Item) -> Result<(), E> {
        if self.bytes > 0 && self.bytes + item.bytes() > MAX_CHUNK_BYTES.min(self.value_bytes) {
            self.flush()?;
        }
        if !matches!(item, Item::Chunk(_)) {
            self.bytes += item.bytes();
        }
        let content = match item {
            Item::Chunk(chunk) => return self.push_chunk(&chunk),
            Item::Element(element) => Content::List(vec![element]),
            Item::Member(member) => Content::Set(vec![member]),
            Item::Scored(member, score) => Content::SortedSet(vec![(member, score)]),
            Item::Field(name, value, expires_at_ms) => Content::hash(vec![Field {
                name,
                value,
                expires_at_ms,
            }]),
            Item::Entry(id, fields) => Content::Stream(Stream {
                entries: vec![(id_text(id), fields)],
                ..Stream::default()
            }),
            Item::Counters(counters) => Content::Stream(Stream {
                last: Some(id_text(counters.last_id)),
                entries_added: Some(counters.entries_added),
                max_deleted_id: Some(counters.max_deleted_id)
                    .filter(|id| *id != 0)
                    .map(id_text),
                ..Stream::default()
            }),
            Item::Group(source) => Content::Stream(Stream {
                groups: vec![group(*source)],
                ..Stream::default()
            }),
        };
        match &mut self.record.content {
            first @ Content::Nothing => *first = content,
            earlier => earlier.append(content),
        }
        Ok(())
    }

    fn push_chunk(&mut self, chunk: &[u8]) -> Result<(), E> {
        let mut string = self.string.take().unwrap_or_default();
        string.extend_from_slice(chunk);
        while string.len() > self.value_bytes {
            self.record.content = Content::String(string.split_to(self.value_bytes).freeze());
            self.flush()?;
        }
        self.string = Some(string);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), E> {
        let next = Record {
            key: self.record.key.clone(),
            content: Content::Nothing,
            ends_ms: self.record.ends_ms,
            continues: true,
        };
        self.bytes = 0;
        let mut pieces = std::mem::replace(&mut self.record, next).in_pieces();
        pieces.try_for_each(|piece| (self.send)(&piece))
    }

    /// Sends the last record.
    pub fn finish(mut self) -> Result<(), E> {
        if let Some(string) = self.string.take() {
            self.record.content = Content::String(string.freeze());
        }
        match self.record.content {
            Content::Nothing => Ok(()),
            _ => self.flush(),
        }
    }
}

fn id_text(id: StreamId) -> Bytes {
    format!("{}-{}", id >> 64, id as u64).into()
}

fn group(source: rkv_rdb::Group) -> Group {
    let pending = source.pending.iter().map(|it| Pending {
        id: id_text(it.id),
        consumer: source.consumers[it.consumer].name.clone(),
        count: it.deliveries,
        delivered_ms: Some(it.delivered_ms),
    });
    let pending = pending.collect();
    let consumers = source.consumers.into_iter().map(|it| Consumer {
        name: it.name,
        seen_ms: it.seen_ms,
        active_ms: it.active_ms,
    });
    Group {
        name: source.name,
        last: id_text(source.last_id),
        entries_read: source.entries_read,
        consumers: consumers.collect(),
        pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size of each record, and whether it is a continuation.
    fn sizes(value_bytes: usize, items: impl IntoIterator<Item = Item>) -> Vec<(usize, bool)> {
        let key = Key {
            database: 0,
            name: "k".into(),
            expires_at_ms: None,
        };
        let mut sizes = Vec::new();
        let mut chunker = Chunker::new(key, value_bytes, |record: &Record| {
            sizes.push((record.content.bytes(), record.continues));
            Ok::<(), ()>(())
        });
        items.into_iter().for_each(|it| chunker.push(it).unwrap());
        chunker.finish().unwrap();
        sizes
    }

    #[test]
    fn string_is_split_only_above_the_value_limit() {
        let chunks = |count| vec![Item::Chunk("abc".into()); count];
        assert_eq!(sizes(6, [Item::Chunk("".into())]), [(0, false)]);
        assert_eq!(sizes(6, chunks(2)), [(6, false)]);
        assert_eq!(sizes(4, chunks(3)), [(4, false), (4, true), (1, true)]);
    }

    #[test]
    fn large_collection_is_sent_in_bounded_records() {
        let element = Item::Element(vec![b'x'; 9_992].into());
        let sizes = sizes(1 << 20, vec![element; 500]);
        assert!(sizes.iter().all(|(bytes, _)| *bytes <= MAX_CHUNK_BYTES));
        assert_eq!(sizes.iter().map(|it| it.0).sum::<usize>(), 5_000_000);
        assert_eq!(sizes.iter().position(|it| it.1), Some(1));
    }
}
