//! The generations of a snapshot backup, and their committed samples.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, expect_all, set_all};
use serde_json::json;
use tempfile::TempDir;

use super::redis_users::expect;
use super::salvage::sample::files;

/// A location of format 2, which every later release must restore. rkv 0.6 wrote generation 1.
const SAMPLE_2: &str = "snapshot-backup-2.tar.gz";
/// The same location in format 3, after a full and an incremental backup.
const SAMPLE_3: &str = "snapshot-backup-3.tar.gz";

fn unpack(sample: &str) -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("samples");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(samples.join(sample));
    ensure!(tar.current_dir(&directory).status()?.success());
    Ok(directory)
}

fn keys() -> impl Iterator<Item = (String, String)> {
    (0..500).map(|number| (format!("key{number}"), format!("{number:20}")))
}

/// Returns the total size of the data files.
fn size(directory: &Path) -> Result<usize> {
    let mut files = files(directory)?;
    files.retain(|path, _| path.extension().is_some_and(|it| it == "zst"));
    Ok(files.values().map(Vec::len).sum())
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
    ensure!(size(directory.path())? == first_bytes);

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
    let directory = unpack(SAMPLE_2)?;
    let url = directory.path().to_string_lossy();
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

    let before = files(directory.path())?;
    expect_failure(node, &["backup", &url], "other_cluster")?;
    ensure!(files(directory.path())? == before);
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

#[test]
fn sample_of_format_3_is_restored() -> Result<()> {
    let directory = unpack(SAMPLE_3)?;
    let url = directory.path().to_string_lossy();
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.cli(&["backup", &url, "--check"])?;
    for number in ["1", "2", "3", "4", "5"] {
        node.cli(&["restore", &url, "--generation", number, "--overwrite"])?;
        for database in [0, 1] {
            expect(&mut node.database(database)?, "GET generation", number)?;
        }
    }
    Ok(())
}

/// Restores each generation that the list calls intact, and returns their numbers.
fn restore_intact_generations(node: &Node, url: &str) -> Result<Vec<u64>> {
    let list = node.cli(&["restore", url, "--list"])?;
    let mut intact = Vec::new();
    for generation in list["generations"].as_array().context("no list")? {
        let number = generation["number"].as_u64().context("no number")?;
        let text = number.to_string();
        let restore = ["restore", url, "--overwrite", "--generation", &text];
        if generation["intact"] == true {
            node.cli(&restore)?;
            expect(&mut node.redis()?, "GET generation", &text)?;
            intact.push(number);
        } else {
            expect_failure(node, &restore, "damaged")?;
        }
    }
    Ok(intact)
}

#[test]
fn damage_to_any_file_leaves_the_other_generations_restorable() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let directory = tempfile::tempdir()?;
    let url = directory.path().to_string_lossy();
    set_all(&mut node.redis()?, keys().take(20))?;
    // Generation 2 builds on the file of generation 1, and generation 3 is a full copy.
    for (number, flags) in [(1, &[][..]), (2, &[][..]), (3, &["--replace"][..])] {
        node.redis()?
            .call(&["SET", "generation", &number.to_string()])?;
        node.cli(&[&["backup", &url][..], flags].concat())?;
    }
    let original = files(directory.path())?;
    ensure!(original.len() == 8, "{:?}", original.keys());

    for (path, contents) in &original {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let expected: &[u64] = match Vec::from_iter(name.split('.'))[..] {
            ["default", "1", ..] => &[3],
            ["generation-000001", _] => &[2, 3],
            ["generation-000002", _] | ["default", "2", ..] => &[1, 3],
            ["generation-000003", _] | ["default", "3", ..] => &[1, 2],
            _ => &[1, 2, 3],
        };
        for is_deleted in [false, true] {
            for (path, contents) in &original {
                fs::write(path, contents)?;
            }
            let mut flipped = contents.clone();
            if let Some(byte) = flipped.get_mut(contents.len() / 2) {
                *byte ^= 1;
            }
            match is_deleted {
                true => fs::remove_file(path)?,
                false => fs::write(path, flipped)?,
            }
            let intact = restore_intact_generations(node, &url).context(name.to_string())?;
            ensure!(intact == expected, "{name}: {intact:?}");
            if !intact.contains(&3) {
                expect_failure(node, &["restore", &url, "--overwrite"], "damaged")?;
            }
            node.cli(&["backup", &url, "--prune", "--keep", "1"])?;
            let kept = restore_intact_generations(node, &url).context(name.to_string())?;
            ensure!(kept == intact[intact.len() - 1..], "{name}: kept {kept:?}");
        }
    }
    Ok(())
}

#[test]
fn files_of_the_user_are_not_deleted() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let directory = unpack(SAMPLE_2)?;
    let url = directory.path().to_string_lossy();
    let mut foreign = ["orders.2027.01.jsonl", "orders.2027.01.jsonl.zst"]
        .map(|name| directory.path().join(name))
        .to_vec();
    foreign
        .iter()
        .try_for_each(|path| fs::write(path, "mine"))?;
    cluster.nodes[0].cli(&["backup", &url, "--replace", "--keep", "1"])?;
    let own = ["generation-000004.manifest", "lock", "manifest.jsonl"];
    // A killed backup of an earlier release has left this file, whose name proves nothing.
    foreign.push(directory.path().join("default.1798920733878.00000.jsonl"));
    foreign.extend(own.map(|name| directory.path().join(name)));
    foreign.sort();
    let remaining = Vec::from_iter(files(directory.path())?.into_keys());
    ensure!(remaining == foreign, "{remaining:?}");
    Ok(())
}

#[test]
fn restore_first_offers_the_empty_keyspaces() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let (node, directory) = (&cluster.nodes[0], tempfile::tempdir()?);
    let url = directory.path().to_string_lossy();
    let (mut flushed, mut intact) = (node.database(0)?, node.database(1)?);
    expect(&mut flushed, "SET a old", "OK")?;
    expect(&mut intact, "SET a old", "OK")?;
    node.cli(&["backup", &url])?;
    expect(&mut intact, "SET a new", "OK")?;
    expect(&mut flushed, "FLUSHDB", "OK")?;

    let (code, report) = node.cli_raw(&["restore", &url])?;
    let message = report["error"]["message"].as_str().unwrap_or_default();
    let offer = message.split('`').nth(1).context(report.clone())?;
    ensure!(code == Some(4) && offer == "--keyspace default", "{report}");
    node.cli(&["restore", &url, "--keyspace", "default"])?;
    expect(&mut flushed, "GET a", "old")?;
    expect(&mut intact, "GET a", "new")
}

#[test]
fn results_are_metrics_that_survive_a_restart() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "batch")?;
    let (node, directory) = (&mut cluster.nodes[0], tempfile::tempdir()?);
    let url = directory.path().to_string_lossy();
    let times = |node: &Node| -> Result<[f64; 2]> {
        let metrics = node.metrics()?;
        let value = |result: &str| -> Result<f64> {
            let name = format!("rkv_backup_{result}_timestamp_seconds ");
            let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
            Ok(value.context(name)?.parse()?)
        };
        Ok([value("completed")?, value("failed")?])
    };
    ensure!(times(node)? == [0.0, 0.0]);
    node.cli(&["backup", &url])?;
    let [completed, failed] = times(node)?;
    ensure!(completed > 0.0 && failed == 0.0);
    node.cli_raw(&["backup", &format!("{url}/lock/not-a-directory")])?;
    node.kill()?;
    node.start()?;
    let after = times(node)?;
    ensure!(after[0] == completed && after[1] >= completed, "{after:?}");
    Ok(())
}
