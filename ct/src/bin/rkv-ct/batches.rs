//! Measures the Rust client's `put_many`, `update` and `scan` on three nodes.
//!
//! Fails if a batch costs more than a third of the CPU time of sequential puts.

use std::cell::Cell;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures::future::{join_all, try_join_all};
use rkv_client::Client;
use rkv_ct::processes::{Processes, processor_seconds, status_bytes};

/// Keys per call of `put_many`.
const BATCH_KEYS: usize = 100;
/// Keys per call of `put_many` that loads the keys to scan.
const LOAD_KEYS: usize = 2_000;
/// Maximum CPU time of a batch, relative to that of its keys as sequential puts.
const MAX_RATIO: f64 = 1.0 / 3.0;
/// Number of concurrent updates of one key.
const UPDATES: usize = 200;
const VALUE: Bytes = Bytes::from_static(&[b'x'; 100]);

#[derive(Args)]
pub(crate) struct Options {
    /// Number of keys to scan
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Number of times that 100 keys are written in each way
    #[arg(long, default_value_t = 500)]
    rounds: usize,
    /// Keyspace to use: default or strong
    #[arg(long, default_value = "default")]
    keyspace: String,
    /// Storage backend of the nodes
    #[arg(long, default_value = "fjall")]
    backend: String,
    /// Only scan the cluster at this peer address
    #[arg(long, hide = true)]
    scan: Option<String>,
}

/// A way to write 100 keys.
#[derive(Clone, Copy)]
enum Method {
    Sequential,
    Concurrent,
    Batch,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    if let Some(seed) = &options.scan {
        return runtime
            .block_on(scan(options, seed))
            .map(|()| ExitCode::SUCCESS);
    }
    let nodes = Processes::start(3, &options.backend, "batch")?;
    nodes.join()?;
    let seed = nodes.nodes[0].peer_address();
    let ratio = runtime.block_on(async {
        let client = connect(options, &seed).await?;
        let ratio = compare_puts(options, &client, &nodes).await?;
        for first in (0..options.keys).step_by(LOAD_KEYS) {
            let numbers = first..options.keys.min(first + LOAD_KEYS);
            let entries = numbers.map(|number| (format!("scan:{number}"), VALUE));
            client
                .put_many(entries)
                .await
                .into_iter()
                .try_for_each(|it| it)?;
        }
        update_hot_key(&client, &seed).await?;
        anyhow::Ok(ratio)
    })?;
    // The peak memory of a new process does not include that of loading the keys.
    let scanned = Command::new(std::env::current_exe()?)
        .args(["batches", "--scan", &seed, "--keyspace", &options.keyspace])
        .args(["--keys", &options.keys.to_string()])
        .env("RKV_BIN", rkv_ct::processes::binary())
        .status()?;
    Ok(ExitCode::from(u8::from(
        !scanned.success() || ratio > MAX_RATIO,
    )))
}

async fn connect(options: &Options, seed: &str) -> Result<Client> {
    let builder = Client::builder().seeds([seed]);
    let client = builder.timeout(Duration::from_secs(30)).build().await?;
    Ok(client.keyspace(&options.keyspace))
}

/// Prints the CPU time of each method. Returns that of a batch relative to sequential puts.
async fn compare_puts(options: &Options, client: &Client, nodes: &Processes) -> Result<f64> {
    let cpu_seconds = || -> Result<f64> {
        let of_nodes = nodes.nodes.iter().map(|node| node.processor_seconds());
        Ok(of_nodes.sum::<Result<f64>>()? + processor_seconds(std::process::id())?)
    };
    write(client, Method::Sequential, "warm-up").await?;
    let mut micros = Vec::new();
    println!("CPU time of the client and three nodes for {BATCH_KEYS} keys of 100 bytes:");
    for (method, name) in [
        (Method::Sequential, "sequential puts"),
        (Method::Concurrent, "concurrent puts"),
        (Method::Batch, "put_many"),
    ] {
        let before = cpu_seconds()?;
        for round in 0..options.rounds {
            write(client, method, &format!("{}:{round}", method as u8)).await?;
        }
        let used = (cpu_seconds()? - before) * 1e6 / options.rounds as f64;
        println!("  {name:16} {used:8.0} µs");
        micros.push(used);
    }
    let [sequential, concurrent] = [micros[2] / micros[0], micros[2] / micros[1]];
    println!("put_many costs {sequential:.2} of sequential and {concurrent:.2} of concurrent puts");
    Ok(sequential)
}

async fn write(client: &Client, method: Method, prefix: &str) -> Result<()> {
    let keys = (0..BATCH_KEYS).map(|number| format!("{prefix}:{number}"));
    match method {
        Method::Sequential => {
            for key in keys {
                client.put(key, VALUE).await?;
            }
        }
        Method::Concurrent => drop(try_join_all(keys.map(|key| client.put(key, VALUE))).await?),
        Method::Batch => {
            let results = client.put_many(keys.map(|key| (key, VALUE))).await;
            results.into_iter().try_for_each(|it| it)?;
        }
    }
    Ok(())
}

/// Prints how many concurrent updates of one key finish within the default timeout.
async fn update_hot_key(client: &Client, seed: &str) -> Result<()> {
    // The first request creates the keyspace.
    client.strong::<i64>("strong").put("hot", &0).await?;
    println!("{UPDATES} concurrent updates of one key:");
    for count in [1, 8, UPDATES] {
        let clients = try_join_all((0..count).map(|_| Client::connect([seed]))).await?;
        let (started, runs) = (Instant::now(), &Cell::new(0));
        let updates = clients.iter().cycle().take(UPDATES).map(async |client| {
            let increment = |n: &mut i64| {
                runs.set(runs.get() + 1);
                *n += 1;
            };
            client.strong("strong").update("hot", increment).await
        });
        let finished = join_all(updates).await.into_iter().flatten().count();
        let (runs, ms) = (runs.get(), started.elapsed().as_millis());
        println!("  from {count:3} clients: {finished} finished, {runs} attempts, {ms} ms");
    }
    Ok(())
}

/// Scans the loaded keys, and prints this process's peak memory as the scan proceeds.
async fn scan(options: &Options, seed: &str) -> Result<()> {
    let client = connect(options, seed).await?;
    let print_peak = |keys: usize| -> Result<()> {
        let mib = status_bytes(std::process::id(), "VmHWM:")? as f64 / f64::from(1 << 20);
        println!("  after {keys:8} keys {mib:6.1} MiB");
        Ok(())
    };
    println!("peak memory of a client that scans:");
    print_peak(0)?;
    let (mut keys, mut count) = (client.scan("scan:*"), 0);
    while let Some(key) = keys.next().await {
        key?;
        count += 1;
        if [100, 10, 1]
            .map(|part| options.keys / part)
            .contains(&count)
        {
            print_peak(count)?;
        }
    }
    ensure!(count == options.keys, "the scan returned {count} keys");
    Ok(())
}
