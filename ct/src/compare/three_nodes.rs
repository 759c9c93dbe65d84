//! Case 4: quorum operations on three nodes.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rkv_client::Client;
use tokio::task::JoinSet;

use super::benchmark;
use super::servers::{self, Tool};
use super::table::Line;
use super::{RunSize, absolute_lines};
use crate::processes::{self, Processes, binary};

/// Callers of the Rust client.
const CALLERS: usize = 64;
/// Size of the key space, as with redis-benchmark.
const KEYS: usize = 100_000;
/// Timeout of one operation.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The metrics of case 4: rates, then the CPU time per call over all processes.
pub(super) const MANY_AT_ONCE: [&str; 6] = [
    "SET through one node, pipeline 16",
    "GET through one node, pipeline 16",
    "put_quorum, 64 callers of the client",
    "get_quorum, 64 callers of the client",
    "processor time of a put_quorum",
    "processor time of a get_quorum",
];
/// Number of leading metrics that are rates.
pub(super) const RATES: usize = 4;

pub(super) fn many_at_once(extent: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(4, &[Tool::Benchmark]) {
        return Ok(skipped);
    }
    let mut round = many_at_once_rkv(binary(), extent)?;
    let rounds: Result<Vec<_>> = (0..extent.rounds).map(|_| round()).collect();
    let figures =
        std::array::from_fn(|at| (MANY_AT_ONCE[at], if at < RATES { "/s" } else { "us" }));
    Ok(absolute_lines(4, figures, &rounds?))
}

/// Starts three nodes from `binary`. Returns a closure that measures one round.
pub(super) fn many_at_once_rkv(
    binary: &Path,
    extent: RunSize,
) -> Result<impl FnMut() -> Result<[f64; 6]> + use<>> {
    let nodes = servers::three_nodes(binary)?;
    // One thread, to leave the rest of the host to the nodes.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_park(rkv_client::yield_before_park)
        .enable_all()
        .build()?;
    let client = runtime.block_on(client(&nodes))?;
    let long = servers::seconds(extent.of(4_000, 500) as f64 / 1_000.0);
    let requests = benchmark::requests(extent, 16);
    benchmark::run(nodes.nodes[0].redis, 16, requests)?;
    runtime.block_on(callers(&client, long, Operation::Put))?;
    Ok(move || {
        let rkv = benchmark::run(nodes.nodes[0].redis, 16, requests)?;
        let measured = |operation| -> Result<(f64, f64)> {
            let before = processor_seconds(&nodes)?;
            let begun = Instant::now();
            let done = runtime.block_on(callers(&client, long, operation))? as f64;
            let rate = done / begun.elapsed().as_secs_f64();
            Ok((rate, (processor_seconds(&nodes)? - before) * 1e6 / done))
        };
        let (put, put_us) = measured(Operation::Put)?;
        let (get, get_us) = measured(Operation::Get)?;
        Ok([rkv.set, rkv.get, put, get, put_us, get_us])
    })
}

/// Returns the CPU seconds used by the nodes and by this process, their client.
fn processor_seconds(nodes: &Processes) -> Result<f64> {
    let mut all = processes::processor_seconds(std::process::id())?;
    for node in &nodes.nodes {
        all += node.processor_seconds()?;
    }
    Ok(all)
}

pub(super) async fn client(nodes: &Processes) -> Result<Client> {
    let seeds = nodes.nodes.iter();
    let seeds = seeds.map(|node| format!("127.0.0.1:{}", node.peer));
    let client = Client::builder().seeds(seeds).build().await;
    client.context("the client failed to connect")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    Get,
}

/// Returns the number of operations that all callers complete in `long`, each with one in flight.
pub(super) async fn callers(client: &Client, long: Duration, operation: Operation) -> Result<u64> {
    let value: Arc<[u8]> = vec![b'v'; 100].into();
    let begun = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..CALLERS {
        let (client, value) = (client.clone(), value.clone());
        tasks.spawn(async move {
            let mut done = 0_u64;
            let mut at = caller * KEYS / CALLERS;
            while begun.elapsed() < long {
                at = (at + 7_919) % KEYS;
                let key = format!("key:{at:012}");
                match operation {
                    Operation::Put => {
                        let value = value.to_vec();
                        client.put_quorum(key, value, 3, 2, TIMEOUT).await?;
                    }
                    Operation::Get => {
                        client.get_quorum(key, 3, 2, TIMEOUT).await?;
                    }
                }
                done += 1;
            }
            Ok::<u64, rkv_client::Error>(done)
        });
    }
    let mut all = 0;
    while let Some(done) = tasks.join_next().await {
        all += done??;
    }
    Ok(all)
}
