//! The alarms for members that did not report, and the alarms of others that follow from them.

use std::collections::BTreeSet;

use rkv_messages::alarm::AlarmKind;
use rkv_ring::{NodeName, Status, remedy};
use rkv_storage::stall_factor;

use super::{ClusterReport, NodeAlarm, lacks_voters, substitute};

/// The `cause` of these alarms.
pub(super) const CAUSE: &str = "unreachable";

/// The remedy for a member that is running, but whose secrets or TLS settings do not match.
pub(super) const REJECTION_REMEDY: &str = "remove no node: undo the last change of cluster.secret, \
    cluster.secondary_secret or the TLS settings, and reload or restart the nodes that you change";

/// Time within which every member notices a failure. Until then, a report that does not list a
/// node as missing is no evidence that the node is alive.
const DETECTION_MS: u64 = 10_000;

/// Returns the alarm for a member that did not report. `None` if this node reports its broken link
/// to that member itself.
pub(super) fn alarm(cluster_report: &ClusterReport, node: &NodeName) -> Option<NodeAlarm> {
    let me = cluster_report.view.me();
    let missing_ms = missing_ms(cluster_report, node);
    let is_up = cluster_report.view.is_up(node);
    let witnesses = witnesses(cluster_report, node);
    let has_cut_link =
        is_up && missing_ms.is_some() && has_alarm(cluster_report, me, AlarmKind::CutLinks);
    let rejection = cluster_report.rejections.get(node);
    if has_cut_link && !witnesses.is_empty() && rejection.is_none() {
        return None;
    }
    let is_evident = missing_ms.is_some_and(|ms| ms >= stall_factor::scale_ms(DETECTION_MS));
    let member = cluster_report.ring().members.get(node);
    let (description, remedy) = if let Some(error) = rejection {
        (
            format!("running, but the connection with {me} is rejected: {error}"),
            REJECTION_REMEDY.to_owned(),
        )
    } else if let Some((description, remedy)) = substitute::describe(cluster_report, node) {
        let remedy = remedy.unwrap_or_else(|| common_remedy(cluster_report));
        (description, remedy)
    } else if is_evident && !witnesses.is_empty() {
        let witnesses = witnesses.join(", ");
        (
            format!("unreachable from {me}, but reachable from {witnesses}"),
            format!("check the network between {me} and {node}"),
        )
    } else if member.is_some_and(|member| member.status == Status::Down) {
        (
            "unreachable, and marked as down".to_owned(),
            common_remedy(cluster_report),
        )
    } else if is_up && missing_ms.is_none() {
        (
            "not responding".to_owned(),
            "it may have just failed, hang or be overloaded: check its process and log".to_owned(),
        )
    } else {
        ("unreachable".to_owned(), common_remedy(cluster_report))
    };
    Some(NodeAlarm {
        node: node.clone(),
        cause: CAUSE,
        description,
        remedy,
        since_ms: unreachable_since(cluster_report, node),
        consequence_of: None,
    })
}

/// Returns the other members whose reports do not list `node` as missing.
fn witnesses<'a>(cluster_report: &'a ClusterReport, node: &NodeName) -> Vec<&'a str> {
    let me = cluster_report.view.me();
    let others = cluster_report.joined_members().filter(|other| *other != me);
    // Older versions do not report which peers they cannot reach, so ignore them.
    let others = others.filter(|other| cluster_report.vitals(other).is_some());
    let witnesses = others.filter(|other| cluster_report.reaches(other, node));
    witnesses.map(NodeName::as_str).collect()
}

/// Returns the one remedy for all members that did not report.
fn common_remedy(cluster_report: &ClusterReport) -> String {
    let (ring, me) = (cluster_report.ring(), cluster_report.view.me());
    let is_running = |node: &NodeName| {
        cluster_report.reports.contains_key(node) || cluster_report.rejections.contains_key(node)
    };
    let members = cluster_report.joined_members().cloned();
    let (present, absent): (BTreeSet<NodeName>, BTreeSet<NodeName>) = members.partition(is_running);
    let command = remedy::give_up(ring, &absent);
    let (first_aid, replacement) = match absent.len() {
        1 => ("start it or fix its network", "replace it"),
        _ => ("start them or fix their network", "replace them"),
    };
    if remedy::has_majority_without(ring, &absent) {
        return format!("{first_aid}; if lost forever, {replacement} or run: {command}");
    }
    let doubt = match present.len() == 1 && absent.len() > 1 {
        true => format!("{me} reaches none, so ask another member too; "),
        false => String::new(),
    };
    format!("{first_aid}; {doubt}only if lost forever or waiting to rejoin: {command}")
}

/// Returns whether the members that did not report explain `alarm`, which another member raised.
pub(super) fn explain(cluster_report: &ClusterReport, alarm: &NodeAlarm) -> bool {
    let reports = &cluster_report.reports;
    let vitals = cluster_report.vitals(&alarm.node);
    let mut missing = vitals.iter().flat_map(|vitals| vitals.missing_ms.keys());
    if missing.any(|node| reports.contains_key(node)) {
        // That member has network problems of its own.
        return false;
    }
    alarm.is(AlarmKind::NoMajority) || lacks_voters(cluster_report, alarm)
}

/// Returns whether `alarm` of another member reports only a lack of contact with members that did
/// not report, of which some reject connections. Its own remedy would then mislead.
pub(super) fn is_due_to_rejection(cluster_report: &ClusterReport, alarm: &NodeAlarm) -> bool {
    let rejections = &cluster_report.rejections;
    let vitals = cluster_report.vitals(&alarm.node);
    let mut missing = vitals.iter().flat_map(|vitals| vitals.missing_ms.keys());
    let is_explained = match alarm.is(AlarmKind::CutLinks) {
        true => missing.all(|node| rejections.contains_key(node)),
        false => explain(cluster_report, alarm),
    };
    is_explained && !rejections.is_empty()
}

fn has_alarm(cluster_report: &ClusterReport, node: &NodeName, cause: AlarmKind) -> bool {
    cluster_report.alarms_of(node).any(|it| it.cause == cause)
}

/// Returns for how long this node has been unable to reach `node`.
fn missing_ms(cluster_report: &ClusterReport, node: &NodeName) -> Option<u64> {
    let vitals = cluster_report.vitals(cluster_report.view.me())?;
    vitals.missing_ms.get(node).copied()
}

/// Returns the Unix time in milliseconds since which this node cannot reach `node`.
pub(crate) fn unreachable_since(cluster_report: &ClusterReport, node: &NodeName) -> Option<u64> {
    Some(
        cluster_report
            .wall_ms
            .saturating_sub(missing_ms(cluster_report, node)?),
    )
}

#[cfg(test)]
mod tests {
    use super::super::alarms;
    use super::*;
    use crate::report::fixture::*;

    /// Records that `node` has been unable to reach `peers` for `ms`.
    fn misses(report: ClusterReport, node: &str, peers: &[&str], ms: u64) -> ClusterReport {
        with_report(report, node, |report| {
            let missing = peers.iter().map(|peer| (NodeName::from(*peer), ms));
            report
                .vitals
                .get_or_insert_default()
                .missing_ms
                .extend(missing);
        })
    }

    #[test]
    fn dead_node_is_not_called_reachable_before_the_others_could_notice() {
        let description = |ms| {
            let report = misses(healthy_report(cluster(3), &["node3"]), "node2", &[], 0);
            let report = misses(report, "node1", &["node3"], ms);
            alarms(&report).remove(0).description
        };
        assert_eq!(description(100), "unreachable");
        assert_eq!(
            description(600_000),
            "unreachable from node1, but reachable from node2"
        );
    }

    #[test]
    fn node_that_hangs_is_not_called_reachable() {
        let mut report = misses(healthy_report(cluster(3), &[]), "node2", &[], 0);
        report.reports.remove(&NodeName::from("node3"));
        assert_eq!(alarms(&report)[0].to_string(), "node3: not responding");
    }

    #[test]
    fn unreachable_members_share_the_remedy_that_would_work() {
        let remedies = |count, down: &[&str]| {
            let alarms = alarms(&healthy_report(cluster(count), down));
            let remedies = BTreeSet::from_iter(alarms.into_iter().map(|alarm| alarm.remedy));
            assert_eq!(remedies.len(), 1, "{remedies:?}");
            String::from_iter(remedies)
        };
        let isolated = remedies(3, &["node2", "node3"]);
        assert!(isolated.contains("node1 reaches none"), "{isolated}");
        assert!(isolated.contains("recover --without node2 node3 "));
        assert!(remedies(5, &["node2", "node3"]).contains("rkv cluster remove NODE"));
        assert!(remedies(3, &["node3"]).contains("rkv cluster remove node3"));
    }

    #[test]
    fn member_that_is_marked_down_cannot_be_removed_without_a_majority() {
        let ring = rkv_ring::plan::mark_down(&cluster(4), &"node4".into(), false).unwrap();
        for alarm in alarms(&healthy_report(ring, &["node2", "node3", "node4"])) {
            assert!(
                alarm.remedy.contains("--without node2 node3 node4"),
                "{alarm:?}"
            );
        }
    }

    #[test]
    fn running_member_with_another_secret_is_not_to_be_given_up() {
        let mut report = healthy_report(cluster(3), &["node2", "node3"]);
        report.rejections = [("node2".into(), "wrong secret".to_owned())].into();
        let alarms = alarms(&report);
        assert!(
            alarms[0].description.ends_with("wrong secret"),
            "{alarms:?}"
        );
        assert!(alarms[0].remedy.contains("cluster.secret"), "{alarms:?}");
        assert!(alarms[1].remedy.contains("remove node3"), "{alarms:?}");
    }

    #[test]
    fn alarms_that_follow_from_rejections_have_their_remedy() {
        let both = ["node2", "node3"];
        for cause in [
            AlarmKind::NoMajority,
            AlarmKind::NoLeader,
            AlarmKind::CutLinks,
        ] {
            let report = misses(healthy_report(cluster(3), &both), "node1", &both, 0);
            let mut report = with_alarm(report, "node1", cause);
            report.rejections = both.map(|node| (node.into(), String::new())).into();
            let alarms = alarms(&report);
            assert_eq!(alarms.len(), 3);
            for alarm in alarms {
                assert!(alarm.remedy.starts_with(REJECTION_REMEDY), "{alarm:?}");
            }
        }
    }

    #[test]
    fn lost_majority_and_leader_follow_from_unreachable_members() {
        let consequence = |down: &[&str], missing: &[&str], cause| {
            let report = misses(healthy_report(cluster(3), down), "node1", missing, 0);
            let alarms = alarms(&with_alarm(report, "node1", cause));
            let alarm = alarms.iter().find(|alarm| alarm.is(cause));
            alarm.unwrap().consequence_of
        };
        let both = ["node2", "node3"];
        for cause in [AlarmKind::NoMajority, AlarmKind::NoLeader] {
            assert_eq!(consequence(&both, &both, cause), Some(CAUSE));
            assert_eq!(consequence(&["node3"], &both, cause), None);
            assert_eq!(consequence(&[], &[], cause), None);
        }
        assert_eq!(consequence(&both, &both, AlarmKind::DiskFull), None);
    }
}
