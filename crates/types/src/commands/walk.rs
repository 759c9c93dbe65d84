//! SCAN, KEYS and RANDOMKEY, which iterate over keys in slot and hash order.
//!
//! A *position* (the cursor) is the 14-bit slot followed by the upper 38 bits of a key's hash. It
//! is below 2^53, so every client can represent it exactly. Keys at the same position are returned
//! together. No state is kept between calls, and a key that exists throughout a scan is returned
//! exactly once.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::scan::{Options, cursor};
use rkv_ring::slot::SLOTS;

use super::scan::page;
use crate::encoding::head::{Body, Head};
use crate::error::{Result, reject};
use crate::store::budget::ELEMENT_BYTES;
use crate::store::key_layout::key_of;
use crate::{Evaluation, Table};

/// The number of key hash bits in a position.
const HASH_BITS: u32 = 38;
/// The remaining bits of the 48-bit hash.
const REST_BITS: u32 = 48 - HASH_BITS;
/// The cap on SCAN's COUNT: the number of keys that one call examines.
const MAX_SCAN_KEYS: usize = 5_000;
/// The number of adjacent keys from which RANDOMKEY picks one.
const NEIGHBOURS: usize = 64;

/// Returns the slot at which a SCAN with this cursor resumes.
pub fn scan_slot(text: &[u8]) -> u16 {
    let slot = cursor(text).unwrap_or(0) >> HASH_BITS;
    u16::try_from(slot).unwrap_or(SLOTS).min(SLOTS - 1)
}

/// Returns the SCAN cursor for the start of `slot`.
pub fn scan_from(slot: u16) -> u64 {
    u64::from(slot) << HASH_BITS
}

/// The result of scanning one page of keys for expired ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiryScan {
    /// The expired keys. Any write command that accesses them, such as DEL, removes them.
    pub keys: Vec<Bytes>,
    /// The position at which to resume, or 0 if the scan is complete.
    pub next: u64,
    /// The earliest expiry time among the page's unexpired keys, in Unix milliseconds. `u64::MAX`
    /// if none has a TTL.
    pub then_ms: u64,
    /// The number of unexpired keys in the page that have a TTL.
    pub ending: u64,
}

pub(crate) fn scan_expired(
    on: &mut Evaluation<'_>,
    position: u64,
    limit: usize,
) -> Result<ExpiryScan> {
    let (records, next) = read_all(on, position, limit)?;
    let (mut keys, mut then_ms, mut ending) = (Vec::new(), u64::MAX, 0);
    for (key, head) in records {
        match on.has_expired(&head) {
            true => keys.push(key),
            false => {
                then_ms = then_ms.min(head.expires_at_ms.unwrap_or(u64::MAX));
                ending += u64::from(head.expires_at_ms.is_some());
            }
        }
    }
    Ok(ExpiryScan {
        keys,
        next,
        then_ms,
        ending,
    })
}

/// Like [`read_all`], but omits expired keys.
fn read(on: &mut Evaluation<'_>, position: u64, limit: usize) -> Result<(Vec<(Bytes, Head)>, u64)> {
    let (mut records, next) = read_all(on, position, limit)?;
    records.retain(|(_, head)| !on.has_expired(head));
    Ok((records, next))
}

/// Reads at least the requested number of keys from `position`, unless fewer remain. Includes
/// expired keys, and omits the records' bodies. Also returns the next position, which is 0 at the
/// end.
fn read_all(on: &Evaluation<'_>, position: u64, limit: usize) -> Result<(Vec<(Bytes, Head)>, u64)> {
    read_within(on, position, limit, usize::MAX)
}

/// Like [`read_all`], but also stops after `max_empty` searches that found no key. Those occur
/// where the store's slots hold the keys of other keyspaces.
pub(crate) fn read_within(
    on: &Evaluation<'_>,
    position: u64,
    limit: usize,
    max_empty: usize,
) -> Result<(Vec<(Bytes, Head)>, u64)> {
    let key_prefix = on.context.place;
    let (mut records, mut position, mut empty) = (Vec::new(), position, 0);
    loop {
        let slot = u16::try_from(position >> HASH_BITS).unwrap_or(SLOTS);
        let next = match slot < SLOTS {
            true => on.changes.next_slot(key_prefix, slot)?,
            false => None,
        };
        let Some(next) = next else {
            return Ok((records, 0));
        };
        if next > slot {
            position = u64::from(next) << HASH_BITS;
        }
        let position_of = |hash: u64| u64::from(next) << HASH_BITS | hash >> REST_BITS;
        let hash = (position & ((1 << HASH_BITS) - 1)) << REST_BITS;
        let (from, end) = key_prefix.heads(next, hash);
        let remaining = limit.saturating_sub(records.len()).max(1);
        let mut heads = on.changes.range(&from, &end, remaining + 1)?;
        position = match heads.get(remaining) {
            None => u64::from(next + 1) << HASH_BITS,
            Some((last, _)) => {
                let last = position_of(key_of(last).1);
                heads.retain(|(head, _)| position_of(key_of(head).1) < last);
                match heads.is_empty() {
                    false => last,
                    // One position has more keys than requested, so read all of them.
                    true => {
                        let following = (last & ((1 << HASH_BITS) - 1)) + 1;
                        let to = match following >> HASH_BITS {
                            0 => key_prefix.heads(next, following << REST_BITS).0,
                            _ => end,
                        };
                        heads = on.changes.range(&from, &to, usize::MAX)?;
                        last + 1
                    }
                }
            }
        };
        empty += usize::from(heads.is_empty());
        for (head, value) in heads {
            // Keep no value, which may be large.
            let body = Body::Inline(Bytes::new());
            records.push((
                key_of(&head).0,
                Head {
                    body,
                    ..Head::decode(value)?
                },
            ));
        }
        if records.len() >= limit || empty >= max_empty {
            let is_over = position >> HASH_BITS >= u64::from(SLOTS);
            return Ok((records, if is_over { 0 } else { position }));
        }
    }
}

pub(super) fn scan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(position) = cursor(&args[1]) else {
        return reject("ERR invalid cursor");
    };
    let options = Options::parse(&args[2..], true)?;
    let (records, next) = read(on, position, options.count.min(MAX_SCAN_KEYS))?;
    let is_wanted = |(key, head): &(Bytes, Head)| {
        let is_of_kind = |kind: &Bytes| kind.eq_ignore_ascii_case(head.kind.name().as_bytes());
        options.kind.is_none_or(is_of_kind) && options.pattern.is_none_or(|p| on.matches(p, key))
    };
    let matching = records.into_iter().filter(is_wanted);
    Ok(page(next, matching.map(|(key, _)| key).collect()))
}

pub(super) fn keys(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (mut all, mut position) = (Vec::new(), 0);
    loop {
        let (records, next) = read(on, position, MAX_SCAN_KEYS)?;
        let names = records.into_iter().map(|(key, _)| key);
        for key in names.filter(|key| on.matches(&args[1], key)) {
            on.hold(key.len() + ELEMENT_BYTES)?;
            // The key may share its buffer with keys that do not match.
            all.push(Bytes::copy_from_slice(&key));
        }
        if next == 0 {
            return Ok(Reply::bulks(all));
        }
        position = next;
    }
}

pub(super) fn random(on: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    let begin = on.random() >> (64 - 14 - HASH_BITS);
    let (mut records, mut next) = read(on, begin, NEIGHBOURS)?;
    if next == 0 {
        // Wrap around to the first keys.
        let (first, following) = read(on, 0, NEIGHBOURS)?;
        let is_new = |(key, _): &(Bytes, Head)| !records.iter().any(|(other, _)| key == other);
        let first: Vec<_> = first.into_iter().filter(is_new).collect();
        records.extend(first);
        next = following;
    }
    while records.is_empty() && next != 0 {
        (records, next) = read(on, next, NEIGHBOURS)?;
    }
    match records.len() {
        0 => Ok(Reply::Null),
        count => {
            let chosen = on.random_below(count);
            Ok(Reply::Bulk(records.swap_remove(chosen).0))
        }
    }
}
