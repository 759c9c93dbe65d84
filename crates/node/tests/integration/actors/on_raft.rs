//! Tests handlers that run on Raft. The simulator covers their invariants under faults.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rkv_node::client::{CallOptions, CoverageOptions, Error, Vnodes};
use rkv_node::prelude::*;
use rkv_node::{Client, Partition, TestCluster};
use serde::{Deserialize, Serialize};

use crate::support::{TIMEOUT, alarm, restart_all, wait_for_three_voters};

/// What the test shares with all handlers.
#[derive(Default)]
struct Probe {
    is_blocking: AtomicBool,
    is_failing: AtomicBool,
    blocked: AtomicUsize,
    spawned: AtomicUsize,
    callbacks: Mutex<Vec<(Partition, &'static str)>>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Get,
    Push(u64),
    Delete,
    /// Writes the value, and then fails.
    PushAndFail(u64),
    /// Appends the number, unless [`Probe::is_failing`] is set.
    PushOrPanic(u64),
    Send {
        service: String,
        key: String,
        numbers: Vec<u64>,
    },
    Schedule(Duration, Box<Command>),
    /// Replies with the value of another key, from a future.
    Fetch(String),
    Spawn,
    /// Blocks while [`Probe::is_blocking`] is set, and then appends the number.
    Block(u64),
    /// Replies with the first numbers of the keys that have this prefix, in pages of two.
    Scan(String),
}

struct Lists {
    partition: Partition,
    probe: Arc<Probe>,
    client: Client,
}

impl Lists {
    fn record(&self, callback: &'static str) {
        self.probe
            .callbacks
            .lock()
            .unwrap()
            .push((self.partition, callback));
    }
}

impl Handler for Lists {
    type Value = Vec<u64>;
    type Command = Command;
    type Reply = Vec<u64>;
    type Query = ();
    type Item = u64;

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Vec<u64>>,
        command: Command,
    ) -> Result<Vec<u64>, HandlerError> {
        let (key, probe) = (entries.key(), self.probe.clone());
        let mut list = entries.get(key)?.unwrap_or_default();
        let mut push = |entries: &mut Entries<'_, Vec<u64>>, number| {
            list.push(number);
            entries.put(key, &list)
        };
        match command {
            Command::Get => {}
            Command::Push(number) => push(entries, number)?,
            Command::Delete => entries.delete(key)?,
            Command::PushAndFail(number) => push(entries, number).and(Err("no".into()))?,
            Command::PushOrPanic(number) => {
                assert!(!probe.is_failing.load(Ordering::SeqCst), "broken");
                push(entries, number)?;
            }
            Command::Send {
                service,
                key,
                numbers,
            } => {
                for number in numbers {
                    entries.send::<Self>(&service, &key, &Command::PushOrPanic(number))?;
                }
            }
            Command::Schedule(delay, command) => entries.schedule::<Self>("t", delay, &command)?,
            Command::Fetch(other) => {
                let lists = self.client.vnodes::<Self>("lists");
                return entries.defer::<Self>(async move {
                    let list = lists.call(other, Command::Get).await;
                    Ok(list.map_err(|error| error.to_string())?)
                });
            }
            Command::Spawn => entries.spawn(async move {
                probe.spawned.fetch_add(1, Ordering::SeqCst);
            })?,
            Command::Block(number) => {
                assert_eq!(probe.blocked.fetch_add(1, Ordering::SeqCst), 0);
                while probe.is_blocking.load(Ordering::SeqCst) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                probe.blocked.fetch_sub(1, Ordering::SeqCst);
                push(entries, number)?;
            }
            Command::Scan(prefix) => {
                let (mut firsts, mut from) = (Vec::new(), None);
                loop {
                    let page = entries.scan(&prefix, from, 2)?;
                    firsts.extend(page.entries.iter().map(|(_, list)| list[0]));
                    match page.next {
                        Some(next) => from = Some(next),
                        None => return Ok(firsts),
                    }
                }
            }
        }
        Ok(list)
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, Vec<u64>)>,
    ) -> Result<Vec<u64>, HandlerError> {
        Ok(page.into_iter().map(|(_, list)| list[0]).collect())
    }

    fn start(&mut self) {
        self.record("start");
    }

    fn activate(&mut self, _: &Entries<'_, Vec<u64>>) -> Result<(), HandlerError> {
        self.record("activate");
        Ok(())
    }

    fn deactivate(&mut self) {
        self.record("deactivate");
    }

    fn stop(&mut self) {
        self.record("stop");
    }
}

fn factory(probe: &Arc<Probe>) -> impl Fn(Partition, Client) -> Lists + use<> {
    let probe = probe.clone();
    move |partition, client| Lists {
        partition,
        probe: probe.clone(),
        client,
    }
}

/// Returns a program with the Raft services `lists` and `wide`, and `ring` on the ring.
fn program(probe: &Arc<Probe>) -> Node {
    Node::default()
        .raft_vnodes("lists", 8, factory(probe))
        .raft_vnodes("wide", 16, factory(probe))
        .vnodes_with("ring", factory(probe))
}

async fn start(nodes: usize) -> (TestCluster, Client, Vnodes<Lists>, Arc<Probe>) {
    let probe = Arc::default();
    let cluster = program(&probe).test_cluster(nodes).await.unwrap();
    let client = cluster.client().await.unwrap();
    let lists = client.vnodes("lists");
    (cluster, client, lists, probe)
}

fn send(service: &str, key: &str, numbers: impl IntoIterator<Item = u64>) -> Command {
    Command::Send {
        service: service.to_owned(),
        key: key.to_owned(),
        numbers: numbers.into_iter().collect(),
    }
}

async fn wait_until(description: &str, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_behave_as_on_the_ring() {
    let (_cluster, client, _, probe) = start(3).await;
    for (service, spawned) in [("ring", 1), ("lists", 2)] {
        let lists = client.vnodes::<Lists>(service);
        let call = async |key: &str, command| lists.call(key, command).await;
        let with_id = CallOptions::default().request_id(7);
        for _ in 0..2 {
            let (list, ..) = lists
                .call_with("a", Command::Push(1), &with_id)
                .await
                .unwrap();
            assert_eq!(list, [1]);
        }
        let error = call("a", Command::PushAndFail(2)).await.unwrap_err();
        assert!(matches!(&error, Error::Refused { .. }), "{error:?}");
        assert_eq!(call("a", Command::Get).await.unwrap(), [1]);

        for number in 0..30 {
            let key = format!("{{tag}}{}:{number:02}", number % 3);
            call(&key, Command::Push(number)).await.unwrap();
            call(&format!("k{number}"), Command::Push(number))
                .await
                .unwrap();
        }
        call("{tag}1:04", Command::Delete).await.unwrap();
        let scanned = call("{tag}", Command::Scan("{tag}1:".into()))
            .await
            .unwrap();
        assert_eq!(scanned, [1, 7, 10, 13, 16, 19, 22, 25, 28]);
        let options = CoverageOptions::default().page_size(3);
        let (mut stream, mut covered) = (lists.coverage_with("k", (), &options), Vec::new());
        while let Some(number) = stream.next().await {
            covered.push(number.unwrap());
        }
        covered.sort_unstable();
        assert_eq!(covered, Vec::from_iter(0..30));

        call("a", Command::Spawn).await.unwrap();
        wait_until("spawn", async || {
            probe.spawned.load(Ordering::SeqCst) == spawned
        })
        .await;
    }
    let lists = client.vnodes::<Lists>("lists");
    for key in ["a", "b", "c", "d", "e"] {
        assert_eq!(
            lists.call(key, Command::Fetch("k7".into())).await.unwrap(),
            [7]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_would_weaken_the_guarantees_are_rejected() {
    let (_cluster, client, lists, _) = start(1).await;
    lists.call("a", Command::Push(1)).await.unwrap();
    let options = CallOptions::default;
    for options in [options().sloppy(), options().w(1), options().n(1)] {
        let error = lists
            .call_with("a", Command::Push(2), &options)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("runs on Raft"), "{error}");
    }
    let error = lists
        .call_each("a", Command::Get, &options())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("runs on Raft"), "{error}");
    let error = lists
        .call("__rkv__:{0}keys", Command::Get)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("reserved"), "{error}");

    let keyspace = client.strong("lists");
    let error = keyspace.put("a", &Bytes::from("junk")).await.unwrap_err();
    assert!(
        error.to_string().contains("belongs to a service"),
        "{error}"
    );
    assert_eq!(keyspace.get("a").await.unwrap().unwrap(), [0x91, 1][..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_apply_once_between_all_kinds_and_in_order_on_raft() {
    let (mut cluster, client, lists, _) = start(3).await;
    // The first call waits until the service's shards have started.
    let options = CallOptions::default().timeout(TIMEOUT);
    for name in ["lists", "wide"] {
        let service = client.vnodes::<Lists>(name);
        let first = service.call_with("b", Command::Get, &options);
        first.await.unwrap();
        wait_for_three_voters(&client, name).await;
    }

    for batch in 0..10 {
        for (service, key) in [("lists", "b"), ("wide", "b"), ("ring", "b")] {
            let numbers = batch * 30..(batch + 1) * 30;
            lists.call("a", send(service, key, numbers)).await.unwrap();
        }
    }
    let ring = client.vnodes::<Lists>("ring");
    ring.call("a", send("lists", "c", 0..100)).await.unwrap();
    cluster.kill(1).await.unwrap();
    cluster.advance_timers(Duration::ZERO).await.unwrap();

    let get = async |service, key| {
        client
            .vnodes::<Lists>(service)
            .call(key, Command::Get)
            .await
            .unwrap()
    };
    assert_eq!(get("lists", "b").await, Vec::from_iter(0..300));
    assert_eq!(get("wide", "b").await, Vec::from_iter(0..300));
    let mut from_ring = get("lists", "c").await;
    from_ring.sort_unstable();
    assert_eq!(from_ring, Vec::from_iter(0..100));
    // After a kill, the ring applies a message at least once.
    let mut to_ring = get("ring", "b").await;
    to_ring.sort_unstable();
    to_ring.dedup();
    assert_eq!(to_ring, Vec::from_iter(0..300));
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_fires_after_a_restart_of_all_nodes_without_any_call() {
    let (mut cluster, _, lists, probe) = start(3).await;
    let timer = Command::Schedule(Duration::from_secs(3_600), Box::new(Command::Spawn));
    lists.call("a", timer).await.unwrap();
    restart_all(&mut cluster, program(&probe)).await;
    cluster
        .advance_timers(Duration::from_secs(3_500))
        .await
        .unwrap();
    assert_eq!(probe.spawned.load(Ordering::SeqCst), 0);
    cluster
        .advance_timers(Duration::from_secs(100))
        .await
        .unwrap();
    wait_until("timer", async || probe.spawned.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_message_is_parked_and_overtaken_and_heals_after_a_fix() {
    let (mut cluster, _, lists, probe) = start(1).await;
    probe.is_failing.store(true, Ordering::SeqCst);
    lists.call("a", send("lists", "b", [1])).await.unwrap();
    cluster
        .advance_timers(Duration::from_secs(60))
        .await
        .unwrap();
    alarm(&cluster, 0, "has dead letters").await;

    probe.is_failing.store(false, Ordering::SeqCst);
    lists.call("a", send("lists", "b", [2])).await.unwrap();
    cluster
        .advance_timers(Duration::from_secs(3_600))
        .await
        .unwrap();
    assert_eq!(lists.call("b", Command::Get).await.unwrap(), [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_command_outlives_its_node_and_delays_no_other_partition() {
    let (mut cluster, client, lists, probe) = start(1).await;
    lists.call("a", Command::Push(1)).await.unwrap();
    probe.is_blocking.store(true, Ordering::SeqCst);
    let blocked = tokio::spawn(async move {
        client
            .vnodes::<Lists>("lists")
            .call("a", Command::Block(2))
            .await
    });
    wait_until("blocked", async || {
        probe.blocked.load(Ordering::SeqCst) == 1
    })
    .await;
    assert_eq!(lists.call("b", Command::Push(3)).await.unwrap(), [3]);

    // The restart needs the store, which the blocked thread must not keep open.
    cluster.kill(0).await.unwrap();
    cluster.restart(0).await.unwrap();
    assert!(blocked.await.unwrap().is_err());
    probe.is_blocking.store(false, Ordering::SeqCst);
    wait_until("returned", async || {
        probe.blocked.load(Ordering::SeqCst) == 0
    })
    .await;
    let lists = cluster.client().await.unwrap().vnodes::<Lists>("lists");
    assert_eq!(lists.call("a", Command::Get).await.unwrap(), [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn callbacks_follow_the_replica_and_its_leadership() {
    let probe = Arc::default();
    let program = Node::default().raft_vnodes("lists", 8, factory(&probe));
    let cluster = program.test_cluster(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let lists = client.vnodes::<Lists>("lists");
    let options = CallOptions::default();
    let (.., partition) = lists
        .call_with("a", Command::Push(1), &options)
        .await
        .unwrap();
    lists.call("a", Command::PushAndFail(2)).await.unwrap_err();
    lists.call("a", Command::Get).await.unwrap();
    client.deregister_keyspace("lists").await.unwrap();

    let callbacks = || {
        let all = probe.callbacks.lock().unwrap();
        Vec::from_iter(all.iter().filter(|it| it.0 == partition).map(|it| it.1))
    };
    wait_until("stop", async || callbacks().contains(&"stop")).await;
    let expected = [
        "start",
        "activate",
        "deactivate",
        "activate",
        "deactivate",
        "stop",
    ];
    assert_eq!(callbacks(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn service_does_not_start_empty_on_the_ring_beside_its_keyspace() {
    let (mut cluster, _, lists, probe) = start(1).await;
    lists.call("a", Command::Push(1)).await.unwrap();
    restart_all(
        &mut cluster,
        Node::default().vnodes_with("lists", factory(&probe)),
    )
    .await;
    let lists = cluster.client().await.unwrap().vnodes::<Lists>("lists");
    let options = CallOptions::default().timeout(Duration::from_millis(300));
    let error = lists
        .call_with("a", Command::Get, &options)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("runs it on the ring"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_partition_count_is_rejected_at_startup() {
    for partitions in [0, 3, 100, 2_048] {
        let program = Node::default().raft_vnodes("lists", partitions, factory(&Arc::default()));
        let error = format!("{:?}", program.test_cluster(1).await.err());
        assert!(error.contains("a power of two from 8 to 1024"), "{error}");
    }
}
