//! Metrics of this node's replicas and transfers.

pub(crate) mod services;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rkv_messages::message::{Message, ServiceId};

use crate::service::Service;
use crate::transfer::budget::Urgency;

use services::ServiceCounters;
#[doc(hidden)]
pub use services::ServiceMetrics;

#[doc(hidden)]
pub use crate::compat::metrics_names::*;

/// The live counters behind [`Metrics`].
#[derive(Debug, Default)]
pub struct Counters {
    busy: AtomicU64,
    hints_drained: AtomicU64,
    reaped: AtomicU64,
    hinted_out: AtomicU64,
    repair_out: AtomicU64,
    ownership_out: AtomicU64,
    ownership_in: AtomicU64,
    fill_in: AtomicU64,
    compare_in: AtomicU64,
    services: BTreeMap<ServiceId, Arc<ServiceCounters>>,
}

/// A snapshot of the metrics, returned by [`crate::Host::figures`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Metrics {
    /// Commands rejected because a mailbox was full.
    pub busy: u64,
    /// Events currently queued in all mailboxes.
    pub mailboxes: u64,
    /// Events currently queued in the fullest mailbox.
    pub fullest_mailbox: u64,
    /// Hints delivered to all of their reachable targets.
    pub hints_drained: u64,
    /// Tombstones reaped.
    pub reaped: u64,
    /// Bytes of hints sent to owners.
    pub hinted_out: u64,
    /// Bytes sent by anti-entropy: hashes, digests and entries.
    pub repair_out: u64,
    /// Bytes sent in ownership handoffs, including forwarded writes.
    pub ownership_out: u64,
    /// Bytes received in ownership handoffs.
    pub ownership_in: u64,
    /// Bytes of hints and repairs received. The receiver counts them together.
    pub fill_in: u64,
    /// Bytes received in digest comparisons.
    pub compare_in: u64,
}

impl Counters {
    /// Creates the counters of a node that runs `services`.
    pub(crate) fn new(services: &[Arc<dyn Service>]) -> Counters {
        let services = services.iter().filter_map(|service| {
            let name = match service.raft_handler() {
                Some(raft) => raft.handler.name(),
                None if service.has_entries() && !service.is_coordinated() => service.name(),
                None => return None,
            };
            Some((service.id(), ServiceCounters::new(name).into()))
        });
        Counters {
            services: services.collect(),
            ..Counters::default()
        }
    }

    /// Returns the counters of the services that have an executor.
    pub(crate) fn services(&self) -> &BTreeMap<ServiceId, Arc<ServiceCounters>> {
        &self.services
    }

    pub(crate) fn service(&self, service: ServiceId) -> Option<&Arc<ServiceCounters>> {
        self.services.get(&service)
    }

    /// Counts a command rejected by a full mailbox.
    pub(crate) fn count_rejection(&self) {
        add(&self.busy, 1);
    }

    /// Counts delivered hints.
    pub(crate) fn drained(&self, hints: u64) {
        add(&self.hints_drained, hints);
    }

    /// Counts reaped tombstones.
    pub(crate) fn reaped(&self, tombstones: u64) {
        add(&self.reaped, tombstones);
    }

    /// Counts a page sent by a transfer.
    pub(crate) fn sent(&self, urgency: Urgency, bytes: usize) {
        let total = match urgency {
            Urgency::Hint => &self.hinted_out,
            Urgency::Repair => &self.repair_out,
            Urgency::Move => &self.ownership_out,
        };
        add(total, bytes as u64);
    }

    /// Counts an outgoing message if it is a write forwarded during a handoff.
    pub(crate) fn count_outgoing(&self, message: &Message) {
        if let Message::HandoffForward { body, .. } = message {
            add(&self.ownership_out, body.len() as u64);
        }
    }

    /// Counts an incoming message.
    pub(crate) fn count_incoming(&self, message: &Message) {
        match message {
            Message::HandoffItems { body, .. } | Message::HandoffForward { body, .. } => {
                add(&self.ownership_in, body.len() as u64);
            }
            Message::Fill { body, .. } => add(&self.fill_in, body.len() as u64),
            Message::Compare { body, .. } | Message::Compared { body, .. } => {
                add(&self.compare_in, body.len() as u64);
            }
            _ => {}
        }
    }

    /// Returns a snapshot of the counters. `waiting` yields the length of each mailbox.
    pub(crate) fn read(&self, waiting: impl Iterator<Item = usize>) -> Metrics {
        let mut figures = Metrics {
            busy: read(&self.busy),
            hints_drained: read(&self.hints_drained),
            reaped: read(&self.reaped),
            hinted_out: read(&self.hinted_out),
            repair_out: read(&self.repair_out),
            ownership_out: read(&self.ownership_out),
            ownership_in: read(&self.ownership_in),
            fill_in: read(&self.fill_in),
            compare_in: read(&self.compare_in),
            ..Metrics::default()
        };
        for waiting in waiting {
            figures.mailboxes += waiting as u64;
            figures.fullest_mailbox = figures.fullest_mailbox.max(waiting as u64);
        }
        figures
    }
}

fn add(total: &AtomicU64, more: u64) {
    if more > 0 {
        total.fetch_add(more, Ordering::Relaxed);
    }
}

fn read(total: &AtomicU64) -> u64 {
    total.load(Ordering::Relaxed)
}
