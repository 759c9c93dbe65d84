//! Reads a page of a shard's records, or of its store entries for a base.

use bytes::Bytes;
use rkv_changes::protocol::{Output, Read, cursor_slot};
use rkv_changes::{Error, Position};
use rkv_ring::slot::SLOTS;
use rkv_storage::key_encoding::after;
use rkv_types::{ReadError, Table as _};

use super::key_changes::key_changes;
use super::rows::Rows;
use crate::state::scan::StateScan;
use crate::store::layout::{self, slot_cursor};

/// Maximum size of a page of records, unless one record is larger.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// The size at which a page of a base ends.
const BASE_PAGE_BYTES: usize = 1 << 20;
/// The number of store reads after which it ends.
const BASE_PAGE_READS: usize = 4_096;
/// Maximum number of entries in one of those reads.
const MAX_READ_ENTRIES: usize = 64;

/// Returns the error for a reader. Only corruption is permanent.
pub(crate) fn read_failed(error: rkv_storage::Error) -> Error {
    let text = format!("failed to read the change log: {error}");
    match error {
        rkv_storage::Error::Corrupt(_) => Error::Failed(text),
        _ => Error::Unavailable(text),
    }
}

/// Reads the records of all tracks up to `frontier` at most.
pub(crate) fn read_records(
    rows: &Rows<'_>,
    read: &Read,
    frontier: Position,
) -> Result<Output, Error> {
    let (mut records, mut through) = (Vec::new(), frontier.min(read.until));
    for track in &rows.tracks {
        let page = rows.records(
            track,
            read.after,
            &mut through,
            read.max_bytes.min(MAX_PAGE_BYTES),
        );
        records.extend(page.map_err(read_failed)?);
        records.retain(|record| record.position <= through);
    }
    let mut changes = Vec::new();
    if let Some(filter) = &read.filter {
        for record in records.drain(..) {
            let all = key_changes(&record, filter)?.into_iter();
            changes.extend(all.filter(|change| change.position > read.after));
        }
    }
    Ok(Output::Page {
        records,
        changes,
        through,
    })
}

/// Reads the store entries from `cursor` on.
pub(crate) fn read_base(state: &StateScan, cursor: &Bytes) -> Result<Output, ReadError> {
    let (mut slot, end_slot) = (cursor_slot(cursor), state.slots().end);
    let (mut entries, mut bytes, mut reads) = (Vec::new(), 0, 0);
    while slot < end_slot && reads < BASE_PAGE_READS {
        let entries_before = entries.len();
        for (start, _) in layout::slot_ranges(slot, 0) {
            // The end must be under prefix 0 too, because the table replaces its prefix.
            let end = Bytes::from([&start[..], &[0xff; 32]].concat());
            let mut next = Some(start.max(cursor.clone())).filter(|it| *it < end);
            while let Some(start) = next {
                let fitting = (BASE_PAGE_BYTES - bytes) * entries.len() / bytes.max(1);
                let max_entries = fitting.clamp(1, MAX_READ_ENTRIES);
                let page = state.read(|table| table.range(&start, &end, max_entries))?;
                reads += 1;
                next = page.get(max_entries - 1).map(|(key, _)| after(key));
                for (key, value) in page {
                    bytes += key.len() + value.len();
                    entries.push((key.clone(), value));
                    if bytes >= BASE_PAGE_BYTES {
                        return Ok(Output::Entries(entries, Some(after(&key))));
                    }
                }
            }
        }
        slot += 1;
        if entries.len() == entries_before {
            slot = state
                .read(|table| table.next_used_slot(slot))?
                .clamp(slot, end_slot);
        }
    }
    Ok(Output::Entries(
        entries,
        (slot < SLOTS).then(|| slot_cursor(slot)),
    ))
}
