//! Raises and clears the alarms about change logs and their consumers.

use rkv_changes::mirror::MirrorError;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::change_report::ChangeLogReport;
use rkv_vnode::Host;

use crate::standby::service::NOT_LISTED;
use crate::standby::{DIFFERENCE_REMEDY, FAILURE_REMEDY, FORKED};

/// The lag from which an export, a backup or a standby raises its alarm.
const MAX_LAG_MS: u64 = 60_000;
/// The same for a standby that its primary does not list, as happens briefly in a change of roles.
const MAX_UNLISTED_LAG_MS: u64 = 10_000;
/// The least age at which a horizon raises its alarm. A healthy one can be ten minutes and four
/// reaping proofs old.
const MAX_HORIZON_LAG_MS: u64 = 1_800_000;

const DROPPED_REMEDY: &str = "repair the lagging backup or standby, which then copies the keyspace \
    again; or free disk space, raise limits.change_log_bytes or lower change_retention_s";
const BACKUP_REMEDY: &str = "check backup.url, its credentials and its free space on this node; \
    the backup then catches up";
const STANDBY_REMEDY: &str =
    "check the standby cluster and its link to the primary: rkv standby status";
const COPY_REMEDY: &str = "restart no node of this cluster until the copy is complete; if the \
    primary has the alarm changes_dropped, raise its limits.change_log_bytes";
const DEPOSED: &str = "this cluster rejects writes, because the other cluster has taken over";
const DEPOSED_REMEDY: &str = "send clients to the other cluster, and run `rkv standby follow ADDRESS` \
    here; see `rkv standby status`";
const EXPORT_REMEDY: &str = "start or remove the members that are down, and check the disks and \
    links of the others; the log then catches up";
const TOMBSTONES_REMEDY: &str = "start or remove the members that are down in either cluster, and \
    check their link; if the other cluster is gone, run `rkv standby drop` on a primary, or \
    `rkv standby promote` on a standby";

/// The first problem of each kind in the copies and comparisons of two sites.
pub(super) struct StandbyProblems {
    pub(super) difference: Option<String>,
    pub(super) failed_comparison: Option<String>,
    pub(super) failed_copies: Option<String>,
}

pub(super) fn update(
    host: &Host,
    logs: &[ChangeLogReport],
    is_deposed: bool,
    problems: StandbyProblems,
) {
    let lag = lagging(logs, false);
    let (standby, standby_remedy) = match problems {
        _ if is_deposed => (Some(DEPOSED.to_owned()), DEPOSED_REMEDY),
        problems if problems.difference.is_some() => (problems.difference, DIFFERENCE_REMEDY),
        problems if problems.failed_copies.is_some() => (problems.failed_copies, COPY_REMEDY),
        // A lag also makes comparisons fail.
        _ if lag.is_some() => (lag, STANDBY_REMEDY),
        problems => (problems.failed_comparison, FAILURE_REMEDY),
    };
    let max_horizon_ms = MAX_HORIZON_LAG_MS.max(10 * host.vnode_settings().void_after_ms);
    for (kind, problem, remedy) in [
        (AlarmKind::ChangesDropped, dropped(logs), DROPPED_REMEDY),
        (AlarmKind::BackupLag, lagging(logs, true), BACKUP_REMEDY),
        (AlarmKind::StandbyLag, standby, standby_remedy),
        (AlarmKind::ExportLag, unexported(logs), EXPORT_REMEDY),
        (
            AlarmKind::TombstonesRetained,
            retained(logs, max_horizon_ms),
            TOMBSTONES_REMEDY,
        ),
    ] {
        let Some(problem) = problem else {
            host.alarms().clear(kind);
            continue;
        };
        if host.alarms().raise(kind, problem.clone(), remedy) {
            tracing::warn!("{problem}; {remedy}");
        }
    }
}

/// Describes the first log that has dropped changes.
fn dropped(logs: &[ChangeLogReport]) -> Option<String> {
    logs.iter().find_map(|log| {
        let consequence = match log.consumers.iter().find(|it| it.has_gap) {
            Some(consumer) => format!("that {} had not read", consumer.name),
            None if log.is_truncated => "early, for lack of space".to_owned(),
            None => return None,
        };
        Some(format!(
            "the change log of keyspace {} dropped changes {consequence}",
            log.keyspace
        ))
    })
}

/// Describes the largest lag of the backup or of the standbys, if it is too large or cannot end.
fn lagging(logs: &[ChangeLogReport], is_backup: bool) -> Option<String> {
    let diverged = [MirrorError::Diverged.to_string(), FORKED.to_owned()].map(Some);
    let (log, consumer) = logs
        .iter()
        .flat_map(|log| log.consumers.iter().map(move |it| (log, it)))
        .filter(|(_, it)| {
            let max_ms = match it.error.as_deref() {
                Some(NOT_LISTED) => MAX_UNLISTED_LAG_MS,
                _ => MAX_LAG_MS,
            };
            it.is_backup() == is_backup && (it.lag_ms >= max_ms || diverged.contains(&it.error))
        })
        // A merge must precede the remedy for a Raft keyspace, which discards data.
        .max_by_key(|(_, it)| (it.error.as_deref() == Some(FORKED), it.lag_ms))?;
    let causes = [&consumer.error, &log.error, &consumer.activity];
    let cause = causes.into_iter().flatten().next();
    let subject = match consumer.name.as_str() {
        name if is_backup => name,
        super::STANDBY => "this cluster",
        _ => "the other cluster",
    };
    Some(format!(
        "{subject} is {} s behind in keyspace {}{}",
        consumer.lag_ms / 1_000,
        log.keyspace,
        cause.map(|it| format!(": {it}")).unwrap_or_default()
    ))
}

/// Describes the largest export lag, if it is too large.
fn unexported(logs: &[ChangeLogReport]) -> Option<String> {
    let log = logs.iter().max_by_key(|it| it.export_lag_ms)?;
    Some(format!(
        "the change log of keyspace {} may lack the writes of the last {} s{}",
        log.keyspace,
        log.export_lag_ms.filter(|it| *it >= MAX_LAG_MS)? / 1_000,
        log.error
            .as_ref()
            .map(|it| format!(": {it}"))
            .unwrap_or_default()
    ))
}

/// Describes the oldest horizon, if it is too old. It limits the reaping of all keyspaces.
fn retained(logs: &[ChangeLogReport], max_ms: u64) -> Option<String> {
    let log = logs.iter().max_by_key(|it| it.horizon_lag_ms)?;
    let sites = log.consumers.iter().filter(|it| !it.is_backup());
    let cause = sites
        .flat_map(|it| [&it.error, &it.activity])
        .chain([&log.error])
        .flatten()
        .next();
    Some(format!(
        "tombstones are kept, because the two clusters have not confirmed the deletes of keyspace {} for {} min: {}",
        log.keyspace,
        log.horizon_lag_ms.filter(|it| *it > max_ms)? / 60_000,
        cause.map_or("that needs all members of both", String::as_str)
    ))
}

#[cfg(test)]
mod tests {
    use rkv_messages::change_report::ConsumerReport;

    use super::*;

    #[test]
    fn alarms_name_the_consumer_the_keyspace_and_the_cause() {
        let consumer = |name: &str, lag_ms| ConsumerReport {
            name: name.to_owned(),
            lag_ms,
            error: Some("access denied".to_owned()),
            ..ConsumerReport::default()
        };
        let mut logs = [ChangeLogReport {
            keyspace: "orders".to_owned(),
            consumers: vec![consumer("backup", 60_000), consumer("standby:b", 59_999)],
            ..ChangeLogReport::default()
        }];
        let expected = "backup is 60 s behind in keyspace orders: access denied";
        assert_eq!(lagging(&logs, true).unwrap(), expected);
        assert_eq!((lagging(&logs, false), dropped(&logs)), (None, None));
        logs[0].consumers[1].has_gap = true;
        assert!(dropped(&logs).unwrap().ends_with("standby:b had not read"));

        (logs[0].export_lag_ms, logs[0].horizon_lag_ms) = (Some(59_999), Some(120_000));
        assert_eq!((unexported(&logs), retained(&logs, 120_000)), (None, None));
        logs[0].export_lag_ms = Some(60_000);
        assert!(unexported(&logs).unwrap().ends_with("the last 60 s"));
        assert!(
            retained(&logs, 1)
                .unwrap()
                .ends_with("orders for 2 min: access denied")
        );

        logs[0].consumers[1].error = Some(NOT_LISTED.to_owned());
        assert!(lagging(&logs, false).unwrap().ends_with(NOT_LISTED));
        logs[0].consumers[0] = consumer("standby", 0);
        logs[0].consumers[0].error = Some(FORKED.to_owned());
        assert!(lagging(&logs, false).unwrap().ends_with(FORKED));
    }
}
