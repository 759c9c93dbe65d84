//! Rolling restarts on a network with an MTU of 1,500 that drops IP fragments.

use anyhow::{Result, ensure};
use rkv_ct::netns::cluster::Cluster;
use rkv_ct::netns::network::Network;
use rkv_ct::netns::sandbox;
use rkv_ct::processes::{eventually, run_alone};

/// With an index, this is almost the longest name that a node can have.
const NAME_PREFIX: &str = "rkv-production-storage-eu-central-1-compute-example-com-node-";

fn roll_three_times(members: usize) -> Result<()> {
    sandbox::enter(|sandbox| {
        let network = Network::create(sandbox, members)?;
        network.drop_fragments()?;
        let mut cluster = Cluster::start_on(network, NAME_PREFIX, members, 0)?;
        for node in 0..members {
            await_ready(&cluster, node)?;
        }
        for node in (0..members).cycle().take(3 * members) {
            cluster.nodes[node].stop()?;
            expect_others_ready(&cluster, node)?;
            cluster.nodes[node].start()?;
            expect_others_ready(&cluster, node)?;
            await_ready(&cluster, node)?;
            cluster.nodes[node].cli(&["cluster", "wait", "--timeout", "60"])?;
        }
        Ok(())
    })
}

fn await_ready(cluster: &Cluster, node: usize) -> Result<()> {
    let is_ready = || cluster.is_ready(node).unwrap_or(false);
    eventually(&format!("node {node} to be ready"), is_ready)
}

fn expect_others_ready(cluster: &Cluster, restarted: usize) -> Result<()> {
    for node in (0..cluster.nodes.len()).filter(|node| *node != restarted) {
        ensure!(
            cluster.is_ready(node)?,
            "node {node} is unready during the restart of node {restarted}: {}",
            cluster.nodes[node].cli(&["status"])?["troubles"]
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn three_nodes_stay_ready() -> Result<()> {
    run_alone();
    roll_three_times(3)
}

#[test]
#[ignore = "needs root, and takes minutes"]
fn nine_nodes_stay_ready() -> Result<()> {
    run_alone();
    roll_three_times(9)
}

#[test]
#[ignore = "needs root, and takes minutes"]
fn twenty_four_nodes_stay_ready() -> Result<()> {
    run_alone();
    roll_three_times(24)
}
