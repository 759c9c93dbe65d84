//! Leader leases: linearizable reads without a round of heartbeats ([`Options::lease_ms`]).
//!
//! ```text
//! leader      round starts |------ lease ------|
//! follower         receives  |------ promise: 5/4 of the lease ------|
//! next leader                       elected |--- applies nothing ----|
//! ```
//!
//! Every append asks the follower for a promise. Once a majority has acknowledged a round, the leader
//! holds a lease that counts from the start of that round. Elections do not wait for promises.
//! Instead each vote reports how long the voter's promise still lasts, and the winner applies nothing
//! until all reported promises have expired. Any majority of voters includes one that made a promise
//! or the old leader itself, which gives up its lease by voting. This covers elections of all kinds,
//! including a leadership transfer.
//!
//! A lease is valid only in the committed configuration that granted it. Promises are not stored, so
//! a restarted replica assumes that it has just made the longest possible one.
//!
//! Safety depends on the monotonic clocks: none may run a quarter faster than the leader's, which
//! must keep running while its process is paused. The driver must read the clock after it has
//! received an event.
//!
//! [`Options::lease_ms`]: crate::Options::lease_ms

use super::Group;
use crate::clock::LogClock;
use crate::fault::Fault;

/// The conditions under which other threads may read a leader's committed state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadAuthority {
    /// The leader's term.
    pub term: u64,
    /// Reads before this time need no round.
    pub confirmed_until: u64,
    /// Whether the group uses leases. Otherwise every [`Event::Read`](crate::Event) causes a round.
    pub uses_lease: bool,
    /// The latest round of this term.
    pub started_round: u64,
    /// The latest one that a majority has acknowledged.
    pub confirmed_round: u64,
    /// The source of the log time.
    pub clock: LogClock,
}

/// A leader's lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    expires_at: u64,
    /// The log index of the configuration that granted it.
    members_index: u64,
    /// Rounds up to this one may have asked for a different promise.
    obsolete_round: u64,
}

/// The expiry times of the leases that other leaders may hold.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// When its own promises expire.
    own_until: u64,
    /// When the promises that voters have reported to it expire.
    reported_until: u64,
    /// It has won an election, and applies nothing before this time, even if it is deposed.
    hold_until: u64,
}

fn promise_ms(lease_ms: u64) -> u64 {
    lease_ms + lease_ms / 4
}

impl Promises {
    pub(super) fn make(&mut self, now: u64, ms: u64) {
        let until = &mut self.own_until;
        *until = now.saturating_add(ms).max(*until);
    }

    pub(super) fn remaining_ms(&self, now: u64) -> u64 {
        self.own_until.saturating_sub(now)
    }

    pub(super) fn record_reported(&mut self, now: u64, ms: u64) {
        let until = &mut self.reported_until;
        *until = now.saturating_add(ms).max(*until);
    }

    /// Returns when the replica may apply entries again, if it is waiting for a lease to expire.
    pub(super) fn held_until(&self, now: u64) -> Option<u64> {
        Some(self.hold_until).filter(|until| now < *until)
    }
}

impl Group {
    /// Returns the promise that this leader's appends ask for.
    pub(super) fn requested_promise_ms(&self) -> u64 {
        promise_ms(self.options.lease_ms.min(self.options.max_lease_ms))
    }

    /// Replaces the promises that the replica made before it was opened.
    pub(super) fn assume_promise(&mut self) {
        // Term 1 is that of the bootstrap, and has no leader.
        if self.core.term() > 1 {
            self.promises
                .make(self.now, promise_ms(self.options.max_lease_ms));
        }
    }

    /// Makes a new leader wait until the leases of earlier leaders have expired.
    pub(super) fn await_earlier_leases(&mut self) {
        // A leader that holds a lease is a voter, and loses it before it is removed.
        let is_sole_voter = self.log.members().has_majority(|id| *id == self.me);
        if !is_sole_voter && self.options.fault.active() != Fault::LeaseNotAwaited {
            let promises = &mut self.promises;
            promises.hold_until = promises.own_until.max(promises.reported_until);
        }
    }

    /// Returns whether this replica is a leader that may serve reads without a round.
    pub(super) fn has_lease(&self) -> bool {
        self.remaining_lease_ms(self.now) > 0
    }

    /// Returns whether a read should start a round, so that later reads still find a lease.
    pub(super) fn must_renew_lease(&self) -> bool {
        self.remaining_lease_ms(self.now) < self.options.lease_ms / 2
    }

    /// Returns whether a read at `now` is linearizable without an [`Event::Read`](crate::Event),
    /// on a state that has applied [`Group::commit`]. That holds on a leader that is the sole voter,
    /// or whose lease is not yet due for renewal.
    pub fn may_read_locally(&self, now: u64) -> bool {
        self.read_authority()
            .is_some_and(|it| now.max(self.now) < it.confirmed_until)
    }

    /// Returns `None` unless this replica is a leader that serves reads.
    #[doc(hidden)]
    pub fn read_authority(&self) -> Option<ReadAuthority> {
        let is_running = !self.has_lost_state && !self.has_ended;
        let leading = self
            .leading
            .as_ref()
            .filter(|it| it.is_ready && is_running)?;
        let is_sole_voter = self.log.members().has_majority(|id| *id == self.me)
            || self.options.fault.active() == Fault::LocalReadWithoutLease;
        Some(ReadAuthority {
            term: self.core.term(),
            confirmed_until: match is_sole_voter {
                true => u64::MAX,
                false => self
                    .remaining_lease_ms(0)
                    .saturating_sub(self.options.lease_ms / 2),
            },
            uses_lease: self.options.lease_ms > 0,
            started_round: leading.reads.latest(),
            confirmed_round: leading.reads.confirmed(),
            clock: self.clock,
        })
    }

    fn remaining_lease_ms(&self, now: u64) -> u64 {
        let lease = self.leading.as_ref().map(|leading| &leading.lease);
        let lease = lease.filter(|it| it.members_index == self.log.members_index());
        lease.map_or(0, |it| it.expires_at.saturating_sub(now))
    }

    /// Extends the lease after a majority has acknowledged `round`.
    pub(super) fn extend_lease(&mut self, round: u64, started_at: u64) {
        let lease_ms = self.options.lease_ms.min(self.options.max_lease_ms);
        if lease_ms == 0 || !self.is_settled() || !self.log.members().is_voter(&self.me) {
            return;
        }
        let lease = self.leading.as_mut().map(|leading| &mut leading.lease);
        if let Some(lease) = lease.filter(|it| round > it.obsolete_round) {
            lease.expires_at = started_at + lease_ms;
            lease.members_index = self.log.members_index();
        }
    }

    /// Gives up the lease, and any that the rounds in flight would grant.
    pub(super) fn revoke_lease(&mut self) {
        if let Some(leading) = &mut self.leading {
            leading.lease = Lease {
                obsolete_round: leading.reads.latest(),
                ..Lease::default()
            };
        }
    }
}
