//! Finds configuration values that differ from what the cluster has stored, or between members.
//!
//! The ring takes some values from a node's configuration only once, and others are safe only if
//! all members agree. Each node reports its values, and `rkv status` shows the differences.

use std::collections::BTreeMap;

use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_ring::{NodeName, Ring, Status};

use crate::settings::Settings;

/// Configuration values by key, as text.
pub type Values = BTreeMap<String, String>;

/// The value of a key that is not set.
const UNSET: &str = "unset";

/// The keys that should be equal on all members, each with the consequence of a difference.
const SHARED_KEYS: [(&str, &str); 11] = [
    (
        "default.n",
        "the n of a keyspace can depend on which node is the claimant",
    ),
    ("default.r", "reads may miss writes"),
    ("default.w", "reads may miss writes"),
    (
        "limits.key_bytes",
        "some nodes reject keys that others accept",
    ),
    (
        "limits.value_bytes",
        "some nodes reject values that others accept",
    ),
    (
        "redis.notify_keyspace_events",
        "the events depend on which node leads a shard",
    ),
    ("sentinel.names", "some nodes do not know the master's name"),
    (
        "clock.max_drift_ms",
        "the nodes disagree on which clocks are wrong",
    ),
    (
        "delete.grace_s",
        "a node that returns late may bring deleted keys back",
    ),
    ("backup.url", "continuous backup fails on some nodes"),
    ("backup.retention_s", "the shortest retention may apply"),
];

/// Returns the values of `settings` that this module compares. The front ends add their own.
pub fn values(settings: &Settings) -> Values {
    let defaults = &settings.defaults;
    let zone = settings.zone.as_deref().unwrap_or(UNSET);
    let or_unset = |value: Option<u8>| value.map_or(UNSET.to_owned(), |it| it.to_string());
    let values = [
        ("node.zone", zone.to_owned()),
        ("node.weight", settings.weight.to_string()),
        ("cluster.name", settings.cluster.clone()),
        ("ring.partitions", settings.partitions.get().to_string()),
        ("ring.replicas", settings.replicas.to_string()),
        ("ring.format", (1 + u8::from(settings.format_2)).to_string()),
        ("default.n", or_unset(defaults.n)),
        ("default.r", or_unset(defaults.r)),
        ("default.w", or_unset(defaults.w)),
        ("limits.key_bytes", settings.bounds.key_bytes.to_string()),
        (
            "limits.value_bytes",
            settings.bounds.value_bytes.to_string(),
        ),
        ("clock.max_drift_ms", settings.max_drift_ms.to_string()),
        (
            "delete.grace_s",
            settings.delete_grace.as_secs().to_string(),
        ),
    ];
    Values::from(values.map(|(key, value)| (key.to_owned(), value)))
}

/// Returns a warning for each value of `node` that is not in effect because `ring` has another.
pub fn ignored_values(ring: &Ring, node: &NodeName, values: &Values) -> Vec<String> {
    let Some(member) = ring.members.get(node) else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let mut compare = |key: &str, stored: String, command: &dyn Fn(&str) -> Option<String>| {
        let Some(value) = values.get(key).filter(|value| **value != stored) else {
            return;
        };
        let remedy = match command(value) {
            Some(command) => {
                format!("correct the configuration, or if {value} is intended, run {command}")
            }
            None if key == "ring.partitions" => format!("it was resized, so configure {stored}"),
            None => "it cannot be changed on an existing cluster; correct the configuration".into(),
        };
        warnings.push(format!(
            "{key} is {value}, but the cluster uses {stored}: {remedy}"
        ));
    };
    let staged = |change: String| Some(format!("`rkv cluster {change}` and `rkv cluster commit`"));
    if !matches!(member.status, Status::Leaving | Status::Exiting) {
        let zone = member.zone.as_deref().unwrap_or(UNSET);
        compare("node.zone", zone.to_owned(), &|zone| match zone {
            UNSET => staged(format!("zone {node} --none")),
            zone => staged(format!("zone {node} {zone}")),
        });
        compare("node.weight", member.weight.to_string(), &|weight| {
            staged(format!("weight {node} {weight}"))
        });
    }
    compare("cluster.name", ring.cluster_name.clone(), &|_| None);
    let partitions = ring.shrinks_to.unwrap_or(ring.partitions);
    // After a resize, the configuration is what is outdated.
    let is_resized = ring.resized || ring.shrinks_to.is_some();
    compare("ring.partitions", partitions.get().to_string(), &|count| {
        staged(format!("resize {count}")).filter(|_| !is_resized)
    });
    compare("ring.replicas", ring.replicas.to_string(), &|_| None);
    for (property, stored) in stored_quorums(ring) {
        let key = format!("default.{property}");
        if values.get(&key).is_some_and(|value| value != UNSET) {
            compare(&key, stored.to_string(), &|value| {
                Some(format!("`rkv keyspace set default {property}={value}`"))
            });
        }
    }
    // The status of a cluster in format 1 already shows the pending upgrade.
    if ring.format_2 && values.get("ring.format").is_some_and(|value| value == "1") {
        let warning = "ring.format is 1, but the cluster uses 2: the key applies only to a new \
                       cluster, so remove it before the next restart";
        warnings.push(warning.to_owned());
    }
    warnings
}

/// Returns the values of the keyspace `default` that override the keys `default.*`.
fn stored_quorums(ring: &Ring) -> impl Iterator<Item = (&'static str, u8)> {
    let keyspace = ring.keyspaces.named(DEFAULT_NAME);
    let stored = keyspace.map(|(_, it)| it.properties).unwrap_or_default();
    let n = (stored.n).or(ring.ignores_default_n().then_some(ring.replicas));
    let all = [("n", n), ("r", stored.r), ("w", stored.w)];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
}

/// Returns a warning for each key that should be equal on all `members` and is not.
pub fn disagreements(ring: &Ring, members: &[(&NodeName, &Values)]) -> Vec<String> {
    // `default.n` is never overridden for all purposes: it applies to new keyspaces.
    let is_overridden = |key: &str| {
        stored_quorums(ring)
            .any(|(name, _)| name != "n" && key.strip_prefix("default.") == Some(name))
    };
    let keys = SHARED_KEYS.iter().filter(|(key, _)| !is_overridden(key));
    keys.filter_map(|(key, consequence)| {
        let mut nodes_by_value = BTreeMap::<&str, Vec<&str>>::new();
        for (node, values) in members {
            if let Some(value) = values.get(*key) {
                nodes_by_value.entry(value).or_default().push(node.as_str());
            }
        }
        let values = nodes_by_value.iter();
        let values = values.map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
        (nodes_by_value.len() > 1).then(|| {
            let values = Vec::from_iter(values).join(" but ");
            format!("{key} is {values}: {consequence}; set the same value everywhere")
        })
    })
    .collect()
}
