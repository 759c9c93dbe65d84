//! The events and effects of a replica's state machine.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, VnodeId};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Store};

use crate::metrics::Counters;
use crate::phase::Phase;
use crate::settings::{Limits, Settings};
use crate::transfer::budget::{Budget, Urgency};
use crate::transfer::permits::{TransferClass, TransferPermit, TransferPermits};
use crate::view::View;

/// The destination of a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyTo {
    /// A request from this node.
    Local(RequestId),
    /// A request from another node.
    Remote(NodeName, RequestId),
}

/// A command for a replica, with its reply address.
pub struct Request {
    /// The destination of the reply.
    pub to: ReplyTo,
    /// The role in which the replica is addressed.
    pub role: Role,
    /// The command.
    pub command: Command,
    /// The command's payload.
    pub body: Bytes,
    /// The timeout in milliseconds. A later reply is ignored.
    pub within_ms: u32,
}

impl Request {
    /// Returns the deadline, measured from the current step.
    pub(super) fn until_ms(&self, cx: &Cx<'_>) -> u64 {
        cx.now_ms + u64::from(self.within_ms)
    }
}

/// An input to a replica's state machine.
pub enum Event {
    /// A command from a coordinator or client.
    Command(Request),
    /// Any other message about this replica.
    Message {
        /// The sender.
        from: NodeName,
        /// The message.
        message: Box<Message>,
    },
    /// A write completed or failed.
    Landed {
        /// The write's token.
        token: u64,
        /// The result.
        result: Result<(), Error>,
    },
    /// A command that has waited for the other owners may run.
    Confirmed,
    /// The view changed.
    View,
    /// Time passed.
    Tick,
    /// An operator requested anti-entropy with all peers.
    Repair,
    /// The store has lost entries or hints of this replica.
    Damaged,
    /// A handoff that yielded to requests may continue.
    MoveOn,
    /// An exchange that yielded to requests may continue.
    CompareOn,
    /// The partition count is changing, and successors will take over this replica's entries. It
    /// must finish or abort its current work and accept no more.
    Close,
}

/// An action for the host to execute. Effects are executed in order.
pub enum Effect {
    /// Apply a batch, then deliver [`Event::Landed`]. An empty batch completes after all earlier
    /// ones.
    Write {
        /// Identifies the write in its completion event.
        token: u64,
        /// The changes to apply.
        batch: Batch,
        /// Whether the write must be synced to disk before it completes.
        sync: bool,
    },
    /// Delete a key range, then deliver [`Event::Landed`].
    Drop {
        /// Identifies the deletion in its completion event.
        token: u64,
        /// The first key of the range.
        start: Bytes,
        /// The exclusive end of the range.
        end: Bytes,
    },
    /// Reply to a command.
    Answer {
        /// The destination.
        to: ReplyTo,
        /// The reply.
        answer: Answer,
        /// The reply's payload.
        body: Bytes,
    },
    /// Send a message to another node.
    Send {
        /// The recipient.
        to: NodeName,
        /// The message.
        message: Box<Message>,
    },
    /// Tell the claimant that this replica's handoff is ready.
    MoveReady {
        /// The attempt number of the handoff.
        attempt: u32,
        /// The target.
        to: NodeName,
    },
    /// Tell the claimant that a handoff that was ready has failed.
    MoveBroken {
        /// The attempt number of the handoff.
        attempt: u32,
    },
    /// Fetch a newer ring from this node.
    Pull(NodeName),
    /// Log a warning.
    Warn(String),
}

impl Effect {
    /// Creates an [`Effect::Send`]. The message is boxed because the common effects are much
    /// smaller.
    pub(crate) fn send(to: NodeName, message: Message) -> Effect {
        let message = Box::new(message);
        Effect::Send { to, message }
    }
}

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
    /// The permits for sweeping flushed entries.
    pub sweeps: &'a Limits,
    /// The bandwidth budget for transfers.
    pub budget: &'a Budget,
    /// The metrics.
    pub figures: &'a Counters,
    /// The time since which no reachable member holds a counted hint for this replica. `None` if
    /// one does or has not reported yet.
    pub hints_clear_since: Option<u64>,
    /// A time at which, under the current ring, no node held a hint or stray replica of this
    /// partition. `None` if unknown.
    pub quiet_at: Option<BarrierTime>,
    /// Whether this node's clock agrees with its peers' clocks.
    pub clock_fits: bool,
    /// Whether the service stores entries.
    pub has_entries: bool,
    /// See [`Service::is_coordinated`](crate::Service::is_coordinated).
    pub is_coordinated: bool,
}

impl Cx<'_> {
    /// Returns whether an operator has paused transfers.
    pub(crate) fn is_paused(&self) -> bool {
        self.view.ring().handoff.paused
    }

    /// Returns the limit on concurrent transfers in each direction.
    pub(super) fn max_transfers(&self) -> usize {
        let overrides = self.view.ring().handoff;
        overrides.limit_or(self.settings.transfers)
    }

    /// Tries to acquire a permit for an outgoing transfer of `copy`.
    pub(super) fn take_out(&self, turn: TransferClass, copy: VnodeId) -> Option<TransferPermit> {
        let most = self.max_transfers();
        self.places.take_out(turn, copy, most, self.now_ms)
    }

    /// Tries to acquire a permit for the handoff of the small replica `copy` to `to`.
    pub(super) fn take_small(&self, copy: VnodeId, to: &NodeName) -> Option<TransferPermit> {
        let most = self.max_transfers();
        self.places.take_small(copy, to, most, self.now_ms)
    }

    /// Charges a sent page to the budgets and metrics.
    pub(crate) fn spend(&self, urgency: Urgency, bytes: usize) {
        self.budget.spend(self.now_ms, bytes);
        if urgency == Urgency::Move {
            self.budget.courtesy.lend(self.now_ms);
        }
        self.figures.sent(urgency, bytes);
    }

    /// Returns the latest deletion time, as Unix time, of a tombstone that is old enough to be
    /// reaped at `at_ms`.
    pub(crate) fn reap_cutoff_ms(&self, at_ms: u64) -> u64 {
        let grace_ms = self.settings.delete_grace_ms + 2 * self.settings.max_drift_ms;
        at_ms.saturating_sub(grace_ms)
    }

    /// Returns the phase for a replica that may be missing any write up to now.
    pub(super) fn lossy(&self) -> Phase {
        Phase::CatchingUp {
            lost: true,
            floor: self.settings.floor(self.wall_ms),
        }
    }
}
