//! Turns two readings of a node's counters into one sample of rates and gauges.

use rkv_kv::metrics::{BOUNDS_US, HistogramSnapshot, Metrics, Op};
use serde::{Deserialize, Serialize};

/// The time between samples.
pub(crate) const INTERVAL_MS: u64 = 5_000;
/// Readings that are further apart yield no rates: an average would hide that the node stalled.
const MAX_READING_GAP_MS: u64 = 2 * INTERVAL_MS;

/// A node's counters and gauges at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reading {
    /// Monotonic time.
    pub(crate) now_ms: u64,
    pub(crate) requests: Metrics,
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) connections: u64,
    pub(crate) data_bytes: Option<u64>,
}

/// A node's activity during one interval. `None` means unknown.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    /// The end of the interval in cluster time, a multiple of [`INTERVAL_MS`].
    pub(crate) at_ms: u64,
    pub(crate) reads_per_s: Option<f32>,
    pub(crate) writes_per_s: Option<f32>,
    pub(crate) failed_per_s: Option<f32>,
    /// The 99th percentile of successful reads. `None` if there were none.
    pub(crate) read_p99_us: Option<u32>,
    pub(crate) write_p99_us: Option<u32>,
    /// 100 is one core.
    pub(crate) cpu_percent: Option<f32>,
    pub(crate) memory_bytes: Option<u64>,
    /// Open Redis connections.
    pub(crate) connections: Option<u32>,
    /// The size of the store.
    pub(crate) data_bytes: Option<u64>,
}

impl Sample {
    /// Returns the sample for the time from `before` to `now`. Without a recent earlier reading it
    /// has only gauges.
    pub(crate) fn between(at_ms: u64, before: Option<&Reading>, now: &Reading) -> Sample {
        let gauges = Sample {
            at_ms,
            memory_bytes: now.memory_bytes,
            connections: u32::try_from(now.connections).ok(),
            data_bytes: now.data_bytes,
            ..Sample::default()
        };
        let elapsed_ms = |before: &Reading| now.now_ms.saturating_sub(before.now_ms);
        let is_recent = |it: &&Reading| (1..=MAX_READING_GAP_MS).contains(&elapsed_ms(it));
        let Some(before) = before.filter(is_recent) else {
            return gauges;
        };
        let per_s = |amount: f64| {
            let rate = amount * 1_000.0 / elapsed_ms(before) as f64;
            ((rate * 10.0).round() / 10.0) as f32
        };
        let rate = |counts: fn(Op, bool) -> bool| {
            let total = |reading: &Reading| -> u64 {
                let all = reading.requests.requests.iter();
                let counted = all.filter(|((op, result), _)| counts(*op, result.is_ok()));
                counted.map(|(_, count)| count).sum()
            };
            Some(per_s(total(now).saturating_sub(total(before)) as f64))
        };
        let cpu_seconds = now.cpu_seconds.zip(before.cpu_seconds);
        Sample {
            reads_per_s: rate(|op, _| op == Op::Get),
            writes_per_s: rate(|op, _| matches!(op, Op::Put | Op::Delete)),
            failed_per_s: rate(|_, is_ok| !is_ok),
            read_p99_us: p99_us(&latencies(before, now, &[Op::Get])),
            write_p99_us: p99_us(&latencies(before, now, &[Op::Put, Op::Delete])),
            cpu_percent: cpu_seconds.map(|(now, before)| per_s(100.0 * (now - before))),
            ..gauges
        }
    }
}

/// Returns the latencies of the successful `ops` between two readings.
fn latencies(before: &Reading, now: &Reading, ops: &[Op]) -> HistogramSnapshot {
    let mut sum = HistogramSnapshot::default();
    for op in ops {
        let [before, now] = [before, now].map(|reading| {
            let histogram = reading.requests.durations.get(&(*op, true));
            histogram.copied().unwrap_or_default().buckets
        });
        for ((sum, before), now) in sum.buckets.iter_mut().zip(before).zip(now) {
            *sum += now.saturating_sub(before);
        }
    }
    sum
}

/// Returns the 99th percentile, interpolated within its bucket. `None` if the histogram is empty.
fn p99_us(histogram: &HistogramSnapshot) -> Option<u32> {
    let rank = 0.99 * histogram.count() as f64;
    let (mut lower_us, mut below) = (0, 0);
    for (index, count) in histogram.buckets.into_iter().enumerate() {
        let upper_us = BOUNDS_US.get(index).copied().unwrap_or(lower_us);
        if count > 0 && (below + count) as f64 >= rank {
            let fraction = (rank - below as f64) / count as f64;
            return Some(
                (lower_us as f64 + fraction * (upper_us - lower_us) as f64).round() as u32,
            );
        }
        (lower_us, below) = (upper_us, below + count);
    }
    None
}

#[cfg(test)]
mod tests {
    use rkv_kv::metrics::RequestResult;

    use super::*;

    /// Returns a reading after `gets` reads of 500 to 1000 µs, and half as many failed writes.
    fn reading(now_ms: u64, gets: u64) -> Reading {
        let mut histogram = HistogramSnapshot::default();
        histogram.buckets[9] = gets;
        let requests = Metrics {
            requests: [
                ((Op::Get, RequestResult::NotFound), gets),
                ((Op::Put, RequestResult::Timeout), gets / 2),
            ]
            .into(),
            durations: [((Op::Get, true), histogram)].into(),
            ..Metrics::default()
        };
        Reading {
            now_ms,
            requests,
            cpu_seconds: Some(now_ms as f64 / 4_000.0),
            memory_bytes: Some(7),
            ..Reading::default()
        }
    }

    #[test]
    fn rates_and_latency_cover_only_the_interval() {
        let sample = Sample::between(0, Some(&reading(1_000, 100)), &reading(6_000, 1_100));
        let rates = [sample.reads_per_s, sample.writes_per_s, sample.failed_per_s];
        assert_eq!(rates, [200.0, 100.0, 100.0].map(Some));
        assert_eq!((sample.read_p99_us, sample.write_p99_us), (Some(995), None));
        assert_eq!(sample.cpu_percent, Some(25.0));
        let idle = Sample::between(0, Some(&reading(1_000, 100)), &reading(6_000, 100));
        assert_eq!((idle.reads_per_s, idle.read_p99_us), (Some(0.0), None));
    }

    #[test]
    fn rates_are_unknown_after_a_start_or_a_stall() {
        for before in [None, Some(reading(1_000, 100))] {
            let sample = Sample::between(0, before.as_ref(), &reading(60_000, 200));
            assert_eq!((sample.reads_per_s, sample.cpu_percent), (None, None));
            assert_eq!(sample.memory_bytes, Some(7));
        }
    }

    #[test]
    fn latency_beyond_the_last_bound_is_reported_as_that_bound() {
        let mut histogram = HistogramSnapshot::default();
        histogram.buckets[BOUNDS_US.len()] = 3;
        assert_eq!(p99_us(&histogram), Some(5_000_000));
    }
}
