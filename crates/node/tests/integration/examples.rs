//! Tests the examples `bank`, `pipeline` and `sessions` through their Redis commands.

#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../examples/bank.rs"]
mod bank;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../examples/pipeline.rs"]
mod pipeline;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../examples/sessions.rs"]
mod sessions;

use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};

use rkv_node::{Node, NodeHandle};

use crate::support::{TIMEOUT, tolerant_config, wait_for_three_voters};

const LOG: &str = r#"::1 - - [02/Jan/2026:10:00:00 +0000] "GET /docs HTTP/1.1" 200 512
::1 - - [02/Jan/2026:10:00:01 +0000] "GET /docs?page=2 HTTP/1.1" 503 -
::1 - - [02/Jan/2026:10:00:02 +0000] "-" 408 -
::1 - ada [02/Jan/2026:10:00:03 +0000] "POST /login HTTP/1.1" 302 7"#;

async fn start(program: Node, directory: &Path) -> NodeHandle {
    let config = tolerant_config("a", directory)
        .listen_peer("127.0.0.1:0")
        .set("ring.partitions", 8);
    program.start(config).await.unwrap()
}

async fn wait_for<T: PartialEq + Debug>(expected: T, read: impl AsyncFn() -> T) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let actual = read().await;
        if actual == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{actual:?}, not {expected:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_aggregates_the_well_formed_lines_of_all_sources() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(pipeline::program(), directory.path()).await;
    let redis = node.client().redis();
    for source in ["web1", "web2", "web3"] {
        assert_eq!(redis.query(["LOG.ADD", source, LOG]).await, Ok(3_i64));
    }
    for (path, totals) in [("/docs", vec![6_i64, 3, 1536]), ("/login", vec![3, 0, 21])] {
        wait_for(totals, async || {
            redis.query(["LOG.TRAFFIC", path]).await.unwrap()
        })
        .await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn session_expires_by_its_latest_timer() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(sessions::program(), directory.path()).await;
    let redis = node.client().redis();
    let user = async |command: &str, token: &str| -> Option<String> {
        redis.query([command, token]).await.unwrap()
    };
    for (token, timeout_ms) in [("long", 200), ("long", 3_600_000), ("short", 600)] {
        let open = ("SESSION.OPEN", token, "ada", timeout_ms);
        redis.command(open).await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    let touched_at = Instant::now();
    // On a busy host, the session may have expired already.
    let is_extended = user("SESSION.TOUCH", "short").await.is_some();
    wait_for(None, async || user("SESSION.USER", "short").await).await;
    assert!(!is_extended || touched_at.elapsed() > Duration::from_millis(500));

    assert_eq!(user("SESSION.CLOSE", "long").await.as_deref(), Some("ada"));
    assert_eq!(user("SESSION.TOUCH", "long").await, None);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_arrives_at_its_deadline_although_a_node_is_killed() {
    const DAY: Duration = Duration::from_secs(86_400);
    let mut cluster = bank::program().test_cluster(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let (redis, accounts) = (client.redis(), client.vnodes::<bank::Bank>("bank"));
    let balance = async |name| {
        accounts
            .call(name, bank::Command::Get)
            .await
            .unwrap()
            .balance
    };
    // The first call waits until the service's shards have started.
    let options = rkv_node::client::CallOptions::default().timeout(TIMEOUT);
    let first = accounts.call_with("ann", bank::Command::Get, &options);
    assert_eq!(first.await.unwrap().0.balance, 0);
    wait_for_three_voters(&client, "bank").await;
    assert_eq!(redis.query(("BANK.DEPOSIT", "ann", 100)).await, Ok(100_i64));
    let transfer = |amount: i64| ("BANK.TRANSFER", "ann", "bob", amount, 86_400_000);
    assert_eq!(redis.query(transfer(30)).await, Ok(70_i64));
    let error = redis.query::<i64>(transfer(71)).await.unwrap_err();
    assert!(error.to_string().contains("insufficient funds"), "{error}");

    cluster.advance_timers(DAY / 2).await.unwrap();
    assert_eq!(balance("bob").await, 0);
    cluster.kill(0).await.unwrap();
    cluster.advance_timers(DAY / 2).await.unwrap();
    assert_eq!((balance("ann").await, balance("bob").await), (70, 30));
}
