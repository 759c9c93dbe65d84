//! The rules by which the old elements of a counter move into its base value.
//!
//! A *cutoff* is an element that adds nothing to the sum. Its name is an HLC time, and no writer
//! that sees it writes an element with a version up to that time again. Once those elements are
//! final, a new base value with that time as its timestamp replaces them. The base value is also
//! the delete watermark, so one record adds their sum and deletes them, for readers of any release.

use bytes::Bytes;
use rkv_quorum::clock::{self, Timestamp};
use rkv_quorum::object::{CollectionVersion, Expiry, Object};

use super::TEXT;
use crate::collections::text::{beneath, counted, number_of};
use crate::collections::{KeyRead, KeyType};

/// A counter that expires sooner than this is left alone.
const MIN_TTL_MS: u64 = 60_000;

/// Returns the highest cutoff in `key_read`, or 0.
pub(super) fn highest(key_read: &KeyRead) -> u64 {
    // The names of all other elements are longer.
    let names = key_read
        .parts
        .iter()
        .filter_map(|(name, _)| name[..].try_into().ok());
    names.map(u64::from_be_bytes).max().unwrap_or(0)
}

/// Returns the cutoff for the counter in `key_read`, which has all its elements and their
/// [`KeyRead::newest_version`]. `None` if it cannot be consolidated at the HLC time `now`.
///
/// The newest element stays. Every later EXPIRE is therefore bound to a version above the cutoff,
/// and the new base value does not displace it.
pub(super) fn choose(key_read: &KeyRead, now: u64) -> Option<u64> {
    let record = key_read.head.as_ref()?.version();
    let cutoff = match highest(key_read) {
        // An attempt is unfinished. Another cutoff would only make the writers start new elements.
        pending if pending > record.buries(Timestamp::last_of(now).wall_ms()) => pending,
        _ => key_read.newest_version.checked_sub(1)?,
    };
    (cutoff < now && base_value(key_read, cutoff, now).is_some()).then_some(cutoff)
}

/// Returns the name and the object of the element that announces `cutoff`. It has the version of
/// the newest element, so it keeps no deleted counter alive.
pub(super) fn element(cutoff: u64, stamp: Timestamp) -> (Bytes, Object) {
    let version = CollectionVersion::new(cutoff + 1, TEXT);
    let name = Bytes::copy_from_slice(&cutoff.to_be_bytes());
    (name, Object::part(version, stamp, Some(Bytes::new())))
}

/// Returns the record that replaces the elements in `key_read`, which are all those up to `cutoff`.
/// It keeps the TTL. `None` if the counter has been replaced, expires soon, or has no 64-bit value.
pub(super) fn base_value(key_read: &KeyRead, cutoff: u64, now: u64) -> Option<Object> {
    let record = key_read.head.as_ref()?.version();
    let wall_ms = Timestamp::last_of(now).wall_ms();
    let at_ms = record.ends_ms();
    // The new expiry must cover the same versions as the stored one.
    let expires_soon = |at_ms: u64| {
        at_ms < wall_ms + MIN_TTL_MS || record.last_expiring_version() >= Some(clock::at(at_ms))
    };
    let is_current =
        key_read.what == KeyType::String && record.is_text() && record.buries(wall_ms) < cutoff;
    if !is_current || at_ms.is_some_and(expires_soon) {
        return None;
    }
    let base = beneath(key_read).map_or(Some(0), |text| number_of(text))?;
    let sum = i64::try_from(i128::from(base) + counted(key_read)).ok()?;
    let of = Timestamp::last_of(cutoff);
    let mut object = Object::value(of, sum.to_string().into());
    // Even without a TTL, this register dates the record for the change log.
    let stamp = Timestamp::last_of(now);
    object.merge(&Object::deadline(Expiry { at_ms, stamp, of }));
    Some(object)
}
