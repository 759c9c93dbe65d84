//! Decides whether this node has completed startup, and whether it can write to a keyspace.

use std::sync::Arc;

use parking_lot::Mutex;
use rkv_quorum::policy::PutOptions;
use rkv_ring::{ClusterId, NodeName, Partition};

use super::quorums::{Ability, Quorum};
use crate::error::KvError;
use crate::keyspace::{Keyspace, KeyspaceCatalog};
use crate::local_node::LocalNode;
use crate::store::RecordStore;

/// The local evidence for readiness probes.
pub struct Readiness {
    node: Arc<LocalNode>,
    catalog: Arc<KeyspaceCatalog>,
    records: Arc<RecordStore>,
    /// The cluster in which the node has completed startup. Joining another one restarts it.
    started_in: Mutex<Option<ClusterId>>,
}

impl Readiness {
    pub(crate) fn new(
        node: &Arc<LocalNode>,
        catalog: &Arc<KeyspaceCatalog>,
        records: &Arc<RecordStore>,
    ) -> Readiness {
        Readiness {
            node: node.clone(),
            catalog: catalog.clone(),
            records: records.clone(),
            started_in: Mutex::default(),
        }
    }

    /// See [`crate::NodeCore::has_arrived`].
    pub(crate) fn has_arrived(&self) -> bool {
        self.node.view().hears_majority() && self.node.host().is_caught_up()
    }

    /// Records the end of startup, so that it does not depend on when the node is first probed.
    pub(crate) fn tick(&self) {
        let cluster = Some(self.node.view().id().cluster);
        let is_recorded = *self.started_in.lock() == cluster;
        if !is_recorded && self.has_arrived() {
            *self.started_in.lock() = cluster;
        }
    }

    /// Returns whether the node has, at any time, reached a majority of its cluster and caught up.
    pub fn has_started(&self) -> bool {
        self.tick();
        *self.started_in.lock() == Some(self.node.view().id().cluster)
    }

    /// Counts the partitions for which this node cannot reach the w, pw and pr of `keyspace`, if
    /// the `failing` peers store nothing. Fails if it may not coordinate writes at all.
    pub fn unwritable_partitions(
        &self,
        keyspace: &Keyspace,
        failing: &[NodeName],
    ) -> Result<usize, KvError> {
        let (view, host) = (self.node.view(), self.node.host());
        self.records
            .put_policy(&view, keyspace, b"", 0, &PutOptions::default())?;
        let ring = view.ring();
        let defaults = &self.catalog.default_keyspace().defaults;
        let definition = ring.keyspaces.0.get(&keyspace.id);
        let quorums = definition.map(|it| Quorum::of_writes(it, defaults, ring.replicas));
        let quorums = quorums.unwrap_or_default();
        let missing = host.status().health().unwrap_or_default().missing_ms;
        let alarms = host.alarms().active();
        let refuses_writes = alarms.iter().any(|it| it.cause.refuses_writes());
        let ability = |node: &NodeName| {
            let is_local = node == view.me();
            let replies = is_local || view.is_up(node) && !missing.contains_key(node);
            let refuses = match is_local {
                true => refuses_writes,
                false => failing.contains(node),
            };
            Ability {
                replies,
                stores: replies && !refuses,
            }
        };
        let is_unwritable = |partition: &Partition| {
            let replica_set = ring.row(*partition);
            !(quorums.iter()).all(|quorum| quorum.is_met(&view, replica_set, ability))
        };
        Ok(ring.partitions.partitions().filter(is_unwritable).count())
    }
}
