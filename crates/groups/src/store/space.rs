//! Which commands a group accepts when its stores are full.

use rkv_messages::groups::GroupReply;
use rkv_ring::NodeName;

/// The free space of a group, as one replica knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Whether this replica's store is full.
    pub(crate) is_local_full: bool,
    /// The full voters, if no majority has space. Empty otherwise.
    pub(crate) exhausted_on: Vec<NodeName>,
    /// Why this replica's store rejects values like a full one, if it does not lack space.
    pub(crate) local_error: Option<String>,
}

impl Space {
    /// Returns whether no majority of the voters has space.
    pub(crate) fn is_exhausted(&self) -> bool {
        !self.exhausted_on.is_empty()
    }

    /// Returns the leader's reply to a request that adds data; `None` if it is accepted.
    pub(crate) fn rejection(&self) -> Option<GroupReply> {
        if !self.is_exhausted() {
            // Leadership is about to move to a node that has space.
            return self.is_local_full.then_some(GroupReply::Busy);
        }
        if let Some(error) = &self.local_error {
            let text = format!("MISCONF {error}; nothing was applied");
            return Some(GroupReply::Refused { text });
        }
        let nodes = Vec::from_iter(self.exhausted_on.iter().map(NodeName::as_str)).join(", ");
        let text = format!(
            "OOM command not allowed because the store is full on {nodes}; nothing was applied. \
             Delete keys, free disk space or raise limits.memory_bytes"
        );
        Some(GroupReply::Refused { text })
    }
}
