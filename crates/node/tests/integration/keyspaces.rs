//! Keyspaces that are registered at run time, their policies, and calls on all their keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use rkv_client::{Client, Error, KeyspaceError, Machines};
use rkv_node::{Bytes, Cx, Machine, Node, Policy, TestCluster};
use serde::{Deserialize, Serialize};

use crate::support::{Max, TIMEOUT};

/// A size and a load that only the machine's reports can reach in these tests.
const HEAVY: u32 = 1_000_000;

/// A quantity, for which the default of 0 is not the same as a missing key.
#[derive(Default, Serialize, Deserialize)]
struct Stock(u64);

#[derive(Serialize, Deserialize)]
enum Change {
    Add(u64),
    Heavy,
    Delete,
    /// Is rejected for this quantity.
    RejectAt(u64),
    /// Adds 1, and then panics for this quantity.
    PanicAt(u64),
}

impl Machine for Stock {
    type Command = Change;
    /// Whether the key existed.
    type Reply = bool;
    /// The query's load.
    type Query = u32;
    /// The quantity, or -1 for a missing key.
    type Answer = i64;

    fn check(&self, change: &Change) -> Result<(), String> {
        match change {
            Change::RejectAt(quantity) if *quantity == self.0 => Err("not this one".to_owned()),
            _ => Ok(()),
        }
    }

    fn apply(&mut self, cx: &mut Cx<'_>, change: Change) -> bool {
        match change {
            Change::Add(more) => self.0 += more,
            Change::Heavy => cx.set_load(HEAVY),
            Change::Delete => cx.delete_key(),
            Change::RejectAt(_) => {}
            Change::PanicAt(quantity) => {
                self.0 += 1;
                assert_ne!(self.0, quantity + 1, "the test's panic");
            }
        }
        cx.key_exists()
    }

    fn query(&self, _: u32) -> i64 {
        self.0 as i64
    }

    fn query_missing(&self, _: u32) -> i64 {
        -1
    }

    fn query_load(&self, load: &u32) -> u32 {
        *load
    }

    fn reported_size(&self) -> Option<u64> {
        Some(self.0)
    }
}

async fn start(nodes: usize) -> (TestCluster, Client) {
    let program = Node::default()
        .machines::<Stock>("stock", Policy::default())
        .machine::<Max>("max")
        .merging::<Max>("merged");
    let cluster = program.test_cluster(nodes).await.unwrap();
    let client = cluster.client().await.unwrap();
    (cluster, client)
}

async fn register(client: &Client, name: &str, policy: Policy) -> Machines<Stock> {
    client
        .register_keyspace(name, "stock", policy)
        .await
        .unwrap();
    client.machines(name).within(TIMEOUT)
}

/// Runs `step` until the keyspace has two shards.
async fn until_split(stock: &Machines<Stock>, step: impl AsyncFn()) {
    let deadline = Instant::now() + TIMEOUT;
    while stock.shards().await.unwrap().len() < 2 {
        assert!(Instant::now() < deadline, "{stock:?} was not split");
        step().await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn keyspaces_are_registered_changed_and_dropped_at_run_time() {
    let (_cluster, client) = start(1).await;
    let second = Duration::from_secs(1);
    let tuned = Policy::default()
        .shards(1..=4)
        .keys_per_shard(50)
        .missing_key_load(0)
        .stats_interval(60 * second)
        .check_interval(5 * second)
        .cooldown(second / 2);
    let eu = register(&client, "eu", tuned.clone()).await;
    let us = register(&client, "us", Policy::default()).await;
    let no_stale_reads = Policy::default().stale_reads(false);
    client
        .register_keyspace("high", "max", no_stale_reads.clone())
        .await
        .unwrap();
    let high = client.machine::<Max>("high").within(TIMEOUT);
    assert_eq!(high.write(7).await, Ok(7));

    // The keyspaces are independent, and a default state is not a missing key.
    assert_eq!(eu.at("figs").write(Change::Add(0)).await, Ok(false));
    assert_eq!(eu.at("figs").write(Change::Add(0)).await, Ok(true));
    assert_eq!(
        (eu.at("figs").read(1).await, us.at("figs").read(1).await),
        (Ok(0), Ok(-1))
    );
    assert_eq!(eu.at("figs").stale().read_existing(1).await, Ok(Some(0)));
    assert_eq!(us.at("figs").read_existing(1).await, Ok(None));
    eu.at("figs").write(Change::Delete).await.unwrap();
    assert_eq!(eu.at("figs").read_existing(1).await, Ok(None));
    assert!(matches!(
        high.stale().read_existing(()).await,
        Err(Error::Invalid { .. })
    ));
    for name in ["high", "merged"] {
        let keyless = client.machines::<Max>(name).within(TIMEOUT);
        let error = keyless.keys().next().await.unwrap().unwrap_err();
        assert!(matches!(error, Error::Invalid { .. }), "{error:?}");
        assert!(!keyless.write_all(9).await.unwrap_err().was_maybe_applied());
    }

    let listed = client.list_keyspaces().await.unwrap();
    let described = listed
        .iter()
        .map(|it| (&it.name[..], it.machine.as_deref(), it.policy.clone()));
    assert_eq!(
        Vec::from_iter(described),
        [
            ("default", None, None),
            ("eu", Some("stock"), Some(tuned.clone())),
            ("us", Some("stock"), Some(Policy::default())),
            ("high", Some("max"), Some(no_stale_reads)),
        ]
    );

    // Each kind of bad input has its own error, and changes nothing.
    use KeyspaceError::*;
    let (one, split) = (Policy::default(), Policy::default().shards(1..=2));
    let rejected = async |name, machine, policy: &Policy| {
        let registered = client.register_keyspace(name, machine, policy.clone());
        registered.await.unwrap_err()
    };
    for name in ["eu", "default", "strong", "max", "merged", "rkv.vnodes"] {
        assert!(
            matches!(rejected(name, "stock", &one).await, AlreadyRegistered(_)),
            "{name}"
        );
    }
    for machine in ["", "stok", "merged", "stock/eu"] {
        assert!(
            matches!(rejected("new", machine, &one).await, UnknownMachine(_)),
            "{machine}"
        );
    }
    assert!(matches!(
        rejected("a/b", "stock", &one).await,
        InvalidName(_)
    ));
    assert!(matches!(
        rejected("new", "max", &split).await,
        InvalidPolicy(_)
    ));
    for policy in [
        one.clone().shards(0..=1),
        one.clone().cooldown(Duration::ZERO),
    ] {
        assert!(matches!(
            rejected("new", "stock", &policy).await,
            InvalidPolicy(_)
        ));
        let set = client.set_keyspace_policy("eu", policy).await;
        assert!(matches!(set, Err(InvalidPolicy(_))), "{set:?}");
    }
    assert!(matches!(
        client.keyspace_policy("new").await,
        Err(NoSuchKeyspace(_))
    ));
    assert!(matches!(
        client.set_keyspace_policy("new", one).await,
        Err(NoSuchKeyspace(_))
    ));
    assert!(matches!(
        client.deregister_keyspace("new").await,
        Err(NoSuchKeyspace(_))
    ));
    assert!(matches!(
        client.deregister_keyspace("default").await,
        Err(Request(_))
    ));
    assert_eq!(client.list_keyspaces().await, Ok(listed));

    // A new policy replaces the old one as a whole.
    let policy = client.keyspace_policy("eu").await.unwrap();
    assert_eq!(
        (policy.shard_range(), policy.property("cooldown_s")),
        (1..=4, Some("1"))
    );
    client
        .set_keyspace_policy("eu", split.clone())
        .await
        .unwrap();
    assert_eq!(client.keyspace_policy("eu").await, Ok(split));

    // A name can be used again, for another machine and without the old data.
    client.deregister_keyspace("high").await.unwrap();
    assert!(matches!(high.read(()).await, Err(Error::Invalid { .. })));
    let again = register(&client, "high", Policy::default()).await;
    assert_eq!(again.at("figs").write(Change::Add(1)).await, Ok(false));
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn reported_sizes_and_loads_split_shards() {
    let (_cluster, client) = start(1).await;
    let (splits, limit) = (Policy::default().shards(1..=2), u64::from(HEAVY) / 100);
    let by_load = splits.clone().load_per_shard(limit);
    let with_keys = async |name, policy: &Policy| {
        let stock = register(&client, name, policy.clone()).await;
        for key in ["figs", "nuts"] {
            stock.at(key).write(Change::Add(1)).await.unwrap();
        }
        stock
    };
    let light = with_keys("light", &by_load.clone().bytes_per_shard(10)).await;
    let size = with_keys("size", &splits.bytes_per_shard(limit)).await;
    let commands = with_keys("commands", &by_load).await;
    let queries = with_keys("queries", &by_load).await;
    let missing = with_keys("missing", &by_load.missing_key_load(HEAVY)).await;
    size.at("figs").write(Change::Add(limit)).await.unwrap();
    tokio::join!(
        until_split(&size, async || drop(light.at("none").read(HEAVY).await)),
        until_split(&commands, async || drop(
            commands.at("figs").write(Change::Heavy).await
        )),
        until_split(&queries, async || drop(
            queries.at("figs").read(HEAVY).await
        )),
        until_split(&missing, async || drop(missing.at("none").read(1).await)),
    );
    // It stores more than 10 bytes, and reports 2.
    assert_eq!(light.shards().await.unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn key_listing_continues_across_a_split_and_a_leader_failure() {
    let (mut cluster, client) = start(3).await;
    let stock = register(&client, "eu", Policy::default()).await;
    let mut keys: Vec<Bytes> = (0..2_100).map(|at| format!("key{at}").into()).collect();
    keys.sort();
    let add = async |key| stock.at(key).write(Change::Add(1)).await;
    let writes = stream::iter(&keys).map(add).buffer_unordered(256);
    writes.try_collect::<Vec<bool>>().await.unwrap();
    cluster.settled().await.unwrap();

    // Each of the three parts of the listing starts a new page.
    let (mut listing, mut listed) = (stock.keys(), Vec::new());
    listed.push(listing.try_next().await.unwrap().unwrap());
    let two_shards = Policy::default().shards(2..=2);
    client.set_keyspace_policy("eu", two_shards).await.unwrap();
    until_split(&stock, async || ()).await;
    cluster.settled().await.unwrap();
    while listed.len() <= 1_000 {
        listed.push(listing.try_next().await.unwrap().unwrap());
    }
    let shards = stock.shards().await.unwrap();
    let upper: Vec<Bytes> = stock.keys_in(&shards[1]).try_collect().await.unwrap();
    let leader = stock.at(&upper[0]).leader().await.unwrap();
    cluster.kill(&leader).await.unwrap();
    listed.extend(listing.try_collect::<Vec<Bytes>>().await.unwrap());
    assert!(listed.ends_with(&upper) && (1_000..1_100).contains(&upper.len()));
    let (first, last) = (stock.at(&listed[0]), stock.at(&listed[2_099]));
    listed.sort();
    assert_eq!(listed, keys);

    // A command reaches the keys of one shard, or all keys.
    let outcome = stock
        .write_all_in(&shards[1], Change::Add(10))
        .await
        .unwrap();
    assert_eq!((outcome.applied, outcome.failed), (upper.len() as u64, 0));
    last.write(Change::Add(100)).await.unwrap();
    let outcome = stock.write_all(Change::PanicAt(111)).await.unwrap();
    assert_eq!((outcome.applied, outcome.failed), (2_099, 1));
    assert_eq!((first.read(1).await, last.read(1).await), (Ok(2), Ok(111)));
    let started = Instant::now();
    match stock.write_all(Change::RejectAt(2)).await {
        Err(Error::Refused(text)) if text.contains("not this one") => {}
        // A page is sent again after about a second. The rejection of that attempt does not prove
        // that the first one was rejected too.
        Err(Error::Unknown(text)) if started.elapsed() >= Duration::from_millis(900) => {
            assert!(!text.contains("the command failed after"), "{text}");
        }
        other => panic!("the first page was not rejected: {other:?}"),
    }
    let midway = stock.write_all(Change::RejectAt(111)).await.unwrap_err();
    assert!(midway.was_maybe_applied(), "{midway}");
    stock
        .write_all_in(&shards[0], Change::Delete)
        .await
        .unwrap();
    assert_eq!(stock.keys().try_collect::<Vec<Bytes>>().await, Ok(upper));

    // Without a majority, each retry has a timeout of its own.
    let other = if leader.as_str() == "node1" {
        "node2"
    } else {
        "node1"
    };
    cluster.kill(other).await.unwrap();
    let attempts = Arc::new(AtomicU32::new(0));
    let counted = attempts.clone();
    let twice = move |tries, _: &Error| {
        counted.store(tries, Ordering::Relaxed);
        (tries <= 2).then_some(Duration::from_millis(1))
    };
    let hurried = last.within(Duration::from_millis(100)).retry(twice);
    assert!(hurried.read(1).await.unwrap_err().is_retryable());
    assert_eq!(attempts.load(Ordering::Relaxed), 3);
}
