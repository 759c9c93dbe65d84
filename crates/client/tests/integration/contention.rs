//! Tests `update`, compare-and-swap, TTLs and locks.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use rkv_client::{Client, Error, Strong, TestCluster};

use crate::support::{LONG, patient_client, reason};

const CALLS: usize = 200;

/// Increments `key` concurrently through `clients`. Returns how often a closure ran.
async fn increment_concurrently(clients: &[Client], key: &str) -> usize {
    let runs = &AtomicUsize::new(0);
    let calls = (0..CALLS).map(|call| async move {
        let numbers = clients[call % clients.len()].strong::<usize>("strong");
        let increment = |n: &mut usize| {
            runs.fetch_add(1, Ordering::Relaxed);
            *n += 1;
            *n
        };
        numbers.update(key, increment).await
    });
    let mut results: Vec<usize> = join_all(calls).await.into_iter().flatten().collect();
    results.sort_unstable();
    assert_eq!(results.len(), CALLS, "some updates failed");
    assert!(results.into_iter().eq(1..=CALLS));
    let stored = clients[0].strong::<usize>("strong").get(key).await;
    assert_eq!(stored, Ok(Some(CALLS)));
    runs.load(Ordering::Relaxed)
}

#[tokio::test]
#[ignore = "system tier: waits for real timers"]
async fn all_updates_of_a_hot_key_finish_with_few_retries() {
    let cluster = TestCluster::start(3).await.unwrap();
    let clients = join_all((0..8).map(|_| patient_client(&cluster))).await;
    let runs = increment_concurrently(&clients[..1], "one client").await;
    assert!(runs <= 2 * CALLS, "{runs} runs");
    let runs = increment_concurrently(&clients, "eight clients").await;
    assert!(runs <= 10 * CALLS, "{runs} runs");
}

#[tokio::test]
async fn failed_or_stalled_update_does_not_affect_the_others() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = patient_client(&cluster).await;
    let texts = client.strong::<String>("strong");
    let append = |text: &'static str| texts.update("k", move |value| value.push_str(text));
    let numbers = client.strong::<u8>("strong");
    let (first, mistyped, last, oversized) = tokio::join!(
        biased;
        append("a"),
        numbers.update("k", |n| *n += 1),
        append("b"),
        texts.update("k", |value| *value = "x".repeat(20 << 20)),
    );
    assert_eq!((first, last), (Ok(()), Ok(())));
    assert!(matches!(mistyped, Err(Error::Value(_))), "{mistyped:?}");
    assert!(
        matches!(oversized, Err(Error::Invalid { .. })),
        "{oversized:?}"
    );

    let mut stalled = Box::pin(append("d"));
    assert!(futures::FutureExt::now_or_never(&mut stalled).is_none());
    append("c").await.unwrap();
    stalled.await.unwrap();
    assert_eq!(texts.get("k").await.unwrap().as_deref(), Some("abcd"));
}

#[tokio::test]
async fn compare_and_swap_and_ttls_apply_atomically() {
    let cluster = TestCluster::start(1).await.unwrap();
    let numbers = patient_client(&cluster).await.strong::<i64>("strong");
    for (expected, new, is_swapped, stored) in [
        (Some(0), Some(1), false, None),
        (None, Some(1), true, Some(1)),
        (None, Some(2), false, Some(1)),
        (Some(2), None, false, Some(1)),
        (Some(1), Some(2), true, Some(2)),
        (Some(2), None, true, None),
        (None, None, true, None),
    ] {
        let swapped = numbers.compare_and_swap("k", expected.as_ref(), new.as_ref());
        assert_eq!(swapped.await, Ok(is_swapped), "{expected:?} to {new:?}");
        assert_eq!(numbers.get("k").await, Ok(stored));
    }

    let hour = Duration::from_secs(3600);
    let expiring = numbers.with_ttl(hour);
    expiring.put("put", &1).await.unwrap();
    assert_eq!(expiring.insert("insert", &1).await, Ok(true));
    assert_eq!(expiring.insert("insert", &2).await, Ok(false));
    assert_eq!(
        expiring.compare_and_swap("swap", None, Some(&1)).await,
        Ok(true)
    );
    expiring.update("update", |n| *n += 1).await.unwrap();
    assert_eq!(expiring.add("add", 1).await, Ok(1));
    for key in ["put", "insert", "swap", "update", "add"] {
        assert_eq!(
            numbers.update(key, |n| std::mem::replace(n, 7)).await,
            Ok(1)
        );
        let ttl = numbers.ttl(key).await.unwrap();
        assert!(ttl > Some(hour / 2) && ttl <= Some(hour), "{key}: {ttl:?}");
    }
    numbers.put("put", &1).await.unwrap();
    assert_eq!(numbers.ttl("put").await, Ok(None));
    assert!(matches!(
        expiring.add("add", i64::MAX).await,
        Err(Error::Value(_))
    ));
    assert_eq!(
        reason(numbers.with_ttl(Duration::ZERO).put("k", &1).await),
        "bad_ttl"
    );
    numbers.with_ttl(Duration::MAX).put("k", &1).await.unwrap();

    let brief = numbers.with_ttl(Duration::from_millis(20));
    brief.update("k", |_| ()).await.unwrap();
    tokio::time::timeout(LONG, expired(&numbers, "k"))
        .await
        .unwrap();
}

async fn expired(numbers: &Strong<i64>, key: &str) {
    while numbers.get(key).await.unwrap().is_some() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn lock_token_increases_across_holders_expiry_and_leader_changes() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = patient_client(&cluster).await;
    let (hour, brief) = (Duration::from_secs(3600), Duration::from_millis(30));

    let (holders, highest) = (AtomicUsize::new(0), AtomicU64::new(0));
    let hold = async |_| {
        let lock = client.lock("job", hour, Duration::MAX).await.unwrap();
        assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0);
        assert!(highest.swap(lock.token(), Ordering::SeqCst) < lock.token());
        assert!(client.try_lock("job", hour).await.unwrap().is_none());
        holders.fetch_sub(1, Ordering::SeqCst);
        lock.release().await.unwrap();
    };
    join_all((0..8).map(hold)).await;

    let mut expired = client.lock("job", brief, LONG).await.unwrap();
    let mut held = client.lock("job", hour, LONG).await.unwrap();
    assert!(std::time::Instant::now() >= expired.valid_until());
    assert!(highest.into_inner() < expired.token() && expired.token() < held.token());
    assert_eq!(expired.renew().await, Err(Error::LockLost));
    assert_eq!(expired.release().await, Err(Error::LockLost));
    let waited = client.lock("job", hour, brief).await;
    assert_eq!(waited.unwrap_err(), Error::Timeout(brief));

    cluster.settled().await.unwrap();
    let numbers = client.strong::<i64>("strong");
    let find_leader = async {
        loop {
            if let Some(leader) = numbers.shards().await.unwrap().remove(0).leader {
                return leader;
            }
        }
    };
    let leader = tokio::time::timeout(LONG, find_leader).await.unwrap();
    cluster.kill(&leader).await.unwrap();
    held.renew().await.unwrap();
    assert!(client.try_lock("job", hour).await.unwrap().is_none());
    let token = held.token();
    drop(held);
    assert!(client.lock("job", hour, LONG).await.unwrap().token() > token);

    numbers.put("number", &1).await.unwrap();
    assert!(matches!(
        client.try_lock("number", hour).await,
        Err(Error::Value(_))
    ));
    assert_eq!(
        reason(client.try_lock("job", Duration::ZERO).await),
        "bad_lease"
    );
    let eventual = client.keyspace("default");
    assert_eq!(reason(eventual.try_lock("job", hour).await), "not_strong");
}
