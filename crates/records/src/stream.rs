//! The contents of a stream's record, and their division into chunks.

use bytes::Bytes;
use rkv_rdb::StreamId;

use crate::{ELEMENT_OVERHEAD, MAX_CHUNK_BYTES, cut};

/// A stream or a chunk of one. The entries are transferred first, then the metadata.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Stream {
    /// Entry IDs, each with alternating fields and values.
    pub entries: Vec<(Bytes, Vec<Bytes>)>,
    /// The last generated ID, even if its entry was deleted.
    pub last: Option<Bytes>,
    /// The number of entries ever added; `None` if that is the stream's length. Requires `last`.
    pub entries_added: Option<u64>,
    /// The highest ID that XDEL has deleted, if any. Requires `last`.
    pub max_deleted_id: Option<Bytes>,
    /// The consumer groups.
    pub groups: Vec<Group>,
}

/// A consumer group. A large one is repeated in several chunks, each with a part of its consumers
/// and pending entries.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Group {
    /// The name of the group.
    pub name: Bytes,
    /// The last ID delivered to the group.
    pub last: Bytes,
    /// The number of entries that the group has read, if known.
    pub entries_read: Option<u64>,
    /// The consumers, including those without pending entries.
    pub consumers: Vec<Consumer>,
    /// The entries that were delivered but not acknowledged.
    pub pending: Vec<Pending>,
}

/// A consumer of a group.
#[derive(Debug, Clone, PartialEq)]
pub struct Consumer {
    /// The name of the consumer.
    pub name: Bytes,
    /// The time of its last attempt to read or claim, in Unix milliseconds.
    pub seen_ms: u64,
    /// The time at which it last received an entry; `None` if it never has.
    pub active_ms: Option<u64>,
}

/// An entry that a consumer has not acknowledged.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    /// The ID of the entry.
    pub id: Bytes,
    /// The consumer that the entry was delivered to.
    pub consumer: Bytes,
    /// The delivery count.
    pub count: u64,
    /// The time of the last delivery, in Unix milliseconds. If unknown, that of the import is used.
    pub delivered_ms: Option<u64>,
}

/// Parses a complete stream ID, such as `5-1`.
pub fn parse_stream_id(text: &[u8]) -> Option<StreamId> {
    let (ms, sequence) = str::from_utf8(text).ok()?.split_once('-')?;
    let number = |text: &str| text.parse::<u64>().ok().map(StreamId::from);
    Some(number(ms)? << 64 | number(sequence)?)
}

fn entry_bytes((_, fields): &(Bytes, Vec<Bytes>)) -> usize {
    fields.iter().map(|it| it.len() + ELEMENT_OVERHEAD).sum()
}

impl Consumer {
    fn bytes(&self) -> usize {
        self.name.len() + 4 * ELEMENT_OVERHEAD
    }
}

impl Pending {
    fn bytes(&self) -> usize {
        self.consumer.len() + 5 * ELEMENT_OVERHEAD
    }
}

impl Group {
    fn bytes(&self) -> usize {
        let consumers = self.consumers.iter().map(Consumer::bytes);
        let pending = self.pending.iter().map(Pending::bytes);
        self.name.len() + consumers.chain(pending).sum::<usize>()
    }

    /// Returns the group without its consumers and pending entries.
    pub(crate) fn header(&self) -> Group {
        Group {
            name: self.name.clone(),
            last: self.last.clone(),
            entries_read: self.entries_read,
            ..Group::default()
        }
    }

    /// Keeps about a chunk of the consumers and of the pending entries, and returns the rest.
    fn split_off(&mut self) -> Option<Group> {
        let (consumers, pending) = match cut(&mut self.consumers, Consumer::bytes) {
            Some(consumers) => (consumers, std::mem::take(&mut self.pending)),
            None => (Vec::new(), cut(&mut self.pending, Pending::bytes)?),
        };
        Some(Group {
            consumers,
            pending,
            ..self.header()
        })
    }
}

impl Stream {
    /// Removes the state that releases before ring version 9 cannot import: the counters, the
    /// consumers and the delivery times.
    pub fn remove_details(&mut self) {
        (self.entries_added, self.max_deleted_id) = (None, None);
        for group in &mut self.groups {
            (group.entries_read, group.consumers) = (None, Vec::new());
            let pending = group.pending.iter_mut();
            pending.for_each(|it| it.delivered_ms = None);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let groups = self.groups.iter().map(Group::bytes);
        self.entries.iter().map(entry_bytes).chain(groups).sum()
    }

    pub(crate) fn append(&mut self, more: Stream) {
        self.entries.extend(more.entries);
        if more.last.is_some() {
            self.last = more.last;
            (self.entries_added, self.max_deleted_id) = (more.entries_added, more.max_deleted_id);
        }
        for group in more.groups {
            match self.groups.iter_mut().rfind(|it| it.name == group.name) {
                Some(same) => {
                    same.consumers.extend(group.consumers);
                    same.pending.extend(group.pending);
                }
                None => self.groups.push(group),
            }
        }
    }

    pub(crate) fn split_off(&mut self) -> Option<Stream> {
        if let Some(rest) = cut(&mut self.entries, entry_bytes) {
            // The metadata follows the last entry, so it moves to the remainder.
            let entries = std::mem::replace(&mut self.entries, rest);
            let first = Stream {
                entries,
                ..Stream::default()
            };
            return Some(std::mem::replace(self, first));
        } else if self.bytes() <= MAX_CHUNK_BYTES || self.groups.is_empty() {
            return None;
        }
        let mut groups = std::mem::take(&mut self.groups);
        if self.entries.is_empty() {
            let later = cut(&mut groups, Group::bytes).into_iter().flatten();
            let rest = groups.last_mut().and_then(Group::split_off);
            self.groups = std::mem::replace(&mut groups, rest.into_iter().chain(later).collect());
        }
        (!groups.is_empty()).then(|| Stream {
            groups,
            ..Stream::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Content, Record};

    #[test]
    fn large_groups_are_split_and_joined_again() {
        let name = |number: usize| Bytes::from(format!("{number:01000}"));
        let group = |group: &'static str, consumers: usize, pending: usize| Group {
            name: group.into(),
            last: "9-0".into(),
            entries_read: Some(3),
            consumers: Vec::from_iter((0..consumers).map(|number| Consumer {
                name: name(number),
                seen_ms: 5,
                active_ms: None,
            })),
            pending: Vec::from_iter((0..pending).map(|number| Pending {
                id: format!("1-{number}").into(),
                consumer: name(0),
                count: 1,
                delivered_ms: Some(4),
            })),
        };
        let content = Content::Stream(Stream {
            entries: vec![("1-0".into(), vec![name(0), name(1)]); 700],
            last: Some("9-0".into()),
            entries_added: Some(900),
            max_deleted_id: Some("8-0".into()),
            groups: vec![group("a", 1, 1), group("b", 2_500, 3_500), group("c", 0, 0)],
        });
        let record = Record {
            key: "s".into(),
            content: content.clone(),
            ends_ms: None,
            continues: false,
        };
        let mut chunks = record.in_pieces().map(|it| it.content);
        let mut whole = chunks.next().unwrap();
        for chunk in chunks {
            assert!(chunk.bytes() <= 2 * MAX_CHUNK_BYTES);
            whole.append(chunk);
        }
        assert!(whole == content);
    }
}
