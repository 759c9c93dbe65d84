//! Nodes that run inside the test's process, on its runtime.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rkv_client::Never;
use rkv_node::prelude::*;
use rkv_node::{AdminError, MemberState, NodeEvents};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Max, TIMEOUT, tolerant_config};

const ANY_PORT: &str = "127.0.0.1:0";

fn config(name: &str, dir: &Path) -> Config {
    tolerant_config(name, dir.join(name))
        .listen_peer(ANY_PORT)
        .set("ring.partitions", 8)
        .set("cluster.gossip_interval_ms", "50ms")
        .set("transfers.grace_s", 0)
}

async fn patient_client(node: &NodeHandle) -> Client {
    let builder = node.client_builder().timeout(TIMEOUT);
    let retry = |_, error: &ClientError| error.is_retryable().then_some(Duration::from_millis(20));
    builder.retry(retry).build().await.unwrap()
}

async fn expect_event(events: &mut NodeEvents, is_expected: impl Fn(&NodeEvent) -> bool) {
    let found = async { while !is_expected(&events.recv().await.expect("the stream ended")) {} };
    tokio::time::timeout(TIMEOUT, found).await.unwrap();
}

/// Starts a node as soon as its previous run has released the data directory.
async fn start_when_unlocked(config: Config) -> NodeHandle {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match Node::default().start(config.clone()).await {
            Err(NodeError::DataDirLocked(_)) if Instant::now() < deadline => {}
            started => return started.unwrap(),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_waits_until_its_contact_is_reachable() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(start_when_unlocked(config(name, dir.path())).await);
    }
    let [a, b, c] = &nodes[..] else { panic!() };
    // Until its own join is committed, b rejects that of c with `not_reachable`.
    b.join(a.peer_address()).await.unwrap();
    let plan = a.plan().await.unwrap().unwrap();
    let mut join = std::pin::pin!(c.join(b.peer_address()));
    let early = tokio::time::timeout(Duration::from_millis(300), &mut join).await;
    assert!(early.is_err(), "{early:?}");
    a.commit(&plan).await.unwrap();
    join.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn nodes_join_serve_report_changes_and_leave() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        // The local client works although it does not know this secret.
        let config = config(name, dir.path()).set("cluster.client_secret", "unknown");
        let program = Node::default().machine::<Max>("max");
        nodes.push(program.start(config).await.unwrap());
    }
    let [a, b, c] = &nodes[..] else { panic!() };
    let mut events = a.events();
    assert_eq!(a.plan().await, Ok(None));

    b.join(a.peer_address()).await.unwrap();
    let outdated = a.plan().await.unwrap().unwrap();
    c.join(a.peer_address()).await.unwrap();
    let refused = a.commit(&outdated).await;
    let Err(NodeError::Rejected(AdminError::PlanChanged { .. })) = refused else {
        panic!("{refused:?}");
    };
    assert!(!b.status().unwrap().is_ready);
    let waiting = b.wait_settled(Duration::from_millis(200)).await;
    assert!(matches!(waiting, Err(NodeError::NotSettled(_))));
    let early = b.client_builder().retry(Never).build().await.unwrap();
    assert!(early.put("food", "figs").await.unwrap_err().is_retryable());

    let plan = a.plan().await.unwrap().unwrap();
    assert_eq!(plan.changes.len(), 2);
    a.commit(&plan).await.unwrap();
    let mut clients = Vec::new();
    for node in &nodes {
        node.wait_settled(TIMEOUT).await.unwrap();
        clients.push(patient_client(node).await);
    }
    expect_event(&mut events, |event| {
        matches!(event, NodeEvent::MemberChanged(it)
            if it.name == *c.name() && it.state == MemberState::Valid && it.is_up)
    })
    .await;
    clients[0].put("food", "nuts").await.unwrap();
    assert_eq!(early.get("food").await, Ok(Some("nuts".into())));

    let max = |at: usize| clients[at].machine::<Max>("max");
    assert_eq!(max(1).write(7).await, Ok(7));
    a.wait_settled(TIMEOUT).await.unwrap();
    for (leader, role) in [
        (a.name(), Role::Leader),
        (
            c.name(),
            Role::Follower {
                leader: Some(c.name().clone()),
            },
        ),
    ] {
        max(2).hand_over(Some(leader)).await.unwrap();
        expect_event(&mut events, |event| {
            matches!(event, NodeEvent::RoleChanged(it) if it.keyspace == "max" && it.role == role)
        })
        .await;
    }

    c.leave().await.unwrap();
    b.clear_plan().await.unwrap();
    assert_eq!(b.plan().await, Ok(None));
    c.leave().await.unwrap();
    c.commit(&c.plan().await.unwrap().unwrap()).await.unwrap();
    let stopped = tokio::time::timeout(TIMEOUT, c.stopped()).await.unwrap();
    assert_eq!(stopped, Ok(StopReason::Removed));
    assert_eq!(c.wait_settled(TIMEOUT).await, Ok(()));
    let removed = NodeEvent::MemberRemoved(c.name().clone());
    expect_event(&mut events, |event| *event == removed).await;
    assert_eq!(max(1).read(()).await, Ok(7));

    tokio::try_join!(a.shutdown(), b.shutdown()).unwrap();
    let is_last = |event: &NodeEvent| matches!(event, NodeEvent::ReplicaRemoved(_));
    expect_event(&mut events, is_last).await;
    assert_eq!(events.recv().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for a join and a resize"]
async fn ownership_events_and_ring_snapshots_agree_through_a_join_and_a_resize() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |name| {
        let config = config(name, dir.path()).set("ring.replicas", 1);
        Node::default().start(config).await.unwrap()
    };
    let a = start("a").await;
    let b = start("b").await;
    let mut events = a.events();
    let mut expect_ownership = async |count: usize, ring_size: u16| {
        if let Some(plan) = a.plan().await.unwrap() {
            a.commit(&plan).await.unwrap();
        }
        a.wait_settled(TIMEOUT).await.unwrap();
        let ring = patient_client(&a).await.ring().await.unwrap();
        let mut owned = Vec::from_iter(ring.partitions());
        owned.retain(|partition| ring.owners(*partition).contains(a.name()));
        assert_eq!(owned.len(), count);
        expect_event(&mut events, |event| {
            matches!(event, NodeEvent::OwnershipChanged(ownership)
                if ownership.partitions == owned && ownership.ring_size == ring_size)
        })
        .await;
    };
    expect_ownership(8, 8).await;
    b.join(a.peer_address()).await.unwrap();
    expect_ownership(4, 8).await;
    a.resize(16).await.unwrap();
    expect_ownership(8, 16).await;
    tokio::try_join!(a.shutdown(), b.shutdown()).unwrap();
}

/// A node restarts within the process when it adopts the service numbers of its new cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn handle_and_client_outlive_an_internal_restart() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = Node::default().merging::<Max>("tokens");
    let a = tokens.start(config("a", dir.path())).await.unwrap();
    let machine = |client: &Client| client.machines::<Max>("tokens").at("ada");
    assert_eq!(machine(&patient_client(&a).await).write(7).await, Ok(7));
    a.shutdown().await.unwrap();
    // On an empty data directory, this program gives the number of `tokens` to `tasks`.
    let both = || Node::default().merging::<Max>("tasks");
    let both = || both().merging::<Max>("tokens");
    let a = both().start(config("a", dir.path())).await.unwrap();
    let b = both().start(config("b", dir.path())).await.unwrap();
    let client = patient_client(&b).await;
    #[derive(serde::Deserialize)]
    struct Identity {
        boot: u64,
    }
    let boot = || {
        let content = rkv_server::data_dir::files::read(&dir.path().join("b/identity"));
        let identity = rmp_serde::from_slice::<Identity>(&content.unwrap().unwrap());
        identity.unwrap().boot
    };
    let first_boot = boot();

    b.join(a.peer_address()).await.unwrap();
    a.commit(&a.plan().await.unwrap().unwrap()).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while boot() == first_boot {
        assert!(Instant::now() < deadline, "b has not restarted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    b.wait_settled(TIMEOUT).await.unwrap();
    assert_eq!(machine(&client).read(()).await, Ok(7));
    tokio::try_join!(a.shutdown(), b.shutdown()).unwrap();
}

async fn exchange(address: &str, request: &str, reply_bytes: usize) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut reply = vec![0; reply_bytes];
    stream.read_exact(&mut reply).await.unwrap();
    String::from_utf8(reply).unwrap()
}

#[tokio::test]
async fn single_node_runs_on_a_current_thread_runtime_and_frees_its_resources() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::default().start(config("a", dir.path()));
    let node = node.await.unwrap();
    assert_eq!((node.redis_address(), node.http_address()), (None, None));
    let client = patient_client(&node).await;
    client.put("food", "nuts").await.unwrap();

    let only_member = AdminError::OnlyMember { node: "a".into() };
    assert_eq!(node.leave().await, Err(NodeError::Rejected(only_member)));
    let unknown = AdminError::NotMember { node: "x".into() };
    assert_eq!(node.remove("x").await, Err(NodeError::Rejected(unknown)));
    let bad_address = NodeError::BadAddress("host".to_owned());
    assert_eq!(node.join("host").await, Err(bad_address));
    let user = node.client_builder().user("ada", "secret").build().await;
    assert!(matches!(user, Err(ClientError::Invalid { .. })));

    let impatient = node.client_builder().retry(Never).build().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(node.stopped().await, Ok(StopReason::Shutdown));
    assert_eq!(node.status(), Err(NodeError::NotRunning));
    assert_eq!(node.plan().await, Err(NodeError::NotRunning));
    let late = impatient.put("food", "figs").await;
    assert!(matches!(late, Err(ClientError::Unreachable(_))), "{late:?}");
    let stopped = ClientError::Unreachable("this client's node has stopped".to_owned());
    let orphan = node.client();
    assert_eq!(orphan.get("food").await, Err(stopped.clone()));
    assert_eq!(orphan.changes().start().await.unwrap_err(), stopped);

    // The old handle and its clients are still alive, and must not hold the directory.
    let file = dir.path().join("node.toml");
    std::fs::write(&file, format!("[listen]\nredis = '{ANY_PORT}'")).unwrap();
    let config = config("a", dir.path()).file(file).listen_http(ANY_PORT);
    let node = Node::default().start(config).await.unwrap();
    let redis = node.redis_address().unwrap();
    let get = "SELECT 2\r\nGET food\r\n";
    assert_eq!(exchange(redis, get, 13).await, "+OK\r\n$4\r\nnuts");
    let live = "GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let http = node.http_address().unwrap();
    assert_eq!(exchange(http, live, 12).await, "HTTP/1.1 200");
    let remote = Client::connect([node.peer_address()]).await.unwrap();
    assert_eq!(remote.get("food").await, Ok(Some("nuts".into())));
    node.shutdown().await.unwrap();
}

#[test]
fn dropping_the_handle_or_the_runtime_stops_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let config = || config("a", dir.path()).set("storage.durability", "always");
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap()
    };
    let (node, client) = runtime().block_on(async {
        let node = Node::default().start(config()).await.unwrap();
        let (client, mut events) = (patient_client(&node).await, node.events());
        drop(node.clone());
        client.put("food", "nuts").await.unwrap();
        drop(node);
        let ended = async { while events.recv().await.is_some() {} };
        tokio::time::timeout(TIMEOUT, ended).await.unwrap();

        let node = Node::default().start(config()).await.unwrap();
        patient_client(&node)
            .await
            .put("drink", "tea")
            .await
            .unwrap();
        let client = node.client_builder().retry(Never).build().await.unwrap();
        (node, client)
    });
    runtime().block_on(async {
        assert!(matches!(node.stopped().await, Err(NodeError::Internal(_))));
        let late = client.put("food", "figs").await;
        assert!(matches!(late, Err(ClientError::Unreachable(_))), "{late:?}");
        let node = start_when_unlocked(config()).await;
        let client = patient_client(&node).await;
        assert_eq!(client.get("food").await, Ok(Some("nuts".into())));
        assert_eq!(client.get("drink").await, Ok(Some("tea".into())));
        node.shutdown().await.unwrap();
    });
}

/// Returns the names and contents of the files directly in `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let read = |path: PathBuf| Some((path.clone(), std::fs::read(path).ok()?));
    paths.filter_map(read).collect()
}

#[tokio::test]
async fn failed_start_returns_a_typed_error_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let config = || config("a", dir.path());
    let fail = async |config| Node::default().start(config).await.unwrap_err();

    let bad = config().set("ring.partitions", 7).set("ring.replica", 3);
    let NodeError::Config(errors) = fail(bad).await else {
        panic!("not a configuration error");
    };
    assert!(errors[0].starts_with("ring.partitions must"), "{errors:?}");
    assert!(errors[1].contains("`ring.replicas`?"), "{errors:?}");
    let missing = fail(config().file(dir.path().join("missing.toml"))).await;
    assert!(matches!(missing, NodeError::Config(_)), "{missing:?}");
    let exposed = fail(config().listen_peer("0.0.0.0:0")).await;
    assert!(exposed.to_string().contains("needs a secret"), "{exposed}");

    let tcp = std::net::TcpListener::bind(ANY_PORT).unwrap();
    let udp = std::net::UdpSocket::bind(ANY_PORT).unwrap();
    for (key, address) in [
        ("listen.peer", tcp.local_addr().unwrap()),
        ("listen.peer", udp.local_addr().unwrap()),
        ("listen.redis", tcp.local_addr().unwrap()),
        ("listen.http", tcp.local_addr().unwrap()),
    ] {
        let error = fail(config().set(key, address)).await;
        let NodeError::Listen { key: of, kind, .. } = error else {
            panic!("{error:?}");
        };
        assert_eq!((of, kind), (key, ErrorKind::AddrInUse));
    }

    let twice = Node::default().machine::<Max>("max").merging::<Max>("max");
    let no_shards = Node::default().machines::<Max>("max", Policy::default().shards(0..=0));
    for program in [twice, no_shards] {
        let error = program.start(config()).await.unwrap_err();
        assert!(matches!(error, NodeError::Program(_)), "{error:?}");
    }
    let data_dir = dir.path().join("a");
    assert!(!data_dir.exists());

    let node = Node::default().start(config()).await.unwrap();
    let locked = NodeError::DataDirLocked(data_dir.clone());
    assert_eq!(fail(config()).await, locked);
    node.shutdown().await.unwrap();
    let before = files(&data_dir);
    let renamed = fail(config().set("node.name", "b")).await;
    assert!(matches!(renamed, NodeError::DataDir(_)), "{renamed:?}");
    assert_eq!(files(&data_dir), before);
    let other_engine = fail(config().set("storage.backend", "memory")).await;
    assert!(matches!(other_engine, NodeError::Storage(_)));
    let node = Node::default().start(config()).await.unwrap();
    node.shutdown().await.unwrap();
}

#[test]
fn start_without_a_usable_runtime_returns_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let start = || Node::default().start(config("a", dir.path()));
    let outside = futures::FutureExt::now_or_never(start());
    assert!(matches!(outside, Some(Err(NodeError::Internal(_)))));
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let without_io = runtime.unwrap().block_on(start());
    assert!(matches!(without_io, Err(NodeError::Internal(_))));
}
