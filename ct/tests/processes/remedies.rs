//! The remedies that commands print during a membership change, followed to the end.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually};
use rkv_ct::transient::expect_once_served;
use serde_json::Value;

use super::joining::call;

fn run(node: &Node, command: &str) -> Result<Value> {
    node.cli(&Vec::from_iter(command.split(' ')))
}

fn status(node: &Node) -> String {
    run(node, "status").unwrap_or_default().to_string()
}

#[test]
fn half_of_the_members_with_the_claimant_remove_the_others() -> Result<()> {
    let mut cluster = Processes::cluster(4, "fjall")?;
    expect_once_served("OK", || call(&cluster.nodes[0], "1", "SET key value"))?;
    cluster.settle()?;
    let keyspace = run(&cluster.nodes[0], "keyspace show strong")?;
    let voters = keyspace["shards"][0]["nodes"].as_array();
    let voters = voters.context("no shard")?.iter().filter_map(Value::as_str);
    let mut lost = Vec::from_iter(voters.filter(|name| *name != "node1").take(2));
    lost.sort_unstable();
    for node in &mut cluster.nodes {
        if lost.contains(&node.name.as_str()) {
            node.kill()?;
        }
    }
    let claimant = &cluster.nodes[0];
    eventually("the shard's alarm", || {
        status(claimant).contains("has no leader without")
    })?;
    let shown = status(claimant);
    let removal = format!("rkv cluster remove NODE, for each of {}", lost.join(", "));
    ensure!(shown.contains(&removal), shown);
    ensure!(
        !shown.contains("no_majority") && !shown.contains("cluster recover"),
        shown
    );
    let (_, refusal) = claimant.cli_raw(&["cluster", "recover", "--without", lost[0], lost[1]])?;
    ensure!(refusal.to_string().contains(&removal), refusal);

    for node in lost {
        run(claimant, &format!("cluster remove {node}"))?;
    }
    let committed = run(claimant, "cluster commit")?;
    ensure!(committed["transfers"].as_u64() > Some(0), committed);
    run(claimant, "cluster wait")?;
    expect_once_served("OK", || call(claimant, "1", "SET key other"))
}

#[test]
fn cancelled_join_is_resumed_by_the_printed_commands() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let node = &cluster.nodes[0];
    run(node, "cluster handoff pause")?;
    cluster.commit_joins()?;
    let cancelled = run(node, "cluster cancel")?;
    let warning = "node2 holds 0 replicas instead of 16";
    ensure!(status(node).contains(warning), status(node));

    run(node, "cluster handoff resume")?;
    for command in cancelled["resume"].as_array().context("no commands")? {
        run(node, command.as_str().context("not a command")?)?;
    }
    run(node, "cluster commit")?;
    cluster.settle()?;
    let members = run(node, "cluster members")?;
    ensure!(members["members"][1]["vnodes"] == 16, members);
    ensure!(!status(node).contains(warning));
    Ok(())
}
