//! Reads and writes the records of an eventual keyspace, using the keyspace's quorums.
//!
//! Keys are listed from as many owners as SCAN queries, so the list includes every acknowledged
//! write. Each key is then read individually.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryFutureExt};
use rkv_kv::collections::{
    Change, Changed, ElementSelection, KeyRead, KeyType, score_bytes, score_of,
};
use rkv_kv::listing::scan::Page;
use rkv_kv::{ExpiryChange, ExpiryCondition, Keyspace, KvError, NodeCore, StringMode, Write};
use rkv_quorum::object::{Collection, Object};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_records::{Content, MAX_CHUNK_BYTES, Record};

use super::error::{RecordError, await_callback};
use super::piece::{EventualCursor, Piece, Rest, SiblingCursor};

/// Maximum attempts to read a key whose type keeps changing.
const MAX_READ_ATTEMPTS: usize = 8;
/// Maximum number of keys written concurrently.
const MAX_CONCURRENT_WRITES: usize = 128;
/// Elements in the first page of a large collection. Later pages adapt to the element size.
const INITIAL_PAGE_ELEMENTS: u32 = 64;

/// An eventual keyspace.
pub(crate) struct Eventual {
    pub(super) node_core: Arc<NodeCore>,
    pub(super) keyspace: Arc<Keyspace>,
}

impl Eventual {
    /// Lists a page of keys starting at `position`.
    pub(super) async fn page(&self, position: u64, max_keys: u32) -> Result<Page, RecordError> {
        let scan = |done| {
            self.node_core
                .scanner()
                .scan(&self.keyspace, position, max_keys, done)
        };
        Ok(await_callback(scan).await??)
    }

    /// Returns the first piece of each key, or `None` for a key that no longer exists.
    pub(super) async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, RecordError> {
        let mut reading = Vec::with_capacity(keys.len());
        for key in keys {
            let name_key = |error: RecordError| error.reading(&self.keyspace.name, Some(key));
            reading.push(self.first(key).map_err(name_key));
        }
        try_join_all(reading).await
    }

    async fn first(&self, key: &Bytes) -> Result<Option<Piece>, RecordError> {
        let options = GetOptions::default();
        for _ in 0..MAX_READ_ATTEMPTS {
            // A get of siblings would read the newest value in vain.
            if self.keyspace.strings != StringMode::Siblings {
                let get = |done| {
                    self.node_core
                        .keys()
                        .get(&self.keyspace, key, &options, done)
                };
                let Some(object) = await_callback(get).await??.object else {
                    return Ok(None);
                };
                let (version, wall_ms) = (object.version(), self.node_core.wall_ms());
                if let Some(value) = object.read(wall_ms) {
                    let content = Content::String(value.clone());
                    return Ok(Some(Piece::new(key, content, version.ends_ms(), None)));
                }
                if version.collection_at(wall_ms).is_none() {
                    return Ok(None);
                }
            }
            let key_read = match self.parts(key, ElementSelection::All).await {
                Ok(key_read) => key_read,
                Err(RecordError::Kv(KvError::Collection { .. })) => {
                    match self.first_of_many(key).await? {
                        Some(piece) => return Ok(Some(piece)),
                        None => continue,
                    }
                }
                Err(error) => return Err(error),
            };
            let ends_ms = key_read.ends_ms();
            let content = match key_read.what {
                KeyType::Nothing => return Ok(None),
                KeyType::Collection(collection) => {
                    Content::from_elements(collection, key_read.parts, score_of)
                }
                KeyType::String if self.keyspace.strings == StringMode::Siblings => {
                    siblings_of(key_read)
                }
                KeyType::String => continue,
            };
            return Ok(Some(Piece::new(key, content, ends_ms, None)));
        }
        Err(RecordError::changes(key))
    }

    /// Returns the first piece of a key that is too large for one read. `None` if it has been
    /// replaced meanwhile.
    async fn first_of_many(&self, key: &Bytes) -> Result<Option<Piece>, RecordError> {
        let any = self.head(key).await?;
        match (any.what, any.head) {
            (KeyType::Collection(collection), Some(head)) => {
                let next = EventualCursor {
                    collection,
                    watermark: head.version().buries(self.node_core.wall_ms()),
                    from: 0,
                    count: INITIAL_PAGE_ELEMENTS,
                };
                self.page_of(key, next).await
            }
            (KeyType::String, _) if self.keyspace.strings == StringMode::Siblings => {
                let listed = self.parts(key, ElementSelection::Names).await?;
                let ends_ms = listed.ends_ms();
                let mut names = Vec::from_iter(listed.parts.into_iter().map(|(name, _)| name));
                names.sort_by(|one, other| other.cmp(one));
                let is_single = names.len() == 1;
                let cursor = SiblingCursor { names, ends_ms };
                let mut piece = self.oldest_sibling(key, cursor).await?;
                if let Some(Piece { record, .. }) = piece.as_mut().filter(|_| is_single)
                    && let Content::Siblings(values) = &record.content
                {
                    record.content = Content::String(values[0].clone());
                }
                Ok(piece)
            }
            _ => Ok(None),
        }
    }

    /// Reads the next value of `cursor`. `None` if it has been replaced.
    async fn oldest_sibling(
        &self,
        key: &Bytes,
        mut cursor: SiblingCursor,
    ) -> Result<Option<Piece>, RecordError> {
        let Some(name) = cursor.names.pop() else {
            return Ok(None);
        };
        let (reader, options) = (self.node_core.collection_reader(), GetOptions::default());
        let read = |done| reader.read_sibling(&self.keyspace, (key, &name), &options, done);
        Ok(await_callback(read).await??.map(|value| {
            let ends_ms = cursor.ends_ms;
            let rest = (!cursor.names.is_empty()).then_some(Rest::Siblings(cursor));
            Piece::new(key, Content::Siblings(vec![value]), ends_ms, rest)
        }))
    }

    async fn parts(
        &self,
        key: &Bytes,
        selection: ElementSelection,
    ) -> Result<KeyRead, RecordError> {
        let read = |done| {
            self.node_core
                .collection_reader()
                .read(&self.keyspace, key, selection, done)
        };
        Ok(await_callback(read).await??)
    }

    /// Returns the next piece of a collection. Starts over if the collection has been replaced.
    pub(super) async fn read_next(
        &self,
        key: &Bytes,
        next: EventualCursor,
    ) -> Result<Option<Piece>, RecordError> {
        self.continued(key, self.page_of(key, next).await?).await
    }

    /// Returns the next sibling. Starts over if it has been replaced, to find its successor.
    pub(super) async fn read_next_sibling(
        &self,
        key: &Bytes,
        next: SiblingCursor,
    ) -> Result<Option<Piece>, RecordError> {
        let piece = self.oldest_sibling(key, next).await?;
        self.continued(key, piece).await
    }

    async fn continued(
        &self,
        key: &Bytes,
        piece: Option<Piece>,
    ) -> Result<Option<Piece>, RecordError> {
        match piece {
            Some(mut piece) => {
                piece.record.continues = true;
                Ok(Some(piece))
            }
            None => self.first(key).await,
        }
    }

    /// Reads one page of a collection. Returns `None` if the collection has been replaced.
    async fn page_of(
        &self,
        key: &Bytes,
        next: EventualCursor,
    ) -> Result<Option<Piece>, RecordError> {
        let (collection, count) = (next.collection, next.count);
        let page = ElementSelection::Page {
            of: collection,
            from: next.from,
            most: count,
        };
        let key_read = self.parts(key, page).await?;
        let wall_ms = self.node_core.wall_ms();
        let is_same = |head: &Object| {
            let current = head.version().collection_at(wall_ms);
            current.is_some_and(|it| it.of == collection)
                && head.version().buries(wall_ms) == next.watermark
        };
        if !key_read.head.as_ref().is_some_and(is_same) {
            return Ok(None);
        }
        let (ends_ms, from) = (key_read.ends_ms(), key_read.next);
        let content = Content::from_elements(collection, key_read.parts, score_of);
        let count = match content.bytes() {
            bytes if bytes > MAX_CHUNK_BYTES => (count / 2).max(1),
            bytes if bytes < MAX_CHUNK_BYTES / 4 => (count * 2).min(4_096),
            _ => count,
        };
        let rest = from.map(|from| {
            Rest::Eventual(EventualCursor {
                from,
                count,
                ..next
            })
        });
        Ok(Some(Piece::new(key, content, ends_ms, rest)))
    }

    /// Writes records, preserving their order per key. An error has the index of the first failed
    /// record.
    pub(super) async fn write(&self, records: Vec<Record>) -> Result<(), (usize, RecordError)> {
        let mut indexes = HashMap::new();
        let mut per_key: Vec<Vec<(usize, Record)>> = Vec::new();
        for (at, record) in records.into_iter().enumerate() {
            let index = *indexes.entry(record.key.clone()).or_insert(per_key.len());
            match per_key.get_mut(index) {
                Some(same) => same.push((at, record)),
                None => per_key.push(vec![(at, record)]),
            }
        }
        let mut writing = Vec::with_capacity(per_key.len());
        for all in per_key {
            writing.push(self.write_in_order(all));
        }
        let writing = futures::stream::iter(writing).buffer_unordered(MAX_CONCURRENT_WRITES);
        let written: Vec<_> = writing.collect().await;
        let failed = written.into_iter().filter_map(Result::err);
        failed.min_by_key(|(at, _)| *at).map_or(Ok(()), Err)
    }

    async fn write_in_order(&self, all: Vec<(usize, Record)>) -> Result<(), (usize, RecordError)> {
        for (at, record) in all {
            let written = self.write_one(record).await;
            written.map_err(|error| (at, error))?;
        }
        Ok(())
    }

    async fn put(&self, key: &Bytes, write: Write) -> Result<(), RecordError> {
        let options = PutOptions::default();
        let put = |done| {
            self.node_core
                .keys()
                .put(&self.keyspace, key, write, &options, done)
        };
        await_callback(put).await??;
        Ok(())
    }

    /// Replaces the key's values with `values`, or adds them if `continues`. A keyspace without
    /// `rule=siblings` keeps only the last.
    async fn put_siblings(
        &self,
        key: &Bytes,
        (values, continues): (Vec<Bytes>, bool),
        at_ms: Option<u64>,
    ) -> Result<(), RecordError> {
        for (at, body) in values.into_iter().enumerate() {
            match at == 0 && !continues || self.keyspace.strings != StringMode::Siblings {
                true => self.put(key, Write::Value { body, at_ms }).await?,
                false => self.add_sibling(key, body, at_ms).await?,
            }
        }
        Ok(())
    }

    /// Adds a value after the existing ones. Unlike a put, this has no limit on their number, which
    /// concurrent writers may have exceeded in the source, and does not read them.
    async fn add_sibling(
        &self,
        key: &Bytes,
        body: Bytes,
        ends_ms: Option<u64>,
    ) -> Result<(), RecordError> {
        let (reader, names) = (
            self.node_core.collection_reader(),
            (Collection::Text, Vec::new()),
        );
        let read = |done| reader.read_named(&self.keyspace, key, names, done);
        let key_read = await_callback(read).await??;
        let newest = key_read.head.as_ref().and_then(|it| it.version().written());
        let name = self.node_core.clock().stamp_above(newest)?.encode();
        let change = Change {
            of: Collection::Text,
            parts: vec![(Bytes::copy_from_slice(&name), Some(body))],
        };
        self.apply(key, (change, key_read), ends_ms).await
    }

    async fn write_one(&self, record: Record) -> Result<(), RecordError> {
        let Record {
            key,
            content,
            ends_ms,
            continues,
        } = record;
        let unsupported = match content {
            Content::ExpiringHash(_) => "field TTLs",
            _ => "lists and streams",
        };
        let elements = match content {
            Content::Nothing => return self.put(&key, Write::Delete).await,
            Content::String(_) if continues => {
                let text = "a string longer than limits.value_bytes requires a Raft keyspace";
                return Err(RecordError::Refused(text.to_owned()));
            }
            Content::String(body) => {
                let at_ms = ends_ms;
                return self.put(&key, Write::Value { body, at_ms }).await;
            }
            Content::Siblings(values) => {
                return self.put_siblings(&key, (values, continues), ends_ms).await;
            }
            collection => collection.into_elements(score_bytes),
        };
        let Some((collection, parts)) = elements else {
            let name = &self.keyspace.name;
            let text = format!("{unsupported} need a Raft keyspace, and {name} is not one");
            return Err(RecordError::Refused(text));
        };
        let mut key_read = self.head(&key).await?;
        if !continues && key_read.what != KeyType::Nothing {
            self.put(&key, Write::Delete).await?;
            key_read = self.head(&key).await?;
        }
        if parts.is_empty() {
            return Ok(());
        }
        // If a field is repeated, its last value wins.
        let parts: HashMap<Bytes, Bytes> = parts.into_iter().collect();
        let parts = parts.into_iter().map(|(name, value)| (name, Some(value)));
        let change = Change {
            of: collection,
            parts: parts.collect(),
        };
        self.apply(&key, (change, key_read), ends_ms).await
    }

    /// Writes elements, and then the key's expiry time if it has one.
    async fn apply(
        &self,
        key: &Bytes,
        change: (Change, KeyRead),
        ends_ms: Option<u64>,
    ) -> Result<(), RecordError> {
        let options = PutOptions::default();
        let (node_core, keyspace) = (&self.node_core, &self.keyspace);
        let write = |done| {
            node_core
                .collection_writer()
                .apply(keyspace, key, change, &options, done)
        };
        if await_callback(write).await?? == Changed::OtherType {
            return Err(RecordError::changes(key));
        }
        if ends_ms.is_some() {
            let ending = ExpiryChange {
                at_ms: ends_ms,
                when: ExpiryCondition::Always,
            };
            await_callback(|done| {
                node_core
                    .expiry()
                    .change(keyspace, key, ending, &options, done)
            })
            .await??;
        }
        Ok(())
    }

    /// Reads the key's current type and metadata.
    async fn head(&self, key: &Bytes) -> Result<KeyRead, RecordError> {
        self.parts(key, ElementSelection::Any).await
    }
}

/// Returns the only value of a string, or all its siblings, oldest first.
fn siblings_of(mut key_read: KeyRead) -> Content {
    key_read.parts.sort();
    let mut values = Vec::from_iter(key_read.parts.into_iter().map(|(_, value)| value));
    if values.len() > 1 {
        return Content::Siblings(values);
    }
    let value = values.pop().or(key_read.head.map(Object::into_body));
    value.map_or(Content::Nothing, Content::String)
}
