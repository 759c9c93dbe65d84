//! Keyspaces on real nodes: creation, use, restarts, and a drop while a node is down.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, Redis, binary, eventually};
use serde_json::Value;

/// Runs a command and checks its reply.
fn expect(redis: &mut Redis, line: &str, expected: &str) -> Result<()> {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = redis.call(&words)?.text();
    ensure!(reply == expected, "{line}: {reply:?}, not {expected:?}");
    Ok(())
}

/// Runs `rkv` and returns its exit code and the `reason` of its error, if any.
fn exit_and_reason(node: &Node, line: &str) -> Result<(Option<i32>, String)> {
    let args: Vec<&str> = line.split(' ').collect();
    let (code, document) = node.cli_raw(&args)?;
    let reason = document["error"]["reason"].as_str();
    Ok((code, reason.unwrap_or_default().to_owned()))
}

/// Returns whether the node's replicas store exactly `entries` entries, including tombstones.
fn has_entries(node: &Node, entries: u64) -> bool {
    let line = format!("rkv_copies_entries {entries}");
    let metrics = node.metrics().unwrap_or_default();
    metrics.lines().any(|it| it == line)
}

/// Also verifies that a node that missed the drop does not bring the data back.
#[test]
fn keyspace_is_consistent_on_all_nodes_until_dropped() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let create = ["keyspace", "create", "orders", "w=2", "ttl_ms=3600000"];
    let created = cluster.nodes[1].cli(&create)?;
    ensure!(created["keyspace"]["properties"]["w"] == 2, "{created}");
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut redis = node.redis()?;
        expect(&mut redis, &format!("SET k{at} default"), "OK")?;
        expect(&mut redis, "RKV.USE orders", "OK")?;
        expect(&mut redis, &format!("GET k{at}"), "")?;
        expect(&mut redis, &format!("SET k{at} orders"), "OK")?;
        expect(&mut redis, &format!("TTL k{at}"), "3600")?;
    }
    for at in 0..3 {
        cluster.nodes[at].stop()?;
        cluster.nodes[at].start()?;
        cluster.settle()?;
    }
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        for name in ["orders", "default"] {
            expect(&mut redis, &format!("RKV.USE {name}"), "OK")?;
            expect(&mut redis, "GET k1", name)?;
            eventually("3 keys", || expect(&mut redis, "DBSIZE", "3").is_ok())?;
        }
    }
    cluster.nodes[2].kill()?;
    eventually("a drop without node3", || {
        let one = &cluster.nodes[0];
        // The command may time out. Only the result matters.
        let _ = one.cli_raw(&["keyspace", "drop", "orders", "--yes"]);
        let shown = exit_and_reason(one, "keyspace show orders");
        shown.is_ok_and(|(_, reason)| reason == "no_such_keyspace")
    })?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    cluster.nodes[0].cli(&["keyspace", "create", "orders"])?;
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        expect(&mut redis, "GET k1", "default")?;
        expect(&mut redis, "RKV.USE orders", "OK")?;
        expect(&mut redis, "GET k1", "")?;
        expect(&mut redis, "DBSIZE", "0")?;
        eventually("only the keys of default are left", || has_entries(node, 3))?;
    }
    Ok(())
}

#[test]
fn invalid_keyspace_commands_give_a_reason_and_change_nothing() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let (one, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    one.cli(&["keyspace", "create", "orders"])?;
    let before = one.cli(&["cluster", "status"])?;
    for (line, code, reason) in [
        ("create orders", 4, "keyspace_exists"),
        ("create a%b", 2, "bad_name"),
        ("create a colour=red", 2, "bad_property"),
        ("create a n=9", 2, "bad_property"),
        ("create a rule=multi", 2, "bad_property"),
        ("set orders w=0", 2, "bad_property"),
        ("set nowhere w=1", 2, "no_such_keyspace"),
        ("show nowhere", 2, "no_such_keyspace"),
        ("drop nowhere --yes", 2, "no_such_keyspace"),
        ("drop default --yes", 4, "built_in"),
    ] {
        let outcome = exit_and_reason(one, &format!("keyspace {line}"))?;
        ensure!(
            outcome == (Some(code), reason.to_owned()),
            "{line}: {outcome:?}"
        );
    }
    let after = one.cli(&["cluster", "status"])?;
    let is_same = before["ring_digest"] == after["ring_digest"];
    ensure!(is_same, "{before} became {after}");
    // The data of a custom keyspace would mix with that of a keyspace with the same number.
    let mut redis = one.redis()?;
    expect(&mut redis, "RKV.USE orders", "OK")?;
    expect(&mut redis, "SET k v", "OK")?;
    let join = format!("cluster join 127.0.0.1:{}", other.peer);
    let outcome = exit_and_reason(one, &join)?;
    let expected = (Some(4), "has_keyspace_data".to_owned());
    ensure!(outcome == expected, "{outcome:?}");
    one.cli(&["keyspace", "drop", "orders", "--yes"])?;
    // Two histories of one Raft keyspace do not merge.
    expect(&mut redis, "SELECT 1", "OK")?;
    expect(&mut redis, "SET k v", "OK")?;
    let outcome = exit_and_reason(one, &join)?;
    ensure!(
        outcome == (Some(4), "has_strong_data".to_owned()),
        "{outcome:?}"
    );
    expect(&mut redis, "APPEND k w", "2")?;
    expect(&mut redis, "FLUSHDB", "OK")?;
    // A node without any data would reject reads too.
    expect(&mut one.redis()?, "SET own v", "OK")?;
    let outcome = exit_and_reason(one, &join)?;
    ensure!(outcome.0 == Some(0), "{outcome:?}");
    // Writes accepted before the join is committed would be lost.
    let reply = redis.call(&["SET", "k", "v"])?.text();
    ensure!(reply.starts_with("TRYAGAIN"), "{reply}");
    expect(&mut redis, "GET k", "")?;
    other.cli(&["cluster", "clear"])?;
    eventually(
        "the node accepts writes after the join is cancelled",
        || expect(&mut redis, "SET k v", "OK").is_ok(),
    )
}

/// The old member could no longer take part in ring agreement afterwards.
#[test]
#[ignore = "needs a release without keyspaces in RKV_OLD_BIN"]
fn keyspace_creation_is_rejected_while_a_member_is_too_old() -> Result<()> {
    let Some(released) = std::env::var_os("RKV_OLD_BIN") else {
        anyhow::bail!("RKV_OLD_BIN names no released binary");
    };
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(released.into()),
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, shape)?;
    for node in &mut cluster.nodes[..2] {
        node.stop()?;
        node.program = Some(binary().to_owned());
        node.start()?;
    }
    cluster.join()?;
    eventually("node3 is named", || {
        let outcome = exit_and_reason(&cluster.nodes[0], "keyspace create orders");
        outcome.is_ok_and(|(_, reason)| reason == "too_old")
    })?;
    let digest = |node: &Node| -> Result<Value> {
        Ok(node.cli(&["cluster", "status"])?["ring_digest"].clone())
    };
    let is_one_ring = digest(&cluster.nodes[0])? == digest(&cluster.nodes[2])?;
    ensure!(is_one_ring, "they have different rings");
    cluster.nodes[2].stop()?;
    cluster.nodes[2].program = Some(binary().to_owned());
    cluster.nodes[2].start()?;
    eventually("a keyspace once all are new", || {
        let outcome = exit_and_reason(&cluster.nodes[0], "keyspace create orders");
        outcome.is_ok_and(|(code, _)| code == Some(0))
    })?;
    let status = cluster.nodes[2].cli(&["status"])?;
    ensure!(status["ring_version"] == 2, "{status}");
    Ok(())
}
