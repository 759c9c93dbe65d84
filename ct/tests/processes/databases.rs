//! The keyspaces that Redis database numbers select, on nodes without `redis.databases`.

use std::sync::Barrier;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, Redis, Reply, eventually};
use serde_json::json;

use super::continuous_backup::await_backup;

const RACE_ROUNDS: usize = 40;

/// Starts single nodes with the default storage and databases.
pub(super) fn start(count: usize, environment: &[(&str, &str)]) -> Result<Processes> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "always".to_owned(),
        environment: environment.iter().map(owned).collect(),
        has_cluster_databases: true,
        ..NodeOptions::default()
    };
    Processes::start_shaped(count, options)
}

/// Starts a node whose ring records no mapping, with the key `k` in database 0.
fn start_quorum_first(environment: &[(&str, &str)]) -> Result<Processes> {
    let cluster = start(1, environment)?;
    cluster.nodes[0].cli(&["cluster", "databases", "--first", "default"])?;
    expect(&cluster.nodes[0], 0, "SET k old", "OK")?;
    Ok(cluster)
}

fn expect(node: &Node, database: u8, command: &str, expected: &str) -> Result<()> {
    let words = Vec::from_iter(command.split(' '));
    let reply = node.database(database)?.call(&words)?;
    ensure!(reply.text() == expected, "{command}: {reply:?}");
    Ok(())
}

fn expect_databases(node: &Node, keyspaces: &[&str]) -> Result<()> {
    let listed = node.cli(&["cluster", "databases"])?;
    ensure!(listed["keyspaces"] == json!(keyspaces), "{listed}");
    Ok(())
}

fn expect_refusal(node: &Node, args: &[&str], part: &str) -> Result<()> {
    let (code, document) = node.cli_raw(args)?;
    let is_refused = code == Some(4) && document.to_string().contains(part);
    ensure!(is_refused, "{args:?}: {document}");
    Ok(())
}

/// Sends each client its pipeline at the same moment, and returns the last reply of each. Commands
/// are separated by `;`.
fn race(clients: &mut [Redis; 2], pipelines: [&str; 2]) -> Result<Vec<Reply>> {
    let barrier = Barrier::new(2);
    let send = |redis: &mut Redis, pipeline: &str| {
        let words = |command: &str| command.split(' ').map(str::to_owned).collect();
        let commands = Vec::from_iter(pipeline.split(';').map(words));
        barrier.wait();
        redis.pipeline(&commands)?.pop().context("no reply")
    };
    let [first, second] = clients;
    std::thread::scope(|scope| {
        let other = scope.spawn(|| send(second, pipelines[1]));
        let reply = send(first, pipelines[0]);
        [reply, other.join().unwrap()].into_iter().collect()
    })
}

fn texts(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => Vec::from_iter(items.iter().map(Reply::text)).join(","),
        reply => reply.text(),
    }
}

#[test]
fn racing_clients_of_database_0_get_the_answers_of_redis() -> Result<()> {
    let cluster = start(3, &[])?;
    // Each node then has an empty `redis-0` of its own, which must not keep it from joining.
    for node in &cluster.nodes {
        expect(node, 0, "GET token", "")?;
    }
    cluster.join()?;
    let mut clients = [cluster.nodes[1].redis()?, cluster.nodes[2].redis()?];
    for round in 0..RACE_ROUNDS {
        clients[0].call(&["MSET", "token", "t", "lease", "l", "{s}a", "0", "{s}b", "0"])?;
        clients[0].call(&["ZADD", "jobs", "1", "job"])?;
        for (pipeline, expected) in [
            ("MULTI;GET token;DEL token;EXEC", [",0", "t,1"]),
            ("ZREM jobs job", ["0", "1"]),
            ("EXPIRE lease 100 NX", ["0", "1"]),
        ] {
            let replies = race(&mut clients, [pipeline; 2])?;
            let mut replies = Vec::from_iter(replies.iter().map(texts));
            replies.sort();
            ensure!(replies == expected, "{round}: {pipeline}: {replies:?}");
        }

        race(&mut clients, ["MSET x 1 y 1", "MSET x 2 y 2"])?;
        let pair = texts(&clients[0].call(&["MGET", "x", "y"])?);
        ensure!(pair == "1,1" || pair == "2,2", "{round}: {pair}");

        let replies = race(&mut clients, ["SET {s}a 1;SET {s}b 1", "MGET {s}a {s}b"])?;
        ensure!(texts(&replies[1]) != "0,1", "{round}: {replies:?}");
    }

    let node = &cluster.nodes[0];
    expect_databases(node, &["redis-0", "strong", "default"])?;
    node.cli(&["put", "food", "nuts"])?;
    expect(node, 2, "GET food", "nuts")?;
    expect(node, 0, "GET food", "")
}

#[test]
fn new_node_adopts_the_databases_of_the_cluster_that_it_joins() -> Result<()> {
    let mut cluster = start_quorum_first(&[])?;
    cluster.nodes.push(cluster.another("node2")?);
    let mut early = cluster.nodes[1].redis()?;
    ensure!(early.call(&["GET", "k"])? == Reply::Bulk(None));
    cluster.join()?;

    let reply = early.call(&["GET", "k"]);
    ensure!(reply.is_err(), "the connection stayed open: {reply:?}");
    expect(&cluster.nodes[1], 0, "GET k", "old")?;
    expect_databases(&cluster.nodes[1], &["default", "strong"])?;
    let status = cluster.nodes[1].document("status")?.to_string();
    ensure!(!status.contains("redis.databases"), "{status}");
    Ok(())
}

#[test]
fn restore_brings_the_databases_of_its_backup_unless_that_hides_keys() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name).display().to_string();
    let (snapshot, continuous) = (path("snapshot"), path("continuous"));
    std::fs::create_dir(&continuous)?;
    let source = start_quorum_first(&[("RKV_BACKUP__URL", &continuous)])?;
    source.nodes[0].cli(&["backup", &snapshot])?;
    source.nodes[0].cli(&["backup", "--continuous", "start"])?;
    await_backup(&source.nodes[0])?;

    for backup in [&snapshot, &continuous] {
        let target = start(1, &[])?;
        let node = &target.nodes[0];
        expect(node, 0, "SET own key", "OK")?;
        expect_refusal(node, &["restore", backup], "--skip default")?;
        expect(node, 0, "GETDEL own", "key")?;
        node.cli(&["restore", backup])?;
        expect(node, 0, "GET k", "old")?;
    }
    Ok(())
}

#[test]
fn moved_cluster_and_its_backups_have_their_keys_in_redis_0() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name).display().to_string();
    let (file, snapshot, continuous) = (path("keys"), path("snapshot"), path("continuous"));
    std::fs::create_dir(&continuous)?;
    let cluster = start_quorum_first(&[("RKV_BACKUP__URL", &continuous)])?;
    let node = &cluster.nodes[0];
    expect(node, 0, "HSET h f v", "1")?;

    let change = ["cluster", "databases", "--first", "redis-0"];
    expect_refusal(node, &change, "--allow-empty")?;
    node.cli(&["export", "--keyspace", "default", &file])?;
    node.cli(&["import", "--keyspace", "redis-0", &file])?;
    node.cli(&change)?;
    expect(node, 0, "SET k new GET", "old")?;
    expect(node, 0, "HGET h f", "v")?;

    node.cli(&["backup", &snapshot])?;
    node.cli(&["backup", "--continuous", "start"])?;
    await_backup(node)?;
    for backup in [&snapshot, &continuous] {
        let target = start(1, &[])?;
        target.nodes[0].cli(&["cluster", "databases", "--first", "default"])?;
        target.nodes[0].cli(&["restore", backup])?;
        expect(&target.nodes[0], 0, "GET k", "new")?;
        expect(&target.nodes[0], 2, "GET k", "old")?;
    }
    Ok(())
}

#[test]
fn standby_has_the_databases_of_its_primary() -> Result<()> {
    let secrets = [
        ("RKV_CLUSTER__SECRET", "cluster"),
        ("RKV_CLUSTER__EXPECT", "1"),
        ("RKV_CLUSTER__STANDBY_SECRET", "shared"),
    ];
    let sites = [start_quorum_first(&secrets)?, start(1, &secrets)?];
    let [primary, standby] = sites.each_ref().map(|site| &site.nodes[0]);
    let status = standby.cli(&["standby", "follow", &primary.peer_address()])?;
    ensure!(status["in_sync"] == true, "{status}");
    expect(standby, 0, "GET k", "old")?;

    let change = [
        "cluster",
        "databases",
        "--first",
        "redis-0",
        "--allow-empty",
    ];
    expect_refusal(standby, &change, "read_only")?;
    primary.cli(&change)?;
    eventually("the standby to follow the change", || {
        expect(standby, 2, "GET k", "old").is_ok()
    })
}
