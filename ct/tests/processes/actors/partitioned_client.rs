//! A Rust client that reaches all nodes, while a network partition separates them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::{FutureExt, LocalBoxFuture, join_all};
use futures::{StreamExt, TryStreamExt};
use rkv_client::redis::Event;
use rkv_client::{Client, Error, Policy};
use rkv_ct::processes::{DEFAULT_TIMEOUT, run_alone};
use serde_json::json;

use super::cluster::{ALL_KINDS_PROGRAM, ActorCluster};
use super::counters::{Counter, MergingCounter};

/// The longest wait for a success. On an idle host, gossip detects the cut within 1.8 s, and an
/// election takes up to 2 s. A node ends the calls that wait for a lost leader only after 10 s.
const MAX_PAUSE: Duration = Duration::from_secs(9);
/// The default. A write without a session holds its key until then if its node is cut off.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often each call must succeed after the cut.
const SUCCESSES: usize = 6;
const CALL_INTERVAL: Duration = Duration::from_millis(400);

/// One kind of call, on the partition of a hash tag.
type Call = for<'a> fn(&'a Client, &'a str) -> LocalBoxFuture<'a, Result<(), Error>>;

macro_rules! call {
    (|$client:ident, $key:ident| $body:expr) => {
        |$client, $key| async move { $body.map(drop) }.boxed_local()
    };
}

#[rustfmt::skip]
const CALLS: [(&str, Call); 15] = [
    ("put", call!(|client, key| client.put(key, "v").await)),
    ("get", call!(|client, key| client.get(key).await)),
    ("put_many", call!(|client, key| put_many(client, key).await)),
    ("scan", call!(|client, key| client.scan(key).try_collect::<Vec<_>>().await)),
    ("Strong::add", call!(|client, key| client.strong::<i64>("strong").add(key, 1).await)),
    ("Strong::get", call!(|client, key| client.strong::<i64>("strong").get(key).await)),
    ("lock", call!(|client, key| lock(client, key).await)),
    ("machine", call!(|client, _key| client.machine::<MergingCounter>("machine").write(1).await)),
    ("merging", call!(|client, key| client.machines::<MergingCounter>("merging").at(key).write(1).await)),
    ("ring service", call!(|client, key| client.vnodes::<Counter>("counter").call(key, 1).await)),
    ("Raft service", call!(|client, key| client.vnodes::<Counter>("raft-counter").call(key, 1).await)),
    ("coverage", call!(|client, key| cover(client, key).await)),
    ("quorum SET", call!(|client, key| client.redis().command(("SET", key, 1)).await)),
    ("Raft SET", call!(|client, key| client.keyspace("watched").redis().command(("SET", key, 1)).await)),
    ("PUBLISH", call!(|client, key| client.redis().publish("news", key).await)),
];

async fn put_many(client: &Client, key: &str) -> Result<(), Error> {
    let entries = (0..8).map(|number| (format!("{number}-{}", &key[1..]), "v"));
    client.put_many(entries).await.into_iter().collect()
}

async fn lock(client: &Client, key: &str) -> Result<(), Error> {
    let lease = CALL_INTERVAL;
    let name = format!("lock{key}");
    client.lock(name, lease, CALL_TIMEOUT).await.map(drop)
}

async fn cover(client: &Client, key: &str) -> Result<(), Error> {
    for service in ["counter", "raft-counter"] {
        // A counter has no queries, so any reply of its handler shows that the page was read.
        let mut items = client.vnodes::<Counter>(service).coverage(key, ());
        if let Some(Err(error)) = items.next().await
            && !matches!(error, Error::Refused(_))
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Repeats `step` until it has [`SUCCESSES`], or has had none for [`MAX_PAUSE`]. Returns the longest
/// time without one.
async fn longest_pause(mut step: impl AsyncFnMut() -> bool) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..SUCCESSES {
        let began = Instant::now();
        let success = async { while !step().await {} };
        if tokio::time::timeout(MAX_PAUSE, success).await.is_err() {
            return MAX_PAUSE;
        }
        longest = longest.max(began.elapsed());
    }
    longest
}

/// Makes each kind of call on all `keys`, and returns the longest pause of each kind.
async fn pauses_of_calls(client: &Client, keys: &[String]) -> Vec<(&'static str, Duration)> {
    let began = Instant::now();
    let kinds = CALLS.map(async |(name, call)| {
        let keys = match name {
            "scan" | "coverage" | "machine" | "PUBLISH" => &keys[..1],
            _ => keys,
        };
        let pauses = keys.iter().map(|key| {
            longest_pause(async move || {
                tokio::time::sleep(CALL_INTERVAL).await;
                let result = call(client, key).await;
                if let Err(error) = &result {
                    println!("{name} has failed after {:.1?}: {error}", began.elapsed());
                }
                result.is_ok()
            })
        });
        let longest = join_all(pauses).await.into_iter().max();
        (name, longest.unwrap_or_default())
    });
    join_all(kinds).await
}

/// Cuts the nodes `side` off from the others, and checks the pause of each kind of call.
async fn check_partition(cluster: &ActorCluster, side: &[usize]) -> Result<()> {
    let nodes = &cluster.processes.nodes;
    let builder = || Client::builder().seeds([nodes[side[0]].peer_address()]);
    let client = builder().timeout(DEFAULT_TIMEOUT).build().await?;
    let ring = client.ring().await?;
    let keys = ring.partitions().filter_map(|it| ring.key_in(it));
    let keys = Vec::from_iter(keys.step_by(3));
    let retention = Policy::default().change_retention(Duration::from_secs(600));
    client.create("watched", retention).await?;
    for (_, call) in CALLS {
        call(&client, &keys[0]).await?;
    }
    cluster.processes.settle()?;

    // Several, so that some are on each side.
    let (mut watches, mut subscriptions) = (Vec::new(), Vec::new());
    for _ in nodes {
        watches.push(client.keyspace("watched").changes().start().await?);
        subscriptions.push(client.redis().subscribe(["news"]).await?);
    }
    let (cut_off, others): (Vec<_>, Vec<_>) = (0..nodes.len()).partition(|it| side.contains(it));
    for (one, other) in [(&cut_off, &others), (&others, &cut_off)] {
        let names = Vec::from_iter(other.iter().map(|index| &nodes[*index].name));
        for index in one {
            nodes[*index].set_faults(&json!({ "drop": names }))?;
        }
    }

    let client = client.within(CALL_TIMEOUT);
    let watches = watches.iter_mut().map(async |watch| {
        let pause = longest_pause(async || matches!(watch.next().await, Some(Ok(_)))).await;
        ("watch", pause)
    });
    let subscriptions = subscriptions.iter_mut().map(async |news| {
        let receive = async || matches!(news.next().await, Some(Ok(Event::Message(_))));
        ("subscription", longest_pause(receive).await)
    });
    // The streams may still wait for items when the measured calls have ended.
    let senders = async {
        loop {
            for (name, call) in &CALLS[CALLS.len() - 2..] {
                if let Err(error) = call(&client, &keys[0]).await {
                    println!("{name} has failed: {error}");
                }
            }
            tokio::time::sleep(CALL_INTERVAL).await;
        }
    };
    let measured = async {
        let calls = pauses_of_calls(&client, &keys);
        tokio::join!(calls, join_all(watches), join_all(subscriptions))
    };
    let (calls, watches, subscriptions) = tokio::select! {
        measured = measured => measured,
        never = senders => never,
    };
    let pauses = [calls, watches, subscriptions].concat();
    println!("with {side:?} cut off: {pauses:.1?}");
    let long = Vec::from_iter(pauses.iter().filter(|(_, pause)| *pause >= MAX_PAUSE));
    ensure!(long.is_empty(), "with {side:?} cut off: {long:.1?}");

    // A client that knows only a node on the smaller side is served from its first call.
    let client = builder().timeout(CALL_TIMEOUT).build().await?;
    for (name, call) in CALLS {
        let result = call(&client, &keys[0]).await;
        ensure!(result.is_ok(), "{name} of a new client: {result:?}");
    }
    nodes.iter().try_for_each(|it| it.set_faults(&json!({})))?;
    cluster.processes.settle()
}

fn check_partitions(nodes: usize, sides: &[&[usize]]) -> Result<()> {
    let cluster = ActorCluster::start_with(ALL_KINDS_PROGRAM, nodes, &[])?;
    for side in sides {
        cluster.runtime.block_on(check_partition(&cluster, side))?;
    }
    Ok(())
}

#[test]
fn every_kind_of_call_is_served_whichever_of_three_nodes_is_cut_off() -> Result<()> {
    run_alone();
    check_partitions(3, &[&[0], &[1], &[2]])
}

#[test]
fn every_kind_of_call_is_served_when_one_or_two_of_five_nodes_are_cut_off() -> Result<()> {
    run_alone();
    check_partitions(5, &[&[0], &[0, 1]])
}
