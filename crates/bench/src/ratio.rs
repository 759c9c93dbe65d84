//! Compares two targets over all rounds.

use serde::Serialize;

/// The ratio between the target's result and the second target's, computed per round. Above 1, the
/// target is better.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Ratio {
    /// The compared metric: `throughput`, or `median latency` in an open loop, where throughput is
    /// fixed.
    pub of: &'static str,
    /// The median over all rounds.
    pub median: f64,
    /// The ratio in the worst round.
    pub lowest: f64,
    /// The ratio in the best round.
    pub highest: f64,
    /// Number of rounds with a finite ratio.
    pub rounds: usize,
}

impl Ratio {
    /// Summarizes the per-round `ratios`. Returns `None` if none is finite.
    pub(crate) fn new(of: &'static str, mut ratios: Vec<f64>) -> Option<Ratio> {
        ratios.retain(|ratio| ratio.is_finite());
        ratios.sort_by(f64::total_cmp);
        let (lowest, highest) = (*ratios.first()?, *ratios.last()?);
        let middle = ratios.len() / 2;
        let median = match ratios.len() % 2 {
            1 => ratios[middle],
            _ => f64::midpoint(ratios[middle - 1], ratios[middle]),
        };
        Some(Ratio {
            of,
            median,
            lowest,
            highest,
            rounds: ratios.len(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_resists_outliers_and_ignores_non_finite_ratios() {
        let of = |ratios: &[f64]| {
            let ratio = Ratio::new("throughput", ratios.to_vec())?;
            Some((ratio.lowest, ratio.median, ratio.highest, ratio.rounds))
        };
        assert_eq!(of(&[9.0, 1.0, 1.5]), Some((1.0, 1.5, 9.0, 3)));
        assert_eq!(of(&[2.0, 1.0]), Some((1.0, 1.5, 2.0, 2)));
        assert_eq!(
            of(&[f64::INFINITY, f64::NAN, 2.0]),
            Some((2.0, 2.0, 2.0, 1))
        );
        assert_eq!(of(&[]), None);
    }
}
