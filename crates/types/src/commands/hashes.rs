//! Hash commands.

use bytes::Bytes;
use rkv_resp::{Reply, integer};

use super::random::{self, Count};
use super::reply_writer::{ReplyWriter, Shape};
use super::scan::scan;
use super::{number, pairs};
use crate::encoding::head::Type;
use crate::error::{OVERFLOW, Result, reject};
use crate::values::decimal::Decimal;
use crate::values::members::Members;
use crate::{Entry, Evaluation};

pub(super) fn hset(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::Integer(set(on, args, "hset")?))
}

pub(super) fn hmset(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    set(on, args, "hmset")?;
    Ok(Reply::OK)
}

pub(super) fn hkeys(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    open(on, args)?.visit(on, |name, _| reply.bulk(name))?;
    Ok(reply.finish())
}

pub(super) fn hvals(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    open(on, args)?.visit(on, |_, value| reply.bulk(value))?;
    Ok(reply.finish())
}

pub(super) fn hexists(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::Integer(
        open(on, args)?.contains(on, &args[2])?.into(),
    ))
}

pub(super) fn hlen(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(open(on, args)?.count_expired(on)?.len()))
}

pub(super) fn hstrlen(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let length = open(on, args)?.see(on, &args[2], <[u8]>::len)?;
    Ok(Reply::count(length.unwrap_or(0)))
}

pub(super) fn hscan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    scan(on, args, Type::Hash)
}

pub(super) fn open(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Members> {
    Members::open(on, &args[1], Type::Hash)
}

/// Sets the fields and returns how many were new.
fn set(on: &mut Evaluation<'_>, args: &[Bytes], command: &'static str) -> Result<i64> {
    let pairs = pairs(&args[2..], command)?;
    let mut hash = open(on, args)?;
    let mut created = 0;
    for (field, value) in pairs {
        created += i64::from(hash.put(on, field, value.clone())?.is_none());
    }
    hash.save(on);
    Ok(created)
}

pub(super) fn hsetnx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let is_absent = hash.get(on, &args[2])?.is_none();
    if is_absent {
        hash.put(on, &args[2], args[3].clone())?;
        hash.save(on);
    }
    Ok(Reply::Integer(is_absent.into()))
}

pub(super) fn hget(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let value = open(on, args)?.get(on, &args[2])?;
    Ok(value.map_or(Reply::Null, Reply::Bulk))
}

pub(super) fn hmget(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let hash = open(on, args)?;
    let mut reply = ReplyWriter::new(on, Shape::Array);
    for field in &args[2..] {
        let added = hash.see(on, field, |value| reply.bulk(value))?;
        added.unwrap_or_else(|| reply.optional(None))?;
    }
    Ok(reply.finish())
}

pub(super) fn hgetall(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Map);
    open(on, args)?.visit(on, |name, value| {
        reply.bulk(name)?;
        reply.bulk(value)
    })?;
    Ok(reply.finish())
}

fn pair((name, value): Entry) -> (Reply, Reply) {
    (Reply::Bulk(name), Reply::Bulk(value))
}

pub(super) fn hdel(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut hash = open(on, args)?;
    let mut deleted = 0;
    for field in &args[2..] {
        deleted += u64::from(hash.delete(on, field)?.is_some());
    }
    hash.save(on);
    Ok(Reply::count(deleted))
}

pub(super) fn hincrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let more = number(&args[3])?;
    let mut hash = open(on, args)?;
    let before = match hash.get(on, &args[2])? {
        None => 0,
        Some(value) => match integer::parse(&value) {
            Some(number) => number,
            None => return reject("ERR hash value is not an integer"),
        },
    };
    let Some(sum) = before.checked_add(more) else {
        return reject(OVERFLOW);
    };
    hash.put_keeping_ttl(on, &args[2], sum.to_string().into())?;
    hash.save(on);
    Ok(Reply::Integer(sum))
}

pub(super) fn hincrbyfloat(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(more) = Decimal::parse(&args[3])? else {
        return reject("ERR value is NaN or Infinity");
    };
    let mut hash = open(on, args)?;
    let before = hash.get(on, &args[2])?;
    let before = before.as_deref().unwrap_or(b"0");
    let Ok(before) = Decimal::parse(before) else {
        return reject("ERR hash value is not a float");
    };
    let sum = Decimal::sum(before, Some(more))?;
    hash.put_keeping_ttl(on, &args[2], sum.clone())?;
    hash.save(on);
    Ok(Reply::Bulk(sum))
}

pub(super) fn hrandfield(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(requested) = args.get(2) else {
        let picked = open(on, args)?.count_expired(on)?.pick(on)?;
        return Ok(picked.map_or(Reply::Null, |(name, _)| Reply::Bulk(name)));
    };
    let requested = Count::parse(requested)?;
    let with_values = random::with(&args[3..], "WITHVALUES", requested)?;
    let hash = open(on, args)?.count_expired(on)?;
    let picked = requested.pick(&hash, on)?.into_iter();
    Ok(match with_values {
        true => Reply::Pairs(picked.map(pair).collect()),
        false => Reply::bulks(picked.map(|(name, _)| name)),
    })
}
