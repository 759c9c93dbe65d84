//! A Raft keyspace that splits as keys are added and merges again when they are deleted.
//!
//!     cargo run -p rkv-client --example many_keys [PEER...]

mod cluster;

use std::time::Duration;

use rkv_client::{Policy, Strong};
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (_test_cluster, builder) = cluster::builder().await?;
    let client = builder.build().await?;
    let policy = Policy::default().shards(1..=16).keys_per_shard(100);
    client.create("kv", policy).await?;
    let kv = client.strong::<u32>("kv");
    assert_eq!(kv.shards().await?.len(), 1);

    for i in 1..=200 {
        kv.put(i.to_string(), &i).await?;
    }
    let shards = until(&kv, |shards| shards > 1).await?;
    println!("200 keys are in {shards} shards");
    assert_eq!(kv.get("7").await?, Some(7));

    for i in 1..=200 {
        kv.delete(i.to_string()).await?;
    }
    until(&kv, |shards| shards == 1).await?;
    println!("merged into one shard after deleting them");
    Ok(())
}

/// Waits until the shard count satisfies `is_enough`, and returns it. A shard is not merged within
/// ten seconds of a split.
async fn until(kv: &Strong<u32>, is_enough: fn(usize) -> bool) -> anyhow::Result<usize> {
    let poll = async {
        loop {
            let shards = kv.shards().await?.len();
            if is_enough(shards) {
                return Ok(shards);
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(120), poll).await?
}
