//! The backup of quorum keyspaces, and its committed sample, which every later release must open.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, eventually};
use serde_json::json;
use tempfile::TempDir;

use crate::large_siblings::{get_large, put_large};

use super::sample::{interrupt_restore, last_entry};
use super::{Site, await_backup, expect, expect_refusal, has_alarm, named, now_ms};

/// Has the directory `backup`, and the data directory `node1` with marks and unacknowledged records.
const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/quorum-log-1.tar.gz");
/// A file beside the objects, with a time before the FLUSHDB.
const TIME_FILE: &str = "before-flush";

/// Writes to database 0, a read and its reply. `K` is a key prefix.
const KEYS: [(&str, &str, &str); 9] = [
    ("SET K:text old, SET K:text new", "GET K:text", "new"),
    (
        "SET K:ttl a PXAT 4000000000000",
        "PEXPIRETIME K:ttl",
        "4000000000000",
    ),
    ("HSET K:hash a 1 b 2, HSET K:hash b 3", "HGET K:hash b", "3"),
    ("SADD K:set a b c, SREM K:set b", "SCARD K:set", "2"),
    ("ZADD K:zset 1 a 2 b", "ZSCORE K:zset b", "2"),
    ("INCRBY K:count 5, DECR K:count", "GET K:count", "4"),
    (
        "HSET K:again a 1, DEL K:again, HSET K:again b 2",
        "HLEN K:again",
        "1",
    ),
    ("SET K:gone a, DEL K:gone", "EXISTS K:gone", "0"),
    ("SET K:expired a PX 1", "EXISTS K:expired", "0"),
];

fn write_keys(node: &Node, prefix: &str) -> Result<()> {
    let mut redis = node.redis()?;
    let siblings = [
        "RKV.PUT K:cart figs KEYSPACE carts",
        "RKV.PUT K:cart nuts KEYSPACE carts",
    ];
    for write in KEYS.iter().flat_map(|it| it.0.split(", ")).chain(siblings) {
        let reply = redis.call(&Vec::from_iter(write.replace("K:", prefix).split(' ')))?;
        ensure!(!matches!(reply, Reply::Error(_)), "{write}: {reply:?}");
    }
    Ok(())
}

fn verify_keys(node: &Node, prefixes: &[&str]) -> Result<()> {
    let mut redis = node.redis()?;
    for prefix in prefixes {
        for (_, read, expected) in KEYS {
            let reply = redis.call(&Vec::from_iter(read.replace("K:", prefix).split(' ')))?;
            ensure!(reply.text() == expected, "{read} of {prefix} {reply:?}");
        }
        let cart = node.cli(&["get", "--keyspace", "carts", &format!("{prefix}cart")])?;
        ensure!(
            cart["siblings"].as_array().map(Vec::len) == Some(2),
            "{cart}"
        );
    }
    expect(&mut redis, "EXISTS deleted", "0")
}

/// Starts a backup with keys in its base, and keys that only its log has or deletes.
fn start_site(nodes: usize) -> Result<Site> {
    let site = Site::stopped(nodes, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "set", "default", "counters=true"])?;
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    write_keys(node, "base:")?;
    expect(&mut node.redis()?, "SET deleted a", "OK")?;
    node.cli(&["backup", "--continuous", "start"])?;
    let catalogs = Path::new(&site.url).join("catalogs");
    ensure!(catalogs.is_dir() && !contains(&catalogs, r#""omitted":["default""#));
    eventually("the bases", || {
        node.cli(&["backup", "--continuous", "status"]).is_ok()
    })?;
    write_keys(node, "log:")?;
    expect(&mut node.redis()?, "DEL deleted", "1")?;
    Ok(site)
}

#[test]
fn restore_to_a_second_before_flushdb_has_all_keys_written_five_seconds_before_it() -> Result<()> {
    let site = start_site(3)?;
    let (nodes, url) = (&site.cluster.nodes, site.url.as_str());
    let mut clients = nodes.iter().map(Node::redis).collect::<Result<Vec<_>>>()?;
    let (end_ms, mut writes) = (now_ms() + 6_500, Vec::new());
    while now_ms() < end_ms {
        let (index, sent_ms) = (writes.len(), now_ms());
        expect(
            &mut clients[index % 3],
            &format!("SET key{index} {index}"),
            "OK",
        )?;
        writes.push((sent_ms, now_ms()));
        sleep(Duration::from_millis(5));
    }
    let flush_ms = now_ms();
    expect(&mut clients[0], "FLUSHDB", "OK")?;
    expect(&mut clients[0], "EXISTS key0 base:text", "0")?;
    expect(&mut nodes[0].keyspace("carts")?, "FLUSHDB", "OK")?;

    let at_ms = flush_ms - 1_000;
    let report = nodes[1].cli(&["restore", url, "--at", &at_ms.to_string()])?;
    ensure!(report["omitted"] == json!([]), "{report}");
    verify_keys(&nodes[2], &["base:", "log:"])?;
    // These connections are older than the restored keyspace.
    for (index, (sent_ms, acknowledged_ms)) in writes.into_iter().enumerate() {
        let reply = clients[index % 3].call(&["GET", &format!("key{index}")])?;
        let is_correct = match reply {
            Reply::Bulk(None) => acknowledged_ms > flush_ms - 5_000,
            _ => reply.text() == index.to_string() && sent_ms <= at_ms,
        };
        ensure!(
            is_correct,
            "key{index} of {sent_ms}: {reply:?} after {report}"
        );
    }
    expect(&mut clients[0], "INCR log:count", "5")?;
    expect(&mut clients[1], "FLUSHDB", "OK")?;
    expect(&mut clients[1], "EXISTS key0 log:count", "0")
}

#[test]
fn large_siblings_are_restored_from_the_base_and_the_log() -> Result<()> {
    let site = Site::stopped(1, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    put_large(node, "ab")?;
    node.cli(&["backup", "--continuous", "start"])?;
    await_backup(node)?;
    put_large(node, "cde")?;
    let last = "e".repeat(100);
    eventually("the last value's upload", || {
        contains(Path::new(&site.url), &last)
    })?;
    await_backup(node)?;
    let other = Processes::start(1, "memory", "batch")?;
    other.nodes[0].cli(&["restore", &site.url, "--keyspace", "carts"])?;
    ensure!(get_large(&other.nodes[0])? == "edcba");
    Ok(())
}

#[test]
fn check_lists_a_stall_and_restore_does_not_take_it_for_an_empty_keyspace() -> Result<()> {
    let mut site = Site::stopped(3, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "set", "default", "w=1"])?;
    node.cli(&["backup", "--continuous", "start"])?;
    site.cluster.settle()?;
    await_backup(node)?;
    site.cluster.nodes[2].kill()?;
    let killed_ms = now_ms();
    let target = Processes::start(1, "memory", "batch")?;
    let target = &target.nodes[0];
    let mut stalled_ms = None;
    eventually("the stall", || {
        let (_, report) = target
            .cli_raw(&["backup", "--check", &site.url])
            .unwrap_or_default();
        let stalls = named(&report, "default")["stalls"].as_array();
        stalled_ms = stalls.and_then(|stalls| stalls.last()?["to_ms"].as_u64());
        // The log may still catch up to the time of the kill.
        stalled_ms > Some(killed_ms + 6_000)
    })?;
    let at = stalled_ms.context("no stall")?.to_string();
    expect_refusal(
        target,
        &["restore", &site.url, "--at", &at, "--replace"],
        "had stalled",
    )
    .map(drop)
}

fn verify_backup(url: &str) -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.cli(&["backup", "--check", url])?;
    let at = fs::read_to_string(Path::new(url).join(TIME_FILE))?;
    let report = node.cli(&["restore", url, "--at", &at])?;
    ensure!(named(&report, "default")["keys"] == 14, "{report}");
    expect_refusal(node, &["restore", url], "--replace")?;
    let other_rule = [
        "restore",
        url,
        "--keyspace",
        "carts",
        "--as",
        "default",
        "--replace",
    ];
    expect_refusal(node, &other_rule, "has rule=lww, not siblings")?;
    interrupt_restore(node, url, "default")?;
    ensure!(node.cli(&["restore", "--abandon", "default"])?["abandoned"] == true);
    verify_keys(node, &["base:", "log:"])?;
    eventually("the end of the alarm", || !has_alarm(node, "restoring"))?;

    let report = node.cli(&["restore", url, "--keyspace", "default", "--as", "copy"])?;
    ensure!(report["skipped"][0] == "carts", "{report}");
    expect(&mut node.keyspace("copy")?, "GET last:count", "4")?;
    node.cli(&["restore", url, "--replace"])?;
    verify_keys(node, &["last:"])?;
    expect(&mut node.redis()?, "EXISTS base:text log:hash", "0")
}

/// Returns whether a file below `path` contains `text`.
fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|it| contains(&it.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text)),
    }
}

fn unpack_sample() -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    let mut tar = Command::new("tar");
    ensure!(
        tar.args(["-xzf", SAMPLE, "-C"])
            .arg(dir.path())
            .status()?
            .success()
    );
    Ok(dir)
}

#[test]
fn keyspace_that_the_standby_writes_is_not_replaced() -> Result<()> {
    let dir = unpack_sample()?;
    let url = dir.path().join("backup").display().to_string();
    let settings = [("RKV_CLUSTER__STANDBY_SECRET", "shared")];
    let sites = Processes::start_with(2, "fjall", "batch", &settings)?;
    let primary = &sites.nodes[0];
    sites.nodes[1].cli(&["standby", "follow", &primary.peer_address()])?;
    primary.cli(&["keyspace", "set", "default", "sites=both"])?;
    let restore = ["restore", &url, "--keyspace", "default", "--replace"];
    expect_refusal(primary, &restore, "sites=primary")?;
    primary.cli(&["keyspace", "set", "default", "sites=primary"])?;
    primary.cli(&restore)?;
    expect(&mut primary.redis()?, "GET last:count", "4")
}

#[test]
fn keyspace_that_unreachable_members_can_write_is_not_replaced() -> Result<()> {
    let dir = unpack_sample()?;
    let url = dir.path().join("backup").display().to_string();
    let mut cluster = Processes::cluster(3, "memory")?;
    let restore = ["restore", &url, "--keyspace", "default", "--replace"];
    // The first restore raises the ring's version, which needs all members.
    cluster.nodes[0].cli(&restore)?;
    cluster.nodes[0].cli(&["keyspace", "set", "default", "w=1"])?;
    cluster.nodes[2].kill()?;
    let node = &cluster.nodes[0];
    eventually("the failure to be detected", || {
        node.document("cluster/members")
            .is_ok_and(|list| list["members"][2]["reachable"] == false)
    })?;
    expect_refusal(node, &restore, "unreachable members (node3)")?;
    node.cli(&[&restore[..], &["--accept-data-loss"]].concat())
        .map(drop)
}

fn verify_sample() -> Result<()> {
    let dir = unpack_sample()?;
    let backup = dir.path().join("backup");
    let url = backup.to_str().context("the path is not UTF-8")?;
    verify_backup(url)?;

    // The node would otherwise wait for the lease of the sample's writer.
    fs::remove_file(backup.join("heartbeat"))?;
    let log = last_entry(&backup.join("chains"), "_default")?.join("log");
    let uploaded = || ["only-logged", "only-marked"].map(|key| contains(&log, key));
    ensure!(uploaded() == [false; 2]);
    let cluster = Processes::start_with(0, "fjall", "batch", &[("RKV_BACKUP__URL", url)])?;
    let mut node = cluster.on_folder("node1", dir.path().join("node1"))?;
    node.start()?;
    verify_keys(&node, &["last:"])?;
    eventually("the chain to continue", || uploaded() == [true; 2])
}

#[test]
fn sample_is_restored_and_its_data_directory_continues_the_backup() -> Result<()> {
    verify_sample()
}

#[test]
#[ignore = "writes the sample, unless it exists"]
fn new_quorum_sample_is_restored() -> Result<()> {
    if Path::new(SAMPLE).exists() {
        return Ok(());
    }
    let mut site = start_site(1)?;
    let (node, backup) = (&mut site.cluster.nodes[0], Path::new(&site.url));
    let await_export = || sleep(Duration::from_secs(1));
    let mut redis = node.redis()?;
    await_export();
    fs::write(backup.join(TIME_FILE), await_backup(node)?.to_string())?;
    expect(&mut redis, "FLUSHDB", "OK")?;
    write_keys(node, "last:")?;
    await_export();
    await_backup(node)?;
    // Without its directory, the backup acknowledges no further records.
    let root = tempfile::tempdir()?;
    fs::rename(backup, root.path().join("backup"))?;
    expect(&mut redis, "SET only-logged a", "OK")?;
    await_export();
    expect(&mut redis, "SET only-marked a", "OK")?;
    node.kill()?;
    let mut tar = Command::new("tar");
    tar.args(["-cSzf", SAMPLE, "-C"])
        .arg(root.path())
        .args(["backup", "-C"]);
    tar.arg(node.data().join("..")).arg("node1");
    ensure!(tar.status()?.success());
    verify_sample()
}
