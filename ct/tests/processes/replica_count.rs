//! Keyspaces with their own n on real nodes, while it or the membership changes.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, entries, expect_all, set_all};

const KEYS: usize = 300;

fn start(properties: &[&str]) -> Result<Processes> {
    let cluster = Processes::cluster(3, "memory")?;
    cluster.nodes[0].cli(&[&["keyspace", "create", "test"], properties].concat())?;
    cluster.settle()?;
    Ok(cluster)
}

fn connect(node: &Node) -> Result<Redis> {
    let mut redis = node.redis()?;
    ensure!(redis.call(&["RKV.USE", "test"])?.text() == "OK");
    Ok(redis)
}

fn set_n(cluster: &Processes, n: u8) -> Result<()> {
    let set = ["keyspace", "set", "test", &format!("n={n}")];
    cluster.nodes[0].cli(&set).map(drop)
}

fn expect_everywhere(cluster: &Processes, keys: usize) -> Result<()> {
    let mut nodes = cluster.nodes.iter();
    nodes.try_for_each(|node| expect_all(&mut connect(node)?, entries(0..keys)))
}

#[test]
fn keys_stay_readable_while_n_is_raised() -> Result<()> {
    let cluster = start(&["n=1"])?;
    let node = &cluster.nodes[0];
    // This holds back the copy, and the routine anti-entropy that could stand in for it.
    node.cli(&["cluster", "handoff", "pause"])?;
    set_all(&mut connect(node)?, entries(0..KEYS))?;
    set_n(&cluster, 3)?;
    set_all(&mut connect(node)?, entries(KEYS..2 * KEYS))?;
    expect_everywhere(&cluster, 2 * KEYS)?;
    let (_, status) = node.cli_raw(&["cluster", "status"])?;
    ensure!(status["settled"] == false, "{status}");
    ensure!(
        status["waits_for"].to_string().contains("keyspace test"),
        "{status}"
    );

    node.cli(&["cluster", "handoff", "resume"])?;
    cluster.settle()?;
    expect_everywhere(&cluster, 2 * KEYS)?;
    let mut cluster = cluster;
    cluster.nodes[2].kill()?;
    expect_all(&mut connect(&cluster.nodes[0])?, entries(0..2 * KEYS))
}

#[test]
fn deleted_keys_do_not_return_when_n_is_lowered_and_raised_again() -> Result<()> {
    let cluster = start(&["quorum=strict"])?;
    let mut redis = connect(&cluster.nodes[0])?;
    set_all(&mut redis, entries(0..KEYS))?;
    set_n(&cluster, 1)?;
    cluster.settle()?;
    expect_everywhere(&cluster, KEYS)?;
    for (key, _) in entries(0..KEYS) {
        ensure!(redis.call(&["DEL", &key])? == Reply::Integer(1));
    }
    set_n(&cluster, 3)?;
    cluster.settle()?;
    for node in &cluster.nodes {
        let mut redis = connect(node)?;
        for (key, _) in entries(0..KEYS) {
            let reply = redis.call(&["GET", &key])?;
            ensure!(reply == Reply::Bulk(None), "{key} is {reply:?}");
        }
    }
    Ok(())
}

#[test]
fn keyspace_with_n_1_is_read_and_backed_up_in_full_after_a_join() -> Result<()> {
    const KEYS: usize = 400;
    let mut cluster = start(&["n=1"])?;
    cluster.nodes.push(cluster.another("node4")?);
    let (first, joiner) = (&cluster.nodes[0], &cluster.nodes[3]);
    joiner.cli(&["cluster", "join", &first.peer_address()])?;
    set_all(&mut connect(first)?, entries(0..KEYS))?;
    first.cli(&["cluster", "commit"])?;
    expect_all(&mut connect(first)?, entries(0..KEYS))?;
    cluster.settle()?;
    expect_everywhere(&cluster, KEYS)?;

    let directory = tempfile::tempdir()?;
    let path = directory.path().to_str().context("the path is not UTF-8")?;
    let backup = first.cli(&["backup", path, "--keyspace", "test"])?;
    ensure!(backup["keyspaces"][0]["keys"] == KEYS, "{backup}");
    Ok(())
}
