//! Raises and clears the alarms about change logs and their consumers.

use rkv_changes::mirror::MirrorError;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::change_report::ChangeLogReport;
use rkv_vnode::Host;

/// The lag from which a backup or a standby raises its alarm.
const MAX_LAG_MS: u64 = 60_000;

const DROPPED_REMEDY: &str = "repair the lagging backup or standby, which then copies the keyspace \
    again; or free disk space, raise limits.change_log_bytes or lower change_retention_s";
const BACKUP_REMEDY: &str = "check backup.url, its credentials and its free space on this node; \
    the backup then catches up";
const STANDBY_REMEDY: &str =
    "check the standby cluster and its link to the primary: rkv standby status";

pub(super) fn update(host: &Host, logs: &[ChangeLogReport]) {
    for (kind, problem, remedy) in [
        (AlarmKind::ChangesDropped, dropped(logs), DROPPED_REMEDY),
        (AlarmKind::BackupLag, lagging(logs, true), BACKUP_REMEDY),
        (AlarmKind::StandbyLag, lagging(logs, false), STANDBY_REMEDY),
    ] {
        let Some(problem) = problem else {
            host.recovered(kind);
            continue;
        };
        if host.troubled(kind, problem.clone(), remedy) {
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
    let diverged = Some(MirrorError::Diverged.to_string());
    let (log, consumer) = logs
        .iter()
        .flat_map(|log| log.consumers.iter().map(move |it| (log, it)))
        .filter(|(_, it)| {
            it.is_backup() == is_backup && (it.lag_ms >= MAX_LAG_MS || it.error == diverged)
        })
        .max_by_key(|(_, it)| it.lag_ms)?;
    let causes = [&consumer.error, &log.error, &consumer.activity];
    let cause = causes.into_iter().flatten().next();
    Some(format!(
        "{} is {} s behind in keyspace {}{}",
        consumer.name,
        consumer.lag_ms / 1_000,
        log.keyspace,
        cause.map(|it| format!(": {it}")).unwrap_or_default()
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
    }
}
