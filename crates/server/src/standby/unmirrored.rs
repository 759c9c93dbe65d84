//! The settings and the data that a standby does not receive from its primary.

use rkv_changes::Error;
use rkv_kv::NodeCore;
use rkv_kv::listing::key_count::KeyCounts;
use rkv_kv::replica::KV;
use rkv_ring::keyspace::Rule;
use tokio::sync::oneshot;

use super::site::REPORT_TIMEOUT_MS;
use super::{databases, definitions};
use crate::settings::drift::Values;

/// The settings that decide where clients find a key, and whether they can read it.
const SHARED_KEYS: [&str; 6] = [
    "redis.mode",
    databases::KEY,
    "limits.key_bytes",
    "limits.value_bytes",
    "limits.request_bytes",
    "sentinel.names",
];

/// Returns this node's values of the settings that both sites must share.
pub(super) fn shared_settings(node_core: &NodeCore) -> Values {
    let mut values = node_core.host().status().settings_report();
    values.retain(|key, _| SHARED_KEYS.contains(&key.as_str()));
    let mapping = node_core.view().ring().databases;
    let databases = values.entry(databases::KEY.to_owned());
    databases.or_insert_with(|| databases::value_of(mapping));
    values
}

/// Describes the first setting that differs. Later ones may only follow from it.
pub(super) fn difference(local: &Values, other: &Values) -> Option<String> {
    SHARED_KEYS.into_iter().find_map(|key| {
        let (local, other) = local.get(key).zip(other.get(key)).filter(|(a, b)| a != b)?;
        Some(format!(
            "{key} is {local} in this cluster but {other} in the other: configure the same value \
             on all nodes of both"
        ))
    })
}

/// Lists the unmirrored keyspaces and the services that have data, or may have.
pub(super) async fn data(node_core: &NodeCore) -> Result<Vec<String>, Error> {
    let ring = node_core.view().ring().clone();
    list(
        node_core,
        |rule| !definitions::is_mirrored(&ring, rule),
        true,
    )
    .await
}

/// Lists the quorum keyspaces that have keys, or may have.
pub(super) async fn quorum_keys(node_core: &NodeCore) -> Result<Vec<String>, Error> {
    list(node_core, Rule::is_eventual, false).await
}

async fn list(
    node_core: &NodeCore,
    includes: impl Fn(Rule) -> bool,
    includes_services: bool,
) -> Result<Vec<String>, Error> {
    let stopped = |_| Error::Unavailable("the node is stopping".to_owned());
    // This waits for restarted replicas to count their keys. The reports show whether they have.
    let (sender, counted) = oneshot::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    node_core
        .key_counter()
        .count(node_core.catalog().default_keyspace(), done);
    drop(counted.await);
    let (sender, reports) = oneshot::channel();
    let done = Box::new(move |reports| drop(sender.send(reports)));
    node_core.queries().reports(REPORT_TIMEOUT_MS, done);
    let (reports, view) = (reports.await.map_err(stopped)?, node_core.view());
    let (counts, mut descriptions) = (KeyCounts::of(&view, &reports, 0), Vec::new());
    for (number, keyspace) in view.ring().keyspaces.visible() {
        let contents = match (keyspace.rule, counts.total(number).0) {
            (rule, _) if !includes(rule) => continue,
            (Rule::Machine, _) if keyspace.group.is_some() => "a state machine".to_owned(),
            (Rule::Strong | Rule::Machine, _) => continue,
            (_, 0) if counts.is_complete() => continue,
            (_, 0) => "keys: unknown".to_owned(),
            (_, keys) => format!("keys: {keys}"),
        };
        descriptions.push(format!("{} ({contents})", keyspace.name));
    }
    let mut replicas = reports.values().flat_map(|it| &it.copies);
    if includes_services && replicas.any(|it| it.copy.service != KV && it.live > 0) {
        descriptions.push("custom services".to_owned());
    }
    Ok(descriptions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_differing_setting_is_named_with_both_values() {
        let local = Values::from(SHARED_KEYS.map(|key| (key.to_owned(), "1".to_owned())));
        assert_eq!(difference(&local, &local), None);
        for key in SHARED_KEYS {
            let mut other = local.clone();
            other.insert(key.to_owned(), "2".to_owned());
            let text = difference(&local, &other).unwrap();
            assert!(
                text.starts_with(&format!("{key} is 1 in this cluster but 2")),
                "{text}"
            );
        }
    }
}
