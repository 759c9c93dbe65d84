//! The entries of services that this node's program lacks, as after a rollback.
//!
//! No handoff moves such entries. The node therefore reports them, and a commit refuses to take
//! their partitions away.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::Slot;
use rkv_storage::{Error, Space, StoreKey};

use super::opening::Opening;
use crate::resize;
use crate::service::Service;
use crate::view::View;

/// The slot ranges that have such entries. Nothing writes to them while this program runs.
pub(super) struct RetainedEntries(Vec<(ServiceId, RangeInclusive<u16>)>);

impl RetainedEntries {
    /// Finds the entries of all services other than `services`.
    pub(super) fn find(
        opening: &Opening<'_>,
        services: &[Arc<dyn Service>],
    ) -> Result<RetainedEntries, Error> {
        let records = match resize::stored(opening.store) {
            Ok(records) => records,
            // The repair of the store has all replicas rebuilt.
            Err(Error::Corrupt(_)) => Default::default(),
            Err(error) => return Err(error),
        };
        let mut ranges = Vec::new();
        for VnodeId { service, partition } in records.into_keys() {
            if services.iter().any(|running| running.id() == service) {
                continue;
            }
            let slots = opening.view.ring().partitions.slots(partition);
            let (from, to) = StoreKey::range(Space::Data, service.0, slots.clone());
            // An unreadable range may have entries.
            if !opening.store.is_empty(&from, &to).unwrap_or(false) {
                ranges.push((service, slots));
            }
        }
        Ok(RetainedEntries(ranges))
    }

    /// Returns the replicas with such entries, among the partitions that this node owns.
    pub(super) fn owned(&self, view: &View) -> BTreeSet<VnodeId> {
        let mut owned = BTreeSet::new();
        for (service, slots) in &self.0 {
            let first = view.ring().partition_of(Slot(*slots.start()));
            let last = view.ring().partition_of(Slot(*slots.end()));
            let partitions = (first.0..=last.0).map(rkv_ring::Partition);
            for partition in partitions.filter(|partition| view.owns(*partition)) {
                owned.insert(VnodeId {
                    service: *service,
                    partition,
                });
            }
        }
        owned
    }
}
