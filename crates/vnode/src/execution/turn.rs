//! The replica as the actor lends it to [`Execution`](super::Execution) for one event.

use rkv_messages::message::{Answer, VnodeId};

use super::owners::Owners;
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::ids::Ids;
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::reply::{ReplyTo, failed};
use crate::service::call::{Mode, PendingCall};
use crate::service::partition_reader::PartitionReader;
use crate::writer::{ReplicaWriter, capacity_error};

/// The context, the replica and the output of one event.
pub(crate) struct Turn<'a> {
    pub(crate) cx: &'a Cx<'a>,
    pub(crate) id: VnodeId,
    pub(crate) writer: ReplicaWriter<'a>,
    pub(crate) ids: &'a mut Ids,
    pub(crate) effects: &'a mut Vec<Effect>,
    /// Whether successors are about to take over the replica.
    pub(crate) is_closed: bool,
    /// Whether the entries belong to another cluster.
    pub(crate) is_importing: bool,
    /// The highest HLC timestamp of a tombstone that the replica has reaped.
    pub(crate) reap_watermark: u64,
    pub(crate) commands_handled: &'a mut u64,
}

impl Turn<'_> {
    /// Returns whether the replica is a complete owner that depends on no handoff target.
    pub(super) fn is_serving(&self) -> bool {
        !self.is_closed
            && !self.is_importing
            && *self.writer.phase == Phase::Serving
            && self.cx.view.owns(self.id.partition)
    }

    pub(super) fn service_name(&self) -> &str {
        self.cx.view.local_name(self.id.service)
    }

    /// Returns whether an operator has paused the service.
    pub(super) fn is_paused(&self) -> bool {
        self.cx.view.is_paused(self.id.service)
    }

    /// Returns whether the phase and the ring let this replica run `call`.
    pub(super) fn may_run(&self, call: &PendingCall) -> bool {
        let view = self.cx.view;
        match (call.mode, self.writer.phase) {
            _ if self.is_closed || self.is_importing => false,
            (Mode::Fallback, _) => !view.owns(self.id.partition),
            // It cannot catch up while the other owners are down.
            (_, Phase::CatchingUp { lost: false, .. }) if call.extras.is_sloppy => {
                Owners::of(view, self.id).live_peers().next().is_none()
            }
            _ => self.is_serving(),
        }
    }

    /// Returns read access to the entries, or to the hints of a fallback.
    pub(super) fn reader(&self, is_fallback: bool) -> PartitionReader<'_> {
        PartitionReader {
            service: self.id.service,
            replica: self.writer.entries,
            store: self.cx.store,
            is_sorted: self.writer.vnode.has_sorted_keys(),
            is_fallback,
        }
    }

    /// Returns `writes`, or the error reply if the store has no capacity for them.
    pub(super) fn check_capacity(&self, writes: Vec<Write>) -> Result<Vec<Write>, Answer> {
        match capacity_error(self.cx.store, self.writer.vnode, &writes) {
            Some(error) => Err(failed(&error)),
            None => Ok(writes),
        }
    }

    pub(super) fn reply(&mut self, to: ReplyTo, reply: Answer) {
        send_reply(to, reply, self.effects);
    }

    /// Raises the alarm for a failure that no caller sees.
    pub(super) fn report_failure(&self, description: &str) {
        self.cx.report_failure(self.id, description);
    }
}
