//! Processes started on a clone of a node's data directory, as after a trial restore or the cloning
//! of a host. The original nodes keep serving, and the clones report the conflict.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, entries, eventually, expect_all, expect_equal_copies, set_all,
    use_production_timings,
};

fn peer(node: &Node) -> String {
    format!("127.0.0.1:{}", node.peer)
}

/// Starts a clone, which must exit and report that the original is running at `address`.
fn expect_rejected(cloned: &mut Node, address: &str) -> Result<()> {
    ensure!(
        cloned.start().is_err(),
        "a copy of {} is ready",
        cloned.name
    );
    let mut ended = None;
    eventually("the clone exits", || {
        ended = cloned.ended();
        ended.is_some()
    })?;
    let ended = ended.context("the clone did not exit")?;
    let output = std::fs::read_to_string(cloned.log())?;
    ensure!(ended.code() == Some(1), "{ended}: {output}");
    let named = format!("is already running at {address}");
    ensure!(output.contains(&named), "{address} is not named: {output}");
    Ok(())
}

/// Writes and reads through every node until `until` returns true. Every request must succeed.
fn run_load(cluster: &Processes, mut until: impl FnMut() -> Result<bool>) -> Result<()> {
    let mut connections = Vec::new();
    for node in &cluster.nodes {
        connections.push(node.redis()?);
    }
    let mut round = 0;
    while !until()? {
        for (at, connection) in connections.iter_mut().enumerate() {
            let (key, value) = (format!("beside{at}-{}", round % 50), format!("{round}"));
            let set = connection.call(&["SET", &key, &value])?;
            ensure!(set == Reply::Simple("OK".to_owned()), "SET {key}: {set:?}");
            let got = connection.call(&["GET", &key])?;
            ensure!(got.text() == value, "GET {key}: {got:?}");
        }
        round += 1;
    }
    ensure!(round > 0, "no request was sent");
    Ok(())
}

/// Starts clones of the nodes `which`, `after` the cluster has settled, under a load that must see
/// no errors.
fn check_clones_are_rejected(backend: &str, which: &[usize], after: Duration) -> Result<()> {
    let mut cluster = Processes::cluster(3, backend)?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..300))?;
    let mut clones = Vec::new();
    for &at in which {
        let node = &cluster.nodes[at];
        clones.push((cluster.copy_of(node, &format!("copy{at}"))?, peer(node)));
    }
    std::thread::scope(|scope| {
        let starts: Vec<_> = clones
            .iter_mut()
            .map(|(cloned, address)| {
                scope.spawn(move || {
                    std::thread::park_timeout(after);
                    expect_rejected(cloned, address)
                })
            })
            .collect();
        run_load(&cluster, || Ok(starts.iter().all(|it| it.is_finished())))?;
        let mut results = starts.into_iter().map(|it| it.join());
        results.try_for_each(|it| it.unwrap_or_else(|_| anyhow::bail!("a start panicked")))
    })?;
    for &at in which {
        let log = std::fs::read_to_string(cluster.nodes[at].log())?;
        let reports = log
            .matches("on a copy of this node's data directory, at")
            .count();
        ensure!(reports == 1, "reported {reports} times: {log}");
    }
    // The cluster is unaffected, even after a restart of the original.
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
        expect_all(&mut node.redis()?, entries(0..300))?;
    }
    run_load(&cluster, {
        let mut left = 20;
        move || {
            left -= 1;
            Ok(left < 0)
        }
    })
}

#[test]
fn clone_of_a_running_node_is_rejected() -> Result<()> {
    use_production_timings();
    check_clones_are_rejected("fjall", &[2], Duration::ZERO)
}

/// Verifies that no original is mistaken for an older state of its clone.
#[test]
fn clones_of_all_nodes_are_rejected() -> Result<()> {
    use_production_timings();
    check_clones_are_rejected("sled", &[0, 1, 2], Duration::ZERO)
}

/// Returns whether every node reports all three members as reachable.
fn all_reachable(cluster: &Processes) -> bool {
    cluster.nodes.iter().all(|node| {
        let shown = node.cli(&["cluster", "members"]).unwrap_or_default();
        let members = shown["members"].as_array().cloned().unwrap_or_default();
        members.len() == 3 && members.iter().all(|member| member["reachable"] == true)
    })
}

/// A clone of node3 serves while node3 is down. The clone is killed before node3 restarts if
/// `early` is set, and afterwards otherwise.
fn check_original_rejoins(backend: &str, early: bool) -> Result<()> {
    let mut cluster = Processes::cluster(3, backend)?;
    set_all(&mut cluster.nodes[0].redis()?, entries(0..300))?;
    let data = cluster.nodes[2].data().to_owned();
    let written = |file: &str| std::fs::metadata(data.join(file))?.modified();
    // The lock file is created at startup. A later write of the identity file records that the
    // cluster has accepted this process.
    let started = written("lock")?;
    eventually("the data directory records the membership", || {
        written("identity").is_ok_and(|at| at > started + Duration::from_secs(3))
    })?;
    cluster.nodes[2].kill()?;
    let mut cloned = cluster.copy_of(&cluster.nodes[2], "copy")?;
    cloned.start()?;
    let mut redis = cloned.redis()?;
    eventually("the clone is a member", || {
        let set = redis.call(&["SET", "through the copy", "yes"]);
        set.is_ok_and(|reply| reply == Reply::Simple("OK".to_owned()))
    })?;
    set_all(&mut redis, entries(300..600))?;
    for (key, _) in entries(0..50) {
        redis.call(&["DEL", &key])?;
    }
    if early {
        cloned.kill()?;
    }
    cluster.nodes[2].start()?;
    if !early {
        let log = cluster.nodes[2].log();
        eventually("the original reports that it waits for the clone", || {
            let output = std::fs::read_to_string(&log).unwrap_or_default();
            output.contains("stop that one, and this node takes its place")
        })?;
        expect_all(&mut cloned.redis()?, entries(50..600))?;
        cloned.kill()?;
    }
    eventually("node3 has rejoined", || all_reachable(&cluster))?;
    cluster.settle()?;
    for node in &cluster.nodes {
        let mut redis = node.redis()?;
        expect_all(&mut redis, entries(50..600))?;
        for (key, _) in entries(0..50) {
            let got = redis.call(&["GET", &key])?;
            ensure!(got == Reply::Bulk(None), "{key} is back: {got:?}");
        }
    }
    expect_equal_copies(&mut cluster.nodes[2].redis()?, "key100")?;
    expect_equal_copies(&mut cluster.nodes[2].redis()?, "key400")?;
    let log = std::fs::read_to_string(cluster.nodes[2].log())?;
    ensure!(
        !log.contains("was set aside"),
        "the data was not merged: {log}"
    );
    let aside = data.join("storage.set-aside-1");
    ensure!(aside.exists() == (backend != "memory"), "{log}");
    eventually("the copy of the store is released", || {
        !aside.join("AWAITS_REBUILD").exists()
    })
}

#[test]
fn original_keeps_its_data_after_a_clone_served_in_its_place() -> Result<()> {
    use_production_timings();
    check_original_rejoins("fjall", true)
}

/// Verifies that the two processes do not evict each other in turn.
#[test]
fn original_waits_while_a_clone_is_serving() -> Result<()> {
    use_production_timings();
    check_original_rejoins("sled", false)
}

#[test]
#[ignore = "takes minutes"]
fn clones_are_rejected_with_any_timing_on_every_backend() -> Result<()> {
    for round in rkv_testkit::seeds(0, 12) {
        let backend = ["fjall", "sled", "memory"][round as usize % 3];
        let which: &[usize] = if round % 2 == 0 { &[2] } else { &[0, 1, 2] };
        let after = Duration::from_millis(round * 137 % 1_000);
        check_clones_are_rejected(backend, which, after)
            .with_context(|| format!("round {round} on {backend}"))?;
        check_original_rejoins(backend, round % 2 == 0)
            .with_context(|| format!("return {round} on {backend}"))?;
    }
    Ok(())
}
