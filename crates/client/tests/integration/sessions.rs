//! Tests writes that the client retries in a session.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use rkv_client::{Client, TestCluster};

const TASKS: usize = 32;

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn killing_the_contacted_leader_loses_and_repeats_no_increment() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let builder = Client::builder().seeds(cluster.seeds());
    let builder = builder.timeout(Duration::from_secs(60));
    let client = builder.build().await.unwrap();
    let numbers = client.strong::<i64>("strong");
    numbers.put("n", &0).await.unwrap();
    cluster.settled().await.unwrap();

    let (done, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let increments = join_all((0..TASKS).map(|_| async {
        let mut replies = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            replies.push(numbers.add("n", 1).await.unwrap());
            // A plain put to a Raft keyspace has a session too.
            client.keyspace("strong").put("k", "v").await.unwrap();
            done.fetch_add(1, Ordering::Relaxed);
        }
        replies
    }));
    let progress = async || {
        let target = done.load(Ordering::Relaxed) + 4 * TASKS;
        while done.load(Ordering::Relaxed) < target {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let kill = async {
        progress().await;
        let shards = numbers.shards().await.unwrap();
        let leader = shards[0].leader.as_ref().unwrap();
        cluster.kill(leader).await.unwrap();
        progress().await;
        is_over.store(true, Ordering::Relaxed);
    };
    let (replies, ()) = tokio::join!(increments, kill);

    let mut replies = replies.concat();
    replies.sort_unstable();
    let sum = replies.len() as i64;
    assert_eq!(replies, Vec::from_iter(1..=sum));
    assert_eq!(numbers.get("n").await.unwrap(), Some(sum));
}
