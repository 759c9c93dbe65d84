//! Membership changes while a program lacks a service whose entries its node stores.

use std::path::Path;

use rkv_node::NodeError;
use rkv_node::prelude::*;

use super::services::{Counter, CounterCommand};
use crate::support::{TIMEOUT, tolerant_config};

async fn start(program: Node, name: &str, dir: &Path) -> NodeHandle {
    let config = tolerant_config(name, dir.join(name))
        .listen_peer("127.0.0.1:0")
        .set("ring.partitions", 8);
    program.start(config).await.unwrap()
}

#[tokio::test]
#[ignore = "system tier: waits for a join"]
async fn commit_refuses_to_leave_the_only_entries_of_a_service_behind() {
    let dir = tempfile::tempdir().unwrap();
    let canary = start(Counter::node(|_, _| ()), "canary", dir.path()).await;
    let client = canary.client().within(TIMEOUT);
    let counters = client.vnodes::<Counter>(Counter::NAME);
    counters.call("k", CounterCommand::Set(7)).await.unwrap();
    canary.shutdown().await.unwrap();

    // The node keeps a position in every partition, so the join takes nothing away.
    let canary = start(Node::default(), "canary", dir.path()).await;
    let other = start(Node::default(), "other", dir.path()).await;
    other.join(canary.peer_address()).await.unwrap();
    let plan = canary.plan().await.unwrap().unwrap();
    canary.commit(&plan).await.unwrap();
    other.wait_settled(TIMEOUT).await.unwrap();

    canary.leave().await.unwrap();
    let plan = other.plan().await.unwrap().unwrap();
    let refusal = other.commit(&plan).await;
    assert!(
        matches!(&refusal, Err(NodeError::Api { reason, .. }) if reason == "service_not_deployed"),
        "{refusal:?}"
    );
    let regardless_of_disks = "/v1/cluster/commit?ignore_disk_space=true";
    other.api_post(regardless_of_disks, "{}").await.unwrap_err();
    let accepting = "/v1/cluster/commit?accept_data_loss=true";
    other.api_post(accepting, "{}").await.unwrap();
    for node in [canary, other] {
        node.shutdown().await.unwrap();
    }
}
