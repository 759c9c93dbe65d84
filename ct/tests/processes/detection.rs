//! Detection of nodes that are killed, paused, or only busy.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, Processes, Reply, eventually, run_alone, set_all, use_production_timings,
};

/// Returns whether `node` reports exactly the nodes in `gone` as unreachable.
fn reports_unreachable(node: &Node, gone: &[&str]) -> bool {
    let status = node.cli(&["cluster", "status"]).unwrap_or_default();
    let names = status["unreachable"].as_array().cloned();
    names.is_some_and(|names| {
        names
            .iter()
            .filter_map(|name| name.as_str())
            .eq(gone.iter().copied())
    })
}

fn wait_for_unreachable(nodes: &[Node], gone: &[&str]) -> Result<()> {
    eventually(&format!("all nodes report {gone:?} as unreachable"), || {
        nodes.iter().all(|node| reports_unreachable(node, gone))
    })
}

/// Returns how many times `node` has reported a peer as down.
fn suspicions(node: &Node) -> Result<usize> {
    let log = std::fs::read_to_string(node.data().with_extension("log"))?;
    Ok(log.matches("seems to be down").count() + log.matches("nobody listens").count())
}

/// Also verifies that requests do not wait for a paused replica once they have their quorum.
#[test]
fn killed_or_paused_node_is_detected_and_recovers() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::cluster(3, "memory")?;
    let key = |i: usize| format!("key{i}");
    let mut redis = cluster.nodes[0].redis()?;
    set_all(&mut redis, (0..50).map(|i| (key(i), "1".to_owned())))?;

    cluster.nodes[2].pause()?;
    // The node is not suspected yet, but no request waits for it.
    for i in 0..50 {
        let put = redis.call(&["SET", &key(i), "2"])?;
        ensure!(put == Reply::Simple("OK".to_owned()), "{put:?}");
        let got = redis.call(&["GET", &key(i)])?;
        ensure!(got == Reply::Bulk(Some(b"2".to_vec())), "{got:?}");
    }
    wait_for_unreachable(&cluster.nodes[..2], &["node3"])?;
    let members = cluster.nodes[0].cli(&["cluster", "members"])?;
    let third = members["members"].as_array().context("there are members")?;
    ensure!(third[2]["reachable"] == false, "{members}");
    cluster.nodes[2].resume()?;
    wait_for_unreachable(&cluster.nodes, &[])?;

    cluster.nodes[2].kill()?;
    wait_for_unreachable(&cluster.nodes[..2], &["node3"])?;
    let log = std::fs::read_to_string(cluster.nodes[0].data().with_extension("log"))?;
    ensure!(
        log.contains("nobody listens at its address"),
        "the failure was detected only by gossip"
    );
    cluster.nodes[2].start()?;
    wait_for_unreachable(&cluster.nodes, &[])?;
    cluster.settle()
}

/// Every false suspicion causes fallbacks, hints and transfers.
#[test]
fn busy_node_is_not_suspected() -> Result<()> {
    run_alone();
    let cluster = Processes::cluster(3, "memory")?;
    wait_for_unreachable(&cluster.nodes, &[])?;
    let before: usize = cluster
        .nodes
        .iter()
        .filter_map(|node| suspicions(node).ok())
        .sum();
    std::thread::scope(|scope| -> Result<()> {
        let loads: Vec<_> = cluster.nodes[..2]
            .iter()
            .map(|node| {
                scope.spawn(move || {
                    let all = (0..30_000).map(|i| (format!("{}-{i}", node.name), "x".repeat(100)));
                    set_all(&mut node.redis()?, all)
                })
            })
            .collect();
        for load in loads {
            load.join().expect("a load does not panic")?;
        }
        Ok(())
    })?;
    for node in &cluster.nodes {
        ensure!(
            reports_unreachable(node, &[]),
            "{} reports an unreachable peer",
            node.name
        );
    }
    let after: usize = cluster
        .nodes
        .iter()
        .filter_map(|node| suspicions(node).ok())
        .sum();
    ensure!(after == before, "{} suspicions under load", after - before);
    Ok(())
}
