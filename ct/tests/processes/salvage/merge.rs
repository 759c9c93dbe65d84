//! `rkv salvage` on the data directories of several nodes.

use std::path::Path;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, binary, eventually};
use rkv_testkit::Rng;
use serde_json::{Value, json};

use super::sample::{commands, compare, contents, run, run_all, text};

/// Salvages the directories of `nodes`, checks the exit code, and returns the report.
fn merge<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    backup: &Path,
    expected: i32,
) -> Result<Value> {
    let mut args = vec!["salvage", "--to", text(backup)];
    for node in nodes {
        args.push(text(node.data()));
    }
    let (code, report) = run(binary(), &args)?;
    ensure!(code == Some(expected), "exit code {code:?}: {report}");
    Ok(report)
}

fn cli(node: &Node, line: &str) -> Result<Value> {
    node.cli(&Vec::from_iter(line.split(' ')))
}

#[test]
fn newest_versions_win_over_a_node_that_lags() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let temp = tempfile::tempdir()?;
    let path = |name| temp.path().join(name);
    let mut rng = Rng(1);
    let mut write = |node: &Node, keyspace: &str, round| {
        run_all(
            node,
            keyspace,
            &commands(round, keyspace == "strong", &mut rng),
        )
    };
    let node = &cluster.nodes[0];
    cli(node, "keyspace set default collections=true counters=true")?;
    cli(node, "keyspace create flushed")?;
    cli(node, "keyspace create dropped rule=strong")?;
    for keyspace in ["flushed", "dropped"] {
        run_all(node, keyspace, &["SET old 1".to_owned()])?;
    }
    write(node, "default", 1)?;
    write(node, "strong", 1)?;
    cluster.settle()?;
    cluster.nodes[2].stop()?;

    let node = &cluster.nodes[0];
    write(node, "default", 2)?;
    write(node, "strong", 2)?;
    run_all(node, "flushed", &["FLUSHDB".to_owned()])?;
    cli(node, "keyspace drop dropped --yes")?;
    cli(node, "keyspace create late")?;
    run_all(node, "late", &["SET new 1".to_owned()])?;
    node.cli(&["backup", text(&path("model"))])?;
    let model = contents(&path("model"))?;
    cluster.nodes[..2].iter_mut().try_for_each(Node::kill)?;

    let report = merge(cluster.nodes.iter().rev(), &path("all"), 0)?;
    ensure!(compare(&model, &path("all"), &report)? == model.len());
    ensure!(report["other_members"] == json!([]), "{report}");

    // The node that lags fills the gaps of a damaged one, but only with suspect keys.
    std::fs::remove_dir_all(cluster.nodes[1].data().join("storage/fjall.log"))?;
    let report = merge(&cluster.nodes[1..], &path("damaged"), 14)?;
    compare(&model, &path("damaged"), &report)?;
    ensure!(contents(&path("damaged"))?.len() > model.len() / 2);
    ensure!(report["other_members"] == json!(["node1"]), "{report}");
    Ok(())
}

#[test]
fn writes_that_only_a_fallback_has_are_merged() -> Result<()> {
    let mut cluster = Processes::cluster_with(2, "fjall", &[("RKV_RING__REPLICAS", "1")])?;
    let backup = tempfile::tempdir()?;
    let write = |node: &Node, line: &str| {
        let lines = (0..20).map(|number| line.replace('#', &number.to_string()));
        run_all(node, "default", &Vec::from_iter(lines))
    };
    cli(
        &cluster.nodes[0],
        "keyspace set default collections=true quorum=sloppy",
    )?;
    write(&cluster.nodes[0], "MSET changed# old deleted# old")?;
    cluster.nodes[1].stop()?;
    for line in ["SET changed# new", "DEL deleted#", "HSET hash# field new"] {
        write(&cluster.nodes[0], line)?;
    }
    cluster.nodes[0].kill()?;

    merge(&cluster.nodes, backup.path(), 0)?;
    let salvaged = contents(backup.path())?;
    let is_new = |lines| json!(lines).to_string().contains("new");
    ensure!(
        salvaged.len() == 40 && salvaged.values().all(is_new),
        "{salvaged:?}"
    );
    Ok(())
}

#[test]
#[ignore = "waits for a tombstone to be reaped"]
fn key_of_an_old_copy_is_suspect_once_its_tombstone_is_reaped() -> Result<()> {
    let mut cluster = Processes::cluster_with(1, "fjall", &[("RKV_DELETE__GRACE_S", "1")])?;
    let backup = tempfile::tempdir()?;
    cluster.nodes[0]
        .redis()?
        .call(&["MSET", "{a}kept", "1", "{a}deleted", "1"])?;
    cluster.nodes[0].stop()?;
    let old_copy = cluster.copy_of(&cluster.nodes[0], "old")?;
    let node = &mut cluster.nodes[0];
    node.start()?;
    node.redis()?.call(&["DEL", "{a}deleted"])?;
    eventually("the tombstone is reaped", || {
        node.metrics()
            .is_ok_and(|metrics| metrics.contains("reaped_total 1"))
    })?;
    node.stop()?;

    let report = merge([&old_copy, node], backup.path(), 14)?;
    let suspects = &report["keyspaces"][0]["suspect_keys"];
    ensure!(*suspects == json!([{"key": "{a}deleted"}]), "{report}");
    Ok(())
}

#[test]
fn directories_of_different_clusters_are_refused() -> Result<()> {
    let mut clusters = Processes::start(2, "fjall", "batch")?;
    clusters.nodes.iter_mut().try_for_each(Node::kill)?;
    let report = merge(&clusters.nodes, tempfile::tempdir()?.path(), 4)?;
    ensure!(report["error"]["reason"] == "other_history", "{report}");
    Ok(())
}
