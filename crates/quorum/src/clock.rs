//! Hybrid logical clock (HLC) timestamps, which order writes identically on every node.
//!
//! A timestamp's time is wall-clock milliseconds followed by a logical counter (Kulkarni et al.
//! 2014), so it is readable as a time and increases monotonically. Uniqueness comes from the boot
//! ID and sequence number and does not depend on the wall clock.
//!
//! This module never reads a clock. The caller passes the time in, and any value is accepted.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

mod drift;

pub use drift::Drift;

#[doc(hidden)]
pub use crate::compat::clock_names::*;

/// Number of low bits of a hybrid time that hold the logical counter.
const LOGICAL_BITS: u32 = 16;

/// Largest accepted wall-clock time, in the year 6429. This is half the 48-bit range; the other
/// half is headroom, so that the counter cannot overflow even at this limit.
const MAX_WALL_MS: u64 = (1 << 47) - 1;

/// Returns the first hybrid time of the Unix millisecond `wall_ms`.
#[doc(hidden)]
pub fn at(wall_ms: u64) -> u64 {
    wall_ms.min(MAX_WALL_MS) << LOGICAL_BITS
}

/// An HLC timestamp, which identifies one write and totally orders it among all writes. Timestamps
/// compare lexicographically by field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(from = "(u64, u64, u32)", into = "(u64, u64, u32)")]
pub struct Timestamp {
    /// Unix milliseconds in the upper 48 bits, a logical counter in the lower 16.
    pub time: u64,
    /// Boot ID of the issuing node, unique across all nodes and restarts.
    pub boot: u64,
    /// 0 for a regular timestamp, which a boot issues at most once per `time`. Counts up from 1 for
    /// restamps, where another node chose the time, and for all timestamps after the clock was set
    /// back.
    pub seq: u32,
}

impl Timestamp {
    /// Length of the output of [`Timestamp::encode`], in bytes.
    pub const LEN: usize = 20;

    /// Encodes the timestamp in big-endian order, so that encodings sort like timestamps.
    pub fn encode(&self) -> [u8; Timestamp::LEN] {
        let mut bytes = [0; Timestamp::LEN];
        bytes[..8].copy_from_slice(&self.time.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.boot.to_be_bytes());
        bytes[16..].copy_from_slice(&self.seq.to_be_bytes());
        bytes
    }

    /// Decodes the output of [`Timestamp::encode`]. Any 20 bytes are a valid timestamp.
    pub fn decode(bytes: &[u8; Timestamp::LEN]) -> Timestamp {
        let [a, b, c, d, e, f, g, h, rest @ ..] = *bytes;
        let [i, j, k, l, m, n, o, p, seq @ ..] = rest;
        Timestamp {
            time: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            boot: u64::from_be_bytes([i, j, k, l, m, n, o, p]),
            seq: u32::from_be_bytes(seq),
        }
    }

    /// Returns the highest timestamp with the given `time`. Any higher timestamp has a later time.
    pub const fn last_of(time: u64) -> Timestamp {
        Timestamp {
            time,
            boot: u64::MAX,
            seq: u32::MAX,
        }
    }

    /// Returns the wall-clock component in Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        self.time >> LOGICAL_BITS
    }
}

impl From<(u64, u64, u32)> for Timestamp {
    fn from((time, boot, seq): (u64, u64, u32)) -> Timestamp {
        Timestamp { time, boot, seq }
    }
}

impl From<Timestamp> for (u64, u64, u32) {
    fn from(stamp: Timestamp) -> (u64, u64, u32) {
        (stamp.time, stamp.boot, stamp.seq)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}-{:08x}", self.time, self.boot, self.seq)
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error returned when parsing a malformed [`Timestamp`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid timestamp: expected three hexadecimal numbers of 16, 16 and 8 digits, joined by '-'"
)]
pub struct ParseTimestampError;

impl FromStr for Timestamp {
    type Err = ParseTimestampError;

    fn from_str(text: &str) -> Result<Timestamp, ParseTimestampError> {
        fn hex(part: Option<&str>, digits: usize) -> Result<u64, ParseTimestampError> {
            part.filter(|p| p.len() == digits && p.bytes().all(|b| b.is_ascii_hexdigit()))
                .and_then(|p| u64::from_str_radix(p, 16).ok())
                .ok_or(ParseTimestampError)
        }
        let mut parts = text.splitn(3, '-');
        Ok(Timestamp {
            time: hex(parts.next(), 16)?,
            boot: hex(parts.next(), 16)?,
            seq: hex(parts.next(), 8)? as u32,
        })
    }
}

/// A node's hybrid logical clock. It is lock-free and shared by all requests.
#[derive(Debug)]
pub struct Clock {
    boot: u64,
    max_drift_ms: u64,
    /// The highest time issued by this clock or observed from a peer.
    time: AtomicU64,
    /// The last sequence number issued.
    restamps: AtomicU32,
    /// Whether the clock was ever set back, in which case times can repeat.
    was_set_back: AtomicBool,
}

impl Clock {
    /// Creates a clock for the unique boot ID `boot`. A peer's time can advance it at most
    /// `max_drift_ms` past the wall clock.
    pub fn new(boot: u64, max_drift_ms: u64) -> Clock {
        Clock {
            boot,
            max_drift_ms,
            time: AtomicU64::new(0),
            restamps: AtomicU32::new(0),
            was_set_back: AtomicBool::new(false),
        }
    }

    /// Returns a timestamp higher than all earlier results of this method, regardless of `wall_ms`,
    /// unless the clock was [set back](Clock::set_back) in between.
    pub fn now(&self, wall_ms: u64) -> Timestamp {
        let next = |time: u64| (time + 1).max(at(wall_ms));
        let mut time = self.time.load(Ordering::Relaxed);
        while let Err(now) =
            self.time
                .compare_exchange_weak(time, next(time), Ordering::AcqRel, Ordering::Relaxed)
        {
            time = now;
        }
        // Load the flag after the time, so that a thread that got a repeatable time sees it set.
        let seq = match self.was_set_back.load(Ordering::Acquire) {
            true => self.next_seq(),
            false => 0,
        };
        Timestamp {
            time: next(time),
            boot: self.boot,
            seq,
        }
    }

    fn next_seq(&self) -> u32 {
        self.restamps.fetch_add(1, Ordering::AcqRel).wrapping_add(1)
    }

    /// Resets the clock to `wall_ms` after the wall clock was set back. Otherwise hybrid time would
    /// stay ahead until the wall clock caught up. From now on, only the sequence number makes
    /// timestamps unique.
    pub fn set_back(&self, wall_ms: u64) {
        self.was_set_back.store(true, Ordering::Release);
        self.time.store(at(wall_ms), Ordering::Release);
    }

    /// Returns the current hybrid time without advancing it. Sent to peers with every message.
    pub fn reading(&self, wall_ms: u64) -> u64 {
        self.time.load(Ordering::Acquire).max(at(wall_ms))
    }

    /// Advances the clock to a peer's [`Clock::reading`], so that later timestamps are higher. The
    /// reading is capped at `max_drift_ms` past the wall clock, so that one faulty peer cannot drag
    /// all other clocks forward.
    pub fn witness(&self, time: u64, wall_ms: u64) {
        let bound = at(wall_ms.saturating_add(self.max_drift_ms));
        self.time.fetch_max(time.min(bound), Ordering::AcqRel);
    }

    /// Returns a timestamp of this boot one tick after `stamp`, the stored timestamp that caused a
    /// write to be rejected. The clock does not advance, so that one key's far-future timestamp
    /// does not affect other keys.
    ///
    /// The result is higher than `stamp` unless `stamp.time` is `u64::MAX`, where the boot ID
    /// decides.
    pub fn after(&self, stamp: &Timestamp) -> Timestamp {
        Timestamp {
            time: stamp.time.saturating_add(1),
            boot: self.boot,
            seq: self.next_seq(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn arbitrary_stamp() -> impl Strategy<Value = Timestamp> {
        any::<(u64, u64, u32)>().prop_map(Timestamp::from)
    }

    proptest! {
        #[test]
        fn timestamps_are_unique_and_monotonic_despite_clock_jumps(
            steps in prop::collection::vec((0u8..4, prop_oneof![any::<u64>(), 0..5u64]), 1..200)
        ) {
            let clock = Clock::new(7, 500);
            let mut issued = BTreeSet::new();
            let mut last = None;
            for (kind, wall_ms) in steps {
                match kind {
                    0 => {
                        let stamp = clock.now(wall_ms);
                        prop_assert!(last < Some(stamp));
                        last = Some(stamp);
                        prop_assert!(issued.insert(stamp));
                    }
                    1 => clock.witness(wall_ms.rotate_left(16), wall_ms),
                    2 if wall_ms.is_multiple_of(7) => {
                        clock.set_back(wall_ms);
                        last = None;
                    }
                    _ => {
                        let before = clock.reading(0);
                        let held = last.unwrap_or_default();
                        let stamp = clock.after(&held);
                        prop_assert!(stamp > held);
                        prop_assert!(issued.insert(stamp));
                        prop_assert_eq!(clock.reading(0), before);
                    }
                }
            }
        }

        #[test]
        fn encodings_round_trip_and_preserve_order(a in arbitrary_stamp(), b in arbitrary_stamp()) {
            prop_assert_eq!(Timestamp::decode(&a.encode()), a);
            prop_assert_eq!(a.to_string().parse(), Ok(a));
            prop_assert_eq!(a.cmp(&b), a.encode().cmp(&b.encode()));
        }

        #[test]
        fn parsing_arbitrary_text_does_not_panic(text in ".{0,50}") {
            let _ = text.parse::<Timestamp>();
        }
    }

    #[test]
    fn peer_advances_clock_by_at_most_max_drift() {
        let clock = Clock::new(1, 500);
        clock.witness(at(1_200), 1_000);
        assert_eq!(clock.now(1_000).wall_ms(), 1_200);
        clock.witness(at(9_999_999), 1_000);
        assert_eq!(clock.now(1_000).wall_ms(), 1_500);
        clock.witness(u64::MAX, u64::MAX);
        assert!(clock.now(0).time < u64::MAX / 2 + 10);
    }

    #[test]
    fn concurrent_threads_get_distinct_timestamps() {
        let clock = Clock::new(1, 500);
        let issue = || (0..1000).map(|_| clock.now(5)).collect::<Vec<_>>();
        #[allow(
            clippy::disallowed_methods,
            reason = "threads are what this test is about"
        )]
        let all: Vec<Timestamp> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(issue)).collect();
            threads
                .into_iter()
                .flat_map(|t| t.join().unwrap())
                .collect()
        });
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 4000);
    }
}
