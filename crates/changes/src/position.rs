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
//! position, and adds it to those that it returns; `history.rs` computes it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const SLOT_SHIFT: u32 = 32;
const TIMELINE_SHIFT: u32 = 46;
/// The number of timelines. It keeps `seq` within a signed 64-bit integer, as some clients need.
pub(crate) const TIMELINES: u32 = (1 << 17) - 1;

/// A position, written as `ms-seq`. Positions of one history are ordered like their changes.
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

    /// Returns a hash of the history up to the position, or 0 if it fits any history. It changes
    /// with each leader of a shard, so only the source can tell whether two positions are related.
    pub fn timeline(self) -> u32 {
        (self.seq >> TIMELINE_SHIFT) as u32
    }

    /// Returns the same position on another timeline.
    pub fn with_timeline(self, timeline: u32) -> Position {
        let seq = self.seq & ((1 << TIMELINE_SHIFT) - 1) | u64::from(timeline) << TIMELINE_SHIFT;
        Position { seq, ..self }
    }

    /// Returns the position without its timeline.
    #[doc(hidden)]
    pub fn offset(self) -> Position {
        self.with_timeline(0)
    }

    /// Returns the first slot of the shard.
    #[doc(hidden)]
    pub fn first_slot(self) -> u16 {
        (self.offset().seq >> SLOT_SHIFT) as u16
    }

    /// Returns whether ascending positions of one history show that this one is from another: it
    /// lacks the timeline that they have at its place, or on both sides of it.
    #[doc(hidden)]
    pub fn is_foreign_to(self, positions: impl IntoIterator<Item = Position>) -> bool {
        let mut before = None;
        for position in positions.into_iter().filter(|it| it.timeline() != 0) {
            let timeline = position.timeline();
            if position.offset() >= self.offset() {
                let is_known = position.offset() == self.offset() || before == Some(timeline);
                return is_known && ![0, timeline].contains(&self.timeline());
            }
            before = Some(timeline);
        }
        false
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

    #[test]
    fn position_is_foreign_only_where_the_timeline_is_known() {
        let at = |ms, timeline| Position::at_ms(ms).with_timeline(timeline);
        let known = [at(1, 7), at(3, 7), at(5, 8)];
        let foreign = (0..7).filter(|ms| at(*ms, 9).is_foreign_to(known));
        assert_eq!(Vec::from_iter(foreign), [1, 2, 3, 5]);
        assert!(!at(2, 7).is_foreign_to(known) && !at(2, 0).is_foreign_to(known));
    }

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
