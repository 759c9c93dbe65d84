//! Clusters in standalone mode, and the questions that Sentinel clients ask them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::processes::{Node, NodeOptions, Processes, Redis, Reply, eventually, free_ports};

/// The default of `sentinel.names`.
pub const MASTER_NAME: &str = "mymaster";
/// Longer than a Sentinel waits for a master.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Three joined nodes in standalone mode.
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
        let reply = nodes[node].redis()?.call(&["SET", "started", "1"])?;
        ensure!(reply.text() == "OK", "the first write returned {reply:?}");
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
