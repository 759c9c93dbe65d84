//! HyperLogLog commands: PFADD, PFCOUNT and PFMERGE.

use bytes::Bytes;
use rkv_resp::Reply;

use crate::Evaluation;
use crate::error::Result;
use crate::values::hyperloglog::Registers;

pub(super) fn pfcount(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(joined(on, &args[1..])?.count()))
}

pub(super) fn pfmerge(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let all = joined(on, &args[1..])?;
    let expires_at_ms = on.string(&args[1])?.and_then(|(_, expires_at)| expires_at);
    on.put_string(&args[1], all.encode(), expires_at_ms);
    Ok(Reply::OK)
}

/// The work of decoding and merging all registers, however short their sparse encoding is.
const MERGE_STEPS: u64 = 64;

pub(super) fn pfadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    on.spend(MERGE_STEPS, 0)?;
    let current = on.string(&args[1])?;
    let (mut registers, expires_at_ms, mut is_changed) = match current {
        Some((value, expires_at_ms)) => (Registers::decode(&value)?, expires_at_ms, false),
        None => (Registers::default(), None, true),
    };
    for element in &args[2..] {
        is_changed |= registers.add(element);
    }
    if is_changed {
        on.put_string(&args[1], registers.encode(), expires_at_ms);
    }
    Ok(Reply::Integer(is_changed.into()))
}

fn joined(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<Registers> {
    let mut all = Registers::default();
    for key in keys {
        if let Some((value, _)) = on.string(key)? {
            on.spend(MERGE_STEPS, 0)?;
            all.merge(&Registers::decode(&value)?);
        }
    }
    Ok(all)
}
