//! Reads and writes the records of a strong keyspace, by Redis commands to the leaders of its shards.
//!
//! What goes in one request takes effect, or is read, at one moment. A request that is refused was not carried out: of several keys it
//! is sent again in halves, since they may take too much together or have come to lie in different shards.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_groups::{Failure, Replies, Request};
use rkv_kv::scan::Page;
use rkv_kv::{Done, Engine};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser, integer};

use super::keyspace::{Piece, Rest, Trouble, answer};
use rkv_api::records::by_command::{Kind, Reading, Stop, failed, text, writes};
use rkv_api::records::{Content, Record};

/// How often a key is read anew that becomes something else meanwhile.
const TRIES: usize = 8;
/// Parts of a collection that are read at once, unless they are large.
const PARTS: usize = 2_048;
/// So long a request may take at least: elections on a busy machine take seconds.
const PATIENCE_MS: u64 = 10_000;

/// A strong keyspace.
pub(crate) struct Strong {
    pub(super) engine: Arc<Engine>,
    pub(super) groups: Arc<rkv_server::Strong>,
    pub(super) name: String,
}

/// Where the reading of a collection goes on.
pub(crate) struct Next {
    reading: Reading,
    /// What RKV.ID says of it: another collection has another id.
    id: Reply,
    parts: usize,
}

type Commands = Vec<Vec<Bytes>>;

fn command<const N: usize>(words: [&str; N], key: &Bytes) -> Vec<Bytes> {
    let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
    words.into_iter().chain([key.clone()]).collect()
}

/// When a key ends, by the reply to PEXPIRETIME.
fn ends_ms(reply: Option<&Reply>) -> Option<u64> {
    match reply {
        Some(Reply::Integer(at_ms @ 0..)) => Some(at_ms.unsigned_abs()),
        _ => None,
    }
}

impl Strong {
    async fn ask(&self, commands: Commands) -> Result<Vec<Reply>, Failure> {
        let request = Request {
            protocol: Protocol::Resp2,
            commands,
            waits_ms: None,
        };
        let timeout_ms = self.engine.default_keyspace().defaults.timeout_ms;
        let until_ms = self.engine.now_ms() + timeout_ms.max(PATIENCE_MS);
        let ask = |done: Done<Result<Bytes, Failure>>| {
            self.groups.ask(&self.name, request, until_ms, done);
        };
        let replies = answer(ask).await.map_err(|_| Failure::Unknown)??;
        let replies = Replies::decode(replies).unwrap_or_default().0;
        let read = |reply: Bytes| {
            let mut parser = ReplyParser::new(ReplyLimits::default());
            let read = parser.next(&mut BytesMut::from(reply)).ok().flatten();
            read.unwrap_or(Reply::Null)
        };
        Ok(replies.into_iter().map(read).collect())
    }

    /// Asks the commands of each key, those of many keys together; returns the replies of each.
    async fn ask_each(&self, of_keys: &[Commands]) -> Result<Vec<Vec<Reply>>, (usize, Failure)> {
        let (mut told, mut together) = (Vec::new(), of_keys.len());
        while told.len() < of_keys.len() {
            let from = told.len();
            let now = &of_keys[from..(from + together).min(of_keys.len())];
            match self.ask(now.concat()).await {
                Ok(mut replies) => {
                    for commands in now {
                        let behind = replies.split_off(commands.len().min(replies.len()));
                        told.push(std::mem::replace(&mut replies, behind));
                    }
                    together *= 2;
                }
                Err(Failure::Refused(_)) if now.len() > 1 => together = now.len() / 2,
                Err(failure) => return Err((from, failure)),
            }
        }
        Ok(told)
    }

    /// Some keys from a position on.
    pub(super) async fn page(&self, position: u64, most: u32) -> Result<Page, Trouble> {
        let view = self.engine.view();
        if view.ring().keyspaces.named(&self.name).is_none() {
            // A request would begin it.
            return Ok(Page::default());
        }
        let words = ["SCAN", &position.to_string(), "COUNT"];
        let scan = command(words, &most.to_string().into());
        let replies = self.ask(vec![scan]).await?;
        let (cursor, keys) = match replies.first() {
            Some(Reply::Array(page)) if page.len() == 2 => (&page[0], &page[1]),
            other => {
                return Err(Trouble::Refused(format!(
                    "a page of keys is expected, not {other:?}"
                )));
            }
        };
        let next = text(cursor).and_then(|cursor| integer::parse(&cursor));
        let Reply::Array(keys) = keys else {
            return Err(Trouble::Refused("a page has no keys".to_owned()));
        };
        Ok(Page {
            keys: keys.iter().filter_map(text).collect(),
            next: next.map_or(0, i64::unsigned_abs),
        })
    }

    /// The first piece of each key; none: it is gone.
    pub(super) async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, Trouble> {
        let look = |key: &Bytes| {
            ["TYPE", "PEXPIRETIME", "GET"]
                .map(|name| command([name], key))
                .to_vec()
        };
        let of_keys: Vec<Commands> = keys.iter().map(look).collect();
        let told = self.ask_each(&of_keys).await?;
        let (mut pieces, mut collections) = (Vec::new(), Vec::new());
        for (key, replies) in keys.iter().zip(&told) {
            let kind = replies.first().and_then(Kind::of);
            match (kind, replies.get(2).and_then(text)) {
                (Some(Kind::String), Some(value)) => {
                    let content = Content::String(value);
                    pieces.push(Some(piece(key, content, ends_ms(replies.get(1)))));
                }
                (Some(kind), _) => {
                    collections.push((pieces.len(), kind));
                    pieces.push(None);
                }
                (None, _) => pieces.push(None),
            }
        }
        let begin = |(at, kind): &(usize, Kind)| {
            let reading = Reading::begin(*kind, true);
            page_of(&keys[*at], &reading, PARTS)
        };
        let of_keys: Vec<Commands> = collections.iter().map(begin).collect();
        let told = match self.ask_each(&of_keys).await {
            Ok(told) => told,
            // A page of one of them is too large: each is read by itself.
            Err((_, Failure::Refused(_))) => vec![Vec::new(); collections.len()],
            Err(failure) => return Err(failure.into()),
        };
        for ((at, kind), replies) in collections.into_iter().zip(told) {
            let key = &keys[at];
            let reading = Reading::begin(kind, true);
            let first = match replies.is_empty() {
                true => None,
                false => understood(key, reading, PARTS, &replies).ok(),
            };
            let first = first.map(|(piece, _)| piece);
            pieces[at] = match first {
                Some(piece) => Some(piece),
                None => self.first(key).await?,
            };
        }
        Ok(pieces)
    }

    /// The first piece of one key, however often it changes.
    async fn first(&self, key: &Bytes) -> Result<Option<Piece>, Trouble> {
        for _ in 0..TRIES {
            let told = self.ask(vec![command(["TYPE"], key)]).await?;
            let Some(kind) = told.first().and_then(Kind::of) else {
                return Ok(None);
            };
            let reading = Reading::begin(kind, true);
            if let Some((piece, _)) = self.step(key, reading, PARTS).await? {
                return Ok(Some(piece));
            }
        }
        Err(Trouble::changes(key))
    }

    /// The next piece of a collection. Where that has been begun anew meanwhile it is read from its beginning.
    pub(super) async fn read_on(&self, key: &Bytes, next: Next) -> Result<Option<Piece>, Trouble> {
        let Next { reading, id, parts } = next;
        match self.step(key, reading, parts).await? {
            Some((mut piece, same)) if same == id => {
                piece.record.continues = true;
                Ok(Some(piece))
            }
            _ => self.first(key).await,
        }
    }

    /// One piece, and what RKV.ID says with it; none: the key is something else now.
    async fn step(
        &self,
        key: &Bytes,
        reading: Reading,
        mut parts: usize,
    ) -> Result<Option<(Piece, Reply)>, Trouble> {
        loop {
            match self.ask(page_of(key, &reading, parts)).await {
                // Of large parts fewer go together.
                Err(Failure::Refused(_)) if parts > 1 => parts = (parts / 8).max(1),
                Err(failure) => return Err(failure.into()),
                Ok(replies) => {
                    return match understood(key, reading, parts, &replies) {
                        Ok(piece) => Ok(Some(piece)),
                        Err(Stop::Changed) => Ok(None),
                        Err(Stop::Refused(text)) => Err(Trouble::Refused(text)),
                    };
                }
            }
        }
    }

    /// Writes records in their order. An error names the first that failed, by its place.
    pub(super) async fn write(&self, records: Vec<Record>) -> Result<(), (usize, Trouble)> {
        let of_keys: Vec<Commands> = records.iter().map(writes).collect();
        let told = self.ask_each(&of_keys).await;
        let told = told.map_err(|(at, failure)| (at, failure.into()))?;
        let mut refused = told.iter().enumerate().filter_map(|(at, replies)| {
            let text = replies.iter().find_map(failed)?;
            Some((at, Trouble::Refused(text)))
        });
        refused.next().map_or(Ok(()), Err)
    }
}

/// Asks for a piece, and for what tells whether it belongs to those before it.
fn page_of(key: &Bytes, reading: &Reading, parts: usize) -> Commands {
    let [id, ends] = ["RKV.ID", "PEXPIRETIME"].map(|name| command([name], key));
    vec![id, ends, reading.command(key, parts)]
}

fn understood(
    key: &Bytes,
    reading: Reading,
    parts: usize,
    replies: &[Reply],
) -> Result<(Piece, Reply), Stop> {
    let [id, ends, page] = replies else {
        return Err(Stop::Refused(
            "the keyspace answers something else".to_owned(),
        ));
    };
    let (content, next) = reading.take(page, parts)?;
    let mut piece = piece(key, content, ends_ms(Some(ends)));
    piece.rest = next.map(|reading| {
        let id = id.clone();
        Rest::Strong(Next { reading, id, parts })
    });
    Ok((piece, id.clone()))
}

fn piece(key: &Bytes, content: Content, ends_ms: Option<u64>) -> Piece {
    let record = Record {
        key: key.clone(),
        content,
        ends_ms,
        continues: false,
    };
    Piece { record, rest: None }
}
