//! Runs redis-benchmark and reads its result.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::RunSize;

/// Throughput in operations per second.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rates {
    /// Of SET.
    pub set: f64,
    /// Of GET.
    pub get: f64,
}

/// Returns whether redis-benchmark is installed.
pub fn is_installed() -> bool {
    let version = Command::new("redis-benchmark").arg("--version").output();
    version.is_ok_and(|output| output.status.success())
}

/// Returns the number of requests per round for this pipeline depth.
pub fn requests(extent: RunSize, pipeline: usize) -> usize {
    match pipeline {
        1 => extent.of(200_000, 10_000),
        _ => extent.of(1_000_000, 50_000),
    }
}

/// Measures a loopback port with 50 connections, 100,000 keys and values of 100 bytes.
pub fn run(port: u16, pipeline: usize, requests: usize) -> Result<Rates> {
    run_with(&[], port, pipeline, requests)
}

/// Like [`run`], over TLS, without verifying the server's certificate.
pub fn run_over_tls(port: u16, pipeline: usize, requests: usize) -> Result<Rates> {
    run_with(&["--tls", "--insecure"], port, pipeline, requests)
}

fn run_with(options: &[&str], port: u16, pipeline: usize, requests: usize) -> Result<Rates> {
    let output = Command::new("redis-benchmark")
        .args(options)
        .args(["-h", "127.0.0.1", "-p", &port.to_string()])
        .args(["-c", "50", "-r", "100000", "-d", "100"])
        .args(["-P", &pipeline.to_string(), "-n", &requests.to_string()])
        .args(["-t", "set,get", "--csv"])
        .output()
        .context("redis-benchmark does not start")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "redis-benchmark exited with {}: {}",
        output.status,
        stderr.trim()
    );
    parse(&String::from_utf8_lossy(&output.stdout))
}

/// The parameters of [`command`].
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    /// The database number.
    pub database: u8,
    /// The exclusive upper bound of `__rand_int__`.
    pub keys: usize,
    /// Commands that a connection sends before it waits for replies.
    pub pipeline: usize,
    /// Total number of requests over all 50 connections.
    pub requests: usize,
}

/// Returns the throughput of one command, in operations per second.
pub fn command(port: u16, asked: Workload, words: &[&str]) -> Result<f64> {
    let output = Command::new("redis-benchmark")
        .args(["-h", "127.0.0.1", "-p", &port.to_string()])
        .args(["--dbnum", &asked.database.to_string(), "--csv"])
        .args(["-c", "50", "-r", &asked.keys.to_string()])
        .args(["-P", &asked.pipeline.to_string()])
        .args(["-n", &asked.requests.to_string()])
        .args(words)
        .output()
        .context("redis-benchmark does not start")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    // After an error reply, redis-benchmark stops but still exits with 0.
    ensure!(stderr.trim().is_empty(), "{words:?}: {}", stderr.trim());
    read(&String::from_utf8_lossy(&output.stdout), &words.join(" "))
}

/// Parses redis-benchmark's CSV output: a header, then one row per test.
pub fn parse(csv: &str) -> Result<Rates> {
    Ok(Rates {
        set: read(csv, "SET")?,
        get: read(csv, "GET")?,
    })
}

fn read(csv: &str, test: &str) -> Result<f64> {
    let lines = csv.lines().map(|line| line.trim().trim_matches('"'));
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split("\",\"").collect()).collect();
    let heading = rows.iter().find(|row| row.first() == Some(&"test"));
    let heading = heading.with_context(|| format!("no heading in {csv:?}"))?;
    let column = heading.iter().position(|name| *name == "rps");
    let column = column.with_context(|| format!("no rps in {csv:?}"))?;
    let row = rows.iter().find(|row| row.first() == Some(&test));
    let field = row.and_then(|row| row.get(column));
    let field = field.with_context(|| format!("no {test} in {csv:?}"))?;
    let rate: f64 = field
        .parse()
        .with_context(|| format!("{test}: {field:?} is no rate"))?;
    ensure!(
        rate.is_finite() && rate > 0.0,
        "{test} has a rate of {rate}"
    );
    Ok(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: &str = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\"\n\
        \"SET\",\"113636.36\",\"0.239\",\"0.080\",\"0.231\"\n\
        \"GET\",\"111982.08\",\"0.241\",\"0.072\",\"0.231\"\n";

    #[test]
    fn rates_are_read_by_name() {
        // A new column in a later Redis version must not shift the results.
        let rates = parse(CSV).expect("it is what Redis 7 writes");
        assert_eq!((rates.set, rates.get), (113_636.36, 111_982.08));
        let turned = "\"test\",\"p50\",\"rps\"\n\"GET\",\"1\",\"2\"\n\"SET\",\"3\",\"4\"\n";
        let rates = parse(turned).expect("columns and rows may stand elsewhere");
        assert_eq!((rates.set, rates.get), (4.0, 2.0));
    }

    #[test]
    fn invalid_output_is_an_error() {
        // A failed run must not count as zero throughput, which would make a ratio infinite.
        for broken in [
            String::new(),
            "ERROR: failed to fetch CONFIG\n".to_owned(),
            CSV.replace("GET", "MGET"),
            CSV.replace("rps", "rate"),
            CSV.replace("113636.36", "0.00"),
            CSV.replace("111982.08", "nan"),
            CSV.replace("111982.08", ""),
        ] {
            assert!(parse(&broken).is_err(), "{broken:?}");
        }
    }
}
