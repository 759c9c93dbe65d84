//! HEXPIRE, HTTL, HGETEX and the other commands on the TTLs of hash fields.

mod arguments;

use bytes::Bytes;
use rkv_resp::Reply;

use super::hashes::open;
use crate::Evaluation;
use crate::error::Result;
use arguments::{Expire, NewTtl, Options, field_list};

/// The replies for a field that does not exist, and for one without a TTL.
const NO_FIELD: Reply = Reply::Integer(-2);
const NO_TTL: Reply = Reply::Integer(-1);

/// HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT.
pub(super) fn expire(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let Expire {
        ttl,
        condition,
        fields,
    } = Expire::parse(args, &on.context)?;
    ttl.check(on)?;
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        if hash.get(on, field)?.is_none() {
            replies.push(NO_FIELD);
            continue;
        }
        let current = hash.expiry(on, field)?;
        replies.push(Reply::Integer(match ttl {
            NewTtl::At(ms) | NewTtl::Past(ms) if !condition(current, ms) => 0,
            NewTtl::At(ms) => {
                hash.change_ttl(on, field, current, Some(ms));
                1
            }
            _ => hash.delete(on, field).map(|_| 2)?,
        }));
    }
    hash.save(on);
    Ok(Reply::Array(replies))
}

pub(super) fn httl(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    times(on, args, |_, ttl_ms| ttl_ms.div_ceil(1_000))
}

pub(super) fn hpttl(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    times(on, args, |_, ttl_ms| ttl_ms)
}

pub(super) fn hexpiretime(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    times(on, args, |at_ms, _| at_ms.div_ceil(1_000))
}

pub(super) fn hpexpiretime(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    times(on, args, |at_ms, _| at_ms)
}

/// Replies with the result of `convert` for each field's expiry time and remaining TTL.
fn times(on: &mut Evaluation<'_>, args: &[Bytes], convert: fn(u64, u64) -> u64) -> Result<Reply> {
    let hash = open(on, args)?;
    let reply = |field: &Bytes| {
        Ok(match hash.expiry(on, field)? {
            Some(ms) if on.has_passed(ms) => NO_FIELD,
            Some(ms) => Reply::count(convert(
                on.context.clock_offset.to_unix(ms),
                on.context.ttl_ms(ms),
            )),
            None => hash.get(on, field)?.map_or(NO_FIELD, |_| NO_TTL),
        })
    };
    let replies = field_list(&args[2..])?.iter().map(reply);
    Ok(Reply::Array(replies.collect::<Result<_>>()?))
}

pub(super) fn hpersist(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let mut replies = Vec::new();
    for field in field_list(&args[2..])? {
        replies.push(match hash.expiry(on, field)? {
            Some(ms) if on.has_passed(ms) => NO_FIELD,
            Some(ms) => {
                hash.change_ttl(on, field, Some(ms), None);
                Reply::Integer(1)
            }
            None => hash.get(on, field)?.map_or(NO_FIELD, |_| NO_TTL),
        });
    }
    hash.save(on);
    Ok(Reply::Array(replies))
}

pub(super) fn hgetdel(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let mut values = Vec::new();
    for field in field_list(&args[2..])? {
        values.push(hash.delete(on, field)?.map_or(Reply::Null, Reply::Bulk));
    }
    hash.save(on);
    Ok(Reply::Array(values))
}

pub(super) fn hgetex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let options = Options::of_hgetex(args, &on.context)?;
    options.ttl.check(on)?;
    let mut values = Vec::with_capacity(options.fields.len());
    for field in options.fields {
        let value = hash.get(on, field)?;
        match options.ttl {
            _ if value.is_none() => {}
            NewTtl::Keep => {}
            NewTtl::Remove => hash.set_expiry(on, field, None)?,
            NewTtl::At(ms) => hash.set_expiry(on, field, Some(ms))?,
            NewTtl::Past(_) => drop(hash.delete(on, field)?),
        }
        values.push(value.map_or(Reply::Null, Reply::Bulk));
    }
    hash.save(on);
    Ok(Reply::Array(values))
}

pub(super) fn hsetex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let options = Options::of_hsetex(args, &on.context)?;
    let mut hash = open(on, args)?;
    options.ttl.check(on)?;
    // A hash whose fields have all expired is opened as an empty one.
    if options.key_must_exist == Some(hash.len() == 0) {
        return Ok(Reply::Integer(0));
    }
    let (pairs, _) = options.fields.as_chunks::<2>();
    if let Some(must_exist) = options.must_exist {
        for [field, _] in pairs {
            if hash.get(on, field)?.is_some() != must_exist {
                return Ok(Reply::Integer(0));
            }
        }
    }
    for [field, value] in pairs {
        match options.ttl {
            NewTtl::Keep => hash.put_keeping_ttl(on, field, value.clone())?,
            NewTtl::Remove => drop(hash.put(on, field, value.clone())?),
            NewTtl::At(ms) => drop(hash.put_expiring(on, field, value.clone(), Some(ms))?),
            NewTtl::Past(_) => drop(hash.delete(on, field)?),
        }
    }
    hash.save(on);
    Ok(Reply::Integer(1))
}

/// Returns the keyspace events of a command that has changed its hash, if they depend on its TTL
/// argument.
pub(crate) fn events(
    on: &Evaluation<'_>,
    name: &str,
    args: &[Bytes],
) -> Option<&'static [&'static str]> {
    let ttl = match name {
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => {
            Expire::parse(args, &on.context).ok()?.ttl
        }
        "hgetex" => Options::of_hgetex(args, &on.context).ok()?.ttl,
        "hsetex" => Options::of_hsetex(args, &on.context).ok()?.ttl,
        _ => return None,
    };
    Some(match (name == "hsetex", ttl) {
        (true, NewTtl::Keep | NewTtl::Remove) => &["hset"],
        (true, NewTtl::At(_)) => &["hset", "hexpire"],
        (true, NewTtl::Past(_)) => &["hset", "hdel"],
        (false, NewTtl::Keep) => &[],
        (false, NewTtl::Remove) => &["hpersist"],
        (false, NewTtl::At(_)) => &["hexpire"],
        (false, NewTtl::Past(_)) => &["hdel"],
    })
}
