//! The commands and health checks with which an operator watches a repair.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::admin::{self, AdminError};
use crate::chaos::verify::parse_replicas;
use crate::pending_unless;
use crate::processes::{Node, NodeOptions, Processes, Reply};
use crate::transient::{self, Pending, check_reply};

/// Starts a cluster of `count` nodes with the default engine, the smallest WAL segments and further
/// settings in `environment`.
pub fn start_cluster(count: usize, mut environment: Vec<(String, String)>) -> Result<Processes> {
    environment.insert(
        0,
        ("RKV_LIMITS__MEMORY_BUDGET_BYTES".into(), "256MiB".into()),
    );
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(count, options)?;
    // A damaged node steps down or restarts by itself.
    cluster.nodes.iter().for_each(Node::plan_election);
    if count > 1 {
        cluster.join()?;
        // The first writes after a join can have an unknown outcome.
        cluster.nodes.iter().try_for_each(await_layout)?;
        await_healthy(&cluster.nodes, &[])?;
    }
    Ok(cluster)
}

/// Waits until a node that has data or peers has switched its store to layout 2.
pub fn await_layout(node: &Node) -> Result<()> {
    let storage = node.data().join("storage");
    transient::retry(|| {
        let is_done = storage.join("lsm").exists() && !storage.join("fjall").exists();
        pending_unless!(is_done, "the store of {} is not in layout 2", node.name);
        Ok(())
    })
}

/// Moves all data of a node into tables of the bottom level.
pub fn compact(node: &Node) -> Result<()> {
    await_layout(node)?;
    // A compaction that meets damage fails until the repair has replaced the table.
    let result = admin::cli(node.asked(), &["cluster", "compact", &node.name]);
    pending_on(&["compaction_failed"], result).map(drop)
}

/// Makes an error with one of these reasons transient.
fn pending_on(reasons: &[&str], result: Result<Value>) -> Result<Value> {
    result.map_err(
        |error| match reasons.contains(&AdminError::codes(&error)[1]) {
            true => Pending(format!("{error:#}")).into(),
            false => error,
        },
    )
}

/// Waits until a single node has synced all writes. Damage to later ones would pass for a torn write.
pub fn sync(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    // WAITAOF covers the writes of its own connection, and the WAL is synced in order.
    redis.call(&["SELECT", "1"])?;
    redis.call(&["SET", "synced", ""])?;
    match redis.call(&["WAITAOF", "1", "0", "0"])? {
        Reply::Array(counts) if counts.first() == Some(&Reply::Integer(1)) => Ok(()),
        reply => bail!("WAITAOF returned {reply:?}"),
    }
}

/// Returns the status of each Raft group of a keyspace.
pub fn groups(node: &Node, keyspace: &str) -> Result<Vec<Value>> {
    let status = admin::http(node, &format!("raft/status/{keyspace}"), None)?;
    status["groups"].as_array().cloned().context("no groups")
}

/// Makes `node` the leader of every group of a keyspace. Fails if an election takes longer than
/// `timeout`.
pub fn elect(node: &Node, keyspace: &str, timeout: Duration) -> Result<()> {
    node.plan_election();
    for group in groups(node, keyspace)? {
        if group["leader"] != node.name {
            let request = json!({
                "keyspace": keyspace, "node": node.name, "slot": group["first_slot"],
                "timeout_ms": timeout.as_millis() as u64,
            });
            let response = admin::http(node, "raft/elect", Some(request));
            // The status of a group is periodic, so it can lag behind a replica that has just started.
            let response = pending_on(&["not_voter", "node_down"], response);
            response.with_context(|| format!("{} is not elected in {group}", node.name))?;
        }
    }
    Ok(())
}

/// Waits until every node reports no alarm, and is an up-to-date voter in every group of `keyspaces`.
pub fn await_healthy(nodes: &[Node], keyspaces: &[&str]) -> Result<()> {
    transient::retry(|| {
        for node in nodes {
            let status = admin::http(node, "status", None)?;
            let (health, alarms) = (&status["health"], &status["troubles"]);
            let is_healthy = *health == "ok" && *alarms == json!([]);
            pending_unless!(is_healthy, "{} reports {health}: {alarms}", node.name);
        }
        Ok(())
    })?;
    for keyspace in keyspaces {
        let mut commit_indexes = Vec::new();
        transient::retry(|| {
            let groups = groups(&nodes[0], keyspace)?;
            // Writes may continue, so the replicas need only reach the indexes of the first report.
            if commit_indexes.len() != groups.len() {
                commit_indexes =
                    Vec::from_iter(groups.iter().map(|it| it["commit_index"].as_u64()));
            }
            for (group, commit_index) in groups.iter().zip(&commit_indexes) {
                let members = group["members"].as_array().into_iter().flatten();
                let voters = members.filter(|member| {
                    member["is_voter"] == true && member["applied_index"].as_u64() >= *commit_index
                });
                let is_complete = group["is_placed"] == true && voters.count() == nodes.len();
                pending_unless!(is_complete, "a group of {keyspace} lacks a voter: {group}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Waits until all replicas of these keys of database 0 are equal. Causes no read repair.
pub fn await_equal_replicas(node: &Node, keys: &[String]) -> Result<()> {
    for keys in keys.chunks(100) {
        let command = |key: &String| vec!["RKV.REPLICAS".to_owned(), key.clone()];
        let commands: Vec<_> = keys.iter().map(command).collect();
        transient::retry(|| {
            for (key, reply) in keys.iter().zip(node.redis()?.pipeline(&commands)?) {
                let replicas = parse_replicas(key, &check_reply(reply)?)?;
                let is_equal = replicas.windows(2).all(|pair| pair[0].1 == pair[1].1);
                pending_unless!(is_equal, "the replicas of {key} differ: {replicas:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Scrubs all nodes, and returns the report if it is not clean. Fails if the scrub does not complete.
pub fn scrub(node: &Node) -> Result<Option<Value>> {
    let report = admin::cli(node.asked(), &["cluster", "scrub"])?;
    let is_done = |nodes: &Vec<Value>| nodes.iter().all(|node| node["state"] == "done");
    let is_complete = report["nodes"].as_array().is_some_and(is_done);
    pending_unless!(is_complete, "the scrub is incomplete: {report}");
    Ok((report["ok"] != true).then_some(report))
}

/// Scrubs the cluster, as it would itself within a week, and waits until it has repaired all damage:
/// it is healthy, the replicas of `quorum_keys` are equal, and a second scrub is clean.
pub fn await_whole(nodes: &[Node], keyspaces: &[&str], quorum_keys: &[String]) -> Result<()> {
    // A node that restarts to replace its store abandons the scrub.
    transient::retry(|| scrub(&nodes[0]))?;
    await_healthy(nodes, keyspaces)?;
    await_equal_replicas(&nodes[0], quorum_keys)?;
    match scrub(&nodes[0])? {
        Some(report) => bail!("the second scrub is not clean: {report}"),
        None => Ok(()),
    }
}

/// Deletes the reports of possible losses, until the repairs have ended and no node has an alarm.
pub fn confirm_losses(nodes: &[Node]) -> Result<()> {
    transient::retry(|| {
        for file in nodes.iter().map(|node| node.data().join("DATA_LOSS")) {
            if file.exists() {
                std::fs::remove_file(file)?;
            }
        }
        for node in nodes {
            let alarms = &admin::http(node, "status", None)?["troubles"];
            pending_unless!(*alarms == json!([]), "{} reports {alarms}", node.name);
        }
        Ok(())
    })
}

/// Starts a node. If it exits instead, returns what it has logged.
pub fn start_or_refusal(node: &mut Node) -> Result<Option<String>> {
    let logged_bytes = std::fs::metadata(node.log()).map_or(0, |it| it.len() as usize);
    let Err(error) = node.start() else {
        return Ok(None);
    };
    let status = transient::retry(|| node.ended().with_context(|| Pending(format!("{error:#}"))))?;
    node.kill()?;
    let log = std::fs::read_to_string(node.log())?.split_off(logged_bytes);
    ensure!(status.code() == Some(1), "the node ended with {status}");
    Ok(Some(log))
}
