//! The records of a keyspace, eventual or strong.

use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::Failure;
use rkv_kv::scan::Page;
use rkv_kv::{Done, Engine, KvError};
use rkv_ring::keyspace::Rule;
use rkv_server::{Strong as Groups, plain_values};
use tokio::sync::{mpsc, oneshot};

use super::eventual::{self, Eventual};
use super::strong::{self, Strong};
use rkv_api::records::{Content, PIECE_BYTES, Record};

/// Keys that are listed at once.
const LISTED: u32 = 2_000;
/// Keys that are read at once: at first, and at most. The larger they are the fewer go together.
const READ_FIRST: usize = 32;
const READ_MOST: usize = 512;
/// So much is read at once, as far as that is known before.
const READ_BYTES: usize = 2 << 20;
/// Lines are handed on when there are so many bytes of them.
const CHUNK_BYTES: usize = 64 << 10;

/// Why keys cannot be read or written.
#[derive(Debug)]
pub(crate) enum Trouble {
    /// An eventual keyspace says so.
    Kv(KvError),
    /// A strong one found no leader: nothing was done.
    NoLeader,
    /// It may have been done.
    Unknown,
    /// Yours.
    Refused(String),
    /// The node ends.
    Stopping,
}

impl Trouble {
    /// A key that becomes something else each time that it is looked at.
    pub(super) fn changes(key: &Bytes) -> Trouble {
        let key = key.escape_ascii();
        Trouble::Refused(format!(
            "key '{key}' changes its type all the time; try again"
        ))
    }
}

impl From<KvError> for Trouble {
    fn from(error: KvError) -> Trouble {
        Trouble::Kv(error)
    }
}

impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Trouble {
        match failure {
            Failure::NoLeader => Trouble::NoLeader,
            Failure::Unknown => Trouble::Unknown,
            Failure::Refused(text) => Trouble::Refused(text),
        }
    }
}

impl From<(usize, Failure)> for Trouble {
    fn from((_, failure): (usize, Failure)) -> Trouble {
        failure.into()
    }
}

/// Hands `ask` a callback and waits for it.
pub(super) async fn answer<T: Send + 'static>(ask: impl FnOnce(Done<T>)) -> Result<T, Trouble> {
    let (tell, told) = oneshot::channel();
    // Whoever waited may be gone.
    ask(Box::new(move |answer| drop(tell.send(answer))));
    told.await.map_err(|_| Trouble::Stopping)
}

/// A record that was read, and where the rest of its key is.
pub(crate) struct Piece {
    pub(super) record: Record,
    pub(super) rest: Option<Rest>,
}

/// Where the reading of a key goes on.
pub(crate) enum Rest {
    Eventual(eventual::Next),
    Strong(strong::Next),
}

/// A keyspace whose records are read or written.
pub(crate) enum Keyspace {
    Eventual(Eventual),
    Strong(Strong),
}

impl Keyspace {
    /// The keyspace of this name.
    pub(crate) fn named(
        engine: &Arc<Engine>,
        groups: Option<&Arc<Groups>>,
        name: &str,
    ) -> Result<Keyspace, Trouble> {
        engine.check_joined()?;
        let engine = engine.clone();
        let view = engine.view();
        let listed = view.ring().keyspaces.named(name);
        if listed.is_some_and(|(_, listed)| listed.rule == Rule::Machine) {
            let text =
                format!("{name} holds a machine of the nodes' own program, which has no records");
            return Err(Trouble::Refused(text));
        } else if !plain_values::is_strong(&engine, name) {
            let keyspace = engine.keyspace(Some(name))?;
            return Ok(Keyspace::Eventual(Eventual { engine, keyspace }));
        }
        Ok(Keyspace::Strong(Strong {
            engine,
            groups: groups.cloned().ok_or(Trouble::Stopping)?,
            name: name.to_owned(),
        }))
    }

    /// Some keys from a position on, in the order in which they lie.
    async fn page(&self, position: u64) -> Result<Page, Trouble> {
        let mut page = match self {
            Keyspace::Eventual(of) => of.page(position, LISTED).await?,
            Keyspace::Strong(of) => of.page(position, LISTED).await?,
        };
        page.keys
            .sort_by_cached_key(|key| rkv_api::records::place(key));
        Ok(page)
    }

    async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, Trouble> {
        match self {
            Keyspace::Eventual(of) => of.read(keys).await,
            Keyspace::Strong(of) => of.read(keys).await,
        }
    }

    async fn read_on(&self, key: &Bytes, rest: Rest) -> Result<Option<Piece>, Trouble> {
        match (self, rest) {
            (Keyspace::Eventual(of), Rest::Eventual(next)) => of.read_on(key, next).await,
            (Keyspace::Strong(of), Rest::Strong(next)) => of.read_on(key, next).await,
            _ => unreachable!("the rest is of the same keyspace"),
        }
    }

    /// Writes records, those of one key in their order. An error names the first that failed, by its place: those before it and some
    /// behind it may be written.
    pub(crate) async fn write(&self, records: Vec<Record>) -> Result<(), (usize, Trouble)> {
        match self {
            Keyspace::Eventual(of) => of.write(records).await,
            Keyspace::Strong(of) => of.write(records).await,
        }
    }

    /// Tells all records from a position on as lines, in the order of [`rkv_api::records::place`]. Behind those of each page stands where to go on:
    /// `{"next": 17}`; null behind the last. Ends early when nobody listens.
    pub(crate) async fn tell(
        &self,
        mut position: u64,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<(), Trouble> {
        let mut at_once = READ_FIRST;
        loop {
            let page = self.page(position).await?;
            let mut lines = Vec::new();
            let mut keys = &page.keys[..];
            while !keys.is_empty() {
                let (now, later) = keys.split_at(at_once.min(keys.len()));
                let mut bytes = 0;
                for piece in self.read(now).await?.into_iter().flatten() {
                    bytes += piece.record.content.bytes();
                    if !self.tell_key(piece, &mut lines, to).await? {
                        return Ok(());
                    }
                }
                keys = later;
                at_once = match bytes {
                    many if many > READ_BYTES => (at_once / 4).max(1),
                    few if few < READ_BYTES / 4 => (at_once * 2).min(READ_MOST),
                    _ => at_once,
                };
            }
            let next = (page.next != 0).then_some(page.next);
            let mark = serde_json::json!({ "next": next });
            lines.extend_from_slice(format!("{mark}\n").as_bytes());
            if to.send(lines.into()).await.is_err() || next.is_none() {
                return Ok(());
            }
            position = page.next;
        }
    }

    /// Tells all pieces of a key; false: nobody listens.
    async fn tell_key(
        &self,
        first: Piece,
        lines: &mut Vec<u8>,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<bool, Trouble> {
        let Piece {
            mut record,
            mut rest,
        } = first;
        loop {
            while let Some(next) = rest.take() {
                if record.content.bytes() >= PIECE_BYTES {
                    rest = Some(next);
                    break;
                }
                match self.read_on(&record.key, next).await? {
                    Some(more) if more.record.continues => {
                        record.content.append(more.record.content);
                        (record.ends_ms, rest) = (more.record.ends_ms, more.rest);
                    }
                    // It is another key by now, whose record replaces what was told.
                    Some(other) => (record, rest) = (other.record, other.rest),
                    None => {
                        record.content = Content::Nothing;
                        (record.ends_ms, record.continues) = (None, false);
                    }
                }
            }
            let key = record.key.clone();
            for piece in record.in_pieces() {
                piece.write_line(lines);
                if lines.len() >= CHUNK_BYTES
                    && to.send(std::mem::take(lines).into()).await.is_err()
                {
                    return Ok(false);
                }
            }
            let Some(next) = rest.take() else {
                return Ok(true);
            };
            match self.read_on(&key, next).await? {
                Some(more) => Piece { record, rest } = more,
                None => {
                    record = Record {
                        key,
                        content: Content::Nothing,
                        ends_ms: None,
                        continues: false,
                    };
                }
            }
        }
    }
}
