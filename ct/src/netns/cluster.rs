//! Nodes in network namespaces.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::network::{self, Network};
use super::sandbox::{SECRET, Sandbox};
use crate::processes::{DEFAULT_TIMEOUT, Node, NodeOptions, Processes, Redis, Reply};
use crate::transient::{check_reply, retry};
use crate::{admin, pending_unless};

/// Replicas of each shard of database 1.
const REPLICAS: usize = 3;

/// A cluster whose database 1 has a leader and all its replicas.
pub struct Cluster {
    /// The members, followed by the nodes that have not joined.
    pub nodes: Vec<Node>,
    /// The network between them.
    pub network: Network,
    /// Owns the data directories.
    _processes: Processes,
}

impl Cluster {
    /// Starts `members` nodes that form a cluster, and `spares` that stay outside.
    pub fn start(sandbox: &Sandbox, members: usize, spares: usize) -> Result<Cluster> {
        let network = Network::create(sandbox, members + spares)?;
        Cluster::start_on(network, "n", members, spares)
    }

    /// Like [`Cluster::start`], on a prepared network. A node's name is `prefix` and its index.
    pub fn start_on(
        network: Network,
        prefix: &str,
        members: usize,
        spares: usize,
    ) -> Result<Cluster> {
        let shape = NodeOptions {
            backend: "fjall".to_owned(),
            durability: "batch".to_owned(),
            ..NodeOptions::default()
        };
        let mut processes = Processes::start_shaped(0, shape)?;
        let start = |index: usize| {
            let mut node = processes.unstarted(&format!("{prefix}{index}"))?;
            node.host = network::address(index);
            node.namespace = Some(network::namespace(index));
            node.start().map(|()| node)
        };
        let mut nodes = (0..members + spares)
            .map(start)
            .collect::<Result<Vec<_>>>()?;
        let spares = nodes.split_off(members);
        processes.nodes = nodes;
        processes.join()?;
        let cluster = Cluster {
            nodes: processes.nodes.drain(..).chain(spares).collect(),
            network,
            _processes: processes,
        };
        cluster.retry(0, &["SET", "started", "1"])?;
        retry(|| {
            let shard = cluster.shard(0)?;
            let replicas = shard["nodes"].as_array().map_or(0, Vec::len);
            let is_stable = shard["leader"].is_string() && shard["waits_for"].is_null();
            pending_unless!(replicas == REPLICAS && is_stable, "incomplete: {shard}");
            Ok(())
        })?;
        Ok(cluster)
    }

    /// Opens an authenticated connection to database 1. Every wait on it is limited to `timeout`.
    pub fn connect(&self, node: usize, timeout: Duration) -> Result<Redis> {
        let node = &self.nodes[node];
        let mut redis = Redis::connect_to((node.host, node.redis).into(), timeout)?;
        for command in [["AUTH", SECRET], ["SELECT", "1"]] {
            let reply = check_reply(redis.call(&command)?)?;
            ensure!(
                matches!(reply, Reply::Simple(_)),
                "{}: {reply:?}",
                command[0]
            );
        }
        Ok(redis)
    }

    /// Repeats a command while its error is transient. It may be executed more than once.
    pub fn retry(&self, node: usize, command: &[&str]) -> Result<Reply> {
        retry(|| check_reply(self.connect(node, DEFAULT_TIMEOUT)?.call(command)?))
            .with_context(|| format!("{} on n{node}", command[0]))
    }

    /// Returns the only shard of database 1 as `node` reports it.
    fn shard(&self, node: usize) -> Result<serde_json::Value> {
        let keyspace = admin::cli(self.nodes[node].asked(), &["keyspace", "show", "strong"])?;
        Ok(keyspace["shards"][0].clone())
    }

    /// Returns the leader of database 1 as `node` reports it.
    pub fn leader_according_to(&self, node: usize) -> Option<usize> {
        let shard = self.shard(node).ok()?;
        self.nodes
            .iter()
            .position(|node| shard["leader"] == node.name)
    }

    /// Returns the leader and the two followers of a cluster of three.
    pub fn roles(&self) -> Result<[usize; 3]> {
        let leader = retry(|| {
            let shard = self.shard(0)?;
            pending_unless!(shard["leader"].is_string(), "no leader: {shard}");
            let leader = self.nodes.iter().position(|it| shard["leader"] == it.name);
            leader.context("the leader is not a node of this cluster")
        })?;
        Ok([leader, (leader + 1) % 3, (leader + 2) % 3])
    }

    /// Returns whether `node` passes its readiness check.
    pub fn is_ready(&self, node: usize) -> Result<bool> {
        let node = &self.nodes[node];
        let url = format!("http://{}:{}/health/ready", node.host, node.http);
        let config = ureq::Agent::config_builder().timeout_global(Some(DEFAULT_TIMEOUT));
        let agent: ureq::Agent = config.http_status_as_error(false).build().into();
        Ok(agent.get(url).call()?.status().is_success())
    }
}
