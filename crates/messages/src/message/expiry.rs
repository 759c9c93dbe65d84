//! The messages that carry a client's write, and are void once their timeout has passed.
//!
//! The transport reports when such a message was sent. Its timeout counts from then, so that a
//! write which its client has given up is not executed after a later one.

use super::{Command, Message};
use crate::groups::GroupMessage;
use crate::service::{VnodeRequest, unpack};

/// A service's request that is younger than this is not decoded to find out whether it is a call.
const MIN_CALL_AGE_MS: u32 = 10;

impl Message {
    /// Returns whether the receiver needs the time at which this message was sent.
    pub fn expires(&self) -> bool {
        match self {
            Message::Request { request, .. } => request.is_write(),
            Message::Command { command, .. } => {
                matches!(command, Command::Custom(_)) || VnodeRequest::is_carried_by(command)
            }
            Message::Raft { message, .. } => matches!(
                **message,
                GroupMessage::Ask {
                    within_ms: Some(_),
                    ..
                }
            ),
            _ => false,
        }
    }

    /// Subtracts `age_ms` from the timeout of a write that another node has forwarded. Returns
    /// `false` if no time remains, so that the message must be dropped.
    pub fn deduct_age(&mut self, age_ms: u32) -> bool {
        let within_ms = match self {
            Message::Command {
                command,
                body,
                within_ms,
                ..
            } if age_ms >= MIN_CALL_AGE_MS && is_call(command, body) => within_ms,
            Message::Raft { message, .. } => match &mut **message {
                GroupMessage::Ask {
                    within_ms: Some(within_ms),
                    ..
                } => within_ms,
                _ => return true,
            },
            _ => return true,
        };
        *within_ms = within_ms.saturating_sub(age_ms);
        *within_ms > 0
    }
}

/// Returns whether `command` runs a service's handler, as opposed to replicating its writes.
fn is_call(command: &Command, body: &[u8]) -> bool {
    if !VnodeRequest::is_carried_by(command) {
        return matches!(command, Command::Custom(_));
    }
    let request = match unpack(body) {
        Some(VnodeRequest::Relay { request, .. }) => Some(*request),
        request => request,
    };
    matches!(
        request,
        Some(VnodeRequest::Call { .. } | VnodeRequest::CallWith { .. })
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rkv_ring::{ClusterId, Epoch, RingId, Slot};

    use super::*;
    use crate::message::{RequestId, Role, ServiceId};
    use crate::service::CallScope;

    fn message(request: &VnodeRequest, within_ms: u32) -> Message {
        let (command, body) = request.to_command();
        Message::Command {
            id: RequestId(1),
            service: ServiceId(9),
            slot: Slot(0),
            ring: RingId {
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(1),
            },
            role: Role::Owner,
            within_ms,
            command,
            body,
        }
    }

    #[test]
    fn forwarded_call_expires_but_replication_does_not() {
        let call = VnodeRequest::Call {
            key: Bytes::new(),
            command: Bytes::new(),
            scope: CallScope::default(),
        };
        let mut forwarded = message(&call, 1_000);
        assert!(forwarded.expires() && forwarded.deduct_age(400));
        assert_eq!(forwarded, message(&call, 600));
        assert!(!forwarded.deduct_age(600));

        let merge = VnodeRequest::Merge(Default::default());
        assert!(message(&merge, 1_000).deduct_age(u32::MAX));
    }
}
