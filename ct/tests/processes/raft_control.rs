//! The `rkv raft` commands and the Raft metrics on real nodes.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually};
use serde_json::{Value, json};

fn rkv(node: &Node, line: &str) -> Result<Value> {
    node.cli(&Vec::from_iter(line.split(' ')))
}

#[test]
fn chosen_member_is_replaced_when_it_leaves_the_cluster() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let node = &cluster.nodes[0];
    rkv(node, "keyspace create orders rule=strong heartbeat_ms=100")?;
    for (line, exit_code, reason) in [
        (
            "keyspace set orders min_election_timeout_ms=200",
            2,
            "bad_property",
        ),
        ("raft status default", 2, "not_strong"),
        ("raft add-server orders node9", 4, "unknown_node"),
        ("raft elect orders --slot 16384", 2, "bad_slot"),
    ] {
        let (code, document) = node.cli_raw(&Vec::from_iter(line.split(' ')))?;
        ensure!(code == Some(exit_code), "{line}: {document}");
        ensure!(document["error"]["reason"] == reason, "{line}: {document}");
    }

    rkv(node, "raft set-members orders node2,node3")?;
    let elected = rkv(node, "raft elect orders node3")?;
    ensure!(elected["groups"][0]["leader"] == "node3", "{elected}");
    ensure!(
        elected["options"] == json!({"heartbeat_ms": 100}),
        "{elected}"
    );
    let mut redis = node.redis()?;
    redis.call(&["RKV.USE", "orders"])?;
    ensure!(redis.call(&["SET", "k", "v"])?.text() == "OK");
    let samples = [
        r#"rkv_raft_role{keyspace="orders",shard="0",role="leader"} 1"#,
        r#"rkv_raft_voters{keyspace="orders",shard="0"} 2"#,
        r#"rkv_raft_follower_lag_entries{keyspace="orders",shard="0",node="node2"} 0"#,
    ];
    eventually("the leader's metrics", || {
        let metrics = cluster.nodes[2].metrics().unwrap_or_default();
        samples
            .iter()
            .all(|it| metrics.lines().any(|line| line == *it))
    })?;
    cluster.settle()?;

    rkv(node, "cluster leave node3")?;
    let plan = rkv(node, "cluster plan")?["warnings"].to_string();
    ensure!(
        plan.contains("node3 is a chosen member of orders"),
        "{plan}"
    );
    rkv(node, "cluster commit")?;
    eventually("a substitute for node3", || {
        let status = rkv(node, "raft status orders").unwrap_or_default();
        let group = &status["groups"][0];
        group["is_placed"] == true && group["placement"] == json!(["node1", "node2"])
    })?;
    ensure!(redis.call(&["GET", "k"])?.text() == "v");
    let removed = rkv(node, "raft remove-server orders node3")?;
    ensure!(
        removed["groups"][0]["placement"] == json!(["node2"]),
        "{removed}"
    );
    let reset = rkv(node, "raft reset-members orders")?;
    ensure!(reset["chosen_members"] == json!([]), "{reset}");
    Ok(())
}
