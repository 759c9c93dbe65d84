//! Adds up the hot keys of quorum keyspaces, which each member estimates for its own clients.

use std::collections::BTreeMap;

use rkv_ring::keyspace::{DEFAULT_KEYSPACE, DEFAULT_NAME};
use serde::Serialize;

use super::ClusterReport;

/// Maximum number of keys to report.
const MAX_KEYS: usize = 10;

/// A key of a quorum keyspace and its rate over all members.
#[derive(Debug, Serialize)]
pub(crate) struct QuorumHotKey {
    keyspace: String,
    key: String,
    commands_per_s: u64,
}

/// Returns the hottest keys in descending order.
pub(crate) fn hottest(cluster_report: &ClusterReport) -> Vec<QuorumHotKey> {
    let mut rates: BTreeMap<_, u64> = BTreeMap::new();
    for (keyspace, hot) in cluster_report.reports.values().flat_map(|it| &it.hot_keys) {
        *rates.entry((keyspace, &hot.key)).or_default() += hot.commands_per_s;
    }
    let keyspaces = &cluster_report.ring().keyspaces;
    let named = rates
        .into_iter()
        .filter_map(|((number, key), commands_per_s)| {
            let keyspace = match *number {
                DEFAULT_KEYSPACE => DEFAULT_NAME.to_owned(),
                _ => keyspaces
                    .0
                    .get(number)
                    .filter(|it| !it.dropped)?
                    .name
                    .clone(),
            };
            Some(QuorumHotKey {
                keyspace,
                key: key.clone(),
                commands_per_s,
            })
        });
    let mut all = Vec::from_iter(named);
    all.sort_by_key(|it| std::cmp::Reverse(it.commands_per_s));
    all.truncate(MAX_KEYS);
    all
}

#[cfg(test)]
mod tests {
    use rkv_messages::groups::HotKey;
    use serde_json::json;

    use super::super::fixture::*;
    use super::*;

    #[test]
    fn rates_are_summed_over_members_and_unknown_keyspaces_are_omitted() {
        let mut report = healthy_report(cluster(3), &[]);
        for (node, keyspace, key, commands_per_s) in [
            ("node1", 0, "a", 50),
            ("node1", 0, "b", 40),
            ("node2", 0, "b", 30),
            ("node3", 999, "b", 900),
        ] {
            let key = key.to_owned();
            let hot = (
                keyspace,
                HotKey {
                    key,
                    commands_per_s,
                },
            );
            report = with_report(report, node, |report| report.hot_keys.push(hot));
        }
        let expected = json!([
            {"keyspace": "default", "key": "b", "commands_per_s": 70},
            {"keyspace": "default", "key": "a", "commands_per_s": 50},
        ]);
        assert_eq!(json(&hottest(&report)), expected);
    }
}
