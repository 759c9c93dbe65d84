//! Stores the commits that peers have reported and this node's logs lack.
//!
//! After another restart, those peers may be down. Their reports then still restrict the votes of
//! the local replicas (`crate::groups::witnesses`).

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_raft::{GroupId, Position};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Job, Store, StoreKey};

use super::opening::parse;
use super::to_msgpack;

/// For each peer, the last committed position of each group whose local log ended before that.
#[derive(Default)]
pub(crate) struct MissingCommits(BTreeMap<NodeName, Vec<(GroupId, Position)>>);

fn key() -> Bytes {
    StoreKey::meta(b"groups/missing-commits")
}

impl MissingCommits {
    /// Reads the record. A corrupt one counts as empty, because each peer reports again.
    pub(crate) fn open(store: &dyn Store) -> Result<MissingCommits, Error> {
        let stored = store.get(&key());
        match stored.and_then(|bytes| bytes.map(|bytes| parse(&bytes)).transpose()) {
            Err(Error::Corrupt(_)) => Ok(MissingCommits::default()),
            result => Ok(MissingCommits(result?.unwrap_or_default())),
        }
    }

    /// Returns the position that `peer` has reported as committed in a group, if it was missing.
    pub(crate) fn get(&self, peer: &NodeName, group_id: GroupId) -> Option<Position> {
        let mut commits = self.0.get(peer)?.iter();
        let (_, position) = commits.find(|(id, _)| *id == group_id)?;
        Some(*position)
    }

    /// Replaces the report of `peer`, and stores the record if that changes it.
    pub(crate) fn replace(
        &mut self,
        peer: &NodeName,
        commits: Vec<(GroupId, Position)>,
        store: &dyn Store,
    ) {
        if self.0.get(peer).map_or(&[][..], Vec::as_slice) == commits {
            return;
        }
        match commits.is_empty() {
            true => self.0.remove(peer),
            false => self.0.insert(peer.clone(), commits),
        };
        let mut batch = Batch::default();
        batch.put(key(), to_msgpack(&self.0));
        batch.without_values = true;
        let done = Box::new(|result: Result<(), Error>| {
            if let Err(error) = result {
                tracing::warn!(
                    %error,
                    "failed to store the commits that this node's Raft logs lack; a restart \
                     forgets them"
                );
            }
        });
        let sync = true;
        store.submit(Job { batch, sync, done });
    }
}
