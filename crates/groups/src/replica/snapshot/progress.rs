//! Measures the progress of an outgoing snapshot, for operators.

use bytes::Bytes;
use rkv_messages::groups::SnapshotReport;
use rkv_messages::items::read_items;
use rkv_ring::NodeName;
use rkv_types::store::key_layout::slot_of;

use crate::store::layout::METADATA_SLOT;

/// The part of a snapshot that its receiver has stored.
pub(super) struct SnapshotProgress {
    started_at: u64,
    acknowledged_at: u64,
    keys_total: u64,
    keys_done: u64,
    bytes_done: u64,
}

impl SnapshotProgress {
    pub(super) fn new(now: u64, keys_total: i64) -> SnapshotProgress {
        SnapshotProgress {
            started_at: now,
            acknowledged_at: now,
            keys_total: u64::try_from(keys_total).unwrap_or(0),
            keys_done: 0,
            bytes_done: 0,
        }
    }

    /// Records that the receiver has stored `page`.
    pub(super) fn acknowledge(&mut self, now: u64, page: &Bytes) {
        let entries = read_items(page.clone()).unwrap_or_default();
        let slots = entries.iter().map(|(key, _)| slot_of(key));
        let keys = slots.filter(|(slot, is_key)| *is_key && *slot != METADATA_SLOT);
        self.keys_done += keys.count() as u64;
        self.bytes_done += page.len() as u64;
        self.acknowledged_at = now;
    }

    pub(super) fn report(&self, now: u64, to: &NodeName) -> SnapshotReport {
        SnapshotReport {
            to: to.clone(),
            keys_done: self.keys_done,
            // The total was counted at a slightly later index.
            keys_total: self.keys_total.max(self.keys_done),
            bytes_done: self.bytes_done,
            elapsed_ms: now.max(self.acknowledged_at) - self.started_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::items::ItemsWriter;
    use rkv_types::KeyPrefix;

    use super::*;
    use crate::store::layout::{self, Note};

    #[test]
    fn totals_and_time_left_are_extrapolated_from_the_stored_keys() {
        let mut items = ItemsWriter::new();
        items.push(&KeyPrefix::default().head(b"key"), b"value");
        let [_, (element, _)] = layout::slot_ranges(5, 0);
        items.push(&element, b"element");
        items.push(&layout::meta(0, Note::Applied, &[]), b"metadata");
        let page = items.finish();
        let mut progress = SnapshotProgress::new(1_000, 4);
        assert_eq!(progress.report(1_000, &"b".into()).eta_s(), None);
        progress.acknowledge(2_000, &page);
        let report = progress.report(1_500, &"b".into());
        assert_eq!((report.keys_done, report.keys_per_s()), (1, 1));
        assert_eq!(report.bytes_total(), 4 * page.len() as u64);
        assert_eq!(report.eta_s(), Some(3));
    }
}
