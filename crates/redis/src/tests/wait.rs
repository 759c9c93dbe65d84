//! Tests that WAIT counts only nodes that have a connection's writes to a quorum keyspace.

use std::sync::atomic::Ordering::Relaxed;

use rkv_storage::DiskFault;

use super::three_nodes::ThreeNodes;
use super::*;

async fn last_reply(client: &mut Client, lines: &str) -> String {
    client.say(lines).await.pop().unwrap()
}

#[tokio::test]
async fn node_that_missed_an_earlier_key_is_not_counted() {
    let (cluster, running) = ThreeNodes::start().await;
    for (keyspace, write) in [
        ("default", "SET k 1"),
        ("default", "HSET h a 1"),
        ("counts", "INCR n"),
        ("carts", "RKV.PUT c 1"),
    ] {
        let mut client = running.client().await;
        cluster.disks[2].set(Some(DiskFault::Error));
        client.say(&format!("RKV.USE {keyspace}\n{write}")).await;
        cluster.disks[2].set(None);
        let reply = last_reply(&mut client, "SET last 1\nWAIT 2 1000").await;
        assert_eq!(reply, "1", "{write}");
    }
}

#[tokio::test]
async fn smallest_quorum_since_the_previous_wait_decides() {
    let (_cluster, running) = ThreeNodes::start().await;
    let mut client = running.client().await;
    for (writes, expected) in [
        ("PING", "1"),
        ("RKV.PUT a 1 W 3", "2"),
        ("RKV.PUT a 1 W 3\nSET b 1", "1"),
        ("RKV.PUT a 1 W 1\nSET b 1", "0"),
        ("GET a", "0"),
        ("MSET a 1 b 2", "1"),
        ("RKV.DELETE a N 1\nSET b 1", "0"),
        ("RKV.PUT a 1 KEYSPACE w1\nSET b 1", "0"),
        ("RKV.USE w1\nHSET h f 1\nRKV.USE default\nSET b 1", "0"),
        ("RKV.PUT a 1 W 9\nSET b 1", "1"),
    ] {
        let reply = last_reply(&mut client, &format!("{writes}\nWAIT 2 10")).await;
        assert_eq!(reply, expected, "{writes}");
    }
}

#[tokio::test]
async fn write_with_an_unknown_outcome_is_on_no_replica() {
    let (cluster, running) = ThreeNodes::start().await;
    for write in ["SET k 1", "MSET k 1"] {
        let mut client = running.client().await;
        let others = &cluster.disks[1..];
        others.iter().for_each(|it| it.set(Some(DiskFault::Error)));
        cluster.is_paused.store(true, Relaxed);
        client.send(&format!("{write}\nWAIT 1 10")).await;
        cluster.request_started().await;
        cluster.is_paused.store(false, Relaxed);
        let reply = shown(&client.reply().await.unwrap());
        assert!(reply.starts_with("-UNKNOWN"), "{write}: {reply}");
        assert_eq!(client.reply().await, Some(Reply::Integer(0)), "{write}");
    }
}
