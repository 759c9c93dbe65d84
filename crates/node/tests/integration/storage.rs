//! Tests nodes that run on a custom storage backend.

#[path = "../../examples/log_backend.rs"]
#[allow(dead_code)]
pub(crate) mod log_backend;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rkv_node::storage::{CustomBackend, Engine, Op, check_contract};
use rkv_node::{Bytes, Config, Node, NodeError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Max, TIMEOUT};
use log_backend::LogEngine;

fn backend() -> CustomBackend {
    CustomBackend::new("log", LogEngine::open)
}

#[test]
#[ignore = "system tier: slow"]
fn example_backend_passes_the_contract() {
    check_contract(&backend(), tempfile::tempdir().unwrap().path()).unwrap();
}

#[test]
fn example_backend_drops_a_torn_record_but_rejects_a_corrupt_one() {
    let dir = tempfile::tempdir().unwrap();
    let (path, engine) = (dir.path().join("log"), LogEngine::open(dir.path()).unwrap());
    let [first, whole] = ["a", "b"].map(|key| {
        engine.write(&[Op::Put(key.into(), "v".into())]).unwrap();
        engine.sync().unwrap();
        fs::read(&path).unwrap()
    });
    drop(engine);
    for length in first.len()..whole.len() {
        let mut torn = whole[..length].to_vec();
        torn.resize(length + length % 2 * 100, 0);
        fs::write(&path, torn).unwrap();
        let engine = LogEngine::open(dir.path()).unwrap();
        assert_eq!(engine.get(b"a").unwrap(), Some(Bytes::from("v")));
        assert_eq!(engine.get(b"b").unwrap(), None);
        assert_eq!(fs::read(&path).unwrap(), first);
    }
    for at in 0..first.len() {
        let mut corrupt = whole.clone();
        corrupt[at] ^= 1;
        fs::write(&path, &corrupt).unwrap();
        let error = LogEngine::open(dir.path()).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert_eq!(fs::read(&path).unwrap(), corrupt);
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn cluster_on_a_custom_backend_keeps_its_data_when_all_nodes_are_killed() {
    let program = || Node::default().machine::<Max>("max");
    let mut cluster = program().backend(backend()).test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put("key", "value").await.unwrap();
    let max = client.machine::<Max>("max").within(TIMEOUT);
    assert_eq!(max.write(7).await.unwrap(), 7);
    cluster.settled().await.unwrap();
    for node in 0..3 {
        cluster.kill(node).await.unwrap();
    }

    program().deploy(&mut cluster);
    let error = cluster.restart(0).await.unwrap_err().to_string();
    assert!(
        error.contains("is `fjall`") && error.contains("contains `log` data"),
        "{error}"
    );

    program().backend(backend()).deploy(&mut cluster);
    for node in 0..3 {
        cluster.restart(node).await.unwrap();
    }
    cluster.settled().await.unwrap();
    let client = cluster.client().await.unwrap();
    assert_eq!(client.get("key").await.unwrap().unwrap(), "value");
    let max = client.machine::<Max>("max").within(TIMEOUT);
    assert_eq!(max.write(3).await.unwrap(), 7);
}

#[tokio::test]
async fn backend_that_fails_to_open_leaves_the_data_directory_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let config = |name: &str| Config::new(name, dir.path()).listen_peer("127.0.0.1:0");
    let start = |backend, config| Node::default().backend(backend).start(config);
    let failing = CustomBackend::new("log", |dir: &Path| -> io::Result<LogEngine> {
        fs::write(dir.join("partial"), "")?;
        Err(io::Error::other("no licence"))
    });

    let error = start(failing.clone(), config("first")).await.unwrap_err();
    assert!(matches!(error, NodeError::Storage(_)), "{error:?}");
    assert!(error.to_string().ends_with(": no licence"), "{error}");
    let misnamed = CustomBackend::new("fjall", LogEngine::open);
    let error = start(misnamed, config("first")).await.unwrap_err();
    assert!(matches!(error, NodeError::Program(_)), "{error:?}");
    let conflicting = config("first").set("storage.backend", "memory");
    let error = start(backend(), conflicting).await.unwrap_err();
    assert!(matches!(error, NodeError::Config(_)), "{error:?}");

    // The failed starts have left no name, ring or store behind.
    let with_http = config("second").listen_http("127.0.0.1:0");
    let node = start(backend(), with_http).await.unwrap();
    let status = node.status().unwrap();
    assert_eq!(status.backend, "log");
    assert_eq!(status.members.len(), 1);
    assert!(!dir.path().join("storage/custom/partial").exists());
    for (path, text) in [
        ("/v1/status", r#""backend":"log""#),
        ("/metrics", r#"{backend="log"}"#),
    ] {
        let mut http = TcpStream::connect(node.http_address().unwrap())
            .await
            .unwrap();
        let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        http.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        http.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(text), "{response}");
    }
    node.client().put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();

    start(failing, config("second")).await.unwrap_err();
    let node = start(backend(), config("second")).await.unwrap();
    assert_eq!(node.client().get("key").await.unwrap().unwrap(), "value");
    node.shutdown().await.unwrap();
}
