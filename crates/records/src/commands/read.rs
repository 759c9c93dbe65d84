//! The commands that read a key in pages.

use bytes::Bytes;
use rkv_resp::Reply;

use super::{decimal, word};
use crate::{Consumer, Content, Field, Group, Pending, Stream};

/// The type of a key, as reported by TYPE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the Redis types")]
pub enum Kind {
    String,
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

impl Kind {
    /// Parses a reply to TYPE. Returns `None` if the key does not exist or has a Redis module type.
    pub fn of(reply: &Reply) -> Option<Kind> {
        Some(match text(reply)?.as_ref() {
            b"string" => Kind::String,
            b"hash" => Kind::Hash,
            b"set" => Kind::Set,
            b"zset" => Kind::SortedSet,
            b"list" => Kind::List,
            b"stream" => Kind::Stream,
            _ => return None,
        })
    }
}

/// A cursor for reading one key in chunks.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyReader {
    kind: Kind,
    at: ReadState,
    /// Whether the key is in a Raft keyspace of rkv.
    is_rkv: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum ReadState {
    /// A string.
    String,
    /// An offset into a string, and the number of bytes per chunk.
    Offset(usize, usize),
    /// The cursor of HSCAN, SSCAN or ZSCAN.
    Cursor(Bytes),
    /// The cursor of `RKV.HASH`, which only Raft keyspaces have.
    FieldCursor(Bytes),
    /// The TTLs of this page of HSCAN, and the next cursor.
    FieldTtls(Vec<(Bytes, Bytes)>, Option<Bytes>),
    /// An index into a list.
    Index(usize),
    /// After this position in a list. Unlike an index, it is stable under concurrent pushes and
    /// pops. Only Raft keyspaces provide positions.
    Position(Bytes),
    /// The entries of a stream, starting at this ID.
    Entries(Bytes),
    LastId,
    Groups,
    /// The consumers of the last of these groups.
    Consumers(Vec<Group>),
    /// The pending entries of the last of these groups, starting at this ID.
    Pending(Vec<Group>, Bytes),
}

/// The reason why a reply yielded no chunk.
#[derive(Debug, Clone, PartialEq)]
pub enum ReadError {
    /// The key was deleted or changed its type, and must be read again from the start.
    Changed,
    /// The server returned this error, or an unexpected reply.
    Refused(String),
}

/// Returns the contents of a string reply, or `None` for any other reply.
pub fn text(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => Some(bytes.clone()),
        Reply::Simple(text) => Some(text.to_string().into()),
        _ => None,
    }
}

fn list(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(all) => all,
        _ => &[],
    }
}

fn texts(reply: &Reply) -> Vec<Bytes> {
    list(reply).iter().filter_map(text).collect()
}

/// Returns the strings of an array reply in pairs.
fn pairs(reply: &Reply) -> impl Iterator<Item = (Bytes, Bytes)> {
    let mut all = texts(reply).into_iter();
    std::iter::from_fn(move || Some((all.next()?, all.next()?)))
}

/// Returns a field of a map that is encoded as a flat array.
fn value<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let mut pairs = list(reply).as_chunks::<2>().0.iter();
    let pair = pairs.find(|pair| text(&pair[0]).is_some_and(|it| it == name))?;
    Some(&pair[1])
}

fn field(reply: &Reply, name: &str) -> Option<Bytes> {
    text(value(reply, name)?)
}

/// Returns a non-negative integer reply.
fn unsigned(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn number(reply: &Reply, name: &str) -> Option<u64> {
    unsigned(value(reply, name)?)
}

fn exclusive_start(id: &Bytes) -> Bytes {
    [b"(", &id[..]].concat().into()
}

impl KeyReader {
    /// Creates a cursor at the start of a key. `has_positions` is true on an rkv Raft keyspace,
    /// which supports `RKV.LIST` and `RKV.HASH`.
    pub fn begin(kind: Kind, has_positions: bool) -> KeyReader {
        let at = match kind {
            Kind::String => ReadState::String,
            Kind::Hash if has_positions => ReadState::FieldCursor(word("0")),
            Kind::Hash | Kind::Set | Kind::SortedSet => ReadState::Cursor(word("0")),
            Kind::List if has_positions => ReadState::Position(Bytes::new()),
            Kind::List => ReadState::Index(0),
            Kind::Stream => ReadState::Entries(word("-")),
        };
        KeyReader {
            kind,
            at,
            is_rkv: has_positions,
        }
    }

    /// Creates a cursor that reads a string in chunks of `chunk_bytes`. A missing key reads as an
    /// empty string.
    pub fn chunked_string(chunk_bytes: usize) -> KeyReader {
        KeyReader {
            kind: Kind::String,
            at: ReadState::Offset(0, chunk_bytes.max(1)),
            is_rkv: false,
        }
    }

    /// Creates a cursor at the start of a key of a Raft keyspace, whose strings may be longer
    /// than one reply and are read in chunks of `string_bytes`.
    pub fn in_keyspace(kind: Kind, string_bytes: usize) -> KeyReader {
        match kind {
            Kind::String => KeyReader::chunked_string(string_bytes),
            _ => KeyReader::begin(kind, true),
        }
    }

    /// Returns the next command to send. Its reply will have about `count` elements.
    pub fn command(&self, key: &Bytes, count: usize) -> Vec<Bytes> {
        let (key, limit) = (key.clone(), word(count.to_string()));
        match &self.at {
            ReadState::String => vec![word("GET"), key],
            // One more byte shows whether another chunk follows.
            ReadState::Offset(first, bytes) => {
                let [first, last] = [*first, first + bytes].map(|it| word(it.to_string()));
                vec![word("GETRANGE"), key, first, last]
            }
            ReadState::Cursor(cursor) => {
                let name = match self.kind {
                    Kind::Hash => "HSCAN",
                    Kind::Set => "SSCAN",
                    _ => "ZSCAN",
                };
                vec![word(name), key, cursor.clone(), word("COUNT"), limit]
            }
            ReadState::FieldCursor(cursor) => vec![word("RKV.HASH"), key, cursor.clone(), limit],
            ReadState::FieldTtls(page, _) => {
                let count = decimal(page.len() as u64);
                let start = [word("HPEXPIRETIME"), key, word("FIELDS"), count].into_iter();
                start.chain(page.iter().map(|it| it.0.clone())).collect()
            }
            ReadState::Index(index) => {
                let last = index + count - 1;
                vec![
                    word("LRANGE"),
                    key,
                    word(index.to_string()),
                    word(last.to_string()),
                ]
            }
            ReadState::Position(position) => vec![word("RKV.LIST"), key, position.clone(), limit],
            ReadState::Entries(from) => {
                let to = word("+");
                vec![word("XRANGE"), key, from.clone(), to, word("COUNT"), limit]
            }
            // The short form has both the first and the last entry, which may not fit in a reply.
            ReadState::LastId if count == 1 && self.is_rkv => {
                let full = [word("FULL"), word("COUNT"), limit];
                Vec::from_iter([word("XINFO"), word("STREAM"), key].into_iter().chain(full))
            }
            ReadState::LastId => vec![word("XINFO"), word("STREAM"), key],
            ReadState::Groups => vec![word("XINFO"), word("GROUPS"), key],
            ReadState::Consumers(groups) => {
                vec![word("XINFO"), word("CONSUMERS"), key, last_name(groups)]
            }
            ReadState::Pending(groups, from) => {
                let name = last_name(groups);
                vec![word("XPENDING"), key, name, from.clone(), word("+"), limit]
            }
        }
    }

    /// Consumes the reply to [`KeyReader::command`]. Returns the chunk and the advanced cursor,
    /// which is `None` at the end of the key. `now_ms` is the Unix time of the reply, from which idle
    /// times are counted back.
    pub fn take(
        self,
        reply: &Reply,
        count: usize,
        now_ms: u64,
    ) -> Result<(Content, Option<KeyReader>), ReadError> {
        let (kind, is_rkv) = (self.kind, self.is_rkv);
        let on = |at: ReadState| Some(KeyReader { kind, at, is_rkv });
        if let Reply::Error(text) = reply {
            let is_other = |start: &str| text.starts_with(start);
            return match self.at {
                // The leader runs an older version without `RKV.LIST`.
                ReadState::Position(_) if is_other("ERR unknown command") => {
                    Ok((Content::List(Vec::new()), on(ReadState::Index(0))))
                }
                ReadState::FieldCursor(cursor) if is_other("ERR unknown command") => {
                    Ok((Content::Hash(Vec::new()), on(ReadState::Cursor(cursor))))
                }
                // The server has no field TTLs.
                ReadState::FieldTtls(page, next) if is_other("ERR unknown command") => Ok((
                    Content::Hash(page),
                    next.map(ReadState::Cursor).and_then(on),
                )),
                _ if ["WRONGTYPE", "NOGROUP", "ERR no such key"]
                    .into_iter()
                    .any(is_other) =>
                {
                    Err(ReadError::Changed)
                }
                _ => Err(ReadError::Refused(text.to_string())),
            };
        }
        Ok(match self.at {
            ReadState::String => match text(reply) {
                Some(value) => (Content::String(value), None),
                None => return Err(ReadError::Changed),
            },
            ReadState::Offset(first, bytes) => {
                let mut chunk = text(reply).ok_or(ReadError::Changed)?;
                let next = (chunk.len() > bytes).then_some(ReadState::Offset(first + bytes, bytes));
                chunk.truncate(bytes);
                (Content::String(chunk), next.and_then(on))
            }
            ReadState::Cursor(_) => {
                let (cursor, page) = cursor_and_page(reply)?;
                let next = text(cursor).filter(|it| it != "0");
                let content = match kind {
                    Kind::Hash if !list(page).is_empty() => {
                        let ttls = ReadState::FieldTtls(pairs(page).collect(), next);
                        return Ok((Content::Hash(Vec::new()), on(ttls)));
                    }
                    Kind::Hash => Content::Hash(Vec::new()),
                    Kind::Set => Content::Set(texts(page)),
                    _ => Content::SortedSet(pairs(page).map(scored).collect::<Result<_, _>>()?),
                };
                (content, next.map(ReadState::Cursor).and_then(on))
            }
            ReadState::FieldCursor(_) => {
                let (cursor, page) = cursor_and_page(reply)?;
                let (fields, _) = list(page).as_chunks();
                let fields = fields
                    .iter()
                    .filter_map(|[name, value, ttl]| with_ttl((text(name)?, text(value)?), ttl));
                let next = text(cursor).filter(|it| it != "0");
                let next = next.map(ReadState::FieldCursor).and_then(on);
                (Content::hash(fields.collect()), next)
            }
            ReadState::FieldTtls(page, next) => {
                if list(reply).len() != page.len() {
                    let text = format!("expected a TTL for each field, got {reply:?}");
                    return Err(ReadError::Refused(text));
                }
                let fields = page.into_iter().zip(list(reply));
                let fields = fields.filter_map(|(pair, time)| with_ttl(pair, time));
                let next = next.map(ReadState::Cursor).and_then(on);
                (Content::hash(fields.collect()), next)
            }
            ReadState::Index(index) => {
                let elements = texts(reply);
                let next = (elements.len() >= count).then(|| index + elements.len());
                (
                    Content::List(elements),
                    next.and_then(|next| on(ReadState::Index(next))),
                )
            }
            ReadState::Position(_) => {
                let (position, elements) = cursor_and_page(reply)?;
                let elements = texts(elements);
                let next = text(position).filter(|_| elements.len() >= count);
                let next = next.and_then(|next| on(ReadState::Position(next)));
                (Content::List(elements), next)
            }
            ReadState::Entries(_) => {
                let entries = list(reply).iter().filter_map(|entry| match list(entry) {
                    [id, fields] => Some((text(id)?, texts(fields))),
                    _ => None,
                });
                let entries: Vec<_> = entries.collect();
                let next = match entries.last() {
                    Some((id, _)) if entries.len() >= count => {
                        ReadState::Entries(exclusive_start(id))
                    }
                    _ => ReadState::LastId,
                };
                let stream = Stream {
                    entries,
                    ..Stream::default()
                };
                (Content::Stream(stream), on(next))
            }
            ReadState::LastId => {
                let added = number(reply, "entries-added");
                let stream = Stream {
                    last: field(reply, "last-generated-id"),
                    entries_added: added.filter(|_| added != number(reply, "length")),
                    max_deleted_id: field(reply, "max-deleted-entry-id").filter(|id| id != "0-0"),
                    ..Stream::default()
                };
                (Content::Stream(stream), on(ReadState::Groups))
            }
            ReadState::Groups => {
                let groups = list(reply).iter().filter_map(|group| {
                    Some(Group {
                        name: field(group, "name")?,
                        last: field(group, "last-delivered-id")?,
                        entries_read: number(group, "entries-read"),
                        ..Group::default()
                    })
                });
                let groups: Vec<Group> = groups.collect();
                let next = (!groups.is_empty()).then(|| ReadState::Consumers(groups.clone()));
                let stream = Stream {
                    groups,
                    ..Stream::default()
                };
                (Content::Stream(stream), next.and_then(on))
            }
            ReadState::Consumers(groups) => {
                let consumers = list(reply).iter().filter_map(|it| consumer(it, now_ms));
                let group = groups.last().map(|group| Group {
                    consumers: consumers.collect(),
                    ..group.header()
                });
                let stream = Stream {
                    groups: group.into_iter().collect(),
                    ..Stream::default()
                };
                let next = ReadState::Pending(groups, word("-"));
                (Content::Stream(stream), on(next))
            }
            ReadState::Pending(mut groups, _) => {
                let pending = list(reply).iter().filter_map(|it| pending(it, now_ms));
                let pending: Vec<Pending> = pending.collect();
                let next = pending.last().filter(|_| pending.len() >= count);
                let next = next.map(|last| exclusive_start(&last.id));
                let group = match &next {
                    Some(_) => groups.last().cloned(),
                    None => groups.pop(),
                };
                let group = group.filter(|_| !pending.is_empty());
                let stream = Stream {
                    groups: Vec::from_iter(group.map(|group| Group { pending, ..group })),
                    ..Stream::default()
                };
                let next = match next {
                    Some(from) => Some(ReadState::Pending(groups, from)),
                    None => (!groups.is_empty()).then_some(ReadState::Consumers(groups)),
                };
                (Content::Stream(stream), next.and_then(on))
            }
        })
    }
}

fn scored((member, score): (Bytes, Bytes)) -> Result<(Bytes, f64), ReadError> {
    let number = std::str::from_utf8(&score)
        .ok()
        .and_then(|it| it.parse().ok());
    let number = number.ok_or_else(|| ReadError::Refused(format!("invalid score {score:?}")))?;
    Ok((member, number))
}

fn cursor_and_page(reply: &Reply) -> Result<(&Reply, &Reply), ReadError> {
    match list(reply) {
        [cursor, page] => Ok((cursor, page)),
        _ => Err(ReadError::Refused(format!(
            "expected a page, got {reply:?}"
        ))),
    }
}

/// Returns a field with the expiry time that HPEXPIRETIME reports; `None` if it no longer exists.
fn with_ttl((name, value): (Bytes, Bytes), time: &Reply) -> Option<Field> {
    (*time != Reply::Integer(-2)).then(|| Field {
        name,
        value,
        expires_at_ms: unsigned(time),
    })
}

fn last_name(groups: &[Group]) -> Bytes {
    groups.last().map(|it| it.name.clone()).unwrap_or_default()
}

fn consumer(reply: &Reply, now_ms: u64) -> Option<Consumer> {
    let idle_ms = number(reply, "idle")?;
    // Before Redis 7.2 there is only one time.
    let inactive_ms = value(reply, "inactive").map_or(Some(idle_ms), unsigned);
    Some(Consumer {
        name: field(reply, "name")?,
        seen_ms: now_ms.saturating_sub(idle_ms),
        active_ms: inactive_ms.map(|ms| now_ms.saturating_sub(ms)),
    })
}

fn pending(reply: &Reply, now_ms: u64) -> Option<Pending> {
    let [id, consumer, idle_ms, Reply::Integer(count)] = list(reply) else {
        return None;
    };
    Some(Pending {
        id: text(id)?,
        consumer: text(consumer)?,
        count: count.unsigned_abs(),
        // An entry that XNACK has released has an idle time of -1.
        delivered_ms: Some(unsigned(idle_ms).map_or(0, |ms| now_ms.saturating_sub(ms))),
    })
}
