//! Keyspaces on real nodes: created, used through each, kept over a restart, dropped while one is away.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Redis, eventually};
use serde_json::Value;

/// Says a command, and expects this reply.
fn expect(redis: &mut Redis, line: &str, expected: &str) -> Result<()> {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = redis.call(&words)?.text();
    ensure!(reply == expected, "{line}: {reply:?}, not {expected:?}");
    Ok(())
}

/// The exit code and the reason word of `rkv ...`, where that is refused.
fn refused(node: &Node, line: &str) -> Result<(Option<i32>, String)> {
    let args: Vec<&str> = line.split(' ').collect();
    let (code, document) = node.cli_raw(&args)?;
    let reason = document["error"]["reason"].as_str();
    Ok((code, reason.unwrap_or_default().to_owned()))
}

/// Whether a node's copies have so many entries, traces among them.
fn holds(node: &Node, entries: u64) -> bool {
    let line = format!("rkv_copies_entries {entries}");
    let metrics = node.metrics().unwrap_or_default();
    metrics.lines().any(|it| it == line)
}

/// Lost without it: a keyspace that some node does not know, forgets, or mixes with another; and data of a dropped one that comes
/// back with a node that was away.
#[test]
fn a_keyspace_is_the_same_on_all_nodes_until_it_is_dropped() -> Result<()> {
    let mut cluster = Processes::start(3, "fjall", "batch")?;
    cluster.join()?;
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
        // Its answer may be late; what counts is that the keyspace is gone.
        let _ = one.cli_raw(&["keyspace", "drop", "orders", "--yes"]);
        let shown = refused(one, "keyspace show orders");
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
        eventually("only the keys of default are left", || holds(node, 3))?;
    }
    Ok(())
}

/// Lost without it: a mistake changes something, or is told in a way that nobody can act on.
#[test]
fn mistakes_are_told_and_change_nothing() -> Result<()> {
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
        let told = refused(one, &format!("keyspace {line}"))?;
        ensure!(told == (Some(code), reason.to_owned()), "{line}: {told:?}");
    }
    let after = one.cli(&["cluster", "status"])?;
    let is_same = before["ring_digest"] == after["ring_digest"];
    ensure!(is_same, "{before} became {after}");
    // What lies in a keyspace of its own would mix with one of the same number.
    let mut redis = one.redis()?;
    expect(&mut redis, "RKV.USE orders", "OK")?;
    expect(&mut redis, "SET k v", "OK")?;
    let join = format!("cluster join 127.0.0.1:{}", other.peer);
    let told = refused(one, &join)?;
    let expected = (Some(4), "has_keyspace_data".to_owned());
    ensure!(told == expected, "{told:?}");
    one.cli(&["keyspace", "drop", "orders", "--yes"])?;
    // Two histories of one strong keyspace do not merge.
    expect(&mut redis, "SELECT 1", "OK")?;
    expect(&mut redis, "SET k v", "OK")?;
    let told = refused(one, &join)?;
    ensure!(told == (Some(4), "has_strong_data".to_owned()), "{told:?}");
    expect(&mut redis, "APPEND k w", "2")?;
    expect(&mut redis, "FLUSHDB", "OK")?;
    // A node without any data would reject reads too.
    expect(&mut one.redis()?, "SET own v", "OK")?;
    let told = refused(one, &join)?;
    ensure!(told.0 == Some(0), "{told:?}");
    // What is written until it is a member there would be lost.
    let reply = redis.call(&["SET", "k", "v"])?.text();
    ensure!(reply.starts_with("TRYAGAIN"), "{reply}");
    expect(&mut redis, "GET k", "")?;
    other.cli(&["cluster", "clear"])?;
    eventually("it stays, and takes writes", || {
        expect(&mut redis, "SET k v", "OK").is_ok()
    })
}

/// Lost without it: a node of the released version loses its voice when somebody creates a keyspace.
#[test]
fn a_released_member_is_named_before_anything_is_written() -> Result<()> {
    let Some(released) = std::env::var_os("RKV_OLD_BIN") else {
        println!("skipped: RKV_OLD_BIN names no released binary");
        return Ok(());
    };
    let mut cluster = Processes::start(3, "fjall", "batch")?;
    cluster.nodes[2].stop()?;
    cluster.nodes[2].program = Some(released.into());
    cluster.nodes[2].start()?;
    cluster.join()?;
    eventually("node3 is named", || {
        let told = refused(&cluster.nodes[0], "keyspace create orders");
        told.is_ok_and(|(_, reason)| reason == "too_old")
    })?;
    let digest = |node: &Node| -> Result<Value> {
        Ok(node.cli(&["cluster", "status"])?["ring_digest"].clone())
    };
    let is_one_ring = digest(&cluster.nodes[0])? == digest(&cluster.nodes[2])?;
    ensure!(is_one_ring, "they have different rings");
    cluster.nodes[2].stop()?;
    cluster.nodes[2].program = None;
    cluster.nodes[2].start()?;
    eventually("a keyspace once all are new", || {
        let told = refused(&cluster.nodes[0], "keyspace create orders");
        told.is_ok_and(|(code, _)| code == Some(0))
    })?;
    let status = cluster.nodes[2].cli(&["status"])?;
    ensure!(status["ring_version"] == 2, "{status}");
    Ok(())
}
