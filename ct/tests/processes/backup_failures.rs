//! A backup or a restore that cannot succeed changes nothing, or says what is lost.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, eventually, set_all};

use super::messages::strong;

/// Moves the import position of the keyspace `strong`, after running inline commands.
fn import_step(node: &Node, expected: &str, next: &str, commands: &str) -> Result<()> {
    let url = format!(
        "http://{}:{}/v1/import/step?keyspace=strong&expected={expected}&next={next}",
        node.host, node.http
    );
    // A new keyspace rejects steps until it has switched to data format 2.
    eventually("the step is accepted", || {
        ureq::post(&url).send(commands).is_ok()
    })
}

#[test]
fn restore_rejects_an_importing_keyspace_and_backup_omits_its_position() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let (node, directory) = (&cluster.nodes[0], tempfile::tempdir()?);
    let backup = directory.path().to_string_lossy();
    import_step(node, "", "one", "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n")?;
    let (mut quorum, mut raft) = (node.redis()?, strong(node.redis)?);
    quorum.call(&["SET", "b", "1"])?;
    node.cli(&["backup", &backup])?;
    quorum.call(&["DEL", "b"])?;

    let (code, report) = node.cli_raw(&["restore", &backup, "--overwrite"])?;
    ensure!(
        code == Some(4) && report["error"]["reason"] == "importing",
        "{report}"
    );
    ensure!(quorum.call(&["GET", "b"])? == Reply::Bulk(None));

    import_step(node, "one", "", "*1\r\n$7\r\nFLUSHDB\r\n")?;
    node.cli(&["restore", &backup])?;
    ensure!(raft.call(&["INCR", "a"])? == Reply::Integer(2));
    ensure!(raft.call(&["DBSIZE"])? == Reply::Integer(1));
    Ok(())
}

#[test]
fn failed_backup_keeps_a_keyspace_that_was_dropped() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let (node, directory) = (&cluster.nodes[0], tempfile::tempdir()?);
    let backup = directory.path().to_string_lossy();
    node.cli(&["keyspace", "create", "dropped", "rule=strong"])?;
    let mut redis = strong(node.redis)?;
    for line in ["SET a 1", "RKV.USE dropped", "SET b 1"] {
        ensure!(redis.call(&Vec::from_iter(line.split(' ')))?.text() == "OK");
    }
    node.cli(&["backup", &backup])?;
    node.cli(&["keyspace", "drop", "dropped", "--yes"])?;
    let check = ["backup", &backup, "--check", "--keyspace", "dropped"];

    // An incremental backup fails if it cannot read the previous one.
    let mut files = std::fs::read_dir(directory.path())?.flatten();
    let file = files.find(|it| it.file_name().to_string_lossy().starts_with("strong."));
    let file = file.context("no file")?.path();
    let hidden = Path::new(&*backup).join("hidden");
    std::fs::rename(&file, &hidden)?;
    ensure!(node.cli_raw(&["backup", &backup])?.0 != Some(0));
    node.cli(&check)?;

    std::fs::rename(&hidden, &file)?;
    node.cli(&["backup", &backup])?;
    ensure!(node.cli_raw(&check)?.1["error"]["reason"] == "no_such_keyspace");
    Ok(())
}

#[test]
fn backup_is_not_overwritten_by_another_cluster_or_an_older_state() -> Result<()> {
    let (mut cluster, directory) = (Processes::start(2, "fjall", "batch")?, tempfile::tempdir()?);
    let backup = directory.path().to_string_lossy();
    strong(cluster.nodes[0].redis)?.call(&["INCR", "a"])?;
    cluster.nodes[0].kill()?;
    let mut older = cluster.copy_of(&cluster.nodes[0], "older")?;
    cluster.nodes[0].start()?;
    let mut redis = strong(cluster.nodes[0].redis)?;
    (1..30).try_for_each(|_| redis.call(&["INCR", "a"]).map(drop))?;
    cluster.nodes[0].cli(&["backup", &backup])?;
    cluster.nodes[0].kill()?;
    older.start()?;
    let empty = &cluster.nodes[1];
    for (node, reason) in [(empty, "other_cluster"), (&older, "newer_backup")] {
        let (code, report) = node.cli_raw(&["backup", &backup])?;
        ensure!(
            code == Some(4) && report["error"]["reason"] == reason,
            "{report}"
        );
    }
    empty.cli(&["restore", &backup])?;
    ensure!(strong(empty.redis)?.call(&["GET", "a"])?.text() == "30");
    empty.cli(&["backup", &backup, "--replace"])?;
    empty.cli(&["backup", &backup]).map(drop)
}

#[test]
fn backup_keeps_a_keyspace_that_a_rollback_has_lost() -> Result<()> {
    let (mut cluster, directory) = (Processes::start(1, "fjall", "batch")?, tempfile::tempdir()?);
    let backup = directory.path().to_string_lossy();
    cluster.nodes[0].kill()?;
    let mut older = cluster.copy_of(&cluster.nodes[0], "older")?;
    let (node, create) = (
        &mut cluster.nodes[0],
        ["keyspace", "create", "late", "rule=strong"],
    );
    node.start()?;
    node.cli(&create)?;
    ensure!(node.keyspace("late")?.call(&["SET", "k", "v"])?.text() == "OK");
    node.cli(&["backup", &backup])?;
    node.kill()?;
    older.start()?;
    let expect_refusal = || {
        let (_, report) = older.cli_raw(&["backup", &backup])?;
        ensure!(report["error"]["reason"] == "newer_backup", "{report}");
        Ok(())
    };
    // The ring's epoch passes that of the backup.
    for minutes in 1..6 {
        older.cli(&[
            "keyspace",
            "set",
            "default",
            &format!("ttl_ms={}", minutes * 60_000),
        ])?;
        expect_refusal()?;
    }
    older.cli(&create)?;
    expect_refusal()?;
    older.cli(&["restore", &backup, "--keyspace", "late"])?;
    ensure!(older.keyspace("late")?.call(&["GET", "k"])?.text() == "v");
    older.cli(&["backup", &backup, "--replace"])?;
    older.cli(&["backup", &backup]).map(drop)
}

#[test]
fn restore_fails_with_the_number_of_evicted_keys() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let directory = tempfile::tempdir()?;
    let backup = directory.path().to_string_lossy();
    let keys = (0..200).map(|number| (format!("key{number}"), "v".repeat(500)));
    set_all(&mut strong(node.redis)?, keys)?;
    node.cli(&["backup", &backup, "--keyspace", "strong"])?;
    let policy = "maxmemory_policy=allkeys-lru";
    node.cli(&[
        "keyspace",
        "create",
        "cache",
        "rule=strong",
        "maxmemory=50kb",
        policy,
    ])?;
    let restore = ["restore", &backup, "--as", "cache", "--overwrite"];
    let (code, report) = node.cli_raw(&restore)?;
    let left: u64 = node.keyspace("cache")?.call(&["DBSIZE"])?.text().parse()?;
    ensure!(
        code == Some(4) && report["error"]["evicted"]["cache"] == 200 - left,
        "{left} keys after {report}"
    );

    node.cli(&[&restore[..], &["--accept-data-loss"]].concat())?;
    node.cli(&["keyspace", "set", "cache", "maxmemory=10mb"])?;
    node.cli(&restore)?;
    ensure!(node.keyspace("cache")?.call(&["DBSIZE"])? == Reply::Integer(200));
    Ok(())
}
