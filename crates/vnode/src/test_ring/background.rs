//! Runs the futures and delivers the messages of a test cluster's handlers, once per tick.

use std::collections::BTreeMap;
use std::task::{Context, Waker};

use rkv_messages::handler::BoxFuture;
use rkv_messages::message::{RequestId, Role, ServiceId, VnodeId};
use rkv_messages::service::{CallScope, VnodeRequest};
use rkv_ring::{Partition, Slot};

use super::TestRing;
use crate::Task;
use crate::host::{Delivered, Route};
use crate::service::scheduled::Delivery;

const DELIVERY_TIMEOUT_MS: u32 = 5_000;
/// Keeps the IDs of deliveries apart from those of the test's own requests.
const FIRST_DELIVERY_ID: u64 = 1 << 62;

#[derive(Default)]
pub(super) struct Background {
    /// Each with its deadline.
    pub(super) futures: Vec<(BoxFuture, u64)>,
    pub(super) unsent: Vec<(ServiceId, Delivery, Delivered)>,
    /// The deliveries in flight, each with its deadline.
    sent: BTreeMap<RequestId, (Delivered, u64)>,
    deliveries: u64,
    /// The time that each job of these partitions' handlers takes.
    job_ms: BTreeMap<Partition, u64>,
    /// Those jobs, each with its start time.
    slow_jobs: Vec<(Task, u64)>,
}

impl Background {
    /// Keeps `task` if its handler is slow, and otherwise returns it.
    pub(super) fn delay(&mut self, task: Task, now_ms: u64) -> Option<Task> {
        if !self.job_ms.contains_key(&task.vnode_id().partition) {
            return Some(task);
        }
        self.slow_jobs.push((task, now_ms));
        None
    }
}

impl TestRing {
    /// Has each job of the handlers of `partition` wait for `job_ms` before it runs.
    #[doc(hidden)]
    pub fn slow_down_handlers(&self, partition: Partition, job_ms: u64) {
        self.net.background.lock().job_ms.insert(partition, job_ms);
    }

    fn run_slow_jobs(&self) {
        let background = || self.net.background.lock();
        let jobs = std::mem::take(&mut background().slow_jobs);
        for (task, since_ms) in jobs {
            let job_ms = background().job_ms[&task.vnode_id().partition];
            // The first step runs the job, and the second commits it and returns the next.
            let waiting = match self.now_ms() - since_ms >= job_ms {
                true => task.step().and_then(Task::step).zip(Some(self.now_ms())),
                false => Some((task, since_ms)),
            };
            background().slow_jobs.extend(waiting);
        }
    }

    /// The lock is never held during a callback, which may add more work.
    pub(super) fn run_background(&self) {
        self.run_slow_jobs();
        let background = || self.net.background.lock();
        let mut futures = std::mem::take(&mut background().futures);
        let context = &mut Context::from_waker(Waker::noop());
        futures.retain_mut(|(future, until_ms)| {
            future.as_mut().poll(context).is_pending() && self.now_ms() < *until_ms
        });
        background().futures.append(&mut futures);

        let sent = std::mem::take(&mut background().sent);
        for (id, (done, until_ms)) in sent {
            match self.reply_to(id) {
                None if self.now_ms() < until_ms => {
                    drop(background().sent.insert(id, (done, until_ms)))
                }
                reply => done(reply),
            }
        }
        let unsent = std::mem::take(&mut background().unsent);
        for (service, delivery, done) in unsent {
            self.send_to_executor(service, delivery, done);
        }
    }

    fn send_to_executor(&self, service: ServiceId, delivery: Delivery, done: Delivered) {
        let slot = Slot::of(&delivery.message.key);
        let partition = self.ring.partition_of(slot);
        let executor = self.hosts.values().find(|host| {
            host.inspect(VnodeId { service, partition }, |_, actor| {
                actor.is_executor()
            }) == Some(true)
        });
        let Some(executor) = executor else {
            return done(None);
        };
        let request = VnodeRequest::CallWith {
            extras: delivery.extras(),
            key: delivery.message.key,
            command: delivery.message.command,
            scope: CallScope::majority_of(self.ring.replicas),
        };
        let mut background = self.net.background.lock();
        background.deliveries += 1;
        let id = RequestId(FIRST_DELIVERY_ID + background.deliveries);
        background
            .sent
            .insert(id, (done, self.now_ms() + u64::from(DELIVERY_TIMEOUT_MS)));
        drop(background);
        let route = Route {
            id,
            service,
            slot,
            ring: self.ring.id(),
            role: Role::Owner,
            within_ms: DELIVERY_TIMEOUT_MS,
        };
        let (command, body) = request.to_command();
        if let Some(reply) = executor.ask_here(route, command, body) {
            self.net.answers.lock().insert(id, reply);
        }
    }
}
