//! Replicas that were opened from an older copy of their disk.
//!
//! Such a replica has forgotten votes and acknowledgements, and cannot tell that by itself.
//!
//! 1. Until it has caught up with a leader, every opened replica obeys a [`VoteGuard`], so it does
//!    not help to elect a log that lacks what a peer has committed.
//! 2. A leader whose follower has lost acknowledged entries starts a new term, which resets the
//!    match indexes. The follower then catches up like any other.
//! 3. If some peer could not be consulted, the group may fork. Its election therefore skips terms.
//!    Equal positions then still mean equal entries, and the later branch wins all elections.
//! 4. A replica whose committed entries are on the other branch ends with its data unchanged.

use super::{Group, StepDown};
use crate::core::CoreEntry;
use crate::id::{Position, ReplicaId};
use crate::log::MIN_SKIPPED_TERMS;
use crate::message::Append;
use crate::record::SnapshotMeta;

/// The peers' evidence of what a replica may have forgotten. The default restricts nothing.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VoteGuard {
    /// The replica casts no vote before this time, because evidence is outstanding.
    pub waits_until: u64,
    /// Whether some peer has given no evidence.
    pub is_incomplete: bool,
    /// The highest position that a peer knows to be committed. No log behind it gets a vote.
    pub committed: Position,
    /// The end of the longest log, which may be committed without its replica knowing.
    pub longest: Position,
    /// No log behind `longest` gets a vote before this time.
    pub longest_until: u64,
    /// The highest term in which the replica may have voted.
    pub term: u64,
}

/// A replica's defences against a rollback.
#[derive(Debug, Default)]
pub(super) struct Rollback {
    guard: VoteGuard,
    /// Whether the replica has led, or caught up with a leader, since it was opened.
    is_verified: bool,
    /// The Unix time at monotonic time 0, or 0 if unknown.
    unix_origin_ms: u64,
    /// See [`Group::set_lost_through`].
    pub(super) lost_through: Position,
    outdated_follower: Option<ReplicaId>,
    has_diverged: bool,
}

impl Rollback {
    pub(super) fn awaits_evidence(&self, now: u64) -> bool {
        now < self.guard.waits_until
    }

    /// Returns whether this replica may support a log that ends at `last`, which may be its own.
    pub(super) fn may_elect(&self, now: u64, last: Position) -> bool {
        let guard = &self.guard;
        !self.awaits_evidence(now)
            && last >= guard.committed.max(self.lost_through)
            && (last >= guard.longest || now >= guard.longest_until)
    }

    pub(super) fn may_have_voted_in(&self, term: u64) -> bool {
        term <= self.guard.term
    }

    /// Lifts the guard if the log has everything that the sender of `append` has committed.
    pub(super) fn verify_by(&mut self, append: &Append, last: Position) {
        let is_current = last.term == append.term && last.index >= append.commit;
        if !self.is_verified && is_current && last >= self.guard.committed {
            self.set_verified();
        }
    }

    pub(super) fn set_verified(&mut self) {
        (self.is_verified, self.guard) = (true, VoteGuard::default());
    }
}

/// Returns whether a log that contains `at` has left the term of `committed` too early to have it.
fn supersedes(at: Position, committed: Position) -> bool {
    at.index <= committed.index && at.term > committed.term
}

impl Group {
    /// Replaces the guard, unless the replica [is verified](Group::is_verified).
    #[doc(hidden)]
    pub fn set_vote_guard(&mut self, guard: VoteGuard) {
        if !self.rollback.is_verified {
            self.rollback.guard = guard;
        }
    }

    /// Returns whether the replica has led, or caught up with a leader, since it was opened.
    #[doc(hidden)]
    pub fn is_verified(&self) -> bool {
        self.rollback.is_verified
    }

    /// Passes a wall clock reading, trusted or not, by which an election skips terms.
    #[doc(hidden)]
    pub fn set_wall_clock(&mut self, now: u64, unix_ms: u64) {
        self.rollback.unix_origin_ms = unix_ms.saturating_sub(now);
    }

    /// Returns the position of the last entry that is known to be committed and durable.
    #[doc(hidden)]
    pub fn committed_position(&self) -> Position {
        let index = self.applied.index.max(self.commit());
        self.core.at(index).unwrap_or_default()
    }

    /// Returns whether the replica has ended because its committed entries are not in the leader's
    /// log. The driver should save its state, and replace it with an empty one of the same ID.
    #[doc(hidden)]
    pub fn has_diverged(&self) -> bool {
        self.rollback.has_diverged
    }

    /// Returns the follower that was found to have lost entries since the last call, if any.
    #[doc(hidden)]
    pub fn take_outdated_follower(&mut self) -> Option<ReplicaId> {
        self.rollback.outdated_follower.take()
    }

    // ---- elections ------------------------------------------------------------------------------

    /// Returns the term above which an election with this replica's vote must take place.
    ///
    /// The clock orders two branches that have both skipped terms. Should it be behind, the random
    /// part still keeps their terms apart.
    pub(super) fn used_term(&mut self) -> u64 {
        let guard = self.rollback.guard;
        if !guard.is_incomplete {
            return guard.term;
        }
        let skipped = MIN_SKIPPED_TERMS + self.rng.below(MIN_SKIPPED_TERMS);
        let unix_ms = self.rollback.unix_origin_ms + self.now;
        unix_ms.max(self.core.term().max(guard.term) + skipped)
    }

    /// Starts an election in a term above `used_term`, if the guard permits it.
    pub(super) fn start_election_above(&mut self, used_term: u64) {
        if self.rollback.may_elect(self.now, self.core.last()) {
            let used_term = used_term.max(self.used_term());
            self.core.observe_term(used_term);
            self.core.start_election();
        }
    }

    /// Makes this leader stand again, because the match index of `follower` is too high.
    pub(super) fn restart_term(&mut self, follower: &ReplicaId) {
        self.rollback.outdated_follower = Some(follower.clone());
        self.abdicate(StepDown::FollowerOutdated);
        self.handle_core_actions();
        self.core.start_election();
    }

    // ---- replication ----------------------------------------------------------------------------

    /// Recovers a forgotten term before a message of the leader of `term` is handled.
    pub(super) fn recall_later_leader(&mut self, term: u64) {
        let later = self.rollback.guard.committed.term;
        if term < later {
            self.core.observe_term(later);
            self.handle_core_actions();
        }
    }

    /// Returns whether the current leader's log lacks an entry that is committed here.
    pub(super) fn conflicts_with_append(&self, append: &Append, entries: &[CoreEntry]) -> bool {
        if self.core.last().term == append.term {
            // The log is a prefix of the leader's.
            return false;
        }
        let committed = self.committed_position();
        let positions = entries.iter().scan(append.prev, |at, entry| {
            at.index += 1;
            if let CoreEntry::Begin(term) = entry {
                at.term = *term;
            }
            Some(*at)
        });
        let conflicts = |at: Position| match self.core.at(at.index) {
            _ if at.index > committed.index => at.term < committed.term,
            Some(local) => local != at,
            None => supersedes(at, committed),
        };
        std::iter::once(append.prev).chain(positions).any(conflicts)
    }

    /// Returns whether a snapshot is from a later branch that lacks an entry committed here.
    pub(super) fn conflicts_with_snapshot(&self, base: &SnapshotMeta) -> bool {
        let committed = self.committed_position();
        let mut positions = base.forks.iter().chain([&base.at]);
        positions.any(|at| supersedes(*at, committed))
    }

    /// Ends the replica. A committed entry is never overwritten in place: this may be its last copy.
    pub(super) fn diverge(&mut self) {
        (self.rollback.has_diverged, self.has_ended) = (true, true);
    }
}
