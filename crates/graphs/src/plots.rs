//! Builds the charts for a result directory.
//!
//! Each operation type gets those charts for which its files exist:
//!
//! - `single`: the latency of individual operations over time.
//! - `throughput`: operations per second over time.
//! - `percentiles`: latency percentiles over time.
//! - `curve`: the percentile curve of the whole run.
//!
//! `load` charts latency against offered load, from the runs in subdirectories. `subtitles`
//! describes the run under each title. `life` charts a run of `scripts/life` instead.

mod curve;
pub(crate) mod life;
mod load;
mod percentiles;
mod single;
mod subtitles;
mod throughput;

use crate::figure::scale::{Scale, Unit};
use crate::figure::{Axis, Figure, Mark};
use crate::results::Results;

/// Returns all charts, each with its file name without an extension.
pub fn all(results: &Results) -> Vec<(String, Figure)> {
    let mut figures = Vec::new();
    for operation in &results.operations {
        let name = &operation.name;
        if !operation.single.is_empty() {
            let figure = single::figure(results, operation);
            figures.push((format!("latency_{name}_single"), figure));
        }
        if !operation.single.is_empty() || !operation.windows.is_empty() {
            let figure = throughput::figure(results, operation);
            figures.push((format!("throughput_{name}_single"), figure));
        }
        if operation.windows.iter().any(|window| window.n > 0) {
            let figure = percentiles::figure(results, operation);
            figures.push((format!("latency_{name}"), figure));
        }
        if !operation.curve.is_empty() {
            let figure = curve::figure(results, operation);
            figures.push((format!("percentiles_{name}"), figure));
        }
    }
    if !results.at_rates.is_empty() {
        figures.push(("load_latency".to_owned(), load::figure(&results.at_rates)));
    }
    figures
}

/// Minimum latency to draw, because a logarithmic axis has no zero.
const MIN_LATENCY_US: f64 = 0.1;

fn latency_axis(title: &str, latencies: impl Iterator<Item = f64>) -> Axis {
    Axis {
        title: format!("{title} (logarithmic, µs to s)"),
        scale: Scale::log_around(latencies, Unit::Microseconds),
    }
}

/// Returns a time axis up to `until_s`, rounded up to a whole second unless that adds a nearly
/// empty one. A run that ends at 59.99 s thus gets a tick at 60, and one that ends at 60.01 s is
/// not extended to 61.
fn time_axis(until_s: f64) -> Axis {
    let rounded_s = match until_s > 5.0 {
        true => (until_s - 0.2).ceil(),
        false => 0.0,
    };
    Axis {
        title: "Time since start (s)".to_owned(),
        scale: Scale::up_to(until_s.max(rounded_s), Unit::Count),
    }
}

/// Returns a function that converts a timestamp to seconds since the start of the run. The start is
/// computed once, because without a summary that takes a pass over all samples.
fn since_start(results: &Results) -> impl Fn(i64) -> f64 {
    let started_us = results.started_us();
    move |at_us| at_us.saturating_sub(started_us) as f64 / 1e6
}

fn marks(results: &Results) -> Vec<Mark> {
    let since = since_start(results);
    let marks = results.events.iter().map(|event| Mark {
        at: since(event.at_us),
        label: event.label.clone(),
    });
    marks.collect()
}
