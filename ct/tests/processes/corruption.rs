//! Corrupt and unreadable files on three nodes: replies stay correct, and the nodes repair them.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_ct::damage::operator::{
    await_equal_replicas, await_healthy, await_layout, await_whole, compact, confirm_losses, elect,
    groups, scrub, start_cluster, start_or_refusal,
};
use rkv_ct::damage::{files, table};
use rkv_ct::disk::BadDisk;
use rkv_ct::pending_unless;
use rkv_ct::processes::{Node, Processes, Reply, expect_all, set_all};
use rkv_ct::transient::{Pending, check_reply, retry};
use tokio::runtime::Runtime;

use crate::own_services::{Put, Store, client, programs};

/// Enough keys for a dozen blocks in each keyspace.
const KEYS: usize = 200;

/// How long a node has to win an election. A damaged replica may rightly decline.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Hash tags whose slots are 3300, 7365 and 11298: in different shards and partitions, and far from
/// the first and last blocks of a table.
const LOW: &str = "b";
const MIDDLE: &str = "c";
const HIGH: &str = "d";

/// Returns the value that marks the block of a hash tag in a keyspace.
fn marker(keyspace: &str, tag: &str) -> String {
    format!("marker of {tag} in {keyspace}")
}

fn entries(keyspace: &str) -> impl Iterator<Item = (String, String)> {
    let plain = (0..KEYS).map(|number| (format!("key{number}"), format!("{number:0>200}")));
    let marked = [LOW, MIDDLE, HIGH].map(|tag| (format!("{{{tag}}}"), marker(keyspace, tag)));
    plain.chain(marked)
}

fn quorum_keys() -> Vec<String> {
    entries("default").map(|(key, _)| key).collect()
}

/// Writes the entries of database 0 and of a Raft keyspace, and waits until all nodes have them.
fn fill(cluster: &Processes, raft_keyspace: &str) -> Result<()> {
    for keyspace in ["default", raft_keyspace] {
        set_all(&mut cluster.nodes[0].keyspace(keyspace)?, entries(keyspace))?;
    }
    await_healthy(&cluster.nodes, &[raft_keyspace])?;
    await_equal_replicas(&cluster.nodes[0], &quorum_keys())
}

/// Reads all entries through every node. A node that restarts to replace its store is retried, as is
/// a read without a quorum of intact replicas. A wrong or missing value fails at once.
fn expect_entries(cluster: &Processes, raft_keyspace: &str) -> Result<()> {
    for node in &cluster.nodes {
        for keyspace in ["default", raft_keyspace] {
            let get = |(key, _)| vec!["GET".to_owned(), key];
            let commands: Vec<_> = entries(keyspace).map(get).collect();
            let replies = retry(|| {
                let mut redis = node.redis()?;
                check_reply(redis.call(&["RKV.USE", keyspace])?)?;
                let replies = redis.pipeline(&commands)?;
                for text in replies.iter().map(Reply::text) {
                    let codes = ["LOADING ", "TRYAGAIN ", "CLUSTERDOWN "];
                    let is_transient = codes.iter().any(|code| text.starts_with(code));
                    pending_unless!(!is_transient, "{}: {text}", node.name);
                }
                Ok(replies)
            })?;
            for ((key, value), reply) in entries(keyspace).zip(replies) {
                let name = &node.name;
                ensure!(
                    reply.text() == value,
                    "{key} of {keyspace} at {name}: {reply:?}"
                );
            }
        }
    }
    Ok(())
}

/// Waits until the cluster is whole, and reads all entries from the state of the node at `index`.
fn expect_repaired(cluster: &Processes, index: usize, raft_keyspace: &str) -> Result<()> {
    await_whole(&cluster.nodes, &[raft_keyspace], &quorum_keys())?;
    let node = &cluster.nodes[index];
    retry(|| elect(node, raft_keyspace, ELECTION_TIMEOUT))?;
    expect_all(&mut node.keyspace(raft_keyspace)?, entries(raft_keyspace))
}

/// Moves all entries into tables. One compaction can miss some: the Raft status is periodic, and
/// counts an entry as applied before the store has its writes.
fn compact_entries(node: &Node, raft_keyspace: &str) -> Result<()> {
    retry(|| {
        compact(node)?;
        for keyspace in ["default", raft_keyspace] {
            for tag in [LOW, MIDDLE, HIGH] {
                table::locate(node.data(), &marker(keyspace, tag))
                    .context(Pending("no table has the entry".into()))?;
            }
        }
        Ok(())
    })
}

fn compact_and_stop(node: &mut Node, raft_keyspace: &str) -> Result<()> {
    compact_entries(node, raft_keyspace)?;
    ensure!(node.stop()?.success());
    Ok(())
}

#[test]
fn corrupt_leader_neither_hides_keys_nor_overwrites_them() -> Result<()> {
    let mut cluster = start_cluster(3, Vec::new())?;
    // The counter shares the slot, and therefore the block, of the marker.
    let counter = format!("{{{MIDDLE}}}counter");
    cluster.nodes[0]
        .keyspace("strong")?
        .call(&["SET", &counter, "1000"])?;
    fill(&cluster, "strong")?;
    let node = &mut cluster.nodes[2];
    compact_and_stop(node, "strong")?;
    table::corrupt_block(node.data(), &marker("strong", MIDDLE))?;
    node.start()?;
    let _ = elect(node, "strong", ELECTION_TIMEOUT);

    let count = cluster.nodes[0]
        .keyspace("strong")?
        .call(&["INCR", &counter])?;
    ensure!(count == Reply::Integer(1001), "INCR returned {count:?}");
    expect_entries(&cluster, "strong")?;
    expect_repaired(&cluster, 2, "strong")?;
    let count = cluster.nodes[2]
        .keyspace("strong")?
        .call(&["GET", &counter])?;
    ensure!(count.text() == "1001", "{count:?}");
    Ok(())
}

#[test]
fn compaction_that_meets_corruption_starts_a_repair_and_works_again() -> Result<()> {
    let mut cluster = start_cluster(3, Vec::new())?;
    fill(&cluster, "strong")?;
    let node = &cluster.nodes[2];
    compact_entries(node, "strong")?;
    table::corrupt_block(node.data(), &marker("default", MIDDLE))?;
    // A new table overlaps the corrupt one, so the compaction must read that.
    let overlapping = (0..20).map(|number| (format!("new{number}"), "value".to_owned()));
    set_all(&mut node.redis()?, overlapping)?;
    retry(|| compact(node)).context("compactions keep failing")?;

    // Neither a read nor a scrub has started this repair.
    await_healthy(&cluster.nodes, &["strong"])?;
    await_equal_replicas(&cluster.nodes[0], &quorum_keys())?;
    ensure!(cluster.nodes[2].stop()?.success());
    cluster.nodes[2].start()?;
    expect_entries(&cluster, "strong")
}

#[test]
fn damaged_member_starts_on_a_full_disk_and_reports_its_rebuild() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut cluster = start_cluster(3, disk.environment())?;
    fill(&cluster, "strong")?;
    let node = &mut cluster.nodes[2];
    compact_and_stop(node, "strong")?;
    std::fs::write(node.data().join("storage/lsm/current"), "corrupt")?;
    disk.set("free 3000000 /node3")?;
    node.start()?;

    let metrics = node.metrics()?;
    ensure!(!metrics.contains("rkv_storage_damaged_total 0"));
    retry(|| {
        let alarms = node.document("status")?["troubles"].to_string();
        let has_both = alarms.contains("data_corrupt") && alarms.contains("disk_full");
        pending_unless!(has_both, "{alarms}");
        Ok(())
    })?;
    disk.mend()?;
    expect_repaired(&cluster, 2, "strong")
}

#[test]
fn table_whose_reads_fail_is_replaced() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut cluster = start_cluster(3, disk.environment())?;
    fill(&cluster, "strong")?;
    let node = &mut cluster.nodes[2];
    compact_and_stop(node, "strong")?;
    let (table, _) = table::locate(node.data(), &marker("strong", MIDDLE))?;
    // The link keeps a later file from reusing the inode.
    std::fs::hard_link(&table, node.data().with_extension("table"))?;
    // The restart has emptied the caches.
    node.start()?;
    retry(|| elect(node, "strong", ELECTION_TIMEOUT))?;
    disk.set(&format!("unreadable {} /node3/", table.metadata()?.ino()))?;

    expect_entries(&cluster, "strong")?;
    expect_repaired(&cluster, 2, "strong")
}

#[test]
fn corrupt_checkpoint_of_a_state_machine_is_replaced() -> Result<()> {
    let mut cluster = programs(3, "fjall")?;
    cluster.nodes.iter().try_for_each(await_layout)?;
    let runtime = Runtime::new()?;
    let store = runtime
        .block_on(client(&cluster))?
        .machine::<Store>("store");
    // A checkpoint is due after 1 MiB of log.
    let value = "v".repeat(100_000);
    for number in 0..15 {
        runtime.block_on(store.write(Put(number.to_string(), value.clone())))?;
    }
    await_healthy(&cluster.nodes, &["store"])?;
    let node = &mut cluster.nodes[2];
    ensure!(node.stop()?.success());
    // The stop has flushed all large values in key order, in which states precede logs.
    let blobs = files::list(&node.data().join("storage/lsm/blobs"))?;
    files::flip_bit(blobs.first().context("no blob file")?, 150)?;
    node.start()?;

    await_whole(&cluster.nodes, &["store"], &[])?;
    retry(|| elect(&cluster.nodes[2], "store", ELECTION_TIMEOUT))?;
    for number in 0..15 {
        let read = runtime.block_on(store.read(number.to_string()))?;
        ensure!(read.as_ref() == Some(&value), "key {number} is wrong");
    }
    Ok(())
}

#[test]
fn two_nodes_with_damage_in_different_shards_and_partitions_lose_nothing() -> Result<()> {
    let mut cluster = start_cluster(3, Vec::new())?;
    let first = &cluster.nodes[0];
    first.cli(&[
        "keyspace",
        "create",
        "sharded",
        "rule=strong",
        "shards=2..2",
    ])?;
    cluster.settle()?;
    fill(&cluster, "sharded")?;
    retry(|| {
        let groups = groups(first, "sharded")?;
        let boundary = groups.get(1).and_then(|it| it["first_slot"].as_u64());
        // Leave more than a block between each marker and the other shard.
        pending_unless!(matches!(boundary, Some(6_000..9_000)), "{groups:?}");
        Ok(())
    })?;
    await_healthy(&cluster.nodes, &["sharded"])?;
    for (index, tag) in [(1, LOW), (2, HIGH)] {
        let node = &mut cluster.nodes[index];
        compact_and_stop(node, "sharded")?;
        let blocks = ["default", "sharded"].map(|it| table::locate(node.data(), &marker(it, tag)));
        for block in blocks {
            let (table, offset) = block?;
            files::flip_bit(&table, offset)?;
        }
    }
    for index in [1, 2] {
        cluster.nodes[index].start()?;
    }

    expect_entries(&cluster, "sharded")?;
    expect_repaired(&cluster, 1, "sharded")?;
    expect_repaired(&cluster, 2, "sharded")
}

fn await_alarms(node: &Node, is_expected: impl Fn(&str) -> bool) -> Result<()> {
    retry(|| {
        let alarms = node.document("status")?["troubles"].to_string();
        pending_unless!(is_expected(&alarms), "{alarms}");
        Ok(())
    })
}

#[test]
fn write_that_all_owners_lose_is_reported_until_the_operator_confirms() -> Result<()> {
    let mut cluster = start_cluster(2, Vec::new())?;
    fill(&cluster, "strong")?;
    for node in &cluster.nodes {
        compact_entries(node, "strong")?;
    }
    for node in &mut cluster.nodes {
        ensure!(node.stop()?.success());
        table::corrupt_block(node.data(), &marker("default", MIDDLE))?;
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    retry(|| scrub(&cluster.nodes[0]))?;
    await_alarms(&cluster.nodes[0], |alarms| {
        alarms.contains("of the quorum keyspaces were damaged") && !alarms.contains("data_corrupt")
    })?;
    confirm_losses(&cluster.nodes)?;
    await_healthy(&cluster.nodes, &["strong"])
}

#[test]
fn keyspace_with_one_replica_does_not_block_the_repair_of_others() -> Result<()> {
    let mut cluster = start_cluster(3, Vec::new())?;
    cluster.nodes[0].cli(&["keyspace", "create", "cache", "n=1"])?;
    cluster.settle()?;
    fill(&cluster, "strong")?;
    set_all(&mut cluster.nodes[0].keyspace("cache")?, entries("cache"))?;
    let node = &mut cluster.nodes[2];
    compact_and_stop(node, "strong")?;
    table::corrupt_block(node.data(), &marker("strong", MIDDLE))?;
    node.start()?;

    expect_repaired(&cluster, 2, "strong")?;
    expect_entries(&cluster, "cache")
}

#[test]
fn raft_keyspace_fails_instead_of_restarting_empty_if_every_wal_is_corrupt() -> Result<()> {
    let synced = ("RKV_STORAGE__SYNC_INTERVAL_MS".into(), "10".into());
    let mut cluster = start_cluster(3, vec![synced])?;
    let mut redis = cluster.nodes[0].keyspace("strong")?;
    // A replica that is slow to join the group misses the entry, and receives a snapshot.
    retry(|| {
        ensure!(redis.call(&["SET", "first", "the first value"])?.text() == "OK");
        await_healthy(&cluster.nodes, &["strong"])?;
        let locate = |node: &Node| files::locate_wal_record(node.data(), "the first value");
        cluster
            .nodes
            .iter()
            .try_for_each(|it| locate(it).map(drop))
            .context(Pending("a WAL lacks the entry".into()))
    })?;
    fill(&cluster, "strong")?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    let mut running = Vec::new();
    for node in &mut cluster.nodes {
        files::corrupt_wal_record(node.data(), "the first value")?;
        // Long enough for the nodes to find each other and bootstrap a group, if they would.
        node.sets.push("request.timeout_ms=5000".to_owned());
        if start_or_refusal(node)?.is_none() {
            running.push(node);
        }
    }

    let mut connections = Vec::new();
    for node in &running {
        for command in [&["GET", "key0"][..], &["SETNX", "key1", "new"]] {
            let mut redis = node.keyspace("strong")?;
            redis.send(command)?;
            connections.push((command[0], redis));
        }
    }
    for (command, mut redis) in connections {
        match redis.reply() {
            Ok(Reply::Error(_)) => {}
            // The outcome is unknown if an attempt is lost while the nodes are still connecting.
            Err(error) if command == "SETNX" && error.to_string().contains("closed") => {}
            other => anyhow::bail!("{command} returned {other:?}"),
        }
    }
    for node in &running {
        let status = node.document("status")?;
        ensure!(status["health"] != "ok", "{status}");
        let (all, value) = (files::list(node.data())?, marker("strong", MIDDLE));
        let is_kept = all.iter().any(|file| files::contains(file, &value));
        ensure!(is_kept, "{} has deleted its intact data", node.name);
    }
    Ok(())
}

#[test]
fn damaged_log_entries_on_two_nodes_cost_no_store() -> Result<()> {
    let mut cluster = start_cluster(3, Vec::new())?;
    fill(&cluster, "strong")?;
    let mut rng = rkv_testkit::Rng(1);
    for is_running in [true, false] {
        // It is incompressible, and large enough for a blob file.
        let value: String = (0..20_000)
            .map(|_| char::from(b'0' + rng.below(75) as u8))
            .collect();
        let find_blob = |node: &Node| {
            let mut blobs = files::list(&node.data().join("storage/lsm/blobs"))?.into_iter();
            anyhow::Ok(blobs.find(|blob| files::contains(blob, &value[10_000..10_016])))
        };
        let mut redis = cluster.nodes[0].keyspace("strong")?;
        for node in &cluster.nodes[1..] {
            retry(|| {
                // An idle group compacts its log, possibly before the store is flushed.
                redis.call(&["SET", "dead", &value])?;
                redis.call(&["DEL", "dead"])?;
                compact(node)?;
                pending_unless!(find_blob(node)?.is_some(), "no blob file has the entry");
                Ok(())
            })?;
        }
        for node in &mut cluster.nodes[1..] {
            if !is_running {
                node.kill()?;
            }
            let blob = &find_blob(node)?.context("no blob file has the entry")?;
            // Logs sort after the data.
            files::flip_bit(blob, blob.metadata()?.len() as usize - 10_000)?;
        }
        for node in cluster.nodes[1..].iter_mut().filter(|_| !is_running) {
            node.start()?;
        }
        await_whole(&cluster.nodes, &["strong"], &quorum_keys())?;
        expect_entries(&cluster, "strong")?;
    }
    for node in &cluster.nodes[1..] {
        let log = std::fs::read_to_string(node.log())?;
        ensure!(
            log.contains("replaced it with its readable data") && !log.contains("was set aside")
        );
    }
    Ok(())
}
