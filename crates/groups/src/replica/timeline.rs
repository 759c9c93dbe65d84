//! Keeps a group's log time steady while wall clocks are wrong or stepped. A pure state machine.
//!
//! Expiry times are stored in log time, which must advance like a monotonic clock. A wall clock is
//! needed only to measure the time that passed while the replicas were down:
//!
//! ```text
//! log time = Unix time + offset
//! ```
//!
//! When the majority's clocks are stepped, the leader changes the offset instead of the log time,
//! and logs it. Commands convert their absolute times with it. A follower only estimates the log
//! time, so its clock has no effect until it leads. Where the evidence is ambiguous the earlier
//! time is chosen, because a key that expires late does less harm than one that expires early.

#[cfg(test)]
mod tests;

use rkv_messages::clock::{ClockReading, ClockSource};
use rkv_raft::LoggedClock;
use rkv_types::ClockOffset;

/// The log time follows smaller changes of the wall clock, such as the skew between two leaders.
pub(crate) const MAX_SKEW_MS: u64 = 500;
/// A new leader that finds the log time further ahead reports that, and does not log an offset: it
/// cannot tell whether the clocks were wrong or are wrong now.
const FAR_AHEAD_MS: u64 = 60_000;
/// How long a new leader defers requests until a majority confirms its clock.
const CONFIRMATION_TIMEOUT_MS: u64 = 1_500;

/// The state of a replica's log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogState {
    /// The last entry's time plus the time since it was stored here. On a follower this is a lower
    /// bound of the log time, because the entry may be old.
    pub(crate) time_ms: u64,
    /// The applied offset.
    pub(crate) clock: LoggedClock,
    /// Whether the group runs a state machine. It reads the log time as Unix time, so it can have
    /// no offset.
    pub(crate) is_machine: bool,
}

impl LogState {
    /// Returns whether `time_ms` can be the current log time.
    fn allows(&self, time_ms: u64) -> bool {
        time_ms.saturating_add(MAX_SKEW_MS) >= self.time_ms
    }

    fn expected_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add_signed(self.clock.offset_ms)
    }

    /// Derives the log time from the wall clock alone; `None` if that contradicts the log.
    fn resume(&self, unix_ms: u64) -> Option<u64> {
        let expected_ms = self.expected_ms(unix_ms);
        // The step that caused the offset may have been undone while this node was down.
        let is_undone = match self.allows(expected_ms) {
            true => unix_ms < expected_ms,
            false => unix_ms.abs_diff(self.time_ms) < expected_ms.abs_diff(self.time_ms),
        };
        let candidates = [is_undone.then_some(unix_ms), Some(expected_ms)];
        candidates.into_iter().flatten().find(|ms| self.allows(*ms))
    }
}

/// One replica's knowledge of the log time.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The node's latest reading. `None` if the driver supplies none.
    reading: Option<ClockReading>,
    role: Role,
}

#[derive(Debug)]
enum Role {
    Follower(Option<Estimate>),
    /// A new leader that has yet to choose the time from which it continues.
    Starting {
        estimate: Option<Estimate>,
        until: u64,
    },
    Leader(Leader),
}

impl Default for Role {
    fn default() -> Role {
        Role::Follower(None)
    }
}

/// The log time that a follower derived from an agreed clock.
#[derive(Debug, Clone, Copy)]
struct Estimate {
    at: u64,
    time_ms: u64,
    /// The offset that was applied then.
    offset_ms: i64,
}

#[derive(Debug)]
struct Leader {
    clock: LoggedClock,
    /// The offset that this leader has appended, or that needs no entry.
    appended: Option<LoggedClock>,
    /// How far the log time is ahead for no known reason, until an offset for that is applied.
    ahead_ms: Option<u64>,
    /// Whether an operator has confirmed the clocks.
    is_corrected: bool,
}

impl Timeline {
    pub(crate) fn set_reading(&mut self, reading: Option<ClockReading>) {
        self.reading = reading;
    }

    /// Records that the replica has become the leader, and has applied all earlier entries.
    pub(crate) fn lead(&mut self, now: u64) {
        let estimate = match self.role {
            Role::Follower(estimate) | Role::Starting { estimate, .. } => estimate,
            Role::Leader(_) => None,
        };
        let until = now + CONFIRMATION_TIMEOUT_MS;
        self.role = Role::Starting { estimate, until };
    }

    /// Records that the replica is a follower.
    pub(crate) fn follow(&mut self, now: u64, log: LogState) {
        self.role = Role::Follower(self.estimate(now, log));
    }

    /// Returns the timeline for a group that has split off from this one. A new timeline would
    /// take a step of the clocks that is not in its log for downtime.
    pub(crate) fn for_child(&self, now: u64, log: LogState) -> Timeline {
        Timeline {
            reading: None,
            role: Role::Follower(self.estimate(now, log)),
        }
    }

    fn estimate(&self, now: u64, log: LogState) -> Option<Estimate> {
        match &self.role {
            Role::Follower(estimate) | Role::Starting { estimate, .. } => *estimate,
            Role::Leader(leader) => Some(Estimate {
                at: now,
                time_ms: log.time_ms,
                offset_ms: leader.clock.offset_ms,
            }),
        }
    }

    /// Evaluates the latest reading. Returns the time that a leader's log must follow from `now`.
    pub(crate) fn step(&mut self, now: u64, mut log: LogState) -> Option<u64> {
        let reading = self.reading?;
        let unix_ms = reading.unix_ms_at(now);
        let agreed_ms = (reading.source == ClockSource::Agreed).then_some(unix_ms);
        match &mut self.role {
            Role::Follower(estimate) => {
                if let Some(unix_ms) = agreed_ms {
                    *estimate = refine(*estimate, now, unix_ms, log);
                }
                None
            }
            Role::Leader(leader) => Some(leader.step(agreed_ms?, log)),
            Role::Starting { estimate, until } => {
                let source = match agreed_ms {
                    Some(unix_ms) => refine(*estimate, now, unix_ms, log),
                    None => estimate.filter(|it| it.offset_ms == log.clock.offset_ms),
                };
                let known_ms = source.and_then(|it| it.time_at(now, log));
                if agreed_ms.is_none() && known_ms.is_none() && now < *until {
                    return None;
                }
                let is_bound = reading.source == ClockSource::LowerBound && !log.clock.is_detached;
                let start_ms = known_ms.or(log.resume(unix_ms).filter(|_| is_bound));
                log.time_ms = log.time_ms.max(start_ms.unwrap_or(0));
                let is_ahead = known_ms.is_none() && agreed_ms.is_some();
                let mut leader = Leader {
                    clock: LoggedClock {
                        is_detached: known_ms.is_none(),
                        ..log.clock
                    },
                    // Replicas that ran an older release have skipped the last offset.
                    appended: Some(log.clock).filter(LoggedClock::is_unix),
                    ahead_ms: is_ahead.then_some(0),
                    is_corrected: false,
                };
                let time_ms = agreed_ms.map_or(log.time_ms, |unix_ms| leader.step(unix_ms, log));
                self.role = Role::Leader(leader);
                Some(time_ms)
            }
        }
    }

    /// Returns the time until which a new leader defers requests, while it does.
    pub(crate) fn defers_until(&self) -> Option<u64> {
        match self.role {
            Role::Starting { until, .. } => self.reading.map(|_| until),
            _ => None,
        }
    }

    /// Returns a follower's estimate of the log time at `now`.
    pub(crate) fn estimate_ms(&self, now: u64) -> Option<u64> {
        match self.role {
            Role::Follower(Some(it)) => Some(it.time_ms + now.saturating_sub(it.at)),
            _ => None,
        }
    }

    fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// Returns the offset with which a leader evaluates commands. It may not be logged yet.
    pub(crate) fn offset_ms(&self) -> Option<i64> {
        Some(self.leader()?.clock.offset_ms)
    }

    /// Returns how far a leader's log time is ahead of the clocks, if an operator should know.
    pub(crate) fn ahead_ms(&self) -> Option<u64> {
        self.leader()?.ahead_ms
    }

    /// Returns the entry that a leader has to append.
    pub(crate) fn unlogged(&self) -> Option<LoggedClock> {
        let leader = self.leader()?;
        let is_decided = leader.ahead_ms.is_none() || leader.is_corrected;
        Some(leader.clock).filter(|clock| is_decided && leader.appended != Some(*clock))
    }

    /// Records that the result of [`Timeline::unlogged`] was appended.
    pub(crate) fn has_appended(&mut self, clock: LoggedClock) {
        if let Role::Leader(leader) = &mut self.role {
            leader.appended = Some(clock);
        }
    }

    /// Records an operator's confirmation that the clocks are right.
    pub(crate) fn correct(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.is_corrected = true;
        }
    }

    /// Returns whether this leader does not know the log time yet, and must serve no request.
    pub(crate) fn awaits_clock(&self) -> bool {
        self.defers_until().is_some()
    }

    /// Returns the offset with which commands are evaluated, given the last applied one.
    pub(crate) fn clock_offset(&self, logged: LoggedClock) -> ClockOffset {
        ClockOffset(self.offset_ms().unwrap_or(logged.offset_ms))
    }
}

impl Estimate {
    /// Returns the log time at `now`; `None` if the log contradicts or does not support it.
    fn time_at(&self, now: u64, log: LogState) -> Option<u64> {
        let time_ms = self.time_ms + now.saturating_sub(self.at);
        (log.allows(time_ms) && !log.clock.is_detached).then_some(time_ms)
    }
}

/// Updates an estimate with the agreed time `unix_ms`. It does not follow a forward step.
fn refine(estimate: Option<Estimate>, now: u64, unix_ms: u64, log: LogState) -> Option<Estimate> {
    let expected_ms = log.expected_ms(unix_ms);
    let time_ms = match estimate.and_then(|it| it.time_at(now, log)) {
        Some(ms) if expected_ms > ms + MAX_SKEW_MS || !log.allows(expected_ms) => ms,
        Some(_) => expected_ms,
        None => log.resume(unix_ms)?,
    };
    Some(Estimate {
        at: now,
        time_ms,
        offset_ms: log.clock.offset_ms,
    })
}

impl Leader {
    /// Adapts the offset to the agreed time `unix_ms`, and returns the time for the log.
    fn step(&mut self, unix_ms: u64, log: LogState) -> u64 {
        let lead_ms = log.time_ms.cast_signed() - unix_ms.cast_signed();
        let far_ms = |offset_ms: i64| {
            let ahead_ms = u64::try_from(lead_ms.saturating_sub(offset_ms)).ok();
            ahead_ms.filter(|ms| *ms > FAR_AHEAD_MS)
        };
        self.clock.is_detached = false;
        if log.is_machine {
            (self.clock.offset_ms, self.ahead_ms) = (0, far_ms(0));
            return unix_ms;
        }
        if lead_ms.unsigned_abs() <= MAX_SKEW_MS {
            self.clock.offset_ms = 0;
        } else if lead_ms.abs_diff(self.clock.offset_ms) > MAX_SKEW_MS {
            self.clock.offset_ms = lead_ms;
        }
        self.ahead_ms = self.ahead_ms.and(far_ms(log.clock.offset_ms));
        unix_ms.saturating_add_signed(self.clock.offset_ms)
    }
}
