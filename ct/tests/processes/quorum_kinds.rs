//! The keyspace property `quorum` on real nodes.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, NodeOptions, Processes, Reply, eventually, expect_all, set_all, use_production_timings,
};
use serde_json::json;

const KEYS: usize = 40;

fn keys(value: &str) -> impl Iterator<Item = (String, String)> {
    (0..KEYS).map(move |index| (format!("key{index}"), value.to_owned()))
}

pub(crate) fn unreachable(node: &Node) -> usize {
    let (_, status) = node.cli_raw(&["cluster", "status"]).unwrap_or_default();
    status["unreachable"].as_array().map_or(0, Vec::len)
}

#[test]
fn default_keyspace_has_no_stale_reads_when_five_nodes_are_partitioned() -> Result<()> {
    use_production_timings();
    let shape = NodeOptions {
        backend: "memory".to_owned(),
        durability: "batch".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(5, shape)?;
    cluster.join()?;
    set_all(&mut cluster.nodes[0].redis()?, keys("old"))?;

    let (two, three) = cluster.nodes.split_at(2);
    for (side, other) in [(two, three), (three, two)] {
        let names: Vec<&str> = other.iter().map(|node| node.name.as_str()).collect();
        for node in side {
            node.set_faults(&json!({"drop": names}))?;
        }
    }
    eventually("both sides have detected the partition", || {
        unreachable(&two[0]) == 3 && unreachable(&three[0]) == 2
    })?;
    let mut sides = [two[0].redis()?, three[0].redis()?];
    let mut written = [Vec::new(), Vec::new()];
    for (key, value) in keys("new") {
        for writer in 0..2 {
            if sides[writer].call(&["SET", &key, &value])?.text() != "OK" {
                continue;
            }
            let read = sides[1 - writer].call(&["GET", &key])?;
            ensure!(matches!(read, Reply::Error(_)), "{key} was read: {read:?}");
            written[writer].push((key.clone(), value.clone()));
        }
    }
    let counts = written.each_ref().map(Vec::len);
    ensure!(counts[0] > 0 && counts[1] > 0, "writes by side: {counts:?}");
    eventually("hints are kept for the absent owners", || {
        let (_, status) = three[0].cli_raw(&["cluster", "status"]).unwrap_or_default();
        status["hints"].as_u64() > Some(0)
    })?;
    // The writes of the other side have their quorums there, so no backup can be complete.
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    let backup = backup.to_str().context("a UTF-8 path")?;
    let (code, output) = three[0].cli_raw(&["backup", backup])?;
    ensure!(code != Some(0), "{output}");

    for node in &cluster.nodes {
        node.set_faults(&json!({}))?;
    }
    cluster.settle()?;
    expect_all(&mut two[1].redis()?, written.concat().into_iter())
}

#[test]
fn restore_keeps_the_kind_of_quorum() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let (source, target) = (&cluster.nodes[0], &cluster.nodes[1]);
    source.cli(&["keyspace", "set", "default", "quorum=strict"])?;
    source.cli(&["keyspace", "create", "orders", "quorum=sloppy"])?;
    set_all(&mut source.redis()?, keys("value"))?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    let backup = backup.to_str().context("a UTF-8 path")?;
    source.cli(&["backup", backup])?;
    target.cli(&["restore", backup])?;
    for (name, quorum) in [("default", "strict"), ("orders", "sloppy")] {
        let shown = target.cli(&["keyspace", "show", name])?;
        ensure!(shown["properties"]["quorum"] == quorum, "{shown}");
    }
    let (_, narrowed) = target.cli_raw(&["get", "--n", "1", "key0"])?;
    ensure!(narrowed["error"]["reason"] == "bad_quorum", "{narrowed}");
    expect_all(&mut target.redis()?, keys("value"))
}
