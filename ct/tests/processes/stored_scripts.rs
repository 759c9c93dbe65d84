//! Scripts that SCRIPT LOAD stores in the cluster.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, use_production_timings};

use super::messages::texts;
use super::redis_users::expect;
use super::stored_users::{expect_first, restart_all, three_nodes};

const STANDALONE: (&str, &str) = ("RKV_REDIS__MODE", "standalone");

/// Loads a script that returns `number`, and returns the command that runs it.
fn load(node: &Node, number: usize) -> Result<String> {
    let digest = node
        .redis()?
        .call(&["SCRIPT", "LOAD", &format!("return {number}")])?;
    ensure!(digest.text().len() == 40, "{digest:?}");
    Ok(format!("EVALSHA {} 0", digest.text()))
}

#[test]
fn loads_and_flushes_survive_a_restart_of_all_nodes() -> Result<()> {
    let mut cluster = three_nodes(&[STANDALONE])?;
    let flushed = load(&cluster.nodes[0], 9)?;
    expect_first(&cluster.nodes[1], "SCRIPT FLUSH", "OK")?;
    // Concurrent loads on different nodes all take effect.
    let calls = std::thread::scope(|scope| {
        let nodes = cluster.nodes.iter().enumerate();
        let loads = Vec::from_iter(nodes.map(|(at, node)| scope.spawn(move || load(node, at))));
        let results = loads.into_iter().map(|it| it.join().expect("no panic"));
        results.collect::<Result<Vec<_>>>()
    })?;
    restart_all(&mut cluster)?;
    let digests = [&calls[0], &flushed].map(|call| &call[8..48]);
    let exists = cluster.nodes[2]
        .redis()?
        .call(&["SCRIPT", "EXISTS", digests[0], digests[1]])?;
    ensure!(texts(&exists) == ["1", "0"], "{exists:?}");
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        for (number, call) in calls.iter().enumerate() {
            expect(&mut redis, call, &number.to_string())?;
        }
        expect(&mut redis, &flushed, "NOSCRIPT")?;
    }
    Ok(())
}

#[test]
fn hung_node_does_not_prevent_a_load_and_finds_the_script_later() -> Result<()> {
    use_production_timings();
    let cluster = three_nodes(&[STANDALONE])?;
    load(&cluster.nodes[0], 1)?;
    cluster.settle()?;
    cluster.nodes[0].pause()?;
    let call = load(&cluster.nodes[1], 2)?;
    cluster.nodes[0].resume()?;
    cluster.settle()?;
    expect(&mut cluster.nodes[0].redis()?, &call, "2")
}

#[test]
fn unreadable_script_is_not_reported_as_missing() -> Result<()> {
    let mut cluster = three_nodes(&[])?;
    let call = load(&cluster.nodes[0], 1)?;
    cluster.settle()?;
    cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    cluster.nodes[0].start()?;
    let exists = format!("SCRIPT EXISTS {}", &call[8..48]);
    expect(&mut cluster.nodes[0].redis()?, &exists, "LOADING")
}

#[test]
fn backup_includes_the_scripts() -> Result<()> {
    let source = Processes::start_with(1, "memory", "batch", &[STANDALONE])?;
    let call = load(&source.nodes[0], 7)?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup").display().to_string();
    source.nodes[0].cli(&["backup", &backup])?;
    let target = Processes::start_with(1, "memory", "batch", &[STANDALONE])?;
    target.nodes[0].cli(&["restore", &backup])?;
    expect_first(&target.nodes[0], &call, "7")
}

#[test]
fn limit_counts_the_scripts_from_before_a_restart() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "os")?;
    let comment = "x".repeat(4 << 20);
    let load = |node: &Node, number: usize| {
        node.redis()?
            .call(&["SCRIPT", "LOAD", &format!("return {number} --{comment}")])
    };
    let node = &mut cluster.nodes[0];
    for number in 0..15 {
        ensure!(matches!(load(node, number)?, Reply::Bulk(_)));
    }
    node.stop()?;
    node.start()?;
    ensure!(load(node, 15)?.text().starts_with("OOM"));
    ensure!(matches!(load(node, 0)?, Reply::Bulk(_)));
    expect(&mut node.redis()?, "SCRIPT FLUSH", "OK")?;
    ensure!(matches!(load(node, 15)?, Reply::Bulk(_)));
    Ok(())
}
