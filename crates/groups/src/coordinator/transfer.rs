//! Waits for large requests and replies, which may be in transit for longer than any timeout.
//!
//! Sending such a request again would add to the congestion, and would evaluate a read twice. The
//! coordinator sends a loss probe instead. Probes and large messages share the bulk connection, so
//! [`GroupReply::Lost`] arrives only if the request or a large reply never will.
//!
//! ```text
//! coordinator                        leader
//!   |------------- Ask --------------->|
//!   |<---------- Sending --------------|  requests connection
//!   |       <======= Done =============|  bulk connection
//!   |========== LossProbe ============>|  once a second
//!   |<====== Done ======               |
//!   |<============ Lost ===============|  ignored: the request is complete
//! ```
//!
//! [`GroupReply::Lost`]: rkv_messages::groups::GroupReply::Lost

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::message::transfer_allowance_ms;

use super::{ATTEMPT_TIMEOUT_MS, Coordinator, OpenRequest};
use crate::outbox::Outbox;

impl OpenRequest {
    /// Suspends the timeouts of the latest attempt for as long as `bytes` take on a slow link.
    pub(super) fn begin_transfer(&mut self, now: u64, bytes: usize) {
        self.transfer_until_ms = now + ATTEMPT_TIMEOUT_MS + transfer_allowance_ms(bytes);
    }

    /// Returns the time at which the request fails.
    pub(super) fn deadline_ms(&self) -> u64 {
        match self.at {
            Some(_) => self.until_ms.max(self.transfer_until_ms),
            None => self.until_ms,
        }
    }
}

impl Coordinator {
    /// Sends a loss probe if the request or its reply may still be in transit. Returns whether it
    /// did.
    pub(super) fn probe_transfer(&mut self, now: u64, number: u64, out: &mut Outbox) -> bool {
        let open = &self.open[&number];
        let target = open.group.zip(open.at.as_ref());
        let Some((group, node)) = target.filter(|_| now < open.transfer_until_ms) else {
            return false;
        };
        let probe = GroupMessage::LossProbe {
            group,
            id: self.id(number, open.waits),
            attempt: open.tries as u64,
        };
        out.send(node.clone(), probe, Bytes::new());
        self.wake(number, now + ATTEMPT_TIMEOUT_MS);
        true
    }

    /// Lets the leader drop the reply to a write from its session. Otherwise all replicas would
    /// keep it until this node's next write to the group.
    pub(crate) fn release_reply(
        &self,
        ((boot, number), attempt): ((u64, u64), u64),
        out: &mut Outbox,
    ) {
        let open = self.open.get(&number).filter(|_| boot == self.boot);
        // The reply to an earlier attempt does not complete a blocked request.
        if open.is_some_and(|open| {
            open.is_write && (open.waits.is_none() || open.tries as u64 == attempt)
        }) {
            self.cancel_at_leader(number, out);
        }
    }
}
