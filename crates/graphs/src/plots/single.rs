//! The latency of individual operations over time.

use super::{MIN_LATENCY_US, latency_axis, marks, since_start, subtitles, time_axis};
use crate::figure::{Color, Figure, Panel, Series, Shape, Stroke};
use crate::results::Results;
use crate::results::operation::Operation;
use crate::thin::{Grid, over_time, thin};

const GRID: Grid = Grid {
    columns: 480,
    rows: 150,
};
/// Maximum number of time buckets for the percentile lines.
const MAX_BUCKETS: usize = 150;
/// Minimum average number of operations per bucket, so that its 99th percentile is not simply its
/// maximum.
const MIN_BUCKET_OPERATIONS: usize = 500;

pub(super) fn figure(results: &Results, operation: &Operation) -> Figure {
    let since = since_start(results);
    let points: Vec<(f64, f64)> = operation
        .single
        .iter()
        .map(|single| (since(single.at_us), single.latency_us.max(MIN_LATENCY_US)))
        .collect();
    let until = points.iter().map(|point| point.0).fold(0.0, f64::max);
    let y = latency_axis("Latency", points.iter().map(|point| point.1));
    let mut series = vec![cloud(&points)];
    let buckets = (points.len() / MIN_BUCKET_OPERATIONS).min(MAX_BUCKETS);
    if buckets > 1 {
        let mut lines = over_time(&points, buckets, &[0.5, 0.99]).into_iter();
        let mut line = |name: &str, stroke, color| Series {
            name: name.to_owned(),
            shape: Shape::Line(stroke),
            color,
            points: lines.next().unwrap_or_default(),
        };
        series.push(line("median", Stroke::Solid, Color::VERMILION));
        series.push(line("99th percentile", Stroke::Dashed, Color::BLACK));
    }
    Figure {
        title: format!("{}: latency of individual operations", operation.name),
        subtitles: subtitles(results, operation),
        panels: vec![Panel {
            heading: None,
            x: time_axis(until),
            y,
            series,
            marks: marks(results),
        }],
    }
}

fn cloud(points: &[(f64, f64)]) -> Series {
    let dots = thin(points, GRID);
    Series {
        name: "operations per dot: 1, 10, 100, 1k, 10k or more".to_owned(),
        color: Color::BLUE,
        points: dots.iter().map(|dot| (dot.x, dot.y)).collect(),
        shape: Shape::Cloud(dots.into_iter().map(|dot| dot.count).collect()),
    }
}

/// Returns the subtitles, with a note if the file contains only the first operations of the run.
fn subtitles(results: &Results, operation: &Operation) -> Vec<String> {
    let mut subtitles = subtitles::describe(results, operation);
    let plotted = operation.single.len() as u64;
    let summary = results.summary.as_ref();
    let total = summary.and_then(|summary| summary.operations.get(&operation.name));
    if total.is_some_and(|total| total.n > plotted) {
        let first = format!(" · showing the first {}", subtitles::grouped(plotted));
        subtitles[0].push_str(&first);
    }
    subtitles
}
