//! A place in the change log of a keyspace, in the form of a Redis stream ID.
//!
//! ```text
//! ms:  change time
//! seq: 0 | timeline (17 bits) | first slot of the shard (14) | counter (32)
//! ```
//!
//! The *change time* is the shard's log time plus a lead, which is usually 0. A shard that is more
//! than 500 ms behind another takes a lead, so that readers need not wait for its clock.
//!
//! Shards store positions without a timeline. A reader checks and removes it from a consumer's
//! position, and adds it to those that it returns.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const SLOT_SHIFT: u32 = 32;
const TIMELINE_SHIFT: u32 = 46;
/// The number of timelines. It keeps `seq` within a signed 64-bit integer, as some clients need.
pub(crate) const TIMELINES: u32 = (1 << 17) - 1;

/// A position, written as `ms-seq`. Positions of one timeline are ordered like their changes.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Position {
    /// The change time: the log time plus the lead that a shard takes if it lags behind another.
    /// It is Unix time in milliseconds unless the clocks have been wrong.
    pub ms: u64,
    /// The timeline, and the order within that millisecond.
    pub seq: u64,
}

impl Position {
    /// Returns the position before all changes of a millisecond. Every timeline accepts it.
    pub const fn at_ms(ms: u64) -> Position {
        Position { ms, seq: 0 }
    }

    /// Returns the position before the changes that one shard logs in a millisecond.
    pub fn of_shard(ms: u64, first_slot: u16) -> Position {
        let seq = u64::from(first_slot) << SLOT_SHIFT;
        Position { ms, seq }
    }

    /// Returns the tag of the history that the position belongs to, or 0 if it fits any. Another
    /// cluster, a recreated keyspace and a forced recovery have other timelines.
    pub fn timeline(self) -> u32 {
        (self.seq >> TIMELINE_SHIFT) as u32
    }

    /// Returns the same position on another timeline.
    pub fn with_timeline(self, timeline: u32) -> Position {
        let seq = self.seq & ((1 << TIMELINE_SHIFT) - 1) | u64::from(timeline) << TIMELINE_SHIFT;
        Position { seq, ..self }
    }

    /// Returns the Unix time in milliseconds, given the change time minus Unix time.
    pub fn unix_ms(self, clock_offset_ms: i64) -> u64 {
        self.ms
            .saturating_add_signed(clock_offset_ms.saturating_neg())
    }
}

impl From<(u64, u64)> for Position {
    fn from((ms, seq): (u64, u64)) -> Position {
        Position { ms, seq }
    }
}

impl From<Position> for (u64, u64) {
    fn from(position: Position) -> (u64, u64) {
        (position.ms, position.seq)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// The error for text that is not a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a position has the form MILLISECONDS-SEQUENCE, such as 1798402700000-0")]
pub struct InvalidPosition;

/// Parses `ms-seq` or `ms`.
impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Position, InvalidPosition> {
        let text = text.trim();
        let (ms, seq) = text.split_once('-').unwrap_or((text, "0"));
        let numbers = ms.parse().ok().zip(seq.parse().ok());
        numbers.map(Position::from).ok_or(InvalidPosition)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trips(ms: u64, seq: u64) {
            let position = Position { ms, seq };
            prop_assert_eq!(format!(" {position}\r\n").parse(), Ok(position));
            prop_assert!((position.to_string() + "-1").parse::<Position>().is_err());
        }

        #[test]
        fn timeline_can_be_removed_and_fits_a_signed_integer(
            slot in 0..16_384_u16,
            timeline in 1..=TIMELINES,
        ) {
            let tagged = Position::of_shard(7, slot).with_timeline(timeline);
            prop_assert_eq!(tagged.timeline(), timeline);
            prop_assert_eq!(tagged.with_timeline(0), Position::of_shard(7, slot));
            prop_assert!(i64::try_from(tagged.seq).is_ok());
        }
    }
}
