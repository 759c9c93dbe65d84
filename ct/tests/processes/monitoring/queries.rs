//! Reads the queries in `rel/monitoring`, and checks their metrics and labels against `/metrics`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The labels that Prometheus adds to every series.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];
/// The PromQL keywords that are followed by a list of labels.
const GROUPINGS: [&str; 4] = ["by", "without", "on", "ignoring"];
const OPERATORS: [&str; 4] = ["and", "or", "unless", "bool"];

/// The metrics that have samples, by keyspace, only while a backup, a standby or the log of a
/// quorum keyspace exists.
pub(super) const LAG_METRICS: [&str; 4] = [
    "rkv_export_lag_seconds",
    "rkv_tombstone_horizon_seconds",
    "rkv_backup_lag_seconds",
    "rkv_standby_lag_seconds",
];

/// The prefix of the metrics that have samples only in a program with custom services.
pub(super) const SERVICE_METRICS: &str = "rkv_service_";

/// An alert rule, or one query of a panel.
#[derive(Debug, Default)]
pub(super) struct Query {
    pub(super) name: String,
    pub(super) expr: String,
    /// The labels that its annotations or its legend show.
    shown_labels: Vec<String>,
}

/// The values of each label of each metric.
type Metrics<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<&'a str>>>;

pub(super) fn path(file: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../rel/monitoring", file]
        .iter()
        .collect()
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Splits `text` after the name or number that it starts with.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_in_name(c)).unwrap_or(text.len()))
}

/// Returns the name that follows each `prefix` in `text`.
fn names_after(text: &str, prefix: &str) -> Vec<String> {
    let parts = text.split(prefix).skip(1);
    parts
        .map(|it| split_name(it.trim_start()).0.to_owned())
        .collect()
}

/// Returns the alert rules. Fails unless each has a block expression, a severity and a remedy.
pub(super) fn rules() -> Result<Vec<Query>> {
    let text = std::fs::read_to_string(path("alerts.yml"))?;
    let rule = |text: &str| {
        let name = split_name(text).0.to_owned();
        let (_, block) = text.split_once("expr: |\n").context("no `expr: |`")?;
        let lines = block
            .lines()
            .take_while(|it| it.starts_with(&" ".repeat(10)));
        let is_complete = text.contains("severity: ") && text.contains("remedy: ");
        ensure!(is_complete, "{name} needs a severity and a remedy");
        Ok(Query {
            name,
            expr: lines.collect(),
            shown_labels: names_after(text, "$labels."),
        })
    };
    text.split("- alert: ").skip(1).map(rule).collect()
}

/// Returns the dashboard's queries, for the job `rkv`.
pub(super) fn panels() -> Result<Vec<Query>> {
    let dashboard: Value = serde_json::from_slice(&std::fs::read(path("grafana.json"))?)?;
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().context("no panels")? {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expr = target["expr"].as_str().context("no expr")?;
            queries.push(Query {
                name: panel["title"].to_string(),
                expr: expr
                    .replace("$job", "rkv")
                    .replace("$__rate_interval", "1m"),
                shown_labels: names_after(&target["legendFormat"].to_string(), "{{"),
            });
        }
    }
    let variables = dashboard["templating"]["list"].as_array();
    for variable in variables.context("no variables")? {
        let query = variable["query"].as_str().unwrap_or_default();
        let arguments = query.strip_prefix("label_values(");
        if let Some((expr, label)) = arguments.and_then(|it| it.rsplit_once(", ")) {
            queries.push(Query {
                name: variable["name"].to_string(),
                expr: expr.to_owned(),
                shown_labels: vec![split_name(label).0.to_owned()],
            });
        }
    }
    Ok(queries)
}

/// Splits `a="x",b!~"y|z"` into each label's name and value.
fn labels(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split(',').filter_map(|label| {
        let (name, rest) = split_name(label.trim());
        Some((name, rest.split('"').nth(1)?))
    })
}

fn parse_metrics(text: &str) -> Metrics<'_> {
    let mut metrics = Metrics::from([("up", BTreeMap::new())]);
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = split_name(line);
        let known = metrics.entry(name).or_default();
        for (label, value) in labels(rest.trim_start_matches('{')) {
            known.entry(label).or_default().insert(value);
        }
    }
    metrics
}

/// Fails if the query uses a metric, a label or a label value that does not exist.
fn check(query: &Query, metrics: &Metrics<'_>) -> Result<()> {
    let mut used = Vec::from_iter(query.shown_labels.iter().map(String::as_str));
    let (mut available, mut selectors) = (BTreeSet::from(TARGET_LABELS), 0);
    let mut rest = query.expr.as_str();
    while let Some(at) = rest.find(is_in_name) {
        let (word, after) = split_name(&rest[at..]);
        rest = after.trim_start();
        let is_function = rest.starts_with('(') || GROUPINGS.contains(&split_name(rest).0);
        if GROUPINGS.contains(&word) {
            let list;
            (list, rest) = rest.split_once(')').context("unclosed grouping")?;
            used.extend(list.split(|c| !is_in_name(c)).filter(|it| !it.is_empty()));
        } else if !is_function && !OPERATORS.contains(&word) && !word.starts_with(char::is_numeric)
        {
            let known = metrics
                .get(word)
                .with_context(|| format!("no metric {word}"))?;
            let mut matchers = "";
            if let Some(inside) = rest.strip_prefix('{') {
                (matchers, rest) = inside.split_once('}').context("unclosed selector")?;
            }
            for (label, values) in labels(matchers).filter(|it| !TARGET_LABELS.contains(&it.0)) {
                for value in values.split('|') {
                    let exists = known.get(label).is_some_and(|it| it.contains(value));
                    ensure!(exists, "no series {word}{{{label}={value:?}}}");
                }
            }
            available.extend(known.keys());
            selectors += 1;
        }
    }
    ensure!(selectors > 0, "no metric is used");
    used.retain(|label| !available.contains(label));
    ensure!(used.is_empty(), "no labels {used:?}");
    Ok(())
}

/// Checks all rules and panels against the concatenated `/metrics` of a cluster's nodes.
pub(super) fn check_all(text: &str) -> Result<()> {
    let mut metrics = parse_metrics(text);
    for name in LAG_METRICS {
        ensure!(
            text.contains(&format!("# TYPE {name} ")),
            "no metric {name}"
        );
        metrics.insert(name, [("keyspace", BTreeSet::new())].into());
    }
    for (name, labels) in [
        ("rkv_service_commands_total", "service result"),
        ("rkv_service_command_duration_seconds_bucket", "service le"),
        ("rkv_service_queued_commands", "service"),
        ("rkv_service_executors", "service"),
        ("rkv_service_activations_total", "service"),
        ("rkv_service_scheduled_commands", "service"),
        ("rkv_service_dead_letters", "service"),
        ("rkv_service_futures", "service"),
    ] {
        let declaration = format!("# TYPE {} ", name.trim_end_matches("_bucket"));
        ensure!(text.contains(&declaration), "no metric {name}");
        let labels = labels.split(' ').map(|label| (label, BTreeSet::new()));
        metrics.insert(name, labels.collect());
    }
    for query in rules()?.iter().chain(&panels()?) {
        check(query, &metrics).with_context(|| query.name.clone())?;
    }
    Ok(())
}

#[test]
fn unknown_metrics_labels_and_values_are_detected() {
    let metrics = parse_metrics("# HELP c\na{op=\"get\",le=\"1\"} 1\na{op=\"put\"} 1\nb 2\n");
    for (expr, is_valid) in [
        (
            r#"sum by (job, le) (rate(a{op=~"get|put"}[5m])) > 0.5 and on (job) b"#,
            true,
        ),
        ("b / c", false),
        ("time() > 1", false),
        (r#"b{op="get"}"#, false),
        (r#"a{job="rkv",op!~"get|got"}"#, false),
        ("sum by (op) (b)", false),
    ] {
        let query = Query {
            expr: expr.to_owned(),
            ..Query::default()
        };
        assert_eq!(check(&query, &metrics).is_ok(), is_valid, "{expr}");
    }
}
