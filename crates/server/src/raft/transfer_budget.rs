//! Charges the snapshots for new Raft replicas to the budget of the node's other transfers.

use std::sync::Weak;

use rkv_groups::TransferBudget;
use rkv_kv::NodeCore;
use rkv_vnode::transfer::budget::{Budget, Urgency};

/// The budget of `transfers.bytes_per_s`. It has no limit once the node has stopped.
pub(super) struct SharedBudget(pub(super) Weak<NodeCore>);

impl SharedBudget {
    fn with<T>(&self, use_budget: impl FnOnce(&Budget) -> T) -> Option<T> {
        let node_core = self.0.upgrade()?;
        Some(use_budget(node_core.host().transfer_budget()))
    }
}

impl TransferBudget for SharedBudget {
    fn is_limited(&self) -> bool {
        self.with(Budget::rate).is_some_and(|rate| rate > 0)
    }

    /// Snapshots precede handoffs, because their leaders retain log entries until they end.
    fn allows(&self, now_ms: u64) -> bool {
        self.with(|budget| budget.allows(Urgency::Repair, now_ms)) != Some(false)
    }

    fn spend(&self, now_ms: u64, bytes: usize) {
        self.with(|budget| budget.spend(now_ms, bytes));
    }

    fn page_bytes(&self, max_bytes: usize) -> usize {
        let bytes = self.with(|budget| budget.message_bytes(max_bytes));
        bytes.unwrap_or(max_bytes)
    }
}
