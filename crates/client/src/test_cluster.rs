//! A cluster for tests.
//!
//! Real nodes in this process that talk over loopback sockets; they have joined and settled before the test begins. Their
//! data is in memory, so a node that was killed comes back empty and fills itself from the others; only nodes with services of one's
//! own have it on disk. Each has a runtime of its own: a test that blocks its own runtime does not make them look dead.

use std::net::UdpSocket;
use std::ops::Range;
use std::time::Duration;

use rkv_messages::message::CopyState;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::{KeyspaceChange, NodeName, Refusal, Status, keyspace};
use rkv_server::{Node, Services, Settings, Switches, seen_by_groups};
use rkv_storage::BackendKind;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Error;

/// How long the cluster may take to come to rest.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long the death of a node may go unnoticed.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);
/// How often it is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(20);
/// How often a port is looked for that is free for TCP and for UDP.
const PORTS_TRIED: usize = 50;
/// Of each partition, and of each group.
const REPLICAS: usize = 3;
/// Threads of each node, besides those of its keeper and of gossip.
const THREADS: usize = 2;

/// A test cluster could not do what it was told.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("test cluster: {0}")]
pub struct TestClusterError(String);

type Result<T> = std::result::Result<T, TestClusterError>;

fn error(error: impl std::fmt::Display) -> TestClusterError {
    TestClusterError(format!("{error:#}"))
}

/// Names a node of a [`TestCluster`]: its number from 0 on, or its name.
pub trait Which {
    /// Its place among these.
    #[doc(hidden)]
    fn place(&self, names: &[&str]) -> Option<usize>;
}

impl Which for usize {
    fn place(&self, names: &[&str]) -> Option<usize> {
        (*self < names.len()).then_some(*self)
    }
}

impl Which for &str {
    fn place(&self, names: &[&str]) -> Option<usize> {
        names.iter().position(|name| name == self)
    }
}

impl Which for &NodeName {
    fn place(&self, names: &[&str]) -> Option<usize> {
        self.as_str().place(names)
    }
}

/// A cluster in this process. Ends when dropped.
pub struct TestCluster {
    nodes: Vec<Place>,
    secret: Option<String>,
    services: Services,
    /// Where the nodes keep their data.
    backend: BackendKind,
    folder: TempDir,
}

/// Where one node lives, running or not.
struct Place {
    name: NodeName,
    address: String,
    running: Option<Running>,
}

struct Running {
    node: Node,
    runtime: Runtime,
}

impl TestCluster {
    /// A cluster of `nodes` nodes (`node1`, `node2`, ...), 16 partitions and three replicas.
    pub async fn start(nodes: usize) -> Result<TestCluster> {
        TestCluster::begin(nodes, None, Services::default(), BackendKind::Memory).await
    }

    /// The same with a `cluster.client_secret`.
    pub async fn start_with_secret(nodes: usize, secret: &str) -> Result<TestCluster> {
        let secret = Some(secret.to_owned());
        TestCluster::begin(nodes, secret, Services::default(), BackendKind::Memory).await
    }

    /// The same with services of one's own, and data on disk that stays when a node is killed: see `rkv_node::Node::test_cluster`.
    #[doc(hidden)]
    pub async fn start_serving(nodes: usize, services: Services) -> Result<TestCluster> {
        TestCluster::begin(nodes, None, services, BackendKind::Fjall).await
    }

    async fn begin(
        nodes: usize,
        secret: Option<String>,
        services: Services,
        backend: BackendKind,
    ) -> Result<TestCluster> {
        let mut cluster = TestCluster {
            nodes: Vec::new(),
            secret,
            services,
            backend,
            folder: tempfile::tempdir().map_err(error)?,
        };
        for _ in 0..nodes {
            cluster.begin_one().await?;
        }
        if nodes > 1 {
            cluster.join(1..nodes, 0).await?;
        }
        cluster.settled().await?;
        Ok(cluster)
    }

    /// Sets the services of nodes that start from now on: see `rkv_node::Node::deploy`.
    #[doc(hidden)]
    pub fn set_services(&mut self, services: Services) {
        self.services = services;
    }

    /// Returns the alarms of a running node, as `rkv status` words them.
    pub fn alarms(&self, node: impl Which) -> Result<Vec<String>> {
        let place = &self.nodes[self.number(node)?];
        let Some(running) = &place.running else {
            return Err(error(format!("{} is not running", place.name)));
        };
        let alarms = running.node.engine().host().troubles();
        Ok(alarms.into_iter().map(|alarm| alarm.what).collect())
    }

    /// One more node joins. Returns its name when all is settled.
    pub async fn add(&mut self) -> Result<NodeName> {
        let member = self.nodes.iter().position(|place| place.running.is_some());
        let i = self.begin_one().await?;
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

    /// Starts a node that is alone.
    async fn begin_one(&mut self) -> Result<usize> {
        let i = self.nodes.len();
        self.nodes.push(Place {
            name: format!("node{}", i + 1).into(),
            address: free_address()?,
            running: None,
        });
        self.run(i).await?;
        Ok(i)
    }

    /// These nodes join the cluster of `member`.
    async fn join(&self, nodes: Range<usize>, member: usize) -> Result<()> {
        for node in nodes {
            let peer = self.nodes[member].address.clone();
            self.admin(node, AdminRequest::Join { peer }).await?;
        }
        let (plan, wall_ms) = (None, 0);
        self.admin(member, AdminRequest::Commit { plan, wall_ms })
            .await
    }

    /// Creates a keyspace as `rkv keyspace create` does, with these properties.
    pub async fn create_keyspace(&self, name: &str, properties: &[(&str, &str)]) -> Result<()> {
        let change = KeyspaceChange::Create {
            name: name.to_owned(),
            settings: keyspace::Settings::of(properties),
        };
        let running = self.nodes.iter().position(|place| place.running.is_some());
        let running = running.ok_or_else(|| error("no node runs"))?;
        self.admin(running, AdminRequest::Keyspace(change)).await?;
        self.settled().await
    }

    /// The nodes' peer addresses, for [`Builder::seeds`](crate::Builder::seeds).
    pub fn seeds(&self) -> Vec<String> {
        let addresses = self.nodes.iter().map(|place| place.address.clone());
        addresses.collect()
    }

    /// A client of this cluster, with the secret if there is one.
    pub async fn client(&self) -> std::result::Result<Client, Error> {
        let builder = Client::builder().seeds(self.seeds());
        match &self.secret {
            Some(secret) => builder.secret(secret).build().await,
            None => builder.build().await,
        }
    }

    /// Ends a node at once, as kill -9 would: `kill(0)`, `kill("node1")`. Returns when the others have noticed. Does nothing to one
    /// that does not run.
    pub async fn kill(&mut self, node: impl Which) -> Result<()> {
        let i = self.number(node)?;
        let Some(running) = self.place(i)?.running.take() else {
            return Ok(());
        };
        running.end(|node| node.kill()).await?;
        let until = Instant::now() + NOTICED_WITHIN;
        while self.is_up(i) && Instant::now() < until {
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Whether any of the others takes this node for up.
    fn is_up(&self, i: usize) -> bool {
        let running = self.nodes.iter().filter_map(|place| place.running.as_ref());
        let mut views = running.map(|running| running.node.engine().view());
        let name = NodeName::from(self.nodes[i].name.as_str());
        views.any(|view| view.is_up(&name))
    }

    /// Ends a node as SIGTERM would: it sends its clients elsewhere and finishes what it has begun.
    pub async fn stop(&mut self, node: impl Which) -> Result<()> {
        let i = self.number(node)?;
        let Some(running) = self.place(i)?.running.take() else {
            return Ok(());
        };
        let finish = |node: Node| async move {
            node.say_goodbye();
            let _ = tokio::time::timeout(PATIENCE, node.finished()).await;
            node.close().await
        };
        running.end(finish).await
    }

    /// Starts a node again, under its name and at its address. [`settled`](TestCluster::settled) waits until it has
    /// filled itself.
    pub async fn restart(&mut self, node: impl Which) -> Result<()> {
        let i = self.number(node)?;
        self.kill(i).await?;
        self.run(i).await
    }

    /// Until all that runs agrees on the ring, sees each other, and has what it should have.
    pub async fn settled(&self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        loop {
            let Some(unsettled) = self.unsettled() else {
                return Ok(());
            };
            if Instant::now() > until {
                return Err(TestClusterError(format!("not settled: {unsettled}")));
            }
            sleep(LOOK).await;
        }
    }

    fn number(&self, node: impl Which) -> Result<usize> {
        let names: Vec<&str> = self.nodes.iter().map(|place| place.name.as_str()).collect();
        let found = node.place(&names);
        found.ok_or_else(|| TestClusterError(format!("there is no such node among {names:?}")))
    }

    fn place(&mut self, i: usize) -> Result<&mut Place> {
        let nodes = self.nodes.len();
        let place = self.nodes.get_mut(i);
        place.ok_or_else(|| TestClusterError(format!("there is no node {i} of {nodes}")))
    }

    /// What keeps the cluster from rest.
    fn unsettled(&self) -> Option<String> {
        let running = || {
            let all = self.nodes.iter();
            all.filter_map(|place| Some((place, place.running.as_ref()?.node.engine())))
        };
        let mut first = None;
        for (place, engine) in running() {
            let (name, view) = (&place.name, engine.view());
            let ring = view.ring();
            if *first.get_or_insert(view.id()) != view.id() {
                return Some(format!("{name} has another ring"));
            }
            let is_member = |member: &NodeName| {
                let member = ring.members.get(member);
                member.is_some_and(|member| member.status == Status::Valid)
            };
            if !self.nodes.iter().all(|place| is_member(&place.name)) {
                return Some(format!("{name} does not have all as members"));
            }
            if !ring.moves.is_empty() || !ring.next.is_empty() || !ring.staged.is_empty() {
                return Some(format!("copies move by the ring of {name}"));
            }
            for other in &self.nodes {
                if view.is_up(&other.name) != other.running.is_some() {
                    return Some(format!("{name} is wrong about {}", other.name));
                }
            }
            let report = engine.host().report();
            let is_filling = |state| matches!(state, CopyState::CatchingUp | CopyState::Receiving);
            if report.copies.iter().any(|copy| is_filling(copy.state)) {
                return Some(format!("copies of {name} are filling"));
            }
            if report.transfers.iter().any(|transfer| {
                let to = self.nodes.iter().find(|place| place.name == transfer.to);
                !transfer.settled && to.is_some_and(|place| place.running.is_some())
            }) {
                return Some(format!("{name} has transfers to do"));
            }
        }
        let moves = self.moves_groups();
        moves.then(|| "replicas of strong keyspaces move".to_owned())
    }

    /// Whether a group of a strong keyspace has no leader, or lacks a replica that it could have.
    fn moves_groups(&self) -> bool {
        let running = self.nodes.iter().filter_map(|place| place.running.as_ref());
        let listed = running.clone().map(|running| {
            let groups = seen_by_groups(&running.node.engine().view()).groups;
            groups.iter().filter(|group| !group.is_expected).count()
        });
        let figures: Vec<_> = running
            .map(|running| running.node.strong().figures())
            .collect();
        let replicas: usize = figures.iter().map(|it| it.replicas).sum();
        let voters: usize = figures.iter().map(|it| it.voters).sum();
        let leaders: usize = figures.iter().map(|it| it.leaders).sum();
        let wanted = leaders * REPLICAS.min(self.nodes.len());
        // Figures are up to a quarter of a second old: only the ring knows of a group that has just begun.
        let is_whole = replicas >= wanted && Some(leaders) >= listed.max();
        let all_run = figures.len() == self.nodes.len();
        all_run && !is_whole || replicas > 0 && (leaders == 0 || voters < replicas)
    }

    async fn run(&mut self, i: usize) -> Result<()> {
        let (secret, folder) = (self.secret.clone(), self.folder.path().to_owned());
        let (services, backend) = (self.services.clone(), self.backend);
        let place = self.place(i)?;
        let data_dir = folder.join(place.name.as_str());
        let settings = Settings {
            client_secret: secret,
            services,
            backend,
            ..Settings::in_memory(place.name.clone(), data_dir, place.address.clone())
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name(place.name.as_str())
            .enable_all()
            .build()
            .map_err(error)?;
        let address = place.address.clone();
        let started = runtime.spawn(async move {
            let listener = TcpListener::bind(address).await.map_err(error)?;
            let started = Node::start(&settings, listener, Switches::default());
            started.await.map_err(error)
        });
        let node = started.await.map_err(error)?;
        match node {
            Ok(node) => place.running = Some(Running { node, runtime }),
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        }
        Ok(())
    }

    /// Asks the ring's machine of node `i`.
    async fn admin(&self, i: usize, request: AdminRequest) -> Result<()> {
        let Some(running) = &self.nodes[i].running else {
            return Err(TestClusterError(format!("node {i} does not run")));
        };
        let (tell, told) = oneshot::channel::<std::result::Result<AdminReply, Refusal>>();
        let done = Box::new(move |result| drop(tell.send(result)));
        running.node.engine().admin(request, done);
        match tokio::time::timeout(PATIENCE, told).await {
            Ok(Ok(Ok(_))) => Ok(()),
            Ok(Ok(Err(refusal))) => Err(TestClusterError(refusal.message())),
            Ok(Err(_)) | Err(_) => Err(TestClusterError("no answer about the ring".to_owned())),
        }
    }
}

impl Running {
    /// Ends it on its own runtime, and then that.
    async fn end<F>(self, how: impl FnOnce(Node) -> F) -> Result<()>
    where
        F: Future<Output: Send + 'static + Into<Ended>> + Send + 'static,
    {
        let ended = self.runtime.spawn(how(self.node)).await;
        self.runtime.shutdown_background();
        ended.map_err(error)?.into().0
    }
}

/// How the end of a node went.
struct Ended(Result<()>);

impl<E: std::fmt::Display> From<std::result::Result<(), E>> for Ended {
    fn from(result: std::result::Result<(), E>) -> Ended {
        Ended(result.map_err(error))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        std::thread::scope(|scope| {
            for place in &mut self.nodes {
                if let Some(Running { node, runtime }) = place.running.take() {
                    // A runtime may be waited for only where none runs.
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

/// An address whose port is free for TCP and for UDP.
fn free_address() -> Result<String> {
    for _ in 0..PORTS_TRIED {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").map_err(error)?;
        let address = tcp.local_addr().map_err(error)?;
        if UdpSocket::bind(address).is_ok() {
            return Ok(address.to_string());
        }
    }
    Err(TestClusterError("no port is free".to_owned()))
}
