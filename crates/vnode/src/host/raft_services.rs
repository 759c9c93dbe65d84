//! This node's Raft services: their partitions, their link to the groups, and their status.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use rkv_messages::message::{Answer, Command, ServiceId, VnodeId};
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::raft::{ReplyTicket, ShardOp, ShardReply, announced_name};
use rkv_messages::service::shard::{ServiceReplica, ShardServices};
use rkv_messages::service::{VnodeRequest, unpack};
use rkv_ring::{Partition, PartitionCount, Slot};

use super::work::{DeferredReply, ReplyTarget};
use super::{Delivered, Host, TimerState};
use crate::metrics::ServiceMetrics;
use crate::metrics::services::ServiceCounters;
use crate::raft::partition::RaftPartition;
use crate::raft::tickets::Tickets;
use crate::raft::{RaftHandler, RaftLink};
use crate::reply::{ReplyTo, rejected};
use crate::service::Service;
use crate::service::admin::forget_aborts;
use crate::service::conditions::Conditions;
use crate::service::job::CommandCheck;
use crate::service::resources::{ServiceResources, TimerClock};

/// The timeout of one attempt to deliver messages.
pub(super) const DELIVERY_TIMEOUT_MS: u64 = 5_000;

/// A Raft service of this node's program.
struct Registration {
    raft: RaftHandler,
    command_check: Option<CommandCheck>,
}

/// The state of the Raft services.
#[derive(Default)]
pub(super) struct RaftServices {
    registered: BTreeMap<ServiceId, Registration>,
    /// The partitions that have had a replica here, by their ID and the keyspace's partition count.
    partitions: Mutex<BTreeMap<(VnodeId, u16), Arc<RaftPartition>>>,
    link: OnceLock<Box<dyn RaftLink>>,
    pub(super) tickets: Mutex<Tickets>,
}

impl RaftServices {
    pub(super) fn new(services: &[Arc<dyn Service>]) -> RaftServices {
        let registered = services.iter().filter_map(|service| {
            let raft = service.raft_handler()?;
            let vnode = raft.handler.vnode(Partition(0)).detach();
            let command_check = vnode.map(|vnode| vnode.command_check());
            Some((
                service.id(),
                Registration {
                    raft,
                    command_check,
                },
            ))
        });
        RaftServices {
            registered: registered.collect(),
            ..RaftServices::default()
        }
    }

    #[inline]
    pub(super) fn has(&self, service: ServiceId) -> bool {
        self.registered.contains_key(&service)
    }

    fn named(&self, name: &str) -> Option<&Registration> {
        self.registered
            .values()
            .find(|it| it.raft.handler.name() == name)
    }

    /// Returns the function that validates messages to `name`, if this node runs that on Raft.
    pub(super) fn command_check(&self, name: &str) -> Option<CommandCheck> {
        self.named(name)?.command_check
    }

    fn partitions(&self) -> Vec<Arc<RaftPartition>> {
        self.partitions.lock().values().cloned().collect()
    }
}

/// The kind of the service that receives a message.
pub(crate) enum Receiver {
    Ring(ServiceId),
    /// The partition count is unknown if the service has no keyspace yet, and runs only elsewhere.
    Raft(Option<PartitionCount>),
}

/// Opens partitions for the groups, without keeping the host alive.
struct Opener(Weak<Host>);

impl ShardServices for Opener {
    fn open(
        &self,
        service: &str,
        partitions: PartitionCount,
        partition: Partition,
    ) -> Option<Box<dyn ServiceReplica>> {
        let host = self.0.upgrade()?;
        let raft = &host.raft.named(service)?.raft;
        let service = raft.handler.id();
        let id = VnodeId { service, partition };
        let mut all = host.raft.partitions.lock();
        let opened = match all.get(&(id, partitions.get())) {
            Some(known) => known.clone(),
            None => Arc::new(RaftPartition::new(&host, raft, id, partitions)?),
        };
        all.insert((id, partitions.get()), opened.clone());
        Some(opened.open())
    }
}

impl Host {
    /// Connects the Raft services to the node's groups, which must get the result.
    #[doc(hidden)]
    pub fn link_raft_services(&self, link: Box<dyn RaftLink>) -> Arc<dyn ShardServices> {
        self.raft.link.get_or_init(|| link);
        Arc::new(Opener(self.downgrade()))
    }

    /// Returns the partition count with which this node's program registers the Raft service
    /// `name`.
    #[doc(hidden)]
    pub fn raft_service_partitions(&self, name: &str) -> Option<u16> {
        Some(self.raft.named(name)?.raft.partitions)
    }

    /// Returns whether `name` is a Raft service: by its keyspace, or in the program of a member.
    #[doc(hidden)]
    pub fn is_raft_service(&self, name: &str) -> bool {
        matches!(self.receiver(name), Some(Receiver::Raft(_)))
    }

    /// Returns the kind of the service `name`, or `None` if it is unknown. A keyspace decides, so
    /// that a service never starts empty on the ring beside its data.
    pub(crate) fn receiver(&self, name: &str) -> Option<Receiver> {
        let stored = self.view.load().ring().keyspaces.service_partitions(name);
        let registered = || PartitionCount::new(self.raft_service_partitions(name)?).ok();
        if let Some(partitions) = stored.or_else(registered) {
            return Some(Receiver::Raft(Some(partitions)));
        }
        let elsewhere = || {
            self.service_named(&announced_name(name))
                .map(|_| Receiver::Raft(None))
        };
        self.service_named(name)
            .map(Receiver::Ring)
            .or_else(elsewhere)
    }

    pub(crate) fn downgrade(&self) -> Weak<Host> {
        self.this.clone()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.now_ms()
    }

    pub(crate) fn receipt_ttl_ms(&self) -> u64 {
        self.settings.delete_grace_ms
    }

    /// Returns the state that a service's partitions share.
    pub(crate) fn shared_by(
        &self,
        service: ServiceId,
    ) -> Option<(Arc<ServiceCounters>, Arc<ServiceResources>)> {
        Some((
            self.counters.service(service)?.clone(),
            self.service_resources.clone(),
        ))
    }

    pub(crate) fn wake_raft_partition(&self, service: &str, slot: Slot) {
        if let Some(link) = self.raft.link.get() {
            link.wake(service, slot);
        }
    }

    /// Sends messages to the Raft service `name`.
    pub(crate) fn send_to_raft(&self, name: &str, slot: Slot, op: &ShardOp, done: Delivered) {
        let Some(link) = self.raft.link.get() else {
            return done(None);
        };
        let done = move |reply| match reply {
            Some(ShardReply::Ready(answer)) => done(Some(answer)),
            _ => done(None),
        };
        link.submit(name, slot, op, DELIVERY_TIMEOUT_MS, Box::new(done));
    }

    /// Returns a new ticket, and the guard that resolves it.
    pub(crate) fn issue_ticket(
        &self,
        service: ServiceId,
        until_ms: u64,
    ) -> (ReplyTicket, DeferredReply) {
        let ticket = self.raft.tickets.lock().issue(self.settings.boot, until_ms);
        let node = self.view.load().me().clone();
        let reply = DeferredReply::new(self, ReplyTarget::Ticket(ticket));
        (
            ReplyTicket {
                node,
                service,
                ticket,
            },
            reply,
        )
    }

    /// Handles a command to a Raft service's number, which concerns this node and no partition.
    /// Returns `None` if the reply follows later.
    pub(super) fn answer_for_raft_service(
        &self,
        to: ReplyTo,
        service: ServiceId,
        command: &Command,
        body: &[u8],
    ) -> Option<Answer> {
        let request = VnodeRequest::is_carried_by(command).then(|| unpack(body));
        Some(match request.flatten() {
            Some(VnodeRequest::AwaitReply(ticket)) => {
                self.raft.tickets.lock().await_reply(ticket, to)?
            }
            Some(VnodeRequest::Admin(AdminOp::ForgetAborts)) => {
                forget_aborts(&self.service_resources.aborts, service)
            }
            _ => rejected("the service runs on Raft; only its leaders accept commands"),
        })
    }

    /// Calls the lifecycle callbacks that are due, and reports the conditions of the partitions.
    pub(super) fn tick_raft_services(&self) {
        if self.raft.registered.is_empty() {
            return;
        }
        let (now_ms, view) = (self.env.now_ms(), self.view());
        self.raft.tickets.lock().expire(now_ms);
        for partition in self.raft.partitions() {
            if let Some(work) = partition.lifecycle_work(self) {
                self.env.spawn_blocking(work);
            }
            let (service, state) = (partition.id.service, partition.state());
            let mut conditions = Conditions {
                is_suspended: self
                    .service_resources
                    .aborts
                    .has_suspended_commands(service),
                ..Conditions::default()
            };
            if let Some(status) = &state.status {
                conditions.is_paused = view.ring().paused_services.contains(partition.name);
                conditions.has_dead_letters = status.dead_letters > 0;
                conditions.skipped_value = status.skipped_value.as_ref();
            }
            if let Some(counters) = self.counters.service(service) {
                conditions.describe(partition.name, |text| {
                    counters.record_condition(now_ms, text)
                });
            }
        }
    }

    /// Adds the partitions that this node leads to the metrics of their service.
    pub(super) fn add_raft_metrics(&self, service: ServiceId, metrics: &mut ServiceMetrics) {
        for partition in self.raft.partitions() {
            if let Some(status) = &partition.state().status
                && partition.id.service == service
            {
                metrics.executors += 1;
                metrics.queued += status.queued as u64;
                metrics.scheduled += status.scheduled as u64;
                metrics.dead_letters += status.dead_letters as u64;
            }
        }
    }

    pub(super) fn wake_raft_partitions(&self) {
        self.raft
            .partitions()
            .iter()
            .for_each(|partition| partition.wake());
    }

    /// The part of [`Host::timer_states`] that concerns Raft services.
    pub(super) fn raft_timer_states(&self, clock: TimerClock) -> Vec<TimerState> {
        let view = self.view();
        let state_of = |partition: Arc<RaftPartition>| {
            let state = partition.state();
            let idle_until_ms = state.status.as_ref().map_or(0, |it| it.idle_until_ms);
            let is_running = !view.ring().paused_services.contains(partition.name);
            (state.replicas > 0 && is_running).then(|| TimerState {
                vnode_id: partition.id,
                is_executor: state.status.is_some(),
                idle_for_ms: (idle_until_ms < u64::MAX)
                    .then(|| idle_until_ms.saturating_sub(clock.now_ms)),
                last_write: state.status.as_ref().map_or(0, |it| it.steps),
            })
        };
        self.raft
            .partitions()
            .into_iter()
            .filter_map(state_of)
            .collect()
    }
}
