//! Decides whether the histories of two linked keyspaces agree. Either site gets the same result.
//!
//! **Invariant:** a site applies nothing after a fork until an operator requests a merge, and
//! nothing at all if either has reaped tombstones that the other no longer proves to have.
//! Acknowledgements play no part: a wrong one causes at most a gap.

use std::sync::Arc;

use rkv_changes::quorum::{self, LogState, Marker};
use rkv_changes::{Error, Position, Reader, Transport};

use super::checkpoint::Checkpoint;
use super::view::SiteView;

/// One of two linked keyspaces.
#[derive(Debug, Clone)]
pub struct Side {
    /// The state of its log, without the times of an earlier link.
    pub state: LogState,
    /// Its checkpoint, or the one with which its link begins.
    pub checkpoint: Checkpoint,
    /// Whether the other's history lacks the checkpoint's position.
    pub is_forked: bool,
    /// The checkpoint with which the link would begin now.
    pub(super) initial: Checkpoint,
    /// Whether the checkpoint has yet to be stored.
    pub(super) is_new: bool,
}

impl Side {
    /// Returns the checkpoint with which a link begins. The original merges a base of its copy.
    fn initial(site: &SiteView, other: &SiteView, name: &str) -> Option<Checkpoint> {
        let (link, reverse) = (site.link_to(other, name)?, other.link_to(site, name)?);
        let (pairing, theirs) = (site.pairing.as_ref()?, other.pairing.as_ref()?);
        Some(Checkpoint {
            pairing: pairing.id,
            number: link.number,
            copied_ms: reverse.copied_at.map_or(0, |it| it.0),
            recoveries: other.recoveries.get(&link.number).copied().unwrap_or(0),
            position: link.copied_at.unwrap_or_default().into(),
            base_start: link.copied_at.is_none().then(Position::default),
            applied_marker_ms: 0,
            reaped_ms: 0,
            merge_request: pairing.merge_request.max(theirs.merge_request),
        })
    }

    fn new(initial: Checkpoint, mut state: LogState) -> Result<Side, Error> {
        let source = |it: &Checkpoint| (it.copied_ms, it.number);
        let stored = Checkpoint::of(&state)?
            .filter(|it| it.pairing == initial.pairing && source(it) >= source(&initial));
        if stored.is_none() {
            (state.horizon_ms, state.current_ms) = (0, 0);
        }
        Ok(Side {
            state,
            checkpoint: stored.unwrap_or(initial),
            is_forked: false,
            initial,
            is_new: stored.is_none(),
        })
    }

    async fn verify(&mut self, source: Arc<dyn Transport>) -> Result<(), Error> {
        let positions = [self.checkpoint.position];
        match Reader::new(source).verify(&positions).await {
            Err(Error::Compacted { .. }) => self.is_forked = true,
            result => result?,
        }
        Ok(())
    }

    /// Returns whether this `keyspace` can merge the entries of a source with this last marker.
    fn can_merge(&self, keyspace: u32, marker: Marker) -> bool {
        let Side {
            checkpoint,
            initial,
            ..
        } = self;
        // The horizon of an earlier copy is no longer known.
        (checkpoint.copied_ms, checkpoint.number) == (initial.copied_ms, initial.number)
            && self.max_reaped_ms() <= checkpoint.horizon_of(marker, keyspace)
    }

    /// Returns the time up to which the keyspace may have reaped tombstones.
    pub(super) fn max_reaped_ms(&self) -> u64 {
        self.state.horizon_ms.max(self.checkpoint.reaped_ms)
    }

    /// Returns whether an operator has requested a base that has not begun.
    pub fn is_merge_due(&self) -> bool {
        self.checkpoint.merge_request < self.initial.merge_request
    }

    /// Returns whether the other's log has been recovered by force since the last base.
    pub fn is_source_recovered(&self) -> bool {
        self.checkpoint.recoveries < self.initial.recoveries
    }
}

/// The state of two keyspaces that are linked to each other.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The keyspace of the first site.
    pub local: Side,
    /// That of the second.
    pub other: Side,
    /// Whether a merge would bring back no deleted key.
    pub can_merge: bool,
}

impl Comparison {
    /// Reads both logs of a keyspace. Returns `None` unless the sites have linked it to each other.
    pub async fn read(
        name: &str,
        (site, log): (&SiteView, Arc<dyn Transport>),
        (partner, partner_log): (&SiteView, Arc<dyn Transport>),
    ) -> Result<Option<Comparison>, Error> {
        let initial = Side::initial(site, partner, name).zip(Side::initial(partner, site, name));
        let Some((local, other)) = initial else {
            return Ok(None);
        };
        let mut local = Side::new(local, quorum::state(&*log).await?)?;
        let mut other = Side::new(other, quorum::state(&*partner_log).await?)?;
        // Both keep growing, so each marker is read after the horizon that it must cover.
        let marker = quorum::state(&*log).await?.marker;
        let can_merge = local.can_merge(other.initial.number, other.state.marker)
            && other.can_merge(local.initial.number, marker);
        other.verify(log).await?;
        local.verify(partner_log).await?;
        Ok(Some(Comparison {
            local,
            other,
            can_merge,
        }))
    }

    /// Returns whether the sites must not exchange entries.
    pub fn has_diverged(&self) -> bool {
        let awaits_operator = |side: &Side| side.is_forked && !side.is_merge_due();
        !self.can_merge || awaits_operator(&self.local) || awaits_operator(&self.other)
    }
}

#[cfg(test)]
mod tests {
    use rkv_changes::protocol::encode;

    use super::*;

    /// Returns a side that has followed the copy of time 10 up to horizon 50.
    fn side(pairing: u64, copied_ms: u64, merge_request: u64) -> Side {
        let stored = Checkpoint {
            copied_ms: 10,
            ..Checkpoint::default()
        };
        let state = LogState {
            checkpoint: encode(&stored),
            horizon_ms: 50,
            ..LogState::default()
        };
        Side::new(
            Checkpoint {
                pairing,
                copied_ms,
                merge_request,
                ..stored
            },
            state,
        )
        .unwrap()
    }

    fn marker(echo_ms: u64) -> Marker {
        Marker {
            time_ms: 99,
            echo_ms,
            ..Marker::default()
        }
    }

    #[test]
    fn source_that_returns_to_before_the_horizon_or_to_an_earlier_copy_is_not_merged() {
        assert!(side(0, 10, 0).can_merge(0, marker(50)));
        assert!(!side(0, 10, 0).can_merge(0, marker(49)));
        assert!(!side(0, 9, 0).can_merge(0, marker(50)));
    }

    #[test]
    fn lowered_horizon_permits_a_merge_only_if_nothing_later_was_reaped() {
        for (reaped_ms, can_merge) in [(0, true), (30, true), (31, false)] {
            let mut side = side(0, 10, 0);
            (side.state.horizon_ms, side.checkpoint.reaped_ms) = (30, reaped_ms);
            assert_eq!(side.can_merge(0, marker(30)), can_merge);
        }
    }

    #[test]
    fn later_copy_or_another_pairing_starts_without_a_horizon() {
        for side in [side(0, 11, 0), side(1, 9, 0)] {
            assert!(side.is_new && side.can_merge(0, marker(0)));
        }
    }

    #[test]
    fn fork_in_either_direction_awaits_a_request() {
        for (request, can_merge, has_diverged) in
            [(0, true, true), (1, true, false), (1, false, true)]
        {
            let intact = side(0, 10, 1);
            let forked = Side {
                is_forked: true,
                ..side(0, 10, request)
            };
            for (local, other) in [(intact.clone(), forked.clone()), (forked, intact)] {
                assert_eq!(
                    Comparison {
                        local,
                        other,
                        can_merge
                    }
                    .has_diverged(),
                    has_diverged
                );
            }
        }
    }
}
