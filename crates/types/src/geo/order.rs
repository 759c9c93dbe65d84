//! The order of an unsorted search.
//!
//! Redis specifies none, but applications observe it: the grid cell of the centre comes first and
//! then its eight neighbours, each in score order. The size of the cells depends on the area.

use super::{Area, BITS, EARTH_M, LATITUDE, LONGITUDE, Point, cell, gathered};

/// Half the width of the Web Mercator projection in metres.
const HALF_WORLD_M: f64 = 20_037_726.37;
/// The cells in order, as steps to the east and to the north.
#[rustfmt::skip]
const NEIGHBOURS: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// Returns the index of a neighbouring cell on a grid that wraps around.
fn neighbour(cell: u64, step: i64, bits: u32) -> u64 {
    cell.wrapping_add_signed(step) % (1 << bits)
}

/// Returns whether the cell of a coordinate and its two neighbours span `margin` to either side.
fn spans(degrees: f64, margin: f64, max_degrees: f64, bits: u32) -> bool {
    let size = 2.0 * max_degrees / (1_u64 << bits) as f64;
    let own = cell(degrees, max_degrees, bits);
    let start = |step| neighbour(own, step, bits) as f64 * size - max_degrees;
    start(-1) <= degrees - margin && degrees + margin <= start(1) + size
}

impl Area {
    /// Returns a function from a score to the position of its cell in the order.
    pub(crate) fn order(self, middle: Point) -> impl Fn(f64) -> usize {
        let bits = self.cell_bits(middle);
        let column = cell(middle.longitude, LONGITUDE, bits);
        let row = cell(middle.latitude, LATITUDE, bits);
        let cells = NEIGHBOURS
            .map(|(east, north)| [neighbour(column, east, bits), neighbour(row, north, bits)]);
        move |score| {
            let own = [1, 0].map(|shift| gathered(score as u64 >> shift) >> (BITS - bits));
            let position = cells.iter().position(|cell| *cell == own);
            position.unwrap_or(cells.len())
        }
    }

    /// Returns the precision of the grid in bits per coordinate.
    fn cell_bits(self, middle: Point) -> u32 {
        let (width, height) = self.extent();
        let reach = match self {
            Area::Circle { radius } => radius,
            Area::Box { .. } => width.hypot(height),
        };
        // Cells become narrower towards the poles.
        let latitude = middle.latitude.abs();
        let coarser = 1 + u8::from(latitude > 66.0) + u8::from(latitude > 80.0);
        let bits = (HALF_WORLD_M / reach).log2().ceil() - f64::from(coarser);
        let bits = (bits as u32).clamp(1, BITS);
        let up = (height / EARTH_M).to_degrees();
        let across = (width / EARTH_M / (latitude + up).to_radians().cos()).to_degrees();
        let is_covered = spans(middle.latitude, up, LATITUDE, bits)
            && spans(middle.longitude, across, LONGITUDE, bits);
        (bits - u32::from(!is_covered)).max(1)
    }
}
