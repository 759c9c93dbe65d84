//! Medians and spreads of several rounds.

use serde::Serialize;

/// The median and the range of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub lowest: f64,
    /// The maximum.
    pub highest: f64,
}

/// Returns the spread of `figures`, which must not be NaN. `None` if there are none.
pub fn spread(figures: &[f64]) -> Option<Spread> {
    let mut sorted = figures.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (lowest, highest) = (*sorted.first()?, *sorted.last()?);
    let middle = sorted.len() / 2;
    let median = match sorted.len() % 2 {
        0 => f64::midpoint(sorted[middle - 1], sorted[middle]),
        _ => sorted[middle],
    };
    Some(Spread {
        median,
        lowest,
        highest,
    })
}

/// Returns the nearest-rank quantile for `share`, between 0 and 1. `None` if `figures` is empty.
pub fn quantile(figures: &mut [f64], share: f64) -> Option<f64> {
    figures.sort_by(f64::total_cmp);
    let at = (share * figures.len() as f64).ceil() as usize;
    figures.get(at.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_independent_of_input_order() {
        let five = spread(&[1.4, 0.9, 1.1, 7.0, 1.0]).expect("there are figures");
        assert_eq!((five.lowest, five.median, five.highest), (0.9, 1.1, 7.0));
        let two = spread(&[3.0, 1.0]).expect("there are figures");
        assert_eq!((two.lowest, two.median, two.highest), (1.0, 2.0, 3.0));
        assert_eq!(spread(&[]), None);
    }

    #[test]
    fn quantiles_use_the_nearest_rank() {
        let mut hundred: Vec<f64> = (1..=100).rev().map(f64::from).collect();
        assert_eq!(quantile(&mut hundred, 0.99), Some(99.0));
        assert_eq!(quantile(&mut hundred, 1.0), Some(100.0));
        assert_eq!(quantile(&mut hundred, 0.0), Some(1.0));
        assert_eq!(quantile(&mut [], 0.5), None);
    }
}
