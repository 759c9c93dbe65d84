//! Runs the program on three nodes in this process.

use std::path::Path;
use std::time::{Duration, Instant};

use rkv_node::prelude::*;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

const TIMEOUT: Duration = Duration::from_secs(120);

async fn start_cluster(dir: &Path) -> TestResult<Vec<NodeHandle>> {
    let mut nodes: Vec<NodeHandle> = Vec::new();
    for name in ["a", "b", "c"] {
        let config = Config::new(name, dir.join(name))
            .listen_peer("127.0.0.1:0")
            .set("ring.partitions", 8);
        let node = crate::program().start(config).await?;
        if let Some(first) = nodes.first() {
            node.join(first.peer_address()).await?;
        }
        nodes.push(node);
    }
    let plan = nodes[0].plan().await?.ok_or("no join is staged")?;
    nodes[0].commit(&plan).await?;
    for node in &nodes {
        node.wait_settled(TIMEOUT).await?;
    }
    Ok(nodes)
}

/// Repeats a read that fails, as it may during an election.
async fn retry<T, E>(read: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = read().await;
        if result.is_ok() || Instant::now() > deadline {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn balances_notes_and_timers_survive_the_loss_of_a_node() -> TestResult {
    let dir = tempfile::tempdir()?;
    let nodes = start_cluster(dir.path()).await?;

    let redis = nodes[0].client().redis();
    let balance: i64 = retry(async || redis.query(["BANK.BALANCE", "ada"]).await).await?;
    assert_eq!(balance, 0);
    let notes: Vec<String> = retry(async || redis.query(["BANK.NOTES", "ada"]).await).await?;
    assert!(notes.is_empty());
    redis.command(("BANK.TRANSFER", "bank", "ada", 50)).await?;
    redis.command(("BANK.TRANSFER", "ada", "bob", 20)).await?;
    let overdraft = redis.command(("BANK.TRANSFER", "ada", "bob", 31)).await;
    assert!(matches!(overdraft, Err(ClientError::Redis { code, .. }) if code == "FUNDS"));
    redis.command(["BANK.NOTE", "ada", "new customer"]).await?;

    nodes[0].wait_settled(TIMEOUT).await?;
    redis.command(("BANK.REMIND", "bob", 1, "call")).await?;
    nodes[0].shutdown().await?;

    let redis = nodes[1].client().redis();
    let balance: i64 = retry(async || redis.query(["BANK.BALANCE", "ada"]).await).await?;
    assert_eq!(balance, 30);
    let notes: Vec<String> = retry(async || redis.query(["BANK.NOTES", "ada"]).await).await?;
    assert_eq!(notes, ["new customer"]);
    let read_reminder = async || -> TestResult<String> {
        let mut notes: Vec<String> = redis.query(["BANK.NOTES", "bob"]).await?;
        Ok(notes.pop().ok_or("the timer has not fired")?)
    };
    assert_eq!(retry(read_reminder).await?, "call");

    for node in &nodes[1..] {
        node.shutdown().await?;
    }
    Ok(())
}
