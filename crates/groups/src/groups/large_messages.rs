//! Announces large replies, answers loss probes, and keeps both from nodes of older releases.
//!
//! See `coordinator/transfer` for the protocol. An older node accepts no body above [`MAX_BODY`],
//! so such a request or reply is replaced by an error for the client.

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, GroupReply};
use rkv_messages::{Lane, MAX_BODY};
use rkv_raft::{CommandId, GroupId};
use rkv_ring::NodeName;

use super::Groups;
use crate::outbox::too_large_for;

impl Groups {
    /// Adapts the queued messages to their size and to the releases of their recipients.
    pub(super) fn prepare_large_messages(&mut self) {
        // All of them are queued again in the same order, on which loss probes rely.
        let is_affected =
            |message: &GroupMessage, body: &Bytes| message.lane_for(body.len()) == Lane::Bulk;
        for (to, message, body) in self.out.take_remote(&self.me.node, is_affected) {
            // `None` until the node's hello has arrived.
            let is_supported = self.hellos.get(&to).map(|hello| hello.large_messages);
            let is_too_large = is_supported == Some(false) && body.len() > MAX_BODY;
            match message {
                // A probe would overtake the messages that take a detour.
                GroupMessage::LossProbe { .. }
                    if is_supported != Some(true) || self.relays.has_detour(&to) =>
                {
                    continue;
                }
                GroupMessage::Ask { id, attempt, .. } if is_too_large => {
                    let error = too_large_for(&to, "request", body.len());
                    self.out.reply(
                        self.me.node.clone(),
                        (id.boot, id.number),
                        attempt,
                        error,
                        Bytes::new(),
                    );
                    continue;
                }
                GroupMessage::Answer { asked, attempt, .. } if is_too_large => {
                    let error = too_large_for(&to, "reply", body.len());
                    self.out.reply(to, asked, attempt, error, Bytes::new());
                    continue;
                }
                GroupMessage::Answer {
                    asked,
                    attempt,
                    answer: GroupReply::Done,
                } if is_supported == Some(true) => {
                    let bytes = body.len();
                    self.out.reply(
                        to.clone(),
                        asked,
                        attempt,
                        GroupReply::Sending { bytes },
                        Bytes::new(),
                    );
                }
                _ => {}
            }
            self.out.send(to, message, body);
        }
    }

    /// Tells a coordinator whether its request is pending here.
    pub(super) fn answer_loss_probe(
        &mut self,
        from: NodeName,
        group: GroupId,
        (id, attempt): (CommandId, u64),
    ) {
        let reply = match self.replicas.get(&group) {
            Some(replica) if replica.pending.contains(&id) => GroupReply::Waits,
            _ => GroupReply::Lost,
        };
        self.out
            .reply(from, (id.boot, id.number), attempt, reply, Bytes::new());
    }
}
