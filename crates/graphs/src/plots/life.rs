//! The latency and the failed requests of a run of `scripts/life`, one above the other.

use super::{MIN_LATENCY_US, latency_axis, time_axis};
use crate::figure::scale::{Scale, Unit};
use crate::figure::{Axis, Color, Figure, Mark, Panel, Series, Shape, Stroke};
use crate::results::life::{Life, Window};

/// The workloads in the order of drawing. Puts and gets are on top.
const LINES: [(&str, Stroke, Color); 6] = [
    ("hash", Stroke::Dashed, Color::GREEN),
    ("counter", Stroke::Dashed, Color::ORANGE),
    ("raft", Stroke::Dashed, Color::PURPLE),
    ("service", Stroke::Dashed, Color::GREY),
    ("get", Stroke::Solid, Color::BLUE),
    ("put", Stroke::Solid, Color::VERMILION),
];

/// A longer time between two windows is a pause of the load, which interrupts the lines.
const MAX_WINDOW_DISTANCE_S: f64 = 2.5;

pub(crate) fn figure(life: &Life) -> Figure {
    let latencies = lines(life, |window| Some(window.p99_9_us?.max(MIN_LATENCY_US)));
    let failures = lines(life, |window| Some(window.failed as f64));
    let points = || failures.iter().flat_map(|line| &line.points);
    let x = time_axis(points().map(|point| point.0).fold(0.0, f64::max));
    let max_failures = points().map(|point| point.1).fold(10.0, f64::max);
    let all_latencies = latencies.iter().flat_map(|line| &line.points);
    let latency_panel = Panel {
        heading: None,
        x: Axis {
            title: String::new(),
            ..x.clone()
        },
        y: Axis {
            title: "99.9th percentile".to_owned(),
            ..latency_axis("", all_latencies.map(|point| point.1))
        },
        series: latencies,
        marks: marks(life, true),
    };
    let failure_panel = Panel {
        heading: None,
        x,
        y: Axis {
            title: "Failed per second".to_owned(),
            scale: Scale::from_zero(max_failures, Unit::Count),
        },
        series: failures,
        marks: marks(life, false),
    };
    Figure {
        title: "Requests during a cluster's life".to_owned(),
        subtitles: vec![life.description.clone()],
        panels: vec![latency_panel, failure_panel],
    }
}

/// Returns a line for each workload, through the windows that have a `value`.
fn lines(life: &Life, value: fn(&Window) -> Option<f64>) -> Vec<Series> {
    let line = |(name, stroke, color): (&str, Stroke, Color)| {
        let workloads = life.phases.iter().flat_map(|phase| &phase.workloads);
        let workloads = workloads.filter(|workload| workload.name == name);
        let mut points = Vec::new();
        let mut previous_s = 0.0;
        for window in workloads.flat_map(|workload| &workload.windows) {
            if window.ended_s - previous_s > MAX_WINDOW_DISTANCE_S {
                points.push((previous_s, f64::NAN));
            }
            points.extend(value(window).map(|value| (window.ended_s, value)));
            previous_s = window.ended_s;
        }
        Series {
            name: name.to_owned(),
            shape: Shape::Line(stroke),
            color,
            points,
        }
    };
    LINES.map(line).into()
}

fn marks(life: &Life, has_labels: bool) -> Vec<Mark> {
    let marks = life.phases.iter().map(|phase| Mark {
        at: phase.started_s,
        label: match phase.status.as_str() {
            _ if !has_labels => String::new(),
            "finished" => phase.name.clone(),
            status => format!("{} ({})", phase.name, status.replace('_', " ")),
        },
    });
    marks.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn second_without_success_has_failures_but_no_latency() {
        let windows = json!([
            {"ended_s": 1.0, "failed": 0, "p99_9_us": 900.0},
            {"ended_s": 2.0, "failed": 2500, "p99_9_us": null},
        ]);
        let phase = json!({
            "name": "join", "status": "timed_out", "started_s": 0.5,
            "workloads": [{"name": "put", "windows": windows}],
        });
        let life = serde_json::from_value(json!({"description": "", "phases": [phase]}));
        let figure = figure(&life.unwrap());
        let puts = |panel: usize| &figure.panels[panel].series[5].points;
        assert_eq!(puts(0), &[(1.0, 900.0)]);
        assert_eq!(puts(1), &[(1.0, 0.0), (2.0, 2500.0)]);
        assert_eq!(figure.panels[0].marks[0].label, "join (timed out)");
    }
}
