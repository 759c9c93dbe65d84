//! Forwards writes and reads to the target of a handoff.
//!
//! Once the target has accepted the session, every write is also sent to it and is acknowledged
//! only after the target has confirmed it. Once the target is ready, it may become the owner before
//! this node learns of it, so reads are relayed to it as well.

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Command, Message, Role};
use rkv_ring::Slot;
use rkv_storage::StoreKey;

use super::gates::Gate;
use super::reply::{PendingReply, bad_key, send_reply};
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::replica_store::Write;

impl Actor {
    /// Forwards writes in one message. Returns the gate that opens once the target has them and
    /// all earlier ones.
    pub(super) fn forward_batch(
        &mut self,
        writes: &[Write],
        effects: &mut Vec<Effect>,
    ) -> Option<Gate> {
        let Some(out) = self.outgoing.out.as_mut().filter(|out| out.is_open()) else {
            return self.gate_without_session();
        };
        let mut items = ItemsWriter::new();
        for Write { key, value, .. } in writes {
            if let Some(value) = value {
                items.push(key, value);
            }
        }
        if !items.is_empty() {
            out.forward_items(items.finish(), effects);
        }
        Some(Gate {
            session: out.session,
            forward: out.forwards_sent(),
        })
    }

    /// Returns a gate that never opens if the replica is forwarding. Without a session, for example
    /// after a restart, it can acknowledge nothing until a new epoch decides the handoff.
    pub(super) fn gate_without_session(&self) -> Option<Gate> {
        match &self.phase {
            Phase::Forwarding { session, .. } => Some(Gate {
                session: *session,
                forward: u64::MAX,
            }),
            _ => None,
        }
    }

    /// Returns whether a reply behind `gate` must keep waiting.
    fn is_gate_closed(&self, cx: &Cx<'_>, gate: Gate) -> bool {
        if cx.settings.fault.active() == Fault::AckBeforeForward {
            return false;
        }
        match (&self.outgoing.out, &self.phase) {
            (Some(out), _) => out.session == gate.session && out.forwards_took() < gate.forward,
            // A forwarding replica without a session acknowledges nothing.
            (None, Phase::Forwarding { session, .. }) => *session == gate.session,
            (None, _) => false,
        }
    }

    /// Acknowledges a completed write if its gate is open. Otherwise it keeps waiting.
    pub(super) fn pass_gate(
        &mut self,
        cx: &Cx<'_>,
        write: (Gate, PendingReply),
        effects: &mut Vec<Effect>,
    ) {
        let is_closed = self.is_gate_closed(cx, write.0);
        if let Some(pending) = self.gates.pass(write, is_closed, cx.view.id(), effects) {
            self.replications.acknowledge(pending, effects);
        }
    }

    /// Sends the replies whose gates have opened, and drops those whose deadline has passed.
    pub(super) fn release_gates(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        for write in self.gates.take_writes(cx.now_ms) {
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
        self.gates.add_read(id, request.to, until_ms);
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
