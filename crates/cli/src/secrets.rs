//! `rkv config secrets`: shows who uses each secret.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use rkv_api::secrets::{ClusterSecrets, SecretUse};

use crate::failure::Failure;
use crate::output::printable;
use crate::output::table::wrapped;
use crate::output::time_format::span;
use crate::{Global, Outcome};

const TIMEOUT: Duration = Duration::from_secs(10);

/// One secret on all nodes that have it under the same name.
#[derive(Default)]
struct Summary<'a> {
    nodes: Vec<&'a str>,
    /// By the description of the holder.
    holders: BTreeMap<String, Activity>,
    has_more_holders: bool,
}

struct Activity {
    connections: usize,
    last_login_ago_ms: u64,
}

impl<'a> Summary<'a> {
    fn add(&mut self, node: &'a str, secret: &SecretUse) {
        self.nodes.push(node);
        self.has_more_holders |= secret.omitted > 0;
        for holder in &secret.holders {
            let mut description = format!("{} on {}", holder.address, holder.listener);
            if !holder.name.is_empty() {
                let _ = write!(description, " ({})", printable(holder.name.as_bytes()));
            }
            let activity = self.holders.entry(description).or_insert(Activity {
                connections: 0,
                last_login_ago_ms: u64::MAX,
            });
            activity.connections += holder.connections;
            activity.last_login_ago_ms = activity.last_login_ago_ms.min(holder.last_login_ago_ms);
        }
    }
}

/// `rkv config secrets`. Answers no if a member has not replied.
pub(crate) fn show(global: &Global) -> Result<Outcome, Failure> {
    let response = global.node()?.get_within("/v1/config/secrets", TIMEOUT)?;
    let cluster = response.print(global.output(), describe)?;
    Ok(match cluster.missing.is_empty() {
        true => Outcome::Done,
        false => Outcome::No,
    })
}

fn describe(cluster: &ClusterSecrets) -> String {
    let mut summaries = BTreeMap::<&str, Summary<'_>>::new();
    for (node, of_node) in &cluster.nodes {
        for (name, secret) in &of_node.secrets {
            summaries.entry(name).or_default().add(node, secret);
        }
    }
    let mut text = String::new();
    for (name, summary) in &summaries {
        let name = printable(name.as_bytes());
        text += &wrapped(
            "",
            "    ",
            &format!("{name}, on {}:", summary.nodes.join(", ")),
        );
        text += &describe_holders(summary);
    }
    let recorded_ms = cluster.nodes.values().map(|node| node.recorded_ms).min();
    text += &match summaries.is_empty() {
        true => "No secrets are set.\n".to_owned(),
        false => format!(
            "A node forgets its logins when it restarts. The last start was {} ago.\n",
            span(recorded_ms.unwrap_or(0))
        ),
    };
    if !cluster.missing.is_empty() {
        let warning = format!(
            "Incomplete: no reply from {}. Such a member is unreachable, runs an older version or \
             has no HTTP listener. It and its clients may still use any secret.",
            cluster.missing.join(", ")
        );
        text += &wrapped("", "", &warning);
    }
    text
}

fn describe_holders(summary: &Summary<'_>) -> String {
    let mut text = String::new();
    for (holder, activity) in &summary.holders {
        let _ = match activity.connections {
            0 => writeln!(
                text,
                "  {holder}: last login {} ago",
                span(activity.last_login_ago_ms)
            ),
            1 => writeln!(text, "  {holder}: 1 connection"),
            count => writeln!(text, "  {holder}: {count} connections"),
        };
    }
    if summary.holders.is_empty() {
        text += "  unused\n";
    }
    if summary.has_more_holders {
        text += "  and others\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn holders_are_merged_across_nodes_and_missing_members_are_named() {
        let holder = |address, connections, ago_ms| {
            json!({"listener": "listen.redis", "address": address, "name": "",
                   "connections": connections, "last_login_ago_ms": ago_ms})
        };
        let node = |ms| {
            let holders = [holder("10.0.0.8", 2, ms), holder("10.0.0.9", 0, ms)];
            json!({"recorded_ms": ms, "secrets": {
                "redis.password": {"holders": [], "omitted": 0},
                "redis.secondary_password": {"holders": holders, "omitted": 0},
            }})
        };
        let cluster = json!({"nodes": {"a": node(9_000), "b": node(5_000)}, "missing": ["c"]});
        let text = describe(&serde_json::from_value(cluster).unwrap());
        let expected = "\
redis.password, on a, b:
  unused
redis.secondary_password, on a, b:
  10.0.0.8 on listen.redis: 4 connections
  10.0.0.9 on listen.redis: last login 5 s ago
A node forgets its logins when it restarts. The last start was 5 s ago.
Incomplete: no reply from c.";
        assert!(text.starts_with(expected), "{text}");
    }
}
