//! Decommissioning: a leaving member is removed from the ring before it is shut down, and its crash
//! does not cost the remaining members their majority.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};
use serde_json::Value;

/// Returns the name and status of every member, as `node` reports them.
fn members(node: &Node) -> Result<Vec<(String, String)>> {
    let shown = node.cli(&["cluster", "members"])?;
    let all = shown["members"].as_array().context("members are a list")?;
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Ok(all
        .iter()
        .map(|m| (word(&m["name"]), word(&m["status"])))
        .collect())
}

fn status_of(node: &Node, name: &str) -> Option<String> {
    let members = members(node).unwrap_or_default().into_iter();
    members
        .filter(|(member, _)| member == name)
        .map(|(_, status)| status)
        .next()
}

fn write_all(cluster: &Processes) -> Result<()> {
    set_all(&mut cluster.nodes[0].redis()?, entries(0..400))
}

fn leave(node: &Node, who: &str) -> Result<()> {
    node.cli(&["cluster", "leave", who])?;
    node.cli(&["cluster", "commit"]).map(drop)
}

/// Checks that the shrunken cluster still accepts changes, by joining another node.
fn expect_join_succeeds(cluster: &mut Processes) -> Result<()> {
    let newcomer = cluster.another("newcomer")?;
    let first = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    newcomer.cli(&["cluster", "join", &first])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    expect_all(&mut newcomer.redis()?, entries(0..400))
}

/// Follows the documented procedure: `leave`, `commit`, `wait`, shut down.
#[test]
fn five_nodes_shrink_to_two() -> Result<()> {
    let mut cluster = Processes::cluster(5, "fjall")?;
    write_all(&cluster)?;
    while cluster.nodes.len() > 2 {
        let mut last = cluster.nodes.pop().context("there are more than two")?;
        leave(&cluster.nodes[0], &last.name)?;
        cluster.settle()?;
        ensure!(
            status_of(&cluster.nodes[0], &last.name).is_none(),
            "{} is still a member when `wait` returns",
            last.name
        );
        let exit = last.stop()?;
        ensure!(exit.success(), "{} exited with {exit}", last.name);
    }
    ensure!(members(&cluster.nodes[1])?.len() == 2);
    expect_join_succeeds(&mut cluster)
}

/// The node is stopped after its handoff, while it is still a voter.
#[test]
fn leaving_node_delays_its_stop_until_it_is_removed() -> Result<()> {
    let mut cluster = Processes::cluster(5, "fjall")?;
    write_all(&cluster)?;
    while cluster.nodes.len() > 2 {
        let mut last = cluster.nodes.pop().context("there are more than two")?;
        leave(&cluster.nodes[0], &last.name)?;
        eventually("it has handed everything off", || {
            status_of(&cluster.nodes[0], &last.name).is_none_or(|status| status == "exiting")
        })?;
        let exit = last.stop()?;
        ensure!(exit.success(), "{} exited with {exit}", last.name);
        eventually("the node is removed from the ring", || {
            status_of(&cluster.nodes[0], &last.name).is_none()
        })?;
    }
    expect_join_succeeds(&mut cluster)
}

#[test]
fn cluster_wait_succeeds_on_the_leaving_node() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let last = &cluster.nodes[2];
    leave(last, &last.name)?;
    last.cli(&["cluster", "wait", "--timeout", "60"])?;
    cluster.settle()?;
    ensure!(members(&cluster.nodes[0])?.len() == 2);
    Ok(())
}

#[test]
fn leaving_member_that_crashes_with_hints_can_be_removed() -> Result<()> {
    let mut cluster = Processes::cluster(5, "fjall")?;
    cluster.nodes[1].kill()?;
    eventually("node2 is detected as down", || {
        let status = cluster.nodes[0].cli(&["cluster", "status"]);
        status.is_ok_and(|status| status["unreachable"][0] == "node2")
    })?;
    // No replicas are transferred to a node that is marked down.
    cluster.nodes[0].cli(&["cluster", "down", "node2"])?;
    // The others now store hints for node2, and the leaving node cannot exit until it has delivered
    // them.
    write_all(&cluster)?;
    leave(&cluster.nodes[0], "node5")?;
    eventually("it owns nothing any more", || {
        status_of(&cluster.nodes[0], "node5").is_some_and(|status| status == "exiting")
    })?;
    cluster.nodes[4].kill()?;
    let (code, document) = cluster.nodes[0].cli_raw(&["cluster", "wait", "--timeout", "3"])?;
    ensure!(
        code == Some(5) && document["error"]["message"].to_string().contains("node5"),
        "{code:?} {document}"
    );
    cluster.nodes[0].cli(&["cluster", "remove", "node5"])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    ensure!(status_of(&cluster.nodes[0], "node5").is_none());
    // The removed node restarts, delivers its hints and exits.
    cluster.nodes[1].start()?;
    cluster.nodes[4].start()?;
    eventually("node5 delivers its hints and exits", || {
        cluster.nodes[4].ended().is_some()
    })?;
    cluster.nodes.truncate(4);
    eventually("node2 is a full member again", || {
        status_of(&cluster.nodes[1], "node2").is_some_and(|status| status == "valid")
    })?;
    cluster.settle()?;
    expect_all(&mut cluster.nodes[1].redis()?, entries(0..400))
}
