//! Reports the configuration in force on each member, and the outcome of its last reload.
//!
//! **Invariant:** a response contains neither a secret nor its digest. Only members exchange the
//! digests, to find the secrets that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::configuration::status::{
    ConfigStatus, Difference, MemberConfig, NodeConfig, ReportState, ValueOnNodes,
};
use rkv_config::Config;
use rkv_ring::{NodeName, Ring};
use rkv_server::settings::drift::ignored_values;
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::telemetry::peer_configurations;

/// The prefixes of the keys that describe a node or its host.
const PER_NODE_KEYS: [&str; 5] = [
    "node.",
    "listen.",
    "advertise.",
    "tls.cert_file",
    "tls.key_file",
];

/// What a node's reloads have left undone.
#[derive(Debug, Clone, Default)]
pub struct ReloadOutcome {
    /// The changed keys that the last successful reload could not apply.
    pub needs_restart: Vec<String>,
    /// A warning for each changed key with which the node would not start again.
    pub warnings: Vec<String>,
    /// Why the last reload failed, if it did.
    pub failure: Option<String>,
}

/// The configuration of this node.
#[derive(Clone)]
pub(crate) struct InForce {
    config: Config,
    outcome: ReloadOutcome,
}

/// What a member sends to its peers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConfigurationReport {
    config: NodeConfig,
    secret_digests: BTreeMap<String, String>,
}

impl Http {
    /// Replaces the configuration that this node reports, and the warnings about its reloads.
    #[doc(hidden)]
    pub fn set_configuration(&self, config: Config, outcome: ReloadOutcome) {
        let status = self.node_core.host().status();
        status.set_warnings("reload", outcome.status_warnings());
        *self.configuration.lock() = Some(InForce { config, outcome });
    }
}

impl ReloadOutcome {
    fn status_warnings(&self) -> Vec<String> {
        let failure = self.failure.iter().map(|reason| {
            format!(
                "the last reload failed, so the earlier configuration stays in force until \
                 `rkv config reload` succeeds: {reason}"
            )
        });
        let pending = (!self.needs_restart.is_empty()).then(|| {
            let keys = self.needs_restart.join(", ");
            format!("these changed keys take effect only after a restart: {keys}")
        });
        let warnings = self.warnings.iter().cloned();
        failure.chain(pending).chain(warnings).collect()
    }
}

/// Returns this node's report, or `None` while it starts.
pub(crate) fn local_report(http: &Http) -> Option<ConfigurationReport> {
    let InForce {
        mut config,
        outcome,
    } = http.configuration.lock().clone()?;
    let view = http.node_core.view();
    let settings = http.node_core.host().status().settings_report();
    let mut warnings = ignored_values(view.ring(), view.me(), &settings);
    warnings.extend(outcome.warnings);
    warnings.extend(config.security_warnings());
    adopt_stored_values(&mut config, view.ring(), view.me());
    let values = config.masked_values().into_iter();
    let digests = config.secret_digests().into_iter();
    let redis = http.redis_handle().data();
    Some(ConfigurationReport {
        config: NodeConfig {
            values: values.map(|(key, value)| (key.to_owned(), value)).collect(),
            needs_restart: outcome.needs_restart,
            reload_error: outcome.failure,
            overridden_users: redis.map_or(Vec::new(), |redis| redis.overridden_users()),
            warnings,
        },
        secret_digests: digests.map(|(key, it)| (key.to_owned(), it)).collect(),
    })
}

/// Replaces the values that `ring` overrides.
fn adopt_stored_values(config: &mut Config, ring: &Ring, node: &NodeName) {
    config.cluster.name = ring.cluster_name.clone();
    config.ring.partitions = ring.partitions.get();
    config.ring.replicas = ring.replicas;
    config.ring.format = 1 + u8::from(ring.format_2);
    let databases = &mut config.redis.databases;
    databases.get_or_insert_with(|| ring.databases.keyspaces().to_vec());
    if let Some(member) = ring.members.get(node) {
        config.node.zone = member.zone.clone();
        config.node.weight = member.weight;
    }
}

/// Returns the keys that have several values. A key that a member's release lacks has none there.
fn differences(reports: &BTreeMap<NodeName, ConfigurationReport>) -> Vec<Difference> {
    let keys = reports.values().flat_map(|it| it.config.values.keys());
    let difference = |key: &String| {
        let mut groups = BTreeMap::<_, ValueOnNodes>::new();
        for (node, report) in reports {
            let Some(value) = report.config.values.get(key) else {
                continue;
            };
            let group = groups.entry((value.to_string(), report.secret_digests.get(key)));
            let group = group.or_insert_with(|| ValueOnNodes {
                value: value.clone(),
                nodes: Vec::new(),
            });
            group.nodes.push(node.to_string());
        }
        // The order must not depend on the digests.
        let mut values = Vec::from_iter(groups.into_values());
        values.sort_by(|one, other| one.nodes.cmp(&other.nodes));
        (values.len() > 1).then(|| Difference {
            key: key.clone(),
            is_per_node: PER_NODE_KEYS.iter().any(|prefix| key.starts_with(prefix)),
            values,
        })
    };
    let keys = BTreeSet::from_iter(keys);
    keys.into_iter().filter_map(difference).collect()
}

/// Returns why a member has not reported.
fn absence(http: &Http, node: &NodeName) -> ReportState {
    let view = http.node_core.view();
    let peers = http.parts.telemetry.as_ref();
    let member = view.ring().members.get(node);
    if view.known(node) != Some(true) {
        ReportState::Unreachable
    } else if !peers.is_some_and(|peers| peers.reports_configuration(node)) {
        ReportState::TooOld
    } else if member.is_some_and(|member| member.addresses.http.is_empty()) {
        ReportState::NoHttp
    } else {
        ReportState::Unreachable
    }
}

/// `GET /v1/config`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<ConfigStatus>, ApiError> {
    let mut reports = peer_configurations(&http).await?;
    let starting = || ApiError::busy("starting", "the node is still starting");
    let view = http.node_core.view();
    reports.insert(view.me().clone(), local_report(&http).ok_or_else(starting)?);
    let differences = differences(&reports);
    // A node that joins is still a cluster of its own, and does not answer.
    let members = view.ring().members.iter();
    let members = members.filter(|(_, member)| member.status != rkv_ring::Status::Joining);
    let names = BTreeSet::from_iter(members.map(|(node, _)| node).chain(reports.keys()));
    let member_config = |node: &NodeName| {
        let config = reports.get(node).map(|report| report.config.clone());
        MemberConfig {
            node: node.to_string(),
            state: match config {
                Some(_) => ReportState::Reported,
                None => absence(&http, node),
            },
            config,
        }
    };
    Ok(Json(ConfigStatus {
        node: view.me().to_string(),
        nodes: names.into_iter().map(member_config).collect(),
        differences,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_are_grouped_by_value_and_by_hidden_secret() {
        let report = |name: &str, values, digest: &str| {
            let mut report = ConfigurationReport::default();
            report.config.values = serde_json::from_value(values).unwrap();
            report.config.values.extend([
                ("node.name".to_owned(), json!(name)),
                ("http.token".to_owned(), json!("***")),
            ]);
            report.secret_digests = [("http.token".to_owned(), digest.to_owned())].into();
            (NodeName::from(name), report)
        };
        let found = differences(&BTreeMap::from([
            report("a", json!({"log.level": "info", "new.key": 1}), "22"),
            report("b", json!({"log.level": "info"}), "11"),
            report("c", json!({"log.level": "info"}), "22"),
        ]));
        let keys = found.iter().map(|it| (&*it.key, it.is_per_node));
        assert!(keys.eq([("http.token", false), ("node.name", true)]));
        assert_eq!(
            json!(found[0].values),
            json!([{"value": "***", "nodes": ["a", "c"]}, {"value": "***", "nodes": ["b"]}])
        );
    }
}
