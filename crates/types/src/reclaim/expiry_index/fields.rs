//! The entry of a hash with field TTLs in the expiry index, and the deletion of expired fields.
//!
//! The entry has the expiry time of the hash's earliest field. However many fields have a TTL, there
//! is one entry, so RENAME and DEL do not depend on their number.
//!
//! ```text
//!  ... | expiry time (8) | hash of key (16) | marker   ->   marker | key
//! ```
//!
//! The entry of a key's own TTL has a value only if its name has 16 bytes.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{ExpiredEntry, TtlChange, TtlChangeKind, position};
use crate::encoding::head::Type;
use crate::error::Stop;
use crate::store::key_layout::Tag;
use crate::values::members::Members;
use crate::{Entry, Evaluation, EventClasses, KeyEvent, ReadError};

const MARKER: &[u8] = b"f";
/// The length of the store key after the expiry time.
pub(super) const NAME_BYTES: usize = 16 + MARKER.len();

impl Evaluation<'_> {
    /// Moves the entry of a hash after its earliest field expiry time has changed.
    pub(crate) fn reindex_fields(
        &mut self,
        slot: u16,
        key: &[u8],
        from: Option<u64>,
        to: Option<u64>,
    ) {
        let stem = self.context.place.stem(slot, 0, Tag::Expiry);
        let name = xxh3_128(key).to_be_bytes();
        for (time, kind) in [(from, TtlChangeKind::Removed), (to, TtlChangeKind::Added)] {
            let Some(time) = time.map(u64::to_be_bytes) else {
                continue;
            };
            let entry = self.changes.join(&[&stem, &time, &name, MARKER]);
            if kind == TtlChangeKind::Added {
                let value = self.changes.join(&[MARKER, key]);
                self.changes.put(entry.clone(), value);
            } else {
                self.changes.delete(entry.clone());
            }
            self.ttls.push(TtlChange {
                entry,
                kind,
                is_for_fields: true,
            });
        }
    }

    /// See [`Evaluation::expire_entry`].
    pub(super) fn expire_fields_entry(
        &mut self,
        (entry, value): &Entry,
        max_fields: usize,
        classes: EventClasses,
        events: &mut Vec<KeyEvent>,
    ) -> Result<ExpiredEntry, ReadError> {
        let key = value.slice(MARKER.len()..);
        let expired = self.delete_expired(&key, max_fields, classes, events)?;
        if self.changes.written(entry).is_none() {
            // More fields have this expiry time, so the caller must return to the entry.
            let (slot, time) = position(entry);
            let next = self.stored_head(&key)?.and_then(|head| head.field_expiry);
            let next = next.map(|it| it.first_ms()).filter(|next| *next == time);
            self.reindex_fields(slot, &key, Some(time), next);
        }
        Ok(expired)
    }

    /// Deletes a key if it has expired, and otherwise up to `max_fields` of its expired fields.
    /// Appends the events that `classes` enables.
    pub(crate) fn delete_expired(
        &mut self,
        key: &Bytes,
        max_fields: usize,
        classes: EventClasses,
        events: &mut Vec<KeyEvent>,
    ) -> Result<ExpiredEntry, ReadError> {
        let mut expired = ExpiredEntry {
            key: None,
            bytes: 0,
            fields: 0,
        };
        let Some(head) = self.stored_head(key)? else {
            return Ok(expired);
        };
        expired.bytes = head.bytes();
        let now_ms = self.context.now_ms;
        let names: &[(u8, &'static str)] = if self.has_expired(&head) {
            self.writes = true;
            self.remove_expired(key, &head);
            match head.ends_ms() == head.expires_at_ms {
                true => &[(b'x', "expired")],
                false => &[(b'h', "hexpired"), (b'g', "del")],
            }
        } else if head.field_expiry.is_some_and(|it| it.first_ms() <= now_ms) {
            self.writes = true;
            let written = self.bytes();
            let mut hash = Members::open(self, key, Type::Hash).map_err(Stop::into_read_error)?;
            expired.fields = hash
                .delete_expired(self, max_fields)
                .map_err(Stop::into_read_error)?;
            hash.save(self);
            self.take_failure()?;
            expired.bytes += self.bytes().saturating_sub(written);
            &[(b'h', "hexpired")]
        } else {
            return Ok(expired);
        };
        for (_, name) in names.iter().filter(|(class, _)| classes.has(*class)) {
            let key = key.clone();
            events.push(KeyEvent { name, key });
        }
        expired.key = Some(key.clone());
        Ok(expired)
    }

    /// Returns the time at which the next field of `key` expires; `None` unless it is a hash with
    /// such a field.
    pub fn next_field_expiry_ms(&mut self, key: &Bytes) -> Result<Option<u64>, ReadError> {
        self.writes = false;
        let head = self.head(key).map_err(Stop::into_read_error)?;
        if head.is_none_or(|head| head.field_expiry.is_none()) {
            return Ok(None);
        }
        let hash = Members::open(self, key, Type::Hash).map_err(Stop::into_read_error)?;
        hash.next_expiry_ms(self).map_err(Stop::into_read_error)
    }
}
