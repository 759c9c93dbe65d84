//! Reads the result files of one operation type.

use std::path::Path;

use super::rows::{self, Fields};
use crate::error::Error;

#[doc(hidden)]
pub use crate::compat::results_operation_names::*;

/// The results of one operation type. A list is empty if its file is missing.
#[derive(Debug, Clone, Default)]
pub struct Operation {
    /// `put`, `get`, `get-own-puts`, `read`, ...
    pub name: String,
    /// The first operations of the run, individually.
    pub single: Vec<Sample>,
    /// The per-second statistics.
    pub windows: Vec<Window>,
    /// The percentile curve, as percentile (0 to 100) and latency in microseconds.
    pub curve: Vec<(f64, f64)>,
}

/// One operation of the run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// The completion time in Unix microseconds.
    pub at_us: i64,
    /// The latency in microseconds.
    pub latency_us: f64,
}

/// The statistics of one second. The last window may have another length.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Window {
    /// The end of the window, in seconds since the start of the run.
    pub elapsed_s: f64,
    /// The length of the window in seconds.
    pub window_s: f64,
    /// Number of operations that succeeded.
    pub n: u64,
    /// Their latencies; `None` if there were none.
    pub latencies: Option<Latencies>,
    /// Number of operations that failed.
    pub errors: u64,
}

/// Latencies of a window in microseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Latencies {
    pub median: f64,
    pub p95: f64,
    pub p99: f64,
    pub p99_9: f64,
    pub max: f64,
}

const SINGLE: &str = "_single.csv";
const WINDOWS: &str = "_latencies.csv";
const CURVE: &str = ".hgrm.csv";

/// Returns the operation type that a result file is named after.
pub(super) fn named_by(file: &str) -> Option<&str> {
    let suffixes = [SINGLE, WINDOWS, CURVE].into_iter();
    let mut names = suffixes.filter_map(|suffix| file.strip_suffix(suffix));
    names.next().filter(|name| !name.is_empty())
}

impl Operation {
    pub(super) fn read(dir: &Path, name: &str) -> Result<Operation, Error> {
        let file = |suffix: &str| dir.join(format!("{name}{suffix}"));
        let windows = "elapsed,window,n,min,mean,median,95th,99th,99_9th,max,errors";
        Ok(Operation {
            name: name.to_owned(),
            single: rows::read(&file(SINGLE), "timestamp,unit,microseconds", single)?,
            windows: rows::read(&file(WINDOWS), windows, window)?,
            curve: rows::read(&file(CURVE), "percentile,microseconds", point)?,
        })
    }
}

fn single(fields: &mut Fields<'_>) -> Result<Sample, String> {
    let at = fields.number("timestamp")?;
    let unit = rows::unit(fields.text("unit")?)?;
    Ok(Sample {
        at_us: unit.microseconds(at),
        latency_us: non_negative(fields.number("microseconds")?, "microseconds")?,
    })
}

fn window(fields: &mut Fields<'_>) -> Result<Window, String> {
    let elapsed_s = non_negative(fields.number("elapsed")?, "elapsed")?;
    let window_s = non_negative(fields.number("window")?, "window")?;
    let n = fields.number("n")?;
    fields.latency("min")?;
    fields.latency("mean")?;
    let median = fields.latency("median")?;
    let p95 = fields.latency("95th")?;
    let p99 = fields.latency("99th")?;
    let p99_9 = fields.latency("99_9th")?;
    let max = fields.latency("max")?;
    let errors = fields.number("errors")?;
    let latencies = match (n, median, p95, p99, p99_9, max) {
        (1.., Some(median), Some(p95), Some(p99), Some(p99_9), Some(max)) => Some(Latencies {
            median,
            p95,
            p99,
            p99_9,
            max,
        }),
        (0, ..) => None,
        _ => return Err(format!("{n} operations without latencies")),
    };
    Ok(Window {
        elapsed_s,
        window_s,
        n,
        latencies,
        errors,
    })
}

fn point(fields: &mut Fields<'_>) -> Result<(f64, f64), String> {
    let percentile: f64 = fields.number("percentile")?;
    if !(0.0..=100.0).contains(&percentile) {
        return Err(format!("a percentile must be 0 to 100, not {percentile}"));
    }
    let latency = non_negative(fields.number("microseconds")?, "microseconds")?;
    Ok((percentile, latency))
}

fn non_negative(number: f64, name: &str) -> Result<f64, String> {
    match number.is_finite() && number >= 0.0 {
        true => Ok(number),
        false => Err(format!("{name} must be 0 or more, not {number}")),
    }
}
