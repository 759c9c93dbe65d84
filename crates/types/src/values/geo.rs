//! Geohash encoding of locations as sorted set scores. A score interleaves 26 bits of latitude with
//! 26 bits of longitude, so nearby locations fall into a few score ranges.

mod order;
mod polygon;

pub(crate) use polygon::Polygon;

/// The maximum latitude, which is the limit of the Web Mercator projection.
const LATITUDE: f64 = 85.05112878;
const LONGITUDE: f64 = 180.0;
const EARTH_M: f64 = 6_372_797.560_856;
/// The number of bits per coordinate.
const BITS: u32 = 26;
/// The maximum number of cells that a search reads.
const CELLS: u64 = 9;
/// The scores of points at the highest longitude or latitude, which lie outside all cells.
const EDGE_SCORES: (u64, u64) = (1 << (2 * BITS), 1 << (2 * BITS + 2));

/// A location in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// A search area around a point. Sizes are in metres.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Area {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

/// The lowest and highest coordinates of an area in degrees. They may be out of range.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    longitudes: [f64; 2],
    latitudes: [f64; 2],
}

/// The bits of a coordinate. The maximum one needs one more than [`BITS`].
const COORDINATE: u64 = (2 << BITS) - 1;
/// Masks of every other group of 1, 2, 4, 8, 16 and 32 bits.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Spreads the bits of `number` to the even positions.
fn spread(number: u64) -> u64 {
    (0..5).rev().fold(number & COORDINATE, |all, step| {
        (all | all << (1 << step)) & GROUPS[step]
    })
}

fn gathered(bits: u64) -> u64 {
    (0..5).fold(bits & GROUPS[0], |all, step| {
        (all | all >> (1 << step)) & GROUPS[step + 1]
    }) & COORDINATE
}

/// Returns the index of the cell that contains a coordinate, at a precision of `bits` bits.
fn cell(degrees: f64, max_degrees: f64, bits: u32) -> u64 {
    let cells = (1_u64 << bits) as f64;
    ((degrees + max_degrees) / (2.0 * max_degrees) * cells) as u64
}

fn middle(cell: u64, max_degrees: f64) -> f64 {
    let cells = (1_u64 << BITS) as f64;
    let edge = |cell: u64| -max_degrees + cell as f64 / cells * (2.0 * max_degrees);
    ((edge(cell) + edge(cell + 1)) / 2.0).clamp(-max_degrees, max_degrees)
}

impl Point {
    /// Returns `None` if the coordinates are out of range.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        let is_served = longitude.abs() <= LONGITUDE && latitude.abs() <= LATITUDE;
        is_served.then_some(Point {
            longitude,
            latitude,
        })
    }

    pub(crate) fn score(self) -> u64 {
        let latitude = cell(self.latitude, LATITUDE, BITS);
        let longitude = cell(self.longitude, LONGITUDE, BITS);
        spread(latitude) | spread(longitude) << 1
    }

    pub(crate) fn of(score: f64) -> Point {
        let bits = score as u64;
        Point {
            longitude: middle(gathered(bits >> 1), LONGITUDE),
            latitude: middle(gathered(bits), LATITUDE),
        }
    }

    /// Returns the standard geohash string, whose latitude range extends to the poles.
    pub(crate) fn geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let latitude = cell(self.latitude, 90.0, BITS);
        let longitude = cell(self.longitude, LONGITUDE, BITS);
        let bits = spread(latitude) | spread(longitude) << 1;
        let letter = |at: u32| match at {
            // The 52 bits fill only ten characters.
            10 => LETTERS[0],
            at => LETTERS[(bits >> (52 - (at + 1) * 5) & 0x1f) as usize],
        };
        (0..11).map(|at| char::from(letter(at))).collect()
    }

    /// Returns the great-circle distance in metres.
    pub(crate) fn distance(self, other: Point) -> f64 {
        let [one, two] = [self, other].map(|point| point.latitude.to_radians());
        let across = other.longitude.to_radians() - self.longitude.to_radians();
        // STOREDIST exposes every bit, so the order of operations is that of Redis.
        if across == 0.0 {
            return EARTH_M * (two - one).abs();
        }
        let (u, v) = (((two - one) / 2.0).sin(), (across / 2.0).sin());
        2.0 * EARTH_M * (u * u + one.cos() * two.cos() * v * v).sqrt().asin()
    }
}

impl Area {
    /// Returns the distance from the centre to `point`, or `None` if it is outside the area.
    pub(crate) fn distance(&self, middle: Point, point: Point) -> Option<f64> {
        let distance = middle.distance(point);
        let is_inside = match *self {
            Area::Circle { radius } => distance <= radius,
            Area::Box { width, height } => {
                let up =
                    (point.latitude.to_radians() - middle.latitude.to_radians()).abs() * EARTH_M;
                let beside = Point {
                    latitude: point.latitude,
                    ..middle
                };
                up <= height / 2.0 && beside.distance(point) <= width / 2.0
            }
            Area::Polygon(ref polygon) => polygon.contains(point),
        };
        is_inside.then_some(distance)
    }

    /// Returns half-open score ranges that cover the area.
    pub(crate) fn scores(&self, middle: Point) -> Vec<(u64, u64)> {
        let bounds = match *self {
            Area::Circle { radius } => Bounds::covering(middle, radius, radius),
            Area::Box { width, height } => Bounds::covering(middle, width / 2.0, height / 2.0),
            Area::Polygon(ref polygon) => polygon.bounds(),
        };
        bounds.scores()
    }
}

impl Bounds {
    /// Returns bounds that cover `east_m` to the east and west of `middle`, and `north_m` to its
    /// north and south.
    fn covering(middle: Point, east_m: f64, north_m: f64) -> Bounds {
        let up = (north_m / EARTH_M).to_degrees();
        let [south, north] = [-up, up].map(|up| {
            let latitude = middle.latitude + up;
            latitude.clamp(-LATITUDE, LATITUDE)
        });
        // A degree of longitude is shortest at the area's edge nearest to a pole.
        let shortest = south.abs().max(north.abs()).to_radians().cos();
        let chord = (east_m / EARTH_M / 2.0)
            .min(std::f64::consts::FRAC_PI_2)
            .sin();
        let across = 2.0 * (chord / shortest).min(1.0).asin().to_degrees();
        Bounds {
            longitudes: [middle.longitude - across, middle.longitude + across],
            latitudes: [south, north],
        }
    }

    /// Returns half-open score ranges that cover the bounds.
    fn scores(self) -> Vec<(u64, u64)> {
        for bits in (1..=BITS).rev() {
            let all = 1_u64 << bits;
            let [first, last] = self.latitudes.map(|it| cell(it, LATITUDE, bits));
            // Add a full turn so that longitudes wrap around at the antimeridian.
            let column = |longitude: f64| cell(longitude + 2.0 * LONGITUDE, LONGITUDE, bits);
            let [west, east] = self.longitudes.map(column);
            let columns = (east - west + 1).min(all);
            if columns * (last.min(all - 1) + 1 - first) > CELLS {
                continue;
            }
            let mut ranges = Vec::new();
            for row in first..=last.min(all - 1) {
                for column in (west..).take(columns as usize) {
                    let bits_of = spread(row) | spread(column % all) << 1;
                    let shift = 2 * (BITS - bits);
                    ranges.push((bits_of << shift, (bits_of + 1) << shift));
                }
            }
            ranges.sort_unstable();
            ranges.push(EDGE_SCORES);
            return ranges;
        }
        vec![(0, EDGE_SCORES.1)]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn score_ranges_cover_every_point_in_a_polygon(
            middle in (-180.0..180.0_f64, -85.0..85.0_f64),
            offsets in prop::collection::vec((-1.0..1.0_f64, -1.0..1.0_f64), 4..9),
            size in prop::sample::select(vec![0.001, 1.0, 30.0, 400.0]),
        ) {
            let mut vertices = Vec::from_iter(offsets.iter().map(|(east, north)| Point {
                longitude: (middle.0 + east * size).clamp(-LONGITUDE, LONGITUDE),
                latitude: (middle.1 + north * size).clamp(-LATITUDE, LATITUDE),
            }));
            let score = vertices.pop().unwrap().score();
            let polygon = Polygon { vertices };
            let (middle, area) = (polygon.centre(), Area::Polygon(polygon));
            let ranges = area.scores(middle);
            let is_in = ranges.iter().any(|(from, to)| (*from..*to).contains(&score));
            prop_assert!(is_in || area.distance(middle, Point::of(score as f64)).is_none());
        }

        #[test]
        fn score_ranges_cover_every_point_in_the_area(
            middle in (-180.0..180.0, -85.0..85.0),
            other in (-180.0..180.0, -85.0..85.0),
            near in (-0.1..0.1_f64, -0.1..0.1_f64),
            more in 1.0..1.5,
        ) {
            let point = |(longitude, latitude): (f64, f64)| Point::new(longitude, latitude).unwrap();
            let (middle, other) = (point(middle), point(other));
            let near = Point {
                longitude: (middle.longitude + near.0).clamp(-180.0, 180.0),
                latitude: middle.latitude + near.1 / 2.0,
            };
            for location in [other, near] {
                let location = Point::of(location.score() as f64);
                let radius = middle.distance(location) * more + 1.0;
                let area = Area::Circle { radius };
                prop_assert!(area.distance(middle, location).is_some());
                let score = location.score();
                let ranges = area.scores(middle);
                prop_assert!(ranges.len() <= CELLS as usize + 1);
                let is_in = ranges.iter().any(|(from, to)| (*from..*to).contains(&score));
                prop_assert!(is_in, "{middle:?} {location:?} {ranges:?}");
            }
        }
    }
}
