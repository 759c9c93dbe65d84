//! Maps values to axis positions and chooses ticks.

/// The mapping from values to positions on an axis.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Scale {
    /// A linear scale.
    Linear(Range, Unit),
    /// A logarithmic scale.
    Log(Range, Unit),
    /// A percentile scale on which 90, 99, 99.9 and so on are equally spaced. Holds the number of
    /// nines at the end of the axis.
    Nines(f64),
}

/// The minimum and maximum of an axis.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Range {
    pub least: f64,
    pub most: f64,
}

impl Range {
    fn new(least: f64, most: f64) -> Range {
        Range { least, most }
    }

    /// Returns the minimum and the maximum.
    fn bounds(self) -> (f64, f64) {
        (self.least, self.most)
    }
}

/// The format of tick labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A count, with the suffixes k and M.
    Count,
    /// Microseconds, shown as µs, ms or s.
    Microseconds,
}

/// A tick with its grid line.
#[derive(Debug, Clone, PartialEq)]
pub struct Tick {
    /// The position on the axis, from 0 to 1.
    pub place: f64,
    /// The label; `None` for a minor tick.
    pub label: Option<String>,
}

/// Approximate number of ticks on a linear axis.
const TICKS: f64 = 8.0;
/// A logarithmic axis that spans at most this many decades also labels the 2 and 5 of each.
const DECADES_WITH_STEPS: f64 = 2.6;

impl Scale {
    /// Returns a linear scale from 0 to a round number that is at least `max`.
    pub fn from_zero(max: f64, unit: Unit) -> Scale {
        let step = step(max.max(f64::MIN_POSITIVE), TICKS);
        let range = Range::new(0.0, (max / step).ceil().max(1.0) * step);
        Scale::Linear(range, unit)
    }

    /// Returns a linear scale from 0 to exactly `max`.
    pub fn up_to(max: f64, unit: Unit) -> Scale {
        let max = max.max(f64::MIN_POSITIVE);
        Scale::Linear(Range::new(0.0, max), unit)
    }

    /// Returns a logarithmic scale that covers the positive `values`, extended to round numbers.
    pub fn log_around(values: impl Iterator<Item = f64>, unit: Unit) -> Scale {
        let values = values.filter(|value| value.is_finite() && *value > 0.0);
        let start = (f64::INFINITY, 0.0);
        let (min, max) = values.fold(start, |(min, max), value| {
            (f64::min(min, value), f64::max(max, value))
        });
        let (min, max) = match max > 0.0 {
            true => (round_down(min), round_up(max)),
            false => (1.0, 10.0),
        };
        let max = if max <= min { min * 10.0 } else { max };
        Scale::Log(Range::new(min, max), unit)
    }

    /// Returns a percentile scale that covers the highest of `percentiles` below 100.
    pub fn nines(percentiles: impl Iterator<Item = f64>) -> Scale {
        let below = percentiles.filter(|percentile| *percentile < 100.0);
        let max = below.map(nines_of).fold(2.0, f64::max);
        // Leave space for the maximum to the right of the last percentile.
        Scale::Nines(max.min(9.0) + 0.35)
    }

    /// Returns the position of `value` on the axis, clamped to the range 0 to 1.
    pub fn fraction(&self, value: f64) -> f64 {
        let fraction = match *self {
            Scale::Linear(range, _) => {
                let (min, max) = range.bounds();
                (value - min) / (max - min)
            }
            Scale::Log(range, _) => {
                let (min, max) = range.bounds();
                (value.max(min) / min).log10() / (max / min).log10()
            }
            Scale::Nines(max) => nines_of(value) / max,
        };
        fraction.clamp(0.0, 1.0)
    }

    /// Returns whether `value` is within the axis range.
    pub fn shows(&self, value: f64) -> bool {
        match *self {
            Scale::Linear(range, _) | Scale::Log(range, _) => {
                (range.least..=range.most).contains(&value)
            }
            Scale::Nines(_) => (0.0..=100.0).contains(&value),
        }
    }

    /// Returns the ticks of the axis.
    pub fn ticks(&self) -> Vec<Tick> {
        let tick = |value: f64, label: Option<String>| Tick {
            place: self.fraction(value),
            label,
        };
        match *self {
            Scale::Linear(range, unit) => {
                let (min, max) = range.bounds();
                let step = step(max - min, TICKS);
                let first = (min / step).ceil() as i64;
                let last = (max / step * (1.0 + 1e-9)).floor() as i64;
                let values = (first..=last).map(|at| at as f64 * step);
                values
                    .map(|value| tick(value, Some(unit.text(value))))
                    .collect()
            }
            Scale::Log(range, unit) => {
                let (min, max) = range.bounds();
                let with_steps = (max / min).log10() <= DECADES_WITH_STEPS;
                log_values(min, max)
                    .map(|(value, digit)| {
                        let has_label = digit == 1 || with_steps && (digit == 2 || digit == 5);
                        tick(value, has_label.then(|| unit.text(value)))
                    })
                    .collect()
            }
            Scale::Nines(max) => nines_ticks(max)
                .into_iter()
                .map(|(value, label)| tick(value, Some(label)))
                .collect(),
        }
    }
}

impl Unit {
    /// Formats `value` as a tick label.
    pub fn text(self, value: f64) -> String {
        match self {
            Unit::Count if value >= 1e6 => format!("{}M", short(value / 1e6)),
            Unit::Count if value >= 1e3 => format!("{}k", short(value / 1e3)),
            Unit::Count => short(value),
            Unit::Microseconds if value >= 1e6 => format!("{} s", short(value / 1e6)),
            Unit::Microseconds if value >= 1e3 => format!("{} ms", short(value / 1e3)),
            Unit::Microseconds => format!("{} µs", short(value)),
        }
    }
}

/// Formats `value` with up to three decimals and no trailing zeros.
fn short(value: f64) -> String {
    let text = format!("{value:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Returns a round step (1, 2 or 5 times a power of ten) that divides `span` into about `ticks`
/// intervals.
fn step(span: f64, ticks: f64) -> f64 {
    let raw = span / ticks;
    let decade = 10_f64.powf(raw.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0];
    let fits = steps.into_iter().find(|step| step * decade >= raw);
    fits.unwrap_or(10.0) * decade
}

fn round_down(value: f64) -> f64 {
    let decade = 10_f64.powf(value.log10().floor());
    let steps = [5.0, 2.0, 1.0].map(|step| step * decade);
    let below = steps.into_iter().find(|step| *step <= value * (1.0 + 1e-9));
    below.unwrap_or(decade)
}

fn round_up(value: f64) -> f64 {
    let decade = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * decade);
    let above = steps.into_iter().find(|step| *step >= value * (1.0 - 1e-9));
    above.unwrap_or(decade * 10.0)
}

/// Returns the single-digit multiples of powers of ten within the range, each with its digit.
fn log_values(min: f64, max: f64) -> impl Iterator<Item = (f64, i32)> {
    let first = min.log10().floor() as i32;
    let last = max.log10().ceil() as i32;
    let all = (first..=last)
        .flat_map(|power| (1..10).map(move |digit| (f64::from(digit) * 10_f64.powi(power), digit)));
    all.filter(move |(value, _)| *value >= min * (1.0 - 1e-9) && *value <= max * (1.0 + 1e-9))
}

/// Returns the number of nines: 1 for 90, 2 for 99, 3 for 99.9. For 100, the result is beyond the
/// end of any axis.
fn nines_of(percentile: f64) -> f64 {
    (100.0 / (100.0 - percentile).max(f64::MIN_POSITIVE)).log10()
}

fn nines_ticks(max: f64) -> Vec<(f64, String)> {
    let mut ticks = vec![(0.0, "0 %".to_owned()), (50.0, "50 %".to_owned())];
    let mut nines = 1;
    // Omit ticks that would overlap the label of the maximum.
    while f64::from(nines) <= max - 0.3 {
        let percentile = 100.0 - 10_f64.powi(2 - nines);
        let digits = usize::try_from(nines - 2).unwrap_or(0);
        ticks.push((percentile, format!("{percentile:.digits$} %")));
        nines += 1;
    }
    ticks.push((100.0, "max".to_owned()));
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(scale: Scale) -> Vec<String> {
        scale
            .ticks()
            .into_iter()
            .filter_map(|tick| tick.label)
            .collect()
    }

    #[test]
    fn ticks_are_round_and_have_units() {
        assert_eq!(
            labels(Scale::from_zero(18_500.0, Unit::Count)),
            ["0", "5k", "10k", "15k", "20k"]
        );
        let wide = Scale::log_around([130.0, 42_000.0].into_iter(), Unit::Microseconds);
        assert_eq!(labels(wide), ["100 µs", "1 ms", "10 ms"]);
        let narrow = Scale::log_around([130.0, 1_800.0].into_iter(), Unit::Microseconds);
        assert_eq!(
            labels(narrow),
            ["100 µs", "200 µs", "500 µs", "1 ms", "2 ms"]
        );
        let huge = Scale::log_around([3.0, 2e6].into_iter(), Unit::Microseconds);
        assert_eq!(
            labels(huge),
            ["10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "1 s"]
        );
    }

    #[test]
    fn nines_are_equally_spaced() {
        let scale = Scale::nines([50.0, 99.0, 99.99, 100.0].into_iter());
        let fractions = [90.0, 99.0, 99.9, 99.99].map(|value| scale.fraction(value));
        let steps: Vec<f64> = fractions.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(
            steps.iter().all(|step| (step - fractions[0]).abs() < 1e-9),
            "{fractions:?}"
        );
        assert_eq!(scale.fraction(100.0), 1.0);
        assert!(scale.fraction(99.99) < 1.0);
        let expected = ["0 %", "50 %", "90 %", "99 %", "99.9 %", "99.99 %", "max"];
        assert_eq!(labels(scale), expected);
    }

    #[test]
    fn empty_and_single_value_inputs_give_valid_scales() {
        for scale in [
            Scale::log_around(std::iter::empty(), Unit::Microseconds),
            Scale::log_around([100.0].into_iter(), Unit::Microseconds),
            Scale::log_around([0.0, 0.0].into_iter(), Unit::Microseconds),
            Scale::from_zero(0.0, Unit::Count),
            Scale::nines(std::iter::empty()),
        ] {
            for value in [0.0, 1.0, 100.0, 1e12] {
                let fraction = scale.fraction(value);
                assert!(
                    (0.0..=1.0).contains(&fraction),
                    "{scale:?} {value} {fraction}"
                );
            }
            assert!(scale.ticks().len() < 50, "{scale:?}");
        }
    }
}
