//! Converts the stored replica records when the partition count changes.
//!
//! Entries are keyed by slot and need no conversion. Only the per-partition records do: the phase,
//! the number of replica positions and the reap watermark. They change in one batch with the stored
//! partition count, so a crash leaves either the old or the new state.
//!
//! A split replica passes its state to each successor. Merged replicas are complete only if all of
//! them were. Otherwise the result is treated as a draining replica: an owner catches up starting
//! from it, and any other node sends its entries to the owners before dropping it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::{Partition, PartitionCount};
use rkv_storage::{Batch, Error, Store, StoreKey};

use crate::phase::{Phase, Record, phase_key};

/// Replica records by ID. A replica without a record is absent.
pub(crate) type Records = BTreeMap<VnodeId, Record>;

/// The key prefix of the records.
const RECORD_PREFIX: &str = "copy/";
/// The number of records read per page.
const PAGE: usize = 4_096;

/// Returns the partitions under the count `from` that share slots with `partition` under `to`.
pub(crate) fn sources(
    (from, to): (PartitionCount, PartitionCount),
    partition: Partition,
) -> RangeInclusive<usize> {
    let (from, to) = (usize::from(from.get()), usize::from(to.get()));
    let first = partition.index() * from / to;
    first..=first + (from / to).max(1) - 1
}

/// Converts records from the partition count `from` to `to`.
pub(crate) fn resized_records(
    records: &Records,
    (from, to): (PartitionCount, PartitionCount),
) -> Records {
    let mut services: Vec<ServiceId> = records.keys().map(|vnode_id| vnode_id.service).collect();
    services.dedup();
    let mut successors = Records::new();
    for service in services {
        for partition in to.partitions() {
            let parts = sources((from, to), partition).map(|part| {
                let partition = Partition(part as u16);
                records.get(&VnodeId { service, partition })
            });
            if let Some(record) = merged_record(&parts.collect::<Vec<_>>()) {
                successors.insert(VnodeId { service, partition }, record);
            }
        }
    }
    successors
}

/// Returns the record of the replica that results from merging `parts`.
fn merged_record(parts: &[Option<&Record>]) -> Option<Record> {
    if let [part] = parts {
        return part.cloned();
    }
    let existing = || parts.iter().copied().flatten();
    let first = existing().next()?;
    let phases: Option<Vec<&Phase>> = parts.iter().map(|it| it.map(|it| &it.phase)).collect();
    let phase = phases.and_then(|phases| {
        let phases = phases.into_iter();
        phases.map(owner_state).reduce(|one, other| {
            let (lost, floor) = (one?.0 || other?.0, one?.1.max(other?.1));
            Some((lost, floor, one?.2 || other?.2))
        })?
    });
    let phase = match phase {
        Some((_, _, false)) => Phase::Serving,
        Some((lost, floor, true)) => Phase::CatchingUp { lost, floor },
        None => Phase::Draining { to: None },
    };
    Some(Record {
        cluster: first.cluster,
        phase,
        // Use the minimum: the merged replica may lack writes for a position that only some of its
        // predecessors held.
        places: existing().filter_map(|record| record.places).min(),
        reaped: existing().map(|record| record.reaped).max().unwrap_or(0),
    })
}

/// Returns `(lost, floor, is_catching_up)` for a phase that serves as an owner, otherwise `None`.
fn owner_state(phase: &Phase) -> Option<(bool, u64, bool)> {
    match phase {
        // A forwarding replica is still an owner: no epoch has completed its handoff.
        Phase::Forwarding { lost, .. } => Some((*lost, 0, *lost)),
        Phase::Serving => Some((false, 0, false)),
        Phase::CatchingUp { lost, floor } => Some((*lost, *floor, true)),
        Phase::Absent | Phase::Receiving { .. } | Phase::Draining { .. } => None,
    }
}

/// Returns the partition count of the stored records. `None` if none is stored, which means that it
/// has never changed.
pub(crate) fn stored_count(store: &dyn Store) -> Result<Option<PartitionCount>, Error> {
    let stored_count = store.get(&number_key())?;
    let number =
        stored_count.and_then(|bytes| Some(u16::from_be_bytes(bytes.as_ref().try_into().ok()?)));
    Ok(number.and_then(|number| PartitionCount::new(number).ok()))
}

fn number_key() -> Bytes {
    StoreKey::meta(b"partitions")
}

/// Returns all records in the store.
pub(crate) fn stored(store: &dyn Store) -> Result<Records, Error> {
    let mut records = Records::new();
    let mut from = StoreKey::meta(RECORD_PREFIX.as_bytes());
    // `0` is the character after `/`.
    let to = StoreKey::meta(b"copy0");
    loop {
        let page = store.page(&from, &to, PAGE, usize::MAX)?;
        let Some((last, _)) = page.last() else {
            return Ok(records);
        };
        from = rkv_storage::key_encoding::after(last);
        for (key, value) in page {
            if let (Some(vnode_id), Some(record)) = (vnode_id_of(&key), Record::decode(&value)) {
                records.insert(vnode_id, record);
            }
        }
    }
}

fn vnode_id_of(key: &[u8]) -> Option<VnodeId> {
    let name = std::str::from_utf8(key.get(1..)?).ok()?;
    let (service, partition) = name.strip_prefix(RECORD_PREFIX)?.split_once('/')?;
    Some(VnodeId {
        service: ServiceId(service.parse().ok()?),
        partition: Partition(partition.parse().ok()?),
    })
}

/// Returns the batch that replaces the records of `before` with `successors` and stores the new
/// partition count.
pub(crate) fn batch<'a>(
    before: impl IntoIterator<Item = &'a VnodeId>,
    successors: &Records,
    partitions: PartitionCount,
) -> Batch {
    let mut batch = Batch {
        without_values: true,
        ..Batch::default()
    };
    for vnode_id in before {
        if !successors.contains_key(vnode_id) {
            batch.delete(phase_key(*vnode_id));
        }
    }
    for (vnode_id, record) in successors {
        batch.put(phase_key(*vnode_id), record.encode());
    }
    let number = Bytes::copy_from_slice(&partitions.get().to_be_bytes());
    batch.put(number_key(), number);
    batch
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::SessionId;
    use rkv_ring::ClusterId;

    use super::*;

    fn q(partitions: u16) -> PartitionCount {
        PartitionCount::new(partitions).unwrap()
    }

    fn record(phase: Phase) -> Record {
        Record {
            cluster: ClusterId(1),
            phase,
            places: Some(1),
            reaped: 0,
        }
    }

    fn vnode_id(partition: u16) -> VnodeId {
        VnodeId {
            service: ServiceId(1),
            partition: Partition(partition),
        }
    }

    #[test]
    fn sources_are_the_partitions_that_share_slots() {
        for (from, to) in [(8, 8), (8, 64), (64, 8), (16, 16_384), (16_384, 16)] {
            let (from, to) = (q(from), q(to));
            for partition in to.partitions() {
                let sources = sources((from, to), partition);
                let slots = to.slots(partition).map(|slot| {
                    let slot = rkv_ring::Slot(slot);
                    from.partition_of(slot).index()
                });
                let slots: std::collections::BTreeSet<usize> = slots.collect();
                assert_eq!(slots, sources.collect());
            }
        }
    }

    #[test]
    fn merged_replica_is_complete_only_if_all_predecessors_were() {
        let serving = || Some(record(Phase::Serving));
        let behind = |lost, floor| Some(record(Phase::CatchingUp { lost, floor }));
        let session = SessionId { boot: 1, number: 1 };
        let forwarding = Phase::Forwarding {
            to: "b".into(),
            session,
            attempt: 1,
            lost: false,
        };
        let receiving = Phase::Receiving {
            from: "b".into(),
            session,
            attempt: 1,
            since: 1,
            complete: true,
        };
        let old = Phase::Draining { to: None };
        for (parts, phase) in [
            ([serving(), serving()], Some(Phase::Serving)),
            ([serving(), Some(record(forwarding))], Some(Phase::Serving)),
            (
                [behind(false, 0), serving()],
                Some(Phase::CatchingUp {
                    lost: false,
                    floor: 0,
                }),
            ),
            (
                [behind(true, 5), behind(true, 7)],
                Some(Phase::CatchingUp {
                    lost: true,
                    floor: 7,
                }),
            ),
            ([serving(), None], Some(old.clone())),
            ([None, Some(record(old.clone()))], Some(old.clone())),
            ([serving(), Some(record(receiving))], Some(old)),
            ([None, None], None),
        ] {
            let parts = parts.each_ref().map(Option::as_ref);
            assert_eq!(merged_record(&parts).map(|it| it.phase), phase, "{parts:?}");
        }
    }

    #[test]
    fn stored_records_are_replaced_completely() {
        let store = rkv_storage::start(
            std::sync::Arc::new(rkv_storage::engines::memory::Memory::default()),
            rkv_storage::Durability::Os,
            std::time::Duration::from_secs(1),
            rkv_storage::Faults::default(),
        )
        .unwrap();
        let store = &*store;
        assert_eq!(stored_count(store), Ok(None));
        let all = q(16).partitions();
        let before: Records = all
            .map(|partition| (vnode_id(partition.0), record(Phase::Serving)))
            .collect();
        store.apply(&batch([], &before, q(16))).unwrap();
        assert_eq!(stored(store).unwrap(), before);
        for to in [64, 8] {
            let (from, before) = (
                stored_count(store).unwrap().unwrap(),
                stored(store).unwrap(),
            );
            let successors = resized_records(&before, (from, q(to)));
            assert_eq!(successors.len(), usize::from(to));
            store
                .apply(&batch(before.keys(), &successors, q(to)))
                .unwrap();
            assert_eq!(stored_count(store), Ok(Some(q(to))));
            assert_eq!(stored(store).unwrap(), successors);
        }
    }
}
