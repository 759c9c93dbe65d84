//! Tests batches and scans.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use rkv_client::{Bytes, Error, Policy, TestCluster, WriteOptions};

use crate::support::{LONG, patient_client, reason};

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn scans_and_batches_cover_every_key_once_despite_a_node_failure() {
    const KEYS: usize = 2_500;
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let policy = Policy::default().shards(2..=2);
    client.create("sharded", policy).await.unwrap();
    let keys: Vec<Bytes> = (0..KEYS).map(|i| format!("key:{i}").into()).collect();
    let keyspaces = [client.clone(), client.keyspace("sharded")];
    for keyspace in &keyspaces {
        keyspace.put("other", "x").await.unwrap();
    }
    // A batch has no session, so a split during a slow attempt would leave its outcome unknown.
    let sharded = client.strong::<()>("sharded");
    let split = async {
        while sharded.shards().await.unwrap().len() < 2 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LONG, split).await.unwrap();
    cluster.settled().await.unwrap();
    for keyspace in &keyspaces {
        let written = keyspace.put_many(keys.iter().zip(keys.clone())).await;
        assert_eq!(written.len(), KEYS);
        assert_eq!(written.into_iter().find_map(Result::err), None);
    }
    cluster.settled().await.unwrap();
    let mut scans = Vec::new();
    for keyspace in &keyspaces {
        let mut scan = keyspace.scan("key:*");
        scans.push((scan.next().await.unwrap().unwrap(), scan));
    }

    cluster.kill(0).await.unwrap();
    for ((first, scan), keyspace) in scans.into_iter().zip(&keyspaces) {
        let mut found: Vec<Bytes> = scan.try_collect().await.unwrap();
        found.push(first);
        assert_eq!(found.len(), KEYS, "{keyspace:?}");
        assert_eq!(BTreeSet::from_iter(&found), BTreeSet::from_iter(&keys));
        let values = keyspace.get_many(&keys[..300]).await;
        assert!(
            values
                .into_iter()
                .eq(keys[..300].iter().map(|key| Ok(Some(key.clone()))))
        );
    }
}

#[tokio::test]
#[ignore = "system tier: waits for splits in real time"]
async fn batches_that_overlap_splits_lose_no_acknowledged_write() {
    const SHARDS: u16 = 4;
    let cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    client.create("growing", Policy::default()).await.unwrap();
    let (keyspace, strong) = (client.keyspace("growing"), client.strong::<()>("growing"));
    let has_split = Cell::new(false);
    let write = async {
        let mut acknowledged = BTreeSet::new();
        for round in (0..).take_while(|_| !has_split.get()) {
            let keys = Vec::from_iter((0..200).map(|i| Bytes::from(format!("{round}:{i}"))));
            let results = keyspace.put_many(keys.iter().zip(keys.clone())).await;
            assert_eq!(results.len(), keys.len());
            for (key, result) in keys.into_iter().zip(results) {
                match result {
                    Ok(()) => drop(acknowledged.insert(key)),
                    // A batch has no session, so an attempt that a split interrupts is not retried.
                    Err(Error::Unknown(_)) => {}
                    Err(error) => panic!("{key:?}: {error}"),
                }
            }
        }
        Vec::from_iter(acknowledged)
    };
    let split = async {
        let policy = Policy::default().shards(SHARDS..=SHARDS);
        let policy = policy.cooldown(Duration::from_secs(1));
        client.set_keyspace_policy("growing", policy).await.unwrap();
        while strong.shards().await.unwrap().len() < usize::from(SHARDS) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        has_split.set(true);
    };
    let both = tokio::time::timeout(LONG, async { tokio::join!(write, split) });
    let (acknowledged, ()) = both.await.unwrap();

    assert!(!acknowledged.is_empty());
    let values = keyspace.get_many(&acknowledged).await;
    for (key, value) in acknowledged.iter().zip(values) {
        assert_eq!(value, Ok(Some(key.clone())));
    }
}

#[tokio::test]
async fn batch_has_a_result_for_each_key() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    for keyspace in [client.clone(), client.keyspace("strong")] {
        let long = "k".repeat(70_000);
        let entries = [("a", "old"), (&long, "x"), ("empty", ""), ("a", "new")];
        let mut written = keyspace.put_many(entries).await;
        assert_eq!(reason(written.remove(1)), "bad_key");
        assert_eq!(written, [Ok(()), Ok(()), Ok(())]);
        let values = keyspace.get_many(["missing", "a", "empty", "a"]).await;
        let expected = [None, Some("new"), Some(""), Some("new")];
        assert_eq!(values, expected.map(|value| Ok(value.map(Bytes::from))));
        assert_eq!(keyspace.get_many([""; 0]).await, []);

        let options = WriteOptions::default().ttl(Duration::from_secs(3600));
        let written = keyspace
            .put_many_with([("t1", "1"), ("t2", "2")], &options)
            .await;
        assert_eq!(written, [Ok(()), Ok(())]);
        let redis = keyspace.redis();
        assert!(redis.command(["TTL", "t2"]).await.unwrap().as_int() > Some(0));

        redis.command(["HSET", "t3", "field", "3"]).await.unwrap();
        assert_eq!(keyspace.scan("t?").count().await, 3);
        let entries: BTreeSet<_> = keyspace.scan_entries("t?").try_collect().await.unwrap();
        let expected = [("t1".into(), "1".into()), ("t2".into(), "2".into())];
        assert_eq!(entries, expected.into());
    }

    // The values exceed the limits of both a request and a reply.
    let large = Bytes::from(vec![7; 900 << 10]);
    let keys: Vec<String> = (0..12).map(|i| format!("large{i}")).collect();
    let written = client
        .put_many(keys.iter().map(|key| (key, large.clone())))
        .await;
    assert_eq!(written, vec![Ok(()); keys.len()]);
    assert!(client.get_many(&keys).await == vec![Ok(Some(large)); keys.len()]);

    let nowhere = client.keyspace("nowhere");
    for result in nowhere.get_many(["a", "b"]).await {
        assert_eq!(reason(result), "no_such_keyspace");
    }
    let mut scan = nowhere.scan("*");
    assert_eq!(reason(scan.next().await.unwrap()), "no_such_keyspace");
    assert_eq!(scan.next().await, None);
}

/// Compiles only if the calls can be spawned on a multi-threaded runtime.
#[expect(dead_code, reason = "checked at compile time")]
fn calls_are_send(client: rkv_client::Client, keys: Vec<String>) {
    tokio::spawn(async move {
        drop(client.put_many(keys.iter().map(|key| (key, "value"))).await);
        drop(client.get_many(&keys).await);
        client.scan_entries("*").next().await;
        let numbers = client.strong::<i64>("strong");
        numbers.compare_and_swap("k", None, Some(&1)).await?;
        numbers.add("k", 1).await?;
        client.lock("k", LONG, LONG).await?.release().await?;
        let redis = client.redis();
        redis.pipeline(keys.iter().map(|key| ("GET", key))).await?;
        redis.eval("", &keys, &[1]).await?;
        redis.watch(&keys).await?.exec([["INCR", "k"]]).await?;
        redis.subscribe(&keys).await?.next().await;
        redis.keyspace_events("*").await.map(drop)
    });
}
