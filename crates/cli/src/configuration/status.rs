//! The commands that show the configuration of running nodes: `rkv config status`, and `rkv config
//! show --node`.

use rkv_api::configuration::status::{
    ConfigStatus, Difference, MemberConfig, NodeConfig, ReportState,
};
use rkv_config::{keys, show};
use serde_json::Value;

use crate::api::Response;
use crate::failure::{Failure, Kind};
use crate::output::table::{title, wrapped};
use crate::{Global, Outcome};

/// `rkv config status`.
pub(crate) fn status(global: &Global) -> Result<Outcome, Failure> {
    fetch(global)?.print(global.output(), render)?;
    Ok(Outcome::Done)
}

/// `rkv config show --node`.
pub(super) fn show_contacted_node(global: &Global) -> Result<Outcome, Failure> {
    let status: ConfigStatus = fetch(global)?.read()?;
    let mut members = status.nodes.iter();
    let config = members.find(|member| member.node == status.node);
    let config = config.and_then(|member| member.config.as_ref());
    let config = config.ok_or_else(|| Failure::internal("the response lacks its own node"))?;
    let origin = |key: &str| match config.needs_restart.iter().any(|it| it == key) {
        true => format!("{}, until its restart", status.node),
        false => status.node.clone(),
    };
    let values = ordered_values(config).into_iter();
    let rows = Vec::from_iter(values.map(|(key, value)| (key, value.clone(), origin(key))));
    let output = global.output();
    output.result(&show::document(&rows).to_string(), || show::text(&rows))?;
    for remark in remarks(config) {
        output.inform(&format!("note: {remark}"));
    }
    Ok(Outcome::Done)
}

fn fetch(global: &Global) -> Result<Response, Failure> {
    let node = global.node()?;
    node.get("/v1/config", &[]).map_err(|failure| {
        if !failure.has_reason("unknown_path") {
            return failure;
        }
        let message = format!(
            "the node at {} runs an older release, which does not report its configuration: \
             upgrade it, or run `rkv config show --config FILE` on its host",
            node.url()
        );
        Failure::new(Kind::Refused, "too_old", message)
    })
}

/// Returns the values in the order of `rkv config show`. Keys of a newer release come last.
fn ordered_values(config: &NodeConfig) -> Vec<(&str, &Value)> {
    let mut values = Vec::from_iter(config.values.iter().map(|(key, value)| (&**key, value)));
    let position = |name: &str| keys::KEYS.iter().position(|key| key.name == name);
    values.sort_by_key(|(key, _)| position(key).unwrap_or(usize::MAX));
    values
}

/// Returns what an operator must know beside a node's values.
fn remarks(config: &NodeConfig) -> Vec<String> {
    let list = |label: &str, items: &[String]| {
        (!items.is_empty()).then(|| format!("{label}: {}", items.join(", ")))
    };
    let failure = config.reload_error.iter();
    failure
        .map(|reason| format!("the last reload failed, and changed nothing: {reason}"))
        .chain(list("needs a restart", &config.needs_restart))
        .chain(list(
            "users that ACL commands have overridden",
            &config.overridden_users,
        ))
        .chain(config.warnings.iter().cloned())
        .collect()
}

fn render(status: &ConfigStatus) -> String {
    let mut text = title("Members");
    text.extend(status.nodes.iter().map(render_member));
    for (heading, is_per_node) in [("Values that differ", false), ("Values of each node", true)] {
        let differences = status.differences.iter();
        let differences = differences.filter(|it| it.is_per_node == is_per_node);
        text += &section(heading, differences.map(render_difference).collect());
    }
    let differs = |key: &str| status.differences.iter().any(|it| it.key == key);
    let config = status.nodes.iter().find_map(|it| it.config.as_ref());
    let values = config.map_or(Vec::new(), ordered_values).into_iter();
    let common = values.filter(|(key, value)| !value.is_null() && !differs(key));
    let lines = common.map(|(key, value)| show::assignment(key, value) + "\n");
    text + &section("Values on all members that have reported", lines.collect())
}

fn section(heading: &str, lines: String) -> String {
    match lines.is_empty() {
        true => lines,
        false => format!("\n{}{lines}", title(heading)),
    }
}

fn render_member(member: &MemberConfig) -> String {
    let remarks = member.config.as_ref().map_or(Vec::new(), remarks);
    let state = match member.state {
        ReportState::Reported if remarks.is_empty() => " ok",
        ReportState::Reported => "",
        ReportState::Unreachable => " unknown, because it does not respond",
        ReportState::TooOld => " unknown, because its release does not support this command",
        ReportState::NoHttp => " unknown, because it has no HTTP listener",
    };
    let mut text = format!("{}:{state}\n", member.node);
    text.extend(remarks.iter().map(|remark| wrapped("  - ", "    ", remark)));
    text
}

fn render_difference(difference: &Difference) -> String {
    let mut text = format!("{}\n", difference.key);
    for (index, group) in difference.values.iter().enumerate() {
        let mut earlier_groups = difference.values[..index].iter();
        let value = match &group.value {
            Value::Null => "(none)".to_owned(),
            value if earlier_groups.any(|earlier| earlier.value == *value) => {
                format!("{value} (another secret)")
            }
            value => value.to_string(),
        };
        text += &format!("  {}: {value}\n", group.nodes.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn page_shows_members_then_differences_then_common_values() {
        let values = json!({"http.token": "***", "log.level": "info", "node.zone": null});
        let status = json!({
            "node": "a",
            "nodes": [
                {"node": "a", "state": "reported", "config": {"values": values}},
                {"node": "b", "state": "reported", "config": {
                    "values": values,
                    "needs_restart": ["log.format"],
                    "reload_error": "unknown key",
                    "overridden_users": ["bob"],
                }},
                {"node": "c", "state": "too_old", "config": null},
            ],
            "differences": [{"key": "http.token", "is_per_node": false, "values": [
                {"value": "***", "nodes": ["a"]},
                {"value": "***", "nodes": ["b"]},
            ]}],
        });
        let text = render(&serde_json::from_value(status).unwrap());
        let lines = text.lines().map(|line| line.trim_matches('='));
        assert_eq!(
            Vec::from_iter(lines),
            [
                " Members ",
                "a: ok",
                "b:",
                "  - the last reload failed, and changed nothing: unknown key",
                "  - needs a restart: log.format",
                "  - users that ACL commands have overridden: bob",
                "c: unknown, because its release does not support this command",
                "",
                " Values that differ ",
                "http.token",
                "  a: \"***\"",
                "  b: \"***\" (another secret)",
                "",
                " Values on all members that have reported ",
                "log.level = \"info\"",
            ]
        );
    }
}
