//! Exports one shard of a snapshot.
//!
//! Its holder sends pages of stored metadata records, which contain strings and small collections
//! whole. Only larger collections and streams are read with commands.

use bytes::Bytes;
use rkv_groups::export::frozen::Position;
use rkv_groups::machine::backup::{Cursor, Page};
use rkv_records::{Content, Record};
use rkv_types::values::stored_key::{InlineValue, StoredKey};
use tokio::sync::mpsc;

use super::{Source, send};
use crate::records::error::RecordError;
use crate::records::keyspace::{INITIAL_BATCH_KEYS, Keyspace, next_batch_keys};
use crate::records::strong::Strong;

/// Timeout of a page of a machine. Serializing a large state takes seconds.
const MACHINE_TIMEOUT_MS: u64 = 30_000;

/// A key of a page.
enum Key {
    Whole(Record),
    /// Its value must be read with commands.
    Unread(Bytes),
}

/// Sends the lines of all keys of a shard, with marks at the start of some slots.
pub(super) async fn export(
    source: &Source,
    position: &Position,
    to: &mpsc::Sender<Bytes>,
) -> Result<(), RecordError> {
    let frozen = Keyspace::Strong(Strong {
        snapshot: Some(position.clone()),
        ..source.keyspace.clone()
    });
    let timeout_ms = u64::from(source.is_machine) * MACHINE_TIMEOUT_MS;
    let mut batch_keys = INITIAL_BATCH_KEYS;
    let mut next = Some(Cursor::at_slot(position.slots.0));
    while let Some(cursor) = next {
        let request = position.page(&cursor);
        let page = source.keyspace.send_within(request, timeout_ms).await?;
        let mut lines = Vec::with_capacity(page.len() + page.len() / 2);
        let corrupt = || RecordError::Refused("a replica sent a corrupt page".to_owned());
        let page = Page::decode(page).ok_or_else(corrupt)?;
        let keys = decode(source, page.states, position)?;
        let unread = Vec::from_iter(keys.iter().filter_map(|key| match key {
            Key::Whole(_) => None,
            Key::Unread(key) => Some(key.clone()),
        }));
        let (mut unread, mut batch) = (&unread[..], Vec::new().into_iter());
        for key in keys {
            if let Key::Whole(record) = key {
                record.write_line(&mut lines);
                continue;
            }
            if batch.len() == 0 {
                let (now, later) = unread.split_at(batch_keys.min(unread.len()));
                let pieces = frozen.read(now).await?;
                batch_keys = next_batch_keys(batch_keys, &pieces);
                (unread, batch) = (later, pieces.into_iter());
            }
            if let Some(piece) = batch.next().flatten()
                && !frozen.export_key(piece, &mut lines, to).await?
            {
                return Err(RecordError::Stopping);
            }
        }
        next = page.next;
        if let Some(next) = next
            .as_ref()
            .filter(|it| **it == Cursor::at_slot(it.slot()))
        {
            let mark = format!("{{\"next\":{}}}\n", rkv_types::scan_from(next.slot()));
            lines.extend_from_slice(mark.as_bytes());
        }
        if !lines.is_empty() {
            send(to, lines).await?;
        }
    }
    Ok(())
}

/// Returns the keys of a page that exist at the time of the snapshot.
fn decode(
    source: &Source,
    page: Vec<(Bytes, Bytes)>,
    position: &Position,
) -> Result<Vec<Key>, RecordError> {
    let offset = rkv_types::ClockOffset(position.clock_offset_ms);
    let max_bytes = source.keyspace.node_core.bounds().value_bytes;
    let mut keys = Vec::with_capacity(page.len());
    for (key, stored) in page {
        let (content, ends_ms) = match source.is_machine {
            true => (Content::String(stored), None),
            false => match StoredKey::decode_with(stored, position.time_ms, offset) {
                Ok(StoredKey::Expired) => continue,
                // A longer string must be sent in chunks.
                Ok(StoredKey::Inline(value, ends_ms)) if !matches!(&value, InlineValue::String(it) if it.len() > max_bytes) => {
                    (value.into(), ends_ms)
                }
                Ok(_) => {
                    keys.push(Key::Unread(key));
                    continue;
                }
                Err(error) => {
                    let text = format!("failed to export '{}': {error}", key.escape_ascii());
                    return Err(RecordError::Refused(text));
                }
            },
        };
        keys.push(Key::Whole(Record::new(key, content, ends_ms)));
    }
    Ok(keys)
}
