//! Starts the work that the replicas of user-defined services request: jobs, futures and messages.

use std::future::poll_fn;
use std::sync::Weak;
use std::task::Poll;

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::{Answer, ServiceId, VnodeId};
use rkv_messages::service::raft::ShardOp;
use rkv_ring::Slot;
use rkv_storage::StoreKey;

use super::mailbox::Outbox;
use super::raft_services::{DELIVERY_TIMEOUT_MS, Receiver};
use super::runner::Task;
use super::{Delivered, Host};
use crate::actor::Event;
use crate::reply::ReplyTo;
use crate::service::catch_panic;
use crate::service::failure::Failure;
use crate::service::scheduled::Delivery;
use crate::service::work::{Completion, Work};

/// Where a deferred reply goes.
pub(crate) enum ReplyTarget {
    Caller(ReplyTo),
    /// To the coordinator that presents this ticket of a Raft service.
    Ticket(u128),
}

/// Sends the reply of a deferred command when it is dropped, even if its future did not complete.
pub(crate) struct DeferredReply {
    host: Weak<Host>,
    target: ReplyTarget,
    result: Option<Result<Bytes, String>>,
}

impl DeferredReply {
    pub(super) fn new(host: &Host, target: ReplyTarget) -> DeferredReply {
        DeferredReply {
            host: host.downgrade(),
            target,
            result: None,
        }
    }

    fn send(mut self, result: Result<Bytes, String>) {
        let checked =
            |reply: Bytes| check_size("the reply", reply.len(), MAX_INLINE_BYTES).map(|()| reply);
        self.result = Some(result.and_then(checked));
    }
}

impl Drop for DeferredReply {
    fn drop(&mut self) {
        let dropped = || Err("it timed out, or the node stopped".to_owned());
        let reply = match self.result.take().unwrap_or_else(dropped) {
            Ok(reply) => Answer::Custom(reply),
            Err(error) => Answer::Failed {
                text: format!("the command was applied, but its deferred reply failed: {error}"),
                maybe_applied: true,
            },
        };
        let Some(host) = self.host.upgrade() else {
            return;
        };
        let addressed = match &self.target {
            ReplyTarget::Caller(to) => Some((to.clone(), reply)),
            ReplyTarget::Ticket(ticket) => host.raft.tickets.lock().resolve(*ticket, reply),
        };
        if let Some((to, reply)) = addressed {
            let mut outbox = Outbox::default();
            outbox.push_reply(to, reply, Bytes::new());
            host.dispatch(outbox);
        }
    }
}

/// Awaits a deferred reply, and turns a panic into an error.
async fn result_of(mut future: BoxFuture<Result<Bytes, HandlerError>>) -> Result<Bytes, String> {
    let result = poll_fn(
        |context| match catch_panic(|| future.as_mut().poll(context)) {
            Ok(poll) => poll.map_err(|error| error.to_string()),
            Err(text) => Poll::Ready(Err(text)),
        },
    );
    result.await
}

impl Host {
    pub(super) fn start_work(&self, service: ServiceId, work: Work) {
        match work {
            Work::Job(job) => self.env.spawn(Task::new(self, job)),
            Work::Future(future) => self.start_future(service, future, None),
            Work::DeferredReply {
                to,
                future,
                until_ms,
            } => {
                let reply = DeferredReply::new(self, ReplyTarget::Caller(to));
                self.start_deferred(service, reply, future, until_ms);
            }
            Work::Delivery(delivery) => self.start_delivery(service, delivery),
        }
    }

    /// Runs `future` until the call's deadline, and sends its result.
    pub(crate) fn start_deferred(
        &self,
        service: ServiceId,
        reply: DeferredReply,
        future: BoxFuture<Result<Bytes, HandlerError>>,
        until_ms: u64,
    ) {
        let future = async { reply.send(result_of(future).await) };
        let timeout_ms = until_ms.saturating_sub(self.env.now_ms());
        self.start_future(service, Box::pin(future), Some(timeout_ms));
    }

    pub(crate) fn start_future(
        &self,
        service: ServiceId,
        future: BoxFuture,
        timeout_ms: Option<u64>,
    ) {
        let permit = self
            .counters
            .service(service)
            .map(|counters| counters.futures.take());
        let counted = async move {
            let _permit = permit;
            future.await;
        };
        self.env.spawn_future(Box::pin(counted), timeout_ms);
    }

    fn start_delivery(&self, service: ServiceId, delivery: Delivery) {
        let host = self.this.clone();
        let key = delivery.store_key.clone();
        let receiver = delivery.message.service.clone();
        let done = move |reply: Option<Answer>| {
            let result = Failure::check_delivery(&receiver, reply);
            if let Some((host, slot)) = host.upgrade().zip(StoreKey::slot_of(&key)) {
                // A resize may have moved the message to another replica.
                let partition = host.view.load().ring().partition_of(Slot(slot));
                let event = Event::Completed(Completion::Delivery(key, result));
                host.notify(VnodeId { service, partition }, event);
            }
        };
        self.send_message(delivery, Box::new(done));
    }

    /// Delivers one message as a call with a receipt, to a service of either kind.
    pub(crate) fn send_message(&self, delivery: Delivery, done: Delivered) {
        let permit = delivery.permit.clone();
        let done: Delivered = Box::new(move |reply| {
            drop(permit);
            done(reply);
        });
        match self.receiver(&delivery.message.service) {
            Some(Receiver::Ring(receiver)) => self.events().deliver(receiver, delivery, done),
            Some(Receiver::Raft(Some(_))) => {
                let (extras, message) = (delivery.extras(), delivery.message);
                let slot = Slot::of(&message.key);
                let op = ShardOp::Call {
                    key: message.key,
                    command: message.command,
                    extras,
                    timeout_ms: DELIVERY_TIMEOUT_MS,
                };
                self.send_to_raft(&message.service, slot, &op, done);
            }
            Some(Receiver::Raft(None)) | None => done(None),
        }
    }

    /// Fails if `service` cannot receive `command` as a message.
    pub(crate) fn check_message(&self, service: &str, command: &[u8]) -> Result<(), HandlerError> {
        let no_handler = || {
            let text =
                format!("cannot send a message: no member runs a handler called '{service}'");
            HandlerError::Unsupported(text)
        };
        let check = match self.receiver(service).ok_or_else(no_handler)? {
            Receiver::Raft(_) => self.raft.command_check(service),
            Receiver::Ring(id) => {
                match self.running(id).filter(|it| it.service.name() == service) {
                    Some(running) => Some(running.command_check.ok_or_else(no_handler)?),
                    None => None,
                }
            }
        };
        // If only other members run it, its commands are unknown.
        check.map_or(Ok(()), |check| check(command))
    }
}
