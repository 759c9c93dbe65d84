//! XNACK, which releases pending entries, and the CLAIM option of XREADGROUP, which delivers released
//! and idle entries again.

use std::collections::BinaryHeap;

use bytes::Bytes;
use rkv_resp::{Reply, integer};

use super::number;
use super::stream_reads::{no_group, open};
use super::streams::{entry, ids_of};
use crate::Evaluation;
use crate::error::{Result, reject};
use crate::values::consumers::{Group, MAX_DELIVERIES, Pending};
use crate::values::stream::{Id, Stream};

/// The number of pending entries that a search for idle ones reads at a time.
const PAGE_ENTRIES: usize = 128;

/// The effect of XNACK on a delivery count.
#[derive(Clone, Copy)]
enum CountChange {
    Subtract(u64),
    Set(u64),
}

/// The arguments of XNACK.
struct Release {
    ids: Vec<Id>,
    count: CountChange,
    /// FORCE: entries of the stream that are not pending are released too.
    is_forced: bool,
}

impl Release {
    fn parse(mode: &[u8], mut options: &[Bytes]) -> Result<Release> {
        let mut count = match &mode.to_ascii_uppercase()[..] {
            b"SILENT" => CountChange::Subtract(1),
            b"FAIL" => CountChange::Subtract(0),
            b"FATAL" => CountChange::Set(MAX_DELIVERIES),
            _ => return reject("ERR mode must be SILENT, FAIL, or FATAL"),
        };
        let (mut ids, mut is_forced) = (None, false);
        while let [option, tail @ ..] = options {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            options = match tail {
                [length, tail @ ..] if is("IDS") => {
                    let Some(Ok(length @ 1..)) = integer::parse(length).map(usize::try_from) else {
                        return reject("ERR numids must be a positive integer");
                    };
                    let Some((listed, tail)) = tail.split_at_checked(length) else {
                        return reject("ERR number of IDs doesn't match numids");
                    };
                    ids = Some(listed);
                    tail
                }
                [value, tail @ ..] if is("RETRYCOUNT") => {
                    let Ok(value) = u64::try_from(number(value)?) else {
                        return reject("ERR Invalid RETRYCOUNT value, must be >= 0");
                    };
                    count = CountChange::Set(value);
                    tail
                }
                _ if is("FORCE") => {
                    is_forced = true;
                    tail
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return reject(format!("ERR Unrecognized XNACK option '{option}'"));
                }
            };
        }
        let Some(ids) = ids else {
            return reject("ERR syntax error, expected IDS keyword");
        };
        Ok(Release {
            ids: ids_of(ids)?,
            count,
            is_forced,
        })
    }
}

pub(super) fn xnack(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some((stream, mut group)) = open(on, &args[1], &args[2])? else {
        return no_group(&args[1], &args[2], "");
    };
    let release = Release::parse(&args[3], &args[4..])?;
    let mut released = 0;
    for id in release.ids {
        let before = group.get(on, &stream, id)?;
        let deliveries = match &before {
            Some(before) => before.count,
            None if release.is_forced && stream.get(on, id)?.is_some() => 0,
            None => continue,
        };
        let count = match release.count {
            CountChange::Subtract(count) => deliveries.saturating_sub(count),
            CountChange::Set(count) => count,
        };
        group.release(on, &stream, id, before.as_ref(), count)?;
        released += 1;
    }
    if released > 0 {
        group.save(on, &stream);
    }
    Ok(Reply::Integer(released))
}

/// Returns an entry as CLAIM reports it: with its idle time and its earlier deliveries.
pub(super) fn entry_with_history(stored: (Id, Bytes), idle_ms: u64, count: u64) -> Result<Reply> {
    let mut reply = entry(stored)?;
    if let Reply::Array(parts) = &mut reply {
        parts.extend([idle_ms, count].map(Reply::count));
    }
    Ok(reply)
}

/// Transfers up to `max_count` idle entries to `consumer` and returns them, the longest idle first.
pub(super) fn claim_idle(
    on: &mut Evaluation<'_>,
    (stream, group): (&Stream, &mut Group),
    consumer: &Bytes,
    min_idle_ms: u64,
    max_count: usize,
) -> Result<Vec<Reply>> {
    let now_ms = on.context.now_ms;
    let (ids, oldest_ms) = find_idle(on, (stream, group), min_idle_ms, max_count)?;
    group.oldest_delivery_ms = oldest_ms.unwrap_or(now_ms);
    let wait_ms = oldest_ms.map(|ms| ms.saturating_add(min_idle_ms).saturating_sub(now_ms));
    on.ready_in_ms = on.ready_in_ms.into_iter().chain(wait_ms).min();
    let mut claimed = Vec::with_capacity(ids.len());
    for id in ids {
        let Some((before, fields)) = group.get(on, stream, id)?.zip(stream.get(on, id)?) else {
            continue;
        };
        let now = Pending {
            consumer: consumer.clone(),
            delivered_ms: now_ms,
            count: before.count + 1,
        };
        group.mark_active(consumer);
        group.deliver(on, stream, id, Some(&before), &now)?;
        let idle_ms = before.idle_ms(now_ms).min(on.context.unix_ms());
        claimed.push(entry_with_history((id, fields), idle_ms, before.count)?);
    }
    Ok(claimed)
}

/// Returns the IDs to claim, and the next [`Group::oldest_delivery_ms`], which is `None` if no entry
/// can become idle. An entry that was deleted from the stream stays pending, but is never claimed.
fn find_idle(
    on: &Evaluation<'_>,
    (stream, group): (&Stream, &Group),
    min_idle_ms: u64,
    max_count: usize,
) -> Result<(Vec<Id>, Option<u64>)> {
    let is_idle = |delivered_ms| on.context.now_ms.saturating_sub(delivered_ms) >= min_idle_ms;
    let bound_ms = group.oldest_delivery_ms;
    if group.pending > 0 && !is_idle(bound_ms) {
        return Ok((Vec::new(), Some(bound_ms)));
    }
    let (mut chosen, mut oldest_ms) = (BinaryHeap::<(u64, Id)>::new(), None::<u64>);
    let mut next = Some(stream.first());
    'search: while let Some(from) = next {
        let read_page = || group.pending_of(on, stream, (from, Id::MAX), PAGE_ENTRIES, None);
        let page = on.briefly(read_page)?;
        next = page
            .get(PAGE_ENTRIES - 1)
            .and_then(|(id, _)| id.checked_add(1));
        for (id, Pending { delivered_ms, .. }) in page {
            match chosen.peek().filter(|_| chosen.len() == max_count) {
                Some((newest_ms, _)) if *newest_ms <= bound_ms => break 'search,
                Some((newest_ms, _)) if *newest_ms <= delivered_ms => continue,
                _ => {}
            }
            if is_idle(delivered_ms) {
                if on.briefly(|| stream.get(on, id))?.is_none() {
                    continue;
                }
                chosen.push((delivered_ms, id));
                if chosen.len() > max_count {
                    chosen.pop();
                }
            }
            oldest_ms = Some(oldest_ms.map_or(delivered_ms, |ms| ms.min(delivered_ms)));
        }
    }
    let ids = chosen.into_sorted_vec().into_iter().map(|(_, id)| id);
    Ok((ids.collect(), oldest_ms))
}
