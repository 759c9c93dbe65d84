//! Latency percentiles over time.

use super::{MIN_LATENCY_US, latency_axis, marks, subtitles, time_axis};
use crate::figure::{Color, Figure, Panel, Series, Shape, Stroke};
use crate::results::Results;
use crate::results::operation::{Latencies, Operation};

/// The name, style and value of a line. Listed from highest to lowest, as they appear in the chart.
type Line = (&'static str, Stroke, Color, fn(&Latencies) -> f64);

const LINES: [Line; 5] = [
    ("maximum", Stroke::Dashed, Color::GREY, |all| all.max),
    (
        "99.9th percentile",
        Stroke::Solid,
        Color::VERMILION,
        |all| all.p99_9,
    ),
    ("99th percentile", Stroke::Solid, Color::ORANGE, |all| {
        all.p99
    }),
    ("95th percentile", Stroke::Dashed, Color::GREEN, |all| {
        all.p95
    }),
    ("median", Stroke::Solid, Color::BLUE, |all| all.median),
];

pub(super) fn figure(results: &Results, operation: &Operation) -> Figure {
    let series = LINES.map(|(name, stroke, color, value)| Series {
        name: name.to_owned(),
        shape: Shape::Line(stroke),
        color,
        points: line(operation, value),
    });
    let values = series.iter().flat_map(|line| &line.points);
    let y = latency_axis("Latency in 1 s windows", values.map(|point| point.1));
    let ends = operation.windows.iter().map(|window| window.elapsed_s);
    Figure {
        title: format!("{}: latency over time", operation.name),
        subtitles: subtitles::describe(results, operation),
        panels: vec![Panel {
            heading: None,
            x: time_axis(ends.fold(0.0, f64::max)),
            y,
            series: series.to_vec(),
            marks: marks(results),
        }],
    }
}

/// Returns one point at the middle of each non-empty window.
fn line(operation: &Operation, value: fn(&Latencies) -> f64) -> Vec<(f64, f64)> {
    let windows = operation.windows.iter();
    let points = windows.filter_map(|window| {
        let latency = value(window.latencies.as_ref()?);
        let middle = window.elapsed_s - window.window_s / 2.0;
        Some((middle.max(0.0), latency.max(MIN_LATENCY_US)))
    });
    points.collect()
}
