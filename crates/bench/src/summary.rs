//! The results of a run, as written to `summary.json`.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::machine::Machine;
use crate::ratio::Ratio;

#[doc(hidden)]
pub use crate::compat::summary_names::*;

/// The results of a run. More fields may be added.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// The command line.
    pub command: Vec<String>,
    /// The versions of this program and of the target.
    pub versions: Versions,
    /// The host that ran the benchmark.
    pub machine: Machine,
    /// When recording began, in Unix milliseconds.
    pub started: u64,
    /// `max` or `rate:N`.
    pub mode: String,
    /// The offered rate in operations per second; `None` in a closed loop.
    pub offered_per_s: Option<u64>,
    /// The effective settings, including defaults.
    pub settings: BTreeMap<&'static str, String>,
    /// The target's results.
    #[serde(flatten)]
    pub figures: Results,
    /// The second target's results.
    pub against: Option<Against>,
    /// The comparison of the two targets, by operation type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratios: Option<BTreeMap<&'static str, Ratio>>,
    /// Whether the run was interrupted or stopped at an error.
    pub ended_early: bool,
}

/// The versions of this program and of the target.
#[derive(Debug, Clone, Serialize)]
pub struct Versions {
    /// The version of this program.
    pub rkv: &'static str,
    /// The version of the target, if it reports one.
    pub target: Option<String>,
}

/// The second target of a comparison.
#[derive(Debug, Clone, Serialize)]
pub struct Against {
    /// Its address.
    pub target: String,
    /// Its version, if it reports one.
    pub version: Option<String>,
    /// Its results.
    #[serde(flatten)]
    pub figures: Results,
}

/// The results of one target.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Results {
    /// The recorded time in seconds, summed over all rounds.
    pub seconds: f64,
    /// The results by operation type.
    pub operations: BTreeMap<&'static str, OperationResults>,
    /// Successful operations per second.
    pub throughput_per_s: f64,
    /// Number of errors, by kind.
    pub errors: BTreeMap<String, u64>,
    /// The message of the first error of each kind.
    pub error_messages: BTreeMap<String, String>,
    /// Number of operations of an open loop that were due but never started.
    pub not_begun: u64,
}

impl Results {
    /// Returns the number of failed operations.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// The results of one operation type.
#[derive(Debug, Clone, Serialize)]
pub struct OperationResults {
    /// Number of successful operations.
    pub n: u64,
    /// Number of failed operations.
    pub errors: u64,
    /// Successful operations per second.
    pub throughput_per_s: f64,
    /// The latencies of the successful operations.
    #[serde(flatten)]
    pub latencies: Latencies,
}

/// Latency statistics, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Latencies {
    /// The minimum.
    pub min: f64,
    /// The mean.
    pub mean: f64,
    /// The 50th percentile.
    pub median: f64,
    /// The 95th percentile.
    #[serde(rename = "95th")]
    pub p95: f64,
    /// The 99th percentile.
    #[serde(rename = "99th")]
    pub p99: f64,
    /// The 99.9th percentile.
    #[serde(rename = "99_9th")]
    pub p99_9: f64,
    /// The maximum.
    pub max: f64,
}

impl Latencies {
    /// Computes the statistics of a histogram of nanoseconds. All are zero if it is empty.
    pub(crate) fn of(histogram: &Histogram<u64>) -> Latencies {
        if histogram.is_empty() {
            return Latencies::default();
        }
        let micros = |nanos: f64| (nanos / 100.0).round() / 10.0;
        let at = |quantile| micros(histogram.value_at_quantile(quantile) as f64);
        Latencies {
            min: micros(histogram.min() as f64),
            mean: micros(histogram.mean()),
            median: at(0.5),
            p95: at(0.95),
            p99: at(0.99),
            p99_9: at(0.999),
            max: micros(histogram.max() as f64),
        }
    }

    /// Returns the statistics in the column order of the result files.
    pub(crate) fn columns(self) -> [f64; 7] {
        let Latencies {
            min,
            mean,
            median,
            p95,
            p99,
            p99_9,
            max,
        } = self;
        [min, mean, median, p95, p99, p99_9, max]
    }
}
