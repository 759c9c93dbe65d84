//! Starts the work that the replicas of user-defined services request: jobs, futures and messages.

use std::future::poll_fn;
use std::sync::Weak;
use std::task::Poll;

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::message::{Answer, ServiceId, VnodeId};
use rkv_ring::Slot;
use rkv_storage::StoreKey;

use super::Host;
use super::mailbox::Outbox;
use super::runner::Task;
use crate::actor::Event;
use crate::reply::ReplyTo;
use crate::service::catch_panic;
use crate::service::failure::Failure;
use crate::service::scheduled::Delivery;
use crate::service::work::{Completion, Work};

/// Sends the reply of a deferred command when it is dropped, even if its future did not complete.
struct DeferredReply {
    host: Weak<Host>,
    to: ReplyTo,
    result: Option<Result<Bytes, String>>,
}

impl DeferredReply {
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
        if let Some(host) = self.host.upgrade() {
            let mut outbox = Outbox::default();
            outbox.push_reply(self.to.clone(), reply, Bytes::new());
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
                let reply = DeferredReply {
                    host: self.this.clone(),
                    to,
                    result: None,
                };
                let future = async { reply.send(result_of(future).await) };
                let timeout_ms = until_ms.saturating_sub(self.env.now_ms());
                self.start_future(service, Box::pin(future), Some(timeout_ms));
            }
            Work::Delivery(delivery) => self.start_delivery(service, delivery),
        }
    }

    fn start_future(&self, service: ServiceId, future: BoxFuture, timeout_ms: Option<u64>) {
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
        let permit = delivery.permit.clone();
        let done = move |reply| {
            drop(permit);
            let result = Failure::check_delivery(&receiver, reply);
            if let Some((host, slot)) = host.upgrade().zip(StoreKey::slot_of(&key)) {
                // A resize may have moved the message to another replica.
                let partition = host.view.load().ring().partition_of(Slot(slot));
                let event = Event::Completed(Completion::Delivery(key, result));
                host.notify(VnodeId { service, partition }, event);
            }
        };
        match self.service_named(&delivery.message.service) {
            Some(receiver) => self.events().deliver(receiver, delivery, Box::new(done)),
            None => done(None),
        }
    }
}
