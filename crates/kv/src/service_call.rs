//! Routes a command of any service to an owner of its key.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::{NodeName, Partition};

use crate::coordinate::{Reply, VnodeCommand};
use crate::node_core::{Done, NodeCore};

/// A command that is being routed to an owner of its key.
struct ServiceCall {
    service: ServiceId,
    /// The name that an owner must have for the service; `None`: the same as this node.
    name: Option<String>,
    key: Bytes,
    command: Bytes,
    until_ms: u64,
    /// Owners that have replied that they are busy.
    refused_by: Vec<NodeName>,
    /// The most recent rejection.
    refusal: Option<(Partition, Reply)>,
    done: Done<Option<(Partition, Reply)>>,
}

impl NodeCore {
    /// Sends a command, with `key` as its body, to the service's vnode on the first live owner.
    /// Calls `done` with the reply, or with `None` if there is none.
    ///
    /// If an owner does not execute the command because it is busy or no longer an owner, the call
    /// is retried, on the next owner where possible, until the timeout expires.
    pub fn ask(
        self: &Arc<Self>,
        service: ServiceId,
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.ask_named((service, None), key, command, timeout_ms, done);
    }

    /// Like [`ask`](NodeCore::ask), but with a name it skips owners that run another service under
    /// the same number.
    pub fn ask_named(
        self: &Arc<Self>,
        (service, name): (ServiceId, Option<String>),
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.run_call(ServiceCall {
            service,
            name,
            key: Bytes::copy_from_slice(key),
            command,
            until_ms: self.now_ms() + timeout_ms,
            refused_by: Vec::new(),
            refusal: None,
            done,
        });
    }

    fn run_call(self: &Arc<Self>, mut call: ServiceCall) {
        let (slot, preflist) = self.preflist(&call.key);
        let timeout_ms = call.until_ms.saturating_sub(self.now_ms());
        if timeout_ms == 0 {
            return (call.done)(call.refusal);
        }
        let view = self.view();
        let mut places = preflist.places.iter();
        let place = places.find(|place| {
            let has_refused = call.refused_by.contains(&place.node);
            let runs_it = match &call.name {
                Some(name) => view.offers_named(&place.node, call.service, name),
                None => view.offers(&place.node, call.service),
            };
            place.up && !has_refused && runs_it
        });
        let Some(place) = place else {
            if call.refused_by.is_empty() {
                return (call.done)(None);
            }
            call.refused_by.clear();
            return self.run_call_later(call);
        };
        let question = VnodeCommand {
            service: call.service,
            slot,
            ring: preflist.ring,
            command: Command::Custom(call.command.clone()),
            body: call.key.clone(),
            timeout_ms,
        };
        let partition = preflist.partition;
        let engine = Arc::downgrade(self);
        let on_reply = Box::new(move |reply: Option<Reply>| match reply {
            Some(reply) if matches!(reply.answer, Answer::NotOwner(_) | Answer::Behind(_)) => {
                call.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_call_later(call),
                    None => (call.done)(call.refusal),
                }
            }
            Some(reply) if matches!(reply.answer, Answer::Busy) => {
                call.refused_by.push(reply.node.clone());
                call.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_call(call),
                    None => (call.done)(call.refusal),
                }
            }
            reply => (call.done)(reply.map(|reply| (partition, reply))),
        });
        self.coordinator()
            .ask(&place.node, question, self.now(), on_reply);
    }

    /// Retries the call on the next tick, because the ring is changing or all owners are busy.
    fn run_call_later(&self, call: ServiceCall) {
        self.later(Box::new(move |engine| engine.run_call(call)));
    }
}
