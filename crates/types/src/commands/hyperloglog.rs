//! HyperLogLog commands: PFADD, PFCOUNT and PFMERGE.

use bytes::Bytes;
use rkv_resp::Reply;

use crate::Evaluation;
use crate::error::Result;
use crate::values::hyperloglog::{HyperLogLog, Registers};

pub(super) fn pfcount(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let [_, key] = args else {
        return Ok(Reply::count(joined(on, &args[1..])?.count()));
    };
    let counted = on.see_string(key, |value| -> Result<_> {
        let stored = HyperLogLog::parse(value)?;
        Ok((stored.count()?, stored.bytes_to_count()))
    })?;
    let (count, bytes) = counted.transpose()?.unwrap_or_default();
    on.spend(bytes as u64 / 128, 0)?;
    Ok(Reply::count(count))
}

pub(super) fn pfmerge(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let all = joined(on, &args[1..])?;
    let expires_at_ms = on.string(&args[1])?.and_then(|(_, expires_at)| expires_at);
    on.put_string(&args[1], all.pack().encode()?, expires_at_ms);
    Ok(Reply::OK)
}

/// The work of decoding and merging all registers, however short their sparse encoding is.
const MERGE_STEPS: u64 = 64;
/// The work of finding a register, which takes a search in the sparse encoding.
const SEARCH_STEPS: u64 = 4;

pub(super) fn pfadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    on.spend(MERGE_STEPS.min(SEARCH_STEPS * args[2..].len() as u64), 0)?;
    let (current, expires_at_ms) = on.string(&args[1])?.unzip();
    let mut stored = current
        .as_deref()
        .map_or(Ok(HyperLogLog::EMPTY), HyperLogLog::parse)?;
    let is_changed = stored.add(&args[2..])? || current.is_none();
    if is_changed {
        on.spend(MERGE_STEPS, 0)?;
        on.put_string(&args[1], stored.encode()?, expires_at_ms.flatten());
    }
    Ok(Reply::Integer(is_changed.into()))
}

fn joined(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<Registers> {
    let mut all = Registers::default();
    for key in keys {
        if let Some((value, _)) = on.string(key)? {
            on.spend(MERGE_STEPS, 0)?;
            all.merge(&HyperLogLog::parse(&value)?)?;
        }
    }
    Ok(all)
}
