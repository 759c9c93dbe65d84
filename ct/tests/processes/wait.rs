//! WAIT in a quorum keyspace, on clusters with a failed disk or fewer than n nodes.

use anyhow::{Result, ensure};
use rkv_ct::processes::{NodeOptions, Processes, Redis, Reply, eventually};
use serde_json::json;

/// One write of each kind.
const WRITES: [&str; 5] = ["SET k v", "SADD s x", "HSET h f v", "ZADD z 1 x", "INCR c"];

fn start(nodes: usize) -> Result<Processes> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "always".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(nodes, options)?;
    cluster.join()?;
    cluster.nodes[0].cli(&["keyspace", "set", "default", "counters=true"])?;
    cluster.settle()?;
    Ok(cluster)
}

/// Checks the reply to WAIT after each kind of write.
fn expect_replicas(redis: &mut Redis, expected: i64) -> Result<()> {
    for write in WRITES {
        let reply = redis.call(&Vec::from_iter(write.split(' ')))?;
        ensure!(!matches!(reply, Reply::Error(_)), "{write}: {reply:?}");
        let reply = redis.call(&["WAIT", "2", "2000"])?;
        ensure!(reply == Reply::Integer(expected), "{write}: {reply:?}");
    }
    Ok(())
}

#[test]
fn owner_with_a_full_disk_is_not_counted() -> Result<()> {
    let cluster = start(3)?;
    cluster.nodes[2].set_faults(&json!({"disk": "full"}))?;
    expect_replicas(&mut cluster.nodes[0].redis()?, 1)
}

#[test]
fn each_of_two_nodes_counts_once() -> Result<()> {
    let mut cluster = start(2)?;
    let mut redis = cluster.nodes[0].redis()?;
    expect_replicas(&mut redis, 1)?;

    cluster.nodes[1].kill()?;
    // The remaining node has two of the three positions of about half of the keys.
    let mut number = 0;
    eventually("one node acknowledges a write", || {
        number += 1;
        // Ends the series of the failed writes.
        let _ = redis.call(&["WAIT", "0", "0"]);
        let reply = redis.call(&["SET", &format!("k{number}"), "v"]);
        reply.is_ok_and(|it| it.text() == "OK")
    })?;
    let reply = redis.call(&["WAIT", "1", "100"])?;
    ensure!(reply == Reply::Integer(0), "{reply:?}");
    Ok(())
}
