//! Positions the parts of a chart.
//!
//! Coordinates are pixels of a 1600 by 900 image. To avoid overlaps, the legend and the event
//! labels get as many rows above the plots as they need.

use super::scale::Tick;
use super::{Color, Figure, Mark, Panel, Shape};

#[doc(hidden)]
pub use crate::compat::figure_layout_names::*;

/// Width and height of a chart in pixels.
pub const SIZE: (u32, u32) = (1600, 900);

/// Font sizes, as line heights.
pub mod size {
    #![allow(missing_docs, reason = "the names are self-explanatory")]
    pub const TITLE: f64 = 40.0;
    pub const SUBTITLE: f64 = 25.0;
    pub const LEGEND: f64 = 26.0;
    pub const AXIS: f64 = 27.0;
    pub const TICK: f64 = 25.0;
    pub const MARK: f64 = 24.0;
}

const LEFT: f64 = 28.0;
const RIGHT: f64 = 36.0;
const TOP: f64 = 20.0;
/// Space below a plot, for the ticks and the axis title.
const BOTTOM: f64 = 86.0;
/// Space below a plot that has another beneath it, for the ticks.
const BOTTOM_OF_STACKED: f64 = 40.0;
/// Space between panels that are side by side.
const PANEL_GAP: f64 = 36.0;
/// Width of a legend swatch, and the gap between it and its name.
const SWATCH: f64 = 44.0;
const GAP: f64 = 10.0;
/// Space between legend entries, and between event labels.
const LABEL_GAP: f64 = 30.0;
/// Maximum number of rows of event labels. Labels in the last row may overlap.
const MAX_MARK_ROWS: usize = 8;

/// Returns the width of a text at a font size.
pub type Measure<'a> = &'a dyn Fn(&str, f64) -> f64;

/// A rectangle. The y axis points down.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Area {
    pub left: f64,
    pub top: f64,
    pub right: f64,
    pub bottom: f64,
}

impl Area {
    /// Converts a position on the x axis (0 to 1) to a pixel coordinate.
    pub fn x(&self, fraction: f64) -> f64 {
        self.left + fraction * (self.right - self.left)
    }

    /// Converts a position on the y axis (0 to 1) to a pixel coordinate.
    pub fn y(&self, fraction: f64) -> f64 {
        self.bottom - fraction * (self.bottom - self.top)
    }
}

/// A positioned text.
#[derive(Debug, Clone, PartialEq)]
pub struct Label {
    /// The text.
    pub text: String,
    /// The x coordinate of its left edge.
    pub x: f64,
    /// The y coordinate of its baseline.
    pub baseline: f64,
}

/// An entry of the legend.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The x coordinate of the swatch's left edge.
    pub x: f64,
    /// The name of the series.
    pub word: Label,
    /// The index of the series in the first panel.
    pub series: usize,
}

/// The layout of a panel.
#[derive(Debug, Clone, PartialEq)]
pub struct PanelLayout {
    /// The plot area inside the axes.
    pub plot: Area,
    /// The ticks of the x axis.
    pub x_ticks: Vec<Tick>,
    /// The ticks of the y axis.
    pub y_ticks: Vec<Tick>,
    /// The x coordinate of the rotated y axis title.
    pub y_title_x: f64,
    /// The x coordinate and label of each event within the axis range.
    pub marks: Vec<(f64, Label)>,
}

/// The layout of a chart.
#[derive(Debug, Clone, PartialEq)]
pub struct Layout {
    /// The title, followed by the subtitles.
    pub headings: Vec<Label>,
    /// The legend.
    pub legend: Vec<Entry>,
    /// The panels, in the same order as in the chart.
    pub panels: Vec<PanelLayout>,
}

/// Computes the layout of `figure`.
pub fn layout(figure: &Figure, measure: Measure<'_>) -> Layout {
    let (width, height) = (f64::from(SIZE.0), f64::from(SIZE.1));
    let (headings, below) = headings(figure, width, measure);
    let (legend, below) = legend(figure, width, below, measure);
    let area = Area {
        left: LEFT,
        top: below,
        right: width - RIGHT,
        bottom: height - BOTTOM,
    };
    let panels = match figure.panels.iter().any(|panel| panel.heading.is_some()) {
        true => side_by_side(&figure.panels, area, measure),
        false => stacked(&figure.panels, area, measure),
    };
    Layout {
        panels,
        headings,
        legend,
    }
}

fn side_by_side(panels: &[Panel], area: Area, measure: Measure<'_>) -> Vec<PanelLayout> {
    let step = (area.right - area.left + PANEL_GAP) / panels.len() as f64;
    let layouts = panels.iter().enumerate().map(|(index, panel)| {
        let left = area.left + index as f64 * step;
        let right = left + step - PANEL_GAP;
        let outer = Area {
            left,
            right,
            ..area
        };
        layout_panel(panel, outer, y_label_width(panel, measure), measure)
    });
    layouts.collect()
}

/// Aligns the x axes of the panels. The first gets twice the height of each other one.
fn stacked(panels: &[Panel], area: Area, measure: Measure<'_>) -> Vec<PanelLayout> {
    let widths = panels.iter().map(|panel| y_label_width(panel, measure));
    let label_width = widths.fold(0.0, f64::max);
    let step = (area.bottom - area.top + BOTTOM_OF_STACKED) / (panels.len() + 1) as f64;
    let mut top = area.top;
    let layouts = panels.iter().enumerate().map(|(index, panel)| {
        let bottom = area.top + (index + 2) as f64 * step - BOTTOM_OF_STACKED;
        let outer = Area {
            top,
            bottom,
            ..area
        };
        top = bottom + BOTTOM_OF_STACKED;
        layout_panel(panel, outer, label_width, measure)
    });
    layouts.collect()
}

/// Returns the width of the widest label of the y axis.
fn y_label_width(panel: &Panel, measure: Measure<'_>) -> f64 {
    let labels = panel
        .y
        .scale
        .ticks()
        .into_iter()
        .filter_map(|tick| tick.label);
    labels
        .map(|label| measure(&label, size::TICK))
        .fold(0.0, f64::max)
}

fn headings(figure: &Figure, width: f64, measure: Measure<'_>) -> (Vec<Label>, f64) {
    let mut below = TOP;
    let mut words = Vec::new();
    let titles = std::iter::once((&figure.title, size::TITLE));
    let subtitles = figure.subtitles.iter().map(|text| (text, size::SUBTITLE));
    for (text, size) in titles.chain(subtitles) {
        words.push(Label {
            text: truncate(text, size, width - LEFT - RIGHT, measure),
            x: LEFT,
            baseline: below + 0.75 * size,
        });
        below += 1.08 * size;
    }
    (words, below + 10.0)
}

/// Truncates `text` with an ellipsis so that it is at most `max_width` wide.
fn truncate(text: &str, size: f64, max_width: f64, measure: Measure<'_>) -> String {
    if measure(text, size) <= max_width {
        return text.to_owned();
    }
    let mut chars: Vec<char> = text.chars().collect();
    loop {
        chars.pop();
        let shorter: String = chars.iter().collect();
        let shorter = format!("{}…", shorter.trim_end());
        if chars.is_empty() || measure(&shorter, size) <= max_width {
            return shorter;
        }
    }
}

fn legend(figure: &Figure, width: f64, top: f64, measure: Measure<'_>) -> (Vec<Entry>, f64) {
    let mut entries = Vec::new();
    let Some(panel) = figure.panels.first() else {
        return (entries, top);
    };
    let row = 1.2 * size::LEGEND;
    let (mut x, mut baseline) = (LEFT, top + 0.75 * size::LEGEND);
    for (series, entry) in panel.series.iter().enumerate() {
        let swatch = swatch_width(&entry.shape);
        let wide = swatch + GAP + measure(&entry.name, size::LEGEND);
        if x > LEFT && x + wide > width - RIGHT {
            (x, baseline) = (LEFT, baseline + row);
        }
        let word = Label {
            text: entry.name.clone(),
            x: x + swatch + GAP,
            baseline,
        };
        entries.push(Entry { x, word, series });
        x += wide + LABEL_GAP;
    }
    let below = match entries.is_empty() {
        true => top,
        false => baseline - 0.75 * size::LEGEND + row,
    };
    (entries, below + 10.0)
}

/// Returns the width of a legend swatch. A scatter plot's is wider, to show all shades.
pub(crate) fn swatch_width(shape: &Shape) -> f64 {
    match shape {
        Shape::Cloud(_) => SWATCH * 2.0,
        _ => SWATCH,
    }
}

fn layout_panel(
    panel: &Panel,
    outer: Area,
    y_label_width: f64,
    measure: Measure<'_>,
) -> PanelLayout {
    let left = outer.left + 1.3 * size::AXIS + y_label_width + 12.0;
    // Half of the last tick label extends beyond the plot.
    let right = outer.right - 12.0;
    let mut plot = Area {
        left,
        top: outer.top,
        right,
        bottom: outer.bottom,
    };
    if panel.heading.is_some() {
        plot.top += 1.3 * size::AXIS;
    }
    let visible_marks = panel
        .marks
        .iter()
        .filter(|mark| panel.x.scale.shows(mark.at));
    let visible_marks: Vec<(f64, &Mark)> = visible_marks
        .map(|mark| (plot.x(panel.x.scale.fraction(mark.at)), mark))
        .collect();
    let (marks, rows) = layout_marks(&visible_marks, plot, outer.right, measure);
    plot.top += rows as f64 * 1.15 * size::MARK + 8.0;
    PanelLayout {
        plot,
        x_ticks: thin_labels(panel.x.scale.ticks(), plot, measure),
        y_ticks: panel.y.scale.ticks(),
        y_title_x: outer.left + 0.75 * size::AXIS,
        marks,
    }
}

/// Places each event label in the topmost row that has space. Also returns the number of rows.
fn layout_marks(
    visible_marks: &[(f64, &Mark)],
    plot: Area,
    end: f64,
    measure: Measure<'_>,
) -> (Vec<(f64, Label)>, usize) {
    let mut taken: Vec<f64> = Vec::new();
    let mut words = Vec::new();
    for (x, mark) in visible_marks {
        if mark.label.is_empty() {
            let word = Label {
                text: String::new(),
                x: *x,
                baseline: plot.top,
            };
            words.push((*x, word));
            continue;
        }
        let wide = measure(&mark.label, size::MARK);
        let first = (x - wide / 2.0).min(end - wide).max(plot.left);
        let free = taken.iter().position(|until| *until + LABEL_GAP <= first);
        let row = free.unwrap_or(taken.len()).min(MAX_MARK_ROWS - 1);
        if row == taken.len() {
            taken.push(0.0);
        }
        taken[row] = first + wide;
        let word = Label {
            text: mark.label.clone(),
            x: first,
            baseline: plot.top + (row as f64 * 1.15 + 0.8) * size::MARK,
        };
        words.push((*x, word));
    }
    (words, taken.len())
}

/// Removes every other tick label until no labels overlap.
fn thin_labels(mut ticks: Vec<Tick>, plot: Area, measure: Measure<'_>) -> Vec<Tick> {
    loop {
        let labelled: Vec<usize> = (0..ticks.len())
            .filter(|at| ticks[*at].label.is_some())
            .collect();
        let end = |at: usize, side: f64| {
            let label = ticks[at].label.as_deref().unwrap_or_default();
            plot.x(ticks[at].place) + side * measure(label, size::TICK) / 2.0
        };
        let touch = labelled
            .windows(2)
            .any(|pair| end(pair[0], 1.0) + GAP > end(pair[1], -1.0));
        if !touch || labelled.len() < 3 {
            return ticks;
        }
        for at in labelled.into_iter().skip(1).step_by(2) {
            ticks[at].label = None;
        }
    }
}

/// Returns the colours of a legend swatch, from left to right.
pub(crate) fn swatch_colors(shape: &Shape, color: Color) -> Vec<Color> {
    match shape {
        Shape::Cloud(_) => super::SHADES.to_vec(),
        _ => vec![color],
    }
}

#[cfg(test)]
mod tests {
    use super::super::scale::{Scale, Unit};
    use super::super::{Axis, Series, Stroke};
    use super::*;

    fn measure(text: &str, size: f64) -> f64 {
        text.chars().count() as f64 * size * 0.45
    }

    fn figure(marks: &[(f64, &str)], series: &[&str]) -> Figure {
        let series = series.iter().map(|name| Series {
            name: (*name).to_owned(),
            shape: Shape::Line(Stroke::Solid),
            color: Color::BLUE,
            points: vec![(1.0, 1.0)],
        });
        let marks = marks.iter().map(|(at, label)| Mark {
            at: *at,
            label: (*label).to_owned(),
        });
        let axis = |unit| Axis {
            title: "an axis".to_owned(),
            scale: Scale::from_zero(60.0, unit),
        };
        Figure {
            title: "What was measured, ".repeat(20),
            subtitles: vec!["how".to_owned()],
            panels: vec![Panel {
                heading: None,
                x: axis(Unit::Count),
                y: axis(Unit::Count),
                series: series.collect(),
                marks: marks.collect(),
            }],
        }
    }

    #[test]
    fn event_labels_do_not_overlap_or_overflow() {
        let close = [
            (1.0, "node2 killed"),
            (1.2, "handoff of 20 partitions begun"),
            (1.4, "node2 back"),
            (59.9, "the end of everything is near"),
            (99.0, "after the run"),
        ];
        let layout = layout(&figure(&close, &["put"]), &measure);
        let panel = &layout.panels[0];
        assert_eq!(
            panel.marks.len(),
            4,
            "events outside the axis range are omitted"
        );
        for (at, (x, word)) in panel.marks.iter().enumerate() {
            let end = word.x + measure(&word.text, size::MARK);
            assert!(*x >= panel.plot.left && *x <= panel.plot.right);
            assert!(
                word.x >= panel.plot.left && end <= f64::from(SIZE.0),
                "{word:?}"
            );
            assert!(word.baseline < panel.plot.top, "{word:?} overlaps the plot");
            for (_, other) in &panel.marks[..at] {
                let is_beside = other.x + measure(&other.text, size::MARK) < word.x;
                assert!(
                    is_beside || other.baseline != word.baseline,
                    "{word:?} on {other:?}"
                );
            }
        }
    }

    #[test]
    fn panels_without_headings_are_stacked_and_aligned() {
        let mut figure = figure(&[(1.0, "join")], &["put"]);
        let mut lower = figure.panels[0].clone();
        lower.y.scale = Scale::log_around([1.0, 1e5].into_iter(), Unit::Microseconds);
        figure.panels.push(lower);
        let layout = layout(&figure, &measure);
        let [upper, lower] = [0, 1].map(|index| layout.panels[index].plot);
        assert_eq!((upper.left, upper.right), (lower.left, lower.right));
        assert!(upper.top < upper.bottom && upper.bottom < lower.top);
        assert!(lower.top < lower.bottom && lower.bottom < f64::from(SIZE.1));
    }

    #[test]
    fn long_legend_wraps_and_long_title_is_truncated() {
        let names = ["a rather long name of a series that is shown"; 6];
        let layout = layout(&figure(&[], &names), &measure);
        assert_eq!(layout.legend.len(), names.len());
        for entry in &layout.legend {
            let end = entry.word.x + measure(&entry.word.text, size::LEGEND);
            assert!(end <= f64::from(SIZE.0), "{entry:?}");
            assert!(entry.word.baseline < layout.panels[0].plot.top);
        }
        let title = &layout.headings[0];
        assert!(title.text.ends_with('…'), "{title:?}");
        assert!(measure(&title.text, size::TITLE) <= f64::from(SIZE.0));
    }

    #[test]
    fn overlapping_tick_labels_are_dropped() {
        let ticks = Scale::log_around([1.0, 90.0].into_iter(), Unit::Microseconds).ticks();
        let narrow = Area {
            left: 0.0,
            top: 0.0,
            right: 300.0,
            bottom: 100.0,
        };
        let ticks = thin_labels(ticks, narrow, &measure);
        let labels: Vec<_> = ticks.iter().filter_map(|tick| tick.label.clone()).collect();
        assert_eq!(labels, ["1 µs", "5 µs", "20 µs", "100 µs"]);
    }
}
