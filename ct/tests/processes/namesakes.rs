//! Duplicate `node.name`: the existing member stays, and the second node reports the conflict.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually, expect_all, set_all};
use serde_json::Value;

const TAKEN: &str = "a member named node2 is ";

fn keys() -> impl Iterator<Item = (String, String)> {
    (0..100).map(|i| (format!("key{i}"), format!("value{i}")))
}

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

/// Waits until both the status and the log of the second node report the conflict.
fn expect_conflict_report(second: &Node) -> Result<()> {
    eventually("its status says why", || {
        let shown = second.cli(&["status"]).unwrap_or_default();
        shown.to_string().contains(TAKEN)
    })?;
    eventually("its log says why", || {
        let log = std::fs::read_to_string(second.log()).unwrap_or_default();
        log.contains(TAKEN)
    })
}

/// Returns the staged plan and the members' addresses.
fn state(cluster: &Processes) -> Result<[Value; 2]> {
    let one = &cluster.nodes[0];
    let plan = one.cli(&["cluster", "plan"])?["plan"].clone();
    let members = one.cli(&["cluster", "members"])?;
    let members = members["members"].as_array().into_iter().flatten();
    let addresses = members.map(|member| member["peer"].clone()).collect();
    Ok([plan, addresses])
}

#[test]
fn join_with_a_duplicate_name_is_rejected() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    set_all(&mut cluster.nodes[0].redis()?, keys())?;
    let before = state(&cluster)?;
    // Join through the claimant, the member with that name, and a third member.
    for contact in &cluster.nodes {
        let others = Processes::start(2, "memory", "batch")?;
        let second = &others.nodes[1];
        let (code, answer) = second.cli_raw(&["cluster", "join", &peer(contact)])?;
        let error = &answer["error"];
        let message = error["message"].as_str().unwrap_or_default();
        ensure!(
            code == Some(4) && error["reason"] == "duplicate_name" && message.contains(TAKEN),
            "{} answers {code:?}: {answer}",
            contact.name
        );
        expect_conflict_report(second)?;
    }
    let after = state(&cluster)?;
    ensure!(before == after, "{before:?} became {after:?}");
    for node in &cluster.nodes {
        expect_all(&mut node.redis()?, keys())?;
    }
    Ok(())
}

#[test]
fn restarting_member_is_not_displaced_by_a_duplicate_name() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].redis()?, keys())?;
    let before = state(&cluster)?;
    ensure!(cluster.nodes[1].stop()?.success(), "a clean stop");
    let others = Processes::start(2, "fjall", "batch")?;
    let second = &others.nodes[1];
    let first = peer(&cluster.nodes[0]);
    second.cli(&["cluster", "join", &first])?;
    cluster.nodes[1].start()?;
    expect_conflict_report(second)?;
    eventually("nothing is staged", || {
        let plan = cluster.nodes[0].cli(&["cluster", "plan"]);
        plan.is_ok_and(|plan| plan["plan"] == before[0])
    })?;
    cluster.settle()?;
    let after = state(&cluster)?;
    ensure!(before == after, "{before:?} became {after:?}");
    for node in &cluster.nodes {
        expect_all(&mut node.redis()?, keys())?;
    }
    Ok(())
}
