//! Clients must not write to non-members: nodes that are joining or have lost their disk.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::Processes;

/// Short, because no node is left that could acknowledge a write.
const TIMEOUT: Duration = Duration::from_secs(2);

fn seeds(cluster: &Processes) -> Vec<String> {
    let first = cluster.nodes[..2].iter();
    first
        .map(|node| format!("127.0.0.1:{}", node.peer))
        .collect()
}

/// Kills the members, then checks that no write is acknowledged and `non_member` stays empty.
fn expect_no_writes(mut cluster: Processes, client: &Client, non_member: usize) -> Result<()> {
    let runtime = tokio::runtime::Handle::current();
    for node in &mut cluster.nodes[..2] {
        node.kill()?;
    }
    for number in 0..3 {
        let put = runtime.block_on(client.put(format!("lost{number}"), "v"));
        ensure!(
            put.is_err(),
            "put {number} was acknowledged by a non-member"
        );
    }
    let metrics = cluster.nodes[non_member].metrics()?;
    let is_empty = metrics.lines().any(|line| line == "rkv_copies_entries 0");
    ensure!(is_empty, "the non-member stores entries: {metrics}");
    Ok(())
}

/// The writes would be lost if the join were cancelled.
#[test]
fn client_does_not_write_to_a_joining_node() -> Result<()> {
    let cluster = Processes::start(3, "memory", "batch")?;
    let peer = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    cluster.nodes[1].cli(&["cluster", "join", &peer])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    cluster.settle()?;
    cluster.nodes[2].cli(&["cluster", "join", &peer])?;
    let runtime = tokio::runtime::Runtime::new()?;
    let builder = Client::builder().seeds(seeds(&cluster)).timeout(TIMEOUT);
    let client = runtime.block_on(builder.build())?;
    let _in = runtime.enter();
    expect_no_writes(cluster, &client, 2)
}

/// A node that restarts with an empty data directory forms a cluster of its own.
#[test]
fn client_does_not_write_to_a_wiped_node() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let builder = Client::builder().seeds(seeds(&cluster)).timeout(TIMEOUT);
    let client = runtime.block_on(builder.build())?;
    runtime.block_on(client.put("known", "v"))?;
    let lost = &mut cluster.nodes[2];
    lost.kill()?;
    lost.wipe()?;
    lost.start()
        .context("restart with an empty data directory")?;
    let _in = runtime.enter();
    expect_no_writes(cluster, &client, 2)
}
