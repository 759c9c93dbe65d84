//! Iterates over keys in slot and hash order.
//!
//! A *position* (the cursor) is the 14-bit slot followed by the upper 38 bits of a key's hash. It
//! is below 2^53, so every client can represent it exactly. Keys at the same position are returned
//! together. No state is kept between calls, and a key that exists throughout a scan is returned
//! exactly once.

use std::ops::ControlFlow;

use bytes::Bytes;
use rkv_resp::arguments::scan::cursor;
use rkv_ring::slot::SLOTS;

use crate::encoding::head::Head;
use crate::error::Result;
use crate::store::key_layout::{slot_of, split_head};
use crate::{Evaluation, Table};

/// The number of key hash bits in a position.
pub(crate) const HASH_BITS: u32 = 38;

/// The remaining bits of the 48-bit hash.
const REST_BITS: u32 = 48 - HASH_BITS;

/// Returns the slot at which a SCAN with this cursor resumes.
pub fn scan_slot(text: &[u8]) -> u16 {
    let slot = cursor(text).unwrap_or(0) >> HASH_BITS;
    u16::try_from(slot).unwrap_or(SLOTS).min(SLOTS - 1)
}

/// Returns the SCAN cursor for the start of `slot`.
pub fn scan_from(slot: u16) -> u64 {
    u64::from(slot) << HASH_BITS
}

/// Passes at least `limit` keys from `position` to `visitor`, unless fewer remain before
/// `end_slot`. Includes expired keys, and omits the records' bodies. Returns the next position, which
/// is 0 after the last slot. The visitor must not read the table.
pub(crate) fn visit_keys(
    on: &Evaluation<'_>,
    (position, end_slot): (u64, u16),
    limit: usize,
    mut visitor: impl FnMut(&[u8], Head) -> Result<()>,
) -> Result<u64> {
    let mut next = Ok(scan_from(end_slot % SLOTS));
    if position >= scan_from(end_slot) {
        return next;
    }
    let hash = (position & ((1 << HASH_BITS) - 1)) << REST_BITS;
    let (from, _) = on.context.place.heads((position >> HASH_BITS) as u16, hash);
    let (_, to) = on.context.place.heads(end_slot - 1, 0);
    let (mut count, mut last) = (0, position);
    let mut visit = |store_key: &[u8], record: &[u8]| {
        let (key, hash) = split_head(store_key);
        let position = scan_from(slot_of(store_key).0) | hash >> REST_BITS;
        if count >= limit.max(1) && position > last {
            return Ok(Some(position));
        }
        (count, last) = (count + 1, position);
        visitor(key, Head::decode_header(record)?).map(|()| None)
    };
    let expected = limit.saturating_add(1);
    (on.changes).visit_heads(&from, &to, expected, &mut |store_key, record| {
        let Some(end) = visit(store_key, record).transpose() else {
            return ControlFlow::Continue(());
        };
        next = end;
        ControlFlow::Break(())
    })?;
    next
}

/// Like [`visit_keys`] up to the last slot, but returns the keys.
pub(crate) fn read_all(
    on: &Evaluation<'_>,
    position: u64,
    limit: usize,
) -> Result<(Vec<(Bytes, Head)>, u64)> {
    read_before(on, (position, SLOTS), limit)
}

fn read_before(
    on: &Evaluation<'_>,
    range: (u64, u16),
    limit: usize,
) -> Result<(Vec<(Bytes, Head)>, u64)> {
    let mut records = Vec::new();
    let next = visit_keys(on, range, limit, |key, head| {
        records.push((Bytes::copy_from_slice(key), head));
        Ok(())
    })?;
    Ok((records, next))
}

/// Like [`read_all`], but also stops after `max_empty` searches that found no key. Those occur
/// where the store's slots hold deleted keys, or those of other keyspaces.
pub(crate) fn read_within(
    on: &Evaluation<'_>,
    mut position: u64,
    limit: usize,
    max_empty: usize,
) -> Result<(Vec<(Bytes, Head)>, u64)> {
    let (mut records, mut empty) = (Vec::new(), 0);
    while position < scan_from(SLOTS)
        && let Some(used) =
            (on.changes).next_slot(on.context.place, (position >> HASH_BITS) as u16)?
    {
        let end_slot = used.saturating_add(1).min(SLOTS);
        let range = (position.max(scan_from(used)), end_slot);
        let (page, next) = read_before(on, range, limit - records.len())?;
        empty += usize::from(page.is_empty());
        records.extend(page);
        if next == 0 || records.len() >= limit || empty >= max_empty {
            return Ok((records, next));
        }
        position = next;
    }
    Ok((records, 0))
}
