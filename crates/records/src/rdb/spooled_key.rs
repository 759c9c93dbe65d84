//! Holds the records of one key until its size is known, which an RDB file states first.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};

use bytes::Bytes;
use rkv_rdb::{self as rdb, FileWriter, Item, Key, Outline, StreamEncoding, StreamId};

use crate::{Content, Group, Record, Stream, parse_stream_id};

/// A key whose first record is in memory, and whose continuations are in a temporary file.
pub struct SpooledKey<S> {
    first: Record,
    continuations: Option<S>,
    outline: Outline,
    /// The counters and groups, if the key is a stream.
    metadata: Content,
    warning: Option<&'static str>,
    needs_stream_encoding: bool,
}

impl<S: Read + Write + Seek> SpooledKey<S> {
    pub(super) fn start(first: Record) -> io::Result<SpooledKey<S>> {
        let mut key = SpooledKey {
            first: first.clone(),
            continuations: None,
            outline: Outline::default(),
            metadata: Content::Nothing,
            warning: None,
            needs_stream_encoding: false,
        };
        key.measure(first.content)?;
        Ok(key)
    }

    /// Adds a continuation. `line` is its encoding, with a newline.
    pub(super) fn append(
        &mut self,
        record: Record,
        line: &[u8],
        new_spool: impl FnOnce() -> io::Result<S>,
    ) -> io::Result<()> {
        let file = match &mut self.continuations {
            Some(file) => file,
            none => none.insert(new_spool()?),
        };
        file.write_all(line)?;
        self.first.ends_ms = record.ends_ms;
        self.measure(record.content)
    }

    fn measure(&mut self, content: Content) -> io::Result<()> {
        items(&content)?.iter().for_each(|it| self.outline.add(it));
        match content {
            Content::Stream(mut stream) => {
                let entries = std::mem::take(&mut stream.entries);
                let mut texts = entries.iter().flat_map(|(_, fields)| fields);
                self.needs_stream_encoding |=
                    texts.any(|text| StreamEncoding::matters_for(text.len()));
                match &mut self.metadata {
                    first @ Content::Nothing => *first = Content::Stream(stream),
                    earlier => earlier.append(Content::Stream(stream)),
                }
            }
            Content::Siblings(_) => {
                self.warning = Some("has concurrent values, of which the last is exported");
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the key's name.
    pub fn name(&self) -> &Bytes {
        &self.first.key
    }

    /// Returns whether it is a hash with field TTLs.
    pub fn has_field_ttls(&self) -> bool {
        self.outline.has_field_ttls()
    }

    /// Returns whether it is a stream that a server loads only in its own [`StreamEncoding`].
    #[doc(hidden)]
    pub fn needs_stream_encoding(&self) -> bool {
        self.needs_stream_encoding
    }

    /// Returns the way in which the file will fall short of the key, if any.
    pub fn warning(&self) -> Option<&'static str> {
        self.warning
    }

    /// Writes the key. Returns `false` if it has no value, because it was deleted while being read.
    pub fn write(mut self, database: u64, file: &mut FileWriter<impl Write>) -> io::Result<bool> {
        let metadata = match self.metadata {
            Content::Stream(stream) => metadata_items(stream)?,
            _ => Vec::new(),
        };
        metadata.iter().for_each(|it| self.outline.add(it));
        if self.outline.is_empty() {
            return Ok(false);
        }
        let key = Key {
            database,
            name: self.first.key,
            expires_at_ms: self.first.ends_ms,
        };
        let mut value = file.key(&key, self.outline)?;
        let mut push = |items: Vec<Item>| items.iter().try_for_each(|it| value.push(it));
        push(items(&self.first.content)?)?;
        if let Some(mut spool) = self.continuations {
            spool.rewind()?;
            for line in BufReader::new(spool).split(b'\n') {
                let record = Record::read_line(&line?).map_err(io::Error::other)?;
                push(items(&record.content)?)?;
            }
        }
        push(metadata)?;
        value.finish().map(|()| true)
    }
}

fn parse_id(text: &[u8]) -> io::Result<StreamId> {
    let id = parse_stream_id(text);
    id.ok_or_else(|| io::Error::other(format!("invalid stream ID '{}'", text.escape_ascii())))
}

/// Returns the items of a chunk, except the metadata of a stream.
fn items(content: &Content) -> io::Result<Vec<Item>> {
    Ok(match content.clone() {
        Content::Nothing => Vec::new(),
        Content::String(value) => vec![Item::Chunk(value)],
        Content::Siblings(mut values) => Vec::from_iter(values.pop().map(Item::Chunk)),
        Content::List(all) => all.into_iter().map(Item::Element).collect(),
        Content::Set(all) => all.into_iter().map(Item::Member).collect(),
        Content::SortedSet(all) => all.into_iter().map(|it| Item::Scored(it.0, it.1)).collect(),
        Content::Hash(all) => all
            .into_iter()
            .map(|it| Item::Field(it.0, it.1, None))
            .collect(),
        Content::ExpiringHash(all) => {
            let fields = all.into_iter();
            fields
                .map(|it| Item::Field(it.name, it.value, it.expires_at_ms))
                .collect()
        }
        Content::Stream(stream) => {
            let entry = |(id, fields): (Bytes, _)| Ok(Item::Entry(parse_id(&id)?, fields));
            stream
                .entries
                .into_iter()
                .map(entry)
                .collect::<io::Result<_>>()?
        }
    })
}

fn metadata_items(stream: Stream) -> io::Result<Vec<Item>> {
    let id = |text: Option<Bytes>| text.map_or(Ok(0), |it| parse_id(&it));
    // The writer raises the counters to at least those of the entries.
    let counters = Item::Counters(rdb::Counters {
        last_id: id(stream.last)?,
        max_deleted_id: id(stream.max_deleted_id)?,
        entries_added: stream.entries_added.unwrap_or(0),
    });
    let groups = stream.groups.into_iter().map(group_item);
    [Ok(counters)].into_iter().chain(groups).collect()
}

fn group_item(group: Group) -> io::Result<Item> {
    let consumers = group.consumers.into_iter().map(|it| rdb::Consumer {
        name: it.name,
        seen_ms: it.seen_ms,
        active_ms: it.active_ms,
    });
    let mut consumers: Vec<_> = consumers.collect();
    let mut indexes = BTreeMap::from_iter(consumers.iter().map(|it| it.name.clone()).zip(0..));
    let mut pending = Vec::with_capacity(group.pending.len());
    for entry in group.pending {
        let delivered_ms = entry.delivered_ms.unwrap_or(0);
        // The owner may have appeared after the consumers were read.
        let consumer = *indexes.entry(entry.consumer).or_insert_with_key(|name| {
            consumers.push(rdb::Consumer {
                name: name.clone(),
                seen_ms: delivered_ms,
                active_ms: Some(delivered_ms),
            });
            consumers.len() - 1
        });
        pending.push(rdb::Pending {
            id: parse_id(&entry.id)?,
            consumer,
            delivered_ms,
            deliveries: entry.count,
        });
    }
    Ok(Item::Group(Box::new(rdb::Group {
        name: group.name,
        last_id: parse_id(&group.last)?,
        entries_read: group.entries_read,
        consumers,
        pending,
    })))
}
