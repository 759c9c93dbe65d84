//! The log lines that record changes of the ring.

use std::fs;

use anyhow::{Result, ensure};
use rkv_client::{Client, Policy};
use rkv_ct::processes::{Processes, eventually};
use tokio::runtime::Runtime;

/// Returns the audit lines of all nodes that mention `change`.
fn lines(cluster: &Processes, change: &str) -> Vec<String> {
    let logs = cluster
        .nodes
        .iter()
        .map(|node| fs::read_to_string(node.log()));
    let text = String::from_iter(logs.flatten());
    let matching = text
        .lines()
        .filter(|line| line.contains("rkv_audit") && line.contains(change));
    matching.map(str::to_owned).collect()
}

#[test]
fn each_change_of_the_ring_is_logged_once_with_its_caller() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let seed = cluster.nodes[2].peer_address();
    Runtime::new()?.block_on(async {
        let timeout = std::time::Duration::from_secs(30);
        let client = Client::builder()
            .seeds([&seed])
            .timeout(timeout)
            .build()
            .await?;
        client
            .alter_keyspace("default", Policy::quorum().set("w", 1))
            .await?;
        anyhow::Ok(())
    })?;
    cluster.nodes[1].cli(&["keyspace", "create", "orders", "r=3"])?;
    ensure!(
        cluster.nodes[1]
            .cli(&["keyspace", "create", "rejected", "r=9"])
            .is_err()
    );
    ensure!(cluster.nodes[2].redis()?.call(&["FLUSHDB"])?.text() == "OK");

    for (change, caller) in [
        ("commit the staged changes", "HTTP client 127.0.0.1:"),
        ("set keyspace default w=1", "Rust client "),
        ("create keyspace orders r=3", "HTTP client 127.0.0.1:"),
        ("flush keyspace default", "Redis client 127.0.0.1:"),
    ] {
        eventually(change, || !lines(&cluster, change).is_empty())?;
        let found = lines(&cluster, change);
        ensure!(found.len() == 1, "{found:?}");
        ensure!(
            found[0].contains(caller) && found[0].contains("127.0.0.1:"),
            "{found:?}"
        );
    }
    ensure!(lines(&cluster, "rejected").is_empty());
    Ok(())
}
