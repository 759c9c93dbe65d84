//! Detects whether a client pipelines its requests, which decides the runtime that serves it.

/// A connection counts as pipelined once its moving average of requests per turn reaches this
/// value. Fixed point, in units of 1/16.
const PIPELINED_MIN_DEPTH: u32 = 4 * 16;

/// A connection stops counting as pipelined once the average falls to this value.
const UNPIPELINED_MAX_DEPTH: u32 = 2 * 16;

/// Cap on one turn's sample, so that a single large pipeline does not cause a migration.
const MAX_SAMPLE: u32 = 32 * 16;

/// Each turn contributes the reciprocal of this value to the moving average.
const SMOOTHING: u32 = 16;

/// Local reads of this many budget steps count as one more request.
const STEPS_PER_REQUEST: u64 = 200;

/// The traffic pattern of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TrafficPattern {
    /// One or a few requests at a time.
    #[default]
    Calls,
    /// Many requests at a time, or reads that take as long.
    Pipelines,
}

/// Detects the traffic pattern of a connection.
#[derive(Debug, Default)]
pub(crate) struct PatternDetector {
    /// The moving average of requests per turn, in units of 1/16.
    depth: u32,
    now: TrafficPattern,
}

impl PatternDetector {
    /// Records the requests of a turn, and the budget steps of the local reads since the last one.
    pub(crate) fn record_work(&mut self, requests: u64, read_steps: u64) {
        self.record(requests + read_steps / STEPS_PER_REQUEST);
    }

    fn record(&mut self, requests: u64) {
        if requests == 0 {
            return;
        }
        let requests = u32::try_from(requests).unwrap_or(MAX_SAMPLE);
        let depth = requests.saturating_mul(16).min(MAX_SAMPLE);
        self.depth = (self.depth * (SMOOTHING - 1) + depth) / SMOOTHING;
        self.now = match self.now {
            TrafficPattern::Calls if self.depth >= PIPELINED_MIN_DEPTH => TrafficPattern::Pipelines,
            TrafficPattern::Pipelines if self.depth <= UNPIPELINED_MAX_DEPTH => {
                TrafficPattern::Calls
            }
            same => same,
        };
    }

    pub(crate) fn now(&self) -> TrafficPattern {
        self.now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reads_count_as_pipelines() {
        for (steps, pattern) in [
            (100, TrafficPattern::Calls),
            (2_000, TrafficPattern::Pipelines),
        ] {
            let mut pattern_detector = PatternDetector::default();
            (0..20).for_each(|_| pattern_detector.record_work(1, steps));
            assert_eq!(pattern_detector.now(), pattern);
        }
    }

    #[test]
    fn pattern_changes_only_after_sustained_traffic() {
        let mut pattern_detector = PatternDetector::default();
        pattern_detector.record(8);
        for _ in 0..100 {
            pattern_detector.record(1);
        }
        pattern_detector.record(1_000);
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Calls,
            "one burst changes nothing"
        );
        for _ in 0..10 {
            pattern_detector.record(16);
        }
        assert_eq!(pattern_detector.now(), TrafficPattern::Pipelines);
        for _ in 0..100 {
            pattern_detector.record(3);
            pattern_detector.record(0);
        }
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Pipelines,
            "an intermediate depth changes nothing"
        );
        for _ in 0..100 {
            pattern_detector.record(1);
        }
        assert_eq!(pattern_detector.now(), TrafficPattern::Calls);
        for _ in 0..100 {
            pattern_detector.record(3);
        }
        assert_eq!(
            pattern_detector.now(),
            TrafficPattern::Calls,
            "an intermediate depth changes nothing"
        );
    }
}
