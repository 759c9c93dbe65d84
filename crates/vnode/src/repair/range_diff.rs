//! Compares a key range ("stretch") of the local replica with a peer's digests.
//!
//! This is the responder's side of an anti-entropy exchange. [`crate::repair::anti_entropy`] is the
//! initiator's.

use bytes::Bytes;
use rkv_messages::items::{BadItems, ItemsWriter, read_items};
use rkv_storage::key_encoding::after;
use rkv_storage::{Error, Space, Store};

use crate::replica_store::{Contents, Page};

#[doc(hidden)]
pub use crate::compat::range_diff_names::*;

/// Maximum number of digests compared in one step. Bounds the delay of a request queued behind it.
pub const MAX_RANGE_ENTRIES: usize = 256;
/// Approximate limit on the bytes of entries in one message.
pub const FILL_BYTES: usize = 512 << 10;
/// The most pages that the responder reads for one request.
pub(crate) const MAX_PAGES: usize = 2;

/// The fields of a [`rkv_messages::message::Message::Compare`].
pub struct RangeRequest {
    /// The first store key of the range.
    pub from: Bytes,
    /// The exclusive end of the range.
    pub to: Bytes,
    /// Whether the initiator also wants the entries that it is missing.
    pub both_ways: bool,
    /// Entries deleted or expired by this Unix time are not sent if the initiator lacks their key.
    pub spared_ms: Option<u64>,
    /// The initiator's keys and digests.
    pub digests: Bytes,
}

/// The result of comparing a key range.
#[derive(Debug, Default)]
pub struct RangeDiff {
    /// Positions, in the digest list, of the entries that are missing or different locally.
    pub lacking: Vec<u32>,
    /// The subset of `lacking` whose keys do not exist locally.
    pub absent: Vec<u32>,
    /// Whether a local entry was skipped because of [`RangeRequest::spared_ms`].
    pub spared: bool,
    /// The exclusive end of the range that was compared.
    pub upto: Bytes,
    /// The encoded entries that are missing or different at the initiator.
    pub items: Bytes,
}

/// Compares the local entries in a key range with the initiator's digests. In a two-way exchange,
/// stops early after collecting about `max_bytes` of entries for the initiator. Fails if the
/// digests are malformed or the store cannot be read.
pub fn answer(
    store: &dyn Store,
    contents: Contents<'_>,
    range: RangeRequest,
    max_bytes: usize,
) -> Result<RangeDiff, Uncomparable> {
    let RangeRequest {
        from,
        to,
        both_ways,
        spared_ms,
        digests,
    } = range;
    let Contents {
        holding: replica,
        vnode,
    } = contents;
    let mut theirs = read_items(digests)?;
    let (start, end) = replica.range(Space::Data);
    let (from, to) = (from.max(start), to.min(end));
    let mut items = ItemsWriter::new();
    let mut diff = RangeDiff::default();
    let mut next_theirs = 0usize;
    let (mut cursor, mut pages) = (from, 0);
    let page_entries = replica.page_entries(MAX_RANGE_ENTRIES);
    diff.upto = loop {
        let Page { entries, next } =
            replica.page_step(store, &cursor..&to, page_entries, max_bytes)?;
        pages += 1;
        for (key, value) in &entries {
            while theirs
                .get(next_theirs)
                .is_some_and(|(their, _)| their < key)
            {
                diff.lacking.push(next_theirs as u32);
                diff.absent.push(next_theirs as u32);
                next_theirs += 1;
            }
            let same = match theirs.get(next_theirs) {
                Some((their, digest)) if their == key => {
                    let same = digest[..] == vnode.digest(value).to_le_bytes();
                    if !same {
                        diff.lacking.push(next_theirs as u32);
                    }
                    next_theirs += 1;
                    same
                }
                _ if is_spared(store, contents, (key, value), spared_ms)? => {
                    diff.spared = true;
                    true
                }
                _ => false,
            };
            if both_ways && !same {
                items.push(key, value);
            }
            if items.bytes() >= max_bytes {
                diff.upto = after(key);
                diff.items = items.finish();
                return Ok(diff);
            }
        }
        match next {
            Some(next) if entries.is_empty() || pages == MAX_PAGES => {
                // This replica has many more entries here, or deleted ones. The initiator asks again
                // for the rest.
                theirs.truncate(theirs.partition_point(|(key, _)| *key < next));
                break next;
            }
            Some(next) => cursor = next,
            None => break to,
        }
    };
    let behind = next_theirs as u32..theirs.len() as u32;
    diff.lacking.extend(behind.clone());
    diff.absent.extend(behind);
    diff.items = items.finish();
    Ok(diff)
}

/// Returns whether an entry was deleted or expired by `spared_ms`. A peer that lacks its key may
/// have reaped it already, even if this replica has not purged the value or element yet.
pub fn is_spared(
    store: &dyn Store,
    contents: Contents<'_>,
    (key, entry): (&Bytes, &Bytes),
    spared_ms: Option<u64>,
) -> Result<bool, Error> {
    let Some(spared_ms) = spared_ms else {
        return Ok(false);
    };
    let gone_ms = match contents.gone_ms(store, key, entry)? {
        None => {
            let tombstone = contents.purged(store, (key, entry), spared_ms)?;
            tombstone.and_then(|tombstone| contents.vnode.nature(&tombstone).trace_ms)
        }
        gone_ms => gone_ms,
    };
    Ok(gone_ms.is_some_and(|gone_ms| gone_ms <= spared_ms))
}

/// The reason why a key range could not be compared.
#[derive(Debug, thiserror::Error)]
pub enum Uncomparable {
    /// The digest list is malformed.
    #[error(transparent)]
    Bad(#[from] BadItems),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] Error),
}
