//! The committed sample of format 1, which every later release must restore.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, binary, eventually};

use super::{Site, await_backup, expect, expect_refusal};

const SAMPLE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/samples/continuous-backup-1.tar.gz"
);
/// A file beside the objects, with the time before the FLUSHALL.
const TIME_FILE: &str = "before-flush";
const LIBRARY: &str =
    "#!lua name=shop\nredis.register_function('greet', function() return 'hello' end)";

/// A write, a read and its reply. `K` is a key prefix, and `MANY` stands for 600 pairs of numbers.
const KEYS: [(&str, &str, &str); 9] = [
    ("SET K:text hello", "GET K:text", "hello"),
    (
        "SET K:ttl a PXAT 4000000000000",
        "PEXPIRETIME K:ttl",
        "4000000000000",
    ),
    ("SETRANGE K:long 100000 end", "GETRANGE K:long -3 -1", "end"),
    ("HSET K:small field value", "HGET K:small field", "value"),
    ("HSET K:hash MANY", "HGET K:hash 599", "599"),
    ("SADD K:set MANY", "SISMEMBER K:set 599", "1"),
    ("ZADD K:zset MANY", "ZCOUNT K:zset 100 +inf", "500"),
    ("RPUSH K:list MANY", "LINDEX K:list 1000", "500"),
    ("XADD K:stream 1-1 field value", "XLEN K:stream", "1"),
];

pub(super) fn write_server_state(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    let reply = redis.call(&["FUNCTION", "LOAD", LIBRARY])?;
    ensure!(reply.text() == "shop", "{reply:?}");
    expect(
        &mut redis,
        "ACL SETUSER app on >sample-password ~* +@all",
        "OK",
    )
}

pub(super) fn verify_server_state(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    eventually("the user", || {
        expect(&mut redis, "AUTH app sample-password", "OK").is_ok()
    })?;
    expect(&mut redis, "SELECT 1", "OK")?;
    expect(&mut redis, "FCALL greet 1 key", "hello")
}

fn write_keys(node: &Node, prefix: &str) -> Result<()> {
    let many = String::from_iter((0..600).map(|it| format!("{it} {it} ")));
    let mut redis = node.keyspace("orders")?;
    for (write, ..) in KEYS {
        let line = write.replace("K:", prefix).replace("MANY", &many);
        let reply = redis.call(&Vec::from_iter(line.split_whitespace()))?;
        ensure!(!matches!(reply, Reply::Error(_)), "{write}: {reply:?}");
    }
    Ok(())
}

fn verify_keys(node: &Node, prefixes: &[&str]) -> Result<()> {
    let mut redis = node.keyspace("orders")?;
    for prefix in prefixes {
        for (_, read, reply) in KEYS {
            expect(&mut redis, &read.replace("K:", prefix), reply)?;
        }
    }
    expect(
        &mut redis,
        "DBSIZE",
        &(prefixes.len() * KEYS.len()).to_string(),
    )
}

/// Returns the last entry of a directory whose name ends with `suffix`.
pub(super) fn last_entry(dir: &Path, suffix: &str) -> Result<PathBuf> {
    let paths = fs::read_dir(dir)?.flatten().map(|it| it.path());
    let last = paths
        .filter(|it| it.to_string_lossy().ends_with(suffix))
        .max();
    last.with_context(|| format!("no *{suffix} in {}", dir.display()))
}

/// Kills a slow restore once it has begun to fill its staged keyspace.
pub(super) fn interrupt_restore(node: &Node, url: &str, keyspace: &str) -> Result<()> {
    eventually("the end of the last restore", || {
        !super::has_alarm(node, "restoring")
    })?;
    let mut command = Command::new(binary());
    command.args([
        "restore",
        url,
        "--keyspace",
        keyspace,
        "--replace",
        "--rate",
        "1",
    ]);
    let mut child = command
        .env("RKV_NODE", format!("127.0.0.1:{}", node.http))
        .spawn()?;
    let result = eventually("the restore", || super::has_alarm(node, "restoring"));
    child.kill()?;
    child.wait()?;
    result
}

fn verify_archive(archive: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = dir.path().to_str().context("the path is not UTF-8")?;
    ensure!(
        Command::new("tar")
            .args(["-xzf", archive, "-C", url])
            .status()?
            .success()
    );
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.cli(&["backup", "--check", url])?;
    node.cli(&[
        "restore",
        url,
        "--at",
        &fs::read_to_string(dir.path().join(TIME_FILE))?,
    ])?;
    verify_server_state(node)?;
    ensure!(node.document("keyspaces/orders")?["properties"]["shards"] == 2);
    // New collections must not reuse the IDs of restored ones.
    write_keys(node, "new:")?;
    verify_keys(node, &["base:", "log:", "new:"])?;
    interrupt_restore(node, url, "orders")?;
    ensure!(node.cli(&["restore", "--abandon", "orders"])?["abandoned"] == true);
    verify_keys(node, &["base:", "log:", "new:"])?;
    interrupt_restore(node, url, "orders")?;
    node.cli(&["restore", url, "--replace"])?;
    verify_keys(node, &["last:"])?;

    let chain = last_entry(&dir.path().join("chains"), "_orders")?;
    let segment = last_entry(&last_entry(&chain.join("log"), "")?, ".segment")?;
    fs::write(&segment, "damaged")?;
    let name = segment.to_string_lossy();
    expect_refusal(node, &["backup", "--check", url], &name)?;
    let message = expect_refusal(node, &["restore", url, "--replace"], &name)?;
    verify_keys(node, &["last:"])?;
    let (_, rest) = message.split_once("before it is ").context("no time")?;
    let latest = rest.split(';').next().context("no time")?;
    node.cli(&[
        "restore",
        url,
        "--keyspace",
        "orders",
        "--replace",
        "--at",
        latest,
    ])?;
    verify_keys(node, &["base:", "log:"])
}

#[test]
fn sample_of_format_1_is_restored_and_damage_to_it_is_named() -> Result<()> {
    verify_archive(SAMPLE)
}

#[test]
#[ignore = "writes a sample for a new format to target/tmp"]
fn new_sample_is_restored() -> Result<()> {
    let site = Site::start(1, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["backup", "--continuous", "stop"])?;
    node.cli(&["keyspace", "create", "orders", "rule=strong", "shards=2"])?;
    write_server_state(node)?;
    write_keys(node, "base:")?;
    node.cli(&["backup", "--continuous", "start"])?;
    await_backup(node)?;
    write_keys(node, "log:")?;
    fs::write(
        Path::new(&site.url).join(TIME_FILE),
        await_backup(node)?.to_string(),
    )?;
    expect(&mut node.keyspace("orders")?, "FLUSHALL", "OK")?;
    write_keys(node, "last:")?;
    await_backup(node)?;
    drop(site.cluster);
    let archive = concat!(env!("CARGO_TARGET_TMPDIR"), "/continuous-backup.tar.gz");
    ensure!(
        Command::new("tar")
            .args(["-czf", archive, "-C", &site.url, "."])
            .status()?
            .success()
    );
    verify_archive(archive)
}
