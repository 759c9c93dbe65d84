//! The state that a follower stores in its own site's log, and the horizon that follows from it.

use rkv_changes::protocol::decode;
use rkv_changes::quorum::{LogState, Marker};
use rkv_changes::{Error, Position};
use serde::{Deserialize, Serialize};

/// How far a keyspace has applied the log of its *source*, the counterpart in the other site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    /// The ID of the pairing.
    pub pairing: u64,
    /// The source's number.
    pub number: u32,
    /// The local log's time at which the source was copied, or 0 if it is the original. It orders
    /// copies, whose numbers can repeat after a rollback.
    pub copied_ms: u64,
    /// The number of forced recoveries of the source's log before the last base.
    pub recoveries: u32,
    /// A majority has synced the records up to this position.
    pub position: Position,
    /// The start of the base that is still needed for the earlier records, if one is.
    pub base_start: Option<Position>,
    /// The time of the last marker that was applied without a gap before it.
    pub applied_marker_ms: u64,
    /// The last request to merge new bases that the follower has acted on.
    pub merge_request: u64,
    /// If the horizon was ever lowered, the time up to which tombstones may have been reaped before.
    pub reaped_ms: u64,
}

impl Checkpoint {
    /// Returns the stored checkpoint, which may be that of an earlier link.
    pub(crate) fn of(state: &LogState) -> Result<Option<Checkpoint>, Error> {
        let is_stored = !state.checkpoint.is_empty();
        is_stored.then(|| decode(&state.checkpoint)).transpose()
    }

    /// Applies a marker of the source, and returns the horizon that it gives the local `keyspace`.
    pub(super) fn apply(&mut self, marker: Marker, keyspace: u32) -> u64 {
        if self.base_start.is_some() || marker.pairing != self.pairing {
            return 0;
        }
        self.applied_marker_ms = self.applied_marker_ms.max(marker.time_ms);
        self.horizon_of(marker, keyspace)
    }

    /// Returns the time up to which a marker of the source lets the local `keyspace` reap.
    ///
    /// **Invariant:** all replicas of the source have the tombstones of both sites up to that time,
    /// and no record after the marker has a version that they replaced.
    pub(super) fn horizon_of(&self, marker: Marker, keyspace: u32) -> u64 {
        match (marker.pairing, marker.echo_of) == (self.pairing, keyspace) {
            true => marker.time_ms.min(marker.echo_ms),
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn horizon_needs_a_complete_base_and_an_echo_of_this_link() {
        for (pairing, echo_of, echo_ms, base_start, expected) in [
            (0, 4, 30, None, (30, 50)),
            (0, 4, 70, None, (50, 50)),
            (0, 3, 30, None, (0, 50)),
            (1, 4, 30, None, (0, 0)),
            (0, 4, 30, Some(Position::default()), (0, 0)),
        ] {
            let marker = Marker {
                time_ms: 50,
                echo_ms,
                echo_of,
                pairing,
            };
            let mut checkpoint = Checkpoint {
                base_start,
                ..Checkpoint::default()
            };
            let horizon_ms = checkpoint.apply(marker, 4);
            assert_eq!((horizon_ms, checkpoint.applied_marker_ms), expected);
        }
    }
}
