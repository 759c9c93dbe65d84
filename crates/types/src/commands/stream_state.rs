//! RKV.CONSUMERS and RKV.PENDING, which restore the state of a consumer group. No Redis command sets a
//! consumer's times, or makes a deleted entry pending. Import uses them; Redis clients cannot.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::stream_groups::no_such_group;
use super::streams::id_of;
use super::{number, positive};
use crate::command::Keys::First;
use crate::error::Result;
use crate::values::consumers::{Group, Pending};
use crate::values::stream::Stream;
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("rkv.consumers", -6, First(1), consumers),
    Spec::writes("rkv.pending", -7, First(1), pending),
];

fn open(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<(Stream, Group)> {
    let opened = super::stream_reads::open(on, &args[1], &args[2])?;
    opened.map_or_else(|| no_such_group(&args[1], &args[2]), Ok)
}

/// Parses the arguments after the group name, `N` at a time.
fn rows<'a, const N: usize, T>(
    args: &'a [Bytes],
    parse: impl Fn(&'a [Bytes; N]) -> Result<T>,
) -> Result<Vec<T>> {
    match args[3..].as_chunks::<N>() {
        (rows, []) => rows.iter().map(parse).collect(),
        _ => Err(CommandError::Syntax.into()),
    }
}

/// `RKV.CONSUMERS key group (name seen-ms active-ms)...`: creates or updates consumers. An active time
/// of -1 means never.
fn consumers(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let to_log = |unix_ms| on.context.clock_offset.to_log(unix_ms);
    let rows = rows(args, |[name, seen, active]| {
        let (seen_ms, active_ms) = (positive(seen)?, u64::try_from(number(active)?).ok());
        Ok((name, to_log(seen_ms), active_ms.map(to_log)))
    })?;
    let (stream, mut group) = open(on, args)?;
    for (name, seen_ms, active_ms) in rows {
        group.seen(on, &stream, name)?;
        if let Some(consumer) = group.consumer(on, &stream, name)? {
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
        }
    }
    group.save(on, &stream);
    Ok(Reply::OK)
}

/// `RKV.PENDING key group (id consumer delivery-ms count)...`: creates or replaces pending entries.
fn pending(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let rows = rows(args, |[id, consumer, delivered, count]| {
        let pending = Pending {
            consumer: consumer.clone(),
            delivered_ms: on.context.clock_offset.to_log(positive(delivered)?),
            count: positive(count)?,
        };
        Ok((id_of(id, 0)?, pending))
    })?;
    let (stream, mut group) = open(on, args)?;
    for (id, pending) in rows {
        let before = group.get(on, &stream, id)?;
        if pending.is_released() {
            group.release(on, &stream, id, before.as_ref(), pending.count)?;
            continue;
        }
        if group.consumer(on, &stream, &pending.consumer)?.is_none() {
            group.seen(on, &stream, &pending.consumer)?;
        }
        group.deliver(on, &stream, id, before.as_ref(), &pending)?;
    }
    group.save(on, &stream);
    Ok(Reply::OK)
}
