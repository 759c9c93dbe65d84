//! Changing the number of partitions under client load.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Processes, Redis, Reply, entries, expect_all, expect_equal_copies, set_all,
};

/// Writes, reads back and increments a counter in database 1 until stopped. Fails at the first
/// wrong reply.
fn run_client(port: u16, stop: &AtomicBool) -> Result<i64> {
    let (mut plain, mut strong) = (Redis::connect(port)?, Redis::connect(port)?);
    strong.call(&["SELECT", "1"])?;
    let counter = format!("visits{port}");
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        done += 1;
        let (key, value) = (format!("{port}-{}", done % 100), done.to_string());
        let put = plain.call(&["SET", &key, &value])?;
        ensure!(put == Reply::Simple("OK".to_owned()), "SET {key}: {put:?}");
        let got = plain.call(&["GET", &key])?;
        ensure!(got.text() == value, "GET {key}: {got:?}, not {value}");
        let counted = strong.call(&["INCR", &counter])?;
        ensure!(counted == Reply::Integer(done), "{counted:?}, not {done}");
    }
    Ok(done)
}

/// Stages and commits a resize, and waits until the cluster has settled.
fn resize(cluster: &Processes, partitions: u16) -> Result<()> {
    let asked = partitions.to_string();
    cluster.nodes[1].cli(&["cluster", "resize", &asked])?;
    let plan = cluster.nodes[0].cli(&["cluster", "plan"])?;
    let id = plan["plan"].as_str().context("no plan is staged")?;
    cluster.nodes[0].cli(&["cluster", "commit", "--plan", id])?;
    cluster.settle()?;
    let ring = cluster.nodes[0].cli(&["cluster", "ring"])?;
    ensure!(ring["partitions"] == partitions, "{ring}");
    Ok(())
}

#[test]
fn resize_is_invisible_to_clients() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..3_000))?;
    let stop = AtomicBool::new(false);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.redis).collect();
    let written = std::thread::scope(|scope| {
        let clients = ports
            .iter()
            .map(|port| scope.spawn(|| run_client(*port, &stop)));
        let clients: Vec<_> = clients.collect();
        let resized = resize(&cluster, 64).and_then(|()| resize(&cluster, 16));
        stop.store(true, Ordering::Relaxed);
        let mut written = 0;
        for client in clients {
            let done = client.join().expect("a client does not panic")?;
            ensure!(done > 0, "the client sent no requests");
            written += done.min(100);
        }
        resized.map(|()| written)
    })?;
    // The resize survives a crash of every node.
    for node in &mut cluster.nodes {
        node.kill()?;
        node.start()?;
    }
    cluster.settle()?;
    for node in &cluster.nodes {
        expect_all(&mut node.redis()?, entries(0..3_000))?;
    }
    let mut redis = cluster.nodes[0].redis()?;
    expect_equal_copies(&mut redis, "key7")?;
    let size = redis.call(&["DBSIZE"])?;
    ensure!(size == Reply::Integer(3_000 + written), "{size:?}");
    Ok(())
}
