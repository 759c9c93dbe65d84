//! Case 25: the cost of a scrub at the default rate, on three nodes with database 1 on disk.
//!
//! One cluster serves both sides, because a second one would keep scrubbing while the baseline is
//! measured. A requested scrub at the periodic rate does the same work as a periodic one.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_testkit::Rng;
use serde_json::json;

use super::benchmark::{self, Workload};
use super::servers::{self, Tool};
use super::table::Line;
use super::{RunSize, in_turns, lines};
use crate::processes::{DEFAULT_TIMEOUT, Processes, binary, http_agent, set_all};

/// The default of `storage.scrub_bytes_per_s`.
const DEFAULT_BYTES_PER_S: u64 = 2 << 20;
/// How long a scrub at that rate may take to verify the stores.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of values of 4 KiB in database 0, which prolong the verification.
const NOISE_KEYS: usize = 10_000;

const FIGURES: [(&str, &str); 6] = [
    ("SET while the stores are verified", "/s"),
    ("GET while the stores are verified", "/s"),
    ("CPU time per request while the stores are verified", "us"),
    ("SET while the replicas are compared", "/s"),
    ("GET while the replicas are compared", "/s"),
    ("CPU time per request while the replicas are compared", "us"),
];

pub(super) fn against_no_scrub(case: u8, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(case, &[Tool::Benchmark]) {
        return Ok(skipped);
    }
    let cluster = servers::three_nodes_with(binary(), &["storage.scrub_interval_s=0"])?;
    let node = &cluster.nodes[0];
    let workload = Workload {
        database: 1,
        keys: size.of(500_000, 5_000),
        pipeline: 16,
        requests: size.of(300_000, 5_000),
    };
    // Fill most of the keys, and move them into the engine's files.
    for _ in 0..size.of(4, 1) {
        measure(&cluster, workload)?;
    }
    // Those keys compress well, and would be verified before the load has ended.
    let mut rng = Rng(1);
    let noise = (0..size.of(NOISE_KEYS, 100)).map(|number| {
        let words = (0..256).map(|_| format!("{:016x}", rng.draw()));
        (format!("noise{number}"), words.collect())
    });
    set_all(&mut node.redis()?, noise)?;
    node.cli(&["cluster", "compact"])?;
    let measure_twice = |between: &dyn Fn() -> Result<()>| -> Result<[f64; 6]> {
        let [a, b, c] = measure(&cluster, workload)?;
        between()?;
        let [d, e, f] = measure(&cluster, workload)?;
        Ok([a, b, c, d, e, f])
    };
    let expect_phase = |phase: &str| {
        let phases = phases(&cluster)?;
        let has_lasted = size.is_quick || phases.iter().any(|it| it == phase);
        ensure!(has_lasted, "the load has outlasted {phase}: {phases:?}");
        Ok(())
    };
    let with_scrub = || {
        let url = format!("http://{}:{}/v1/cluster/scrub", node.host, node.http);
        let request = json!({"bytes_per_s": DEFAULT_BYTES_PER_S}).to_string();
        http_agent(DEFAULT_TIMEOUT).post(&url).send(request)?;
        let figures = measure_twice(&|| {
            expect_phase("verifying")?;
            await_verification(&cluster)
        })?;
        expect_phase("comparing")?;
        // A fast scrub replaces the slow one.
        node.cli(&["cluster", "scrub", "--rate", "10GB"])?;
        Ok(figures)
    };
    let pairs = in_turns(size.rounds, with_scrub, || measure_twice(&|| Ok(())))?;
    let figures = FIGURES.map(|(what, unit)| (what, "no scrub", unit));
    Ok(lines(case, figures, &pairs))
}

/// Returns the rates of SET and GET, and the CPU time of all nodes per request in microseconds.
fn measure(cluster: &Processes, workload: Workload) -> Result<[f64; 3]> {
    let nodes = &cluster.nodes;
    let cpu_s = || -> Result<f64> { nodes.iter().map(|it| it.processor_seconds()).sum() };
    let (port, before_s) = (nodes[0].redis, cpu_s()?);
    let value = "__rand_int__".repeat(8);
    let set = benchmark::command(port, workload, &["SET", "key:__rand_int__", &value])?;
    let get = benchmark::command(port, workload, &["GET", "key:__rand_int__"])?;
    let cpu_us = (cpu_s()? - before_s) * 1e6 / (2 * workload.requests) as f64;
    Ok([set, get, cpu_us])
}

/// Returns the phase of each node's scrub.
fn phases(cluster: &Processes) -> Result<Vec<String>> {
    let scrubs = cluster.nodes[0].document("cluster/scrub")?;
    let nodes = scrubs["nodes"].as_array().into_iter().flatten();
    let phases = nodes.filter_map(|node| node["pass"]["phase"].as_str());
    Ok(phases.map(str::to_owned).collect())
}

fn await_verification(cluster: &Processes) -> Result<()> {
    let started_at = Instant::now();
    while phases(cluster)?.iter().any(|phase| phase == "verifying") {
        ensure!(started_at.elapsed() < VERIFY_TIMEOUT, "the scrub is stuck");
        std::thread::park_timeout(Duration::from_millis(500));
    }
    Ok(())
}
