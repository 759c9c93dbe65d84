//! The values that CONFIG SET stores in the cluster in standalone mode.

use std::time::Duration;

use anyhow::{Result, ensure};

use rkv_ct::processes::{Node, Processes, Redis, eventually, use_production_timings};

use super::messages::texts;
use super::redis_users::expect;
use super::stored_users::{expect_first, restart_all, three_nodes};

const STANDALONE: (&str, &str) = ("RKV_REDIS__MODE", "standalone");

fn value(node: &Node, name: &str) -> Result<String> {
    let reply = node.redis()?.call(&["CONFIG", "GET", name])?;
    Ok(texts(&reply).pop().unwrap_or_default())
}

fn expect_values(cluster: &Processes, values: &[(&str, &str)]) -> Result<()> {
    for node in &cluster.nodes {
        for (name, expected) in values {
            let value = value(node, name)?;
            ensure!(value == *expected, "{name} on {}: {value}", node.name);
        }
    }
    Ok(())
}

#[test]
fn values_reach_all_nodes_and_override_the_configuration_after_a_restart() -> Result<()> {
    let mut cluster = three_nodes(&[STANDALONE, ("RKV_REDIS__NOTIFY_KEYSPACE_EVENTS", "KA")])?;
    let line = "CONFIG SET stream-node-max-entries 2 notify-keyspace-events E$ hz 20";
    expect_first(&cluster.nodes[0], line, "OK")?;
    expect_first(&cluster.nodes[1], "CONFIG SET lua-time-limit 9000", "OK")?;
    expect_first(&cluster.nodes[2], "CONFIG SET hz 30 timeout never", "ERR")?;
    let values = [
        ("stream-node-max-entries", "2"),
        ("notify-keyspace-events", "$E"),
        ("busy-reply-threshold", "9000"),
        ("hz", "20"),
    ];
    expect_values(&cluster, &values)?;
    restart_all(&mut cluster)?;
    cluster.settle()?;
    // A node that had no majority for five seconds serves before it has read the values.
    for node in &cluster.nodes {
        eventually("the stored values", || {
            value(node, "hz").is_ok_and(|it| it != "10")
        })?;
    }
    expect_values(&cluster, &values)?;

    let (mut subscriber, mut redis) = (cluster.nodes[1].redis()?, cluster.nodes[2].redis()?);
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:set"])?;
    expect(&mut redis, "SET k v", "OK")?;
    ensure!(texts(&subscriber.reply()?) == ["message", "__keyevent@0__:set", "k"]);
    for _ in 0..5 {
        redis.call(&["XADD", "s", "*", "a", "b"])?;
    }
    expect(&mut redis, "XTRIM s MAXLEN ~ 1", "4")
}

#[test]
fn node_that_was_hung_or_down_adopts_the_values() -> Result<()> {
    use_production_timings();
    let mut cluster = three_nodes(&[STANDALONE])?;
    let mut redis = Redis::connect_within(cluster.nodes[1].redis, Duration::from_secs(60))?;
    expect(&mut redis, "CONFIG SET hz 20", "OK")?;
    cluster.settle()?;
    cluster.nodes[0].pause()?;
    expect(&mut redis, "CONFIG SET hz 30", "OK")?;
    ensure!(value(&cluster.nodes[2], "hz")? == "30");
    cluster.nodes[0].resume()?;
    let has_value = |node: &Node, expected: &str| {
        eventually("the node has the value", || {
            value(node, "hz").is_ok_and(|it| it == expected)
        })
    };
    has_value(&cluster.nodes[0], "30")?;
    cluster.settle()?;
    cluster.nodes[2].kill()?;
    expect(&mut redis, "CONFIG SET hz 40", "OK")?;
    cluster.nodes[2].start()?;
    has_value(&cluster.nodes[2], "40")
}

#[test]
fn restore_replaces_the_values_and_a_restart_has_them_at_once() -> Result<()> {
    let mut cluster = Processes::start_with(1, "fjall", "batch", &[STANDALONE])?;
    let node = &mut cluster.nodes[0];
    expect_first(node, "CONFIG SET hz 20", "OK")?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    node.cli(&["backup", &backup])?;
    expect_first(node, "CONFIG SET hz 30 timeout 900", "OK")?;
    let changes = &node.cli(&["restore", "--overwrite", &backup])?["server_state"];
    ensure!(
        changes[0]["name"] == "hz" && changes[1]["change"] == "removed",
        "{changes}"
    );
    eventually("the restored values apply", || {
        let values = ["hz", "timeout"].map(|name| value(node, name).unwrap_or_default());
        values == ["20", "0"]
    })?;
    node.kill()?;
    node.start()?;
    ensure!(value(node, "hz")? == "20");
    Ok(())
}

#[test]
fn values_stay_on_their_node_in_the_default_mode() -> Result<()> {
    let cluster = three_nodes(&[])?;
    expect_first(&cluster.nodes[0], "CONFIG SET hz 20", "OK")?;
    ensure!(value(&cluster.nodes[1], "hz")? == "10");
    Ok(())
}

#[test]
fn only_libraries_keep_a_node_from_joining_or_from_being_restored() -> Result<()> {
    let cluster = Processes::start_with(2, "fjall", "batch", &[STANDALONE])?;
    let (member, joiner) = (&cluster.nodes[0], &cluster.nodes[1]);
    expect_first(member, "CONFIG SET hz 20", "OK")?;
    expect_first(joiner, "CONFIG SET hz 30", "OK")?;
    let mut redis = joiner.redis()?;
    redis.call(&["SCRIPT", "LOAD", "return 1"])?;
    let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
    ensure!(redis.call(&["FUNCTION", "LOAD", library])?.text() == "l");
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    joiner.cli(&["backup", &backup])?;
    let join = ["cluster", "join", &member.peer_address()];
    ensure!(joiner.cli(&join).is_err() && joiner.cli(&["restore", &backup]).is_err());

    expect_first(joiner, "FUNCTION FLUSH", "OK")?;
    cluster.join()?;
    eventually("the joiner has the cluster's value", || {
        value(joiner, "hz").is_ok_and(|it| it == "20")
    })?;
    member.cli(&["restore", &backup])?;
    expect_first(member, "FCALL f 0", "1")
}

#[test]
fn restore_applies_the_memory_limit_to_an_existing_database() -> Result<()> {
    let start = || Processes::start_with(1, "memory", "batch", &[STANDALONE]);
    let (source, target, dir) = (start()?, start()?, tempfile::tempdir()?);
    let limit = "CONFIG SET maxmemory 100000000 maxmemory-policy allkeys-lru";
    expect_first(&source.nodes[0], limit, "OK")?;
    expect_first(&source.nodes[0], "SET k v", "OK")?;
    let backup = dir.path().join("backup").display().to_string();
    source.nodes[0].cli(&["backup", &backup])?;
    expect_first(&target.nodes[0], "DEL k", "0")?;
    target.nodes[0].cli(&["restore", &backup])?;
    let values = [
        ("maxmemory", "100000000"),
        ("maxmemory-policy", "allkeys-lru"),
    ];
    expect_values(&target, &values)
}
