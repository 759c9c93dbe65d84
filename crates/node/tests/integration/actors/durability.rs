//! Acknowledged writes survive crashes, planned changes and absent owners.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join, select_ok};
use rkv_client::{CallOptions, Client, Error};
use rkv_node::{Node, TestCluster};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::services::{Counter, CounterCommand, GrowingSet, partition_keys};
use crate::support::TIMEOUT;

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Sends an idempotent write several times at once, so that the repetitions change nothing. At the
/// first acknowledgement, cuts off and kills their executor. The write must survive.
async fn assert_repeated_write_survives(
    program: Node,
    write: impl AsyncFn(&Client, &str) -> Result<(), Error>,
    is_written: impl AsyncFn(&Client, &str) -> Result<bool, Error>,
) {
    // The first node holds its delayed messages itself, so a cut discards them.
    let executor = "node1";
    let mut cluster = program.test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let ring = client.ring().await.unwrap();
    let mut keys = partition_keys(&client).await.into_iter();
    let key = keys
        .find(|key| ring.preference_list(key)[0].as_str() == executor)
        .unwrap();
    assert_eq!(is_written(&client, &key).await, Ok(false));

    cluster.delay(Duration::from_millis(200));
    // The writes queue behind this read's barrier, and then share the next one.
    let read = is_written(&client, &key);
    let writes = async {
        let attempts = (0..4).map(|_| Box::pin(write(&client, &key)));
        select_ok(attempts).await.map(drop).unwrap();
        cluster.partition([executor]).await.unwrap();
    };
    let _ = join(read, writes).await;
    cluster.kill(executor).await.unwrap();
    cluster.heal().await.unwrap();
    let client = cluster.client().await.unwrap();
    assert_eq!(is_written(&client, &key).await, Ok(true));
}

#[tokio::test]
#[ignore = "system tier: waits for slow links"]
async fn repeated_insert_of_a_merging_machine_is_acknowledged_only_when_replicated() {
    let set = |client: &Client, key: &str| client.machines::<GrowingSet>("set").at(key);
    assert_repeated_write_survives(
        Node::default().merging::<GrowingSet>("set"),
        async |client, key| set(client, key).write(1).await,
        async |client, key| set(client, key).read(1).await,
    )
    .await;
}

#[tokio::test]
#[ignore = "system tier: waits for slow links"]
async fn repeated_creation_by_a_handler_is_acknowledged_only_when_replicated() {
    let counters = |client: &Client| client.vnodes::<Counter>(Counter::NAME);
    assert_repeated_write_survives(
        Counter::node(|_, _| ()),
        async |client, key| {
            let command = CounterCommand::CreateUnlessPresent;
            counters(client).call(key, command).await.map(drop)
        },
        async |client, key| Ok(counters(client).call(key, CounterCommand::Get).await? == 1),
    )
    .await;
}

#[tokio::test]
#[ignore = "system tier: waits for joins and the failure detector"]
async fn owner_without_a_majority_answers_only_reads_that_accept_stale_data() {
    let program = Counter::node(|_, _| ()).merging::<GrowingSet>("set");
    let mut cluster = program.test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let set = |client: &Client| client.machines::<GrowingSet>("set").at("k");
    assert_eq!(set(&client).read(1).await, Ok(false));

    cluster.partition([0]).await.unwrap();
    let client = cluster.client().await.unwrap();
    set(&client).write(1).await.unwrap();
    let counters = client.vnodes::<Counter>(Counter::NAME);
    counters.call("k", CounterCommand::Set(7)).await.unwrap();

    // Only the node that lacks both writes remains.
    cluster.kill(1).await.unwrap();
    cluster.kill(2).await.unwrap();
    let patient = cluster.client().await.unwrap();
    let client = patient.within(Duration::from_millis(500));
    let counters = client.vnodes::<Counter>(Counter::NAME);
    counters.call("k", CounterCommand::Get).await.unwrap_err();
    set(&client).read(1).await.unwrap_err();

    assert_eq!(set(&patient).stale().read(1).await, Ok(false));
    let (counters, one) = (
        patient.vnodes::<Counter>(Counter::NAME),
        CallOptions::default().w(1),
    );
    let stale = counters.call_with("k", CounterCommand::Get, &one).await;
    assert_eq!(stale.map(|(count, ..)| count), Ok(0));
}

/// Increments counters from sixteen tasks over 10 ms links during `change`, and checks their sum.
async fn assert_exact_sum(nodes: usize, change: impl AsyncFnOnce(&mut TestCluster)) {
    let mut cluster = Counter::node(|_, _| ()).test_cluster(nodes).await.unwrap();
    cluster.delay(Duration::from_millis(10));
    let client = cluster.client().await.unwrap();
    let mut keys = partition_keys(&client).await;
    keys.truncate(4);
    let is_done = Arc::new(AtomicBool::new(false));
    let (acknowledged, mut progress) = watch::channel(0);
    let mut tasks = JoinSet::new();
    for key in keys.iter().cycle().take(16) {
        let key = key.clone();
        // Separate clients learn of a change at different times, and so call different owners.
        let counters = cluster
            .client()
            .await
            .unwrap()
            .vnodes::<Counter>(Counter::NAME);
        let is_done = is_done.clone();
        let acknowledged = acknowledged.clone();
        tasks.spawn(async move {
            let mut failures = Vec::new();
            while !is_done.load(Ordering::Relaxed) {
                match counters.call(&key, CounterCommand::Increment).await {
                    Ok(_) => acknowledged.send_modify(|count| *count += 1),
                    Err(error) if error.is_retryable() => sleep(RETRY_INTERVAL).await,
                    Err(error) => failures.push(error),
                }
            }
            failures
        });
    }
    let mut await_progress = async || {
        let target = *progress.borrow() + 100;
        let reached = progress.wait_for(|count| *count >= target);
        timeout(TIMEOUT, reached).await.unwrap().unwrap();
    };
    await_progress().await;
    change(&mut cluster).await;
    await_progress().await;
    is_done.store(true, Ordering::Relaxed);
    let failures = tasks.join_all().await.concat();

    let counters = client.vnodes::<Counter>(Counter::NAME);
    let mut sum = 0;
    for key in keys {
        sum += counters.call(key, CounterCommand::Get).await.unwrap();
    }
    assert_eq!((sum, failures), (*acknowledged.borrow(), Vec::new()));
}

#[tokio::test]
#[ignore = "system tier: restarts nodes under load"]
async fn graceful_restarts_lose_no_increment() {
    assert_exact_sum(3, async |cluster| {
        for node in [0, 1, 2, 0, 1, 2] {
            cluster.stop(node).await.unwrap();
            cluster.restart(node).await.unwrap();
            cluster.settled().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "system tier: hands off under load"]
async fn leaves_and_joins_lose_no_increment() {
    assert_exact_sum(4, async |cluster| {
        for node in 0..2 {
            cluster.leave(node).await.unwrap();
            cluster.add().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "system tier: resizes under load"]
async fn resizes_lose_no_increment() {
    assert_exact_sum(4, async |cluster| {
        for partitions in [32, 8, 16] {
            cluster.resize(partitions).await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "system tier: restarts two of five nodes"]
async fn sloppy_writes_succeed_without_two_of_five_nodes_and_reach_them_later() {
    let mut cluster = Counter::node(|_, _| ()).test_cluster(5).await.unwrap();
    let client = cluster.client().await.unwrap();
    let counters = client.vnodes::<Counter>(Counter::NAME);
    let keys = partition_keys(&client).await;
    let ring = client.ring().await.unwrap();
    let (absent, survivor) = ring.preference_list(&keys[0]).split_at(2);
    for node in absent {
        cluster.kill(node).await.unwrap();
    }
    let sloppy = CallOptions::default().sloppy();
    for key in &keys {
        let write = counters.call_with(key, CounterCommand::Set(7), &sloppy);
        assert_eq!(write.await.unwrap().0, 7);
    }

    // Only the fallbacks' hints can now deliver the first key to its other owners.
    cluster.kill(&survivor[0]).await.unwrap();
    for node in absent {
        cluster.restart(node).await.unwrap();
    }
    let deadline = Instant::now() + TIMEOUT;
    for key in &keys {
        loop {
            let count = counters.call(key, CounterCommand::Get).await;
            if count == Ok(7) {
                break;
            }
            if Instant::now() > deadline {
                let owners = ring.preference_list(key);
                let state = cluster.settled().await;
                panic!("{key} on {owners:?} reads {count:?}; the cluster is {state:?}");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
