//! Iterates over keys in slot and hash order.
//!
//! A *position* (the cursor) is the 14-bit slot followed by the upper 38 bits of a key's hash. It
//! is below 2^53, so every client can represent it exactly. Keys at the same position are returned
//! together. No state is kept between calls, and a key that exists throughout a scan is returned
//! exactly once.

use bytes::Bytes;
use rkv_resp::arguments::scan::cursor;
use rkv_ring::slot::SLOTS;

use crate::encoding::head::{Body, Head};
use crate::error::Result;
use crate::store::key_layout::key_of;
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

/// Reads at least the requested number of keys from `position`, unless fewer remain. Includes
/// expired keys, and omits the records' bodies. Also returns the next position, which is 0 at the
/// end.
pub(crate) fn read_all(
    on: &Evaluation<'_>,
    position: u64,
    limit: usize,
) -> Result<(Vec<(Bytes, Head)>, u64)> {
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
