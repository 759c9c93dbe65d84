//! Increments a strongly consistent counter from 100 concurrent tasks, then kills a node.
//!
//!     cargo run -p rkv-client --example strong_counter [PEER...]

mod cluster;

use futures::future::try_join_all;

const TASKS: i64 = 100;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (mut test_cluster, builder) = cluster::builder().await?;
    let client = builder.build().await?;
    let visits = client.strong::<i64>("strong");
    visits.put("visits", &0).await?;

    let tasks = (0..TASKS).map(|_| {
        let visits = visits.clone();
        async move { visits.add("visits", 1).await }
    });
    let sums = try_join_all(tasks).await?;
    println!("{TASKS} tasks counted to {:?}", sums.iter().max());
    assert_eq!(visits.get("visits").await?, Some(TASKS));

    if let Some(cluster) = &mut test_cluster {
        cluster.kill(0).await?;
        println!("after killing a node: {}", visits.add("visits", 1).await?);
    }

    // `update` makes arbitrary changes. It reruns the closure if another client wrote first.
    let names = client.strong::<Vec<String>>("strong");
    names
        .update("names", |names| names.push("ada".into()))
        .await?;
    println!("{:?}", names.get("names").await?);
    Ok(())
}
