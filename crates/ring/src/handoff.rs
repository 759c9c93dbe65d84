//! Cluster-wide transfer settings: whether transfers are paused, and how many may run concurrently.
//!
//! They are stored in the ring, so all nodes use the same settings, and they survive restarts and
//! changes of claimant.

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::handoff_names::*;

/// The highest allowed limit on concurrent transfers. Anything higher is effectively unlimited.
pub const MAX_TRANSFERS: u16 = 1_024;

/// The status text of a paused transfer, including the command to resume it.
pub const PAUSED: &str = "paused: rkv cluster handoff resume";

/// The transfer settings. The fields are encoded by name, so that later releases can add more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Handoff {
    /// Whether ownership handoff, hinted handoff and anti-entropy are paused. Replicas that are
    /// catching up continue, because reads depend on them.
    #[serde(default)]
    pub paused: bool,
    /// Maximum number of concurrent inbound and outbound transfers per node, from 1 to
    /// [`MAX_TRANSFERS`]. Overrides each node's configuration.
    #[serde(default)]
    pub limit: Option<u16>,
}

/// An operator's change to the transfer settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandoffChange {
    /// Pauses transfers.
    Pause,
    /// Resumes transfers.
    Resume,
    /// Sets the concurrency limit. `None` restores each node's configured limit.
    Limit(Option<u16>),
}

impl Handoff {
    /// Returns whether nothing is set. Such settings are not encoded, so that older rings keep
    /// their digests.
    pub fn is_default(&self) -> bool {
        *self == Handoff::default()
    }

    /// Returns whether the limit is unset or in range.
    pub fn is_sound(&self) -> bool {
        self.limit
            .is_none_or(|limit| (1..=MAX_TRANSFERS).contains(&limit))
    }

    /// Returns the settings after `change`. An out-of-range limit is clamped.
    pub fn after(self, change: HandoffChange) -> Handoff {
        match change {
            HandoffChange::Pause => Handoff {
                paused: true,
                ..self
            },
            HandoffChange::Resume => Handoff {
                paused: false,
                ..self
            },
            HandoffChange::Limit(limit) => Handoff {
                limit: limit.map(|limit| limit.clamp(1, MAX_TRANSFERS)),
                ..self
            },
        }
    }

    /// Returns the effective limit, at least 1, on a node whose configured limit is `configured`.
    pub fn limit_or(&self, configured: usize) -> usize {
        self.limit.map_or(configured, usize::from).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_and_limit_are_independent_and_limit_is_clamped() {
        let all = Handoff::default()
            .after(HandoffChange::Limit(Some(7)))
            .after(HandoffChange::Pause);
        assert_eq!((all.paused, all.limit, all.limit_or(2)), (true, Some(7), 7));
        let resumed = all.after(HandoffChange::Resume);
        assert_eq!((resumed.paused, resumed.limit), (false, Some(7)));
        assert!(resumed.after(HandoffChange::Limit(None)).is_default());
        for asked in [0, u16::MAX] {
            let bounded = Handoff::default().after(HandoffChange::Limit(Some(asked)));
            assert!(bounded.is_sound() && bounded.limit_or(2) >= 1);
        }
        assert_eq!(Handoff::default().limit_or(0), 1);
    }
}
