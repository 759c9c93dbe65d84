//! Merges a base and the records of the other site into a keyspace, one page at a time.

use bytes::Bytes;
use rkv_changes::mirror::Progress;
use rkv_changes::protocol::cursor_slot;
use rkv_changes::quorum::{Batch, Info};
use rkv_changes::{BaseProof, Error, Position, Reader};
use rkv_ring::quorum_log::QuorumChange;
use rkv_ring::slot::SLOTS;

use crate::Cluster;

/// How long a round waits for a record.
const WAIT_MS: u64 = 300;
/// Interval at which records are applied during a base, which could otherwise outlast them.
const RECORDS_INTERVAL_MS: u64 = 1_000;

/// The progress of a base. It outlasts errors, but is not stored.
pub(super) struct Base {
    pub(super) start: Position,
    proof: BaseProof,
    /// `None` after the last page.
    cursor: Option<Bytes>,
    end: Option<Position>,
    records_due_ms: u64,
}

impl Base {
    pub(super) async fn begin(reader: &mut Reader) -> Result<Base, Error> {
        let start = reader.latest().await?;
        Ok(Base {
            start,
            proof: BaseProof::new(start),
            cursor: Some(Bytes::new()),
            end: None,
            records_due_ms: 0,
        })
    }

    /// Returns whether the base is complete with the records up to `position`.
    pub(super) fn is_complete_at(&self, position: Position) -> bool {
        self.end
            .is_some_and(|end| position.offset() >= end.offset())
    }
}

/// Returns the report of a round.
pub(super) fn progress(base: Option<&Base>, position: Position, lag_ms: u64) -> Progress {
    let slot = base.map(|it| it.cursor.as_deref().map_or(SLOTS, cursor_slot));
    Progress {
        position,
        is_loading: base.is_some(),
        copied_percent: slot.map(|slot| (100 * u32::from(slot) / u32::from(SLOTS)) as u8),
        lag_ms,
    }
}

/// The records of one round, which a majority has synced.
pub(super) struct Applied {
    pub(super) records: Vec<Info>,
    pub(super) through: Position,
    /// Whether the log had later records.
    has_more: bool,
}

impl Applied {
    /// Returns the Unix time before which all of the source's writes are applied, if this round shows
    /// one. The source's log was complete up to `source_complete_ms` before the round.
    pub(super) fn complete_ms(&self, source_complete_ms: u64) -> Option<u64> {
        let logged_ms = self.records.last().map(|info| info.complete_ms);
        logged_ms.max((!self.has_more).then_some(source_complete_ms))
    }
}

/// The keyspace that receives entries, with the arguments of [`Cluster::merge`].
pub(super) struct Target<'a> {
    pub(super) cluster: &'a dyn Cluster,
    pub(super) keyspace: u32,
    pub(super) revision: Option<u64>,
}

impl Target<'_> {
    /// Continues `base` until records are due, and applies a page of those after `after`. The call
    /// can be cancelled.
    pub(super) async fn round(
        &self,
        reader: &mut Reader,
        mut base: Option<&mut Base>,
        after: Position,
    ) -> Result<Applied, Error> {
        let (node, mut wait_ms) = (self.cluster.node(), WAIT_MS);
        if let Some(base) = &mut base {
            self.continue_base(reader, base).await?;
            wait_ms = 0;
        }
        let page = reader.read_records(after, wait_ms).await?;
        let (mut all, mut records) = (Batch::default(), Vec::new());
        for record in &page.items {
            let batch = Batch::of_record(record)?;
            all.info.floor = all.info.floor.max(batch.info.floor);
            all.entries.extend(batch.entries);
            records.push(batch.info);
        }
        self.merge(all).await?;
        if let Some(base) = base.filter(|_| !page.has_more) {
            base.records_due_ms = node.now_ms() + RECORDS_INTERVAL_MS;
        }
        Ok(Applied {
            records,
            through: page.through,
            has_more: page.has_more,
        })
    }

    async fn continue_base(&self, reader: &mut Reader, base: &mut Base) -> Result<(), Error> {
        while let Some(cursor) = base.cursor.clone() {
            let page = reader.scan_base(cursor, &mut base.proof).await?;
            self.merge(Batch::of_items(page.entries)?).await?;
            base.cursor = page.next;
            if self.cluster.node().now_ms() >= base.records_due_ms {
                break;
            }
        }
        if base.cursor.is_none() && base.end.is_none() {
            base.end = Some(reader.end_of_base(&base.proof).await?);
        }
        Ok(())
    }

    async fn merge(&self, batch: Batch) -> Result<(), Error> {
        let (cluster, keyspace, floor) = (self.cluster, self.keyspace, batch.info.floor);
        if floor > cluster.node().view().ring().keyspaces.floors().of(keyspace) {
            let flush = QuorumChange::Flush { keyspace, floor };
            cluster.change_ring(flush).await?;
        }
        if batch.entries.is_empty() {
            return Ok(());
        }
        cluster.merge(keyspace, batch.entries, self.revision).await
    }
}
