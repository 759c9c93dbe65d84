//! Queries the anti-entropy status of the members, and starts exchanges on request.
//!
//! Each member repairs its own replicas. A member that is up but does not reply in time is listed
//! as missing.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Message, RepairReport};
use rkv_ring::{NodeName, Partition};

use crate::node_core::{Done, NodeCore};

#[doc(hidden)]
pub use crate::compat::repair_names::*;

/// Timeout for the members' replies.
const REPLY_TIMEOUT_MS: u64 = 2_000;

/// An anti-entropy request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairRequest {
    /// Restricts the request to this partition.
    pub partition: Option<Partition>,
    /// Restricts the request to this member.
    pub node: Option<NodeName>,
    /// Whether to start exchanges in addition to reporting the status.
    pub begin: bool,
}

/// One member's reply.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RepairStatus {
    /// Number of replicas that have started an exchange with each live peer.
    pub begun: u32,
    /// The status of the member's selected replicas.
    pub copies: Vec<RepairReport>,
}

/// The replies, by member.
pub type ByNode = BTreeMap<NodeName, RepairStatus>;

impl NodeCore {
    /// Sends the request to all reachable members, and calls `done` with the replies that arrive in
    /// time.
    pub fn mend(&self, ask: &RepairRequest, done: Done<ByNode>) {
        let view = self.view();
        let wanted = |node: &&NodeName| ask.node.as_ref().is_none_or(|wanted| wanted == *node);
        let mut replies = ByNode::new();
        if wanted(&self.me()) {
            let host = self.host();
            let begun = match ask.begin {
                true => host.begin_repair(ask.partition),
                false => 0,
            };
            let copies = host.repair_reports(ask.partition);
            replies.insert(self.me().clone(), RepairStatus { begun, copies });
        }
        let others: BTreeSet<NodeName> = view.peers_up().filter(wanted).cloned().collect();
        let id = self.coordinator().fresh_id();
        let until_ms = self.now_ms() + REPLY_TIMEOUT_MS;
        self.repairs()
            .wait(id, others.clone(), until_ms, replies, done);
        for node in others {
            let message = Message::AskRepair {
                id,
                ring: view.id(),
                partition: ask.partition,
                begin: ask.begin,
            };
            self.send(&node, message);
        }
    }
}
