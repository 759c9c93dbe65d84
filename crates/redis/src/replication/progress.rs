//! The commit indexes of a node's Raft replicas.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_server::GroupId;
use tokio::sync::oneshot;

use crate::cluster::ClusterAccess;
use crate::cluster::peers::query::QueryReply;

/// The size of an encoded group number, generation and index.
const ENTRY_BYTES: usize = 20;

/// For each group, the highest index that the node knows to be committed and has in its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress(BTreeMap<(u64, u32), u64>);

impl FromIterator<(GroupId, u64)> for Progress {
    fn from_iter<T: IntoIterator<Item = (GroupId, u64)>>(indexes: T) -> Progress {
        let entry = |(group, index): (GroupId, u64)| ((group.number, group.generation), index);
        Progress(indexes.into_iter().map(entry).collect())
    }
}

impl Progress {
    /// Returns the commit index in `group`; 0 without a replica.
    pub(crate) fn index(&self, group: GroupId) -> u64 {
        let index = self.0.get(&(group.number, group.generation));
        index.copied().unwrap_or(0)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.0.len() * ENTRY_BYTES);
        for ((number, generation), index) in &self.0 {
            out.put_u64(*number);
            out.put_u32(*generation);
            out.put_u64(*index);
        }
        out.freeze()
    }

    pub(crate) fn decode(encoded: &[u8]) -> Progress {
        let entry = |entry: &[u8; ENTRY_BYTES]| {
            let mut rest = &entry[..];
            ((rest.get_u64(), rest.get_u32()), rest.get_u64())
        };
        let (entries, _) = encoded.as_chunks();
        Progress(entries.iter().map(entry).collect())
    }

    /// Returns the progress of this node as of its last status report, which is up to 250 ms old.
    pub(crate) fn reported(cluster: &ClusterAccess) -> Progress {
        let reports = cluster.config.strong.iter().flat_map(|it| it.reports());
        let working = reports.filter(|it| !it.is_stopped && !it.has_lost_state);
        working
            .filter_map(|it| Some((it.group, it.raft?.commit_index)))
            .collect()
    }
}

/// Answers [`ListenerQuery::CommitIndexes`](rkv_messages::redis::ListenerQuery::CommitIndexes).
/// Returns `None` if the Raft groups have stopped.
pub(crate) async fn serve(cluster: &ClusterAccess) -> Option<QueryReply> {
    let (sender, statuses) = oneshot::channel();
    // The caller may have stopped waiting.
    (cluster.config.strong.as_ref()?).replica_statuses(move |all| drop(sender.send(all)));
    let working = statuses
        .await
        .ok()?
        .into_iter()
        .filter(|it| !it.has_lost_state);
    let progress: Progress = working
        .map(|it| (it.group, it.status.commit.max(it.shown)))
        .collect();
    Some(QueryReply {
        count: u64::from(!cluster.node_core.host().store().is_volatile()),
        texts: vec![progress.encode()],
    })
}
