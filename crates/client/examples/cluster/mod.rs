//! Connects the examples to the cluster given on the command line, or to a new in-process one.

use rkv_client::{Builder, Client, TestCluster};

/// Returns a client builder and, if no seeds were given, the test cluster, which must outlive the
/// client. `RKV_SECRET` supplies the nodes' `cluster.client_secret`.
pub(crate) async fn builder() -> anyhow::Result<(Option<TestCluster>, Builder)> {
    let mut seeds: Vec<String> = std::env::args().skip(1).collect();
    let mut cluster = None;
    if seeds.is_empty() {
        println!("starting three nodes; give peer addresses (host:port) to use your own");
        let started = TestCluster::start(3).await?;
        seeds = started.seeds();
        cluster = Some(started);
    }
    let builder = Client::builder().seeds(seeds);
    Ok(match std::env::var("RKV_SECRET") {
        Ok(secret) => (cluster, builder.secret(secret)),
        Err(_) => (cluster, builder),
    })
}
