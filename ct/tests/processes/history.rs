//! The history and the slow log that nodes exchange for the dashboard.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually, use_production_timings};
use serde_json::{Value, json};

/// Returns the document at `/v1/PATH`, or null if the request fails.
fn get(node: &Node, path: &str) -> Value {
    node.document(path).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the number of events of this type about node3 that `node` lists.
fn events(node: &Node, kind: &str) -> usize {
    let history = get(node, "history?seconds=0");
    let of_kind = items(&history["events"]).filter(|event| event["kind"] == kind);
    of_kind.filter(|event| event["node"] == "node3").count()
}

#[test]
fn history_of_a_node_outlives_its_crash() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster(3, "fjall")?;
    let [first, second, third] = &mut cluster.nodes[..] else {
        unreachable!("the cluster has three nodes");
    };
    // The first request creates the Raft group.
    ensure!(first.database(1)?.call(&["SET", "key", "value"])?.text() == "OK");
    first.cli(&["cluster", "wait"])?;
    first.cli(&["raft", "elect", "strong", "node3"])?;
    eventually("the election of node3", || events(first, "election") > 0)?;

    let mut redis = third.redis()?;
    redis.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    redis.call(&["ECHO", "<b>\n"])?;
    redis.call(&["CONFIG", "SET", "masterauth", "secret"])?;
    let expected = [
        json!(["ECHO", "<b>\\n"]),
        json!(["CONFIG", "SET", "masterauth", "(redacted)"]),
    ];
    eventually("the slow log of node3", || {
        let log = get(first, "slowlog");
        let of_third = || items(&log["entries"]).filter(|entry| entry["node"] == "node3");
        let is_listed = |args: &Value| of_third().any(|entry| entry["args"] == *args);
        expected.iter().all(is_listed)
    })?;

    let has_samples = |node: &Node| {
        items(&get(node, "history")["nodes"]["node3"]["data_bytes"]).any(Value::is_u64)
    };
    eventually("the samples of node3", || has_samples(first))?;
    second.kill()?;
    third.kill()?;
    eventually("the failure of node3", || events(first, "node_down") > 0)?;
    ensure!(has_samples(first));
    ensure!(get(first, "slowlog")["missing"] == json!(["node2", "node3"]));

    // The restarted nodes first copy each other's new, short histories.
    first.pause()?;
    second.start()?;
    third.start()?;
    eventually("the restart of node3", || events(second, "started") == 1)?;
    first.resume()?;
    eventually("the earlier history of node3", || {
        events(third, "started") == 2 && events(second, "started") == 2
    })
}
