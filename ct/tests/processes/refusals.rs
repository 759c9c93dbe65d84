//! Rejected membership changes, as an operator sees them.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually, set_all};
use serde_json::Value;

/// Returns the ring digest and the staged plan, which a rejected command must not change.
fn state(node: &Node) -> Result<[Value; 2]> {
    let status = node.cli(&["cluster", "status"])?;
    let plan = node.cli(&["cluster", "plan"])?;
    Ok([status["ring_digest"].clone(), plan["plan"].clone()])
}

/// Checks that `target` rejects the command with `reason`, and that `member` sees no change.
fn expect_rejected(member: &Node, target: &Node, args: &[&str], reason: &str) -> Result<()> {
    let before = state(member)?;
    let (code, document) = target.cli_raw(&[&["cluster"], args].concat())?;
    let error = &document["error"];
    ensure!(
        code == Some(4) && error["reason"] == reason,
        "{args:?} exited with {code:?}, expected {reason}: {document}"
    );
    ensure!(
        error["message"]
            .as_str()
            .is_some_and(|text| text.len() > 20),
        "{args:?} gives no useful message: {document}"
    );
    let after = state(member)?;
    ensure!(before == after, "{args:?} changed {before:?} to {after:?}");
    Ok(())
}

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

/// Starts a cluster of two nodes.
fn pair() -> Result<Processes> {
    Processes::cluster(2, "memory")
}

#[test]
fn incompatible_node_cannot_join() -> Result<()> {
    let cluster = pair()?;
    let (one, two) = (&cluster.nodes[0], &cluster.nodes[1]);
    let alone = cluster.another("node3")?;
    expect_rejected(one, one, &["join", &peer(one)], "self_join")?;
    expect_rejected(one, one, &["join", &peer(two)], "not_single_node")?;
    expect_rejected(one, one, &["join", &peer(&alone)], "not_single_node")?;
    expect_rejected(one, &alone, &["join", "127.0.0.1:1"], "not_reachable")?;
    expect_rejected(&alone, &alone, &["leave"], "only_member")?;
    let duplicates = Processes::start(2, "memory", "batch")?;
    let duplicate = &duplicates.nodes[1];
    expect_rejected(one, duplicate, &["join", &peer(one)], "duplicate_name")?;
    // Requests for that name still reach the real member, and its replies count.
    let keys = (0..50).map(|i| (format!("key{i}"), "v".to_owned()));
    set_all(&mut one.redis()?, keys)?;
    let size = duplicate.redis()?.call(&["DBSIZE"])?;
    ensure!(size.text() == "0", "the duplicate stores {size:?}");
    for (key, value, reason) in [
        ("RKV_CLUSTER__NAME", "another", "different_cluster_name"),
        ("RKV_RING__PARTITIONS", "32", "different_ring_sizes"),
        ("RKV_RING__REPLICAS", "2", "different_ring_sizes"),
        ("RKV_CLUSTER__SECRET", "another", "wrong_secret"),
    ] {
        let other = Processes::start_with(1, "memory", "batch", &[(key, value)])?;
        other.nodes[0].cli(&["cluster", "bootstrap"])?;
        // A node without data would adopt the cluster's ring size.
        other.nodes[0].redis()?.call(&["SET", "own", "value"])?;
        expect_rejected(one, &other.nodes[0], &["join", &peer(one)], reason)?;
    }
    Ok(())
}

#[test]
fn invalid_changes_are_not_staged() -> Result<()> {
    let cluster = pair()?;
    let one = &cluster.nodes[0];
    expect_rejected(one, one, &["commit"], "nothing_planned")?;
    expect_rejected(one, one, &["down", "node2"], "node_is_up")?;
    for args in [
        &["leave", "node9"][..],
        &["remove", "node9"],
        &["replace", "node9", "node2"],
        &["down", "node9"],
        &["weight", "node9", "2"],
        &["zone", "node9", "a"],
    ] {
        expect_rejected(one, one, args, "not_member")?;
    }
    expect_rejected(
        one,
        one,
        &["replace", "node1", "node2"],
        "invalid_replacement",
    )?;

    one.cli(&["cluster", "leave", "node2"])?;
    expect_rejected(one, one, &["leave", "node1"], "only_member")?;
    expect_rejected(
        one,
        one,
        &["commit", "--plan", "0123456789abcdef"],
        "plan_changed",
    )?;
    let seen = one.cli(&["cluster", "plan"])?["plan"].clone();
    one.cli(&["cluster", "weight", "node1", "2"])?;
    let seen = seen.as_str().unwrap_or_default();
    expect_rejected(one, one, &["commit", "--plan", seen], "plan_changed")?;
    one.cli(&["cluster", "clear"])?;

    let third = cluster.another("node3")?;
    third.cli(&["cluster", "join", &peer(one)])?;
    one.cli(&["cluster", "replace", "node1", "node3"])?;
    let replace = ["replace", "node2", "node3"];
    expect_rejected(one, one, &replace, "already_replacement")?;
    expect_rejected(one, one, &["recover", "--without", "node2"], "node_is_up")?;
    one.cli(&["cluster", "clear"])?;

    // Pause handoff, so that the node stays in the leaving state.
    one.cli(&["cluster", "handoff", "pause"])?;
    one.cli(&["cluster", "leave", "node2"])?;
    one.cli(&["cluster", "commit"])?;
    expect_rejected(one, one, &["leave", "node2"], "already_leaving")
}

#[test]
fn nothing_is_staged_without_a_majority() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let wait_until_down = |node: &Node, lost: &[&str]| {
        eventually("the nodes are detected as down", || {
            let status = node.cli(&["cluster", "status"]).unwrap_or_default();
            status["unreachable"] == serde_json::json!(lost)
        })
    };
    cluster.nodes[1].kill()?;
    wait_until_down(&cluster.nodes[0], &["node2"])?;
    let one = &cluster.nodes[0];
    let recover = ["recover", "--without", "node2"];
    expect_rejected(one, one, &recover, "majority_is_there")?;
    cluster.nodes[2].kill()?;
    wait_until_down(&cluster.nodes[0], &["node2", "node3"])?;
    let one = &cluster.nodes[0];
    expect_rejected(one, one, &["weight", "node1", "2"], "no_majority")?;
    expect_rejected(
        one,
        one,
        &["recover", "--without", "node2", "node3"],
        "data_loss",
    )
}
