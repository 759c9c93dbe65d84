//! Tests the HTTP listener over a real socket.
//!
//! Each test runs one node core with in-memory storage, a loopback listener, and a ring driver that
//! is stepped once per event.

use std::sync::Arc;

use rkv_kv::test_node::{self, TestNetwork};
use rkv_kv::{NodeCore, NodeLimits};
use rkv_quorum::clock::Clock;
use rkv_ring::cluster::{Config, Stored};
use rkv_ring::driver::{RingDriver, RingStore};
use rkv_ring::{Cluster, ClusterId, PartitionCount};
use rkv_storage::{BackendKind, Durability};
use rkv_wire::faults::FaultSwitch;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::report::fixture::identity;
use super::*;
use rkv_api::documents;

struct NullRingStore;

impl RingStore for NullRingStore {
    fn save(&mut self, _: &Stored) -> Result<(), String> {
        Ok(())
    }
}

fn engine(dir: &std::path::Path, faults: rkv_storage::Faults) -> Arc<NodeCore> {
    let (sender, events) = std::sync::mpsc::channel();
    let (me, network) = (identity(1), TestNetwork::with_real_time());
    let env = network.attach(me.name.clone()).with_ring_driver(sender);
    let q = PartitionCount::new(16).unwrap();
    let stored = Stored::found(&me, ClusterId(7), "rkv", q, 3);
    let opened = rkv_storage::open(BackendKind::Memory, dir).unwrap();
    let interval = std::time::Duration::from_millis(100);
    let store = rkv_storage::start(opened.backend, Durability::Batch, interval, faults).unwrap();
    let engine = test_node::start(
        (me.name.clone(), 1),
        stored.ring.clone(),
        store,
        Arc::new(env.strict()),
        Arc::new(Clock::new(1, 500)),
        NodeLimits::default(),
    );
    let machine = Cluster::new(me, stored, Config::default(), 0);
    let outward = engine.clone();
    std::thread::spawn(move || {
        let mut keeper = RingDriver::new(machine, Box::new(NullRingStore));
        for event in events {
            keeper.step(network.now_ms(), event, &*outward);
        }
    });
    engine
}

pub(crate) struct TestNode {
    http: Arc<Http>,
    base: String,
    engine: Arc<NodeCore>,
    state: Arc<NodeState>,
    stop: oneshot::Sender<()>,
    serving: tokio::task::JoinHandle<()>,
    _dir: tempfile::TempDir,
}

/// Starts a node that serves HTTP with the given token.
pub(crate) async fn start_node(token: Option<&str>, with_faults: bool) -> TestNode {
    start_node_with(token, with_faults, Timeouts::default()).await
}

async fn start_node_with(token: Option<&str>, with_faults: bool, patience: Timeouts) -> TestNode {
    let dir = tempfile::tempdir().unwrap();
    let disk = rkv_storage::Faults::default();
    let engine = engine(dir.path(), disk.clone());
    let faults = with_faults.then(|| FaultsHandle::new(Arc::new(FaultSwitch::new()), disk));
    let state = Arc::new(NodeState::default());
    let tokens = Vec::from_iter(token.map(str::to_owned));
    let watched = NodeParts::default();
    let http = Http::new(
        engine.clone(),
        tokens,
        faults,
        state.clone(),
        watched,
        patience,
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let (stop, stopped) = oneshot::channel();
    let until = async { drop(stopped.await) };
    let router = router(http.clone(), AllowedHosts::Only(Vec::new()));
    TestNode {
        http,
        base,
        engine,
        state,
        stop,
        serving: tokio::spawn(serve(
            listener,
            None,
            router,
            patience,
            Arc::new(|| false),
            until,
        )),
        _dir: dir,
    }
}

impl TestNode {
    /// Sends a request and returns the status and body.
    pub(crate) async fn request(
        &self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
        token: Option<&'static str>,
    ) -> (u16, Value) {
        let url = format!("{}{path}", self.base);
        let task = tokio::task::spawn_blocking(move || {
            let agent: ureq::Agent = ureq::Agent::config_builder()
                .http_status_as_error(false)
                .build()
                .into();
            let mut request = axum::http::Request::builder().method(method).uri(url);
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let body = body.map(|body| body.to_string()).unwrap_or_default();
            let mut response = agent.run(request.body(body).unwrap()).unwrap();
            let text = response.body_mut().read_to_string().unwrap();
            let document = serde_json::from_str(&text).unwrap_or(Value::String(text));
            (response.status().as_u16(), document)
        });
        task.await.unwrap()
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, Value) {
        self.request("GET", path, None, None).await
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.request("POST", path, Some(body), None).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_serves_health_data_and_cluster_routes() {
    let node = start_node(None, false).await;
    assert_eq!(node.get("/health/live").await.0, 200);
    let ready = node.get("/health/ready").await;
    assert_eq!((ready.0, &ready.1["reason"]), (503, &json!("starting")));
    node.state.set_ready();
    assert_eq!(node.get("/health/ready").await.0, 200);
    for (keyspace, status) in [("default", 200), ("strong", 200), ("missing", 503)] {
        let path = format!("/health/ready?keyspace={keyspace}");
        assert_eq!(node.get(&path).await.0, status, "{keyspace}");
    }
    let health = node.get("/health/cluster").await;
    assert_eq!((health.0, &health.1["health"]), (200, &json!("ok")));

    let three = json!({"key": "a", "value": "1", "n": 3, "w": 3});
    let (status, put) = node.post("/v1/kv/put", three).await;
    assert_eq!((status, &put["ok"]), (200, &json!(true)), "{put}");
    assert_eq!(put["replicas"].as_array().unwrap().len(), 3);
    let (_, got) = node.post("/v1/kv/get", json!({"key_base64": "YQ=="})).await;
    assert_eq!((&got["found"], &got["value"]), (&json!(true), &json!("1")));
    assert_eq!(got["context"], put["context"]);
    let context = put["context"].clone();
    let (status, _) = node
        .post("/v1/kv/delete", json!({"key": "a", "context": context}))
        .await;
    assert_eq!(status, 200);
    let (status, got) = node.post("/v1/kv/get", json!({"key": "a", "r": 2})).await;
    assert_eq!((status, &got["found"]), (200, &json!(false)));

    let (_, pong) = node.post("/v1/ping", json!({"value": 3})).await;
    assert_eq!((&pong["pong"], &pong["node"]), (&json!(4), &json!("node1")));

    for path in [
        "members",
        "status",
        "plan",
        "ring",
        "ring?key=a",
        "transfers",
        "can-stop",
    ] {
        let (status, document) = node.get(&format!("/v1/cluster/{path}")).await;
        assert_eq!(status, 200, "{path}: {document}");
    }
    assert_eq!(node.get("/v1/cluster/plan").await.1["plan"], json!(null));
    assert_eq!(node.post("/v1/cluster/clear", json!({})).await.0, 200);
    assert_eq!(node.get("/v1/cluster/status").await.1["settled"], true);
    assert_eq!(node.get("/v1/status").await.1["health"], "ok");

    let TestNode { stop, serving, .. } = node;
    stop.send(()).unwrap();
    serving.await.unwrap();
}

/// Returns the requests that `HTTP.md` lists in the first cell of its table rows.
fn documented() -> Vec<(&'static str, String)> {
    let (mut method, mut prefix) = ("GET", "");
    let mut requests = Vec::new();
    for line in include_str!("../../../rel/HTTP.md").lines() {
        match line {
            "## Queries" => (method, prefix) = ("GET", "/v1/"),
            "## Actions" => (method, prefix) = ("POST", "/v1/"),
            "## Errors" => break,
            _ => {}
        }
        let Some(cell) = line
            .strip_prefix("| `")
            .and_then(|row| row.split(" | ").next())
        else {
            continue;
        };
        let paths = cell
            .split('`')
            .filter(|path| path.starts_with(char::is_alphabetic));
        let paths = paths.filter(|path| !path.contains("..."));
        requests.extend(paths.map(|path| {
            let path = path.strip_prefix("GET ").unwrap_or(path);
            (method, format!("{prefix}{path}"))
        }));
    }
    requests
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_documented_route_exists() {
    let node = start_node(None, true).await;
    let requests = documented();
    assert!(requests.len() > 25, "{requests:?}");
    for (method, path) in requests {
        let body = (method == "POST").then(|| json!({}));
        let (status, answer) = node.request(method, &path, body, None).await;
        assert!(!matches!(status, 404 | 405), "{method} {path}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_deserialize_as_the_cli_types() {
    let node = start_node(None, false).await;
    reads::<documents::Status>(node.get("/v1/status").await);
    reads::<documents::Members>(node.get("/v1/cluster/members").await);
    reads::<documents::ClusterStatus>(node.get("/v1/cluster/status").await);
    reads::<documents::Plan>(node.get("/v1/cluster/plan").await);
    reads::<documents::RingTable>(node.get("/v1/cluster/ring").await);
    reads::<documents::KeyLocation>(node.get("/v1/cluster/ring?key=a%20b").await);
    reads::<documents::Transfers>(node.get("/v1/cluster/transfers").await);
    reads::<documents::CanStop>(node.get("/v1/cluster/can-stop?node=node1").await);
    reads::<documents::Cleared>(node.post("/v1/cluster/clear", json!({})).await);
    let ping = json!(documents::PingRequest { value: 1 });
    reads::<documents::Pong>(node.post("/v1/ping", ping).await);
    let operation = json!(documents::KvRequest {
        key_base64: Some("YQ==".to_owned()),
        value_base64: Some("YQ==".to_owned()),
        keyspace: Some("default".to_owned()),
        n: Some(3),
        r: Some(2),
        w: Some(2),
        pr: Some(1),
        pw: Some(1),
        timeout_ms: Some(1_000),
        ..documents::KvRequest::default()
    });
    reads::<documents::PutResponse>(node.post("/v1/kv/put", operation.clone()).await);
    reads::<documents::GetResponse>(node.post("/v1/kv/get", operation.clone()).await);
    reads::<documents::PutResponse>(node.post("/v1/kv/delete", operation).await);
    // A no-op change needs no new epoch, which this test node could not decide.
    let nothing = json!(documents::KeyspaceRequest {
        name: "default".to_owned(),
        properties: std::collections::BTreeMap::new(),
    });
    reads::<documents::KeyspaceChanged>(node.post("/v1/keyspaces/set", nothing).await);
    reads::<documents::Keyspaces>(node.get("/v1/keyspaces").await);
    reads::<documents::Keyspace>(node.get("/v1/keyspaces/default").await);
}

fn reads<T: serde::de::DeserializeOwned>((status, document): (u16, Value)) {
    assert_eq!(status, 200, "{document}");
    if let Err(error) = serde_json::from_value::<T>(document.clone()) {
        panic!("{error}: {document}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_get_the_json_error_response() {
    let node = start_node(None, false).await;
    let key = "k".repeat(70_000);
    let padding = "v".repeat(17 << 20);
    for (path, body, status, kind, reason) in [
        ("/v1/kv/get", json!({"key": key}), 400, "usage", "bad_key"),
        (
            "/v1/kv/get",
            json!({"key": "a", "r": 4}),
            400,
            "usage",
            "bad_quorum",
        ),
        ("/v1/kv/get", json!({"kye": "a"}), 400, "usage", "bad_body"),
        (
            "/v1/kv/put",
            json!({"key": "a", "value": padding}),
            400,
            "usage",
            "bad_body",
        ),
        (
            "/v1/kv/put",
            json!({"key": "a"}),
            400,
            "usage",
            "missing_field",
        ),
        (
            "/v1/kv/get",
            json!({"key": "a", "keyspace": "x"}),
            400,
            "usage",
            "no_such_keyspace",
        ),
        ("/v1/ping", json!({"value": "x"}), 400, "usage", "bad_value"),
        (
            "/v1/cluster/join",
            json!({"peer": "x"}),
            400,
            "usage",
            "bad_peer",
        ),
        (
            "/v1/cluster/commit",
            json!({}),
            409,
            "refused",
            "nothing_planned",
        ),
        (
            "/v1/cluster/leave",
            json!({}),
            409,
            "refused",
            "only_member",
        ),
        (
            "/v1/cluster/leave",
            json!({"node": "x"}),
            409,
            "refused",
            "not_member",
        ),
        (
            "/v1/faults",
            json!({"drop": ["x"]}),
            409,
            "refused",
            "faults_disabled",
        ),
        (
            "/v1/cluster/members",
            json!({}),
            405,
            "usage",
            "wrong_method",
        ),
        ("/v1/nothing", json!({}), 404, "usage", "unknown_path"),
        ("/nothing", json!({}), 404, "usage", "unknown_path"),
    ] {
        let (got, document) = node.post(path, body).await;
        let error = &document["error"];
        assert_eq!(
            (got, &error["kind"]),
            (status, &json!(kind)),
            "{path}: {document}"
        );
        assert_eq!(error["reason"], reason, "{path}: {document}");
        assert!(error["message"].is_string() && error["replicas"].is_array());
    }
    let (status, document) = node.get("/v1/cluster/can-stop?node=x").await;
    assert_eq!(
        (status, &document["error"]["reason"]),
        (409, &json!("not_member"))
    );
    let (status, _) = node.get("/v1/cluster/can-stop?nod=x").await;
    assert_eq!(status, 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_guards_v1_routes_including_fault_injection() {
    let node = start_node(Some("secret"), true).await;
    assert_eq!(node.get("/health/live").await.0, 200);
    assert_eq!(node.get("/health/cluster").await.0, 200);
    for path in ["/v1/status", "/v1/faults", "/v1/nothing"] {
        assert_eq!(node.get(path).await.0, 401, "{path}");
    }
    let token = Some("secret");
    assert_eq!(node.request("GET", "/v1/status", None, token).await.0, 200);

    let put = || Some(json!({"key": "a", "value": "1", "timeout_ms": 200}));
    let full = Some(json!({"disk": "full"}));
    assert_eq!(node.request("POST", "/v1/faults", full, token).await.0, 200);
    let (_, faults) = node.request("GET", "/v1/faults", None, token).await;
    assert_eq!(faults["disk"], "full");
    let (status, refused) = node.request("POST", "/v1/kv/put", put(), token).await;
    assert_eq!(status, 503, "{refused}");
    assert_eq!(
        node.request("DELETE", "/v1/faults", None, token).await.0,
        200
    );
    assert_eq!(
        node.request("POST", "/v1/kv/put", put(), token).await.0,
        200
    );
}

/// Scrapes and parses `/metrics`.
async fn watched(node: &TestNode) -> super::metrics::strict::Samples {
    let (status, text) = node.get("/metrics").await;
    assert_eq!(status, 200);
    super::metrics::strict::read(text.as_str().unwrap()).unwrap_or_else(|fault| panic!("{fault}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imports_and_exports_beyond_the_limit_are_rejected_as_busy() {
    let node = start_node(None, false).await;
    let mut permits = Vec::new();
    for _ in 0..node.http.parts.memory.bulk_requests {
        permits.push(node.http.imports.admit().await.ok().unwrap());
        permits.push(node.http.exports.admit().await.ok().unwrap());
    }
    let both = async || {
        let import = node.request("POST", "/v1/import", None, None);
        let (import, export) = tokio::join!(import, node.get("/v1/export"));
        [import, export]
    };
    for (status, document) in both().await {
        assert_eq!(status, 503);
        assert!(document.to_string().contains("memory_budget_bytes"));
    }
    permits.truncate(permits.len() - 2);
    assert_eq!(both().await.map(|(status, _)| status), [200, 200]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_track_requests_with_bounded_label_sets() {
    let node = start_node(None, false).await;
    let before = watched(&node).await;
    let put = node.post("/v1/kv/put", json!({"key": "a", "value": "1"}));
    assert_eq!(put.await.0, 200);
    for key in ["a", "absent", &"k".repeat(65_537)] {
        node.post("/v1/kv/get", json!({"key": key})).await;
    }
    let refused = node.post("/v1/kv/get", json!({"key": "a", "n": 9}));
    assert_ne!(refused.await.0, 200);
    node.post("/v1/ping", json!({"value": 1})).await;
    let after = watched(&node).await;
    let moved = |series: &str| after[series] - before[series];
    for (op, result, by) in [
        ("put", "ok", 1.0),
        ("get", "ok", 1.0),
        ("get", "notfound", 1.0),
        ("other", "ok", 1.0),
    ] {
        let series = format!("rkv_requests_total{{op=\"{op}\",result=\"{result}\"}}");
        assert_eq!(moved(&series), by, "{series}");
    }
    assert!(moved("rkv_requests_total{op=\"get\",result=\"usage\"}") >= 1.0);
    assert_eq!(after["rkv_partitions{health=\"ok\"}"], 16.0);
    assert_eq!(after["rkv_members{state=\"valid\"}"], 1.0);
    assert_eq!(after["rkv_ring_ownership_ratio{node=\"node1\"}"], 1.0);
    assert_eq!(moved("rkv_copies_entries"), 1.0);
    for known in ["resident_memory_bytes", "open_fds", "cpu_seconds_total"] {
        // The standard name and the `rkv_` name must agree.
        let [theirs, ours] = ["process_", "rkv_process_"].map(|start| format!("{start}{known}"));
        assert_eq!(after[&theirs], after[&ours], "{known}");
    }
    assert!(after["rkv_memory_resident_bytes{kind=\"heap\"}"] > 0.0);
    assert!(after["rkv_memory_resident_bytes{kind=\"stacks\"}"] > 0.0);
    assert!(after.contains_key("rkv_memory_used_bytes{part=\"wal_buffers\"}"));
    assert!(moved("rkv_storage_bytes{backend=\"\"}") > 0.0);

    for number in 0..1_000 {
        let key = format!("key-{number}");
        node.engine.keys().get(
            node.engine.catalog().default_keyspace(),
            key.as_bytes(),
            &rkv_quorum::policy::GetOptions::default(),
            Box::new(drop),
        );
    }
    let later = watched(&node).await;
    let series = |samples: &super::metrics::strict::Samples| -> Vec<String> {
        samples.keys().cloned().collect()
    };
    assert_eq!(
        series(&before),
        series(&later),
        "new keys must not create new series"
    );
    assert!(later["rkv_request_duration_seconds_count{op=\"get\",result=\"ok\"}"] >= 500.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_need_the_token_and_health_checks_do_not() {
    let node = start_node(Some("secret"), false).await;
    node.state.set_ready();
    assert_eq!(node.get("/metrics").await.0, 401);
    let with_token = node.request("GET", "/metrics", None, Some("secret")).await;
    assert_eq!(with_token.0, 200);
    for path in ["live", "ready", "cluster"] {
        assert_eq!(node.get(&format!("/health/{path}")).await.0, 200, "{path}");
    }
}

/// Sends raw bytes, runs `then`, and returns everything received. Panics unless the server closes
/// the connection.
pub(crate) async fn send_raw(
    node: &TestNode,
    bytes: &[u8],
    then: impl AsyncFnOnce(&mut tokio::net::TcpStream),
) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let address = node.base.strip_prefix("http://").unwrap();
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    then(&mut stream).await;
    let mut text = Vec::new();
    let ended = tokio::time::timeout(
        std::time::Duration::from_secs(30),
        stream.read_to_end(&mut text),
    );
    // A reset also counts as closed.
    let _ = ended.await.expect("the server closes the connection");
    String::from_utf8_lossy(&text).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn slow_and_idle_clients_are_disconnected() {
    use tokio::io::AsyncWriteExt;
    let short = std::time::Duration::from_millis(300);
    let patience = Timeouts {
        headers: short,
        body: short,
        answer: short,
    };
    let node = start_node_with(None, false, patience).await;
    let nothing = async |_: &mut tokio::net::TcpStream| {};
    assert_eq!(send_raw(&node, b"", nothing).await, "");
    send_raw(
        &node,
        b"GET /health/live HTTP/1.1\r\nHost: localhost\r\nX-Endless: a",
        async |stream| {
            // Trickle bytes until the server disconnects.
            while stream.write_all(b"a").await.is_ok() {
                tokio::time::sleep(short / 20).await;
            }
        },
    )
    .await;
    let endless = vec![b'a'; 1 << 20];
    let refused = send_raw(&node, b"GET / HTTP/1.1\r\nX: ", async |stream| {
        let _ = stream.write_all(&endless).await;
    });
    assert!(!refused.await.contains("200 OK"));
    let announced = b"POST /v1/kv/get HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99\r\n\r\n{";
    let response = send_raw(&node, announced, nothing).await;
    assert!(
        response.starts_with("HTTP/1.1 400") && response.contains("slow_body"),
        "{response}"
    );
    let idle = send_raw(
        &node,
        b"GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n",
        nothing,
    );
    assert!(idle.await.starts_with("HTTP/1.1 200"));
    assert_eq!(node.get("/health/live").await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "system tier: waits for real timers"]
async fn clients_that_never_read_are_disconnected() {
    use tokio::io::AsyncWriteExt;
    let patience = Timeouts {
        answer: std::time::Duration::from_millis(300),
        ..Timeouts::default()
    };
    let node = start_node_with(None, false, patience).await;
    let address = node.base.strip_prefix("http://").unwrap();
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let task = tokio::time::timeout(std::time::Duration::from_secs(60), async {
        // Write until the buffers are full and the server disconnects.
        while stream
            .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .is_ok()
        {}
    });
    task.await.expect("the server closes the connection");
}
