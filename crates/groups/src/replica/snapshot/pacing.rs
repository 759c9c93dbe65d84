//! Decides which snapshots count against the node's bandwidth limit for transfers.
//!
//! A snapshot for a new replica is limited, like the handoff of a partition. These are exempt:
//!
//! - A snapshot for a voter. Until it arrives, the group survives one failure less.
//! - A snapshot that requests wait for, because the group is new or commits nothing.
//! - A snapshot for a member whose limited one was *overtaken*: the group wrote more than its log
//!   retains meanwhile. Each further attempt at that rate would end in the same way.

use std::collections::BTreeSet;
use std::sync::Arc;

use rkv_raft::ReplicaId;

use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;

/// A node's bandwidth budget, which snapshots share with its other transfers.
#[doc(hidden)]
pub trait TransferBudget: Send + Sync {
    /// Returns whether the budget has a limit.
    fn is_limited(&self) -> bool;
    /// Returns whether a page may be sent now.
    fn allows(&self, now_ms: u64) -> bool;
    /// Charges the bytes of a page that was sent.
    fn spend(&self, now_ms: u64, bytes: usize);
    /// Returns the page size that suits the limit, up to `max_bytes`.
    fn page_bytes(&self, max_bytes: usize) -> usize;
}

/// A leader's record of the members whose snapshots were overtaken.
#[derive(Default)]
pub(super) struct Pacing {
    overtaken: BTreeSet<ReplicaId>,
}

impl Pacing {
    /// Returns the budget that limits the snapshot for `to`, or `None` if none does.
    pub(super) fn budget<'a>(
        &self,
        to: &ReplicaId,
        raft: &RaftNode,
        env: &ReplicaContext<'a>,
    ) -> Option<&'a Arc<dyn TransferBudget>> {
        let budget = env.settings.transfer_budget.as_ref()?;
        let is_awaited = raft.awaits_placement(env.now) || raft.is_stalled();
        let is_exempt = raft.members().is_voter(to) || is_awaited || self.overtaken.contains(to);
        (budget.is_limited() && !is_exempt).then_some(budget)
    }

    /// Exempts the further snapshots for `to`.
    pub(super) fn record_overtaken(&mut self, to: &ReplicaId) {
        self.overtaken.insert(to.clone());
    }
}
