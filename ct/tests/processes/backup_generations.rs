//! The generations of a snapshot backup, and their committed sample.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, expect_all, set_all};
use serde_json::json;

use super::redis_users::expect;

/// A location of format 2, which every later release must restore. rkv 0.6 wrote generation 1.
const SAMPLE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/samples/snapshot-backup-2.tar.gz"
);

fn keys() -> impl Iterator<Item = (String, String)> {
    (0..500).map(|number| (format!("key{number}"), format!("{number:20}")))
}

fn size(directory: &Path) -> Result<u64> {
    fs::read_dir(directory)?
        .map(|entry| Ok(entry?.metadata()?.len()))
        .sum()
}

fn expect_failure(node: &Node, args: &[&str], reason: &str) -> Result<()> {
    let (_, report) = node.cli_raw(args)?;
    ensure!(report["error"]["reason"] == reason, "{args:?}: {report}");
    Ok(())
}

#[test]
fn flushall_is_undone_after_two_further_backups() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let directory = tempfile::tempdir()?;
    let url = directory.path().to_string_lossy();
    let mut databases = [node.database(0)?, node.database(1)?];
    for redis in &mut databases {
        set_all(redis, keys())?;
    }
    node.cli(&["backup", &url])?;
    let first_bytes = size(directory.path())?;
    node.cli(&["backup", &url])?;
    ensure!(size(directory.path())? < first_bytes * 105 / 100);

    for redis in &mut databases {
        expect(redis, "FLUSHALL", "OK")?;
    }
    node.cli(&["backup", &url])?;
    node.cli(&["backup", &url])?;
    let list = node.cli(&["restore", &url, "--list"])?;
    ensure!(
        list["generations"][1]["keyspaces"][0]["keys"] == 500,
        "{list}"
    );
    ensure!(node.cli(&["restore", &url])?["generation"] == 4);
    let restore = ["restore", &url, "--generation", "2"];
    node.cli(&restore)?;
    for redis in &mut databases {
        expect_all(redis, keys())?;
    }

    let pruned = node.cli(&["backup", &url, "--prune", "--keep", "1"])?;
    ensure!(
        pruned["deleted_generations"] == json!([1, 2, 3]),
        "{pruned}"
    );
    ensure!(size(directory.path())? < first_bytes / 10);
    expect_failure(node, &restore, "no_such_generation")
}

#[test]
fn backup_after_an_undetected_rollback_keeps_the_lost_keys() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "always")?;
    let directory = tempfile::tempdir()?;
    let url = directory.path().to_string_lossy();
    cluster.nodes[0].kill()?;
    let mut older = cluster.copy_of(&cluster.nodes[0], "older")?;
    let node = &mut cluster.nodes[0];
    node.start()?;
    set_all(&mut node.redis()?, keys())?;
    node.cli(&["backup", &url])?;
    node.kill()?;
    older.start()?;
    older.cli(&["backup", &url])?;
    older.cli(&["restore", &url, "--generation", "1"])?;
    expect_all(&mut older.redis()?, keys())
}

#[test]
fn sample_is_restored_and_damage_to_an_earlier_generation_is_found() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = directory.path().to_string_lossy();
    ensure!(
        Command::new("tar")
            .args(["-xzf", SAMPLE, "-C", &url])
            .status()?
            .success()
    );
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    for number in ["1", "2", "3"] {
        node.cli(&["restore", &url, "--generation", number, "--overwrite"])?;
        for database in [0, 1] {
            expect(&mut node.database(database)?, "GET generation", number)?;
        }
    }
    expect_failure(node, &["restore", &url, "--generation", "4"], "incomplete")?;
    ensure!(node.cli(&["backup", &url, "--check"])?["generation"] == 3);

    ensure!(node.cli(&["backup", &url, "--replace"])?["generation"] == 4);
    node.cli(&["backup", &url, "--check"])?;
    let paths = fs::read_dir(&directory)?
        .flatten()
        .map(|entry| entry.path());
    let file = paths
        .filter(|path| fs::read_to_string(path).is_ok_and(|text| text.contains(r#""value":"1""#)))
        .min();
    fs::write(file.context("no file of generation 1")?, "damaged")?;
    expect_failure(node, &["backup", &url, "--check"], "damaged")?;
    node.cli(&["restore", &url, "--overwrite"]).map(drop)
}
