//! The metrics of each user-defined service, and its latest failure.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use rkv_messages::service::HANDLER_BUSY;

use super::{add, read};
use crate::service::PANICKED;
use crate::service::call::Outcome;
use crate::settings::Limits;

/// How long a failure keeps its alarm active. Every retry is due earlier.
const FAILURE_ALARM_MS: u64 = 20_000;
/// The same for a condition. Each replica reports its conditions once a second.
const CONDITION_ALARM_MS: u64 = 3_000;
/// Maximum number of a service's conditions in the alarm.
const MAX_CONDITIONS: usize = 6;

/// The activity of one user-defined service on this node. The totals count from its boot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[doc(hidden)]
pub struct ServiceMetrics {
    pub name: &'static str,
    /// Commands for which the service returned a reply. Timers and messages count as commands.
    pub succeeded: u64,
    /// Commands for which it returned an error, other than being busy.
    pub rejected: u64,
    /// Commands for which it was busy.
    pub busy: u64,
    /// Commands in which it panicked.
    pub panicked: u64,
    /// The time that it has spent in commands, in microseconds.
    pub duration_us: u64,
    /// The number of commands that took at most each of [`ServiceMetrics::BUCKETS_US`].
    pub duration_buckets: [u64; ServiceMetrics::BUCKETS_US.len()],
    /// Calls of `activate`.
    pub activations: u64,
    /// The partitions whose executor this node is now.
    pub executors: u64,
    /// The commands and coverage pages that wait now.
    pub queued: u64,
    /// The timers and messages of the partitions whose executor this node is.
    pub scheduled: u64,
    /// The dead letters of the same partitions, which `scheduled` omits.
    pub dead_letters: u64,
    /// The futures that run now.
    pub futures: u64,
}

impl ServiceMetrics {
    /// The upper bounds of the histogram of command durations.
    pub const BUCKETS_US: [u64; 12] = [
        10, 50, 100, 500, 1_000, 5_000, 10_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000,
    ];
}

#[derive(Debug, Default)]
struct Failure {
    description: String,
    at_ms: u64,
    /// Failures before this time are not logged, because one has been recently.
    log_from_ms: u64,
}

/// The live counters behind [`ServiceMetrics`].
#[derive(Debug)]
pub(crate) struct ServiceCounters {
    name: &'static str,
    succeeded: AtomicU64,
    rejected: AtomicU64,
    busy: AtomicU64,
    panicked: AtomicU64,
    duration_us: AtomicU64,
    durations: [AtomicU64; ServiceMetrics::BUCKETS_US.len()],
    activations: AtomicU64,
    /// Each running future holds a permit.
    pub(crate) futures: Limits,
    /// The latest failure that no caller sees.
    failure: Mutex<Option<Failure>>,
    /// The time at which each condition was last reported, and whether it has been logged.
    conditions: Mutex<BTreeMap<String, (u64, bool)>>,
}

impl ServiceCounters {
    pub(crate) fn new(name: &'static str) -> ServiceCounters {
        ServiceCounters {
            name,
            succeeded: AtomicU64::default(),
            rejected: AtomicU64::default(),
            busy: AtomicU64::default(),
            panicked: AtomicU64::default(),
            duration_us: AtomicU64::default(),
            durations: Default::default(),
            activations: AtomicU64::default(),
            futures: Limits::new(usize::MAX),
            failure: Mutex::default(),
            conditions: Mutex::default(),
        }
    }

    pub(crate) fn count_command(&self, outcome: &Outcome, duration: Duration) {
        let counter = match outcome.error().or(outcome.final_rejection.as_deref()) {
            None => &self.succeeded,
            Some(text) if text.starts_with(HANDLER_BUSY) => &self.busy,
            Some(text) if text.starts_with(PANICKED) => &self.panicked,
            Some(_) => &self.rejected,
        };
        add(counter, 1);
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        add(&self.duration_us, us);
        let bucket = ServiceMetrics::BUCKETS_US.partition_point(|bound| *bound < us);
        if let Some(bucket) = self.durations.get(bucket) {
            add(bucket, 1);
        }
    }

    pub(crate) fn count_activation(&self) {
        add(&self.activations, 1);
    }

    pub(crate) fn record_failure(&self, now_ms: u64, description: String) {
        let mut latest = self.failure.lock();
        let failure = latest.get_or_insert_default();
        failure.description = description;
        failure.at_ms = now_ms;
    }

    pub(crate) fn record_condition(&self, now_ms: u64, description: String) {
        let mut conditions = self.conditions.lock();
        if conditions.len() < MAX_CONDITIONS || conditions.contains_key(&description) {
            conditions.entry(description).or_default().0 = now_ms;
        }
    }

    /// Describes the current conditions, and returns whether each is new.
    pub(crate) fn conditions(&self, now_ms: u64) -> Vec<(String, bool)> {
        let mut conditions = self.conditions.lock();
        conditions.retain(|_, (at_ms, _)| now_ms <= *at_ms + CONDITION_ALARM_MS);
        let describe = |(description, (_, is_logged)): (&String, &mut (u64, bool))| {
            let is_new = !std::mem::replace(is_logged, true);
            (format!("service '{}' {description}", self.name), is_new)
        };
        conditions.iter_mut().map(describe).collect()
    }

    /// Describes the latest failure if it is recent, and returns whether it is due to be logged.
    pub(crate) fn recent_failure(&self, now_ms: u64) -> Option<(String, bool)> {
        let mut latest = self.failure.lock();
        latest.take_if(|failure| now_ms > failure.at_ms + FAILURE_ALARM_MS);
        let failure = latest.as_mut()?;
        let must_log = failure.at_ms >= failure.log_from_ms;
        if must_log {
            failure.log_from_ms = now_ms + FAILURE_ALARM_MS;
        }
        Some((
            format!("service '{}', {}", self.name, failure.description),
            must_log,
        ))
    }

    /// Returns a snapshot, without the values that only the replicas know.
    pub(crate) fn read(&self) -> ServiceMetrics {
        let mut at_most = 0;
        ServiceMetrics {
            name: self.name,
            duration_buckets: self.durations.each_ref().map(|bucket| {
                at_most += read(bucket);
                at_most
            }),
            succeeded: read(&self.succeeded),
            rejected: read(&self.rejected),
            busy: read(&self.busy),
            panicked: read(&self.panicked),
            duration_us: read(&self.duration_us),
            activations: read(&self.activations),
            futures: self.futures.in_use() as u64,
            ..ServiceMetrics::default()
        }
    }
}
