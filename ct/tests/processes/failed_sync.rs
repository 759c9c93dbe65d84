//! A sync that fails and loses the unsynced bytes, as on Linux, loses no acknowledged write.

use anyhow::{Result, ensure};
use rkv_ct::damage::operator::await_layout;
use rkv_ct::disk::BadDisk;
use rkv_ct::pending_unless;
use rkv_ct::processes::{Node, NodeOptions, Processes, run_on_disk};
use rkv_ct::transient::{check_reply, retry};

const DATABASES: [&str; 2] = ["0", "1"];

/// Sends a command to a database. Fails if the reply is an error.
fn call(node: &Node, database: &str, command: &[&str]) -> Result<String> {
    let mut redis = node.redis()?;
    ensure!(redis.call(&["SELECT", database])?.text() == "OK");
    Ok(check_reply(redis.call(command)?)?.text())
}

fn expect_value(node: &Node, expected: &str) -> Result<()> {
    for database in DATABASES {
        let value = retry(|| call(node, database, &["GET", "c"]))?;
        ensure!(value == expected, "c is {value:?} in database {database}");
    }
    Ok(())
}

/// Fails the first sync of the files with `part` in their path that follows acknowledged writes.
fn fail_sync_after_writes(backend: &str, durability: &str, part: &str) -> Result<()> {
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    // With durability `batch`, the writes are still unsynced when the fault starts.
    environment.push(("RKV_STORAGE__SYNC_INTERVAL_MS".into(), "1000".into()));
    let options = NodeOptions {
        backend: backend.to_owned(),
        durability: durability.to_owned(),
        environment,
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(1, options)?;
    let node = &mut cluster.nodes[0];
    let set = |value| DATABASES.map(|database| call(node, database, &["SET", "c", value]));
    set("1").into_iter().try_for_each(|it| it.map(drop))?;
    if backend == "fjall" {
        await_layout(node)?;
    }
    disk.set(&format!("lose 0 {part}"))?;
    set("100").into_iter().try_for_each(|it| it.map(drop))?;
    disk.set(&format!("lose 1 {part}"))?;
    retry(|| {
        // This write causes a sync, and may fail with it.
        let _ = call(node, "0", &["SET", "other", "value"]);
        let log = std::fs::read_to_string(node.log())?;
        pending_unless!(log.contains("Input/output error"), "no sync has failed");
        Ok(())
    })?;

    for database in DATABASES {
        retry(|| call(node, database, &["SET", "other", "value"]))?;
    }
    expect_value(node, "100")?;
    ensure!(call(node, "1", &["INCR", "c"])? == "101");
    call(node, "1", &["DECR", "c"])?;
    node.kill()?;
    disk.mend()?;
    node.start()?;
    expect_value(node, "100")
}

#[test]
fn fjall_keeps_synced_writes() -> Result<()> {
    run_on_disk();
    fail_sync_after_writes("fjall", "always", "/fjall.log/")
}

#[test]
fn fjall_keeps_writes_that_were_acknowledged_before_their_sync() -> Result<()> {
    run_on_disk();
    fail_sync_after_writes("fjall", "batch", "/fjall.log/")
}

#[test]
fn sled_keeps_synced_writes() -> Result<()> {
    run_on_disk();
    fail_sync_after_writes("sled", "always", "/sled/db")
}
