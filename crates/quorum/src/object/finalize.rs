//! Turns an expiry that has passed into a deletion.
//!
//! A writer that has not seen a key can replace its expiry at any later time, without supplying the
//! expired data. The result would then depend on which copies have purged that data. A delete
//! watermark only rises, so purging below it commutes with every merge.

use super::{Expiry, Kind, Object, Version};
use crate::clock::{self, Timestamp};

impl Version {
    /// Returns the delete watermark that makes the key's expiry final, and the Unix time in
    /// milliseconds from which it is due.
    fn final_watermark(&self) -> Option<(Timestamp, u64)> {
        let expiry = self.deadline_of_births();
        match self.value {
            _ if self.is_part() => None,
            // A base value that still shares its expiry with the elements is deleted with them.
            Some((stamp, Kind::Stub { at_ms })) if expiry.is_none_or(|it| it.of != stamp) => {
                let written_ms = Timestamp::last_of(self.newest()).wall_ms();
                Some((Timestamp::last_of(stamp.time), at_ms.max(written_ms)))
            }
            _ => {
                let at_ms = expiry?.at_ms?;
                let watermark = Timestamp::last_of(self.buries(at_ms));
                Some((watermark, at_ms.max(watermark.wall_ms())))
            }
        }
    }

    /// Returns a deletion of the key's expiring data, written at `now_ms`, and the Unix time in
    /// milliseconds from which it is due. A plain value has one only once its body is dropped.
    ///
    /// Invariant: only a replica that has every write up to the due time may store the deletion.
    /// Any other may have missed an extension of the TTL.
    #[doc(hidden)]
    pub fn final_deletion(&self, now_ms: u64) -> Option<(Object, u64)> {
        let (watermark, due_ms) = self.final_watermark()?;
        let mut deletion = Object::tombstone(watermark);
        // This register only dates the tombstone, so that it reaches all copies before it is reaped.
        deletion.merge(&Object::deadline(Expiry {
            at_ms: None,
            stamp: Timestamp::last_of(clock::at(now_ms)),
            of: watermark,
        }));
        Some((deletion, due_ms))
    }
}
