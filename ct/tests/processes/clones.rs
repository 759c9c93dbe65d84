//! Copies of the data folders of running nodes are started: a restore that is tried out, a machine that was cloned. The nodes that
//! were there go on, and the copies are told what they are.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, eventually, expect_all, expect_equal_copies, set_all,
};

fn keys(from: usize, to: usize) -> impl Iterator<Item = (String, String)> {
    (from..to).map(|i| (format!("key{i}"), format!("value{i}")))
}

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

/// Starts a copy, which must end by itself and say that the node at `place` runs.
fn is_refused(copy: &mut Node, place: &str) -> Result<()> {
    ensure!(copy.start().is_err(), "a copy of {} is ready", copy.name);
    let mut ended = None;
    eventually("the copy ends", || {
        ended = copy.ended();
        ended.is_some()
    })?;
    let ended = ended.context("it ended")?;
    let said = std::fs::read_to_string(copy.log())?;
    ensure!(ended.code() == Some(1), "{ended}: {said}");
    let named = format!("is already running at {place}");
    ensure!(said.contains(&named), "{place} is not named: {said}");
    Ok(())
}

/// Writes and reads through every node, without pause, until `stop` returns: each request must succeed.
fn undisturbed(cluster: &Processes, mut until: impl FnMut() -> Result<bool>) -> Result<()> {
    let mut doors = Vec::new();
    for node in &cluster.nodes {
        doors.push(node.redis()?);
    }
    let mut round = 0;
    while !until()? {
        for (at, door) in doors.iter_mut().enumerate() {
            let (key, value) = (format!("beside{at}-{}", round % 50), format!("{round}"));
            let set = door.call(&["SET", &key, &value])?;
            ensure!(set == Reply::Simple("OK".to_owned()), "SET {key}: {set:?}");
            let got = door.call(&["GET", &key])?;
            ensure!(got.text() == value, "GET {key}: {got:?}");
        }
        round += 1;
    }
    ensure!(round > 0, "nothing was tried");
    Ok(())
}

/// Copies of `which` nodes are started `after` the cluster has settled, beside a load that must not notice.
fn copies_are_refused(backend: &str, which: &[usize], after: Duration) -> Result<()> {
    let mut cluster = Processes::start(3, backend, "batch")?;
    cluster.join()?;
    set_all(&mut cluster.nodes[0].redis()?, keys(0, 300))?;
    let mut copies = Vec::new();
    for &at in which {
        let node = &cluster.nodes[at];
        copies.push((cluster.copy_of(node, &format!("copy{at}"))?, peer(node)));
    }
    std::thread::scope(|scope| {
        let starts: Vec<_> = copies
            .iter_mut()
            .map(|(copy, place)| {
                scope.spawn(move || {
                    std::thread::park_timeout(after);
                    is_refused(copy, place)
                })
            })
            .collect();
        undisturbed(&cluster, || Ok(starts.iter().all(|it| it.is_finished())))?;
        let mut results = starts.into_iter().map(|it| it.join());
        results.try_for_each(|it| it.unwrap_or_else(|_| anyhow::bail!("a start panicked")))
    })?;
    for &at in which {
        let log = std::fs::read_to_string(cluster.nodes[at].log())?;
        let told = log
            .matches("on a copy of this node's data directory, at")
            .count();
        ensure!(told == 1, "told {told} times: {log}");
    }
    // All is as before, also after a restart of the node that was copied.
    for &at in which {
        let begun = Instant::now();
        ensure!(cluster.nodes[at].stop()?.success(), "a clean stop");
        cluster.nodes[at].start()?;
        ensure!(
            begun.elapsed() < Duration::from_secs(4),
            "a restart took {:?}",
            begun.elapsed()
        );
        cluster.settle()?;
    }
    for node in &cluster.nodes {
        expect_all(&mut node.redis()?, keys(0, 300))?;
    }
    undisturbed(&cluster, {
        let mut left = 20;
        move || {
            left -= 1;
            Ok(left < 0)
        }
    })
}

/// Lost without it: who tries a restore beside a running cluster takes the node that was copied out of it, for minutes.
#[test]
fn a_copy_beside_its_node_is_refused() -> Result<()> {
    copies_are_refused("fjall", &[2], Duration::ZERO)
}

/// Lost without it: a whole cluster that answers nothing, as each of its nodes is taken for an older state of its copy.
#[test]
fn copies_of_all_nodes_are_refused() -> Result<()> {
    copies_are_refused("sled", &[0, 1, 2], Duration::ZERO)
}

/// Whether every node says that all three members are there.
fn are_whole(cluster: &Processes) -> bool {
    cluster.nodes.iter().all(|node| {
        let shown = node.cli(&["cluster", "members"]).unwrap_or_default();
        let members = shown["members"].as_array().cloned().unwrap_or_default();
        members.len() == 3 && members.iter().all(|member| member["reachable"] == true)
    })
}

/// A copy of node3 serves while node3 is off, and is gone `early`, before node3 starts again, or after.
fn a_node_returns(backend: &str, early: bool) -> Result<()> {
    let mut cluster = Processes::start(3, backend, "batch")?;
    cluster.join()?;
    set_all(&mut cluster.nodes[0].redis()?, keys(0, 300))?;
    let data = cluster.nodes[2].data().to_owned();
    let written = |file: &str| std::fs::metadata(data.join(file))?.modified();
    // The lock is made when the node starts; a later note says that it is the one that its cluster goes by.
    let started = written("lock")?;
    eventually("the folder notes that it is a member's", || {
        written("identity").is_ok_and(|at| at > started + Duration::from_secs(3))
    })?;
    cluster.nodes[2].kill()?;
    let mut copy = cluster.copy_of(&cluster.nodes[2], "copy")?;
    copy.start()?;
    let mut redis = copy.redis()?;
    eventually("the copy is a member", || {
        let set = redis.call(&["SET", "through the copy", "yes"]);
        set.is_ok_and(|reply| reply == Reply::Simple("OK".to_owned()))
    })?;
    set_all(&mut redis, keys(300, 600))?;
    for (key, _) in keys(0, 50) {
        redis.call(&["DEL", &key])?;
    }
    if early {
        copy.kill()?;
    }
    cluster.nodes[2].start()?;
    if !early {
        let log = cluster.nodes[2].log();
        eventually("it says what it waits for", || {
            let said = std::fs::read_to_string(&log).unwrap_or_default();
            said.contains("stop that one, and this node takes its place")
        })?;
        expect_all(&mut copy.redis()?, keys(50, 600))?;
        copy.kill()?;
    }
    eventually("node3 has its place back", || are_whole(&cluster))?;
    cluster.settle()?;
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        expect_all(&mut redis, keys(50, 600))?;
        for (key, _) in keys(0, 50) {
            let got = redis.call(&["GET", &key])?;
            ensure!(got == Reply::Bulk(None), "{key} is back: {got:?}");
        }
    }
    expect_equal_copies(&mut cluster.nodes[2].redis()?, "key100")?;
    expect_equal_copies(&mut cluster.nodes[2].redis()?, "key400")?;
    let log = std::fs::read_to_string(cluster.nodes[2].log())?;
    ensure!(!log.contains("was set aside"), "its data is merged: {log}");
    Ok(())
}

/// Lost without it: the only true folder of a node, thrown away since a copy of it was started for a moment while the node was off.
#[test]
fn a_node_returns_after_a_copy_served_in_its_place() -> Result<()> {
    a_node_returns("fjall", true)
}

/// Lost without it: two processes that push each other out of the cluster by turns.
#[test]
fn a_node_waits_for_its_place_while_a_copy_serves() -> Result<()> {
    a_node_returns("sled", false)
}

/// The same at other moments, on every backend.
#[test]
#[ignore = "takes ten minutes"]
fn copies_are_refused_at_any_moment() -> Result<()> {
    for round in 0..20u32 {
        let backend = ["fjall", "sled", "memory"][round as usize % 3];
        let which: &[usize] = if round % 2 == 0 { &[2] } else { &[0, 1, 2] };
        let after = Duration::from_millis(u64::from(round) * 137 % 1_000);
        copies_are_refused(backend, which, after)
            .with_context(|| format!("round {round} on {backend}"))?;
        a_node_returns(backend, round % 2 == 0)
            .with_context(|| format!("return {round} on {backend}"))?;
    }
    Ok(())
}
