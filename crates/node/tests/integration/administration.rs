//! The functions of the command line, called from Rust on a node without client listeners.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use rkv_node::prelude::*;
use rkv_node::{AdminError, Change, Plan};
use tempfile::TempDir;

use crate::support::{TIMEOUT, tolerant_config};

async fn start() -> (TempDir, NodeHandle) {
    let dir = tempfile::tempdir().unwrap();
    let config = tolerant_config("a", dir.path())
        .listen_peer("127.0.0.1:0")
        .set("storage.backend", "memory")
        .set("ring.partitions", 8)
        .set("http.token", "a-token-of-sufficient-length");
    (dir, Node::default().start(config).await.unwrap())
}

#[tokio::test]
async fn create_compares_only_the_named_properties() {
    let (_dir, node) = start().await;
    let client = node.client().within(TIMEOUT);
    let retention = |seconds| Policy::default().change_retention(Duration::from_secs(seconds));
    for (name, policy, (other, value)) in [
        ("orders", Policy::default(), ("stale_reads", "false")),
        (
            "stock",
            Policy::default().keys_per_shard(9),
            ("shards", "1..4"),
        ),
        ("carts", Policy::quorum().set("w", 1), ("quorum", "strict")),
    ] {
        assert_eq!(client.create(name, policy.clone()).await, Ok(true));
        let change = retention(60).set(other, value);
        client.alter_keyspace(name, change).await.unwrap();
        assert_eq!(client.create(name, policy.clone()).await, Ok(false));
        assert_eq!(
            client.keyspace_properties(name).await.unwrap()[other],
            value
        );
        let conflict = client
            .create(name, policy.set("change_retention_s", 5))
            .await;
        assert!(
            conflict
                .unwrap_err()
                .to_string()
                .contains("change_retention_s=60")
        );
    }
    client.create("orders", Policy::quorum()).await.unwrap_err();
    client.create("stock", Policy::default()).await.unwrap_err();
    client.create("strong", Policy::quorum()).await.unwrap_err();
    client
        .alter_keyspace("strong", retention(60))
        .await
        .unwrap();
    let unknown = client
        .alter_keyspace("carts", Policy::quorum().set("colour", 1))
        .await;
    assert!(matches!(unknown, Err(KeyspaceError::InvalidPolicy(_))));
    let missing = client.alter_keyspace("nowhere", retention(1)).await;
    assert!(matches!(missing, Err(KeyspaceError::NoSuchKeyspace(_))));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn concurrent_creations_of_one_keyspace_all_succeed() {
    let (_dir, node) = start().await;
    let client = node.client().within(TIMEOUT);
    let all = (0..3).map(|_| client.create("orders", Policy::default()));
    let created = futures::future::try_join_all(all).await.unwrap();
    assert!(created.contains(&true));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn handle_administers_the_cluster_without_a_listener() {
    let (dir, node) = start().await;
    node.upgrade().await.unwrap();
    assert!(matches!(
        node.can_stop().await,
        Err(NodeError::CannotStop(_))
    ));
    assert!(node.api_get("/metrics").await.unwrap().contains("rkv_"));
    for path in ["/v1/nothing", "no path", "status", ""] {
        assert!(
            matches!(node.api_get(path).await, Err(NodeError::Api { .. })),
            "{path}"
        );
    }
    for invalid in [
        node.set_weight("a", f64::NAN).await,
        node.set_zone("a", Some("")).await,
        node.resize(9).await,
    ] {
        assert!(matches!(invalid, Err(NodeError::BadArgument(_))));
    }
    node.set_weight("a", 2.0).await.unwrap();
    node.set_zone("a", Some("east")).await.unwrap();
    let placement = node.api_post("/v1/cluster/placement", r#"{"placement": "balanced"}"#);
    placement.await.unwrap();
    let plan = node.plan().await.unwrap().unwrap();
    assert!(
        plan.warnings
            .concat()
            .contains("applies: placement balanced")
    );
    assert_eq!(plan.changes.len(), 2);
    for change in &plan.changes {
        // Released programs match these variants without a wildcard.
        match change {
            Change::Weight { .. } | Change::Zone { .. } => {}
            Change::Join { .. }
            | Change::Rejoin { .. }
            | Change::Leave { .. }
            | Change::Remove { .. }
            | Change::Replace { .. }
            | Change::ForceReplace { .. }
            | Change::Resize { .. } => panic!("{change}"),
        }
    }
    let plan: Plan = serde_json::from_value(serde_json::to_value(plan).unwrap()).unwrap();
    node.commit(&plan).await.unwrap();

    let rejected = node.mark_down("nobody").await.unwrap_err();
    assert!(rejected.source().unwrap().is::<AdminError>());
    let same_port = Config::new("b", dir.path().join("b")).listen_peer(node.peer_address());
    let in_use = Node::default().start(same_port).await.unwrap_err();
    assert!(in_use.source().unwrap().is::<io::Error>());
    node.shutdown().await.unwrap();
    let stopped = tokio::spawn(async move { node.can_stop().await });
    assert_eq!(stopped.await.unwrap(), Err(NodeError::NotRunning));
}
