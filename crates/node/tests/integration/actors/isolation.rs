//! User code always has a runtime, and harms only its own service when it blocks or panics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use rkv_client::{CallOptions, Error};
use rkv_node::{Node, Partition};
use tokio::runtime::Handle;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use super::services::{
    Callback, Counter, CounterCommand, GrowingSet, Insertions, Register, partition_keys,
};
use crate::support::{TIMEOUT, alarm};

fn panic_in(failing: Callback) -> impl Fn(Callback, Partition) {
    move |callback, _| {
        assert!(
            callback != failing || std::thread::panicking(),
            "on request"
        )
    }
}

type Observer = Box<dyn Fn(Callback, Partition) + Send + Sync>;

async fn assert_start_has_a_runtime_after_a_resize(program: fn(Observer) -> Node) {
    let (sender, mut starts) = unbounded_channel();
    let node = program(Box::new(move |callback, partition| {
        if callback == Callback::Start {
            let _ = sender.send((partition, Handle::try_current().is_ok()));
        }
    }));
    let cluster = node.test_cluster(1).await.unwrap();
    cluster.resize(32).await.unwrap();
    let mut pending = Vec::from_iter((0..32).map(Partition));
    while !pending.is_empty() {
        let (started, has_runtime) = timeout(TIMEOUT, starts.recv()).await.unwrap().unwrap();
        assert!(has_runtime, "partition {started} has no runtime");
        pending.retain(|partition| *partition != started);
    }
}

#[tokio::test]
async fn handler_starts_in_a_runtime_after_a_resize() {
    assert_start_has_a_runtime_after_a_resize(Counter::node).await;
}

#[tokio::test]
async fn raw_vnode_starts_in_a_runtime_after_a_resize() {
    assert_start_has_a_runtime_after_a_resize(Register::node).await;
}

#[tokio::test]
async fn side_effects_of_a_merging_machine_run_after_a_resize() {
    let (sender, mut insertions) = unbounded_channel();
    let node = Node::default().merging_with::<GrowingSet>("set", Insertions(sender));
    let cluster = node.test_cluster(1).await.unwrap();
    cluster.resize(32).await.unwrap();
    let sets = cluster
        .client()
        .await
        .unwrap()
        .machines::<GrowingSet>("set");
    sets.at("key").write(7).await.unwrap();
    assert_eq!(timeout(TIMEOUT, insertions.recv()).await, Ok(Some(7)));
}

#[tokio::test]
async fn panic_in_the_start_of_a_handler_raises_an_alarm() {
    let node = Counter::node(panic_in(Callback::Start));
    alarm(&node.test_cluster(1).await.unwrap(), 0, Counter::NAME).await;
}

#[tokio::test]
async fn panic_in_the_start_of_a_raw_vnode_raises_an_alarm() {
    let node = Register::node(panic_in(Callback::Start));
    alarm(&node.test_cluster(1).await.unwrap(), 0, Register::NAME).await;
}

#[tokio::test]
async fn blocked_handlers_delay_only_their_own_partitions() {
    /// More than a test node has worker threads.
    const BLOCKED: usize = 4;
    let (entered, mut entries) = unbounded_channel();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let node = Counter::node(move |callback, partition| {
        if callback == Callback::Command && partition.index() < BLOCKED {
            let _ = entered.send(());
            let _ = released.lock().unwrap().recv();
        }
    });
    let cluster = node.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let counters = client.vnodes::<Counter>(Counter::NAME);
    let increment = |key| counters.call(key, CounterCommand::Increment);
    let keys = partition_keys(&client).await;
    let blocked_calls = futures::future::join_all(keys[..BLOCKED].iter().map(increment));
    let other_requests = async {
        for _ in 0..BLOCKED {
            let entry = timeout(TIMEOUT, entries.recv()).await;
            entry.expect("one handler blocks another");
        }
        for key in &keys {
            client.put(key, "value").await.unwrap();
        }
        for key in &keys[BLOCKED..] {
            assert_eq!(increment(key).await, Ok(1));
        }
        // This reads the report of every vnode.
        cluster.settled().await.unwrap();
        drop(release);
    };
    let (replies, ()) = tokio::join!(blocked_calls, other_requests);
    assert_eq!(replies, vec![Ok(1); BLOCKED]);
}

fn assert_blames_the_service(error: &Error) {
    let text = error.to_string();
    assert!(
        text.contains("handler") || text.contains("service"),
        "{text}"
    );
    assert!(
        text.contains("on request") && !text.contains("machine"),
        "{text}"
    );
}

#[tokio::test]
async fn panic_in_a_handler_is_not_blamed_on_a_machine() {
    let node = Counter::node(panic_in(Callback::Command));
    let cluster = node.test_cluster(1).await.unwrap();
    let counters = cluster
        .client()
        .await
        .unwrap()
        .vnodes::<Counter>(Counter::NAME);
    assert_blames_the_service(&counters.call("key", CounterCommand::Get).await.unwrap_err());
}

#[tokio::test]
async fn panic_in_a_raw_vnode_is_not_blamed_on_a_machine() {
    let node = Register::node(panic_in(Callback::Command));
    let cluster = node.test_cluster(1).await.unwrap();
    let service = cluster.client().await.unwrap().service();
    assert_blames_the_service(&service.call(Register::NAME, "key", "").await.unwrap_err());
}

#[tokio::test]
async fn panic_in_the_drop_of_a_handler_does_not_fail_the_stop() {
    let node = Counter::node(panic_in(Callback::Drop));
    let mut cluster = node.test_cluster(1).await.unwrap();
    let counters = cluster
        .client()
        .await
        .unwrap()
        .vnodes::<Counter>(Counter::NAME);
    assert_eq!(counters.call("key", CounterCommand::Increment).await, Ok(1));
    cluster.stop(0).await.unwrap();
}

#[tokio::test]
async fn panic_in_the_drop_of_a_raw_vnode_does_not_fail_the_stop() {
    let node = Register::node(panic_in(Callback::Drop));
    node.test_cluster(1).await.unwrap().stop(0).await.unwrap();
}

#[tokio::test]
#[ignore = "system tier: waits for the retries of a handoff"]
async fn hinted_handoff_waits_with_an_alarm_while_merge_panics() {
    let mut cluster = Register::node(|_, _| ()).test_cluster(4).await.unwrap();
    let client = cluster.client().await.unwrap();
    let service = client.service();
    let ring = client.ring().await.unwrap();
    let mut keys = partition_keys(&client).await.into_iter();
    let is_owned = |key: &String| ring.preference_list(key).contains(&"node1".into());
    let key = keys.find(is_owned).unwrap();
    let three = CallOptions::default().w(3);
    service
        .call_with(Register::NAME, &key, "1", &three)
        .await
        .unwrap();
    cluster.stop(0).await.unwrap();
    cluster.settled().await.unwrap();
    service
        .call_with(Register::NAME, &key, "2", &three.sloppy())
        .await
        .unwrap();

    let is_repaired = Arc::new(AtomicBool::new(false));
    let failing = Register::node({
        let is_repaired = is_repaired.clone();
        move |callback, _| {
            assert!(callback != Callback::Merge || is_repaired.load(Ordering::Relaxed))
        }
    });
    failing.deploy(&mut cluster);
    // Only the hint can now deliver the second version.
    for owner in ring.preference_list(&key) {
        cluster.kill(owner).await.unwrap();
    }
    cluster.restart(0).await.unwrap();
    alarm(&cluster, 0, Register::NAME).await;

    is_repaired.store(true, Ordering::Relaxed);
    // The node cannot catch up alone, and serves only sloppy calls until it has.
    let one = CallOptions::default().w(1).sloppy();
    let delivery = async {
        let read = || service.call_with(Register::NAME, &key, "", &one);
        while !read().await.is_ok_and(|(value, ..)| value == "2") {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, delivery).await.expect("the hint is lost");
}
