//! The state of this node's user-defined services as a whole: metrics, alarm and shutdown.

use std::sync::atomic::Ordering;

use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::{Answer, Command, ServiceId, VnodeId};
use rkv_messages::service::{Custody, VnodeRequest, pack, unpack};
use rkv_storage::{Space, StoreKey};

use super::Host;
use super::mailbox::{Mailbox, Outbox};
use crate::actor::{Actor, Event};
use crate::metrics::ServiceMetrics;
use crate::reply::{failed, no_such_service};
use crate::service::resources::ServiceResources;
use crate::view::View;

const REMEDY: &str = "resolve any other alarms first; if the service's own code fails, deploy a fix. \
    `rkv service` lists, retries and drops timers and messages";

/// The timers and messages of one replica, for tests that advance the timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct TimerState {
    pub vnode_id: VnodeId,
    pub is_executor: bool,
    /// The milliseconds until one starts, or 0 if one is due or in flight. `None` if none will start.
    pub idle_for_ms: Option<u64>,
    /// Grows with each write of the replica.
    pub last_write: u64,
}

impl Host {
    fn mailboxes_of(&self, service: ServiceId) -> &[Mailbox] {
        let partitions = self.view.load().ring().partitions;
        self.running(service)
            .filter(|_| !self.raft.has(service))
            .map_or(&[], |running| running.mailboxes(partitions))
    }

    /// Returns what this node's user-defined services share.
    #[doc(hidden)]
    pub fn service_resources(&self) -> &ServiceResources {
        &self.service_resources
    }

    /// Returns the reply to a command for a service that this node does not run.
    pub(super) fn reply_without_service(
        &self,
        view: &View,
        vnode_id: VnodeId,
        command: &Command,
        body: &[u8],
    ) -> Answer {
        if !VnodeRequest::is_carried_by(command) || unpack(body) != Some(VnodeRequest::Custody) {
            return no_such_service(vnode_id.service);
        }
        let slots = view.ring().partitions.slots(vnode_id.partition);
        let (from, to) = StoreKey::range(Space::Data, vnode_id.service.0, slots);
        match self.store.is_empty(&from, &to) {
            Ok(true) => Answer::Custom(pack(&Custody::Empty)),
            Ok(false) => Answer::Custom(pack(&Custody::Retained)),
            Err(error) => failed(&error),
        }
    }

    /// Ticks the replicas of all user-defined services, so that their due timers start now.
    #[doc(hidden)]
    pub fn tick_services(&self) {
        let mut outbox = Outbox::default();
        for service in self.counters.services().keys() {
            for mailbox in self.mailboxes_of(*service) {
                self.deliver(mailbox, Event::Tick, &mut outbox);
            }
        }
        self.dispatch(outbox);
        self.wake_raft_partitions();
    }

    /// Returns the state of the timers and messages of each replica that this node owns, unless its
    /// service is paused.
    #[doc(hidden)]
    pub fn timer_states(&self) -> Vec<TimerState> {
        let view = self.view();
        let clock = self
            .service_resources
            .timer_clock(self.env.now_ms(), self.wall_ms());
        let services = self.counters.services().keys();
        let services = services.filter(|service| !view.is_paused(**service));
        let state_of = |actor: &Actor| {
            let replica = actor.replica();
            view.owns(actor.id().partition).then(|| TimerState {
                vnode_id: actor.id(),
                is_executor: actor.is_executor(),
                idle_for_ms: match replica.is_counted() {
                    true => replica.schedule.idle_for_ms(clock),
                    false => Some(0),
                },
                last_write: replica.last_token(),
            })
        };
        let mailboxes = services.flat_map(|service| self.mailboxes_of(*service));
        mailboxes
            .filter_map(|mailbox| self.look(mailbox, state_of))
            .chain(self.raft_timer_states(clock))
            .collect()
    }

    /// Returns the metrics of each user-defined service that stores entries.
    #[doc(hidden)]
    pub fn service_metrics(&self) -> Vec<ServiceMetrics> {
        let mut all = Vec::new();
        for (service, counters) in self.counters.services() {
            let mut metrics = counters.read();
            for mailbox in self.mailboxes_of(*service) {
                self.look(mailbox, |actor| {
                    actor.execution().add_to(&mut metrics);
                    if actor.is_executor() {
                        let schedule = &actor.replica().schedule;
                        let size = schedule.size();
                        metrics.scheduled += (size.timers + size.messages) as u64;
                        metrics.dead_letters += schedule.dead_letters() as u64;
                    }
                });
            }
            self.add_raft_metrics(*service, &mut metrics);
            all.push(metrics);
        }
        all
    }

    /// Raises or clears the alarm for the failures that no caller sees.
    pub(super) fn watch_services(&self) {
        let now_ms = self.env.now_ms();
        let mut descriptions = Vec::new();
        for counters in self.counters.services().values() {
            let conditions = counters.conditions(now_ms).into_iter();
            for (description, must_log) in conditions.chain(counters.recent_failure(now_ms)) {
                if must_log {
                    self.warn(description.clone());
                }
                descriptions.push(description);
            }
        }
        descriptions.extend(self.service_resources.aborts.error().map(|error| {
            format!("failed to write the abort journal, so a timer could abort this node repeatedly: {error}")
        }));
        let (alarms, kind) = (self.alarms(), AlarmKind::ServiceFailing);
        match descriptions.is_empty() {
            true => alarms.clear(kind),
            false => alarms.raise(kind, descriptions.join("; "), REMEDY),
        };
    }

    /// Returns whether a future of a command is running.
    #[doc(hidden)]
    pub fn has_futures(&self) -> bool {
        let mut services = self.counters.services().values();
        services.any(|counters| counters.futures.in_use() > 0)
    }

    /// Passes the role of executor to other owners, permanently. A stopping node must wait for
    /// [`Host::has_resigned`] before its peers may consider it down.
    #[doc(hidden)]
    pub fn resign(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.notify_all(|| Event::Confirmed);
    }

    /// Returns whether the batches of this node's commands have ended, which takes at most 5 s.
    #[doc(hidden)]
    pub fn has_resigned(&self) -> bool {
        let view = self.view();
        let has_resigned = |mailbox| {
            self.look(mailbox, |actor| match actor.is_executor() {
                // A sole owner has no successor, and executes until it stops.
                true => view.others_of(actor.id()).is_empty(),
                false => {
                    actor.execution().have_batches_ended() && !actor.execution().holds_outputs()
                }
            })
        };
        let mut services = self.counters.services().keys();
        !self.renumbers()
            && services.all(|service| {
                let running = self.running(*service).into_iter();
                let mut mailboxes =
                    running.flat_map(|running| running.mailboxes(view.ring().partitions));
                mailboxes.all(has_resigned)
            })
    }
}
