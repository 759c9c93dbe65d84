//! The data model of a chart ("figure"): titles, axes, series and event marks.
//!
//! - [`scale`]: maps values to axis positions and chooses ticks.
//! - [`layout`]: positions the parts of a chart.
//! - `pen`: drawing primitives.
//! - `paint`: renders a chart with those primitives.
//! - [`file`](mod@file): writes PNG and SVG files.

pub mod file;
pub mod layout;
pub(crate) mod paint;
pub(crate) mod pen;
pub mod scale;

use scale::Scale;

/// A chart: one or more panels, with a shared legend.
#[derive(Debug, Clone, PartialEq)]
pub struct Figure {
    /// The title.
    pub title: String,
    /// One line each, truncated to the chart's width.
    pub subtitles: Vec<String>,
    /// The panels: from left to right if they have headings, and otherwise from top to bottom.
    pub panels: Vec<Panel>,
}

/// One plot area with its axes.
#[derive(Debug, Clone, PartialEq)]
pub struct Panel {
    /// The panel's heading, if the chart has several side by side.
    pub heading: Option<String>,
    /// The horizontal axis.
    pub x: Axis,
    /// The vertical axis.
    pub y: Axis,
    /// The data. Later series are drawn on top.
    pub series: Vec<Series>,
    /// The events to mark.
    pub marks: Vec<Mark>,
}

/// An axis.
#[derive(Debug, Clone, PartialEq)]
pub struct Axis {
    /// The title, including the unit unless the tick labels show it.
    pub title: String,
    /// The mapping from values to positions.
    pub scale: Scale,
}

/// One line or scatter plot.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// The name in the legend.
    pub name: String,
    /// How the points are drawn.
    pub shape: Shape,
    /// The colour. A scatter plot uses [`SHADES`] instead.
    pub color: Color,
    /// The points, as (x, y).
    pub points: Vec<(f64, f64)>,
}

/// How a series is drawn.
#[derive(Debug, Clone, PartialEq)]
pub enum Shape {
    /// A line through the points. A point whose y is NaN interrupts it.
    Line(Stroke),
    /// A line with a circle at each point: filled if its flag is true, otherwise hollow.
    Rings(Vec<bool>),
    /// A step chart, filled down to the axis. Each step extends from the previous point's x.
    Steps,
    /// A scatter plot, with the number of operations that each dot represents.
    Cloud(Vec<u32>),
}

/// A line style, which distinguishes lines without relying on colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stroke {
    /// A solid line.
    Solid,
    /// A dashed line.
    Dashed,
}

/// An event, drawn as a vertical line with a label above it.
#[derive(Debug, Clone, PartialEq)]
pub struct Mark {
    /// The value on the x axis.
    pub at: f64,
    /// The label. May be empty.
    pub label: String,
}

/// An RGB colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Color(pub u8, pub u8, pub u8);

/// A colour-blind-safe palette (Okabe and Ito, "Color Universal Design", 2008).
#[allow(missing_docs, reason = "the names are self-explanatory")]
impl Color {
    pub const BLACK: Color = Color(0x22, 0x22, 0x22);
    pub const BLUE: Color = Color(0x00, 0x72, 0xb2);
    pub const GREEN: Color = Color(0x00, 0x9e, 0x73);
    pub const ORANGE: Color = Color(0xe6, 0x9f, 0x00);
    pub const VERMILION: Color = Color(0xd5, 0x5e, 0x00);
    pub const PURPLE: Color = Color(0xcc, 0x79, 0xa7);
    pub const GREY: Color = Color(0x77, 0x77, 0x77);
}

/// The shades of dots that represent at least 1, 10, 100, 1,000 and 10,000 operations.
pub const SHADES: [Color; 5] = [
    Color(0xa6, 0xcb, 0xe3),
    Color(0x6d, 0xae, 0xd5),
    Color(0x38, 0x87, 0xc0),
    Color(0x12, 0x5d, 0xa6),
    Color(0x08, 0x30, 0x6b),
];

/// Returns the shade of a dot that represents `count` operations.
pub fn shade(count: u32) -> Color {
    let decade = count.max(1).ilog10() as usize;
    SHADES[decade.min(SHADES.len() - 1)]
}
