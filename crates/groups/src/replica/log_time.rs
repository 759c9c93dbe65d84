//! Connects a replica's [`Timeline`] to its log.

use rkv_messages::clock::ClockReading;
use rkv_raft::{Event, LoggedClock, Proposal, RequestId};
use rkv_storage::Batch;
use rkv_types::ClockOffset;

use super::Replica;
use crate::replica::timeline::{LogState, Timeline};

impl Replica {
    /// Passes the node's clock. Returns whether the replica must be settled.
    pub(crate) fn set_clock(&mut self, now: u64, reading: Option<ClockReading>) -> bool {
        self.timeline.set_reading(reading);
        self.step_timeline(now);
        self.timeline.unlogged().is_some()
    }

    /// Continues the timeline of the group from which this one has split off.
    pub(crate) fn inherit_timeline(&mut self, timeline: Timeline) {
        self.timeline = timeline;
    }

    /// Handles [`GroupMessage::CorrectTime`](rkv_messages::groups::GroupMessage::CorrectTime).
    pub(crate) fn correct_time(&mut self) {
        if !self.runs_machine() {
            self.timeline.correct();
        }
    }

    /// See [`LeaderReport::log_ahead_ms`](rkv_messages::groups::LeaderReport::log_ahead_ms).
    pub(crate) fn log_ahead_ms(&self) -> Option<u64> {
        self.timeline.ahead_ms()
    }

    /// Returns the offset with which commands are evaluated.
    pub(super) fn clock_offset(&self) -> ClockOffset {
        let logged_ms = self.state.shard.clock.offset_ms;
        ClockOffset(self.timeline.offset_ms().unwrap_or(logged_ms))
    }

    /// Returns whether this leader does not know the log time yet, and must serve no request.
    pub(super) fn awaits_clock(&self) -> bool {
        self.timeline.defers_until().is_some()
    }

    /// Updates the timeline after a change of role.
    pub(super) fn switch_timeline(&mut self, now: u64) {
        if self.leads() {
            self.timeline.lead(now);
            return self.log_clock(now);
        }
        self.timeline.follow(now, self.log_state(now));
        self.take(now, Event::Clock { unix_ms: None });
    }

    /// Starts a new leader's time if it can, and appends a changed offset.
    pub(super) fn log_clock(&mut self, now: u64) {
        if self.awaits_clock() {
            self.step_timeline(now);
        }
        let may_write = || self.leader_state.as_ref().is_some_and(|it| it.may_write());
        let Some(clock) = self.timeline.unlogged().filter(|_| may_write()) else {
            return;
        };
        // No client waits for this proposal.
        let (request, proposal) = (RequestId(0), Proposal::Clock(clock));
        let before = self.group.last();
        self.take(now, Event::Propose { request, proposal });
        if self.group.last() > before {
            self.timeline.has_appended(clock);
        }
    }

    /// Applies a committed offset.
    pub(super) fn apply_clock(&mut self, now: u64, clock: LoggedClock, batch: &mut Batch) {
        let before = std::mem::replace(&mut self.state.shard.clock, clock);
        if before.offset_ms != clock.offset_ms {
            tracing::info!(
                group = self.of.number,
                offset_ms = clock.offset_ms,
                "the wall clocks have moved against the log time; TTLs are unaffected"
            );
        }
        let unix_ms = self.applied_unix_ms();
        let changes = self.state.sessions.rewind_clients(unix_ms);
        self.state.write_sessions(changes, batch);
        self.state.note_places(batch);
        self.step_timeline(now);
    }

    /// Returns the Unix time of the last applied entry, which all replicas agree on.
    pub(super) fn applied_unix_ms(&self) -> u64 {
        ClockOffset(self.state.shard.clock.offset_ms).to_unix(self.state.applied.time_ms)
    }

    fn step_timeline(&mut self, now: u64) {
        if let Some(time_ms) = self.timeline.step(now, self.log_state(now)) {
            let unix_ms = Some(time_ms);
            self.take(now, Event::Clock { unix_ms });
        }
    }

    pub(super) fn log_state(&self, now: u64) -> LogState {
        LogState {
            time_ms: self.group.log_time_ms(now),
            clock: self.state.shard.clock,
            is_machine: self.runs_machine(),
        }
    }

    fn runs_machine(&self) -> bool {
        let leader_state = self.leader_state.as_ref();
        self.state.running.is_some() || leader_state.is_some_and(|it| it.has_machine)
    }
}
