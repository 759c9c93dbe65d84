//! A leader's record of one follower, and what to send it next.
//!
//! A missing acknowledgement does not mean that entries were lost: the link may be slow, or shared
//! with other groups. The leader therefore sends a *loss probe*, an empty append that follows the
//! entries on the same connection, and retransmits only if the follower receives the probe without
//! them. All entries in flight to a follower use one connection, so they arrive in order.

use std::collections::VecDeque;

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

/// How the follower is fed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feeding {
    /// Where its log agrees is not known: one message at a time.
    Probe,
    /// Entries follow each other without waiting for answers.
    Stream,
    /// A snapshot is on its way; the log from `keep` on is kept for afterwards.
    Snapshot { keep: u64, has_ended: bool },
}

/// One follower.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) feeding: Feeding,
    /// The first entry that was not sent.
    pub(crate) next: u64,
    open: VecDeque<InFlight>,
    open_bytes: usize,
    /// Whether the appends in flight use the bulk connection.
    pub(crate) is_bulk: bool,
    /// The next append needs the bulk connection, and waits until none is in flight on the other.
    awaits_drain: bool,
    /// When the appends in flight were last discarded. Earlier loss probes are obsolete.
    rewound_at: u64,
    /// Whether the follower replies to loss probes. Older releases do not.
    pub(crate) answers_loss_probes: bool,
    pub(crate) is_loss_probe_due: bool,
    /// When the oldest of that was sent, or something was last answered for.
    since: u64,
    /// When it last said anything.
    pub(crate) heard_at: u64,
    /// The latest round of reads that it has answered.
    pub(crate) round: u64,
    /// It is to hear something, be it without entries.
    pub(crate) is_due: bool,
    pub(crate) is_asleep: bool,
}

impl Progress {
    pub(crate) fn new(now: u64, next: u64) -> Progress {
        Progress {
            feeding: Feeding::Probe,
            next,
            open: VecDeque::new(),
            open_bytes: 0,
            is_bulk: false,
            awaits_drain: false,
            rewound_at: now,
            answers_loss_probes: false,
            is_loss_probe_due: false,
            since: now,
            heard_at: now,
            round: 0,
            is_due: true,
            is_asleep: false,
        }
    }

    /// Whether more entries may follow now.
    pub(crate) fn has_room(&self, window_bytes: usize) -> bool {
        match self.feeding {
            Feeding::Probe => self.open.is_empty(),
            Feeding::Stream if self.awaits_drain => self.open.is_empty(),
            Feeding::Stream => self.open_bytes < window_bytes,
            Feeding::Snapshot { .. } => false,
        }
    }

    pub(crate) fn has_entries_in_flight(&self) -> bool {
        !self.open.is_empty()
    }

    /// Records an append with the entries from `next` to `last`, and selects its connection.
    ///
    /// Returns `false` if it must not be sent yet, because it could overtake those in flight.
    #[must_use]
    pub(crate) fn try_send(&mut self, now: u64, last: u64, bytes: usize) -> bool {
        let is_large = bytes > BULK_BYTES;
        if self.open.is_empty() {
            self.since = now;
            self.is_bulk = is_large;
        }
        self.awaits_drain = is_large && !self.is_bulk;
        if self.awaits_drain {
            return false;
        }
        let first = self.next;
        self.open.push_back(InFlight { first, last, bytes });
        self.open_bytes += bytes;
        self.next = last + 1;
        true
    }

    /// It has everything up to `matched`, and its log agrees there.
    pub(crate) fn agrees(&mut self, now: u64, matched: u64) {
        while let Some(acknowledged) = self.open.front().filter(|it| it.last <= matched) {
            self.open_bytes -= acknowledged.bytes;
            self.open.pop_front();
            self.since = now;
        }
        if self.feeding != Feeding::Stream {
            // An append in flight that continues the follower's log will be accepted.
            if self.open.front().is_none_or(|it| it.first > matched + 1) {
                self.rewind(now, matched + 1);
            }
            self.feeding = Feeding::Stream;
        }
        self.next = self.next.max(matched + 1);
    }

    /// Its log may agree with the leader's just before `next`.
    pub(crate) fn probe(&mut self, now: u64, next: u64) {
        // Replies to heartbeats repeat the mismatch until the append in flight has arrived.
        let is_in_flight = self.open.front().is_some_and(|it| it.first == next);
        if self.feeding == Feeding::Probe && is_in_flight {
            return;
        }
        self.rewind(now, next);
        self.feeding = Feeding::Probe;
        self.is_due = true;
    }

    /// Its log has nothing in common with the leader's any more: whether a snapshot is to begin. The log behind `applied` is kept
    /// until it has answered afterwards.
    pub(crate) fn needs_snapshot(&mut self, now: u64, applied: u64) -> bool {
        if matches!(
            self.feeding,
            Feeding::Snapshot {
                has_ended: false,
                ..
            }
        ) {
            return false;
        }
        self.rewind(now, self.next);
        self.feeding = Feeding::Snapshot {
            keep: applied,
            has_ended: false,
        };
        true
    }

    /// Schedules a loss probe if no append was acknowledged for `resend_ms`. For a follower that
    /// does not reply to probes, retransmits once a slow link would have delivered the oldest.
    pub(crate) fn check_overdue(&mut self, now: u64, resend_ms: u64, matched: u64) {
        let Some(oldest) = self.open.front() else {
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
        match (self.feeding, self.open.front()) {
            (_, None) => {}
            (Feeding::Stream, _) => self.rewind(now, matched + 1),
            (_, Some(oldest)) => self.rewind(now, oldest.first),
        }
    }

    fn rewind(&mut self, now: u64, next: u64) {
        self.open.clear();
        self.open_bytes = 0;
        self.since = now;
        self.rewound_at = now;
        self.is_loss_probe_due = false;
        self.next = next;
    }
}
