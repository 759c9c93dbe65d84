//! Measures the lag and prints progress.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::output::Output;
use crate::output::table;

/// The interval between two progress messages.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The silence from which it is reported. An idle source sends PING every 10 seconds.
const NOTABLE_SILENCE: Duration = Duration::from_secs(12);
/// Maximum number of observations. With more, the lag is overestimated.
const MAX_OBSERVATIONS: usize = 10_000;

/// The part of the stream that has been received but not applied.
pub(super) struct Backlog {
    pub(super) bytes: u64,
    /// The age of its first byte.
    pub(super) delay: Duration,
    /// The time since anything arrived.
    pub(super) silence: Duration,
}

/// The times at which the offsets that have not been applied arrived.
#[derive(Default)]
pub(super) struct Lag(VecDeque<(u64, Instant)>);

impl Lag {
    /// Returns how long the oldest unapplied command has waited.
    pub(super) fn observe(&mut self, now: Instant, received: u64, applied: u64) -> Duration {
        let is_full = self.0.len() >= MAX_OBSERVATIONS;
        match self.0.back_mut() {
            Some((offset, _)) if is_full || *offset == received => *offset = received,
            _ => self.0.push_back((received, now)),
        }
        self.0
            .drain(..self.0.partition_point(|(offset, _)| *offset <= applied));
        self.0.front().map_or(Duration::ZERO, |(_, at)| now - *at)
    }
}

/// Prints a message at most once per interval, and never the same one twice in a row.
pub(super) struct Reporter {
    output: Output,
    last: Option<(Instant, String)>,
}

impl Reporter {
    pub(super) fn new(output: Output) -> Reporter {
        Reporter { output, last: None }
    }

    pub(super) fn report(&mut self, text: impl FnOnce() -> String) {
        if self
            .last
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= REPORT_INTERVAL)
        {
            let text = text();
            if self.last.as_ref().is_none_or(|(_, last)| *last != text) {
                self.output.inform(&text);
            }
            self.last = Some((Instant::now(), text));
        }
    }

    /// Reports the applied offset and what remains.
    pub(super) fn following(&mut self, offset: u64, backlog: &Backlog) {
        let Backlog {
            bytes,
            delay,
            silence,
        } = *backlog;
        self.report(|| {
            let (bytes, ms) = (table::bytes(bytes), delay.as_millis());
            let mut text = format!("following: offset {offset}, lag {bytes} and {ms} ms");
            if silence >= NOTABLE_SILENCE {
                text += &format!("; the source has been silent for {} s", silence.as_secs());
            }
            text
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_unapplied_offset() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        let observations = [(0, 10, 0), (1, 20, 5), (3, 30, 10), (4, 30, 30)];
        let delays = observations.map(|(seconds, received, applied)| {
            let now = start + Duration::from_secs(seconds);
            lag.observe(now, received, applied).as_secs()
        });
        assert_eq!(delays, [0, 1, 2, 0]);
    }
}
