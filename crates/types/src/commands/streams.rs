//! Stream commands that add, read and delete entries, such as XADD and XRANGE.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::number;
use super::reply_writer::{ReplyWriter, Shape};
use super::stream_references::{References, trim_acknowledged, trim_with_references};
use crate::error::{NO_SUCH_KEY, Result, reject};
use crate::store::key_layout::{Short, joined};
use crate::values::stream::{Id, Stream, fields};
use crate::{Evaluation, Order};

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
/// Maximum number of batches that approximate trimming removes without a LIMIT option.
const DEFAULT_TRIM_BATCHES: u64 = 100;

pub(super) fn xlen(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(
        Stream::open(on, &args[1])?.map_or(0, |it| it.count),
    ))
}

pub(super) fn xrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    range(on, args, false)
}

pub(super) fn xrevrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    range(on, args, true)
}

/// Parses `ms-counter`, or `ms` with the given counter.
pub(super) fn id_of(text: &[u8], counter: u64) -> Result<Id> {
    let parse = |part: &[u8]| match str::from_utf8(part.trim_ascii_start()).map(str::parse::<u64>) {
        Ok(Ok(number)) => Ok(number),
        _ => reject(INVALID_ID),
    };
    let (ms, counter) = match text.iter().position(|byte| *byte == b'-') {
        Some(dash) => (parse(&text[..dash])?, parse(&text[dash + 1..])?),
        None => (parse(text)?, counter),
    };
    Ok(Id::from(ms) << 64 | Id::from(counter))
}

/// Parses a list of IDs, whose counters default to 0.
pub(super) fn ids_of(texts: &[Bytes]) -> Result<Vec<Id>> {
    texts.iter().map(|text| id_of(text, 0)).collect()
}

fn id_text(id: Id) -> Short {
    let (mut ms, mut counter) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (ms, counter) = (ms.format((id >> 64) as u64), counter.format(id as u64));
    joined(&[ms.as_bytes(), b"-", counter.as_bytes()])
}

pub(super) fn id_reply(id: Id) -> Reply {
    Reply::bulk(id_text(id).to_vec())
}

pub(super) fn entry((id, entry): (Id, Bytes)) -> Result<Reply> {
    let parts = fields(entry)?.into_iter();
    let parts = parts.flat_map(|(name, value)| [name, value]);
    Ok(Reply::Array(vec![id_reply(id), Reply::bulks(parts)]))
}

pub(super) fn entries(on: &Evaluation<'_>, stored: Vec<(Id, Bytes)>) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    for (id, fields) in stored {
        reply.stream_entry(&id_text(id), &fields)?;
    }
    Ok(reply.finish())
}

/// Returns a reply of the first `max_count` entries in an inclusive range; `None` if there are none.
pub(super) fn range_reply(
    on: &Evaluation<'_>,
    stream: &Stream,
    ids: (Id, Id),
    order: Order,
    max_count: usize,
) -> Result<Option<Reply>> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    stream.visit(on, ids, order, max_count, |id, fields| {
        reply.stream_entry(&id_text(id), fields)
    })?;
    Ok((!reply.is_empty()).then(|| reply.finish()))
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<u64>,
    needs_stream: bool,
    references: Option<References>,
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(u64),
    MinId(Id),
}

impl Options {
    /// Parses the leading options and returns the remaining arguments too.
    fn parse(mut args: &[Bytes], is_add: bool) -> Result<(Options, &[Bytes])> {
        let unsigned = |text: &[u8], name: &str| match u64::try_from(number(text)?) {
            Ok(value) => Ok(value),
            Err(_) => reject(format!("ERR The {name} argument must be >= 0.")),
        };
        let mut options = Options::default();
        while let [option, rest @ ..] = args {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            args = match rest {
                [first, rest @ ..] if is("MAXLEN") || is("MINID") => {
                    if options.threshold.is_some() {
                        return reject(
                            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                        );
                    }
                    let (value, rest) = match rest {
                        [value, rest @ ..] if first == "~" || first == "=" => (value, rest),
                        _ => (first, rest),
                    };
                    options.is_approximate = first == "~";
                    options.threshold = Some(match is("MAXLEN") {
                        true => Threshold::MaxLength(unsigned(value, "MAXLEN")?),
                        false => Threshold::MinId(id_of(value, 0)?),
                    });
                    rest
                }
                [limit, rest @ ..] if is("LIMIT") => {
                    options.limit = Some(unsigned(limit, "LIMIT")?);
                    rest
                }
                _ if is_add && is("NOMKSTREAM") => {
                    options.needs_stream = true;
                    rest
                }
                _ if options.references.is_none() && References::parse(option).is_some() => {
                    options.references = References::parse(option);
                    rest
                }
                _ if is_add => break,
                _ => return Err(CommandError::Syntax.into()),
            };
        }
        Ok((options, args))
    }

    /// Fails if the options are incompatible.
    fn check(&self, is_add: bool) -> Result<()> {
        reject(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_add => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        })
    }

    /// Returns the number of entries that were removed.
    fn trim(&self, on: &mut Evaluation<'_>, stream: &mut Stream) -> Result<u64> {
        let batch = on.context.limits.trim_batch.max(1);
        let limit = match self.limit {
            None if self.is_approximate => DEFAULT_TRIM_BATCHES * batch,
            None | Some(0) => u64::MAX,
            Some(limit) => limit,
        };
        let excess = match self.threshold {
            None => return Ok(0),
            Some(Threshold::MaxLength(length)) => stream.count.saturating_sub(length).min(limit),
            Some(Threshold::MinId(id)) => stream.count_below(on, id, limit)?,
        };
        // As in Redis, these policies do not round an approximate threshold.
        match (self.references, self.threshold) {
            (Some(References::Delete), _) => return trim_with_references(on, stream, excess),
            (Some(References::Respect), Some(Threshold::MinId(id))) => {
                return trim_acknowledged(on, stream, id.saturating_sub(1), excess);
            }
            (Some(References::Respect), _) => {
                return trim_acknowledged(on, stream, Id::MAX, excess);
            }
            _ => {}
        }
        let (count, end) = match self.threshold {
            // The last batch may be smaller than the others.
            _ if self.is_approximate && excess < stream.count => {
                // As with Redis's nodes, exact trimming shortens the first batch. After XDEL, it is
                // unknown which batches are short.
                let removed = match stream.deleted {
                    0 => stream.added.saturating_sub(stream.count) % batch,
                    _ => 0,
                };
                (excess.saturating_sub((removed + excess) % batch), None)
            }
            Some(Threshold::MinId(id)) if !self.is_approximate => (excess, Some(id)),
            _ => (excess, None),
        };
        stream.trim(on, count, end)?;
        Ok(count)
    }
}

pub(super) fn xadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (options, rest) = Options::parse(&args[2..], true)?;
    let [requested_id, pairs @ ..] = rest else {
        options.check(true)?;
        return Err(CommandError::WrongArity("xadd").into());
    };
    let (pairs, odd) = pairs.as_chunks::<2>();
    let next_of = |ms: u64, last: Id| match ms == (last >> 64) as u64 {
        true => last.checked_add(1).filter(|next| next >> 64 == last >> 64),
        false => Some(Id::from(ms) << 64),
    };
    enum RequestedId {
        Next,
        In(u64),
        This(Id),
    }
    let requested_id = match requested_id.strip_suffix(b"-*") {
        _ if requested_id == "*" => RequestedId::Next,
        Some(ms) if !ms.contains(&b'-') => RequestedId::In((id_of(ms, 0)? >> 64) as u64),
        _ => RequestedId::This(id_of(requested_id, 0)?),
    };
    options.check(true)?;
    if pairs.is_empty() || !odd.is_empty() {
        return Err(CommandError::WrongArity("xadd").into());
    }
    if matches!(requested_id, RequestedId::This(0)) {
        return reject("ERR The ID specified in XADD must be greater than 0-0");
    }
    let mut stream = match Stream::open(on, &args[1])? {
        Some(stream) => stream,
        None if options.needs_stream => return Ok(Reply::Null),
        None => Stream::new(on, &args[1]),
    };
    let last = stream.last;
    if last == Id::MAX {
        return reject(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        );
    }
    let id = match requested_id {
        RequestedId::Next => {
            let ms = on.context.unix_ms().max((last >> 64) as u64);
            next_of(ms, last).or(last.checked_add(1))
        }
        RequestedId::In(ms) if Id::from(ms) << 64 == 0 && last == 0 => Some(1),
        RequestedId::In(ms) => next_of(ms, last),
        RequestedId::This(id) => Some(id),
    };
    let Some(id) = id.filter(|id| *id > last) else {
        return reject(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        );
    };
    let fields: Vec<_> = pairs
        .iter()
        .map(|[name, value]| (name.clone(), value.clone()))
        .collect();
    stream.add(on, id, &fields);
    options.trim(on, &mut stream)?;
    stream.save(on);
    Ok(id_reply(id))
}

pub(super) fn xdel(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(mut stream) = Stream::open(on, &args[1])? else {
        return Ok(Reply::Integer(0));
    };
    let mut deleted = 0;
    for id in ids_of(&args[2..])? {
        deleted += i64::from(stream.delete(on, id)?);
    }
    if deleted > 0 {
        stream.save(on);
    }
    Ok(Reply::Integer(deleted))
}

pub(super) fn xtrim(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (options, _) = Options::parse(&args[2..], false)?;
    options.check(false)?;
    let Some(mut stream) = Stream::open(on, &args[1])? else {
        return Ok(Reply::Integer(0));
    };
    let trimmed = options.trim(on, &mut stream)?;
    if trimmed > 0 {
        stream.save(on);
    }
    Ok(Reply::count(trimmed))
}

/// Parses a range bound into an inclusive ID. A `(` prefix makes the bound exclusive.
pub(super) fn bound(text: &[u8], is_end: bool) -> Result<Id> {
    let counter = if is_end { u64::MAX } else { 0 };
    match text {
        b"-" => Ok(0),
        b"+" => Ok(Id::MAX),
        [b'(', rest @ ..] => {
            let id = id_of(rest, counter)?;
            let next = match is_end {
                true => id.checked_sub(1),
                false => id.checked_add(1),
            };
            next.map_or_else(
                || {
                    reject(match is_end {
                        true => "ERR invalid end ID for the interval",
                        false => "ERR invalid start ID for the interval",
                    })
                },
                Ok,
            )
        }
        text => id_of(text, counter),
    }
}

fn range(on: &mut Evaluation<'_>, args: &[Bytes], is_reverse: bool) -> Result<Reply> {
    let (from, to) = match is_reverse {
        false => (bound(&args[2], false)?, bound(&args[3], true)?),
        true => (bound(&args[3], false)?, bound(&args[2], true)?),
    };
    let mut max_count = usize::MAX;
    for option in args[4..].chunks(2) {
        max_count = match option {
            [name, max_count] if name.eq_ignore_ascii_case(b"COUNT") => {
                usize::try_from(number(max_count)?).unwrap_or(0)
            }
            _ => return Err(CommandError::Syntax.into()),
        };
    }
    let Some(stream) = Stream::open(on, &args[1])? else {
        return Ok(Reply::EMPTY);
    };
    if max_count == 0 {
        return Ok(Reply::NullArray);
    }
    let order = if is_reverse {
        Order::Descending
    } else {
        Order::Ascending
    };
    Ok(range_reply(on, &stream, (from, to), order, max_count)?.unwrap_or(Reply::EMPTY))
}

pub(super) fn xsetid(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let id = id_of(&args[2], 0)?;
    let (mut added, mut deleted, mut rest) = (None, 0, &args[3..]);
    while let [name, value, tail @ ..] = rest {
        if name.eq_ignore_ascii_case(b"ENTRIESADDED") {
            let count = u64::try_from(number(value)?);
            added = match count {
                Ok(count) => Some(count),
                Err(_) => return reject("ERR entries_added must be positive"),
            };
        } else if name.eq_ignore_ascii_case(b"MAXDELETEDID") {
            deleted = id_of(value, 0)?;
            if id < deleted {
                return reject(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
        } else {
            break;
        }
        rest = tail;
    }
    if !rest.is_empty() {
        return Err(CommandError::Syntax.into());
    }
    let Some(mut stream) = Stream::open(on, &args[1])? else {
        return reject(NO_SUCH_KEY);
    };
    if id < stream.deleted {
        return reject(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        );
    }
    let top = stream.read_back(on, 0, Id::MAX, 1)?;
    if top.first().is_some_and(|(top, _)| id < *top) {
        return reject("ERR The ID specified in XSETID is smaller than the target stream top item");
    } else if added.is_some_and(|added| added < stream.count) {
        return reject(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }

    stream.last = id;
    stream.added = added.unwrap_or(stream.added);
    if deleted > 0 {
        stream.deleted = deleted;
    }
    stream.save(on);
    Ok(Reply::OK)
}
