//! The polygons of GEOSEARCH BYPOLYGON.
//!
//! As in Valkey, edges are straight lines on a map of longitude and latitude, and never cross the
//! antimeridian.

use super::{Bounds, Point};

/// A closed polygon, which may be concave or intersect itself.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Polygon {
    pub(crate) vertices: Vec<Point>,
}

impl Polygon {
    /// Returns the direction of the mean of the vertices, seen from the centre of the earth.
    /// Distances are measured from this point.
    pub(crate) fn centre(&self) -> Point {
        let [x, y, z] = self.vertices.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (east, meridian) = vertex.longitude.to_radians().sin_cos();
            let (north, equator) = vertex.latitude.to_radians().sin_cos();
            [x + equator * meridian, y + equator * east, z + north]
        });
        // STOREDIST exposes every bit, and `to_degrees` rounds differently from Valkey.
        let degrees = |radians: f64| radians / 1_f64.to_radians();
        Point {
            longitude: degrees(y.atan2(x)),
            latitude: degrees(z.atan2((x * x + y * y).sqrt())),
        }
    }

    pub(super) fn bounds(&self) -> Bounds {
        let range = |coordinate: fn(&Point) -> f64| {
            let widen = |[min, max]: [f64; 2], it: f64| [min.min(it), max.max(it)];
            let coordinates = self.vertices.iter().map(coordinate);
            coordinates.fold([f64::INFINITY, f64::NEG_INFINITY], widen)
        };
        Bounds {
            longitudes: range(|it| it.longitude),
            latitudes: range(|it| it.latitude),
        }
    }

    /// Returns whether an odd number of edges pass east of `point`.
    pub(super) fn contains(&self, point: Point) -> bool {
        let passes_east = |(from, to): &(&Point, &Point)| {
            let (width, height) = (from.longitude - to.longitude, from.latitude - to.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < to.longitude + width * (point.latitude - to.latitude) / height
        };
        let successors = self.vertices.iter().cycle().skip(1);
        let edges = self.vertices.iter().zip(successors);
        edges.filter(passes_east).count() % 2 == 1
    }
}
