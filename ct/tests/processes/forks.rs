//! A watch, a continuous backup and a standby, whose source returns to an older data directory.

use std::fs;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, eventually};

use super::continuous_backup::await_backup;

const FEED: &str = "__changes__:prefix:";

fn flatten(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => Vec::from_iter(items.iter().map(flatten)).join(" "),
        reply => reply.text(),
    }
}

fn call(node: &Node, keyspace: &str, line: &str) -> Result<String> {
    let command = Vec::from_iter(line.split(' '));
    Ok(flatten(&node.keyspace(keyspace)?.call(&command)?))
}

fn has_only(node: &Node, keyspace: &str, account: &str) -> bool {
    call(node, keyspace, "KEYS *").is_ok_and(|it| it == account)
}

fn position(node: &Node) -> Result<String> {
    let info = call(node, "bank", &format!("XINFO STREAM {FEED}"))?;
    Ok(info.split(' ').nth(1).context("no position")?.to_owned())
}

#[test]
fn consumers_never_mix_a_lost_transfer_with_its_replacement() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let url = dir.path().join("backup").display().to_string();
    let settings = [
        ("RKV_CLUSTER__STANDBY_SECRET", "shared"),
        ("RKV_BACKUP__URL", &url),
    ];
    let mut site = Processes::start_with(1, "fjall", "always", &settings)?;
    let other_site = Processes::start_with(1, "fjall", "always", &settings[..1])?;
    let (primary, standby) = (&mut site.nodes[0], &other_site.nodes[0]);
    primary.cli(&[
        "keyspace",
        "create",
        "bank",
        "rule=strong",
        "change_retention_s=600",
    ])?;
    ensure!(call(primary, "bank", "SET account 100")? == "OK");
    primary.cli(&["backup", "--continuous", "start"])?;
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    standby.cli(&follow[..3])?;
    let shared = position(primary)?;
    primary.kill()?;
    let snapshot = site.copy_of(&site.nodes[0], "snapshot")?;

    let primary = &mut site.nodes[0];
    primary.start()?;
    ensure!(call(primary, "bank", "RENAME account a")? == "OK");
    let lost = position(primary)?;
    eventually("the transfer to a", || has_only(standby, "bank", "a"))?;
    await_backup(primary)?;

    primary.kill()?;
    fs::remove_dir_all(primary.data())?;
    fs::rename(snapshot.data(), primary.data())?;
    primary.start()?;
    ensure!(call(primary, "bank", "RENAME account b")? == "OK");

    let read = |after: &str| call(primary, "bank", &format!("XREAD STREAMS {FEED} {after}"));
    ensure!(read(&lost)?.contains("COMPACTED"), "{:?}", read(&lost));
    ensure!(read(&shared)?.contains("put key b"), "{:?}", read(&shared));
    let (code, error) = primary.cli_raw(&["watch", "", "--keyspace", "bank", "--after", &lost])?;
    ensure!(
        code != Some(0) && error.to_string().contains("compacted"),
        "{error}"
    );

    eventually("the standby's error", || {
        let status = standby.cli_raw(&["standby", "status"]);
        status.is_ok_and(|(code, it)| code != Some(0) && it.to_string().contains("older data"))
    })?;
    eventually("the heartbeat to expire", || {
        primary.cli(&["backup", "--continuous", "start"]).is_ok()
    })?;
    await_backup(primary)?;
    ensure!(has_only(standby, "bank", "a"));
    let started = std::time::Instant::now();
    eventually("the alarm", || {
        standby
            .document("status")
            .is_ok_and(|it| it.to_string().contains("standby_lag"))
    })?;
    ensure!(started.elapsed().as_secs() < 20, "the alarm was delayed");
    standby.cli(&follow)?;
    eventually("the new copy", || has_only(standby, "bank", "b"))?;

    primary.cli(&["backup", "--check", &url])?;
    primary.cli(&["restore", &url, "--keyspace", "bank", "--as", "copy"])?;
    ensure!(has_only(primary, "copy", "b"));
    Ok(())
}
