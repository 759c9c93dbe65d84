//! Database 1 on nodes that are full or cut off.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{NodeOptions, Processes, Redis, eventually, use_production_timings};

/// Writes 64 KiB values until one is rejected, then checks what must keep working.
fn expect_oom(redis: &mut Redis) -> Result<()> {
    let value = "x".repeat(64 << 10);
    let mut error = None;
    for number in 0..1_000 {
        let reply = redis
            .call(&["SET", &format!("key{number}"), &value])?
            .text();
        if reply != "OK" {
            error = Some(reply);
            break;
        }
    }
    ensure!(
        error.as_ref().is_some_and(|it| it.starts_with("OOM ")),
        "{error:?}"
    );
    ensure!(redis.call(&["GET", "first"])?.text() == "1");
    ensure!(redis.call(&["DEL", "first"])?.text() == "1");
    ensure!(redis.call(&["FLUSHDB"])?.text() == "OK");
    Ok(())
}

fn expect_writes(redis: &mut Redis) -> Result<()> {
    eventually("writes to be accepted again", || {
        let reply = redis.call(&["SET", "first", "1"]);
        reply.is_ok_and(|reply| reply.text() == "OK")
    })
}

#[test]
fn full_memory_rejects_new_data_and_recovers_after_flush() -> Result<()> {
    let limit = ("RKV_LIMITS__MEMORY_BYTES", "8000000");
    let cluster = Processes::start_with(1, "memory", "batch", &[limit])?;
    let mut redis = cluster.nodes[0].database(1)?;
    expect_writes(&mut redis)?;
    expect_oom(&mut redis)?;
    expect_writes(&mut redis)
}

#[test]
fn full_disks_reject_new_data_and_serve_deletes() -> Result<()> {
    let disk = BadDisk::new()?;
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment: disk.environment(),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(3, shape)?;
    cluster.join()?;
    let mut redis = cluster.nodes[1].database(1)?;
    expect_writes(&mut redis)?;
    cluster.settle()?;
    disk.set("free 1000000 /node")?;
    expect_oom(&mut redis)?;
    disk.mend()?;
    expect_writes(&mut redis)
}

#[test]
fn node_without_a_majority_disconnects_waiting_clients_and_fails_fast() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster(3, "fjall")?;
    let mut worker = cluster.nodes[0].database(1)?;
    expect_writes(&mut worker)?;
    cluster.settle()?;
    let mut subscriber = cluster.nodes[0].redis()?;
    subscriber.call(&["SUBSCRIBE", "news"])?;

    cluster.nodes[1].kill()?;
    cluster.nodes[2].kill()?;
    let blocked = worker.call(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]);
    for result in [blocked, subscriber.reply()] {
        let is_closed = result
            .as_ref()
            .is_err_and(|it| it.to_string().contains("closed"));
        ensure!(is_closed, "{result:?}");
    }
    let mut redis = cluster.nodes[0].database(1)?;
    let start = Instant::now();
    let reply = redis.call(&["SET", "k", "v"])?.text();
    ensure!(reply.starts_with("LOADING "), "{reply}");
    ensure!(
        start.elapsed() < Duration::from_secs(5),
        "it waited for a leader"
    );

    cluster.nodes[1].start()?;
    expect_writes(&mut redis)
}
