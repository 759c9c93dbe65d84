//! Background deletion of dropped collections.
//!
//! Dropping a large collection deletes its metadata record immediately and writes a *drop marker*
//! (a "note") with the collection's ID. The leader then deletes the elements in pages. The marker's
//! value records the progress, so that no page has to skip the tombstones of earlier pages.
//!
//! A *trim marker* is a drop marker with one more byte in its key. It stands for the
//! [hidden ranges](crate::elements::hidden) of a collection that still exists.

use bytes::Bytes;

use crate::commands::walk::{self, ExpiryScan};
use crate::elements::Elements;
use crate::elements::displaced::Mirror;
use crate::elements::hidden;
use crate::encoding::head::Split;
use crate::error::Stop;
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag};
use crate::{Context, Evaluation, KeyPrefix, ReadError, Table, Write};

/// Approximate maximum size of the values that one step of a sweep reads.
const SWEEP_PAGE_BYTES: usize = 2 << 20;

/// The byte range of the collection ID in a marker's store key.
const MARKED_ID: std::ops::Range<usize> = ID.end + 1..ID.end + 9;

/// Returns the drop marker of the collection to which the store key `key` belongs.
fn drop_marker(key: &[u8]) -> Bytes {
    let marker = [&key[..ID.start], &[0; 8], &[Tag::Dropped as u8], &key[ID]];
    marker.concat().into()
}

/// Returns the trim marker of the collection to which the store key `key` belongs.
pub(crate) fn trim_marker(key: &[u8]) -> Bytes {
    after(&drop_marker(key))
}

impl Evaluation<'_> {
    /// Leaves all entries under the store key prefix `collection` to the sweeper.
    pub(crate) fn drop_elements(&mut self, collection: &[u8], has_hidden: bool) {
        if has_hidden {
            self.changes.delete(trim_marker(collection));
        }
        let marker = drop_marker(collection);
        self.changes.put(marker.clone(), Bytes::new());
        self.dropped.push(marker);
    }

    /// Drops the elements of the collection at `key`, and all records about them.
    pub(crate) fn drop_collection(&mut self, key: &[u8], split: &Split) {
        let slot = Elements::of(key, split).slot;
        let collection = self.context.place.collection(slot, split.id);
        self.drop_elements(&collection, split.has_hidden);
        if split.home.is_some()
            && let Err(error) = self.forget_displaced(&collection)
        {
            self.fail_later(error);
        }
    }

    /// Prepares a command's access to a collection that is displaced or has hidden ranges.
    pub(crate) fn open_extended(
        &mut self,
        key: &[u8],
        split: &mut Split,
        is_write: bool,
    ) -> Result<(), ReadError> {
        let slot = Elements::of(key, split).slot;
        let collection = self.context.place.collection(slot, split.id).freeze();
        // The sweeper does not update metadata records, so the flag may be outdated.
        split.has_hidden =
            split.has_hidden && self.changes.get(&trim_marker(&collection))?.is_some();
        match is_write && split.home.is_some() {
            true => self.mirror(collection),
            false => Ok(()),
        }
    }
}

/// Returns the half-open store key range of a slot's drop markers. A new leader scans it for work
/// that its predecessor left unfinished.
pub fn notes(key_prefix: KeyPrefix, slot: u16) -> (Bytes, Bytes) {
    let from = key_prefix.parts(slot, 0, Tag::Dropped).freeze();
    // The next tag: collection ID 0 also holds the expiry index.
    let to = key_prefix.parts(slot, 0, Tag::Field).freeze();
    (from, to)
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
    let mut evaluation = Evaluation::new(table, context);
    walk::scan_expired(&mut evaluation, position, max_count).map_err(|stop| match stop {
        Stop::Unreadable(error) => error,
        Stop::Rejected(text) => ReadError(text.into_owned()),
    })
}

/// Returns the writes that delete the next `max_count` elements of the collection with the drop
/// or trim marker `marker`. They also update the marker, or delete it after the last page. Returns no writes
/// if the marker no longer exists.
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
