//! The upgrade to data format 2, and compaction on request.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, eventually};
use serde_json::{Value, json};

fn format_of(node: &Node) -> Result<Value> {
    Ok(node.cli(&["status"])?["format"].clone())
}

/// Waits until the cluster is in format 2 and no member or shard is migrating.
pub(super) fn await_migration(node: &Node) -> Result<()> {
    let complete = json!({
        "version": 2, "upgrade_pending": false, "migrating": {},
        "indexing_shards": 0, "indexed_percent": null,
    });
    eventually("the migration completes", || {
        format_of(node).is_ok_and(|format| format == complete)
    })
}

#[test]
fn cluster_keeps_format_1_until_upgraded_and_then_compacts() -> Result<()> {
    let mut cluster = Processes::start(0, "fjall", "batch")?;
    for name in ["node1", "node2"] {
        let mut node = cluster.unstarted(name)?;
        if name == "node1" {
            node.sets.push("ring.format=1".to_owned());
        }
        node.start()?;
        cluster.nodes.push(node);
    }
    let (first, joiner) = (&cluster.nodes[0], &cluster.nodes[1]);
    ensure!(format_of(joiner)?["version"] == 2);
    cluster.join()?;
    let format = format_of(joiner)?;
    ensure!(
        format["version"] == 1 && format["upgrade_pending"] == true,
        "{format}"
    );

    let mut redis = first.database(1)?;
    ensure!(redis.call(&["SET", "k", "v", "EX", "1000"])?.text() == "OK");
    let directory = tempfile::tempdir()?;
    let backup = directory.path().display().to_string();
    let back_up = || first.cli(&["backup", &backup, "--keyspace", "strong"]);
    ensure!(back_up()?["keyspaces"][0]["point_in_time"] == false);
    ensure!(joiner.cli(&["cluster", "upgrade"])?["changed"] == true);
    ensure!(joiner.cli(&["cluster", "upgrade"])?["changed"] == false);
    await_migration(first)?;
    ensure!(first.cli(&["status"])?["ring_version"] == 15);
    ensure!(back_up()?["keyspaces"][0]["point_in_time"] == true);

    for round in 1..=2 {
        let compacted = joiner.cli(&["cluster", "compact"])?;
        for (at, name) in ["node1", "node2"].into_iter().enumerate() {
            let node = &compacted["nodes"][at];
            ensure!(
                node["node"] == name && node["number"] == round,
                "{compacted}"
            );
            ensure!(node["after_bytes"].is_u64(), "{compacted}");
        }
    }
    let (_, unknown) = first.cli_raw(&["cluster", "compact", "node9"])?;
    ensure!(unknown["error"]["reason"] == "not_member", "{unknown}");
    ensure!(matches!(redis.call(&["TTL", "k"])?, Reply::Integer(1..)));
    Ok(())
}
