//! Reads the summary of a run.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

use crate::error::Error;

/// The contents of `summary.json`. Fields that the charts do not need are optional.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Summary {
    /// The command line arguments.
    #[serde(default)]
    pub command: Vec<String>,
    /// The versions of the benchmark and the target.
    #[serde(default)]
    pub versions: Versions,
    /// The host that ran the benchmark.
    #[serde(default)]
    pub machine: Machine,
    /// The start of the run in Unix milliseconds.
    pub started: i64,
    /// The duration of the run.
    pub seconds: f64,
    /// `max` or a rate.
    #[serde(default)]
    pub mode: String,
    /// The offered rate of an open loop.
    #[serde(default)]
    pub offered_per_s: Option<f64>,
    /// The results by operation type.
    #[serde(default)]
    pub operations: BTreeMap<String, OperationSummary>,
    /// The total throughput of all operation types.
    pub throughput_per_s: f64,
}

/// The versions of the benchmark and the target.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Versions {
    /// The version of the benchmark.
    #[serde(default)]
    pub rkv: Option<String>,
    /// The name and version of the target.
    #[serde(default)]
    pub target: Option<String>,
}

/// A host.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Machine {
    /// The number of cores.
    #[serde(default)]
    pub cores: Option<u64>,
    /// The CPU model.
    #[serde(default)]
    pub cpu: Option<String>,
    /// The kernel release.
    #[serde(default)]
    pub kernel: Option<String>,
}

/// The results of one operation type over the whole run. Latencies are in microseconds.
#[derive(Debug, Clone, Default, Deserialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct OperationSummary {
    pub n: u64,
    #[serde(default)]
    pub errors: u64,
    pub throughput_per_s: f64,
    pub median: f64,
    #[serde(rename = "95th")]
    pub p95: f64,
    #[serde(rename = "99th")]
    pub p99: f64,
    #[serde(rename = "99_9th")]
    pub p99_9: f64,
    pub max: f64,
}

impl Summary {
    /// Reads a summary. Returns `None` if the file does not exist.
    pub fn read(file: &Path) -> Result<Option<Summary>, Error> {
        let text = match std::fs::read(file) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::read(file, error)),
        };
        let summary = serde_json::from_slice(&text);
        summary
            .map(Some)
            .map_err(|error| Error::broken(file, format!("invalid benchmark summary: {error}")))
    }

    /// Returns the offered rate, or 0 for a closed loop.
    pub fn offered(&self) -> f64 {
        self.offered_per_s.unwrap_or(0.0)
    }
}
