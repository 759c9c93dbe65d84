//! Lists the cluster's alarms: those that members report, and one for each `unreachable` member.
//!
//! An alarm that only follows from another is marked, so that readers can show each cause once.

mod substitute;
mod unreachable;

use std::fmt;

use rkv_messages::alarm::{AWAITS_REJOIN, Alarm, AlarmKind};
use rkv_messages::message::NodeHealth;
use rkv_ring::{NodeName, Status};
use serde::Serialize;

pub(crate) use self::unreachable::unreachable_since;
use super::ClusterReport;

/// One alarm.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct NodeAlarm {
    /// The affected node.
    pub(crate) node: NodeName,
    /// `unreachable`, or the name of an [`AlarmKind`].
    cause: &'static str,
    #[serde(rename = "what")]
    description: String,
    remedy: String,
    /// Unix time in milliseconds at which the alarm began; null if unknown.
    since_ms: Option<u64>,
    /// The `cause` of another listed alarm, if this one only follows from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    consequence_of: Option<&'static str>,
}

impl NodeAlarm {
    pub(crate) fn is(&self, cause: AlarmKind) -> bool {
        self.cause == cause.as_str()
    }

    fn is_about_contact(&self) -> bool {
        let kinds = [
            AlarmKind::NoLeader,
            AlarmKind::NoMajority,
            AlarmKind::CutLinks,
        ];
        self.cause == unreachable::CAUSE || kinds.into_iter().any(|kind| self.is(kind))
    }
}

impl fmt::Display for NodeAlarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.node, self.description)
    }
}

/// Returns whether an alarm only announces a future problem, because the node's certificate is
/// still valid. Such an alarm does not affect the cluster's health.
fn is_warning(cluster_report: &ClusterReport, node: &NodeName, alarm: &Alarm) -> bool {
    let is_valid = |it: &NodeHealth| it.certificate_expiry_s > Some(it.wall_ms / 1_000);
    alarm.cause == AlarmKind::Certificate && cluster_report.vitals(node).is_some_and(is_valid)
}

/// Returns the alarms that [`alarms`] omits, as warnings with their remedies.
pub(crate) fn warnings(cluster_report: &ClusterReport) -> impl Iterator<Item = String> {
    cluster_report.reports.keys().flat_map(move |node| {
        let alarms = cluster_report.alarms_of(node);
        let warnings = alarms.filter(move |it| is_warning(cluster_report, node, it));
        warnings.map(move |it| {
            let remedy = with_manual_entry(&it.remedy, it.cause.as_str());
            format!("{node}: {}; {remedy}", it.what)
        })
    })
}

/// Returns all alarms except [`warnings`], ordered by severity and then oldest first.
pub(crate) fn alarms(cluster_report: &ClusterReport) -> Vec<NodeAlarm> {
    let members = cluster_report.ring().members.iter();
    let members = members.filter(|(_, member)| member.status != Status::Joining);
    let mut all: Vec<(usize, NodeAlarm)> = Vec::new();
    for (node, _) in members {
        match cluster_report.reports.contains_key(node) {
            true => {
                let alarm = cluster_report.alarms_of(node);
                let alarm = alarm.filter(|it| !is_warning(cluster_report, node, it));
                all.extend(alarm.map(|trouble| {
                    (
                        severity_rank(trouble.cause),
                        reported(cluster_report, node, trouble),
                    )
                }));
            }
            false => {
                let alarm = unreachable::alarm(cluster_report, node);
                all.extend(alarm.map(|alarm| (UNREACHABLE_RANK, alarm)));
            }
        }
    }
    if !all.iter().any(|(_, alarm)| alarm.is(AlarmKind::NoLeader)) {
        all.extend(
            halted_shard(cluster_report).map(|alarm| (severity_rank(AlarmKind::NoLeader), alarm)),
        );
    }
    if all.is_empty() {
        let rank = severity_rank(AlarmKind::ReplicaStalled);
        all.extend(stalled_voter(cluster_report).map(|alarm| (rank, alarm)));
    }
    all.sort_by(|(a, x), (b, y)| {
        let since = |alarm: &NodeAlarm| alarm.since_ms.unwrap_or(u64::MAX);
        (a, since(x), &x.node).cmp(&(b, since(y), &y.node))
    });
    // These cut a node off from members that are running, so the usual remedies would mislead.
    let mut local_alarms = cluster_report.alarms_of(cluster_report.view.me());
    let root =
        local_alarms.find(|it| it.cause == AlarmKind::RingForked || it.what == AWAITS_REJOIN);
    let has_unreachable = all.iter().any(|(_, it)| it.cause == unreachable::CAUSE);
    let has_failing_disk = all.iter().any(|(_, it)| it.is(AlarmKind::DiskFailing));
    for (_, alarm) in &mut all {
        if let Some(root) = root.filter(|_| alarm.is_about_contact()) {
            alarm.remedy = format!("resolve the alarm `{}` first", root.cause.as_str());
            alarm.consequence_of = Some(root.cause.as_str());
        } else if unreachable::is_due_to_rejection(cluster_report, alarm) {
            alarm.remedy = unreachable::REJECTION_REMEDY.to_owned();
            alarm.consequence_of = Some(unreachable::CAUSE);
        } else if has_unreachable && unreachable::explain(cluster_report, alarm) {
            alarm.consequence_of = Some(unreachable::CAUSE);
        } else if has_failing_disk && lacks_voters(cluster_report, alarm) {
            alarm.consequence_of = Some(AlarmKind::DiskFailing.as_str());
        }
        alarm.remedy = with_manual_entry(&alarm.remedy, alarm.cause);
    }
    all.into_iter().map(|(_, alarm)| alarm).collect()
}

/// Returns whether `alarm` is about a missing leader, which will be elected as soon as enough of the
/// voters work again.
fn lacks_voters(cluster_report: &ClusterReport, alarm: &NodeAlarm) -> bool {
    let mut replicas = cluster_report.reports.values().flat_map(|it| &it.groups);
    alarm.is(AlarmKind::NoLeader) && !replicas.any(|replica| replica.is_lost || replica.is_stopped)
}

/// Appends the location of the alarm's entry in the manual. The reporting node does this, so that
/// the alarms of older members have it too.
fn with_manual_entry(remedy: &str, cause: &str) -> String {
    format!("{remedy} (see TROUBLESHOOTING.md#{cause})")
}

/// The severity rank of an unreachable member. A leaderless keyspace and a lost majority rank
/// higher, because they describe its consequences, and so does a forked ring, which causes it.
const UNREACHABLE_RANK: usize = 5;

fn severity_rank(cause: AlarmKind) -> usize {
    let index = AlarmKind::ALL.iter().position(|it| *it == cause);
    2 * index.unwrap_or(AlarmKind::ALL.len())
}

fn reported(cluster_report: &ClusterReport, node: &NodeName, trouble: &Alarm) -> NodeAlarm {
    // Convert to cluster time, because the node's own clock may be the problem.
    let own_ms = cluster_report
        .vitals(node)
        .map_or(cluster_report.wall_ms, |it| it.wall_ms);
    let age_ms = own_ms.saturating_sub(trouble.since_ms);
    NodeAlarm {
        node: node.clone(),
        cause: trouble.cause.as_str(),
        description: trouble.what.clone(),
        remedy: trouble.remedy.clone(),
        since_ms: Some(cluster_report.wall_ms.saturating_sub(age_ms)),
        consequence_of: None,
    }
}

/// Returns the alarm for a shard whose replicas have stopped. They cannot raise it themselves,
/// because a stopped replica does not know whether the others have a leader.
fn halted_shard(cluster_report: &ClusterReport) -> Option<NodeAlarm> {
    let shard = cluster_report.strong().find(|shard| shard.is_halted())?;
    Some(NodeAlarm {
        node: (*shard.stopped.first()?).clone(),
        cause: AlarmKind::NoLeader.as_str(),
        description: format!("keyspace {} has no leader", shard.label),
        remedy: "recover its stopped replicas; see their alarms for instructions".to_owned(),
        since_ms: None,
        consequence_of: None,
    })
}

/// Returns the alarm for a voter that its leader finds stalled. It may not know that itself.
fn stalled_voter(cluster_report: &ClusterReport) -> Option<NodeAlarm> {
    let mut reports = cluster_report.reports.values().flat_map(|it| &it.groups);
    let (group, node) = reports.find_map(|report| {
        let led = report.led.as_ref()?;
        let has_no_snapshot = |node: &&NodeName| led.snapshots.iter().all(|it| it.to != **node);
        Some((
            report.group.number,
            led.lagging.iter().find(has_no_snapshot)?,
        ))
    })?;
    let label = cluster_report.strong().find(|it| it.group == group)?.label;
    Some(NodeAlarm {
        node: node.clone(),
        cause: AlarmKind::ReplicaStalled.as_str(),
        description: format!("the replica of keyspace {label} is behind and makes no progress"),
        remedy: "check its disk, its log and its link to the leader".to_owned(),
        since_ms: None,
        consequence_of: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixture::*;
    use super::*;

    #[test]
    fn alarms_are_ordered_by_severity() {
        let cluster_report =
            with_report(healthy_report(cluster(4), &["node4"]), "node1", |report| {
                let vitals = report.vitals.get_or_insert_default();
                vitals.missing_ms.insert("node4".into(), 20_000);
            });
        let cluster_report = with_alarm(cluster_report, "node2", AlarmKind::DiskSlow);
        let mut cluster_report = with_alarm(cluster_report, "node3", AlarmKind::DiskFull);
        cluster_report.wall_ms = 60_000;
        let shown = json(&alarms(&cluster_report));
        assert_eq!(
            shown,
            json!([
                {"node": "node4", "cause": "unreachable", "what": "unreachable", "since_ms": 40_000,
                 "remedy": "start it or fix its network; if lost forever, replace it or run: rkv cluster remove node4 (see TROUBLESHOOTING.md#unreachable)"},
                {"node": "node3", "cause": "disk_full", "what": "it has disk_full", "since_ms": 10_000,
                 "remedy": "fix it (see TROUBLESHOOTING.md#disk_full)"},
                {"node": "node2", "cause": "disk_slow", "what": "it has disk_slow", "since_ms": 10_000,
                 "remedy": "fix it (see TROUBLESHOOTING.md#disk_slow)"},
            ])
        );
    }

    #[test]
    fn certificate_alarm_is_a_warning_until_the_certificate_expires() {
        // An earlier version reports no expiry time.
        for (expiry_s, expected) in [(Some(61), (0, 1)), (Some(59), (1, 0)), (None, (1, 0))] {
            let report = with_report(healthy_report(cluster(3), &[]), "node2", |report| {
                let vitals = report.vitals.get_or_insert_default();
                (vitals.wall_ms, vitals.certificate_expiry_s) = (60_000, expiry_s);
            });
            let report = with_alarm(report, "node2", AlarmKind::Certificate);
            let counts = (alarms(&report).len(), warnings(&report).count());
            assert_eq!(counts, expected, "{expiry_s:?}");
        }
    }

    #[test]
    fn missing_leader_follows_from_a_failing_disk() {
        let report = with_alarm(
            healthy_report(bootstrapped(), &[]),
            "node1",
            AlarmKind::NoLeader,
        );
        let shown = json(&alarms(&with_alarm(
            report,
            "node1",
            AlarmKind::DiskFailing,
        )));
        assert_eq!(shown[0]["consequence_of"], "disk_failing");
        assert!(shown[1]["consequence_of"].is_null());
    }

    #[test]
    fn uncommitted_joiner_raises_no_alarm() {
        let cluster_report = healthy_report(joining(bootstrapped(), &[2]), &["node2"]);
        assert_eq!(alarms(&cluster_report), []);
    }

    #[test]
    fn alarm_times_are_corrected_for_clock_skew() {
        let off = with_report(healthy_report(cluster(3), &[]), "node3", |report| {
            report.vitals.get_or_insert_default().wall_ms = 14_000;
        });
        let mut off = with_alarm(off, "node3", AlarmKind::ClockOff);
        off.wall_ms = 60_000;
        let alarm = alarms(&off);
        assert_eq!(alarm.first().and_then(|alarm| alarm.since_ms), Some(56_000));
    }
}
