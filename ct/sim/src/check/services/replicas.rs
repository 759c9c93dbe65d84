//! Reads the entries of the simulated services from the disks.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::service::unpack;
use rkv_ring::{Ring, Slot};
use rkv_storage::key_encoding::HEADER_BYTES;
use rkv_storage::{Space, StoreKey};

use crate::node::SimNode;
use crate::services::journal::ExecutionId;
use crate::services::{counters, sets};

/// The length of the version and the kind that precede a handler's value.
const ENTRY_HEADER_BYTES: usize = 17;

/// Entries by store key.
pub(crate) type StoredEntries = BTreeMap<Bytes, Bytes>;

/// Returns the store key of one of the handler's keys.
pub(crate) fn handler_key(key: &str) -> Bytes {
    let mut store_key = vec![Space::Data as u8, counters::ID.0];
    store_key.extend(Slot::of(key.as_bytes()).0.to_be_bytes());
    store_key.resize(HEADER_BYTES, 0);
    store_key.extend(key.as_bytes());
    store_key.into()
}

/// Returns the value in one of the handler's entries.
pub(crate) fn handler_value(entry: &Bytes) -> Option<ExecutionId> {
    unpack(entry.get(ENTRY_HEADER_BYTES..)?)
}

/// Returns the due time, as Unix time in milliseconds, of a stored timer of `key`.
pub(crate) fn timer_due_ms(entries: &StoredEntries, key: &str, name: &str) -> Option<u64> {
    let length = (key.len() as u16).to_be_bytes();
    let timer_key = [&length[..], key.as_bytes(), name.as_bytes()].concat();
    let (_, entry) = entries
        .iter()
        .find(|(store_key, _)| store_key[HEADER_BYTES..] == timer_key[..])?;
    entry[ENTRY_HEADER_BYTES..]
        .first_chunk()
        .copied()
        .map(u64::from_be_bytes)
}

/// Returns the entries of both services, without tombstones. Fails if two owners differ, or if
/// another member still has entries of their partition.
pub(crate) fn converged(nodes: &[SimNode], ring: &Ring) -> Result<StoredEntries, String> {
    let mut all = StoredEntries::new();
    for partition in ring.partitions.partitions() {
        for service in [counters::ID, sets::ID] {
            let (start, end) =
                StoreKey::range(Space::Data, service.0, ring.partitions.slots(partition));
            let is_live = |entry: &Bytes| service == sets::ID || entry[ENTRY_HEADER_BYTES - 1] != 0;
            let mut first_replica = None;
            for node in nodes.iter().filter(|node| !node.left) {
                let replica: StoredEntries = node.disk.look(|entries| {
                    let range = entries.range(start.clone()..end.clone());
                    let live = range.filter(|(_, entry)| is_live(entry));
                    live.map(|(key, entry)| (key.clone(), entry.clone()))
                        .collect()
                });
                let agrees = match ring.owns(&node.name, partition) {
                    true => *first_replica.get_or_insert_with(|| replica.clone()) == replica,
                    false => replica.is_empty(),
                };
                if !agrees {
                    return Err(format!(
                        "{} differs in partition {partition} of {service:?}",
                        node.name
                    ));
                }
            }
            all.extend(first_replica.unwrap_or_default());
        }
    }
    Ok(all)
}
