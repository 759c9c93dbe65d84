//! The percentile curve, with a scale that emphasizes tail latency.

use super::{MIN_LATENCY_US, latency_axis, subtitles};
use crate::figure::scale::Scale;
use crate::figure::{Axis, Color, Figure, Panel, Series, Shape, Stroke};
use crate::results::Results;
use crate::results::operation::Operation;

pub(super) fn figure(results: &Results, operation: &Operation) -> Figure {
    let mut points = operation.curve.clone();
    points
        .iter_mut()
        .for_each(|point| point.1 = point.1.max(MIN_LATENCY_US));
    points.sort_by(|one, other| one.0.total_cmp(&other.0));
    let x = Axis {
        title: "Percentile (each additional nine has the same width)".to_owned(),
        scale: Scale::nines(points.iter().map(|point| point.0)),
    };
    let y = latency_axis("Latency", points.iter().map(|point| point.1));
    let series = Series {
        name: format!("{}, whole run excluding warm-up", operation.name),
        shape: Shape::Line(Stroke::Solid),
        color: Color::BLUE,
        points,
    };
    Figure {
        title: format!("{}: latency percentiles", operation.name),
        subtitles: subtitles::describe(results, operation),
        panels: vec![Panel {
            heading: None,
            x,
            y,
            series: vec![series],
            marks: Vec::new(),
        }],
    }
}
