//! Reduces a million operations to a few thousand dots.
//!
//! The plot is divided into cells about the size of a dot. Each non-empty cell keeps one operation
//! and a count. The fastest and slowest operation of each column are always kept, because outliers
//! matter most.

/// The resolution of the grid.
#[derive(Debug, Clone, Copy)]
pub struct Grid {
    /// Number of columns across the time range.
    pub columns: usize,
    /// Number of rows across the latency range, on a logarithmic scale.
    pub rows: usize,
}

/// An operation that represents its cell.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Dot {
    /// The time.
    pub x: f64,
    /// The latency, which must be positive.
    pub y: f64,
    /// Number of operations in the cell.
    pub count: u32,
}

#[derive(Clone, Copy)]
struct Cell {
    lowest: (f64, f64),
    highest: (f64, f64),
    count: u32,
}

/// Reduces `points`, given as (time, latency), to at most one dot per cell plus one per column.
pub fn thin(points: &[(f64, f64)], grid: Grid) -> Vec<Dot> {
    let Some(cell_map) = CellMap::of(points, grid) else {
        return Vec::new();
    };
    let mut cells: Vec<Option<Cell>> = vec![None; grid.columns * grid.rows];
    for point in points {
        let cell = &mut cells[cell_map.cell(*point)];
        let first = Cell {
            lowest: *point,
            highest: *point,
            count: 0,
        };
        let cell = cell.get_or_insert(first);
        cell.count += 1;
        if point.1 < cell.lowest.1 {
            cell.lowest = *point;
        }
        if point.1 > cell.highest.1 {
            cell.highest = *point;
        }
    }
    let mut dots = Vec::new();
    for column in cells.chunks(grid.rows) {
        let cells: Vec<Cell> = column.iter().copied().flatten().collect();
        for (at, cell) in cells.iter().enumerate() {
            let dot = |(x, y)| Dot {
                x,
                y,
                count: cell.count,
            };
            let (is_first, is_last) = (at == 0, at + 1 == cells.len());
            if is_first || !is_last {
                dots.push(dot(cell.lowest));
            }
            if is_last && (!is_first || cell.lowest != cell.highest) {
                dots.push(dot(cell.highest));
            }
        }
    }
    dots
}

/// Maps points to cells.
struct CellMap {
    grid: Grid,
    x: (f64, f64),
    y: (f64, f64),
}

impl CellMap {
    fn of(points: &[(f64, f64)], grid: Grid) -> Option<CellMap> {
        let x = range(points.iter().map(|point| point.0))?;
        let y = range(points.iter().map(|point| point.1.log10()))?;
        Some(CellMap { grid, x, y })
    }

    fn cell(&self, (x, y): (f64, f64)) -> usize {
        let column = share(x, self.x, self.grid.columns);
        let row = share(y.log10(), self.y, self.grid.rows);
        column * self.grid.rows + row
    }
}

fn range(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    values.fold(None, |range, value| match range {
        None => Some((value, value)),
        Some((low, high)) => Some((low.min(value), high.max(value))),
    })
}

fn share(value: f64, (low, high): (f64, f64), parts: usize) -> usize {
    let share = (value - low) / (high - low).max(f64::MIN_POSITIVE);
    // A float-to-integer cast saturates, so values below the range map to 0.
    ((share * parts as f64) as usize).min(parts - 1)
}

/// Returns the `share` quantile (0 to 1) of `sorted`, or `None` if it is empty.
pub fn quantile(sorted: &[f64], share: f64) -> Option<f64> {
    let last = sorted.len().checked_sub(1)?;
    let at = (share * sorted.len() as f64) as usize;
    sorted.get(at.min(last)).copied()
}

/// Splits the time range into `parts` equal buckets. Returns one line per quantile, with a point at
/// the middle of each non-empty bucket.
pub fn over_time(points: &[(f64, f64)], parts: usize, quantiles: &[f64]) -> Vec<Vec<(f64, f64)>> {
    let mut lines = vec![Vec::new(); quantiles.len()];
    let Some(span) = range(points.iter().map(|point| point.0)) else {
        return lines;
    };
    let mut buckets = vec![Vec::new(); parts];
    for (x, y) in points {
        buckets[share(*x, span, parts)].push(*y);
    }
    let step = (span.1 - span.0) / parts as f64;
    for (at, bucket) in buckets.iter_mut().enumerate() {
        bucket.sort_by(f64::total_cmp);
        let middle = span.0 + (at as f64 + 0.5) * step;
        for (line, fraction) in lines.iter_mut().zip(quantiles) {
            line.extend(quantile(bucket, *fraction).map(|value| (middle, value)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRID: Grid = Grid {
        columns: 500,
        rows: 120,
    };

    fn million() -> Vec<(f64, f64)> {
        let mut state = 1_u64;
        let mut points = Vec::new();
        for at in 0..1_000_000 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let latency = 50.0 + (state >> 40) as f64 / 1e5;
            points.push((f64::from(at) / 1e4, latency));
        }
        points[123_456].1 = 1.5;
        points[654_321].1 = 98_765.0;
        points
    }

    #[test]
    fn extremes_of_every_column_are_kept() {
        let points = million();
        let dots = thin(&points, GRID);
        assert!(dots.len() <= 30_000, "too many dots: {}", dots.len());
        for extreme in [123_456, 654_321] {
            let (x, y) = points[extreme];
            assert!(dots.iter().any(|dot| (dot.x, dot.y) == (x, y)), "{x} {y}");
        }
        let cell_map = CellMap::of(&points, GRID).expect("there are points");
        let column = |x| share(x, cell_map.x, GRID.columns);
        let mut kept = vec![(f64::MAX, f64::MIN); GRID.columns];
        let widen = |range: &mut (f64, f64), y: f64| *range = (range.0.min(y), range.1.max(y));
        dots.iter()
            .for_each(|dot| widen(&mut kept[column(dot.x)], dot.y));
        let mut all = vec![(f64::MAX, f64::MIN); GRID.columns];
        points
            .iter()
            .for_each(|(x, y)| widen(&mut all[column(*x)], *y));
        assert_eq!(kept, all);
    }

    #[test]
    fn dot_counts_all_operations_of_its_cell() {
        let points: Vec<(f64, f64)> = (0..1000).map(|_| (1.0, 7.0)).collect();
        let dots = thin(&points, GRID);
        let one = Dot {
            x: 1.0,
            y: 7.0,
            count: 1000,
        };
        assert_eq!(dots, [one]);
        assert!(thin(&[], GRID).is_empty());
    }

    #[test]
    fn quantiles_are_computed_per_bucket() {
        let points: Vec<(f64, f64)> = (0..100)
            .map(|at| (f64::from(at), f64::from(at % 50)))
            .collect();
        let lines = over_time(&points, 2, &[0.5, 0.99]);
        assert_eq!(lines[0], [(24.75, 25.0), (74.25, 25.0)]);
        assert_eq!(lines[1], [(24.75, 49.0), (74.25, 49.0)]);
        assert_eq!(over_time(&[], 2, &[0.5]), [Vec::new()]);
    }
}
