//! Tests the client against a real cluster whose nodes fail and restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rkv_client::{Client, Error, ReplicaStatus, TestCluster, WriteOptions};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `holds` returns true. Panics on timeout.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let waited = timeout(TIMEOUT, async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting until {what}");
}

/// Writes new keys in sequence and reads each back, until `stop` is set.
struct Worker {
    client: Client,
    number: usize,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
}

/// The writes of one worker, by outcome.
#[derive(Default)]
struct Writes {
    acknowledged: BTreeMap<String, String>,
    unknown: usize,
}

impl Worker {
    async fn run(self) -> Writes {
        let mut writes = Writes::default();
        for round in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let key = format!("key:{}:{round}", self.number);
            let value = format!("value {round}");
            match self.client.put(key.clone(), value.clone()).await {
                Ok(()) => {
                    let got = self.client.get(&key).await;
                    assert_eq!(got.unwrap().as_deref(), Some(value.as_bytes()), "{key}");
                    writes.acknowledged.insert(key, value);
                    self.done.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if error.was_maybe_applied() => writes.unknown += 1,
                Err(error) => panic!("{key}: {error:?}"),
            }
        }
        writes
    }
}

#[tokio::test]
#[ignore = "system tier: fails over in real time"]
async fn client_fails_over_without_losing_acknowledged_writes() {
    const WORKERS: usize = 8;
    let mut cluster = TestCluster::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let (stop, done) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let workers: Vec<_> = (0..WORKERS)
        .map(|number| {
            let worker = Worker {
                client: client.clone(),
                number,
                stop: stop.clone(),
                done: done.clone(),
            };
            tokio::spawn(worker.run())
        })
        .collect();
    let more = async || {
        let before = done.load(Ordering::Relaxed);
        let enough = || done.load(Ordering::Relaxed) >= before + 200;
        until("more writes succeed", enough).await;
    };
    more().await;
    for node in 0..3 {
        match node {
            2 => cluster.stop(node).await.unwrap(),
            _ => cluster.kill(node).await.unwrap(),
        }
        more().await;
        cluster.restart(node).await.unwrap();
        more().await;
        cluster.settled().await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let mut unknown = 0;
    for worker in workers {
        let writes = worker.await.unwrap();
        unknown += writes.unknown;
        for (key, value) in writes.acknowledged {
            let got = client.get(&key).await.unwrap();
            assert_eq!(got.as_deref(), Some(value.as_bytes()), "{key}");
        }
    }
    // Only writes in flight on a failing node can be unknown: at most one per worker and failure.
    assert!(unknown <= 3 * WORKERS, "{unknown} unknown writes");
}

#[tokio::test]
async fn documented_operations_return_expected_results() {
    let mut cluster = TestCluster::start(3).await.unwrap();
    // Sharing a member's name must have no effect.
    let client = Client::builder()
        .seeds(cluster.seeds())
        .name("node2")
        .build()
        .await
        .unwrap();
    let second = Duration::from_secs(1);

    assert_eq!(client.get("none").await.unwrap(), None);
    client.put("empty", "").await.unwrap();
    assert_eq!(
        client.get("empty").await.unwrap().as_deref(),
        Some(&b""[..])
    );
    client.delete("empty").await.unwrap();
    let name = String::from("ada");
    client.put_slice("name", name.as_str()).await.unwrap();
    assert_eq!(client.get("name").await.unwrap().unwrap(), name);
    assert_eq!(client.get("empty").await.unwrap(), None);
    assert_eq!(client.ping(41).await.unwrap(), 42);

    let put = client.put_quorum("k", "v", 3, 3, TIMEOUT).await.unwrap();
    let mut nodes: Vec<_> = put.result.iter().map(|r| r.node.to_string()).collect();
    nodes.sort();
    assert_eq!(nodes, ["node1", "node2", "node3"]);
    assert!(put.result.iter().all(|r| r.result == ReplicaStatus::Ok));
    let got = client.get_quorum("k", 3, 3, TIMEOUT).await.unwrap();
    assert_eq!(
        (got.value.as_deref(), got.result.len()),
        (Some(&b"v"[..]), 3)
    );
    let (value, node, partition) = client.service().get("k").await.unwrap();
    assert_eq!(value.as_deref(), Some(&b"v"[..]));
    // A get reads only r replicas, which need not include the first.
    let mut replicas = put.result.iter();
    assert!(replicas.any(|replica| replica.node == node && replica.partition == partition));

    let soon = WriteOptions::default().ttl(Duration::from_millis(1));
    client.put_with("brief", "v", &soon).await.unwrap();
    let gone = async || client.get("brief").await.unwrap().is_none();
    let ended = timeout(TIMEOUT, async { while !gone().await {} });
    ended.await.unwrap();

    let numbers = client.typed::<Vec<u32>>();
    numbers.put("numbers", &vec![1, 2, 3]).await.unwrap();
    assert_eq!(numbers.get("numbers").await.unwrap(), Some(vec![1, 2, 3]));
    assert!(matches!(numbers.get("k").await, Err(Error::Value(_))));

    let invalid = |error: Error| match error {
        Error::Invalid { reason, .. } => reason,
        other => panic!("{other:?}"),
    };
    let too_many = client.put_quorum("k", "v", 3, 4, second).await;
    assert_eq!(invalid(too_many.unwrap_err()), "bad_quorum");
    assert_eq!(
        invalid(client.put(vec![0; 65_537], "v").await.unwrap_err()),
        "bad_key"
    );
    let elsewhere = client.keyspace("elsewhere").get("k").await;
    assert_eq!(invalid(elsewhere.unwrap_err()), "no_such_keyspace");
    let huge = client.put("k", vec![0; 9 << 20]).await;
    assert_eq!(invalid(huge.unwrap_err()), "value_too_large");
    let timeless = client.get_quorum("k", 3, 2, Duration::ZERO).await;
    assert_eq!(invalid(timeless.unwrap_err()), "bad_timeout");

    cluster.kill(2).await.unwrap();
    let error = client.put_quorum("k", "w", 3, 3, second).await.unwrap_err();
    // If the node is already detected as down, only it is listed. Otherwise all three are.
    assert!(matches!(error.replicas().len(), 1 | 3), "{error:?}");
    assert!(
        error
            .replicas()
            .iter()
            .any(|r| r.node.as_str() == "node3" && r.result != ReplicaStatus::Ok)
    );
    assert!(!(error.was_maybe_applied() && error.is_retryable()));
    client.put_quorum("k", "x", 3, 2, TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn error_names_a_seed_that_is_not_a_peer_address() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let seed = listener.local_addr().unwrap().to_string();
    let refusal = async || {
        let builder = Client::builder().seeds([&seed]);
        let client = builder.timeout(Duration::from_millis(300)).build().await;
        client.unwrap_err().to_string()
    };
    let silent = refusal().await;
    let redis = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(b"-ERR Protocol error\r\n").await;
        }
    });
    for text in [silent, refusal().await] {
        let is_clear = text.contains(&seed) && text.contains("listen.peer");
        assert!(is_clear, "{text}");
    }
    redis.abort();
}

/// Also verifies that an unreachable seed does not prevent connecting through another.
#[tokio::test]
async fn connecting_requires_the_client_secret() {
    let cluster = TestCluster::start_with_secret(1, "open sesame")
        .await
        .unwrap();
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dead = free.local_addr().unwrap().to_string();
    drop(free);
    for secret in [None, Some("guess")] {
        let builder = Client::builder().seeds(cluster.seeds());
        let refused = match secret {
            Some(secret) => builder.secret(secret).build().await,
            None => builder.build().await,
        };
        let error = refused.unwrap_err();
        assert!(matches!(error, Error::TurnedAway(_)), "{error:?}");
        assert!(error.to_string().contains("client_secret"), "{error}");
        assert!(!error.is_retryable());
    }
    let client = Client::builder()
        .seeds([dead.clone()])
        .seeds(cluster.seeds())
        .secret("open sesame")
        .build()
        .await
        .unwrap();
    client.put("k", "v").await.unwrap();
    let failure = Client::builder()
        .seeds([dead.clone()])
        .timeout(Duration::from_millis(300))
        .build()
        .await
        .unwrap_err();
    assert!(
        failure.is_retryable() && failure.to_string().contains(&dead),
        "{failure}"
    );
}

#[tokio::test]
async fn ring_snapshot_names_the_vnode_that_replies() {
    let mut cluster = TestCluster::start(2).await.unwrap();
    let client = cluster.client().await.unwrap();
    let ring = client.ring().await.unwrap();
    assert_eq!((ring.partitions().len(), ring.replicas()), (16, 3));
    for partition in ring.partitions() {
        let key = ring.key_in(partition).unwrap();
        let (_, node, replied) = client.service().call("ping", &key, "1").await.unwrap();
        assert_eq!((&node, replied), (&ring.preference_list(key)[0], partition));
    }
    cluster.kill(0).await.unwrap();
    cluster.settled().await.unwrap();
    let ring = client.ring().await.unwrap();
    let liveness = ring.members().iter().map(|member| member.is_up);
    assert_eq!(Vec::from_iter(liveness), [false, true]);
}
