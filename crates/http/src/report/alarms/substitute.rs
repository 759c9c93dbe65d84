//! Explains that a member is missing because its data directory or its host was replaced.

use std::collections::BTreeSet;

use rkv_ring::claimant::is_majority;
use rkv_ring::{Change, NodeName};

use super::ClusterReport;

/// Returns a description and a remedy if a node outside the cluster runs in place of `node`. There
/// is no remedy while the cluster lacks the majority to commit one.
pub(super) fn describe(
    cluster_report: &ClusterReport,
    node: &NodeName,
) -> Option<(String, Option<String>)> {
    let (ring, me) = (cluster_report.ring(), cluster_report.view.me());
    let is_rejoin =
        |change: &Change| matches!(change, Change::Rejoin { node: name, .. } if name == node);
    let contact = &ring.members.get(me)?.addresses.peer;
    let (description, remedy) = if ring.staged.iter().any(is_rejoin) {
        (
            "has restarted with another data directory, and has staged its rejoin".to_owned(),
            "to rebuild its replicas: rkv cluster commit".to_owned(),
        )
    } else {
        match cluster_report.substitutes.get(node)? {
            substitute if substitute == node => (
                "has restarted with an empty or different data directory".to_owned(),
                format!(
                    "restart it with its own directory; if that is lost, run `rkv cluster join \
                     {contact}` on {node}, then `rkv cluster commit` on {me}"
                ),
            ),
            substitute => {
                let join = match ring.members.contains_key(substitute) {
                    true => String::new(),
                    false => format!("`rkv cluster join {contact}` on {substitute}, then "),
                };
                (
                    format!("{substitute}, which is not a member, runs at its address"),
                    format!(
                        "if {node} is lost forever, run {join}`rkv cluster replace {node} \
                         {substitute} --force` and `rkv cluster commit` on {me}; otherwise give \
                         each node its own advertise.peer"
                    ),
                )
            }
        }
    };
    let present = BTreeSet::from_iter(cluster_report.reports.keys().cloned());
    Some((description, is_majority(ring, &present).then_some(remedy)))
}

#[cfg(test)]
mod tests {
    use super::super::{NodeAlarm, alarms};
    use crate::report::fixture::*;

    /// Returns the alarm for node3, at whose address `substitute` runs.
    fn alarm(substitute: &str, down: &[&str]) -> NodeAlarm {
        let mut report = healthy_report(cluster(3), down);
        report.substitutes = [("node3".into(), substitute.into())].into();
        let mut alarms = alarms(&report).into_iter();
        alarms.find(|it| it.node.as_str() == "node3").unwrap()
    }

    #[test]
    fn member_with_a_new_directory_is_to_rejoin() {
        let alarm = alarm("node3", &["node3"]);
        assert!(alarm.description.contains("data directory"), "{alarm:?}");
        assert!(alarm.remedy.contains("rkv cluster join "), "{alarm:?}");
    }

    #[test]
    fn member_on_a_new_host_is_to_be_replaced() {
        let remedy = alarm("new", &["node3"]).remedy;
        assert!(remedy.contains("replace node3 new --force"), "{remedy}");
    }

    #[test]
    fn no_join_is_advised_without_a_majority() {
        let remedy = alarm("node3", &["node2", "node3"]).remedy;
        assert!(remedy.contains("rkv cluster recover"), "{remedy}");
    }
}
