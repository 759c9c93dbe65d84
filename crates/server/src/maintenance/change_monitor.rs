//! Measures the change logs of the keyspaces whose first shard this node leads. While the log of a
//! quorum keyspace has no leader, every node reports it.
//!
//! The lag comes from the shards and not from the consumers, so it also grows if a backup or a
//! standby stops silently. `alarms` evaluates the reports.

mod alarms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{OptionFuture, join_all, join3};
use rkv_changes::quorum::{self, LogState};
use rkv_changes::{Reader, Status, Transport, mirror};
use rkv_kv::NodeCore;
use rkv_messages::change_report::{ChangeLogReport, ConsumerReport};
use rkv_ring::Ring;
use rkv_ring::keyspace::Rule;

use crate::changes::{LocalTransport, log_name};
use crate::raft::Strong;
use crate::raft::consumer_health::ConsumerHealth;
use crate::standby::{Role, role_of};

const INTERVAL: Duration = Duration::from_secs(2);
/// Limits the time for which an unavailable keyspace delays the reports of the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a log counts as truncated after it has dropped changes.
const TRUNCATED_MS: u64 = 300_000;
/// The name under which a standby cluster reports its own progress.
const STANDBY: &str = "standby";
/// The name under which a difference between the sites' contents is reported, as an error.
pub(crate) const COMPARISON: &str = "comparison";
/// The same for a comparison that keeps failing or is overdue.
pub(crate) const FAILED_COMPARISON: &str = "failed comparison";
/// The same for a standby's copy that keeps starting again.
pub(crate) const FAILED_COPIES: &str = "failed copies";

/// Returns the name and `change_retention_s` of each keyspace that keeps or follows a change log.
pub fn logged_keyspaces(ring: &Ring) -> impl Iterator<Item = (&str, u64)> {
    let includes_all = !ring.change_log.consumers.is_empty() || ring.is_read_only();
    ring.keyspaces
        .visible()
        .filter_map(move |(number, keyspace)| {
            let retention_s = u64::from(keyspace.retention_s().unwrap_or(0));
            let is_logged = keyspace.rule == Rule::Strong && (includes_all || retention_s > 0)
                || ring.keyspaces.log_of(number).is_some();
            is_logged.then_some((keyspace.name.as_str(), retention_s))
        })
}

/// Returns those of the [`logged_keyspaces`] on which this node reports.
pub(crate) fn monitored_keyspaces<'a>(
    ring: &'a Ring,
    node_core: &NodeCore,
    strong: &Strong,
) -> BTreeMap<&'a str, u64> {
    let mut roles = strong.local_roles(node_core);
    roles.retain(|it| it.slots.0 == 0 && it.leader.as_ref() == Some(node_core.me()));
    let mut led = BTreeMap::from_iter(logged_keyspaces(ring));
    led.retain(|name, _| {
        let log = log_name(ring, name);
        roles.iter().any(|it| it.keyspace == log) || log != *name && strong.is_unserved(log)
    });
    led
}

/// Updates this node's reports and alarms until the node stops.
pub(crate) async fn run(node_core: Weak<NodeCore>, strong: Weak<Strong>) {
    let mut logs = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some((node_core, strong)) = node_core.upgrade().zip(strong.upgrade()) else {
            return;
        };
        if !logs.is_empty() || logged_keyspaces(node_core.view().ring()).next().is_some() {
            measure_all(&mut logs, &node_core, &strong).await;
        }
    }
}

async fn measure_all(
    logs: &mut BTreeMap<String, MonitoredLog>,
    node_core: &NodeCore,
    strong: &Arc<Strong>,
) {
    let view = node_core.view();
    let (ring, health) = (view.ring(), strong.consumer_health());
    let led = monitored_keyspaces(ring, node_core, strong);
    logs.retain(|name, _| led.contains_key(name.as_str()));
    health.retain(|name| led.contains_key(name));

    let quorum_consumers = BTreeSet::from_iter(ring.change_log.quorum.all_consumers().cloned());
    let is_paired = ring.change_log.quorum.pairing.is_some();
    let mut reads = Vec::new();
    for (name, retention_s) in &led {
        let is_quorum = log_name(ring, name) != *name;
        let has_log = is_quorum || *retention_s > 0 || !ring.change_log.consumers.is_empty();
        let status = OptionFuture::from(has_log.then(|| read_status(strong, name)));
        let state = OptionFuture::from(is_quorum.then(|| read_state(strong, name)));
        let is_mirror = ring.is_read_only() && !is_quorum;
        let lag_ms = OptionFuture::from(is_mirror.then(|| mirror_lag_ms(node_core, strong, name)));
        reads.push(join3(status, state, lag_ms));
    }
    // Taken first, because an unavailable log delays the results of the others.
    let started_ms = node_core.wall_ms();
    let statuses = join_all(reads).await;
    let (now_ms, mut reports) = (node_core.now_ms(), Vec::new());
    for ((name, retention_s), (status, state, lag_ms)) in led.into_iter().zip(statuses) {
        let log = logs.entry(name.to_owned()).or_default();
        let consumers = if state.is_some() {
            &quorum_consumers
        } else {
            &ring.change_log.consumers
        };
        let mut report = match status {
            Some(status) => log.report(status, consumers, now_ms, node_core.wall_ms()),
            None => ChangeLogReport::default(),
        };
        (report.keyspace, report.retention_s) = (name.to_owned(), retention_s);
        match state {
            Some(state) => log.add_quorum_lags(&mut report, &state, is_paired, now_ms, started_ms),
            None => {
                report
                    .consumers
                    .extend(log.mirror(ring.is_read_only(), lag_ms.flatten(), now_ms))
            }
        }
        log.add_consumer_states(&mut report, health, now_ms);
        reports.push(report);
    }
    // Only a node with reports is sure to run again, and so to clear the alarm.
    let is_deposed = !reports.is_empty() && role_of(ring) == Some(Role::Deposed);
    let first_problem = |reporter| {
        reports.iter().find_map(|log| {
            let problem = health.get(reporter, &log.keyspace).error?;
            Some(format!("in keyspace {}, {problem}", log.keyspace))
        })
    };
    let problems = alarms::StandbyProblems {
        difference: first_problem(COMPARISON),
        failed_comparison: first_problem(FAILED_COMPARISON),
        failed_copies: first_problem(FAILED_COPIES),
    };
    alarms::update(node_core.host(), &reports, is_deposed, problems);
    (node_core.host())
        .status()
        .update_store_report(|it| it.change_logs = reports);
}

async fn read_status(strong: &Arc<Strong>, keyspace: &str) -> Result<Status, String> {
    let mut reader = Reader::new(Arc::new(LocalTransport::new(strong.clone(), keyspace)));
    match tokio::time::timeout(STATUS_TIMEOUT, reader.status()).await {
        Ok(status) => status.map_err(|error| error.to_string()),
        Err(_) => Err("a shard's leader did not reply in time".to_owned()),
    }
}

/// Returns the state of a quorum keyspace's log. Its times are 0, or unknown, if the read fails.
async fn read_state(strong: &Arc<Strong>, keyspace: &str) -> LogState {
    let log = LocalTransport::new(strong.clone(), keyspace);
    let state = tokio::time::timeout(STATUS_TIMEOUT, quorum::state(&log)).await;
    state.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns how far a standby's keyspace is behind its source. `None` without a readable, complete
/// copy.
async fn mirror_lag_ms(node_core: &NodeCore, strong: &Arc<Strong>, keyspace: &str) -> Option<u64> {
    // The follower's time is 0 if the lag exceeds the node's uptime.
    if let Some(at_ms @ 1..) = strong
        .consumer_health()
        .get(STANDBY, keyspace)
        .current_at_ms
    {
        return Some(node_core.now_ms().saturating_sub(at_ms));
    }
    // The stored position outlasts a restart or an election, but depends on the source's clock.
    let transport: Arc<dyn Transport> = Arc::new(LocalTransport::new(strong.clone(), keyspace));
    let status = tokio::time::timeout(STATUS_TIMEOUT, mirror::status(&transport)).await;
    let status = status.ok()?.ok().filter(|it| !it.is_loading())?;
    Some(node_core.wall_ms().saturating_sub(status.position()?.ms))
}

/// The last measurement of a lag, and its time.
#[derive(Default)]
struct Lag(Option<(u64, u64)>);

impl Lag {
    /// Returns the lag if it applies. It grows while there is no measurement, at first from 0.
    fn update(&mut self, applies: bool, measured_ms: Option<u64>, now_ms: u64) -> Option<u64> {
        let last = measured_ms.map(|it| (it, now_ms)).or(self.0);
        self.0 = applies.then(|| last.unwrap_or((0, now_ms)));
        self.0.map(|(lag_ms, at_ms)| lag_ms + (now_ms - at_ms))
    }
}

/// The last known state of one log. Times are on the node's monotonic clock.
#[derive(Default)]
struct MonitoredLog {
    /// Each consumer's last measurement, and its time.
    consumers: BTreeMap<String, (ConsumerReport, u64)>,
    /// The time since which each failing consumer has reported errors.
    failing_since_ms: BTreeMap<String, u64>,
    truncated_until_ms: u64,
    /// The lag behind the other site.
    mirror_lag: Lag,
    export_lag: Lag,
    horizon_lag: Lag,
}

impl MonitoredLog {
    /// Records a measurement. A consumer in `names` that it lacks counts as having made no
    /// progress.
    fn report(
        &mut self,
        status: Result<Status, String>,
        names: &BTreeSet<String>,
        now_ms: u64,
        wall_ms: u64,
    ) -> ChangeLogReport {
        let (error, status) = (status.as_ref().err().cloned(), status.as_ref().ok());
        if let Some(ago_ms) = status.and_then(|it| it.dropped_ago_ms) {
            self.truncated_until_ms = now_ms + TRUNCATED_MS.saturating_sub(ago_ms);
        }
        self.consumers.retain(|name, _| names.contains(name));
        let consumers = names.iter().map(|name| {
            let entry = self.consumers.entry(name.clone());
            let (last, at_ms) = entry.or_insert((ConsumerReport::default(), now_ms));
            let mut measured = status.iter().flat_map(|it| &it.consumers);
            if let Some(consumer) = measured.find(|it| it.name == *name) {
                (last.lag_ms, last.has_gap, *at_ms) = (consumer.lag_ms, consumer.has_gap, now_ms);
            }
            ConsumerReport {
                name: name.clone(),
                lag_ms: last.lag_ms + (now_ms - *at_ms),
                ..last.clone()
            }
        });
        let oldest_ms = status.map(|it| it.oldest.unix_ms(it.clock_offset_ms));
        ChangeLogReport {
            consumers: consumers.collect(),
            bytes: status.map(|it| it.retained_bytes),
            retained_ms: oldest_ms.map(|it| wall_ms.saturating_sub(it)),
            is_truncated: now_ms < self.truncated_until_ms,
            error,
            ..ChangeLogReport::default()
        }
    }

    /// Adds the consumers' own reports. A failing consumer lags at least since its first error, so
    /// that it also raises its alarm while the keyspace is idle.
    fn add_consumer_states(
        &mut self,
        report: &mut ChangeLogReport,
        health: &ConsumerHealth,
        now_ms: u64,
    ) {
        let previous = std::mem::take(&mut self.failing_since_ms);
        for consumer in &mut report.consumers {
            let state = health.get(&consumer.name, &report.keyspace);
            if state.error.is_some() {
                let since_ms = *previous.get(&consumer.name).unwrap_or(&now_ms);
                self.failing_since_ms
                    .insert(consumer.name.clone(), since_ms);
                consumer.lag_ms = consumer.lag_ms.max(now_ms - since_ms);
            }
            if let Some(at_ms) = state.current_at_ms.filter(|_| consumer.name != STANDBY) {
                consumer.lag_ms = consumer.lag_ms.max(now_ms.saturating_sub(at_ms));
            }
            (consumer.error, consumer.activity) = (state.error, state.activity);
        }
    }

    /// Adds the lags of a quorum keyspace. Its consumers also lack the writes that its log lacks.
    fn add_quorum_lags(
        &mut self,
        report: &mut ChangeLogReport,
        state: &LogState,
        is_paired: bool,
        now_ms: u64,
        wall_ms: u64,
    ) {
        let age_ms = |time_ms: u64| (time_ms > 0).then(|| wall_ms.saturating_sub(time_ms));
        report.export_lag_ms = self
            .export_lag
            .update(true, age_ms(state.complete_ms), now_ms);
        report.horizon_lag_ms =
            self.horizon_lag
                .update(is_paired, age_ms(state.horizon_ms), now_ms);
        for consumer in &mut report.consumers {
            consumer.lag_ms = consumer.lag_ms.max(report.export_lag_ms.unwrap_or(0));
        }
        report
            .consumers
            .extend(self.mirror(is_paired, age_ms(state.current_ms), now_ms));
    }

    /// Returns the lag of this cluster behind the other site, or `None` if it follows none.
    fn mirror(
        &mut self,
        is_standby: bool,
        measured_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<ConsumerReport> {
        Some(ConsumerReport {
            lag_ms: self.mirror_lag.update(is_standby, measured_ms, now_ms)?,
            name: STANDBY.to_owned(),
            ..ConsumerReport::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use rkv_changes::ConsumerStatus;

    use super::*;

    #[test]
    fn lag_grows_and_gaps_remain_while_the_log_cannot_be_read() {
        let (mut log, names) = (MonitoredLog::default(), ["backup".to_owned()].into());
        let status = Status {
            dropped_ago_ms: Some(0),
            consumers: vec![ConsumerStatus {
                name: "backup".to_owned(),
                acknowledged: None,
                lag_ms: 4_000,
                has_gap: true,
            }],
            ..Status::default()
        };
        assert_eq!(log.report(Ok(status), &names, 1_000, 0).bytes, Some(0));
        let report = log.report(Err("no leader".to_owned()), &names, 61_000, 0);
        assert_eq!((report.bytes, report.consumers[0].lag_ms), (None, 64_000));
        assert!(report.is_truncated && report.consumers[0].has_gap && report.error.is_some());
        let report = log.report(Ok(Status::default()), &BTreeSet::new(), 301_000, 0);
        assert!(!report.is_truncated && report.consumers.is_empty());
    }

    #[test]
    fn failing_consumer_of_an_idle_keyspace_lags() {
        let (mut log, health) = (MonitoredLog::default(), ConsumerHealth::default());
        for (now_ms, fails, lag_ms) in [(1, true, 0), (8, true, 7), (9, false, 0), (20, true, 0)] {
            health.update("", "", |it| it.error = fails.then(String::new));
            let mut report = ChangeLogReport::default();
            report.consumers.push(ConsumerReport::default());
            log.add_consumer_states(&mut report, &health, now_ms);
            assert_eq!(report.consumers[0].lag_ms, lag_ms);
        }
    }

    #[test]
    fn quorum_lags_grow_while_they_are_unknown() {
        let mut log = MonitoredLog::default();
        let mut lags = |state, is_paired, now_ms| {
            let mut report = ChangeLogReport::default();
            report.consumers.push(ConsumerReport::default());
            log.add_quorum_lags(&mut report, &state, is_paired, now_ms, 1_000 + now_ms);
            let consumers = Vec::from_iter(report.consumers.iter().map(|it| it.lag_ms));
            (report.export_lag_ms, report.horizon_lag_ms, consumers)
        };
        let state = LogState {
            complete_ms: 990,
            current_ms: 980,
            ..LogState::default()
        };
        assert_eq!(lags(state, true, 0), (Some(10), Some(0), vec![10, 20]));
        assert_eq!(
            lags(LogState::default(), true, 5),
            (Some(15), Some(5), vec![15, 25])
        );
        assert_eq!(
            lags(LogState::default(), false, 6),
            (Some(16), None, vec![16])
        );
    }

    #[test]
    fn standby_that_never_reports_lags() {
        let mut log = MonitoredLog::default();
        let mut lag_ms = |is_standby, measured_ms, now_ms| {
            Some(log.mirror(is_standby, measured_ms, now_ms)?.lag_ms)
        };
        assert_eq!(lag_ms(true, None, 10), Some(0));
        assert_eq!(lag_ms(true, None, 90), Some(80));
        assert_eq!(lag_ms(true, Some(500), 100), Some(500));
        assert_eq!(lag_ms(true, None, 105), Some(505));
        assert_eq!(lag_ms(false, Some(95), 110), None);
    }
}
