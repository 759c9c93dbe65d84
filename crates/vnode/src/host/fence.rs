//! Parks or rejects commands that were routed by a different ring.
//!
//! Sender and receiver must use the same ring. A command from a newer ring waits here until that
//! ring is adopted. A command from an older ring is rejected, so that its sender fetches the ring.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, RequestId, Role, ServiceId, VnodeId};
use rkv_ring::{NodeName, RingId, Slot};

use super::Host;
use super::mailbox::{Fence, Outbox};
use crate::actor::{Event, Request};
use crate::reply::ReplyTo;

/// Maximum number of commands waiting for a newer ring.
const MAX_PARKED: usize = 4096;

/// The destination and fencing data of a command.
#[derive(Debug, Clone)]
pub struct Route {
    /// The ID of the request that awaits the reply.
    pub id: RequestId,
    /// The target service.
    pub service: ServiceId,
    /// The key's slot.
    pub slot: Slot,
    /// The ring by which the command was routed.
    pub ring: RingId,
    /// The role in which the node is addressed, such as owner or fallback.
    pub role: Role,
    /// The timeout in milliseconds. A later reply is ignored.
    pub within_ms: u32,
}

impl Route {
    /// Returns the event that delivers a command to its replica.
    pub(super) fn event(&self, to: ReplyTo, command: Command, body: Bytes) -> Event {
        Event::Command(Request {
            to,
            role: self.role,
            command,
            body,
            within_ms: self.within_ms,
        })
    }
}

/// A command from another node.
pub(super) struct Parked {
    from: NodeName,
    until_ms: u64,
    route: Route,
    command: Command,
    body: Bytes,
}

impl Host {
    pub(super) fn remote_command(
        &self,
        from: &NodeName,
        route: Route,
        command: Command,
        body: Bytes,
    ) {
        let Some(cold) = self.cold_reads(&route, &command, &body) else {
            return self.execute_remote(from, route, command, body);
        };
        let id = route.id;
        if let Some((reply, body)) =
            self.execute_after(cold, Some(from.clone()), route, (command, body))
        {
            self.reply_remote(from, id, reply, body);
        }
    }

    pub(super) fn execute_remote(
        &self,
        from: &NodeName,
        route: Route,
        command: Command,
        body: Bytes,
    ) {
        if self.raft.has(route.service) {
            let to = ReplyTo::Remote(from.clone(), route.id);
            if let Some(reply) = self.answer_for_raft_service(to, route.service, &command, &body) {
                self.reply_remote(from, route.id, reply, Bytes::new());
            }
            return;
        }
        let view = self.view.load();
        let relayed = matches!(route.role, Role::Relayed(_));
        if !relayed && route.ring != view.id() {
            if route.ring.supersedes(&view.id()) {
                return self.park(Parked {
                    from: from.clone(),
                    until_ms: self.env.now_ms() + u64::from(route.within_ms),
                    route,
                    command,
                    body,
                });
            }
            let reply = Answer::NotOwner(view.id());
            return self.reply_remote(from, route.id, reply, Bytes::new());
        }
        let service = route.service;
        let partition = view.ring().partition_of(route.slot);
        let vnode_id = VnodeId { service, partition };
        let Some(mailbox) = self.mailbox_in(&view, vnode_id) else {
            let reply = self.reply_without_service(&view, vnode_id, &command, &body);
            return self.reply_remote(from, route.id, reply, Bytes::new());
        };
        let fence = Fence {
            ring: route.ring,
            role: route.role,
        };
        let (command, body) = match self.try_inline(mailbox, fence, command, body) {
            Ok((reply, body)) => return self.reply_remote(from, route.id, reply, body),
            Err(returned) => returned,
        };
        let to = ReplyTo::Remote(from.clone(), route.id);
        // The target of a handoff answers relayed reads under later rings too, unless a swap may
        // have passed its position on.
        let is_fenced = !relayed || view.ring().keeps_order();
        let (event, mut outbox) = (route.event(to, command, body), Outbox::default());
        self.deliver_fenced(mailbox, event, is_fenced.then_some(route.ring), &mut outbox);
        self.dispatch(outbox);
    }

    /// Holds a command from a newer ring until that ring is adopted.
    fn park(&self, request: Parked) {
        let (from, id, ring) = (request.from.clone(), request.route.id, request.route.ring);
        let mut parked = self.parked.lock();
        if parked.len() < MAX_PARKED {
            parked.push(request);
            drop(parked);
            if ring.supersedes(&self.view.load().id()) {
                self.events().pull(&from);
            } else {
                // The ring was adopted after the caller's check, so no other thread would retry it.
                self.unpark();
            }
        } else {
            drop(parked);
            let reply = Answer::Behind(self.view.load().id());
            self.reply_remote(&from, id, reply, Bytes::new());
        }
    }

    /// Retries the parked commands after a ring was adopted.
    pub(super) fn unpark(&self) {
        let parked = std::mem::take(&mut *self.parked.lock());
        let now_ms = self.env.now_ms();
        for mut request in parked {
            if request.until_ms > now_ms {
                let within_ms = request.until_ms - now_ms;
                request.route.within_ms = u32::try_from(within_ms).unwrap_or(u32::MAX);
                self.remote_command(&request.from, request.route, request.command, request.body);
            }
        }
    }

    /// Drops parked commands whose deadline has passed.
    pub(super) fn forget_parked(&self) {
        let now_ms = self.env.now_ms();
        self.parked
            .lock()
            .retain(|request| request.until_ms > now_ms);
    }
}
