//! A standby whose primary returns to an older data directory, and then changes its keyspaces.

use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually};

use super::second_copy::copy_dir;
use super::{await_reply, expect, expect_failure, start};

const CREATE: [&str; 4] = ["keyspace", "create", "orders", "rule=strong"];
const DROP: [&str; 4] = ["keyspace", "drop", "orders", "--yes"];
const FROZEN: &str = "adopts no keyspace definitions";

/// Starts a primary with the keyspace `orders` and its standby, and saves the primary's directory.
fn sites() -> Result<[Processes; 2]> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    primary.cli(&CREATE)?;
    // The first comparison changes the standby's ring, as a divergence does.
    super::verify::follow(standby, &primary.peer_address())?;
    primary.kill()?;
    copy_dir(primary.data(), &primary.data().with_extension("older"))?;
    primary.start()?;
    Ok(sites)
}

/// Restarts a node on a saved directory, and saves the present one as `replaced`.
pub(super) fn restart_on(node: &mut Node, saved: &str, replaced: &str) -> Result<()> {
    node.kill()?;
    std::fs::rename(node.data(), node.data().with_extension(replaced))?;
    std::fs::rename(node.data().with_extension(saved), node.data())?;
    node.start()
}

fn write(primary: &Node, standby: &Node, database: &str) -> Result<()> {
    await_reply(primary, database, &["SET", "k", "lost"], "OK")?;
    await_reply(standby, database, &["GET", "k"], "lost")
}

/// Writes to `default`. The second value shows that the standby has stored the first one's position.
pub(super) fn write_quorum_key(primary: &Node, standby: &Node) -> Result<()> {
    await_reply(primary, "1", &["SET", "k", "first"], "OK")?;
    await_reply(standby, "1", &["GET", "k"], "first")?;
    write(primary, standby, "1")
}

pub(super) fn await_error(node: &Node, part: &str) -> Result<()> {
    eventually(part, || {
        expect_failure(node, &["standby", "status"], part).is_ok()
    })
}

#[test]
fn diverged_copy_outlasts_a_drop_and_a_replacement_of_its_source() -> Result<()> {
    let mut sites = sites()?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    write(primary, standby, "2")?;
    let epoch = || {
        standby
            .document("cluster/members")
            .map(|it| it["epoch"].as_u64())
    };
    let before = epoch()?;
    restart_on(primary, "older", "newer")?;
    eventually("the stored divergence", || {
        epoch().is_ok_and(|it| it > before)
    })?;
    for change in [DROP, CREATE] {
        standby.kill()?;
        primary.cli(&change)?;
        standby.start()?;
        let (code, report) = standby.cli_raw(&follow[..3])?;
        ensure!(
            code == Some(4) && report.to_string().contains(FROZEN),
            "{report}"
        );
        await_error(primary, FROZEN)?;
        await_reply(standby, "2", &["GET", "k"], "lost")?;
    }
    standby.cli(&follow)?;
    expect(standby, "2", &["DBSIZE"], "0")
}

#[test]
fn other_mirror_reveals_a_rollback_until_it_is_undone() -> Result<()> {
    let mut sites = sites()?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    write(primary, standby, "0")?;
    write_quorum_key(primary, standby)?;
    write(primary, standby, "2")?;
    standby.kill()?;
    restart_on(primary, "older", "newer")?;
    primary.cli(&DROP)?;
    standby.start()?;
    await_error(standby, FROZEN)?;
    await_reply(standby, "2", &["GET", "k"], "lost")?;
    restart_on(primary, "newer", "older")?;
    eventually("the end of the divergence", || {
        standby.cli(&["standby", "status"]).is_ok()
    })
}

/// The standby cannot tell this restart from one on a snapshot that lacks only the write.
#[test]
fn drop_after_a_restart_is_followed_only_if_the_standby_has_verified_the_keyspace() -> Result<()> {
    let mut sites = sites()?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    write(primary, standby, "2")?;
    standby.kill()?;
    primary.stop()?;
    primary.start()?;
    primary.cli(&DROP)?;
    standby.start()?;
    for node in [&*standby, &*primary] {
        await_error(
            node,
            "before the standby could rule out a return to older data",
        )?;
    }
    await_reply(standby, "2", &["GET", "k"], "lost")?;
    standby.cli(&[
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ])?;

    primary.cli(&CREATE)?;
    write(primary, standby, "2")?;
    primary.stop()?;
    primary.start()?;
    let restarted_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
    eventually("the idle mirror to advance", || {
        let status = standby.document("standby").unwrap_or_default();
        let mut keyspaces = status["keyspaces"].as_array().into_iter().flatten();
        keyspaces.any(|it| it["name"] == "orders" && it["applied_ms"].as_u64() > Some(restarted_ms))
    })?;
    primary.cli(&DROP)?;
    eventually("the drop", || {
        expect_failure(standby, &["keyspace", "show", "orders"], "no_such_keyspace").is_ok()
    })
}

#[test]
fn status_reports_a_primary_whose_ring_has_gone_back() -> Result<()> {
    let mut sites = sites()?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let has_property = || {
        let keyspace = standby.document("keyspaces/orders").unwrap_or_default();
        keyspace["properties"]["merge_ratio"] == 0.3
    };
    primary.cli(&["keyspace", "set", "orders", "merge_ratio=0.3"])?;
    eventually("the property", has_property)?;
    restart_on(primary, "older", "newer")?;
    await_error(standby, FROZEN)?;
    await_error(primary, FROZEN)?;
    standby.cli(&[
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ])?;
    ensure!(!has_property());
    Ok(())
}
