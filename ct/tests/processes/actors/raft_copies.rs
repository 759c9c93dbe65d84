//! A Raft service's keyspace is ordinary data for standbys, watches and both kinds of backup.

use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::CallOptions;
use rkv_ct::processes::{binary, eventually};

use super::bank::{Bank, Command};
use super::cluster::{ActorCluster, RAFT_PROGRAM};
use super::recorder::{self, Recorder};
use super::transfers::{Transfers, audit, open_accounts};
use crate::continuous_backup::await_backup;

const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/raft-service-1.tar.gz");

fn start(environment: &[(&str, &str)]) -> Result<ActorCluster> {
    ActorCluster::start_with(RAFT_PROGRAM, 1, environment)
}

#[test]
fn switchover_and_continuous_backup_keep_the_total() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = directory.path().join("backup").display().to_string();
    let secret = ("RKV_CLUSTER__STANDBY_SECRET", "shared");
    let alone = ("RKV_CLUSTER__EXPECT", "1");
    let old = start(&[secret, alone, ("RKV_CLUSTER__SECRET", "a")])?;
    let new = start(&[
        secret,
        alone,
        ("RKV_CLUSTER__SECRET", "b"),
        ("RKV_BACKUP__URL", &url),
    ])?;
    let [old_node, new_node] = [&old, &new].map(|site| &site.processes.nodes[0]);
    open_accounts(&old)?;
    let transfers = Transfers::start(&old, 1)?;
    new_node.cli(&["standby", "follow", &old_node.peer_address()])?;
    let bank = new.connect()?.vnodes::<Bank>("bank");
    let error = new.runtime.block_on(bank.call("0", Command::Get)).err();
    ensure!(format!("{error:?}").contains("standby"), "{error:?}");

    // Timers and messages are pending during the switchover.
    transfers.await_progress()?;
    let acknowledged = transfers.stop(&old)?;
    new_node.cli(&["standby", "switchover"])?;
    new_node.cli(&["backup", "--continuous", "start"])?;
    ensure!(audit(&new)? == acknowledged);
    await_backup(new_node)?;

    let restored = start(&[])?;
    restored.processes.nodes[0].cli(&["restore", &url])?;
    ensure!(audit(&restored)? == acknowledged);
    Ok(())
}

#[test]
fn backup_and_operator_do_not_wait_for_a_blocked_handler() -> Result<()> {
    let (directory, cluster) = (tempfile::tempdir()?, start(&[])?);
    let node = &cluster.processes.nodes[0];
    let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
    let file = directory.path().join("blocking");
    let block = recorder::Command::Block(file.clone());
    let blocked = cluster
        .runtime
        .spawn(async move { recorder.call("key", block).await });
    eventually("the handler to block", || file.exists())?;

    node.cli(&["service", "list", "recorder"])?;
    node.cli(&[
        "backup",
        &directory.path().join("backup").display().to_string(),
    ])?;
    // The command was interrupted, so it runs again.
    eventually("the call", || {
        let _ = std::fs::remove_file(&file);
        blocked.is_finished()
    })?;
    Ok(cluster.runtime.block_on(blocked)??)
}

/// Deposits 5 with a request ID, and returns the balance of the reply.
fn deposit_once(cluster: &ActorCluster) -> Result<u64> {
    let bank = cluster.connect()?.vnodes::<Bank>("bank");
    let options = CallOptions::default().request_id(7);
    let call = bank.call_with("ann", Command::Deposit(5), &options);
    Ok(cluster.runtime.block_on(call)?.0.balance)
}

/// Restores an archive that [`new_sample_is_restored`] has written.
fn verify_archive(archive: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().to_str().context("the path is not UTF-8")?;
    ensure!(
        Process::new("tar")
            .args(["-xzf", archive, "-C", path])
            .status()?
            .success()
    );
    let cluster = start(&[])?;
    let node = &cluster.processes.nodes[0];

    // An interrupted restore leaves the service paused, so no timer runs on a part of the data.
    let mut slow = Process::new(binary());
    slow.args(["restore", path, "--rate", "1"])
        .env("RKV_NODE", format!("127.0.0.1:{}", node.http));
    let mut slow = slow.spawn()?;
    let has_begun = eventually("the restore", || node.document("keyspaces/bank").is_ok());
    slow.kill()?;
    slow.wait()?;
    has_begun?;
    ensure!(node.cli(&["service", "list"])?["paused"][0] == "bank");
    node.cli(&["keyspace", "drop", "bank", "--yes"])?;
    node.cli(&["restore", path])?;
    let listing = node.cli(&["service", "list", "bank"])?;
    ensure!(
        listing["commands"].as_array().map(Vec::len) == Some(3),
        "{listing}"
    );
    node.cli(&["service", "resume", "bank"])?;

    let bank = cluster.connect()?.vnodes::<Bank>("bank");
    let balance = |name| {
        let account = cluster.runtime.block_on(bank.call(name, Command::Get));
        account.map(|account| account.balance).ok()
    };
    eventually("the transfers", || balance("bob") == Some(1 + 2 + 4 + 8))?;
    ensure!(
        deposit_once(&cluster)? == 105,
        "the receipt has the first reply"
    );
    ensure!(balance("ann") == Some(90));
    let (code, document) = node.cli_raw(&["restore", path, "--overwrite"])?;
    ensure!(
        code != Some(0) && document.to_string().contains("as a whole"),
        "{document}"
    );
    Ok(())
}

#[test]
fn sample_of_format_1_is_restored_and_runs_its_timers() -> Result<()> {
    verify_archive(SAMPLE)
}

#[test]
#[ignore = "writes a sample for a new format to target/tmp"]
fn new_sample_is_restored() -> Result<()> {
    // The receipt must outlast the sample.
    let cluster = start(&[("RKV_DELETE__GRACE_S", "3000000000")])?;
    let (directory, node) = (tempfile::tempdir()?, &cluster.processes.nodes[0]);
    let bank = cluster.connect()?.vnodes::<Bank>("bank");
    let call = |name, command| cluster.runtime.block_on(bank.call(name, command));
    let transfer = |amount, after| {
        let to = "bob".to_owned();
        call("ann", Command::Transfer { to, amount, after })
    };
    call("ann", Command::Deposit(100))?;
    ensure!(deposit_once(&cluster)? == 105);
    transfer(1, Duration::ZERO)?;
    eventually("the message", || {
        call("bob", Command::Get).is_ok_and(|it| it.balance == 1)
    })?;
    for amount in [2, 4, 8] {
        transfer(amount, Duration::from_secs(5))?;
    }
    let backup = directory.path().join("backup");
    node.cli(&["backup", &backup.display().to_string()])?;
    let archive = Path::new(env!("CARGO_TARGET_TMPDIR")).join("raft-service.tar.gz");
    let mut tar = Process::new("tar");
    ensure!(
        tar.arg("-czf")
            .arg(&archive)
            .arg("-C")
            .arg(&backup)
            .arg(".")
            .status()?
            .success()
    );
    verify_archive(&archive.display().to_string())
}
