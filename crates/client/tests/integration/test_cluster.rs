//! Tests the link faults and membership changes of the test cluster.

use std::time::{Duration, Instant};

use rkv_client::{Client, Error, TestCluster, WriteOptions};

async fn put_on_three_nodes(client: &Client) -> Result<(), Error> {
    let options = WriteOptions::default().w(3);
    client.put_with("food", "figs", &options).await.map(drop)
}

#[tokio::test]
async fn partition_outlasts_a_restart_until_it_is_healed() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    cluster.partition(["node1", "node9"]).await.unwrap_err();
    put_on_three_nodes(&client).await.unwrap();

    cluster.partition([0]).await.unwrap();
    cluster.restart(0).await.unwrap();
    let impatient = Client::builder().seeds(cluster.seeds());
    let impatient = impatient.timeout(Duration::from_millis(300));
    put_on_three_nodes(&impatient.build().await.unwrap())
        .await
        .unwrap_err();

    cluster.heal().await.unwrap();
    cluster.settled().await.unwrap();
    put_on_three_nodes(&client).await.unwrap();
}

#[tokio::test]
async fn delay_applies_in_both_directions() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let one_way = Duration::from_millis(100);
    cluster.delay(one_way);
    let start = Instant::now();
    put_on_three_nodes(&client).await.unwrap();
    assert!(start.elapsed() >= 2 * one_way);
}

#[tokio::test]
#[ignore = "system tier: waits for four ring changes"]
async fn keys_survive_a_leave_resizes_and_a_join() {
    let mut cluster = TestCluster::start(4).await.unwrap();
    let client = cluster.client().await.unwrap();
    let keys = || (0..50).map(|number| format!("key{number}"));
    for key in keys() {
        client.put(key, "value").await.unwrap();
    }
    cluster.leave(0).await.unwrap();
    cluster.leave(0).await.unwrap_err();
    cluster.restart(0).await.unwrap_err();
    cluster.resize(20).await.unwrap_err();
    cluster.resize(32).await.unwrap();
    cluster.resize(8).await.unwrap();
    assert_eq!(cluster.add().await.unwrap().as_str(), "node5");
    for key in keys() {
        assert_eq!(client.get(key).await.unwrap(), Some("value".into()));
    }
}
