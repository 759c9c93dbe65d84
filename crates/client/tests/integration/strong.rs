//! Tests Raft keyspaces on clusters whose nodes fail and restart.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use rkv_client::{Error, Policy, TestCluster, WriteOptions};

use crate::support::patient_client;

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn concurrent_increments_apply_exactly_once_across_restarts() {
    const TASKS: i64 = 32;
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let numbers = client.strong::<i64>("strong");
    for round in 1..=3 {
        let tasks = (0..TASKS).map(|task| {
            let numbers = numbers.clone();
            async move {
                match task % 2 {
                    0 => numbers.add("n", 1).await.map(drop),
                    _ => numbers.update("n", |n| *n += 1).await,
                }
            }
        });
        for done in join_all(tasks).await {
            done.unwrap();
        }
        assert_eq!(numbers.get("n").await.unwrap(), Some(round * TASKS));
        let node = round as usize % 3;
        cluster.restart(node).await.unwrap();
        cluster.settled().await.unwrap();
    }
}

#[tokio::test]
async fn strong_operations_support_any_value_type() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let names = client.strong::<String>("strong");
    assert_eq!(names.get("k").await.unwrap(), None);
    assert!(names.insert("k", &"ada".into()).await.unwrap());
    assert!(!names.insert("k", &"eva".into()).await.unwrap());
    assert_eq!(names.get("k").await.unwrap().as_deref(), Some("ada"));
    let length = names.update("k", |name| {
        name.push('!');
        name.len()
    });
    assert_eq!(length.await.unwrap(), 4);
    let number = client.strong::<i64>("strong").add("k", 1).await;
    assert!(matches!(number, Err(Error::Value(_))), "{number:?}");
    names.put("k", &String::new()).await.unwrap();
    assert_eq!(names.get("k").await.unwrap().as_deref(), Some(""));
    names.delete("k").await.unwrap();
    assert_eq!(names.get("k").await.unwrap(), None);

    let maps = client.strong::<BTreeMap<String, u32>>("strong");
    let counted = |map: &mut BTreeMap<String, u32>| *map.entry("a".into()).or_default() += 1;
    maps.update("map", counted).await.unwrap();
    maps.update("map", counted).await.unwrap();
    assert_eq!(maps.get("map").await.unwrap().unwrap()["a"], 2);

    let reason = |error: Error| match error {
        Error::Invalid { reason, .. } => reason,
        other => panic!("{other:?}"),
    };
    let eventual = client.strong::<i64>("default").get("k").await;
    assert_eq!(reason(eventual.unwrap_err()), "not_strong");
    let nowhere = client.strong::<i64>("nowhere").get("k").await;
    assert_eq!(reason(nowhere.unwrap_err()), "no_such_keyspace");
    let too_long = names.get(vec![0; 65_537]).await;
    assert_eq!(reason(too_long.unwrap_err()), "bad_key");
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn keyspace_splits_and_merges_without_failing_requests() {
    let cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let policy = || Policy::default().shards(1..=16).keys_per_shard(100);
    assert!(client.create("kv", policy()).await.unwrap());
    assert!(!client.create("kv", policy()).await.unwrap());
    let other = client.create("kv", Policy::default()).await;
    assert!(matches!(other, Err(Error::Invalid { .. })), "{other:?}");

    let kv = client.strong::<u32>("kv");
    for key in 1..=200 {
        kv.put(key.to_string(), &key).await.unwrap();
    }
    let await_shards = async |is_expected: fn(usize) -> bool| {
        let until = Instant::now() + Duration::from_secs(60);
        for key in (1..=200).cycle() {
            let shards = kv.shards().await.unwrap().len();
            if is_expected(shards) {
                return;
            }
            assert!(Instant::now() < until, "{shards} shards");
            kv.get(key.to_string()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    await_shards(|shards| shards > 1).await;
    for key in 1..=200 {
        assert_eq!(kv.get(key.to_string()).await.unwrap(), Some(key));
    }
    for key in 1..=200 {
        kv.delete(key.to_string()).await.unwrap();
    }
    await_shards(|shards| shards == 1).await;
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn plain_client_operations_work_on_strong_keyspaces() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let plain = client.keyspace("strong");
    assert_eq!(plain.get("k").await.unwrap(), None);
    plain.put("k", "7").await.unwrap();
    assert_eq!(plain.get("k").await.unwrap().as_deref(), Some(&b"7"[..]));
    let numbers = client.strong::<i64>("strong");
    assert_eq!(numbers.add("k", 1).await.unwrap(), 8);

    let options = WriteOptions::default().ttl(Duration::from_millis(50));
    plain.put_with("short", "x", &options).await.unwrap();
    while plain.get("short").await.unwrap().is_some() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let quorum = plain
        .put_quorum("k", "9", 3, 3, Duration::from_secs(1))
        .await;
    let quorum = quorum.unwrap_err().to_string();
    assert!(quorum.contains("a majority decides"), "{quorum}");
    plain.delete("short").await.unwrap();
    plain.delete("k").await.unwrap();
    assert_eq!(numbers.get("k").await, Ok(None));
    numbers.put("k", &8).await.unwrap();

    // Without a majority, only stale reads succeed.
    cluster.settled().await.unwrap();
    while numbers.stale().get("k").await != Ok(Some(8)) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.kill(0).await.unwrap();
    cluster.kill(1).await.unwrap();
    let short = numbers.within(Duration::from_millis(500));
    let failure = short.get("k").await;
    assert!(
        matches!(failure, Err(Error::NoLeader | Error::Timeout(_))),
        "{failure:?}"
    );
    let old = numbers.stale().get("k").await;
    assert!(matches!(old, Ok(None | Some(8))), "{old:?}");
}

#[tokio::test]
async fn stale_reads_can_be_disabled() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let policy = Policy::default().stale_reads(false);
    assert!(client.create("exact", policy).await.unwrap());
    let exact = client.strong::<i64>("exact");
    exact.add("k", 1).await.unwrap();
    assert_eq!(exact.get("k").await, Ok(Some(1)));
    let refused = exact.stale().get("k").await.unwrap_err().to_string();
    assert!(refused.contains("takes no stale reads"), "{refused}");
}

#[tokio::test]
async fn typed_and_strong_handles_do_not_misread_each_other() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let strong = client.strong::<i64>("strong");
    let typed = client.keyspace("strong").typed::<i64>();
    strong.put("k", &1000).await.unwrap();
    let read = typed.get("k").await;
    assert!(matches!(read, Err(Error::Value(_))), "{read:?}");
    let read = client.strong::<Option<i64>>("strong").get("k").await;
    assert!(matches!(read, Err(Error::Value(_))), "{read:?}");

    // The shortest MessagePack encoding of 49 is the byte of the digit 1.
    typed.put("k", &49).await.unwrap();
    assert_eq!(typed.get("k").await, Ok(Some(49)));
    let read = strong.get("k").await;
    assert!(matches!(read, Err(Error::Value(_))), "{read:?}");
}
