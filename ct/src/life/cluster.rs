//! The nodes of a trial, and the conditions that its events wait for.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::host::Host;
use super::{Event, Options};
use crate::admin;
use crate::pending_unless;
use crate::processes::{DEFAULT_TIMEOUT, Node, NodeOptions, Processes, http_agent};
use crate::transient::{is_transient_under_faults, retry_if};

/// Small enough that a million keys exceed the caches.
const MEMORY_BUDGET: &str = "limits.memory_budget_bytes=256MiB";
/// Replaces the default of a day in a run that waits for tombstones to be reaped.
pub(super) const TOMBSTONE_GRACE: Duration = Duration::from_secs(10);
/// How long an event may continue after its timeout, without load.
const OVERTIME: Duration = Duration::from_secs(300);
/// The resolution of an event's duration. Each poll collects a report from every member.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster with the default configuration, except for the above and the user's settings.
pub(super) struct Cluster {
    /// The members. The first never leaves, and suffers no fault other than a restart or a power
    /// failure.
    processes: Processes,
    /// The nodes that have left or are leaving.
    former_members: Vec<Node>,
    pub(super) host: Host,
    /// The number of replicas of a partition.
    pub(super) replicas: u32,
    settings: Vec<String>,
    wait_timeout: Duration,
}

impl Cluster {
    /// Starts and joins the nodes.
    pub(super) fn start(options: &Options) -> Result<Cluster> {
        let host = Host::new(options)?;
        let node_options = NodeOptions {
            backend: options.backend.clone(),
            faults: true,
            binary: Some(host.program()),
            ..NodeOptions::default()
        };
        let mut settings = vec![MEMORY_BUDGET.to_owned()];
        if options.events().contains(&Event::Reap) {
            settings.push(format!("delete.grace_s={}", TOMBSTONE_GRACE.as_secs()));
        }
        settings.extend_from_slice(&options.settings);
        let mut cluster = Cluster {
            processes: Processes::start_shaped(0, node_options)?,
            former_members: Vec::new(),
            host,
            replicas: 0,
            settings,
            wait_timeout: options.timeout + OVERTIME,
        };
        for _ in 0..options.nodes {
            cluster.start_node()?;
        }
        if options.nodes > 1 {
            cluster.processes.commit_joins()?;
        }
        cluster.await_recovery()?;
        let ring = cluster.get("cluster/ring")?;
        let owners = ring["owners"][0]
            .as_array()
            .context("the ring has no owners")?;
        cluster.replicas = u32::try_from(owners.len())?;
        Ok(cluster)
    }

    fn start_node(&mut self) -> Result<()> {
        let number = self.members().len() + self.former_members.len() + 1;
        let mut node = self.processes.unstarted(&format!("node{number}"))?;
        node.sets = self.settings.clone();
        self.host.install(&mut node)?;
        node.start()?;
        self.processes.nodes.push(node);
        Ok(())
    }

    /// Starts another node and stages its join. Returns its name.
    pub(super) fn stage_join(&mut self) -> Result<String> {
        self.start_node()?;
        let node = self.members().last().context("no node was started")?;
        let join = ["cluster", "join", &self.contact().peer_address()];
        self.wait(|| node.cli(&join))?;
        Ok(node.name.clone())
    }

    /// Stops counting the second node as a member, and returns its name. It keeps running.
    pub(super) fn remove_second(&mut self) -> String {
        let node = self.processes.nodes.remove(1);
        let name = node.name.clone();
        self.former_members.push(node);
        name
    }

    pub(super) fn members(&self) -> &[Node] {
        &self.processes.nodes
    }

    pub(super) fn member_mut(&mut self, index: usize) -> &mut Node {
        &mut self.processes.nodes[index]
    }

    /// Cuts the power of some members. Returns the number of unsynced bytes that they lose.
    pub(super) fn cut_power(&mut self, members: Range<usize>) -> Result<u64> {
        self.host.power.cut(&mut self.processes.nodes[members])
    }

    /// Returns the member that receives the admin requests.
    pub(super) fn contact(&self) -> &Node {
        &self.members()[0]
    }

    /// Returns the members' peer addresses.
    pub(super) fn seeds(&self) -> Vec<String> {
        self.members().iter().map(Node::peer_address).collect()
    }

    /// Repeats `attempt` while its error is transient, for as long as an event may take.
    pub(super) fn wait<T>(&self, attempt: impl FnMut() -> Result<T>) -> Result<T> {
        retry_if(
            self.wait_timeout,
            POLL_INTERVAL,
            is_transient_under_faults,
            attempt,
        )
    }

    /// Runs a command that may be repeated.
    pub(super) fn cli(&self, arguments: &[&str]) -> Result<Value> {
        self.wait(|| self.contact().cli(arguments))
    }

    /// Returns the document at `/v1/PATH`.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.wait(|| admin::http(self.contact(), path, None))
    }

    /// Returns the sum of a time series over all members.
    pub(super) fn sum_of_metric(&self, series: &str) -> Result<u64> {
        let value_on = |node: &Node| -> Result<u64> {
            let metrics = node.metrics()?;
            let mut lines = metrics.lines();
            let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
            let value = value.with_context(|| format!("{} has no metric {series}", node.name))?;
            Ok(value.parse()?)
        };
        self.members().iter().map(value_on).sum()
    }

    /// Waits until all members are reachable, use one ring, and have nothing left to transfer.
    pub(super) fn await_settled(&self) -> Result<()> {
        self.wait(|| expect_settled(self.contact()))
    }

    pub(super) fn await_ready(&self, node: &Node) -> Result<()> {
        let url = format!("http://{}:{}/health/ready", node.host, node.http);
        self.wait(|| {
            let response = http_agent(DEFAULT_TIMEOUT).get(&url).call();
            let is_unready = matches!(response, Err(ureq::Error::StatusCode(503)));
            pending_unless!(!is_unready, "{} is not ready", node.name);
            Ok(response.map(drop)?)
        })
    }

    /// Waits until every member is ready, and sees the cluster as settled.
    pub(super) fn await_recovery(&self) -> Result<()> {
        for node in self.members() {
            self.await_ready(node)?;
            self.wait(|| expect_settled(node))?;
        }
        Ok(())
    }

    /// Fails if a node has panicked, or a member has exited by itself.
    pub(super) fn expect_no_crash(&mut self) -> Result<()> {
        let mut nodes = self.members().iter().chain(&self.former_members);
        nodes.try_for_each(admin::expect_no_panic)?;
        for node in &mut self.processes.nodes {
            if let Some(status) = node.ended() {
                bail!("{} exited with {status}", node.name);
            }
        }
        Ok(())
    }

    /// Ends the slow reads, and any fault that a failed event has left behind.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.wait_timeout = DEFAULT_TIMEOUT;
        self.host.set_slow_reads(false)?;
        for node in &mut self.processes.nodes {
            if !node.is_running() || node.ended().is_some() {
                node.start()?;
            }
            node.resume()?;
            node.set_faults(&json!({}))?;
        }
        if self.get("cluster/handoff")?["paused"] == true {
            self.cli(&["cluster", "handoff", "resume"])?;
        }
        self.await_recovery()
    }
}

fn expect_settled(node: &Node) -> Result<()> {
    let status = admin::http(node, "cluster/status", None)?;
    let is_settled = status["settled"] == true && status["unreachable"] == json!([]);
    pending_unless!(is_settled, "{} has not settled: {status}", node.name);
    Ok(())
}

/// Returns a numeric field of a document.
pub(super) fn number(document: &Value, field: &str) -> Result<u64> {
    let number = document[field].as_u64();
    number.with_context(|| format!("no number {field} in {document}"))
}

/// Returns an array field of a document.
pub(super) fn array<'a>(document: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    let array = document[field].as_array();
    array.with_context(|| format!("no array {field} in {document}"))
}
