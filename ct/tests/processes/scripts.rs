//! Scripts and transactions at the boundaries of Raft keyspaces and of the node's limits.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis};

use super::messages::strong;

fn expect(redis: &mut Redis, args: &[&str], prefix: &str) -> Result<()> {
    let reply = redis.call(args)?.text();
    ensure!(reply.starts_with(prefix), "{args:?}: {reply:?}");
    Ok(())
}

#[test]
fn script_that_runs_out_of_memory_has_no_effect() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = strong(cluster.nodes[0].redis)?;
    for script in [
        "redis.call('set', 'w', 1) return #string.rep('x', 1e9)",
        "redis.call('set', 'w', 1) pcall(string.rep, 'x', 1e9) return 1",
    ] {
        expect(&mut redis, &["EVAL", script, "0"], "ERR")?;
        expect(&mut redis, &["EXISTS", "w"], "0")?;
    }
    Ok(())
}

#[test]
fn script_stays_in_its_slot_before_the_keyspace_splits() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.cli(&["keyspace", "create", "big", "rule=strong", "shards=1..16"])?;
    let mut redis = node.redis()?;
    expect(&mut redis, &["RKV.USE", "big"], "OK")?;
    for (call, prefix) in [
        ("redis.call('set', 'other', 1)", "CROSSSLOT"),
        ("redis.pcall('get', 'other')", "CROSSSLOT"),
        ("pcall(redis.call, 'mget', KEYS[1], 'other')", "CROSSSLOT"),
        ("redis.call('dbsize')", "ERR"),
        ("redis.call('keys', '*')", "ERR"),
        ("redis.call('scan', 0)", "ERR"),
    ] {
        let script = format!("redis.call('set', KEYS[1], 1) {call}");
        expect(&mut redis, &["EVAL", &script, "1", "{a}1"], prefix)?;
        expect(&mut redis, &["EXISTS", "{a}1"], "0")?;
    }
    let script = "return redis.call('set', '{a}2', 1)";
    expect(&mut redis, &["EVAL", script, "0"], "CROSSSLOT")?;
    expect(&mut redis, &["EVAL", script, "1", "{a}1"], "OK")?;
    // Database 1 never splits.
    expect(&mut strong(node.redis)?, &["EVAL", script, "0"], "OK")
}

#[test]
fn loaded_script_survives_one_off_scripts() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = strong(cluster.nodes[0].redis)?;
    let digest = redis.call(&["SCRIPT", "LOAD", "return 7"])?.text();
    let comment = "x".repeat(1 << 20);
    for number in 0..66 {
        let script = format!("return {number} --{comment}");
        ensure!(redis.call(&["EVAL", &script, "0"])?.text() == number.to_string());
    }
    expect(&mut redis, &["EVALSHA", &digest, "0"], "7")
}

#[test]
fn switching_to_a_strong_keyspace_is_rejected_when_queued() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = cluster.nodes[0].redis()?;
    for switch in [["SELECT", "1"], ["RKV.USE", "strong"]] {
        expect(&mut redis, &["MULTI"], "OK")?;
        expect(&mut redis, &["SET", "before", "1"], "QUEUED")?;
        expect(&mut redis, &switch, "ERR")?;
        expect(&mut redis, &["SET", "x", "1"], "QUEUED")?;
        expect(&mut redis, &["EXEC"], "EXECABORT")?;
        expect(&mut redis, &["EXISTS", "before", "x"], "0")?;
    }
    let get = ["RKV.GET", "x", "KEYSPACE", "strong"];
    expect(&mut redis, &get, "ERR 'strong' is a Raft keyspace")
}
