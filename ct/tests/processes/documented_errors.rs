//! Provokes the faults in the table "Errors by fault" of `TROUBLESHOOTING.md`, and compares the
//! errors of a quorum keyspace with those that the table lists.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, eventually};
use serde_json::json;

const PAGE: &str = include_str!("../../../rel/TROUBLESHOOTING.md");

/// Checks the errors of `SET` and of `rkv put` against the row that starts with `fault`.
fn expect_listed(node: &Node, fault: &str) -> Result<()> {
    let row = PAGE
        .lines()
        .find(|line| line.starts_with(&format!("| {fault}")));
    let row = row.with_context(|| format!("the manual has no row for {fault:?}"))?;
    let cells = Vec::from_iter(row.split('|').skip(2));
    let reply = node.redis()?.call(&["SET", "key", "value"])?.text();
    let code = reply.split(' ').next().unwrap_or_default();
    ensure!(
        cells[0].contains(&format!("`{code}`")),
        "{reply} is not in {row}"
    );
    let (_, document) = node.cli_raw(&["put", "key", "value"])?;
    let kind = document["error"]["kind"].as_str().unwrap_or_default();
    ensure!(
        cells[1].contains(&format!("`{kind}`")),
        "{document} is not in {row}"
    );
    Ok(())
}

fn await_unreachable(node: &Node, count: usize) -> Result<()> {
    eventually("the nodes are detected as down", || {
        let status = node.cli(&["cluster", "status"]).unwrap_or_default();
        status["unreachable"].as_array().map(Vec::len) == Some(count)
    })
}

#[test]
fn disk_faults_give_the_listed_errors() -> Result<()> {
    for (fault, row) in [("full", "The disks are full"), ("error", "The disks fail")] {
        let options = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            faults: true,
            ..NodeOptions::default()
        };
        let cluster = Processes::start_shaped(1, options)?;
        cluster.nodes[0].set_faults(&json!({"disk": fault}))?;
        expect_listed(&cluster.nodes[0], row)?;
    }
    Ok(())
}

#[test]
fn missing_replicas_give_the_listed_errors() -> Result<()> {
    let mut cluster = Processes::cluster_with(3, "memory", &[("RKV_REQUEST__TIMEOUT_MS", "2000")])?;
    cluster.nodes[0].cli(&["keyspace", "set", "default", "w=3"])?;
    cluster.nodes[2].pause()?;
    expect_listed(&cluster.nodes[0], "Replicas hang")?;
    cluster.nodes[2].kill()?;
    await_unreachable(&cluster.nodes[0], 1)?;
    expect_listed(&cluster.nodes[0], "Fewer than w replicas")?;
    cluster.nodes[1].kill()?;
    await_unreachable(&cluster.nodes[0], 2)?;
    expect_listed(&cluster.nodes[0], "Most replicas are down")
}
