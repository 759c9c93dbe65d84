//! The demo, and the shortest use of each main feature.

use std::process::Command;

use anyhow::{Result, ensure};
use rkv_ct::processes::{
    Node, Processes, binary, entries, expect_all, set_all, timing_environment,
};

/// Writes to a quorum keyspace and a Raft keyspace.
fn write_keys(node: &Node) -> Result<()> {
    (0..2).try_for_each(|number| set_all(&mut node.database(number)?, entries(0..100)))
}

fn expect_keys(node: &Node) -> Result<()> {
    (0..2).try_for_each(|number| expect_all(&mut node.database(number)?, entries(0..100)))
}

#[test]
#[ignore = "system tier: slow"]
fn demo_passes() -> Result<()> {
    let output = Command::new(binary())
        .arg("demo")
        .envs(timing_environment())
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.success() && text.contains("checks passed"),
        "{text}"
    );
    Ok(())
}

#[test]
fn debug_build_warns_at_startup_and_in_a_benchmark() -> Result<()> {
    let cluster = Processes::cluster(1, "memory")?;
    let node = &cluster.nodes[0];
    let output = Command::new(binary())
        .args([
            "bench",
            "--count",
            "1",
            "--warmup",
            "0",
            "--target",
            &node.peer_address(),
            "--test-dir",
        ])
        .arg(node.data().with_extension("bench"))
        .output()?;
    for text in [
        String::from_utf8(output.stderr)?,
        std::fs::read_to_string(node.log())?,
    ] {
        ensure!(
            text.contains("debug build") == cfg!(debug_assertions),
            "{text}"
        );
    }
    Ok(())
}

#[test]
fn killed_node_restarts_with_its_keys() -> Result<()> {
    let mut cluster = Processes::cluster(1, "fjall")?;
    let node = &mut cluster.nodes[0];
    write_keys(node)?;
    node.kill()?;
    node.start()?;
    expect_keys(node)
}

#[test]
fn cluster_serves_after_its_leader_is_killed() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    write_keys(&cluster.nodes[0])?;
    cluster.settle()?;
    cluster.nodes[0].cli(&["raft", "elect", "strong", "node1"])?;
    cluster.nodes[0].kill()?;
    expect_keys(&cluster.nodes[1])?;
    write_keys(&cluster.nodes[2])
}

#[test]
fn backup_is_restored_on_another_node() -> Result<()> {
    let sites = Processes::start(2, "fjall", "batch")?;
    let (source, target) = (&sites.nodes[0], &sites.nodes[1]);
    let backup = source.data().with_extension("backup").display().to_string();
    write_keys(source)?;
    source.cli(&["backup", &backup])?;
    target.cli(&["restore", &backup])?;
    expect_keys(target)
}

#[test]
fn standby_takes_over_with_the_keys_of_its_primary() -> Result<()> {
    let sites = Processes::start(2, "fjall", "batch")?;
    let (primary, standby) = (&sites.nodes[0], &sites.nodes[1]);
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    write_keys(primary)?;
    standby.cli(&["standby", "switchover"])?;
    expect_all(&mut standby.database(1)?, entries(0..100))?;
    let reply = primary.database(1)?.call(&["SET", "k", "v"])?.text();
    ensure!(reply.starts_with("READONLY "), "{reply}");
    write_keys(standby)
}

#[test]
fn rdb_file_is_imported() -> Result<()> {
    let settings = [
        ("RKV_REDIS__MODE", "standalone"),
        ("RKV_LISTEN__SENTINEL", "off"),
    ];
    let cluster = Processes::cluster_with(1, "fjall", &settings)?;
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../crates/rdb/tests/fixtures/redis-7.0.rdb"
    );
    let report = cluster.nodes[0].cli(&["import", "--rdb", file])?;
    ensure!(report["keys"] == 34, "{report}");
    let keys: u64 = cluster.nodes[0]
        .redis()?
        .call(&["DBSIZE"])?
        .text()
        .parse()?;
    ensure!(keys > 0, "database 0 is empty");
    Ok(())
}
