//! A request for the anti-entropy status of the members, which may also start exchanges.
//!
//! Each member repairs its own replicas. A member that is up but does not reply in time is listed
//! as missing.

use std::collections::BTreeMap;

use rkv_messages::message::RepairReport;
use rkv_ring::{NodeName, Partition};
use rkv_vnode::Host;

#[doc(hidden)]
pub use crate::compat::repair_names::*;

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

impl RepairRequest {
    /// Returns whether the request applies to `member`.
    pub(super) fn selects(&self, member: &NodeName) -> bool {
        self.node.as_ref().is_none_or(|node| node == member)
    }

    /// Executes the request on the replicas of `host`.
    pub(super) fn execute(&self, host: &Host) -> RepairStatus {
        let begun = match self.begin {
            true => host.begin_repair(self.partition),
            false => 0,
        };
        let copies = host.repair_reports(self.partition);
        RepairStatus { begun, copies }
    }
}
