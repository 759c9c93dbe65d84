//! Reads and writes the records of an eventual keyspace, each key with the quorums of its keyspace.
//!
//! Keys are listed by as many owners as SCAN asks, so that whatever was acknowledged is among them, and then read one by one.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use rkv_kv::parts::{Change, Changed, Held, Sibling, Wanted, What};
use rkv_kv::scan::Page;
use rkv_kv::{Ending, Engine, Keyspace, KvError, Strings, When, Write};
use rkv_quorum::object::{Birth, Collection};
use rkv_quorum::policy::{GetOptions, PutOptions};

use super::keyspace::{Piece, Rest, Trouble, answer};
use rkv_api::records::{Content, PIECE_BYTES, Record};
use rkv_kv::parts::{score_bytes, score_of};

/// How often a key is read anew that becomes something else meanwhile.
const TRIES: usize = 8;
/// Keys that are written at once.
const WRITTEN_AT_ONCE: usize = 128;
/// Parts of a large collection that are read first; how many follow depends on their size.
const FIRST_PARTS: u32 = 64;

/// An eventual keyspace.
pub(crate) struct Eventual {
    pub(super) engine: Arc<Engine>,
    pub(super) keyspace: Arc<Keyspace>,
}

/// Where the reading of a collection goes on.
pub(crate) struct Next {
    birth: Birth,
    /// The hash of the next part's name.
    from: u64,
    most: u32,
}

impl Eventual {
    /// Some keys from a position on.
    pub(super) async fn page(&self, position: u64, most: u32) -> Result<Page, Trouble> {
        let scan = |done| self.engine.scan(&self.keyspace, position, most, done);
        Ok(answer(scan).await??)
    }

    /// The first piece of each key; none: it is gone.
    pub(super) async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, Trouble> {
        let mut reading = Vec::with_capacity(keys.len());
        for key in keys {
            reading.push(self.first(key));
        }
        try_join_all(reading).await
    }

    async fn first(&self, key: &Bytes) -> Result<Option<Piece>, Trouble> {
        let options = GetOptions::default();
        for _ in 0..TRIES {
            let get = |done| self.engine.get(&self.keyspace, key, &options, done);
            let got = answer(get).await??;
            let Some(object) = got.object else {
                return Ok(None);
            };
            let (version, wall_ms) = (object.version(), self.engine.wall_ms());
            if let Some(value) = object.read(wall_ms) {
                let content = self.with_siblings(key, value.clone()).await?;
                return Ok(Some(piece(key, content, version.ends_ms(), None)));
            }
            let Some(birth) = version.collection_at(wall_ms) else {
                return Ok(None);
            };
            let held = match self.parts(key, Wanted::All).await {
                Ok(held) => held,
                Err(Trouble::Kv(KvError::Collection { .. })) => {
                    let next = Next {
                        birth,
                        from: 0,
                        most: FIRST_PARTS,
                    };
                    match self.page_of(key, next).await? {
                        Some(piece) => return Ok(Some(piece)),
                        None => continue,
                    }
                }
                Err(trouble) => return Err(trouble),
            };
            match held.what {
                What::Nothing => return Ok(None),
                What::Collection(of) => {
                    let (ends_ms, content) = (held.ends_ms(), content_of(of, held.parts));
                    return Ok(Some(piece(key, content, ends_ms, None)));
                }
                What::String => {}
            }
        }
        Err(Trouble::changes(key))
    }

    /// A value, and what was written beside it.
    async fn with_siblings(&self, key: &Bytes, value: Bytes) -> Result<Content, Trouble> {
        if self.keyspace.strings != Strings::Siblings {
            return Ok(Content::String(value));
        }
        let options = GetOptions::default();
        let get = |done| {
            self.engine
                .get_siblings(&self.keyspace, key, &options, done);
        };
        let mut values = answer(get).await??.values;
        values.reverse();
        Ok(match values.len() {
            0 | 1 => Content::String(value),
            _ => Content::Siblings(values),
        })
    }

    async fn parts(&self, key: &Bytes, wanted: Wanted) -> Result<Held, Trouble> {
        let read = |done| self.engine.parts(&self.keyspace, key, wanted, done);
        Ok(answer(read).await??)
    }

    /// The next piece of a collection. Where that has been begun anew meanwhile it is read from its beginning.
    pub(super) async fn read_on(&self, key: &Bytes, next: Next) -> Result<Option<Piece>, Trouble> {
        match self.page_of(key, next).await? {
            Some(mut piece) => {
                piece.record.continues = true;
                Ok(Some(piece))
            }
            None => self.first(key).await,
        }
    }

    /// A page of a collection; none: it is another one.
    async fn page_of(&self, key: &Bytes, next: Next) -> Result<Option<Piece>, Trouble> {
        let Next { birth, from, most } = next;
        let of = birth.of;
        let held = self.parts(key, Wanted::Page { of, from, most }).await?;
        let wall_ms = self.engine.wall_ms();
        let head = held.head.as_ref();
        if head.and_then(|head| head.version().collection_at(wall_ms)) != Some(birth) {
            return Ok(None);
        }
        let (ends_ms, from) = (held.ends_ms(), held.next);
        let content = content_of(of, held.parts);
        let most = match content.bytes() {
            bytes if bytes > PIECE_BYTES => (most / 2).max(1),
            bytes if bytes < PIECE_BYTES / 4 => (most * 2).min(4_096),
            _ => most,
        };
        let rest = from.map(|from| Rest::Eventual(Next { birth, from, most }));
        Ok(Some(piece(key, content, ends_ms, rest)))
    }

    /// Writes records, those of one key in their order. An error names the first that failed, by its place.
    pub(super) async fn write(&self, records: Vec<Record>) -> Result<(), (usize, Trouble)> {
        let mut places = HashMap::new();
        let mut of_keys: Vec<Vec<(usize, Record)>> = Vec::new();
        for (at, record) in records.into_iter().enumerate() {
            let place = *places.entry(record.key.clone()).or_insert(of_keys.len());
            match of_keys.get_mut(place) {
                Some(same) => same.push((at, record)),
                None => of_keys.push(vec![(at, record)]),
            }
        }
        let mut writing = Vec::with_capacity(of_keys.len());
        for all in of_keys {
            writing.push(self.write_in_order(all));
        }
        let writing = futures::stream::iter(writing).buffer_unordered(WRITTEN_AT_ONCE);
        let written: Vec<_> = writing.collect().await;
        let failed = written.into_iter().filter_map(Result::err);
        failed.min_by_key(|(at, _)| *at).map_or(Ok(()), Err)
    }

    async fn write_in_order(&self, all: Vec<(usize, Record)>) -> Result<(), (usize, Trouble)> {
        for (at, record) in all {
            let written = self.write_one(record).await;
            written.map_err(|trouble| (at, trouble))?;
        }
        Ok(())
    }

    async fn put(&self, key: &Bytes, write: Write) -> Result<(), Trouble> {
        let options = PutOptions::default();
        let put = |done| self.engine.put(&self.keyspace, key, write, &options, done);
        answer(put).await??;
        Ok(())
    }

    /// Replaces what the key holds by some values, or adds them. Others than keyspaces of rule `siblings` keep the last.
    async fn put_beside(
        &self,
        key: &Bytes,
        (values, continues): (Vec<Bytes>, bool),
        at_ms: Option<u64>,
    ) -> Result<(), Trouble> {
        let (keyspace, options) = (&self.keyspace, PutOptions::default());
        for (at, body) in values.into_iter().enumerate() {
            let write = Write::Value { body, at_ms };
            if at == 0 && !continues || keyspace.strings != Strings::Siblings {
                self.put(key, write).await?;
                continue;
            }
            let sibling = Sibling::of(write, None);
            let put = |done| {
                self.engine
                    .put_sibling(keyspace, key, sibling, &options, done);
            };
            answer(put).await??;
        }
        Ok(())
    }

    async fn write_one(&self, record: Record) -> Result<(), Trouble> {
        let Record {
            key,
            content,
            ends_ms,
            continues,
        } = record;
        let (of, parts) = match content {
            Content::Nothing => return self.put(&key, Write::Delete).await,
            Content::String(body) => {
                let at_ms = ends_ms;
                return self.put(&key, Write::Value { body, at_ms }).await;
            }
            Content::Siblings(values) => {
                return self.put_beside(&key, (values, continues), ends_ms).await;
            }
            Content::Hash(all) => (Collection::Hash, all),
            Content::Set(all) => {
                let parts = all.into_iter().map(|member| (member, Bytes::new()));
                (Collection::Set, parts.collect())
            }
            Content::SortedSet(all) => {
                let parts = all
                    .into_iter()
                    .map(|(member, score)| (member, score_bytes(score)));
                (Collection::SortedSet, parts.collect())
            }
            Content::List(_) | Content::Stream(_) => {
                let name = &self.keyspace.name;
                let text = format!("lists and streams need a strong keyspace, and {name} is none");
                return Err(Trouble::Refused(text));
            }
        };
        let mut held = self.head(&key).await?;
        if !continues && held.what != What::Nothing {
            self.put(&key, Write::Delete).await?;
            held = self.head(&key).await?;
        }
        if parts.is_empty() {
            return Ok(());
        }
        // The last of several values for one field holds.
        let parts: HashMap<Bytes, Bytes> = parts.into_iter().collect();
        let parts = parts.into_iter().map(|(name, value)| (name, Some(value)));
        let change = Change {
            of,
            parts: parts.collect(),
        };
        let options = PutOptions::default();
        let (engine, keyspace) = (&self.engine, &self.keyspace);
        let write = |done| engine.change_parts(keyspace, &key, (change, held), &options, done);
        if answer(write).await?? == Changed::OtherType {
            return Err(Trouble::changes(&key));
        }
        if ends_ms.is_some() {
            let ending = Ending {
                at_ms: ends_ms,
                when: When::Always,
            };
            answer(|done| engine.end(keyspace, &key, ending, &options, done)).await??;
        }
        Ok(())
    }

    /// What the key is now.
    async fn head(&self, key: &Bytes) -> Result<Held, Trouble> {
        self.parts(key, Wanted::Any).await
    }
}

fn piece(key: &Bytes, content: Content, ends_ms: Option<u64>, rest: Option<Rest>) -> Piece {
    let record = Record {
        key: key.clone(),
        content,
        ends_ms,
        continues: false,
    };
    Piece { record, rest }
}

fn content_of(of: Collection, parts: Vec<(Bytes, Bytes)>) -> Content {
    let parts = parts.into_iter();
    match of {
        Collection::Hash => Content::Hash(parts.collect()),
        Collection::Set => Content::Set(parts.map(|(member, _)| member).collect()),
        Collection::Text => unreachable!("the engine puts a string in parts together"),
        Collection::SortedSet => {
            let scored = parts.map(|(member, score)| (member, score_of(&score)));
            Content::SortedSet(scored.collect())
        }
    }
}
