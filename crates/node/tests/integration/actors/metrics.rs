//! The metrics of a service, for Prometheus and for the dashboard.

use std::path::Path;
use std::time::Duration;

use rkv_node::{NodeHandle, Partition};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::services::{Callback, Counter, CounterCommand, partition_keys};
use crate::support::{TIMEOUT, tolerant_config};

/// Starts a node with eight partitions, of which the first panics in every command.
async fn start(name: &str, dir: &Path) -> NodeHandle {
    let config = tolerant_config(name, dir.join(name))
        .listen_peer("127.0.0.1:0")
        .set("listen.http", "127.0.0.1:0")
        .set("storage.backend", "memory")
        .set("ring.partitions", 8);
    let node = Counter::node(|callback, partition| {
        assert_ne!((callback, partition), (Callback::Command, Partition(0)));
    });
    node.start(config).await.unwrap()
}

async fn call_each_partition(node: &NodeHandle) {
    node.wait_settled(TIMEOUT).await.unwrap();
    let client = node.client().within(TIMEOUT);
    let counters = client.vnodes::<Counter>(Counter::NAME);
    for (index, key) in partition_keys(&client).await.iter().enumerate() {
        let reply = counters.call(key, CounterCommand::Increment).await;
        assert_eq!(reply.is_ok(), index > 0, "{reply:?}");
    }
}

#[tokio::test]
async fn prometheus_metrics_count_commands_by_service_and_result() {
    let dir = tempfile::tempdir().unwrap();
    let node = start("a", dir.path()).await;
    call_each_partition(&node).await;
    let metrics = node.api_get("/metrics").await.unwrap();
    let samples = Vec::from_iter(
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix("rkv_service_")),
    );
    for expected in [
        r#"commands_total{service="tallies",result="ok"} 7"#,
        r#"commands_total{service="tallies",result="panicked"} 1"#,
        r#"command_duration_seconds_bucket{service="tallies",le="+Inf"} 8"#,
        r#"executors{service="tallies"} 8"#,
        r#"queued_commands{service="tallies"} 0"#,
    ] {
        assert!(samples.contains(&expected), "no {expected} in {samples:#?}");
    }
    assert!(samples.iter().all(|sample| sample.contains(Counter::NAME)));
    node.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "system tier: waits for a join"]
async fn services_document_covers_all_members_and_names_the_missing_ones() {
    let dir = tempfile::tempdir().unwrap();
    let a = start("a", dir.path()).await;
    let b = start("b", dir.path()).await;
    b.join(a.peer_address()).await.unwrap();
    a.commit(&a.plan().await.unwrap().unwrap()).await.unwrap();
    call_each_partition(&b).await;
    let fetch = async || -> Value {
        serde_json::from_str(&a.api_get("/v1/services").await.unwrap()).unwrap()
    };
    // A peer that takes over a second is missing from one document.
    let peer_has_reported = async {
        while fetch().await["nodes"]["b"][0]["ok"].as_u64() < Some(1) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, peer_has_reported).await.unwrap();
    b.shutdown().await.unwrap();
    let document = fetch().await;
    assert_eq!(document["missing"][0], "b");
    assert_eq!(document["nodes"]["a"][0]["name"], Counter::NAME);
    a.shutdown().await.unwrap();
}
