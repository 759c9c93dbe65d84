//! An in-process cluster for tests. Requires the Cargo feature `test-cluster`.
//!
//! The nodes are real and communicate over loopback sockets. They have joined and converged before
//! the test begins. Data is kept in memory, so a killed node restarts empty and rebuilds its
//! replicas from the others; only clusters with user-defined services store data on disk. Each node
//! has its own runtime, so a test that blocks its runtime does not make the nodes appear down.

mod digests;
mod links;
mod membership;
mod shutdown;
mod timers;

use std::net::UdpSocket;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rkv_messages::message::ReplicaState;
use rkv_redis::{CustomCommands, FrontEnd, RedisConfig};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{KeyspaceChange, NodeName, Status, keyspace};
use rkv_server::membership::convergence::is_replacing_a_voter;
use rkv_server::membership::retry_while_unreachable;
use rkv_server::{FaultSwitches, Node, Services, Settings, seen_by_groups};
use rkv_storage::{BackendKind, stall_factor};
use rkv_wire::FaultSwitch;
use rkv_wire::local::LocalListener;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Error;

#[doc(hidden)]
pub use crate::compat::test_cluster_names::*;

/// Timeout for convergence, admin requests and graceful stops.
const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum wait for the other nodes to detect a stopped node, or for their calls to it.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Polling interval during those waits.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of attempts to find a port that is free for both TCP and UDP.
const MAX_PORT_ATTEMPTS: usize = 50;
/// Worker threads per node, not counting the ring driver and gossip threads.
const THREADS: usize = 2;

/// An operation on a test cluster failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("test cluster: {0}")]
pub struct TestClusterError(String);

type Result<T> = std::result::Result<T, TestClusterError>;

fn error(error: impl std::fmt::Display) -> TestClusterError {
    TestClusterError(format!("{error:#}"))
}

/// Creates the custom commands of a node, or fails with the errors in their declarations.
type BindCommands =
    dyn Fn(&LocalListener) -> std::result::Result<CustomCommands, String> + Send + Sync;

/// The parts that an application adds to its nodes.
#[derive(Clone)]
#[doc(hidden)]
pub struct Program {
    /// Creates the services of a node, on its runtime.
    pub services: Arc<dyn Fn(&LocalListener) -> Services + Send + Sync>,
    pub commands: Option<Arc<BindCommands>>,
}

impl Default for Program {
    fn default() -> Program {
        Services::default().into()
    }
}

impl From<Services> for Program {
    fn from(services: Services) -> Program {
        Program {
            services: Arc::new(move |_| services.clone()),
            commands: None,
        }
    }
}

/// Selects a node of a [`TestCluster`], by zero-based index or by name.
pub trait NodeSelector {
    /// Returns the node's index in `names`.
    #[doc(hidden)]
    fn place(&self, names: &[&str]) -> Option<usize>;
}

impl NodeSelector for usize {
    fn place(&self, names: &[&str]) -> Option<usize> {
        (*self < names.len()).then_some(*self)
    }
}

impl NodeSelector for &str {
    fn place(&self, names: &[&str]) -> Option<usize> {
        names.iter().position(|name| name == self)
    }
}

impl NodeSelector for &NodeName {
    fn place(&self, names: &[&str]) -> Option<usize> {
        self.as_str().place(names)
    }
}

/// An in-process cluster. Dropping it kills all nodes. Requires the Cargo feature `test-cluster`.
///
/// Once one has started, all nodes and clients of the process tolerate a silent peer 30 times as
/// long, so that a busy host causes no failover. A killed node is still detected at once.
pub struct TestCluster {
    nodes: Vec<TestNode>,
    secret: Option<String>,
    program: Program,
    /// Where the nodes keep their data.
    backend: BackendKind,
    dir: TempDir,
    /// The one-way latency of the links between nodes.
    link_delay: Duration,
    /// The pairs of nodes whose link is cut, by index.
    cut_links: Vec<[usize; 2]>,
    /// The time by which the timers have been advanced.
    timer_offset_ms: u64,
}

/// A node of the cluster, running or not.
struct TestNode {
    name: NodeName,
    address: String,
    running: Option<Running>,
    /// The faults of the node's links, which outlast its restarts.
    links: Arc<FaultSwitch>,
    /// The node's side of a network partition. It reaches only the nodes of that side.
    side: usize,
    /// Whether the node has left the cluster. It keeps its index.
    has_left: bool,
}

struct Running {
    node: Node,
    redis: FrontEnd,
    runtime: Runtime,
}

impl TestCluster {
    /// Starts `nodes` nodes (`node1`, `node2`, ...) with 16 partitions and three replicas.
    pub async fn start(nodes: usize) -> Result<TestCluster> {
        TestCluster::start_with(nodes, None, Program::default(), BackendKind::Memory).await
    }

    /// Like [`start`](TestCluster::start), with a `cluster.client_secret`.
    pub async fn start_with_secret(nodes: usize, secret: &str) -> Result<TestCluster> {
        let secret = Some(secret.to_owned());
        TestCluster::start_with(nodes, secret, Program::default(), BackendKind::Memory).await
    }

    /// Like `start`, with user-defined services and on-disk data that survives a kill. See
    /// `rkv_node::Node::test_cluster`.
    #[doc(hidden)]
    pub async fn start_serving(nodes: usize, program: impl Into<Program>) -> Result<TestCluster> {
        TestCluster::start_with(nodes, None, program.into(), BackendKind::Fjall).await
    }

    async fn start_with(
        nodes: usize,
        secret: Option<String>,
        program: Program,
        backend: BackendKind,
    ) -> Result<TestCluster> {
        stall_factor::set(stall_factor::TOLERANT);
        let mut cluster = TestCluster {
            nodes: Vec::new(),
            secret,
            program,
            backend,
            dir: tempfile::tempdir().map_err(error)?,
            link_delay: Duration::ZERO,
            cut_links: Vec::new(),
            timer_offset_ms: 0,
        };
        for _ in 0..nodes {
            cluster.start_standalone().await?;
        }
        if nodes > 1 {
            cluster.join(1..nodes, 0).await?;
        }
        cluster.settled().await?;
        Ok(cluster)
    }

    /// Sets the program of nodes that start from now on: see `rkv_node::Node::deploy`.
    #[doc(hidden)]
    pub fn set_services(&mut self, program: impl Into<Program>) {
        self.program = program.into();
    }

    /// Returns the alarms of a running node, as `rkv status` words them.
    pub fn alarms(&self, node: impl NodeSelector) -> Result<Vec<String>> {
        let entry = &self.nodes[self.number(node)?];
        let Some(running) = &entry.running else {
            return Err(error(format!("{} is not running", entry.name)));
        };
        let alarms = running.node.node_core().host().alarms().active();
        Ok(alarms.into_iter().map(|alarm| alarm.what).collect())
    }

    /// Adds a node, waits for the cluster to converge, and returns the node's name.
    pub async fn add(&mut self) -> Result<NodeName> {
        let member = self.nodes.iter().position(|entry| entry.running.is_some());
        let i = self.start_standalone().await?;
        if let Some(member) = member {
            self.join(i..i + 1, member).await?;
        }
        self.settled().await?;
        let running = self.nodes[i].running.as_ref();
        if running.is_some_and(|running| running.node.reconcile_services()) {
            self.stop(i).await?;
            self.run(i).await?;
            self.settled().await?;
        }
        Ok(self.nodes[i].name.clone())
    }

    /// Starts a standalone node and returns its index.
    async fn start_standalone(&mut self) -> Result<usize> {
        let i = self.nodes.len();
        self.nodes.push(TestNode {
            name: format!("node{}", i + 1).into(),
            address: free_address()?,
            running: None,
            links: Arc::new(FaultSwitch::rejecting()),
            side: 0,
            has_left: false,
        });
        self.apply_link_faults();
        self.run(i).await?;
        Ok(i)
    }

    /// Joins `nodes` to the cluster of `member`.
    async fn join(&self, nodes: Range<usize>, member: usize) -> Result<()> {
        for node in nodes {
            let peer = self.nodes[member].address.clone();
            self.admin(node, AdminRequest::Join { peer }).await?;
        }
        self.commit(member).await
    }

    /// Creates a keyspace as `rkv keyspace create` does, with these properties.
    pub async fn create_keyspace(&self, name: &str, properties: &[(&str, &str)]) -> Result<()> {
        let change = KeyspaceChange::Create {
            name: name.to_owned(),
            settings: keyspace::Settings::of(properties),
        };
        let running = self.first_running()?;
        self.admin(running, AdminRequest::Keyspace(change)).await?;
        self.settled().await
    }

    /// Returns the nodes' peer addresses, for [`Builder::seeds`](crate::Builder::seeds).
    pub fn seeds(&self) -> Vec<String> {
        let addresses = self.nodes.iter().map(|entry| entry.address.clone());
        addresses.collect()
    }

    /// Connects a client to this cluster, using the secret if there is one. Its timeout is 30 s,
    /// which tolerates a busy host.
    pub async fn client(&self) -> std::result::Result<Client, Error> {
        let builder = Client::builder()
            .seeds(self.seeds())
            .timeout(CLIENT_TIMEOUT);
        match &self.secret {
            Some(secret) => builder.secret(secret).build().await,
            None => builder.build().await,
        }
    }

    /// Kills a node as `kill -9` would: `kill(0)`, `kill("node1")`. Waits up to 5 s for the other
    /// nodes to detect the failure. Does nothing if the node is not running.
    pub async fn kill(&mut self, node: impl NodeSelector) -> Result<()> {
        let i = self.number(node)?;
        let Some(running) = self.member_mut(i)?.running.take() else {
            return Ok(());
        };
        running.end(|node, _| node.kill()).await?;
        wait_while(|| self.is_up(i)).await;
        Ok(())
    }

    /// Returns whether any running node considers node `i` up.
    fn is_up(&self, i: usize) -> bool {
        let running = self.nodes.iter().filter_map(|entry| entry.running.as_ref());
        let mut views = running.map(|running| running.node.node_core().view());
        let name = NodeName::from(self.nodes[i].name.as_str());
        views.any(|view| view.is_up(&name))
    }

    /// Restarts a node with the same name and address, killing it first if it is running. Call
    /// [`settled`](TestCluster::settled) to wait until it has caught up.
    pub async fn restart(&mut self, node: impl NodeSelector) -> Result<()> {
        let i = self.number(node)?;
        if self.nodes[i].has_left {
            let name = &self.nodes[i].name;
            return Err(error(format!("{name} has left the cluster")));
        }
        self.kill(i).await?;
        self.run(i).await
    }

    /// Waits until all running nodes agree on the ring and on liveness, and all replicas have
    /// caught up. Fails after 60 s. A partitioned cluster does not settle until it is healed.
    pub async fn settled(&self) -> Result<()> {
        self.wait_until_resolved(TestCluster::unsettled).await
    }

    /// Polls until `obstacle` returns `None`. Fails with the last obstacle after [`TIMEOUT`].
    async fn wait_until_resolved(&self, obstacle: fn(&Self) -> Option<String>) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let Some(unsettled) = obstacle(self) else {
                return Ok(());
            };
            if Instant::now() > until {
                return Err(TestClusterError(format!("not settled: {unsettled}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn number(&self, node: impl NodeSelector) -> Result<usize> {
        let names: Vec<&str> = self.nodes.iter().map(|entry| entry.name.as_str()).collect();
        let index = node.place(&names);
        index.ok_or_else(|| TestClusterError(format!("there is no such node among {names:?}")))
    }

    fn member_mut(&mut self, i: usize) -> Result<&mut TestNode> {
        let nodes = self.nodes.len();
        let entry = self.nodes.get_mut(i);
        entry.ok_or_else(|| TestClusterError(format!("there is no node {i} of {nodes}")))
    }

    /// Returns the reason why the cluster has not converged, or `None` if it has.
    fn unsettled(&self) -> Option<String> {
        let running = || {
            let all = self.nodes.iter();
            all.filter_map(|entry| Some((entry, entry.running.as_ref()?.node.node_core())))
        };
        let mut first = None;
        for (entry, node_core) in running() {
            let (name, view) = (&entry.name, node_core.view());
            let ring = view.ring();
            if *first.get_or_insert(view.id()) != view.id() {
                return Some(format!("{name} has a different ring"));
            }
            let is_member = |member: &NodeName| {
                let member = ring.members.get(member);
                member.is_some_and(|member| member.status == Status::Valid)
            };
            if !self.members().all(|entry| is_member(&entry.name)) {
                return Some(format!("{name} does not list all nodes as members"));
            }
            if !ring.moves.is_empty() || !ring.next.is_empty() || !ring.staged.is_empty() {
                return Some(format!(
                    "the ring of {name} has pending handoffs or changes"
                ));
            }
            if ring.shrinks_to.is_some() {
                return Some(format!("the ring of {name} is shrinking"));
            }
            for other in self.members() {
                if view.is_up(&other.name) != other.running.is_some() {
                    return Some(format!(
                        "{name} has an outdated liveness state for {}",
                        other.name
                    ));
                }
            }
            let report = node_core.host().report();
            let is_catching_up =
                |state| matches!(state, ReplicaState::CatchingUp | ReplicaState::Receiving);
            if report.copies.iter().any(|it| is_catching_up(it.state)) {
                return Some(format!("replicas on {name} are catching up"));
            }
            if report.transfers.iter().any(|transfer| {
                let to = self.nodes.iter().find(|entry| entry.name == transfer.to);
                !transfer.settled && to.is_some_and(|entry| entry.running.is_some())
            }) {
                return Some(format!("{name} has pending transfers"));
            }
        }
        let moves = self.has_unsettled_groups();
        moves.then(|| "Raft groups have not converged".to_owned())
    }

    /// Returns whether a Raft group has no leader, or lacks a replica that it could have.
    fn has_unsettled_groups(&self) -> bool {
        let running = self.nodes.iter().filter_map(|entry| entry.running.as_ref());
        let group_counts = running.clone().map(|running| {
            let groups = seen_by_groups(&running.node.node_core().view()).groups;
            groups.iter().filter(|group| !group.is_expected).count()
        });
        let expected_replicas = running.clone().next().map_or(0, |running| {
            let groups = seen_by_groups(&running.node.node_core().view()).groups;
            let existing = groups.iter().filter(|group| !group.is_expected);
            existing.map(|group| group.row.len()).sum()
        });
        let is_replacing = running.clone().any(|running| {
            let (name, replicas) = (
                running.node.node_core().me(),
                running.node.strong().reports(),
            );
            replicas
                .iter()
                .any(|replica| is_replacing_a_voter(name, replica))
        });
        let figures: Vec<_> = running
            .map(|running| running.node.strong().figures())
            .collect();
        let replicas: usize = figures.iter().map(|it| it.replicas).sum();
        let voters: usize = figures.iter().map(|it| it.voters).sum();
        let leaders: usize = figures.iter().map(|it| it.leaders).sum();
        // The statistics are up to 250 ms old, so only the ring lists a group that was just
        // created.
        let is_complete = replicas >= expected_replicas && Some(leaders) >= group_counts.max();
        let all_run = figures.len() == self.members().count();
        all_run && (!is_complete || is_replacing)
            || replicas > 0 && (leaders == 0 || voters < replicas)
    }

    async fn run(&mut self, i: usize) -> Result<()> {
        let (secret, dir) = (self.secret.clone(), self.dir.path().to_owned());
        let (Program { services, commands }, backend) = (self.program.clone(), self.backend);
        let timer_offset_ms = self.timer_offset_ms;
        let entry = self.member_mut(i)?;
        let data_dir = dir.join(entry.name.as_str());
        let mut settings = Settings {
            client_secret: secret,
            backend,
            ..Settings::in_memory(entry.name.clone(), data_dir, entry.address.clone())
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name(entry.name.as_str())
            .enable_all()
            .build()
            .map_err(error)?;
        let address = entry.address.clone();
        let switches = FaultSwitches {
            links: entry.links.clone(),
            ..FaultSwitches::default()
        };
        let local = LocalListener::new(entry.name.clone(), runtime.handle().clone());
        let started = runtime.spawn(async move {
            settings.services = services(&local);
            let commands = commands.map(|bind| bind(&local)).transpose();
            let commands = commands.map_err(error)?.unwrap_or_default();
            let listener = TcpListener::bind(address).await.map_err(error)?;
            let started = Node::start(&settings, listener, switches);
            let node = started.await.map_err(error)?;
            let resources = node.node_core().host().service_resources();
            resources.set_timer_offset(timer_offset_ms);
            node.serve_local(&local);
            Ok((start_redis(&node, commands), node))
        });
        let node = started.await.map_err(error)?;
        match node {
            Ok((redis, node)) => {
                entry.running = Some(Running {
                    node,
                    redis,
                    runtime,
                });
            }
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        }
        Ok(())
    }

    /// Sends an admin request to the ring state machine of node `i`.
    async fn admin(&self, i: usize, request: AdminRequest) -> Result<()> {
        let Some(running) = &self.nodes[i].running else {
            return Err(TestClusterError(format!("node {i} is not running")));
        };
        let attempt = || async {
            let (sender, receiver) = oneshot::channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            running.node.node_core().admin(request.clone(), done);
            match tokio::time::timeout(TIMEOUT, receiver).await {
                Ok(Ok(reply)) => Ok(reply),
                Ok(Err(_)) | Err(_) => Err(error("no reply to the admin request")),
            }
        };
        let reply = retry_while_unreachable(attempt).await?;
        reply.map(drop).map_err(|it| TestClusterError(it.message()))
    }
}

impl Running {
    /// Shuts the node down on its own runtime, then shuts down the runtime.
    async fn end<F>(self, how: impl FnOnce(Node, FrontEnd) -> F) -> Result<()>
    where
        F: Future<Output: Send + 'static + Into<ShutdownResult>> + Send + 'static,
    {
        let stopped = self.runtime.spawn(how(self.node, self.redis)).await;
        self.runtime.shutdown_background();
        stopped.map_err(error)?.into().0
    }
}

/// The result of shutting a node down.
struct ShutdownResult(Result<()>);

impl<E: std::fmt::Display> From<std::result::Result<(), E>> for ShutdownResult {
    fn from(result: std::result::Result<(), E>) -> ShutdownResult {
        ShutdownResult(result.map_err(error))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        std::thread::scope(|scope| {
            for entry in &mut self.nodes {
                if let Some(Running {
                    node,
                    redis,
                    runtime,
                }) = entry.running.take()
                {
                    drop(redis);
                    // `block_on` panics on a thread that is already inside a runtime.
                    scope.spawn(move || runtime.block_on(node.kill()));
                }
            }
        });
    }
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCluster")
            .field("seeds", &self.seeds())
            .finish_non_exhaustive()
    }
}

/// Polls until `is_pending` returns `false`, or for at most [`DETECTION_TIMEOUT`].
async fn wait_while(is_pending: impl Fn() -> bool) {
    let until = Instant::now() + DETECTION_TIMEOUT;
    while is_pending() && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
}

/// Starts the Redis front end of a node, without a listener and with keyspace events enabled.
fn start_redis(node: &Node, custom_commands: CustomCommands) -> FrontEnd {
    let config = RedisConfig {
        strong: Some(node.strong().clone()),
        peers: Some(node.redis_peers().clone()),
        event_classes: rkv_redis::EventClasses::parse(b"KA").unwrap_or_default(),
        custom_commands,
        ..RedisConfig::default()
    };
    FrontEnd::start(node.node_core().clone(), config)
}

/// Returns an address whose port is free for both TCP and UDP.
fn free_address() -> Result<String> {
    for _ in 0..MAX_PORT_ATTEMPTS {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").map_err(error)?;
        let address = tcp.local_addr().map_err(error)?;
        if UdpSocket::bind(address).is_ok() {
            return Ok(address.to_string());
        }
    }
    Err(TestClusterError("no port is free".to_owned()))
}
