//! Compares the hit rates of rkv and Redis as caches under a Zipf workload.
//!
//! The two count different bytes, so they hold different numbers of keys under one `maxmemory`.
//! Redis therefore runs twice: with the same limit, and with one that holds as many keys as rkv.

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_ct::processes::Processes;
use rkv_ct::redis::{Redis, Reply};
use rkv_ct::replies::server::RedisServer;

/// Number of requests per round trip.
const PIPELINE: usize = 50;
/// Number of round trips between two readings of the usage.
const ROUNDS_PER_READING: usize = 10;
/// The goals: the most by which the hit rate may trail Redis's, and the usage exceed the limit.
const MAX_HIT_RATE_GAP: f64 = 3.0;
const MAX_PEAK_PERCENT: f64 = 110.0;

#[derive(Args)]
pub(crate) struct Options {
    /// Limit in bytes. The values of all keys take four times as much
    #[arg(long, default_value_t = 8 << 20)]
    maxmemory: u64,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    value_bytes: u64,
    /// Exponent of the Zipf distribution
    #[arg(long, default_value_t = 0.99)]
    exponent: f64,
    /// Number of reads. The first half warms the cache and is not counted
    #[arg(long, default_value_t = 400_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    requests: u64,
    /// Eviction policies
    #[arg(default_values = ["allkeys-lru", "allkeys-lfu"])]
    policies: Vec<String>,
}

struct Measurement {
    maxmemory: u64,
    hit_percent: f64,
    /// The highest `used_memory`, in percent of the limit.
    peak_percent: f64,
    keys: u64,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    RedisServer::require()?;
    let keys = (4 * options.maxmemory / options.value_bytes).max(1);
    let trace = zipf(keys, options.exponent, options.requests);
    println!(
        "{keys} keys, {} reads; each miss is followed by a SET",
        trace.len()
    );
    println!("policy           server               maxmemory     keys  hit rate  peak usage");
    let mut is_good = true;
    for policy in &options.policies {
        let show = |server: &str, it: &Measurement| {
            println!(
                "{policy:<16} {server:<18} {:>11} {:>8} {:>7.1} % {:>9.1} %",
                it.maxmemory, it.keys, it.hit_percent, it.peak_percent
            );
        };
        let on_redis = |maxmemory: u64| -> Result<(Measurement, u64)> {
            let server = RedisServer::start_with(&[])?;
            let mut redis = Redis::connect(server.port)?;
            let measurement = measure(&mut redis, (maxmemory, policy), &trace, options)?;
            redis.call(&["FLUSHDB"])?;
            Ok((measurement, used_memory(&mut redis)?))
        };
        let cluster = Processes::start(1, "memory", "batch")?;
        let mut rkv = cluster.nodes[0].redis()?;
        let ours = measure(&mut rkv, (options.maxmemory, policy), &trace, options)?;
        show("rkv", &ours);
        let (same_limit, empty_bytes) = on_redis(options.maxmemory)?;
        show("Redis, same limit", &same_limit);
        let data_bytes = options.maxmemory.saturating_sub(empty_bytes);
        let (same_keys, _) =
            on_redis(empty_bytes + data_bytes * ours.keys / same_limit.keys.max(1))?;
        show("Redis, same keys", &same_keys);
        let best = same_limit.hit_percent.max(same_keys.hit_percent);
        is_good &= ours.hit_percent + MAX_HIT_RATE_GAP >= best;
        is_good &= ours.peak_percent <= MAX_PEAK_PERCENT;
    }
    Ok(ExitCode::from(u8::from(!is_good)))
}

/// Returns `count` key numbers below `keys`, the same in every run.
fn zipf(keys: u64, exponent: f64, count: u64) -> Vec<usize> {
    let mut total = 0.0;
    let cumulative = Vec::from_iter((1..=keys).map(|rank| {
        total += (rank as f64).powf(-exponent);
        total
    }));
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let draw = |_| {
        let point = rng.random::<f64>() * total;
        cumulative.partition_point(|sum| *sum < point)
    };
    (0..count).map(draw).collect()
}

/// Reads the keys of `trace` from database 1, and writes those that are missing.
fn measure(
    redis: &mut Redis,
    (maxmemory, policy): (u64, &str),
    trace: &[usize],
    options: &Options,
) -> Result<Measurement> {
    redis.call(&["SELECT", "1"])?;
    let limit = maxmemory.to_string();
    let reply = redis.call(&[
        "CONFIG",
        "SET",
        "maxmemory",
        &limit,
        "maxmemory-policy",
        policy,
    ])?;
    ensure!(reply.text() == "OK", "CONFIG SET failed: {}", reply.text());
    let value = "v".repeat(options.value_bytes as usize);
    let (mut reads, mut misses, mut peak) = (0, 0, 0);
    for (round, numbers) in trace.chunks(PIPELINE).enumerate() {
        let keys = Vec::from_iter(numbers.iter().map(|number| format!("key:{number:08}")));
        let gets = keys.iter().map(|key| vec!["GET".to_owned(), key.clone()]);
        let replies = redis.pipeline(&Vec::from_iter(gets))?;
        let missing = keys.into_iter().zip(replies);
        let missing = missing.filter(|(_, reply)| *reply == Reply::Bulk(None));
        let sets = missing.map(|(key, _)| vec!["SET".to_owned(), key, value.clone()]);
        let sets = Vec::from_iter(sets);
        for reply in redis.pipeline(&sets)? {
            ensure!(reply.text() == "OK", "SET failed: {}", reply.text());
        }
        if round * PIPELINE >= trace.len() / 2 {
            (reads, misses) = (reads + numbers.len(), misses + sets.len());
        }
        if round % ROUNDS_PER_READING == 0 {
            peak = peak.max(used_memory(redis)?);
        }
    }
    Ok(Measurement {
        maxmemory,
        hit_percent: 100.0 - 100.0 * misses as f64 / reads as f64,
        peak_percent: 100.0 * peak as f64 / maxmemory as f64,
        keys: redis.call(&["DBSIZE"])?.text().parse()?,
    })
}

fn used_memory(redis: &mut Redis) -> Result<u64> {
    let info = redis.call(&["INFO", "memory"])?.text();
    let used = info.lines().find_map(|it| it.strip_prefix("used_memory:"));
    Ok(used.context("INFO has no used_memory")?.parse()?)
}
