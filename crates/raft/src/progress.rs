//! A leader's record of one follower, and what to send it next.
//!
//! A missing acknowledgement does not mean that entries were lost: the link may be slow, or shared
//! with other groups. The leader therefore sends a *loss probe*, an empty append that follows the
//! entries on the same connection, and retransmits only if the follower receives the probe without
//! them. All entries in flight to a follower use one connection, so they arrive in order.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::message::transfer_allowance_ms;

/// Appends with more bytes of entries than this use the bulk connection.
const BULK_BYTES: usize = 256 << 10;

/// An append that is not acknowledged yet.
#[derive(Debug)]
struct InFlight {
    first: u64,
    last: u64,
    bytes: usize,
}

/// The replication state of a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// The match index is unknown, so only one append is in flight at a time.
    Probe,
    /// Appends are pipelined.
    Replicate,
    /// A snapshot is being sent. The log after `keep` is retained for catching up afterwards.
    Snapshot { keep: u64, has_ended: bool },
}

/// Measures how long an index has stood still below its goal.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    /// The index, and when it was first seen below the goal.
    behind: Option<(u64, u64)>,
}

impl StallTimer {
    pub(crate) fn observe(&mut self, now: u64, index: u64, goal: u64) {
        let unchanged = self.behind.filter(|(seen, _)| *seen == index);
        self.behind = (index < goal).then_some(unchanged.unwrap_or((index, now)));
    }

    pub(crate) fn stalled_ms(&self, now: u64, index: u64) -> u64 {
        let unchanged = self.behind.filter(|(seen, _)| *seen == index);
        unchanged.map_or(0, |(_, since)| now.saturating_sub(since))
    }
}

/// Measures whether a follower keeps pace with the commit index, in rounds as in section 4.2.1 of
/// the Raft dissertation. A number of entries says little, because they differ in size.
#[derive(Debug)]
pub(crate) struct CatchUpRounds {
    /// The commit index when the current round began.
    goal: u64,
    /// When the current round becomes too long.
    deadline: u64,
    /// Whether the previous round was short enough.
    was_short: bool,
}

impl CatchUpRounds {
    /// Returns the rounds of a follower that must first reach `goal`.
    pub(crate) fn awaiting(goal: u64) -> CatchUpRounds {
        CatchUpRounds {
            goal,
            deadline: 0,
            was_short: false,
        }
    }

    /// Begins the next round if the follower has reached the goal of the current one.
    pub(crate) fn observe(&mut self, now: u64, matched: u64, commit: u64, round_ms: u64) {
        if matched >= self.goal {
            let has_all = matched >= commit;
            self.was_short = has_all || now <= self.deadline;
            self.goal = commit;
            // The leader may quiesce before it observes the follower again.
            self.deadline = if has_all { u64::MAX } else { now + round_ms };
        }
    }

    /// Returns whether the previous round was short, and the current one is so far.
    pub(crate) fn keeps_pace(&self, now: u64, matched: u64) -> bool {
        self.was_short && (matched >= self.goal || now <= self.deadline)
    }
}

/// A reply below the match index. Either it was delayed, or the follower has lost entries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Regression {
    since: u64,
    /// The match index at that time.
    pub(crate) matched: u64,
    pub(crate) is_probe_due: bool,
}

/// The leader's view of one follower.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) state: ProgressState,
    /// The index of the next entry to send.
    pub(crate) next: u64,
    /// Whether archived entries are being read for it.
    pub(crate) is_reading: bool,
    /// Archived entries that were read for it, and the index of the first.
    pub(crate) archived: Option<(u64, Vec<Bytes>)>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Whether the appends in flight use the bulk connection.
    pub(crate) is_bulk: bool,
    /// The next append needs the bulk connection, and waits until none is in flight on the other.
    awaits_drain: bool,
    /// When the appends in flight were last discarded. Earlier loss probes are obsolete.
    rewound_at: u64,
    /// Whether the follower replies to loss probes. Older releases do not.
    pub(crate) answers_loss_probes: bool,
    pub(crate) is_loss_probe_due: bool,
    /// When the first append in flight was sent, or an append was last acknowledged.
    since: u64,
    /// When the last reply arrived.
    pub(crate) last_contact_at: u64,
    /// The latest read round that the follower has acknowledged.
    pub(crate) round: u64,
    /// Whether an append must be sent, even an empty one.
    pub(crate) is_due: bool,
    pub(crate) is_asleep: bool,
    /// Whether the follower has reported that it has no applied state.
    pub(crate) has_lost_state: bool,
    /// The earliest time at which such a report starts a snapshot. `u64::MAX` while one is sent.
    pub(crate) supply_state_at: u64,
    /// Set while the latest reply is below the match index.
    pub(crate) regression: Option<Regression>,
    /// Follows the match index.
    pub(crate) matches: StallTimer,
    pub(crate) rounds: CatchUpRounds,
}

impl Progress {
    pub(crate) fn new(now: u64, next: u64) -> Progress {
        Progress {
            state: ProgressState::Probe,
            next,
            is_reading: false,
            archived: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            is_bulk: false,
            awaits_drain: false,
            rewound_at: now,
            answers_loss_probes: false,
            is_loss_probe_due: false,
            since: now,
            last_contact_at: now,
            round: 0,
            is_due: true,
            is_asleep: false,
            has_lost_state: false,
            supply_state_at: 0,
            regression: None,
            matches: StallTimer::default(),
            rounds: CatchUpRounds::awaiting(next),
        }
    }

    /// Returns whether another append may be sent now.
    pub(crate) fn can_send(&self, window_bytes: usize) -> bool {
        match self.state {
            ProgressState::Probe => self.in_flight.is_empty(),
            ProgressState::Replicate if self.awaits_drain => self.in_flight.is_empty(),
            ProgressState::Replicate => self.in_flight_bytes < window_bytes,
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Returns the lowest index that may have to be sent, or sent again.
    pub(crate) fn first_needed(&self) -> u64 {
        match self.state {
            ProgressState::Snapshot { keep, .. } => keep + 1,
            _ => self.in_flight.front().map_or(self.next, |it| it.first),
        }
    }

    pub(crate) fn has_entries_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(crate) fn oldest_bytes_in_flight(&self) -> usize {
        self.in_flight.front().map_or(0, |it| it.bytes)
    }

    /// Records where a reply says that the follower's log ends. Returns whether that proves a loss
    /// of acknowledged entries: it answers a probe that was sent after their acknowledgement.
    pub(crate) fn proves_loss(
        &mut self,
        now: u64,
        (last, matched): (u64, u64),
        failed_probe: Option<u64>,
    ) -> bool {
        if last >= matched {
            self.regression = None;
            return false;
        }
        let regression = self.regression.get_or_insert(Regression {
            since: now,
            matched,
            is_probe_due: false,
        });
        last < regression.matched && failed_probe > Some(regression.since)
    }

    /// Records an append with the entries from `next` to `last`, and selects its connection.
    ///
    /// Returns `false` if it must not be sent yet, because it could overtake those in flight.
    #[must_use]
    pub(crate) fn try_send(&mut self, now: u64, last: u64, bytes: usize) -> bool {
        let is_large = bytes > BULK_BYTES;
        if self.in_flight.is_empty() {
            self.since = now;
            self.is_bulk = is_large;
        }
        self.awaits_drain = is_large && !self.is_bulk;
        if self.awaits_drain {
            return false;
        }
        let first = self.next;
        self.in_flight.push_back(InFlight { first, last, bytes });
        self.in_flight_bytes += bytes;
        self.next = last + 1;
        true
    }

    /// Records that the follower's log matches up to `matched`.
    pub(crate) fn on_match(&mut self, now: u64, matched: u64) {
        while let Some(acknowledged) = self.in_flight.front().filter(|it| it.last <= matched) {
            self.in_flight_bytes -= acknowledged.bytes;
            self.in_flight.pop_front();
            self.since = now;
        }
        if self.state != ProgressState::Replicate {
            // An append in flight that continues the follower's log will be accepted.
            if self
                .in_flight
                .front()
                .is_none_or(|it| it.first > matched + 1)
            {
                self.rewind(now, matched + 1);
            }
            self.state = ProgressState::Replicate;
        }
        self.next = self.next.max(matched + 1);
    }

    /// Probes whether the follower's log matches at the entry before `next`.
    pub(crate) fn probe(&mut self, now: u64, next: u64) {
        // Replies to heartbeats repeat the mismatch until the append in flight has arrived.
        let is_in_flight = self.in_flight.front().is_some_and(|it| it.first == next);
        if self.state == ProgressState::Probe && is_in_flight {
            return;
        }
        self.rewind(now, next);
        self.state = ProgressState::Probe;
        self.is_due = true;
    }

    /// Handles a follower that needs compacted entries. Returns whether to start a snapshot, which
    /// is `false` if one is in progress. The log after `synced`, which no snapshot precedes, is
    /// retained until the follower replies after the snapshot.
    pub(crate) fn needs_snapshot(&mut self, now: u64, synced: u64) -> bool {
        if matches!(
            self.state,
            ProgressState::Snapshot {
                has_ended: false,
                ..
            }
        ) {
            return false;
        }
        self.rewind(now, self.next);
        self.state = ProgressState::Snapshot {
            keep: synced,
            has_ended: false,
        };
        true
    }

    /// Schedules a loss probe if no append was acknowledged for `resend_ms`. For a follower that
    /// does not reply to probes, retransmits once a slow link would have delivered the oldest.
    pub(crate) fn check_overdue(&mut self, now: u64, resend_ms: u64, matched: u64) {
        if let Some(regression) = &mut self.regression {
            regression.is_probe_due = self.answers_loss_probes;
        }
        let Some(oldest) = self.in_flight.front() else {
            return;
        };
        let overdue_at = self.since + resend_ms;
        if self.answers_loss_probes {
            self.is_loss_probe_due = now >= overdue_at;
        } else if now >= overdue_at + transfer_allowance_ms(oldest.bytes) {
            self.retransmit(now, matched);
        }
    }

    /// Handles the `failed_probe` field of a reply.
    pub(crate) fn on_probe_reply(&mut self, now: u64, failed_probe: Option<u64>, matched: u64) {
        self.answers_loss_probes = failed_probe.is_some();
        if failed_probe.is_some_and(|sent_at| sent_at > self.rewound_at) {
            self.retransmit(now, matched);
        }
    }

    fn retransmit(&mut self, now: u64, matched: u64) {
        match (self.state, self.in_flight.front()) {
            (_, None) => {}
            (ProgressState::Replicate, _) => self.rewind(now, matched + 1),
            (_, Some(oldest)) => self.rewind(now, oldest.first),
        }
    }

    fn rewind(&mut self, now: u64, next: u64) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.since = now;
        self.rewound_at = now;
        self.is_loss_probe_due = false;
        self.next = next;
    }
}
