//! A custom retry policy. These writes are idempotent, so all of them are safe to repeat.
//!
//!     cargo run -p rkv-client --example own_retry [PEER...]

mod cluster;

use std::time::Duration;

use rkv_client::{Error, RetryPolicy};

/// Retries transient errors, including writes with an unknown outcome, and prints each failure.
struct Idempotent;

impl RetryPolicy for Idempotent {
    fn after(&self, tries: u32, error: &Error) -> Option<Duration> {
        let is_transient = error.is_retryable() || error.was_maybe_applied();
        (is_transient && tries < 20).then(|| {
            println!("attempt {tries}: {error}");
            Duration::from_millis(50)
        })
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (mut test_cluster, builder) = cluster::builder().await?;
    let client = builder.retry(Idempotent).build().await?;
    for number in 0..300 {
        if number == 100
            && let Some(cluster) = &mut test_cluster
        {
            cluster.kill(2).await?;
            println!("killed node3");
        }
        client.put(format!("seen:{number}"), "yes").await?;
    }
    println!("wrote 300 keys");
    Ok(())
}
