//! Warns when members map Redis databases differently, so that a client's data would depend on the
//! node that it connects to.

use std::collections::BTreeMap;

use rkv_messages::redis::RedisReport;
use rkv_ring::NodeName;

use super::ClusterReport;

/// Returns a warning if the reachable members with a Redis listener disagree on `redis.mode`, or
/// else on `redis.databases`.
pub(crate) fn disagreement(cluster: &ClusterReport) -> Option<String> {
    let members = &cluster.view.ring().members;
    let has_listener = |node: &NodeName| {
        let member = members.get(node);
        member.is_some_and(|it| !it.addresses.redis.is_empty())
    };
    let compare = |key: &str, value: fn(Option<&RedisReport>) -> Option<String>| {
        let mut nodes_by_value = BTreeMap::<String, Vec<&str>>::new();
        for (node, report) in cluster.reports.iter().filter(|(it, _)| has_listener(it)) {
            if let Some(value) = value(report.redis.as_ref()) {
                nodes_by_value.entry(value).or_default().push(node.as_str());
            }
        }
        let values = nodes_by_value.iter();
        let values = values.map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
        (nodes_by_value.len() > 1).then(|| {
            format!(
                "{key} is {}: Redis clients may see different data on different nodes; set the \
                 same value everywhere",
                Vec::from_iter(values).join(" but ")
            )
        })
    };
    // A version that reports no settings has only cluster mode.
    let modes = compare("redis.mode", |redis| {
        Some(redis.map_or("cluster", |it| &it.mode).to_owned())
    });
    modes.or_else(|| compare("redis.databases", |redis| Some(redis?.databases.join(","))))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{cluster, healthy_report};
    use super::*;

    fn warning(settings: [Option<(&str, &str)>; 3]) -> Option<String> {
        let mut ring = cluster(3);
        for member in ring.members.values_mut() {
            member.addresses.redis = "127.0.0.1:6379".to_owned();
        }
        let mut cluster = healthy_report(ring, &[]);
        for (report, settings) in cluster.reports.values_mut().zip(settings) {
            report.redis = settings.map(|(mode, database)| RedisReport {
                mode: mode.to_owned(),
                databases: vec![database.to_owned()],
            });
        }
        let warning = disagreement(&cluster)?;
        Some(warning.split(':').next()?.to_owned())
    }

    #[test]
    fn members_with_different_modes_or_databases_are_named() {
        let (standalone, cluster) = (Some(("standalone", "redis-0")), Some(("cluster", "a")));
        assert_eq!(warning([standalone; 3]), None);
        assert_eq!(warning([cluster, None, cluster]), None);
        assert_eq!(
            warning([standalone, None, standalone]).unwrap(),
            "redis.mode is cluster on node2 but standalone on node1, node3"
        );
        assert_eq!(
            warning([cluster, cluster, Some(("cluster", "b"))]).unwrap(),
            "redis.databases is a on node1, node2 but b on node3"
        );
    }
}
