//! Caches the leader of each shard of a Raft keyspace. Any other node has to forward the request
//! to the leader, which costs an extra hop.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;
use bytes::Bytes;
use rkv_ring::{NodeName, Partition};

/// Leaders by keyspace or state machine name and ring partition. If a shard boundary falls inside a
/// partition, some requests for that partition are forwarded.
#[derive(Debug, Default)]
pub(crate) struct Leaders(ArcSwap<BTreeMap<(Bytes, Partition), NodeName>>);

impl Leaders {
    pub(crate) fn find(&self, shard: &(Bytes, Partition)) -> Option<NodeName> {
        self.0.load().get(shard).cloned()
    }

    /// Records the leader that replied to a request.
    pub(crate) fn record(&self, shard: (Bytes, Partition), leader: &NodeName) {
        if self.0.load().get(&shard) != Some(leader) {
            self.0.rcu(|leaders| {
                let mut leaders = BTreeMap::clone(leaders);
                leaders.insert(shard.clone(), leader.clone());
                leaders
            });
        }
    }
}
