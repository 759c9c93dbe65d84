//! Records why a leader has stepped down, for the driver's log.

use super::Group;

/// The reason why a leader stepped down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StepDown {
    /// A majority was silent for two election timeouts.
    #[error("a majority of the voters has stopped replying")]
    NoQuorum,
    /// A write to the local disk took too long.
    #[error("a write to the local disk has stalled")]
    DiskStalled,
    /// The driver called [`Group::resign`].
    #[error("the local replica cannot serve")]
    Resigned,
    /// The leader had chosen a successor.
    #[error("leadership was transferred")]
    Transferred,
    /// The leader is no longer a voter.
    #[error("the replica was removed from the group")]
    Removed,
    /// A message carried a later term.
    #[error("another replica has started a later term")]
    LaterTerm,
    /// A follower lacks entries that it had acknowledged. The leader stands again.
    #[error("a follower has lost acknowledged entries")]
    FollowerOutdated,
}

impl Group {
    /// Returns why this replica has stepped down since the last call, if it has.
    pub fn take_step_down(&mut self) -> Option<StepDown> {
        self.stepped_down.take()
    }

    /// Ends this leader's term. The caller must handle the core's actions.
    pub(super) fn abdicate(&mut self, reason: StepDown) {
        if let Some(leading) = &mut self.leading {
            leading.abdication = Some(reason);
        }
        self.core.observe_term(self.core.term() + 1);
    }
}
