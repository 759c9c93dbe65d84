//! Renders the top of `rkv status`: the health, and then each cause of alarms with one remedy.

use std::collections::BTreeSet;
use std::fmt::Write;

use rkv_api::documents::{Alarm, Status};

use crate::output::cluster::has_replied;
use crate::output::table::wrapped;
use crate::output::time_format::span;

/// Maximum number of causes shown in full. The rest are only counted.
const MAX_CAUSES: usize = 6;
/// Maximum number of different descriptions shown for one cause, and for its consequences.
const MAX_DESCRIPTIONS: usize = 3;

/// Returns the health. Older nodes report `ok` while they reject requests until they have joined.
pub(crate) fn health(status: &Status) -> &str {
    match status.awaits_join {
        true => "no-quorum",
        false => &status.health,
    }
}

/// Renders the verdict and the alarms. `health` is the possibly coloured health state, and
/// `highlight` colours a line.
pub(super) fn render(status: &Status, health: &str, highlight: impl Fn(&str) -> String) -> String {
    let mut text = format!("{:<14}{health} ({})\n", "Health:", summary(status));
    let causes = causes(&status.troubles);
    let mut explained = BTreeSet::new();
    for alarms in causes.iter().take(MAX_CAUSES) {
        for description in descriptions(status, alarms) {
            for line in wrapped("", "  ", &description).lines() {
                let _ = writeln!(text, "{}", highlight(line));
            }
        }
        text += &wrapped("  -> ", "     ", &alarms[0].remedy);
        if explained.insert(&alarms[0].cause) {
            text += &consequences(status, &alarms[0].cause);
        }
    }
    if let Some(more @ 1..) = causes.len().checked_sub(MAX_CAUSES) {
        let _ = writeln!(text, "and {more} more: rkv --json status lists all");
    }
    if let Some(member) = &status.joining {
        let node = status.node.as_deref().unwrap_or("this node");
        let problem = format!("{node}: its join to {member} is staged, but not committed");
        text += &wrapped("", "  ", &problem);
        text += "  -> `rkv cluster plan` shows the plan, and how to commit it\n";
    }
    text
}

fn summary(status: &Status) -> String {
    if status.awaits_join {
        return "rejects requests until it has joined its cluster".to_owned();
    }
    let members = status.members.iter().filter(|it| it.status != "joining");
    let reachable = members.clone().filter(|it| has_replied(it)).count();
    let nodes = match members.count() {
        1 => "a single node".to_owned(),
        count => format!("{reachable} of {count} nodes reachable"),
    };
    match status.health.as_str() {
        "no-quorum" => format!("requests fail; {nodes}"),
        _ => nodes,
    }
}

/// Groups the alarms that have the same cause and remedy, in their order. Omits those that follow
/// from another alarm.
fn causes(alarms: &[Alarm]) -> Vec<Vec<&Alarm>> {
    let independent = alarms.iter().filter(|it| it.consequence_of.is_none());
    group_by(independent, |alarm| (&alarm.cause, &alarm.remedy))
}

/// Groups alarms with equal keys, in the order of each key's first alarm. No group is empty.
fn group_by<'a, K: PartialEq>(
    alarms: impl Iterator<Item = &'a Alarm>,
    key: impl Fn(&'a Alarm) -> K,
) -> Vec<Vec<&'a Alarm>> {
    let mut groups: Vec<Vec<&Alarm>> = Vec::new();
    for alarm in alarms {
        match groups.iter_mut().find(|group| key(group[0]) == key(alarm)) {
            Some(group) => group.push(alarm),
            None => groups.push(vec![alarm]),
        }
    }
    groups
}

/// Returns each different description once, with its nodes and the age of its oldest alarm.
fn descriptions(status: &Status, alarms: &[&Alarm]) -> Vec<String> {
    let describe = |alarms: &Vec<&Alarm>| {
        let mut nodes = Vec::from_iter(alarms.iter().map(|alarm| alarm.node.as_str()));
        nodes.sort_unstable();
        let since_ms = alarms.iter().filter_map(|alarm| alarm.since_ms).min();
        let age = since_ms.filter(|_| status.now_ms > 0);
        let age = age.map(|since_ms| span(status.now_ms.saturating_sub(since_ms)));
        let age = age.map_or(String::new(), |age| format!(" (for {age})"));
        format!("{}: {}{age}", nodes.join(", "), alarms[0].what)
    };
    let groups = group_by(alarms.iter().copied(), |alarm| &alarm.what);
    let mut lines = Vec::from_iter(groups.iter().take(MAX_DESCRIPTIONS).map(describe));
    if let Some(more @ 1..) = groups.len().checked_sub(MAX_DESCRIPTIONS) {
        lines.push(format!("and {more} similar: rkv --json status lists all"));
    }
    lines
}

/// Renders the alarms that follow from `cause`.
fn consequences(status: &Status, cause: &str) -> String {
    let alarms = status.troubles.iter();
    let alarms = alarms.filter(|alarm| alarm.consequence_of.as_deref() == Some(cause));
    let lines = descriptions(status, &Vec::from_iter(alarms));
    let line = |text: &String| wrapped("  as a result, ", "     ", text);
    lines.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Renders the status of node1 to node3. Only the first `replied` have sent a report.
    fn rendered(replied: usize, fields: Value) -> String {
        let member = |number: usize| {
            json!({
                "name": format!("node{number}"), "status": "valid", "ring_percent": 33.3,
                "pending_percent": null, "version": (number <= replied).then_some("0.6.0"),
            })
        };
        let mut status = json!({
            "partitions": {"ok": 0, "degraded": 0, "no_quorum": 0}, "transfers": [],
            "members": Vec::from_iter((1..=3).map(member)), "node": "node1", "now_ms": 60_000,
        });
        let fields = fields.as_object().unwrap().clone();
        status.as_object_mut().unwrap().extend(fields);
        let status: Status = serde_json::from_value(status).unwrap();
        render(&status, health(&status), str::to_owned)
    }

    #[test]
    fn lost_majority_is_one_alarm_below_the_verdict() {
        let troubles = json!([
            {"node": "node1", "cause": "no_majority", "what": "no majority", "remedy": "other",
             "consequence_of": "unreachable"},
            {"node": "node3", "cause": "unreachable", "what": "unreachable", "remedy": "start them",
             "since_ms": 40_000},
            {"node": "node2", "cause": "unreachable", "what": "unreachable", "remedy": "start them",
             "since_ms": 50_000},
        ]);
        assert_eq!(
            rendered(1, json!({"health": "no-quorum", "troubles": troubles})),
            "\
Health:       no-quorum (requests fail; 1 of 3 nodes reachable)
node2, node3: unreachable (for 20 s)
  -> start them
  as a result, node1: no majority
"
        );
    }

    #[test]
    fn both_ends_of_a_cut_link_share_one_remedy() {
        let alarm = |node, what| json!({"node": node, "cause": "cut_links", "what": what, "remedy": "fix it"});
        let troubles = [alarm("node1", "no node3"), alarm("node3", "no node1")];
        let text = rendered(3, json!({"health": "degraded", "troubles": troubles}));
        assert!(
            text.ends_with("\nnode1: no node3\nnode3: no node1\n  -> fix it\n"),
            "{text}"
        );
    }

    #[test]
    fn joiner_that_rejects_requests_is_not_ok() {
        let fields = json!({"health": "ok", "awaits_join": true, "joining": "node9"});
        let text = rendered(3, fields);
        assert!(text.starts_with("Health:       no-quorum (rejects requests"));
        assert!(text.contains("its join to node9 is staged"), "{text}");
    }
}
