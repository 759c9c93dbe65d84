//! Clusters in standalone mode, and the questions that Sentinel clients ask them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use crate::processes::{Node, NodeOptions, Processes, Redis, Reply, eventually, free_ports};

/// The default of `sentinel.names`.
pub const MASTER_NAME: &str = "mymaster";
/// Longer than a Sentinel waits for a master.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of times that a disturbed scenario is repeated.
const MAX_REPEATS: usize = 3;

/// Counts the logged suspicions, lagging peers, and elections after the first of each Raft group.
pub(crate) fn count_disturbances(nodes: &[Node]) -> Result<usize> {
    let (mut count, mut groups) = (0, BTreeSet::new());
    for node in nodes {
        for line in std::fs::read_to_string(node.log())?.lines() {
            count += usize::from(match line.split_once("became the leader of a Raft group") {
                Some((_, group)) => !groups.insert(group.to_owned()),
                None => line.contains("seems to be down") || line.contains("a peer is lagging"),
            });
        }
    }
    Ok(count)
}

/// Three joined nodes in standalone mode, with the default failure detector.
pub struct SentinelCluster {
    /// The nodes.
    pub processes: Processes,
    /// The Sentinel port of each node.
    pub ports: [u16; 3],
}

impl SentinelCluster {
    /// Starts and joins the nodes. Database 0 does not exist yet.
    pub fn start() -> Result<SentinelCluster> {
        SentinelCluster::start_with(|_| Ok(()))
    }

    /// Like [`SentinelCluster::start`], but calls `configure` on each node before it starts.
    pub fn start_with(
        mut configure: impl FnMut(&mut Node) -> Result<()>,
    ) -> Result<SentinelCluster> {
        let options = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            faults: true,
            ..NodeOptions::default()
        };
        let mut processes = Processes::start_shaped(0, options)?;
        // The default ports could be in the ephemeral range.
        let ports = free_ports()?;
        for (number, port) in (1..).zip(ports) {
            let mut node = processes.unstarted(&format!("node{number}"))?;
            node.sets = vec![
                "redis.mode=standalone".to_owned(),
                format!("listen.sentinel=127.0.0.1:{port}"),
            ];
            configure(&mut node)?;
            node.start()?;
            processes.nodes.push(node);
        }
        processes.join()?;
        Ok(SentinelCluster { processes, ports })
    }

    /// Runs a scenario whose guarantees hold only while all nodes respond and the leaders stay. If it
    /// fails and the logs show that they did not, repeats it on a new cluster.
    pub fn run_undisturbed(scenario: impl Fn(&mut SentinelCluster) -> Result<()>) -> Result<()> {
        for _ in 0..MAX_REPEATS {
            let mut cluster = SentinelCluster::start()?;
            match scenario(&mut cluster) {
                Err(error) if count_disturbances(&cluster.processes.nodes)? > 0 => {
                    eprintln!("repeating a disturbed scenario: {error:#}");
                }
                result => return result,
            }
        }
        scenario(&mut SentinelCluster::start()?)
    }

    /// Returns the master that the Sentinel of `node` names.
    pub fn master_according_to(&self, node: usize) -> Option<usize> {
        let mut sentinel = Redis::connect_within(self.ports[node], TIMEOUT).ok()?;
        let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME];
        let Reply::Array(address) = sentinel.call(&question).ok()? else {
            return None;
        };
        let port: u16 = address.get(1)?.text().parse().ok()?;
        self.processes.nodes.iter().position(|it| it.redis == port)
    }

    /// Waits until the Sentinels of `nodes` all name the same one of them, and returns it.
    pub fn agreed_master(&self, nodes: &[usize]) -> Result<usize> {
        let mut master = None;
        eventually("the Sentinels to agree on a master", || {
            master = self.master_according_to(nodes[0]);
            master.is_some_and(|it| nodes.contains(&it))
                && (nodes[1..].iter()).all(|node| self.master_according_to(*node) == master)
        })?;
        master.context("no master")
    }

    /// Creates database 0 through `node`. Waits until it has three voters and all Sentinels name
    /// its leader, and returns that.
    pub fn leading_master(&self, node: usize) -> Result<usize> {
        let nodes = &self.processes.nodes;
        let write = || nodes[node].redis()?.call(&["SET", "started", "1"]);
        eventually("a write", || write().is_ok_and(|it| it.text() == "OK"))?;
        let mut master = None;
        eventually("the Sentinels to name the leader", || {
            let keyspace = nodes[node].cli(&["keyspace", "show", "redis-0"]);
            let shard = &keyspace.unwrap_or_default()["shards"][0];
            master = nodes.iter().position(|it| shard["leader"] == it.name);
            master.is_some()
                && shard["nodes"].as_array().map(Vec::len) == Some(3)
                && (0..3).all(|node| self.master_according_to(node) == master)
        })?;
        master.context("no master")
    }

    /// Starts or stops dropping all traffic between `node` and its peers. Clients still reach it.
    pub fn set_isolated(&self, node: usize, is_isolated: bool) -> Result<()> {
        let nodes = &self.processes.nodes;
        let peers = nodes
            .iter()
            .filter(|it| is_isolated && it.name != nodes[node].name);
        let peers: Vec<&str> = peers.map(|it| it.name.as_str()).collect();
        nodes[node].set_faults(&json!({ "drop": peers }))
    }
}
