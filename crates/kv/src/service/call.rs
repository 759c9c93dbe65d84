//! Routes a command of any service to an owner of its key.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Role, ServiceId};
use rkv_messages::service::{CallExtras, CallId, CallScope, VnodeRequest};
use rkv_ring::{NodeName, Partition};
use rkv_vnode::host::Delivered;
use rkv_vnode::{Delivery, View};

use super::ServiceRouter;
use crate::coordinate::{OnSuspicion, Reply, VnodeCommand};
use crate::environment::Done;

/// The time that must remain for a retry. One that times out would turn a rejection into an unknown
/// outcome.
const MIN_RETRY_MS: u64 = 100;
/// The timeout of one attempt to deliver a handler's message.
const DELIVERY_TIMEOUT_MS: u64 = 5_000;

/// The reason why a call on several owners of a partition failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The service rejected the call. Nothing was applied.
    #[error("{0}")]
    Rejected(String),
    /// This owner runs a version without quorum and coverage calls. Nothing was applied.
    #[error("{0} does not support this call; upgrade it")]
    Unsupported(NodeName),
    /// Too few owners are up. Nothing was applied.
    #[error("only {up} of {needed} required owners of a partition are reachable")]
    TooFewOwners {
        /// The number of reachable owners.
        up: usize,
        /// The quorum.
        needed: usize,
    },
    /// A page was not read in time.
    #[error("timed out: too few owners of a partition replied or have caught up")]
    Timeout,
    /// Too few owners executed the command.
    #[error("only {replied} of {needed} required owners executed the command")]
    QuorumNotMet {
        /// The number of successful replies.
        replied: usize,
        /// The quorum.
        needed: usize,
        /// Whether any owner may have executed it.
        maybe_applied: bool,
    },
}

/// The arguments of [`ServiceRouter::route`].
#[doc(hidden)]
pub struct RoutedCall {
    pub service: ServiceId,
    /// The name that an owner must have for the service; `None`: the same as this node.
    pub name: Option<String>,
    pub key: Bytes,
    pub command: Bytes,
    pub scope: CallScope,
    pub extras: CallExtras,
    pub timeout_ms: u64,
}

/// A command that is being routed to an owner of its key.
pub(super) struct ServiceCall {
    pub(super) service: ServiceId,
    /// The name that an owner must have for the service; `None`: the same as this node.
    pub(super) name: Option<String>,
    pub(super) key: Bytes,
    pub(super) command: Bytes,
    pub(super) scope: CallScope,
    pub(super) extras: CallExtras,
    /// The only owner that may execute the command, if the choice is not free.
    pub(super) only: Option<NodeName>,
    pub(super) until_ms: u64,
    /// Owners that have replied that they are busy, or to which the call could not be sent.
    pub(super) busy_owners: Vec<NodeName>,
    /// The most recent rejection.
    pub(super) rejection: Option<(Partition, Reply)>,
    pub(super) done: Done<Option<(Partition, Reply)>>,
}

impl ServiceCall {
    /// Returns the command and its body. A call without options is one that every version accepts.
    fn to_command(&self) -> (Command, Bytes) {
        let (key, command, scope) = (self.key.clone(), self.command.clone(), self.scope);
        if self.extras != CallExtras::default() {
            let extras = self.extras.clone();
            return VnodeRequest::CallWith {
                key,
                command,
                scope,
                extras,
            }
            .to_command();
        }
        if scope == CallScope::default() {
            return (Command::Custom(command), key);
        }
        let request = VnodeRequest::Call {
            key,
            command,
            scope,
        };
        request.to_command()
    }
}

/// Considers the distinct owners in the first `n` positions of `partition` that run a service.
/// Returns those that are not known to be down, and the number of all.
pub(super) fn owners_running(
    view: &View,
    partition: Partition,
    (service, name): (ServiceId, &str),
    n: Option<u8>,
) -> (Vec<NodeName>, usize) {
    let row = view.ring().row(partition);
    let first = &row[..n.map_or(row.len(), |n| row.len().min(n.into()))];
    let mut owners = view.owners(partition);
    owners.retain(|node| first.contains(node) && view.offers_named(node, service, name));
    let count = owners.len();
    owners.retain(|node| !view.is_down(node));
    (owners, count)
}

impl ServiceRouter {
    /// Sends a command, with `key` as its body, to the service's vnode on the first live owner.
    /// Calls `done` with the reply, or with `None` if there is none. With a `name`, owners that run
    /// another service under the same number are skipped. `scope` sets the replicas and the quorum
    /// of the command's writes.
    ///
    /// If an owner does not execute the command because it is busy, is not the executor, is no
    /// longer an owner or was never sent it, the call is retried until the timeout, on the next owner
    /// where possible.
    pub fn call(
        self: &Arc<Self>,
        service: (ServiceId, Option<String>),
        key: &[u8],
        call: (Bytes, CallScope),
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        let request = RoutedCall {
            service: service.0,
            name: service.1,
            key: Bytes::copy_from_slice(key),
            command: call.0,
            scope: call.1,
            extras: CallExtras::default(),
            timeout_ms,
        };
        self.route(request, done);
    }

    /// Sends a handler's message to the executor of its key.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        service: ServiceId,
        delivery: Delivery,
        done: Delivered,
    ) {
        let extras = CallExtras {
            id: Some(delivery.id()),
            is_sloppy: false,
        };
        let message = delivery.message;
        let scope = CallScope::majority_of(self.node.view().ring().replicas);
        let request = RoutedCall {
            service,
            name: Some(message.service),
            key: message.key,
            command: message.command,
            scope,
            extras,
            timeout_ms: DELIVERY_TIMEOUT_MS,
        };
        self.route(
            request,
            Box::new(|reply| done(reply.map(|(_, reply)| reply.answer))),
        );
    }

    /// Like [`ServiceRouter::call`]. A sloppy call goes to the first fallback if no owner is up.
    #[doc(hidden)]
    pub fn route(self: &Arc<Self>, request: RoutedCall, done: Done<Option<(Partition, Reply)>>) {
        let RoutedCall {
            service,
            name,
            key,
            command,
            scope,
            extras,
            timeout_ms,
        } = request;
        // A shutdown need not wait for a message, which the next executor sends again.
        let done = match extras.id {
            Some(CallId::Message(_)) => done,
            _ => self.counted(done),
        };
        self.run_call(ServiceCall {
            service,
            name,
            key,
            command,
            scope,
            extras,
            only: None,
            until_ms: self.node.now_ms() + timeout_ms,
            busy_owners: Vec::new(),
            rejection: None,
            done,
        });
    }

    pub(super) fn run_call(self: &Arc<Self>, mut call: ServiceCall) {
        let (slot, preflist) = self.node.preflist(&call.key);
        let timeout_ms = call.until_ms.saturating_sub(self.node.now_ms());
        if timeout_ms == 0 {
            return (call.done)(call.rejection);
        }
        let view = self.node.view();
        let n = call.scope.n.map_or(usize::MAX, usize::from);
        let runs_service = |node: &&NodeName| match &call.name {
            Some(name) => view.offers_named(node, call.service, name),
            None => view.offers(node, call.service),
        };
        let is_eligible = |node: &&NodeName| {
            !call.busy_owners.contains(node) && call.only.as_ref().is_none_or(|only| only == *node)
        };
        let live = preflist.places.iter().take(n).filter(|owner| owner.up);
        let mut live = live
            .map(|owner| &owner.node)
            .filter(runs_service)
            .peekable();
        let to = if live.peek().is_none() && call.extras.is_sloppy && view.ring().has_actors() {
            let first = preflist.fallbacks.iter().find(runs_service);
            first.filter(is_eligible).zip(Some(Role::Fallback))
        } else {
            live.find(is_eligible).zip(Some(Role::Owner))
        };
        let Some(to) = to else {
            if call.busy_owners.is_empty() && !self.coordinator.has_suspect(&preflist, call.scope.n)
            {
                return (call.done)(call.rejection);
            }
            call.busy_owners.clear();
            return self.run_call_later(call);
        };
        let (command, body) = call.to_command();
        let request = VnodeCommand {
            service: call.service,
            slot,
            ring: preflist.ring,
            command,
            body,
            timeout_ms,
        };
        let partition = preflist.partition;
        let router = Arc::downgrade(self);
        let on_reply = Box::new(move |reply: Option<Reply>| match reply {
            Some(reply) if matches!(reply.answer, Answer::NotOwner(_) | Answer::Behind(_)) => {
                call.rejection = Some((partition, reply));
                match router.upgrade() {
                    Some(router) => router.run_call_later(call),
                    None => (call.done)(call.rejection),
                }
            }
            Some(reply) if matches!(reply.answer, Answer::Busy) => {
                call.busy_owners.push(reply.node.clone());
                call.rejection = Some((partition, reply));
                match router.upgrade() {
                    Some(router) => router.run_call(call),
                    None => (call.done)(call.rejection),
                }
            }
            reply => (call.done)(reply.map(|reply| (partition, reply))),
        });
        self.coordinator
            .call_as(to, OnSuspicion::Wait, request, self.node.now(), on_reply);
    }

    /// Retries the call on the next tick, because the ring is changing or no owner can take it.
    fn run_call_later(self: &Arc<Self>, call: ServiceCall) {
        let is_draining = self.is_draining.load(Ordering::Relaxed);
        if is_draining || call.until_ms < self.node.now_ms() + MIN_RETRY_MS {
            return (call.done)(call.rejection);
        }
        self.node.defer(self, move |router| router.run_call(call));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::Receiver;

    use rkv_messages::message::Envelope;
    use rkv_quorum::Clock;
    use rkv_vnode::service::ping::PING;

    use super::*;
    use crate::test_node::{TestNetwork, callback, memory_store, ring_of_three, start};
    use crate::{NodeCore, NodeLimits};

    /// Starts node `a` of a ring whose replica sets consist of `owners`.
    fn coordinator(owners: [&str; 3]) -> (Arc<TestNetwork>, Arc<NodeCore>) {
        let mut ring = ring_of_three();
        ring.rows.fill(owners.map(Into::into).to_vec());
        let network = TestNetwork::with_virtual_time();
        let [env, ..] = ["a", "b", "c"].map(|name| network.attach(name.into()));
        let node_core = start(
            ("a".into(), 1),
            Arc::new(ring),
            memory_store(),
            Arc::new(env),
            Arc::new(Clock::new(1, 500)),
            NodeLimits::default(),
        );
        (network, node_core)
    }

    fn ping(node_core: &NodeCore) -> Receiver<Option<(Partition, Reply)>> {
        let (done, result) = callback();
        let call = (Bytes::from_static(b"1"), CallScope::default());
        node_core
            .services()
            .call((PING, None), b"k", call, 5_000, done);
        result
    }

    /// Removes all messages for `owner` from the network.
    fn take(network: &TestNetwork, owner: &NodeName) -> Vec<Envelope> {
        let messages = std::iter::from_fn(|| network.take(|to| to == owner));
        Vec::from_iter(messages.map(|(_, _, message)| Envelope { clock: 0, message }))
    }

    #[test]
    fn undelivered_call_goes_to_the_next_owner() {
        let (network, node_core) = coordinator(["b", "a", "c"]);
        let (result, first) = (ping(&node_core), NodeName::from("b"));
        node_core.unreachable(&first, &take(&network, &first));
        let (_, reply) = result.try_recv().unwrap().expect("the outcome is unknown");
        assert_eq!(reply.node.as_str(), "a");
        assert_eq!(reply.answer, Answer::Custom(Bytes::from_static(b"2")));
    }

    #[test]
    fn call_that_may_have_been_delivered_is_not_repeated() {
        let (_network, node_core) = coordinator(["b", "a", "c"]);
        let result = ping(&node_core);
        node_core.unreachable(&"b".into(), &[]);
        assert!(result.try_recv().unwrap().is_none());
    }

    #[test]
    fn undelivered_call_is_rejected_once_no_owner_is_left() {
        let (network, node_core) = coordinator(["b"; 3]);
        let (result, owner) = (ping(&node_core), NodeName::from("b"));
        node_core.connection_lost(&owner);
        node_core.unreachable(&owner, &take(&network, &owner));
        node_core.suspect(&owner, false);
        node_core.tick();
        let (_, reply) = result.try_recv().unwrap().expect("the outcome is unknown");
        assert_eq!(reply.answer, Answer::Busy);
    }
}
