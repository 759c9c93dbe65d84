//! What becomes of the state of copies when the number of partitions changes.
//!
//! Entries lie by slot, so only what is noted of a copy under its number has to follow: its phase, for how many places it answers,
//! and up to when it let go of traces. All of that changes in one batch with the number itself, so a crash finds the one or the
//! other.
//!
//! A copy that is split passes its state on to each part. Copies that become one are whole together if each of them was; if only
//! some were there, what there is counts as a copy that left the row: an owner catches up by it, and everybody else shows it to
//! the owners before it is dropped.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_messages::message::{CopyId, ServiceId};
use rkv_ring::{Partition, PartitionCount};
use rkv_storage::{Batch, Error, Store, StoreKey};

use crate::actor::phase_key;
use crate::phase::{Phase, Record};

/// What is noted of copies. Of one that is not listed nothing is here.
pub(crate) type Records = BTreeMap<CopyId, Record>;

/// What the records of a store lie under.
const COPIES: &str = "copy/";
/// So many of them are read at once.
const PAGE: usize = 4_096;

/// The partitions of `from` in which the slots of `partition` lie, one of `to`.
pub(crate) fn sources(
    (from, to): (PartitionCount, PartitionCount),
    partition: Partition,
) -> RangeInclusive<usize> {
    let (from, to) = (usize::from(from.get()), usize::from(to.get()));
    let first = partition.index() * from / to;
    first..=first + (from / to).max(1) - 1
}

/// The records of `to` partitions, made of those of `from`.
pub(crate) fn renumbered(
    records: &Records,
    (from, to): (PartitionCount, PartitionCount),
) -> Records {
    let mut services: Vec<ServiceId> = records.keys().map(|copy| copy.service).collect();
    services.dedup();
    let mut heirs = Records::new();
    for service in services {
        for partition in to.partitions() {
            let parts = sources((from, to), partition).map(|part| {
                let partition = Partition(part as u16);
                records.get(&CopyId { service, partition })
            });
            if let Some(record) = together(&parts.collect::<Vec<_>>()) {
                heirs.insert(CopyId { service, partition }, record);
            }
        }
    }
    heirs
}

/// The record of the copy that `parts` become.
fn together(parts: &[Option<&Record>]) -> Option<Record> {
    if let [part] = parts {
        return part.cloned();
    }
    let known = || parts.iter().copied().flatten();
    let first = known().next()?;
    let phases: Option<Vec<&Phase>> = parts.iter().map(|it| it.map(|it| &it.phase)).collect();
    let phase = phases.and_then(|phases| {
        let phases = phases.into_iter();
        phases.map(answering).reduce(|one, other| {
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
        // The fewest: for a place that only some answered for the whole may lack something.
        places: known().filter_map(|record| record.places).min(),
        reaped: known().map(|record| record.reaped).max().unwrap_or(0),
    })
}

/// Of a copy that answers for its places: whether it may have lost something, its floor, and whether it catches up.
fn answering(phase: &Phase) -> Option<(bool, u64, bool)> {
    match phase {
        // No epoch has completed its move, or it would not be in the row.
        Phase::Serving | Phase::Forwarding { .. } => Some((false, 0, false)),
        Phase::CatchingUp { lost, floor } => Some((*lost, *floor, true)),
        Phase::Absent | Phase::Receiving { .. } | Phase::Draining { .. } => None,
    }
}

/// The number of partitions under which a store has its copies; `None`: it has not noted any, so it never changed.
pub(crate) fn noted(store: &dyn Store) -> Result<Option<PartitionCount>, Error> {
    let noted = store.get(&number_key())?;
    let number = noted.and_then(|bytes| Some(u16::from_be_bytes(bytes.as_ref().try_into().ok()?)));
    Ok(number.and_then(|number| PartitionCount::new(number).ok()))
}

fn number_key() -> Bytes {
    StoreKey::meta(b"partitions")
}

/// All records of a store.
pub(crate) fn stored(store: &dyn Store) -> Result<Records, Error> {
    let mut records = Records::new();
    let mut from = StoreKey::meta(COPIES.as_bytes());
    // The next character.
    let to = StoreKey::meta(b"copy0");
    loop {
        let page = store.page(&from, &to, PAGE, usize::MAX)?;
        let Some((last, _)) = page.last() else {
            return Ok(records);
        };
        from = rkv_storage::order::after(last);
        for (key, value) in page {
            if let (Some(copy), Some(record)) = (copy_of(&key), Record::decode(&value)) {
                records.insert(copy, record);
            }
        }
    }
}

fn copy_of(key: &[u8]) -> Option<CopyId> {
    let name = std::str::from_utf8(key.get(1..)?).ok()?;
    let (service, partition) = name.strip_prefix(COPIES)?.split_once('/')?;
    Some(CopyId {
        service: ServiceId(service.parse().ok()?),
        partition: Partition(partition.parse().ok()?),
    })
}

/// What makes `heirs`, copies of so many partitions, of what a store has noted under `before`.
pub(crate) fn batch<'a>(
    before: impl IntoIterator<Item = &'a CopyId>,
    heirs: &Records,
    partitions: PartitionCount,
) -> Batch {
    let mut batch = Batch {
        without_values: true,
        ..Batch::default()
    };
    for copy in before {
        if !heirs.contains_key(copy) {
            batch.delete(phase_key(*copy));
        }
    }
    for (copy, record) in heirs {
        batch.put(phase_key(*copy), record.encode());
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

    fn copy(partition: u16) -> CopyId {
        CopyId {
            service: ServiceId(1),
            partition: Partition(partition),
        }
    }

    /// Lost without it: a part takes over the state of another partition, or of none.
    #[test]
    fn each_slot_keeps_its_copy() {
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

    /// Lost without it: a copy of which a half was never here votes in reads of the whole.
    #[test]
    fn only_copies_that_are_whole_become_one_that_is() {
        let serving = || Some(record(Phase::Serving));
        let behind = |lost, floor| Some(record(Phase::CatchingUp { lost, floor }));
        let session = SessionId { boot: 1, number: 1 };
        let forwarding = Phase::Forwarding {
            to: "b".into(),
            session,
            attempt: 1,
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
            assert_eq!(together(&parts).map(|it| it.phase), phase, "{parts:?}");
        }
    }

    /// Lost without it: what a store has noted is read back under other numbers, or stays there beside what follows it.
    #[test]
    fn what_was_noted_is_replaced_as_a_whole() {
        let store = rkv_storage::start(
            std::sync::Arc::new(rkv_storage::memory::Memory::default()),
            rkv_storage::Durability::Os,
            std::time::Duration::from_secs(1),
            rkv_storage::Faults::default(),
        )
        .unwrap();
        let store = &*store;
        assert_eq!(noted(store), Ok(None));
        let all = q(16).partitions();
        let before: Records = all
            .map(|partition| (copy(partition.0), record(Phase::Serving)))
            .collect();
        store.apply(&batch([], &before, q(16))).unwrap();
        assert_eq!(stored(store).unwrap(), before);
        for to in [64, 8] {
            let (from, before) = (noted(store).unwrap().unwrap(), stored(store).unwrap());
            let heirs = renumbered(&before, (from, q(to)));
            assert_eq!(heirs.len(), usize::from(to));
            store.apply(&batch(before.keys(), &heirs, q(to))).unwrap();
            assert_eq!(noted(store), Ok(Some(q(to))));
            assert_eq!(stored(store).unwrap(), heirs);
        }
    }
}
