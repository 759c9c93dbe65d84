//! Finds the replicas whose siblings or increments differ from the result of a read.
//!
//! The metadata record does not show that: a replica can have the latest one and lack an element.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::object::Version;
use rkv_quorum::outcome::{ReplicaStatus, Replicas};
use rkv_ring::NodeName;

use crate::collections::KeyType;
use crate::range_read::Pages;

/// The nodes that have returned a stale page. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct StaleReplicas(Arc<Mutex<BTreeSet<NodeName>>>);

impl StaleReplicas {
    /// Compares the replies to one page of the collection `record_key`.
    pub(crate) fn compare(&self, pages: &Pages, record_key: &Bytes, wall_ms: u64) {
        let replies = &pages.replies;
        if replies.iter().all(|it| it.items == replies[0].items) {
            return;
        }
        let end = replies.iter().filter_map(|it| it.next.as_ref()).min();
        let versions = |items: &'_ [(Bytes, Bytes)]| {
            let covered = items
                .iter()
                .filter(|(key, _)| end.is_none_or(|end| key < end));
            let decode =
                |(key, entry): &(Bytes, Bytes)| Some((key.clone(), Version::peek(entry).ok()?));
            BTreeMap::from_iter(covered.filter_map(decode))
        };
        let stored = Vec::from_iter(replies.iter().map(|it| versions(&it.items)));
        let mut merged = BTreeMap::<&Bytes, Version>::new();
        for (key, version) in stored.iter().flatten() {
            let entry = merged.entry(key).or_insert(*version);
            *entry = entry.merge(version);
        }
        let record = merged.get(record_key).copied().unwrap_or_default();
        let live_stamp = |it: Option<&Version>| it.filter(|it| record.holds(it, wall_ms))?.stamp();
        for (node, own) in pages.nodes.iter().zip(&stored) {
            let differs =
                |(key, version)| live_stamp(own.get::<Bytes>(key)) != live_stamp(Some(version));
            if merged.iter().map(|(key, it)| (*key, it)).any(differs) {
                self.0.lock().insert(node.clone());
            }
        }
    }

    pub(crate) fn contains(&self, node: &NodeName) -> bool {
        self.0.lock().contains(node)
    }

    /// Corrects the results that the metadata record has given, once the elements have shown the
    /// key's type.
    pub(super) fn correct(&self, replicas: &mut Replicas, key_type: KeyType) {
        let stale = self.0.lock();
        for replica in replicas
            .iter_mut()
            .filter(|it| it.result == ReplicaStatus::Ok)
        {
            if stale.contains(&replica.node) {
                replica.result = ReplicaStatus::Stale;
            } else if key_type == KeyType::Nothing {
                replica.result = ReplicaStatus::NotFound;
            }
        }
    }
}
