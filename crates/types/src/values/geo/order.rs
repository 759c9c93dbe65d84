//! The order of an unsorted search.
//!
//! Redis specifies none, but applications observe it: the grid cell of the centre comes first and
//! then its eight neighbours, each in score order. The size of the cells depends on the area.

use super::{Area, BITS, Bounds, EARTH_M, LATITUDE, LONGITUDE, Point, cell, gathered};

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

/// Returns whether the cell of a coordinate and its two neighbours span `min` to `max`.
fn spans(degrees: f64, [min, max]: [f64; 2], max_degrees: f64, bits: u32) -> bool {
    let size = 2.0 * max_degrees / (1_u64 << bits) as f64;
    let centre_cell = cell(degrees, max_degrees, bits);
    let start = |step| neighbour(centre_cell, step, bits) as f64 * size - max_degrees;
    start(-1) <= min && max <= start(1) + size
}

impl Area {
    /// Returns a function from a score to the position of its cell in the order.
    pub(crate) fn order(&self, middle: Point) -> impl Fn(f64) -> usize {
        let bits = self.cell_bits(middle);
        let column = cell(middle.longitude, LONGITUDE, bits);
        let row = cell(middle.latitude, LATITUDE, bits);
        let cells = NEIGHBOURS
            .map(|(east, north)| [neighbour(column, east, bits), neighbour(row, north, bits)]);
        move |score| {
            let member_cell = [1, 0].map(|shift| gathered(score as u64 >> shift) >> (BITS - bits));
            let position = cells.iter().position(|cell| *cell == member_cell);
            position.unwrap_or(cells.len())
        }
    }

    /// Returns the precision of the grid in bits per coordinate.
    fn cell_bits(&self, middle: Point) -> u32 {
        let (reach, bounds) = self.extent(middle);
        // Cells become narrower towards the poles.
        let latitude = middle.latitude.abs();
        let coarser = 1 + u8::from(latitude > 66.0) + u8::from(latitude > 80.0);
        let bits = (HALF_WORLD_M / reach).log2().ceil() - f64::from(coarser);
        let bits = (bits as u32).clamp(1, BITS);
        let is_covered = spans(middle.latitude, bounds.latitudes, LATITUDE, bits)
            && spans(middle.longitude, bounds.longitudes, LONGITUDE, bits);
        (bits - u32::from(!is_covered)).max(1)
    }

    /// Returns the radius of the area in metres and its bounds, as Redis and Valkey estimate them.
    fn extent(&self, middle: Point) -> (f64, Bounds) {
        let around = |east_m: f64, north_m: f64| {
            let up = (north_m / EARTH_M).to_degrees();
            let shortest = (middle.latitude.abs() + up).to_radians().cos();
            let across = (east_m / EARTH_M / shortest).to_degrees();
            Bounds {
                longitudes: [middle.longitude - across, middle.longitude + across],
                latitudes: [middle.latitude - up, middle.latitude + up],
            }
        };
        match *self {
            Area::Circle { radius } => (radius, around(radius, radius)),
            Area::Box { width, height } => {
                let (east_m, north_m) = (width / 2.0, height / 2.0);
                (east_m.hypot(north_m), around(east_m, north_m))
            }
            Area::Polygon(ref polygon) => {
                let bounds = polygon.bounds();
                let corners = bounds.longitudes.into_iter().flat_map(|longitude| {
                    bounds.latitudes.map(|latitude| Point {
                        longitude,
                        latitude,
                    })
                });
                let distances = corners.map(|corner| middle.distance(corner));
                (distances.fold(0.0, f64::max), bounds)
            }
        }
    }
}
