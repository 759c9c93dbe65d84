//! Continuous backup, and restores to a point in time.

mod bank;
mod last_writes;
mod quorum;
mod repair;
mod s3;
mod sample;

use std::fs;
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::processes::{Node, Processes, Redis, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::redis_users::expect;
use bank::Bank;

fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_millis() as u64
}

/// Waits until all keyspaces have been uploaded up to the present, and returns a restorable time.
pub(super) fn await_backup(node: &Node) -> Result<u64> {
    let (start_ms, mut restorable_ms) = (now_ms(), None);
    eventually("the backup to reach the present", || {
        sleep(Duration::from_millis(200));
        let status = node.document("backup").unwrap_or_default();
        let keyspaces = status["keyspaces"].as_array().into_iter().flatten();
        restorable_ms = keyspaces
            .clone()
            .map(|it| it["to_ms"].as_u64())
            .min()
            .flatten();
        let from_ms = keyspaces.filter_map(|it| it["from_ms"].as_u64()).max();
        restorable_ms > Some(start_ms) && restorable_ms >= from_ms
    })?;
    restorable_ms.context("no keyspace")
}

/// Returns the element of a document's `keyspaces` with this name, or null.
fn named<'a>(document: &'a Value, name: &str) -> &'a Value {
    let mut keyspaces = document["keyspaces"].as_array().into_iter().flatten();
    keyspaces
        .find(|it| it["name"] == name)
        .unwrap_or(&Value::Null)
}

fn expect_refusal(node: &Node, args: &[&str], text: &str) -> Result<String> {
    let (code, document) = node.cli_raw(args)?;
    let message = document["error"]["message"].as_str().unwrap_or_default();
    ensure!(
        code == Some(4) && message.contains(text),
        "{args:?}: {document}"
    );
    Ok(message.to_owned())
}

/// A cluster that backs up to a directory.
struct Site {
    cluster: Processes,
    url: String,
    _dir: TempDir,
}

impl Site {
    fn start(nodes: usize, settings: &[(&str, &str)]) -> Result<Site> {
        let site = Site::stopped(nodes, settings)?;
        site.cluster.nodes[0].cli(&["backup", "--continuous", "start"])?;
        Ok(site)
    }

    /// Starts the cluster, but not its backup.
    fn stopped(nodes: usize, settings: &[(&str, &str)]) -> Result<Site> {
        let dir = tempfile::tempdir()?;
        let url = dir.path().join("backup").display().to_string();

        let settings = [&[("RKV_BACKUP__URL", url.as_str())], settings].concat();
        let cluster = Processes::cluster_with(nodes, "fjall", &settings)?;
        Ok(Site {
            cluster,
            url,
            _dir: dir,
        })
    }

    /// Verifies the backup, and returns the restorable ranges of a keyspace.
    fn ranges(&self, keyspace: &str) -> Result<Vec<Value>> {
        let check =
            self.cluster.nodes[0].cli(&["backup", "--check", &self.url, "--keyspace", keyspace])?;
        check["keyspaces"][0]["restorable"]
            .as_array()
            .cloned()
            .context("no ranges")
    }

    /// Restores a keyspace as `copy`, and connects to that.
    fn copy_at(&self, keyspace: &str, at_ms: u64) -> Result<Redis> {
        let (node, at) = (&self.cluster.nodes[0], at_ms.to_string());
        node.cli(&[
            "restore",
            &self.url,
            "--at",
            &at,
            "--keyspace",
            keyspace,
            "--as",
            "copy",
            "--replace",
        ])?;
        node.keyspace("copy")
    }

    /// Runs `during` while the directory is missing, as if it were not mounted.
    fn with_outage<T>(&self, during: impl FnOnce() -> Result<T>) -> Result<T> {
        let elsewhere = format!("{}.away", self.url);
        fs::rename(&self.url, &elsewhere)?;
        let result = during()?;
        fs::rename(&elsewhere, &self.url)?;
        Ok(result)
    }
}

fn has_alarm(node: &Node, name: &str) -> bool {
    node.document("status")
        .is_ok_and(|it| it.to_string().contains(&format!("\"{name}\"")))
}

#[test]
fn flushall_is_undone_and_the_backup_outlives_all_nodes() -> Result<()> {
    let mut site = Site::start(3, &[("RKV_REDIS__MODE", "standalone")])?;
    let (node, url) = (&site.cluster.nodes[0], site.url.as_str());
    sample::write_server_state(node)?;
    let database = "redis-0";
    let mut bank = Bank::open(node, database)?;
    bank.during(node, || {
        await_backup(node).map(|_| sleep(Duration::from_secs(2)))
    })?;
    let at_ms = now_ms() - 1_000;
    let restore = ["restore", url, "--at", &at_ms.to_string()];
    expect(&mut node.redis()?, "FLUSHALL", "OK")?;
    await_backup(node)?;
    // The backup has no entry of `default` for that time.
    expect(&mut node.keyspace("default")?, "SET later a", "OK")?;
    let report = site.cluster.nodes[1].cli(&restore)?;
    expect(&mut node.keyspace("default")?, "GET later", "a")?;
    ensure!(
        report["omitted"] == json!([]) && report["kept"][1] == "redis:users",
        "{report}"
    );
    bank.verify(&mut node.redis()?, at_ms)?;
    expect_refusal(node, &restore, "--replace")?;

    // The backup resumes after the restore.
    bank.forget_undone(&mut node.redis()?)?;
    let uploaded_ms = bank.during(node, || await_backup(node))?;
    site.cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    let fresh = site.cluster.another("fresh")?;
    expect_refusal(
        &fresh,
        &["backup", "--continuous", "start"],
        "another cluster",
    )?;
    let report = fresh.cli(&["restore", url])?;
    let at_ms = named(&report, database)["at_ms"].as_u64();
    ensure!(at_ms >= Some(uploaded_ms), "{report}");
    bank.verify(&mut fresh.redis()?, at_ms.context("no time")?)?;
    sample::verify_server_state(&fresh)
}

#[test]
#[ignore = "waits a minute for the alarm; RKV_CT_OUTAGE_S sets the length of the outage"]
fn outage_of_the_store_raises_an_alarm_and_leaves_no_gap() -> Result<()> {
    let seconds = std::env::var("RKV_CT_OUTAGE_S").map_or(Ok(60), |it| it.parse())?;
    let site = Site::start(3, &[])?;
    let node = &site.cluster.nodes[0];
    let mut bank = Bank::open(node, "strong")?;
    await_backup(node)?;
    let middle_ms = now_ms() + seconds * 500;
    let outage = || {
        sleep(Duration::from_secs(seconds));
        eventually("the alarm", || has_alarm(node, "backup_lag"))
    };
    bank.during(node, || site.with_outage(outage))?;
    let end_ms = await_backup(node)?;
    eventually("the end of the alarm", || !has_alarm(node, "backup_lag"))?;
    ensure!(site.ranges("strong")?.len() == 1);
    for at_ms in [middle_ms, end_ms] {
        bank.verify(&mut site.copy_at("strong", at_ms)?, at_ms)?;
    }
    Ok(())
}

#[test]
#[ignore = "takes most of a minute"]
fn chain_continues_through_splits_kills_and_retention() -> Result<()> {
    let mut site = Site::start(3, &[("RKV_BACKUP__RETENTION_S", "15")])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "create", "bank", "rule=strong", "shards=1..4"])?;
    let mut bank = Bank::open(node, "bank")?;
    let first_ms = await_backup(node)?;
    node.cli(&["keyspace", "set", "bank", "shards=4"])?;
    for victim in [0, 1, 2] {
        site.cluster.nodes[victim].kill()?;
        let survivor = &site.cluster.nodes[(victim + 1) % 3];
        bank.during(survivor, || await_backup(survivor))?;
        site.cluster.nodes[victim].start()?;
    }
    let node = &site.cluster.nodes[0];
    let has_expired = || {
        node.document("backup")
            .is_ok_and(|it| named(&it, "bank")["from_ms"].as_u64() > Some(first_ms))
    };
    bank.during(node, || eventually("retention", has_expired))?;
    let at_ms = now_ms() - 500;
    await_backup(node)?;
    node.cli(&["backup", "--continuous", "stop"])?;
    let chains = Vec::from_iter(fs::read_dir(format!("{}/chains", site.url))?.flatten());
    let is_first =
        |it: &fs::DirEntry| it.file_name().to_string_lossy().split('_').nth(1) == Some("1");
    ensure!(chains.iter().all(is_first), "{chains:?}");
    ensure!(node.document("keyspaces/bank")?["shards"][1].is_object());
    bank.verify(&mut site.copy_at("bank", at_ms)?, at_ms)
}

#[test]
fn time_in_a_gap_is_refused_and_a_dropped_keyspace_is_restored() -> Result<()> {
    let site = Site::start(1, &[])?;
    let node = &site.cluster.nodes[0];
    node.cli(&["keyspace", "create", "orders", "rule=strong"])?;
    let mut redis = node.keyspace("orders")?;
    expect(&mut redis, "SET state before", "OK")?;
    let before_ms = await_backup(node)?;
    node.cli(&["backup", "--continuous", "stop"])?;
    ensure!(node.cli_raw(&["backup", "--continuous", "status"])?.0 == Some(4));
    sleep(Duration::from_secs(2));
    expect(&mut redis, "SET state after", "OK")?;
    let gap = now_ms().to_string();
    node.cli(&["backup", "--continuous", "start"])?;
    await_backup(node)?;
    node.cli(&["keyspace", "drop", "orders", "--yes"])?;
    ensure!(site.ranges("orders")?.len() == 2);
    expect_refusal(node, &["restore", &site.url, "--at", &gap], "has a gap")?;
    expect(
        &mut site.copy_at("orders", before_ms)?,
        "GET state",
        "before",
    )?;
    node.cli(&["restore", &site.url, "--keyspace", "orders"])?;
    expect(&mut node.keyspace("orders")?, "GET state", "after")
}

#[test]
fn keyspace_that_splits_after_its_base_is_restored() -> Result<()> {
    let site = Site::start(1, &[])?;
    let node = &site.cluster.nodes[0];
    expect(&mut node.keyspace("strong")?, "SET state before", "OK")?;
    await_backup(node)?;
    expect(&mut node.keyspace("strong")?, "MSET a 1 b 2 c 3 d 4", "OK")?;
    node.cli(&["keyspace", "set", "strong", "shards=4"])?;
    let is_split = |path| {
        node.document(path)
            .is_ok_and(|it| it["shards"][1].is_object())
    };
    eventually("the split", || is_split("keyspaces/strong"))?;
    expect(
        &mut site.copy_at("strong", await_backup(node)?)?,
        "GET state",
        "before",
    )?;
    eventually("the split of the copy", || is_split("keyspaces/copy"))
}

#[test]
#[ignore = "takes most of a minute"]
fn base_that_loses_its_parts_is_replaced() -> Result<()> {
    let site = Site::start(1, &[])?;
    let node = &site.cluster.nodes[0];
    expect(&mut node.keyspace("strong")?, "SET state before", "OK")?;
    await_backup(node)?;
    for chain in fs::read_dir(format!("{}/chains", site.url))? {
        let entries = fs::read_dir(chain?.path().join("bases"))?.flatten();
        entries
            .map(|it| it.path())
            .filter(|it| it.is_dir())
            .try_for_each(fs::remove_dir_all)?;
    }
    let restore = || site.copy_at("strong", await_backup(node)?);
    let mut copy = (0..20)
        .find_map(|_| restore().ok())
        .context("no new base")?;
    expect(&mut copy, "GET state", "before")
}

#[test]
#[ignore = "takes half a minute"]
fn wrong_clock_leaves_a_gap_and_a_restart_does_not() -> Result<()> {
    const DAY_MS: u64 = 86_400_000;
    let clock = WrongClock::new()?;
    let environment = clock.environment();
    let mut site = Site::start(
        1,
        &Vec::from_iter(environment.iter().map(|it| (&*it.0, &*it.1))),
    )?;
    let node = &mut site.cluster.nodes[0];
    expect(&mut node.keyspace("strong")?, "SET state before", "OK")?;
    await_backup(node)?;
    node.kill()?;
    sleep(Duration::from_secs(4));
    let down_ms = now_ms();
    node.start()?;
    await_backup(node)?;
    let node = &site.cluster.nodes[0];
    let await_clock = |is_ahead| {
        eventually("the backup to follow the clock", || {
            await_backup(node).is_ok_and(|it| (it > now_ms() + DAY_MS / 2) == is_ahead)
        })
    };
    clock.set(&[(&node.name, DAY_MS.cast_signed())])?;
    await_clock(true)?;
    expect(&mut node.keyspace("strong")?, "SET state during", "OK")?;
    let during = now_ms().to_string();
    clock.set(&[])?;
    await_clock(false)?;
    expect(
        &mut node.keyspace("strong")?,
        "SET state after PXAT 4000000000000",
        "OK",
    )?;
    let mut copy = site.copy_at("strong", await_backup(node)?)?;
    expect(&mut copy, "GET state", "after")?;
    let expiry_ms: u64 = copy.call(&["PEXPIRETIME", "state"])?.text().parse()?;
    ensure!(expiry_ms.abs_diff(4_000_000_000_000) < 2_000, "{expiry_ms}");
    expect(&mut site.copy_at("strong", down_ms)?, "GET state", "before")?;
    expect_refusal(
        node,
        &["restore", &site.url, "--at", &during, "--replace"],
        "has a gap",
    )
    .map(drop)
}
