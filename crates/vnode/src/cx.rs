//! The inputs that a replica's state machines borrow for one step.

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::NodeName;
use rkv_storage::Store;
use rkv_storage::fetch::{Read, ReadAhead};

use crate::background::{Activity, Slices};
use crate::metrics::Counters;
use crate::phase::Phase;
use crate::service::resources::{ServiceResources, TimerClock};
use crate::settings::{Limits, Settings};
use crate::transfer::budget::{Budget, Urgency};
use crate::transfer::permits::{TransferClass, TransferPermit, TransferPermits};
use crate::view::View;

/// A time at which no node held a hint or stray replica of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BarrierTime {
    /// The monotonic time, which orders events even if the wall clock is changed.
    pub now_ms: u64,
    /// The Unix time, taken while this node's clock agreed with its peers' clocks.
    pub wall_ms: u64,
}

impl BarrierTime {
    /// Returns whether the wall clock has advanced normally since. If it jumped, either reading may
    /// be wrong, and the earlier one may be ahead of the timestamps of current writes.
    pub(crate) fn is_credible(&self, now_ms: u64, wall_ms: u64, max_drift_ms: u64) -> bool {
        let passed_ms = now_ms.saturating_sub(self.now_ms);
        let expected_ms = self.wall_ms.saturating_add(passed_ms);
        expected_ms.abs_diff(wall_ms) <= 2 * max_drift_ms
    }
}

/// The reachable members that hold counted hints for a replica, according to their reports.
#[derive(Debug)]
pub struct HintHolders {
    pub(crate) nodes: Vec<NodeName>,
    /// When the oldest report was requested.
    pub(crate) polled_ms: u64,
}

/// The context of one step.
pub struct Cx<'a> {
    /// The monotonic time in milliseconds.
    pub now_ms: u64,
    /// The Unix time in milliseconds.
    pub wall_ms: u64,
    /// The ring and the liveness of its members.
    pub view: &'a View,
    /// The store, for reads.
    pub store: &'a dyn Store,
    /// The configuration.
    pub settings: &'a Settings,
    /// The transfer permits.
    pub places: &'a TransferPermits,
    /// Unused.
    #[doc(hidden)]
    #[deprecated(note = "the scheduler of background work limits sweeps")]
    pub sweeps: &'a Limits,
    /// The slice that this step may use for background work.
    #[doc(hidden)]
    pub slices: &'a Slices<'a>,
    /// The bandwidth budget for transfers.
    pub budget: &'a Budget,
    /// The metrics.
    pub figures: &'a Counters,
    /// The members that hold counted hints for this replica. `None` if it is not catching up, or a
    /// reachable member has not reported yet.
    pub hint_holders: Option<&'a HintHolders>,
    /// A time at which, under the current ring, no node held a hint or stray replica of this
    /// partition. `None` if unknown.
    pub quiet_at: Option<BarrierTime>,
    /// The latest deletion time, as Unix time, that may be reaped after a member's long absence.
    #[doc(hidden)]
    pub max_reap_cutoff_ms: u64,
    /// Whether this node's clock agrees with its peers' clocks.
    pub clock_fits: bool,
    /// Whether the service stores entries.
    pub has_entries: bool,
    /// See [`Service::is_coordinated`](crate::Service::is_coordinated).
    pub is_coordinated: bool,
    /// Whether the node is shutting down.
    #[doc(hidden)]
    pub is_stopping: bool,
    /// Whether the peers contradict this node's wall clock. Set only for a service with an executor.
    #[doc(hidden)]
    pub is_clock_disputed: bool,
    /// Whether all members support dead letters. Set only for a step that may park one.
    #[doc(hidden)]
    pub may_park: bool,
    /// What the node's user-defined services share.
    #[doc(hidden)]
    pub services: &'a ServiceResources,
}

impl Cx<'_> {
    /// Returns whether one owner executes the service's commands and replicates their writes.
    pub(crate) fn has_executor(&self) -> bool {
        self.has_entries && !self.is_coordinated
    }

    /// Raises the alarm for a failure of a user-defined service that no caller sees.
    pub(crate) fn report_failure(&self, vnode_id: VnodeId, description: &str) {
        if let Some(counters) = self.figures.service(vnode_id.service) {
            let description = format!("partition {}: {description}", vnode_id.partition);
            counters.record_failure(self.now_ms, description);
        }
    }

    /// Raises the same alarm for a few seconds. `description` follows the service's name.
    pub(crate) fn report_condition(&self, service: ServiceId, description: String) {
        if let Some(counters) = self.figures.service(service) {
            counters.record_condition(self.now_ms, description);
        }
    }

    pub(crate) fn timer_clock(&self) -> TimerClock {
        self.services.timer_clock(self.now_ms, self.wall_ms)
    }

    /// Returns whether an operator has paused transfers.
    pub(crate) fn is_paused(&self) -> bool {
        self.view.ring().handoff.paused
    }

    /// Returns the limit on concurrent transfers in each direction.
    pub(crate) fn max_transfers(&self) -> usize {
        let overrides = self.view.ring().handoff;
        overrides.limit_or(self.settings.transfers)
    }

    /// Tries to acquire a permit for an outgoing transfer of `vnode_id`.
    pub(crate) fn take_out(
        &self,
        class: TransferClass,
        vnode_id: VnodeId,
    ) -> Option<TransferPermit> {
        let limit = self.max_transfers();
        self.places.take_out(class, vnode_id, limit, self.now_ms)
    }

    /// Tries to acquire a permit for the handoff of the small replica `vnode_id` to `to`.
    pub(crate) fn take_small(&self, vnode_id: VnodeId, to: &NodeName) -> Option<TransferPermit> {
        let limit = self.max_transfers();
        self.places.take_small(vnode_id, to, limit, self.now_ms)
    }

    /// Takes the slice of `activity`, and returns whether the caller may perform `reads` in it.
    /// Otherwise the job gets another slice when they have been fetched.
    pub(crate) fn may_read(
        &self,
        activity: Activity,
        read_ahead: &mut ReadAhead,
        reads: impl FnOnce() -> Vec<Read>,
    ) -> bool {
        self.slices.take(activity) && self.is_fetched(activity, read_ahead, reads)
    }

    /// Like [`Cx::may_read`], for a caller that has taken its slice.
    pub(crate) fn is_fetched(
        &self,
        activity: Activity,
        read_ahead: &mut ReadAhead,
        reads: impl FnOnce() -> Vec<Read>,
    ) -> bool {
        (self.slices).is_fetched(activity, self.store, read_ahead, reads)
    }

    /// Charges a sent page to the budgets and metrics.
    pub(crate) fn spend(&self, urgency: Urgency, bytes: usize) {
        self.budget.spend(self.now_ms, bytes);

        self.figures.sent(urgency, bytes);
    }

    /// Returns the latest deletion time, as Unix time, of a tombstone whose grace period has ended
    /// at `at_ms`.
    pub(crate) fn grace_cutoff_ms(&self, at_ms: u64) -> u64 {
        let grace_ms = self.settings.delete_grace_ms + 2 * self.settings.max_drift_ms;
        at_ms.saturating_sub(grace_ms)
    }

    /// Like [`Cx::grace_cutoff_ms`], without the tombstones that this node keeps after an absence.
    pub(crate) fn reap_cutoff_ms(&self, at_ms: u64) -> u64 {
        self.grace_cutoff_ms(at_ms).min(self.max_reap_cutoff_ms)
    }

    /// Returns the phase for a replica that may be missing any write up to now.
    pub(crate) fn lossy(&self) -> Phase {
        Phase::CatchingUp {
            lost: true,
            floor: self.settings.floor(self.wall_ms),
        }
    }
}
