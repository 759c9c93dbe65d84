//! Handles a write with an unknown outcome by reading the key before writing again.
//!
//!     cargo run -p rkv-client --example unknown_write [PEER...]

mod cluster;

use rkv_client::{Client, Error};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (mut test_cluster, builder) = cluster::builder().await?;
    let client = builder.build().await?;

    let mut read_back = 0;
    for number in 0..300 {
        if number == 100
            && let Some(cluster) = &mut test_cluster
        {
            cluster.kill(1).await?;
            println!("killed node2");
        }
        // No other client writes this value, so reading it back proves that this write was applied.
        let (key, value) = (
            format!("order:{number}"),
            format!("{number} by this process"),
        );
        read_back += u32::from(write_once(&client, &key, &value).await?);
    }
    println!("wrote 300 orders, once each; {read_back} had to be read back");
    Ok(())
}

/// Retries until the write is known to be applied. Returns whether a read was needed.
async fn write_once(client: &Client, key: &str, value: &str) -> Result<bool, Error> {
    let mut has_read = false;
    loop {
        match client.put(key.to_owned(), value.to_owned()).await {
            Ok(()) => return Ok(has_read),
            Err(error) if error.was_maybe_applied() => {
                println!("{key}: {error}");
                has_read = true;
                if client.get(key).await?.as_deref() == Some(value.as_bytes()) {
                    return Ok(true);
                }
                // The quorum read did not see the write. It may still appear later, but it has the
                // same value as the retry.
            }
            // The client has already retried all other errors that are retryable.
            Err(error) => return Err(error),
        }
    }
}
