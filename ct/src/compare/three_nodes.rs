//! Cases 3 and 4: quorum operations on three nodes against Erlang rkv, which runs on
//! riak_core_lite.
//!
//! Erlang rkv is not started. Its result is estimated: redis-server's unpipelined throughput in the
//! same round, times the fraction of it that Erlang rkv reached on a host where both were measured.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rkv_client::Client;
use tokio::task::JoinSet;

use super::benchmark::{self, Rates};
use super::servers::{self, Tool};
use super::table::{Goal, Line};
use super::{RunSize, in_turns, lines};
use crate::processes::{self, Processes, binary};
use crate::replies::server::RedisServer;

/// redis-server's throughput on the host where Erlang rkv was measured.
const REDIS: Rates = Rates {
    set: 113_000.0,
    get: 112_000.0,
};
/// Three nodes, one replica per key, no pipelining: 0.22 and 0.25 of redis-server.
const ONE_REPLICA: Rates = Rates {
    set: 25_000.0,
    get: 28_000.0,
};
/// Three nodes, put_quorum and get_quorum, n=3 w=2, 64 callers inside a node.
const QUORUM: Rates = Rates {
    set: 25_000.0,
    get: 29_000.0,
};
/// Callers of the Rust client.
const CALLERS: usize = 64;
/// Size of the key space, as with redis-benchmark.
const KEYS: usize = 100_000;
/// Timeout of one operation.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Scales Erlang rkv's result to a host on which redis-server achieves `redis`.
fn scaled(erlang: Rates, redis: Rates) -> Rates {
    Rates {
        set: redis.set * erlang.set / REDIS.set,
        get: redis.get * erlang.get / REDIS.get,
    }
}

/// The metrics of case 3.
pub(super) const PLAIN: [&str; 2] = ["SET through one node", "GET through one node"];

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
/// The goal for CPU time per call, in microseconds.
const COST_US: f64 = 7.0;

pub(super) fn plain(extent: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(3, &[Tool::Server, Tool::Benchmark]) {
        return Ok(skipped);
    }
    let rkv = plain_rkv(binary(), extent)?;
    let redis = RedisServer::start_with(&[])?;
    let requests = benchmark::requests(extent, 1);
    benchmark::run(redis.port, 1, requests)?;
    let pairs = in_turns(extent.rounds, rkv, || {
        let erlang = scaled(ONE_REPLICA, benchmark::run(redis.port, 1, requests)?);
        Ok([erlang.set, erlang.get])
    })?;
    let against = "Erlang rkv, one replica (scaled)";
    let figures = PLAIN.map(|what| (what, against, "/s", Goal::AtLeast(2.0)));
    Ok(lines(3, figures, &pairs))
}

/// Starts three nodes from `binary`. Returns a closure that measures one round.
pub(super) fn plain_rkv(
    binary: &Path,
    extent: RunSize,
) -> Result<impl FnMut() -> Result<[f64; 2]> + use<>> {
    let nodes = servers::three_nodes(binary)?;
    let requests = benchmark::requests(extent, 1);
    benchmark::run(nodes.nodes[0].redis, 1, requests)?;
    Ok(move || {
        let rkv = benchmark::run(nodes.nodes[0].redis, 1, requests)?;
        Ok([rkv.set, rkv.get])
    })
}

pub(super) fn many_at_once(extent: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(4, &[Tool::Server, Tool::Benchmark]) {
        return Ok(skipped);
    }
    let rkv = many_at_once_rkv(binary(), extent)?;
    let redis = RedisServer::start_with(&[])?;
    let requests = benchmark::requests(extent, 1);
    benchmark::run(redis.port, 1, requests)?;
    let pairs = in_turns(extent.rounds, rkv, || {
        let Rates { set, get } = scaled(QUORUM, benchmark::run(redis.port, 1, requests)?);
        Ok([set, get, set, get, COST_US, COST_US])
    })?;
    let mut figures = MANY_AT_ONCE.map(|what| {
        let against = "Erlang rkv, quorum calls (scaled)";
        (what, against, "/s", Goal::AtLeast(10.0))
    });
    for (_, against, unit, goal) in &mut figures[RATES..] {
        (*against, *unit, *goal) = ("the goal", "us", Goal::AtMost(1.0));
    }
    Ok(lines(4, figures, &pairs))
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
enum Operation {
    Put,
    Get,
}

/// Returns the number of operations that all callers complete in `long`, each with one in flight.
async fn callers(client: &Client, long: Duration, operation: Operation) -> Result<u64> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erlang_rkv_is_scaled_to_this_machine() {
        // A faster host must not make rkv look better.
        let twice = Rates {
            set: 2.0 * REDIS.set,
            get: 2.0 * REDIS.get,
        };
        let erlang = scaled(ONE_REPLICA, twice);
        assert!((erlang.set - 50_000.0).abs() < 1.0, "{erlang:?}");
        assert!((erlang.get - 56_000.0).abs() < 1.0, "{erlang:?}");
    }
}
