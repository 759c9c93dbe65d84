//! The events of a cluster's life.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;

use super::cluster::Cluster;
use super::dataset::KeySet;
use super::workloads::Workloads;
use super::{Options, faults, maintenance, membership};

/// An event. The variants have the order of a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Event {
    /// A node joins
    Join,
    /// The former owners delete their replicas after a join
    Deletion,
    /// A new node replaces a member
    Replace,
    /// A member leaves
    Leave,
    /// The number of partitions doubles
    Resize,
    /// Another keyspace, with 200 keys, is flushed
    Flush,
    /// A repair copies 1 % more keys, which only one replica has
    Repair,
    /// The tombstones of 10 % more keys are reaped
    Reap,
    /// All members scrub their data
    Scrub,
    /// All keyspaces are backed up to a directory
    Backup,
    /// The members restart one at a time
    Restart,
    /// A member is killed, and started after the outage
    Kill,
    /// A member is paused with SIGSTOP for the outage
    Hang,
    /// The link between two members is cut for the outage
    Cut,
    /// All members lose power and their unsynced writes, and start after the outage
    Power,
}

impl Event {
    /// Returns the number of members that the event needs.
    pub(super) fn min_members(self) -> usize {
        match self {
            Event::Replace | Event::Leave | Event::Repair => 2,
            Event::Restart | Event::Kill | Event::Hang | Event::Cut | Event::Power => 3,
            _ => 1,
        }
    }

    /// Returns whether the event's preparation adds a node, if it follows `previous`.
    pub(super) fn joins_first(self, previous: Option<Event>) -> bool {
        self == Event::Deletion && previous != Some(Event::Join)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}

/// The result of an event that has finished.
pub(super) struct Completion {
    pub(super) duration: Duration,
    /// The amount of work, or the affected nodes.
    pub(super) detail: String,
    /// When the failed nodes were running again. No get should fail afterwards.
    pub(super) nodes_returned: Option<Instant>,
}

impl Completion {
    /// Returns the result of an event that began at `began` and ends now.
    pub(super) fn since(began: Instant, detail: impl Into<String>) -> Completion {
        Completion {
            duration: began.elapsed(),
            detail: detail.into(),
            nodes_returned: None,
        }
    }
}

/// The measured part of a prepared event. It returns when the event has finished.
pub(super) type Action = Box<dyn FnOnce(&mut Trial<'_>) -> Result<Completion> + Send>;

/// The state that events act on.
pub(super) struct Trial<'a> {
    pub(super) options: &'a Options,
    pub(super) cluster: Cluster,
    pub(super) workloads: &'a Workloads,
    /// The keys that events have written or deleted, for the final check.
    pub(super) key_sets: Vec<KeySet>,
    previous: Option<Event>,
}

impl<'a> Trial<'a> {
    pub(super) fn new(options: &'a Options, cluster: Cluster, workloads: &'a Workloads) -> Self {
        Trial {
            options,
            cluster,
            workloads,
            key_sets: Vec::new(),
            previous: None,
        }
    }

    /// Creates the conditions that `event` needs, and returns its action. Meanwhile, no load runs
    /// and reads are not delayed.
    pub(super) fn prepare(&mut self, event: Event) -> Result<Action> {
        self.cluster.host.set_slow_reads(false)?;
        if event.joins_first(self.previous.replace(event)) {
            membership::join(self)?;
        }
        // The deletions after an earlier event must not count towards this one.
        if event != Event::Deletion {
            membership::await_deletion(self)?;
        }
        let action: Action = match event {
            Event::Join => Box::new(membership::join),
            Event::Deletion => Box::new(membership::await_deletion),
            Event::Replace => Box::new(membership::replace),
            Event::Leave => Box::new(membership::leave),
            Event::Resize => Box::new(membership::resize),
            Event::Flush => maintenance::prepare_flush(self)?,
            Event::Repair => maintenance::prepare_repair(self)?,
            Event::Reap => maintenance::prepare_reaping(self)?,
            Event::Scrub => Box::new(maintenance::scrub),
            Event::Backup => Box::new(maintenance::back_up),
            Event::Restart => Box::new(faults::restart_each),
            Event::Kill => Box::new(faults::kill),
            Event::Hang => Box::new(faults::hang),
            Event::Cut => Box::new(faults::cut_link),
            Event::Power => Box::new(faults::fail_power),
        };
        self.cluster.host.set_slow_reads(true)?;
        Ok(action)
    }
}
