//! Tests which commands wait for the earlier writes of their connection.

use std::sync::atomic::Ordering::Relaxed;

use super::three_nodes::ThreeNodes;
use super::*;

#[tokio::test]
async fn publish_waits_for_earlier_writes() {
    let (cluster, running) = ThreeNodes::start().await;
    for (subscribe, publish, pipeline) in [
        ("SUBSCRIBE", "PUBLISH", "HSET h f new\nPUBLISH c late"),
        (
            "SUBSCRIBE",
            "PUBLISH",
            "MULTI\nSET k v\nPUBLISH c late\nEXEC",
        ),
        ("SUBSCRIBE", "PUBLISH", "DEL a b\nPING\nPUBLISH c late"),
        ("SSUBSCRIBE", "SPUBLISH", "SADD s m\nSPUBLISH c late"),
    ] {
        let (mut writer, mut other) = (running.client().await, running.client().await);
        let mut subscriber = running.client().await;
        subscriber.say(&format!("{subscribe} c")).await;
        cluster.is_paused.store(true, Relaxed);
        writer.send(pipeline).await;
        cluster.request_started().await;
        other.say(&format!("{publish} c early")).await;
        cluster.is_paused.store(false, Relaxed);
        for expected in ["'early']", "'late']"] {
            let message = shown(&subscriber.reply().await.unwrap());
            assert!(message.ends_with(expected), "{pipeline}: {message}");
        }
    }
}

#[tokio::test]
async fn publish_does_not_wait_for_earlier_reads() {
    let (cluster, running) = ThreeNodes::start().await;
    let (mut client, mut subscriber) = (running.client().await, running.client().await);
    subscriber.say("SUBSCRIBE c").await;
    cluster.is_paused.store(true, Relaxed);
    client.send("GET k\nPUBLISH c m").await;
    assert!(shown(&subscriber.reply().await.unwrap()).ends_with("'m']"));
    assert!(cluster.has_request_in_flight());
}

#[tokio::test]
async fn waiting_publish_is_not_overtaken() {
    let (_cluster, running) = ThreeNodes::start().await;
    let mut client = running.client().await;
    let replies = client.say("SET k v\nPUBLISH c m\nSUBSCRIBE c").await;
    assert_eq!(replies[..2], ["+OK", "0"]);
}

#[tokio::test]
async fn only_earlier_requests_in_its_slot_delay_a_write() {
    let (cluster, running) = ThreeNodes::start().await;
    cluster.is_paused.store(true, Relaxed);
    let mut writer = running.client().await;
    writer.send("MSET {a}1 v {a}2 v\nSET {a}3 v\nSET b v").await;
    while !cluster.first_node_stores("b") {
        tokio::task::yield_now().await;
    }
    let is_stored = ["{a}1", "{a}2", "{a}3"].map(|key| cluster.first_node_stores(key));
    assert_eq!(is_stored, [true, true, false]);
}
