//! Background deletion of dropped collections and of hidden ranges.
//!
//! The leader finds their markers (see `elements::markers`), and deletes the elements in pages. A
//! marker's value records the progress, so that no page has to skip the tombstones of earlier pages.

use bytes::Bytes;

use crate::elements::displaced::Mirror;
use crate::elements::hidden;
use crate::error::{Result, Stop};
use crate::key_scan::read_all;
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag};
use crate::{Context, Evaluation, KeyPrefix, ReadError, Table, Write};

/// Approximate maximum size of the values that one step of a sweep reads.
const SWEEP_PAGE_BYTES: usize = 2 << 20;

/// The byte range of the collection ID in a marker's store key.
const MARKED_ID: std::ops::Range<usize> = ID.end + 1..ID.end + 9;

/// Returns the half-open store key range of a slot's drop markers. A new leader scans it for work
/// that its predecessor left unfinished.
pub fn notes(key_prefix: KeyPrefix, slot: u16) -> (Bytes, Bytes) {
    let from = key_prefix.parts(slot, 0, Tag::Dropped).freeze();
    // The next tag: collection ID 0 also holds the expiry index.
    let to = key_prefix.parts(slot, 0, Tag::Field).freeze();
    (from, to)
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

/// Scans a page of about `max_count` keys from `position` for expired ones. The first position is
/// 0.
pub fn ended(
    table: &dyn Table,
    now_ms: u64,
    position: u64,
    max_count: usize,
) -> Result<ExpiryScan, ReadError> {
    let context = Context {
        now_ms,
        ..Context::default()
    };
    let on = Evaluation::new(table, context);
    let (records, next) = read_all(&on, position, max_count).map_err(Stop::into_read_error)?;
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

/// Returns the writes that delete the next `max_count` elements of the collection with the drop
/// or trim `marker`. They also update the marker, or delete it after the last page. Returns
/// no writes if the marker no longer exists.
pub fn sweep(table: &dyn Table, marker: &Bytes, max_count: usize) -> Result<Vec<Write>, ReadError> {
    let Some(reached) = table.get(marker)? else {
        return Ok(Vec::new());
    };
    let id = u64::from_be_bytes(marker[MARKED_ID].try_into().expect("8 bytes"));
    let under = |id: u64| Bytes::from([&marker[..ID.start], &id.to_be_bytes()].concat());
    if marker.len() > MARKED_ID.end {
        let (mut writes, progress) = hidden::sweep_page(table, &under(id), &reached, max_count)?;
        Mirror::of(table, under(id))?.extend(&mut writes);
        writes.push((marker.clone(), progress));
        return Ok(writes);
    }
    let from = if reached.is_empty() {
        under(id)
    } else {
        reached
    };
    // A page is read with its values. The first one serves as an estimate of their size.
    let first = table.range(&from, &under(id + 1), 1)?;
    let value_bytes = first.first().map_or(0, |(_, value)| value.len());
    let max_count = max_count.min(SWEEP_PAGE_BYTES / value_bytes.max(1) + 1);
    let page = table.range(&from, &under(id + 1), max_count)?;
    let progress = match page.last() {
        Some((last, _)) if page.len() == max_count => Some(after(last)),
        _ => None,
    };
    let deletes = page.into_iter().map(|(key, _)| (key, None));
    Ok(deletes.chain([(marker.clone(), progress)]).collect())
}
