//! Latency histograms per command, for `INFO latencystats` and LATENCY HISTOGRAM.
//!
//! Durations below 16 µs have a bucket each. Above that, each power of two is divided into eight
//! buckets. A bucket is reported by its upper bound, which is at most 12.5 % or 1 µs too high.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rkv_kv::PerThread;
use rkv_resp::{Name, table};
use smallvec::SmallVec;

/// The logarithm of the number of buckets per power of two.
const PRECISION_BITS: u32 = 3;
/// Longer durations, above about 67 s, are counted as this one.
const MAX_US: u64 = (1 << 26) - 1;
const BUCKETS: usize = bucket_of(MAX_US) + 1;
/// Number of a turn's latest samples that are searched for one with the same command and bucket.
const MERGE_WINDOW: usize = 8;

const DEFAULT_PERCENTILES: [f64; 3] = [50.0, 99.0, 99.9];
/// Maximum number of values in `latency-tracking-info-percentiles`.
const MAX_PERCENTILES: usize = 100;

const fn bucket_of(us: u64) -> usize {
    let shift = (us | 1).ilog2().saturating_sub(PRECISION_BITS);
    ((shift as usize) << PRECISION_BITS) + (us >> shift) as usize
}

/// Returns the exclusive upper bound of a bucket in microseconds.
fn bound_us(bucket: usize) -> u64 {
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    ((bucket - (shift << PRECISION_BITS)) as u64 + 1) << shift
}

/// The latencies of one connection in one turn.
#[derive(Debug, Default)]
pub(crate) struct TurnLatencies(SmallVec<[Sample; 4]>);

#[derive(Debug)]
struct Sample {
    name: Name,
    bucket: u8,
    calls: u32,
}

impl TurnLatencies {
    pub(crate) fn record(&mut self, name: Name, us: u64) {
        let bucket = bucket_of(us.min(MAX_US)) as u8;
        let mut latest = self.0.iter_mut().rev().take(MERGE_WINDOW);
        match latest.find(|it| it.bucket == bucket && it.name == name) {
            Some(sample) => sample.calls += 1,
            None => self.0.push(Sample {
                name,
                bucket,
                calls: 1,
            }),
        }
    }
}

/// The histograms of all connections, and their settings.
#[derive(Default)]
pub(crate) struct LatencyStats {
    histograms: PerThread<OnceLock<PerCommand>>,
    is_disabled: AtomicBool,
    /// `None` for the default.
    percentiles: Mutex<Option<Vec<f64>>>,
}

/// Histograms indexed by [`Name`]. Each is allocated at its command's first call.
type PerCommand = Box<[OnceLock<Box<[AtomicU64; BUCKETS]>>]>;

impl LatencyStats {
    /// Drains a connection's samples into the histograms.
    pub(crate) fn add(&self, turn: &mut TurnLatencies) {
        if !turn.0.is_empty() && self.is_enabled() {
            let per_command = || table::all().map(|_| OnceLock::new()).collect();
            let histograms = self.histograms.mine().get_or_init(per_command);
            for sample in &turn.0 {
                let empty = || Box::new([const { AtomicU64::new(0) }; BUCKETS]);
                let buckets = histograms[sample.name.index()].get_or_init(empty);
                buckets[usize::from(sample.bucket)]
                    .fetch_add(sample.calls.into(), Ordering::Relaxed);
            }
        }
        turn.0.clear();
    }

    fn buckets_of(&self, name: Name) -> impl Iterator<Item = &[AtomicU64; BUCKETS]> {
        let threads = self.histograms.all();
        threads.filter_map(move |it| it.get()?[name.index()].get().map(|buckets| &**buckets))
    }

    /// Returns the histogram of a command; `None` if no call was recorded.
    pub(crate) fn histogram(&self, name: Name) -> Option<Histogram> {
        let mut totals = [0; BUCKETS];
        for buckets in self.buckets_of(name) {
            for (total, calls) in totals.iter_mut().zip(buckets) {
                *total += calls.load(Ordering::Relaxed);
            }
        }
        let used = totals.into_iter().enumerate().filter(|it| it.1 > 0);
        let cumulative = used.scan(0, |sum, (bucket, calls)| {
            *sum += calls;
            Some((bound_us(bucket), *sum))
        });
        Some(Histogram(cumulative.collect())).filter(|it| it.calls() > 0)
    }

    /// Returns the lines of `INFO latencystats`.
    pub(crate) fn info(&self) -> Vec<(String, String)> {
        if !self.is_enabled() {
            return Vec::new();
        }
        let percentiles = self.percentiles();
        let line = |name: Name| {
            let histogram = self.histogram(name)?;
            let value = |it: &f64| format!("p{it}={}.000", histogram.percentile_us(*it));
            let values = Vec::from_iter(percentiles.iter().map(value));
            let field = format!("latency_percentiles_usec_{}", name.spec().text);
            Some((field, values.join(",")))
        };
        table::all().filter_map(|spec| line(spec.name)).collect()
    }

    /// CONFIG RESETSTAT
    pub(crate) fn reset(&self) {
        let histograms = table::all().flat_map(|spec| self.buckets_of(spec.name));
        for calls in histograms.flatten() {
            calls.store(0, Ordering::Relaxed);
        }
    }

    /// Returns `latency-tracking`.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.is_disabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_disabled.store(!is_enabled, Ordering::Relaxed);
    }

    fn percentiles(&self) -> Vec<f64> {
        let percentiles = self.percentiles.lock().clone();
        percentiles.unwrap_or_else(|| DEFAULT_PERCENTILES.to_vec())
    }

    /// Returns `latency-tracking-info-percentiles`.
    pub(crate) fn percentiles_text(&self) -> String {
        format_percentiles(&self.percentiles())
    }

    /// Sets the percentiles to a result of [`normalize_percentiles`].
    pub(crate) fn set_percentiles(&self, text: &str) {
        *self.percentiles.lock() = parse_percentiles(text).ok();
    }
}

/// Validates a value of `latency-tracking-info-percentiles`, and returns it as CONFIG GET shows it.
pub(crate) fn normalize_percentiles(text: &str) -> Result<String, &'static str> {
    parse_percentiles(text).map(|it| format_percentiles(&it))
}

fn parse_percentiles(text: &str) -> Result<Vec<f64>, &'static str> {
    let parse = |(at, word): (usize, &str)| match word.parse::<f64>() {
        _ if at >= MAX_PERCENTILES => Err("too many percentiles"),
        // Redis shows six decimals, and `abs` removes the sign of -0.
        Ok(value @ 0.0..=100.0) => Ok((value.abs() * 1e6).round() / 1e6),
        Ok(value) if !value.is_nan() => {
            Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]")
        }
        _ => Err("Invalid latency-tracking-info-percentiles parameters"),
    };
    text.split_ascii_whitespace()
        .enumerate()
        .map(parse)
        .collect()
}

fn format_percentiles(percentiles: &[f64]) -> String {
    Vec::from_iter(percentiles.iter().map(f64::to_string)).join(" ")
}

/// The upper bound in microseconds and the cumulative calls of each bucket that is not empty.
pub(crate) struct Histogram(Vec<(u64, u64)>);

impl Histogram {
    pub(crate) fn calls(&self) -> u64 {
        self.0.last().map_or(0, |(_, calls)| *calls)
    }

    fn percentile_us(&self, percentile: f64) -> u64 {
        let rank = (percentile / 100.0 * self.calls() as f64).round() as u64;
        let bucket = self.0.iter().find(|(_, calls)| *calls >= rank);
        bucket.or(self.0.last()).map_or(0, |(us, _)| *us)
    }

    /// Returns the bounds and cumulative calls of buckets that double in size, without empty ones.
    pub(crate) fn by_power_of_two(&self) -> impl Iterator<Item = (u64, u64)> {
        let bound = |bucket: &(u64, u64)| bucket.0.next_power_of_two();
        let groups = self.0.chunk_by(move |a, b| bound(a) == bound(b));
        groups.filter_map(move |group| group.last().map(|it| (bound(it), it.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(stats: &LatencyStats, name: Name, durations: impl IntoIterator<Item = u64>) {
        let mut turn = TurnLatencies::default();
        durations.into_iter().for_each(|us| turn.record(name, us));
        stats.add(&mut turn);
    }

    #[test]
    fn bucket_bound_is_slightly_above_the_duration() {
        for us in (0..5_000).chain([1 << 20, (1 << 20) - 1, MAX_US]) {
            let bound = bound_us(bucket_of(us));
            assert!(us < bound && bound <= us + (us / 8).max(1), "{us}: {bound}");
        }
    }

    #[test]
    fn percentiles_cover_all_threads() {
        let stats = LatencyStats::default();
        std::thread::scope(|scope| {
            scope.spawn(|| record(&stats, Name::GET, [3; 980]));
            scope.spawn(|| record(&stats, Name::GET, [1_000; 19]));
        });
        record(&stats, Name::GET, [u64::MAX]);
        let line = |values: &str| [("latency_percentiles_usec_get".into(), values.into())];
        assert_eq!(stats.info(), line("p50=4.000,p99=1024.000,p99.9=1024.000"));
        stats.set_percentiles("0 100");
        assert_eq!(stats.info(), line("p0=4.000,p100=67108864.000"));
        stats.reset();
        assert_eq!(stats.info(), []);
    }

    #[test]
    fn histogram_is_cumulative_by_power_of_two() {
        let stats = LatencyStats::default();
        record(&stats, Name::SET, [0, 2, 3, 70, 100, 127, 128]);
        let buckets = Vec::from_iter(stats.histogram(Name::SET).unwrap().by_power_of_two());
        assert_eq!(buckets, [(1, 1), (4, 3), (128, 6), (256, 7)]);
    }

    #[test]
    fn nothing_is_recorded_while_tracking_is_off() {
        let stats = LatencyStats::default();
        stats.set_enabled(false);
        record(&stats, Name::SET, [1]);
        stats.set_enabled(true);
        assert_eq!(stats.info(), []);
    }

    #[test]
    fn percentiles_are_normalized_or_rejected() {
        let normalized = normalize_percentiles(" -0.0 50.0  99.99 1e2 1e-300");
        assert_eq!(normalized.as_deref(), Ok("0 50 99.99 100 0"));
        for text in ["a", "nan", "101", "-1", &"1 ".repeat(MAX_PERCENTILES + 1)] {
            assert!(normalize_percentiles(text).is_err(), "{text}");
        }
    }
}
