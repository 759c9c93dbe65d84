//! The procedures of `rel/RECOVERY.md`, with the commands of that page.

mod procedure;
mod ring_forks;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, eventually};
use rkv_ct::transient::expect_once_served;

use super::continuous_backup::await_backup;
use super::joining::call;
use procedure::Procedure;

const PRIMARY: &str = "10.0.0.1:7379";
const STANDBY: &str = "10.1.0.1:7379";
const SECRET: (&str, &str) = ("RKV_CLUSTER__STANDBY_SECRET", "shared");

fn set(node: &Node, key: &str, value: &str) -> Result<()> {
    expect_once_served("OK", || call(node, "1", &format!("SET {key} {value}")))
}

fn expect(node: &Node, key: &str, value: &str) -> Result<()> {
    expect_once_served(value, || call(node, "1", &format!("GET {key}")))
}

fn await_mirrored(standby: &Node, value: &str) -> Result<()> {
    eventually(value, || expect(standby, "key", value).is_ok())
}

/// Starts a primary in which `key` is `first`, and its standby of one node.
fn sites(nodes: usize, settings: &[(&str, &str)]) -> Result<[Processes; 2]> {
    let primary = Processes::cluster_with(nodes, "fjall", settings)?;
    let standby = Processes::cluster_with(1, "fjall", &[SECRET])?;
    set(&primary.nodes[0], "key", "first")?;
    standby.nodes[0].cli(&["standby", "follow", &primary.nodes[0].peer_address()])?;
    Ok([primary, standby])
}

/// Checks the value of `key` in a backup that the procedure has taken.
fn expect_saved(procedure: &Procedure, backup: &str, value: &str) -> Result<()> {
    let cluster = Processes::cluster(1, "memory")?;
    let backup = procedure.directory.path().join(backup);
    cluster.nodes[0].cli(&["restore", &backup.to_string_lossy()])?;
    expect(&cluster.nodes[0], "key", value)
}

#[test]
fn lost_majority_continues_from_the_survivor() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set(&cluster.nodes[0], "key", "first")?;
    // A leader has every committed write.
    cluster.settle()?;
    cluster.nodes[0].cli(&["raft", "elect", "strong", "node1"])?;
    let directory = tempfile::tempdir()?;
    let backup = [
        "backup",
        &directory.path().to_string_lossy(),
        "--no-snapshot",
    ];
    cluster.nodes[0].cli(&backup)?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::kill)?;
    let (survivor, new) = (&cluster.nodes[0], cluster.another("node4")?);
    eventually("the loss to be detected", || {
        (survivor.cli_raw(&["status"])).is_ok_and(|it| it.1.to_string().contains("no_majority"))
    })?;

    let mut procedure = Procedure::read("A lost majority", &[(PRIMARY, &survivor.peer_address())])?;
    let report = procedure.run(2, survivor)?;
    ensure!(report.contains("--accept-data-loss"), report);
    procedure.run(3, survivor)?;
    procedure.run(4, &new)?;
    procedure.run(5, survivor)?;
    expect(&new, "key", "first")?;
    set(&new, "key", "second")?;
    let (_, report) = new.cli_raw(&backup)?;
    ensure!(report["error"]["reason"] == "newer_backup", "{report}");
    procedure.finish()
}

#[test]
fn lost_site_returns_as_the_standby() -> Result<()> {
    let [mut first, mut second] = sites(1, &[SECRET])?;
    let (old, new) = (&mut first.nodes[0], &mut second.nodes[0]);
    new.stop()?;
    set(old, "key", "unmirrored")?;
    old.kill()?;
    new.start()?;

    let mut procedure = Procedure::read("A lost site", &[(STANDBY, &new.peer_address())])?;
    let report = procedure.run(2, new)?;
    ensure!(report.contains("strong"), report);
    procedure.run(3, new)?;
    expect(new, "key", "first")?;
    set(new, "key", "second")?;
    old.start()?;
    procedure.run(4, old)?;
    procedure.run(5, old)?;
    expect(old, "key", "second")?;
    expect_saved(&procedure, "old-primary", "unmirrored")?;
    procedure.finish()
}

#[test]
fn standby_drill_leaves_the_primary_writable() -> Result<()> {
    let sites = sites(1, &[SECRET])?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let mut procedure = Procedure::read("A standby drill", &[(PRIMARY, &primary.peer_address())])?;
    procedure.run(1, standby)?;
    procedure.run(2, primary)?;
    procedure.run(3, standby)?;
    set(standby, "drill", "1")?;
    set(primary, "key", "second")?;
    procedure.run(4, standby)?;
    expect(standby, "key", "second")?;
    ensure!(call(standby, "1", "GET drill")? == Reply::Bulk(None));
    set(primary, "key", "third")?;
    await_mirrored(standby, "third")?;
    procedure.finish()
}

#[test]
fn mistaken_delete_is_undone_for_a_key_and_for_a_keyspace() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = directory.path().join("backup").display().to_string();
    let cluster = Processes::cluster_with(1, "fjall", &[("RKV_BACKUP__URL", &url)])?;
    let node = &cluster.nodes[0];
    set(node, "user:7", "ann")?;
    set(node, "key", "first")?;
    node.cli(&["backup", "--continuous", "start"])?;
    let at = await_backup(node)?.to_string();
    ensure!(call(node, "1", "DEL user:7")? == Reply::Integer(1));
    set(node, "key", "second")?;

    let values = [("s3://acme/rkv", &*url), ("2026-12-27T09:30:00Z", &at)];
    let mut procedure = Procedure::read("A mistaken delete", &values)?;
    (1..=3).try_for_each(|step| procedure.run(step, node).map(drop))?;
    expect(node, "user:7", "ann")?;
    expect(node, "key", "second")?;
    procedure.run(4, node)?;
    procedure.run(5, node)?;
    expect(node, "key", "first")?;
    procedure.finish()
}

#[test]
fn flushall_is_undone_after_two_further_backups() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let location = directory.path().join("backup").display().to_string();
    let cluster = Processes::cluster(1, "fjall")?;
    let node = &cluster.nodes[0];
    set(node, "key", "raft")?;
    call(node, "0", "SET key quorum")?;
    node.cli(&["backup", &location])?;
    for database in ["0", "1"] {
        ensure!(call(node, database, "FLUSHALL")?.text() == "OK");
    }
    for _ in 0..2 {
        node.cli(&["backup", &location])?;
    }

    let values = [("12", "1"), ("/mnt/backup/rkv", &*location)];
    let mut procedure = Procedure::read("An earlier generation", &values)?;
    (1..=2).try_for_each(|step| procedure.run(step, node).map(drop))?;
    expect(node, "key", "raft")?;
    ensure!(call(node, "0", "GET key")?.text() == "quorum");
    procedure.finish()
}

#[test]
fn cluster_on_disk_snapshots_continues_with_its_backup_and_standby() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = directory.path().join("backup").display().to_string();
    let [mut site, other_site] = sites(3, &[SECRET, ("RKV_BACKUP__URL", &url)])?;
    let standby = &other_site.nodes[0];
    site.nodes[0].cli(&["backup", "--continuous", "start"])?;
    await_backup(&site.nodes[0])?;
    site.settle()?;
    let mut snapshots = Vec::new();
    for node in &site.nodes {
        node.pause()?;
        snapshots.push(site.copy_of(node, &format!("{}.snapshot", node.name))?);
        node.resume()?;
    }
    set(&site.nodes[0], "key", "lost")?;
    await_mirrored(standby, "lost")?;
    let lost_at = await_backup(&site.nodes[0])?.to_string();

    for (node, snapshot) in site.nodes.iter_mut().zip(&snapshots) {
        node.kill()?;
        std::fs::remove_dir_all(node.data())?;
        std::fs::rename(snapshot.data(), node.data())?;
    }
    site.nodes.iter_mut().try_for_each(Node::start)?;
    let primary = &site.nodes[0];
    let address = primary.peer_address();
    let mut procedure = Procedure::read("A return to disk snapshots", &[(PRIMARY, &address)])?;
    procedure.run(3, primary)?;
    expect(primary, "key", "first")?;
    procedure.run(4, primary)?;
    for (at, value) in [(&[][..], "first"), (&["--at", &lost_at], "lost")] {
        let target = Processes::cluster(1, "memory")?;
        target.nodes[0].cli(&[&["restore", &url, "--keyspace", "strong"], at].concat())?;
        expect(&target.nodes[0], "key", value)?;
    }
    procedure.run(5, standby)?;
    expect(standby, "key", "first")?;
    expect_saved(&procedure, "lost-writes", "lost")?;
    procedure.finish()
}
