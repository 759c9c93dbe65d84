//! Latency against offered load.
//!
//! Each fixed-rate run is one point. A hollow circle marks a run in which the target did not keep
//! up, so that its latency reflects an ever-growing queue.

use std::collections::BTreeSet;

use super::{MIN_LATENCY_US, latency_axis, subtitles};
use crate::figure::scale::{Scale, Unit};
use crate::figure::{Axis, Color, Figure, Panel, Series, Shape};
use crate::results::summary::{OperationSummary, Summary};

/// The fraction of the offered load that a target must complete to count as keeping up.
const KEPT_UP: f64 = 0.98;
/// The load axis is logarithmic if the highest load exceeds the lowest by more than this factor.
const MAX_LINEAR_RATIO: f64 = 16.0;

type Line = (&'static str, Color, fn(&OperationSummary) -> f64);

const LINES: [Line; 4] = [
    ("99.9th percentile", Color::VERMILION, |all| all.p99_9),
    ("99th percentile", Color::ORANGE, |all| all.p99),
    ("95th percentile", Color::GREEN, |all| all.p95),
    ("median", Color::BLUE, |all| all.median),
];

pub(super) fn figure(runs: &[Summary]) -> Figure {
    let operations: BTreeSet<&String> = runs.iter().flat_map(|run| run.operations.keys()).collect();
    let all = runs.iter().flat_map(|run| run.operations.values());
    let values: Vec<f64> = all
        .flat_map(|operation| LINES.map(|(_, _, value)| value(operation).max(MIN_LATENCY_US)))
        .collect();
    let y = latency_axis("Latency", values.into_iter());
    let x = load_axis(runs);
    let panels = operations.iter().map(|name| Panel {
        heading: Some((*name).clone()),
        x: x.clone(),
        y: y.clone(),
        series: lines(runs, name),
        marks: Vec::new(),
    });
    let first = runs.first().map(subtitles::environment).unwrap_or_default();
    Figure {
        title: "Latency against offered load".to_owned(),
        subtitles: vec![
            format!(
                "{} runs, open loop · hollow circles: under {:.0} % of the offered load was completed",
                runs.len(),
                KEPT_UP * 100.0
            ),
            first,
        ],
        panels: panels.collect(),
    }
}

fn load_axis(runs: &[Summary]) -> Axis {
    let min_load = runs.iter().map(Summary::offered).fold(f64::MAX, f64::min);
    let max_load = runs.iter().map(Summary::offered).fold(0.0, f64::max);
    let scale = match max_load > MAX_LINEAR_RATIO * min_load {
        true => Scale::log_around(runs.iter().map(Summary::offered), Unit::Count),
        false => Scale::from_zero(max_load, Unit::Count),
    };
    Axis {
        title: "Offered load, all operations (per second)".to_owned(),
        scale,
    }
}

fn lines(runs: &[Summary], name: &str) -> Vec<Series> {
    let matching = runs
        .iter()
        .filter_map(|run| Some((run, run.operations.get(name)?)));
    let matching: Vec<(&Summary, &OperationSummary)> = matching.collect();
    let kept_up = matching
        .iter()
        .map(|(run, _)| run.throughput_per_s >= KEPT_UP * run.offered());
    let kept_up: Vec<bool> = kept_up.collect();
    let lines = LINES.map(|(line, color, value)| Series {
        name: line.to_owned(),
        shape: Shape::Rings(kept_up.clone()),
        color,
        points: matching
            .iter()
            .map(|(run, operation)| (run.offered(), value(operation).max(MIN_LATENCY_US)))
            .collect(),
    });
    lines.to_vec()
}
