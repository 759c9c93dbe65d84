//! Routes a command of any service to an owner of its key.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Role, ServiceId};
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::{CallExtras, CallId, CallScope, VnodeRequest};
use rkv_ring::{NodeName, Partition, Slot};
use rkv_vnode::host::Delivered;
use rkv_vnode::{Delivery, View};

use super::ServiceRouter;
use super::routing::{Attempt, Candidates, Round};
use crate::coordinate::{Coordinator, OnSuspicion, Reply, VnodeCommand};
use crate::environment::Done;

/// The time that must remain for a retry. One that times out would turn a rejection into an unknown
/// outcome.
const MIN_RETRY_MS: u64 = 100;
/// The timeout of one attempt to deliver a handler's message.
const DELIVERY_TIMEOUT_MS: u64 = 5_000;
/// The timeout of an operator's request to one partition.
const ADMIN_TIMEOUT_MS: u64 = 3_000;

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
    pub(super) slot: Slot,
    pub(super) request: VnodeRequest,
    /// The only owner that may execute the command, if the choice is not free.
    pub(super) only: Option<NodeName>,
    pub(super) until_ms: u64,
    pub(super) round: Round,
    /// The most recent rejection.
    pub(super) rejection: Option<(Partition, Reply)>,
    pub(super) done: Done<Option<(Partition, Reply)>>,
}

/// Returns the oldest kind of request that can carry a call.
pub(super) fn call_request(
    key: Bytes,
    command: Bytes,
    scope: CallScope,
    extras: CallExtras,
) -> VnodeRequest {
    match extras == CallExtras::default() {
        true => VnodeRequest::Call {
            key,
            command,
            scope,
        },
        false => VnodeRequest::CallWith {
            key,
            command,
            scope,
            extras,
        },
    }
}

impl ServiceCall {
    /// Returns the call's scope, and whether it is sloppy.
    fn options(&self) -> (CallScope, bool) {
        match &self.request {
            VnodeRequest::Call { scope, .. } => (*scope, false),
            VnodeRequest::CallWith { scope, extras, .. } => (*scope, extras.is_sloppy),
            _ => (CallScope::default(), false),
        }
    }

    fn next_attempt(&self, view: &View, coordinator: &Coordinator) -> Option<Attempt> {
        let (scope, is_sloppy) = self.options();
        let is_eligible = |node: &NodeName| {
            let runs_service = match &self.name {
                Some(name) => view.offers_named(node, self.service, name),
                None => view.offers(node, self.service),
            };
            runs_service && self.only.as_ref().is_none_or(|only| only == node)
        };
        self.round.next(&Candidates {
            me: view.me(),
            preflist: view.preflist(view.ring().partition_of(self.slot)),
            n: scope.n.map_or(usize::MAX, usize::from),
            is_eligible: &is_eligible,
            is_disconnected: &|node| coordinator.is_disconnected(node),
            may_use_fallback: is_sloppy && view.ring().has_actors(),
            needs_executor: !is_sloppy && scope.has_majority(view.ring().replicas),
        })
    }

    /// Returns the command and its body. A call without options is one that every version accepts.
    fn to_command(&self, attempt: &Attempt) -> (Command, Bytes) {
        match (attempt, &self.request) {
            (Attempt::Relayed { to, .. }, request) => {
                let (to, request) = (to.clone(), Box::new(request.clone()));
                VnodeRequest::Relay { to, request }.to_command()
            }
            (
                _,
                VnodeRequest::Call {
                    key,
                    command,
                    scope,
                },
            ) if *scope == CallScope::default() => (Command::Custom(command.clone()), key.clone()),
            (_, request) => request.to_command(),
        }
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
        let extras = delivery.extras();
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
            slot: Slot::of(&key),
            request: call_request(key, command, scope, extras),
            only: None,
            until_ms: self.node.now_ms() + timeout_ms,
            round: Round::default(),
            rejection: None,
            done,
        });
    }

    /// Sends an operator's request to the partition of `slot`, like a call of the service `name`.
    #[doc(hidden)]
    pub fn administer(
        self: &Arc<Self>,
        (service, name): (ServiceId, &str),
        slot: Slot,
        op: AdminOp,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.run_call(ServiceCall {
            service,
            name: Some(name.to_owned()),
            slot,
            request: VnodeRequest::Admin(op),
            only: None,
            until_ms: self.node.now_ms() + ADMIN_TIMEOUT_MS,
            round: Round::default(),
            rejection: None,
            done,
        });
    }

    pub(super) fn run_call(self: &Arc<Self>, mut call: ServiceCall) {
        let timeout_ms = call.until_ms.saturating_sub(self.node.now_ms());
        if timeout_ms == 0 {
            return (call.done)(call.rejection);
        }
        let view = self.node.view();
        let partition = view.ring().partition_of(call.slot);
        let Some(attempt) = call.next_attempt(&view, &self.coordinator) else {
            let n = call.options().0.n;
            if call.round.is_empty() && !self.coordinator.has_suspect(view.preflist(partition), n) {
                return (call.done)(call.rejection);
            }
            call.round = Round::default();
            return self.run_call_later(call);
        };
        let (command, body) = call.to_command(&attempt);
        let request = VnodeCommand {
            service: call.service,
            slot: call.slot,
            ring: view.id(),
            command,
            body,
            timeout_ms,
        };
        let (to, role) = match &attempt {
            Attempt::Direct(node, role) => (node.clone(), *role),
            Attempt::Relayed { via, .. } => (via.clone(), Role::Owner),
        };
        let router = Arc::downgrade(self);
        let on_reply = Box::new(move |reply: Option<Reply>| {
            let Some(mut reply) = reply else {
                return (call.done)(None);
            };
            if let Attempt::Relayed { to, .. } = &attempt {
                reply.node = to.clone();
                if VnodeRequest::is_unknown(&reply.answer) {
                    reply.answer = Answer::Busy;
                }
            }
            let is_busy = match reply.answer {
                Answer::Busy => true,
                Answer::NotOwner(_) | Answer::Behind(_) => false,
                _ => return (call.done)(Some((partition, reply))),
            };
            if is_busy {
                call.round.record(attempt, !reply.is_unsent());
            }
            call.rejection = Some((partition, reply));
            match router.upgrade() {
                Some(router) if is_busy => router.run_call(call),
                Some(router) => router.run_call_later(call),
                None => (call.done)(call.rejection),
            }
        });
        (self.coordinator).call_as(
            (&to, role),
            OnSuspicion::Wait,
            request,
            self.node.now(),
            on_reply,
        );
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
