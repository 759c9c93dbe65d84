//! Holds the replies to writes, and relays reads, while the replica is handed off.
//!
//! Once the target has accepted the session, every write is also sent to it and is acknowledged
//! only after the target has confirmed it. Once the target is ready, it may become the owner before
//! this node learns of it, so reads are relayed to it as well.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, Role};
use rkv_ring::Slot;
use rkv_storage::StoreKey;

use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::fault::Fault;
use crate::handoff::source::Gate;
use crate::phase::Phase;
use crate::reply::{PendingReply, bad_key};

impl Actor {
    /// Acknowledges a completed write if its gate is open. Otherwise it keeps waiting.
    pub(super) fn pass_gate(
        &mut self,
        cx: &Cx<'_>,
        write: (Gate, PendingReply),
        effects: &mut Vec<Effect>,
    ) {
        let is_closed = self.source.is_closed(&self.phase, write.0)
            && cx.settings.fault.active() != Fault::AckBeforeForward;
        if let Some(pending) = self
            .handoff_gates
            .pass(write, is_closed, cx.view.id(), effects)
        {
            send_reply(pending.to, pending.reply, effects);
        }
    }

    /// Sends the replies whose gates have opened, and drops those whose deadline has passed.
    pub(super) fn release_gates(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        for write in self.handoff_gates.take_writes(cx.now_ms) {
            self.pass_gate(cx, write, effects);
        }
    }

    /// Relays a read to the handoff target, which may already be the owner.
    pub(super) fn relay(&mut self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let Phase::Forwarding {
            to: target,
            session,
            ..
        } = self.phase.clone()
        else {
            unreachable!("only a forwarding replica relays reads");
        };
        let Command::Get { key } = &request.command else {
            // Any other command may write, so it has to wait for the next epoch.
            return send_reply(request.to, Answer::Busy, effects);
        };
        let Some(slot) = StoreKey::slot_of(key) else {
            return send_reply(request.to, bad_key(), effects);
        };
        let id = self.ids.fresh();
        let until_ms = request.until_ms(cx);
        self.handoff_gates.add_read(id, request.to, until_ms);
        let message = Message::Command {
            id,
            service: self.id.service,
            slot: Slot(slot),
            ring: cx.view.id(),
            role: Role::Relayed(session),
            within_ms: request.within_ms,
            command: request.command,
            body: Bytes::new(),
        };
        effects.push(Effect::send(target, message));
    }
}
