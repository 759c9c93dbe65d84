//! Linearizable reads by ReadIndex. One round of heartbeats confirms leadership for all reads that
//! were waiting when it started.
//!
//! On a fast network one round runs at a time, which keeps the number of messages low. On a slow one
//! that would make most reads wait for two round trips, so rounds overlap: about one may start per
//! millisecond of the round-trip time. A leader with a [lease](super::lease) needs no round.

use std::collections::VecDeque;

use super::Group;
use crate::event::{Effect, Rejection};
use crate::fault::Fault;
use crate::id::{ReplicaId, RequestId};
use crate::message::Message;

/// Maximum number of rounds in flight.
const MAX_ROUNDS: u64 = 128;

/// An operation that waits for leadership to be confirmed.
#[derive(Debug)]
enum Reader {
    Request(RequestId),
    /// A replica that asks whether it is still a member.
    Inquiry(ReplicaId),
}

/// A round of heartbeats that a majority has not acknowledged yet.
#[derive(Debug)]
struct Round {
    number: u64,
    /// The read index: the commit index at the start of the round.
    index: u64,
    started_at: u64,
    readers: Vec<Reader>,
}

/// A leader's pending reads.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<Reader>,
    /// The number of the latest round. Numbers restart with each term, which is safe because
    /// replies carry the term.
    latest: u64,
    /// The number of the latest round that a majority has acknowledged.
    confirmed: u64,
    /// The rounds in flight, oldest first.
    rounds: VecDeque<Round>,
    /// The estimated round-trip time. It drops immediately, but rises by at most 1 ms per round.
    round_trip_ms: Option<u64>,
}

impl Reads {
    pub(super) fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty()
    }

    pub(super) fn requests(self) -> impl Iterator<Item = RequestId> {
        let in_rounds = self.rounds.into_iter().flat_map(|round| round.readers);
        let readers = in_rounds.chain(self.waiting);
        readers.filter_map(|reader| match reader {
            Reader::Request(request) => Some(request),
            Reader::Inquiry(_) => None,
        })
    }

    /// Drops all pending reads.
    pub(super) fn cancel(&mut self) {
        self.waiting.clear();
        self.rounds.clear();
    }

    fn may_start_round(&self) -> bool {
        (self.rounds.len() as u64) < self.round_trip_ms.unwrap_or(0).clamp(1, MAX_ROUNDS)
    }

    fn record_round_trip(&mut self, ms: u64) {
        self.round_trip_ms = Some(
            self.round_trip_ms
                .map_or(ms, |previous| ms.min(previous + 1)),
        );
    }
}

impl Group {
    pub(super) fn read(&mut self, request: RequestId) {
        self.wake_for_request();
        match &mut self.leading {
            Some(leading) if !self.has_lost_state => {
                leading.reads.waiting.push(Reader::Request(request));
            }
            _ => {
                let leader = self.following.leader.clone().filter(|it| *it != self.me);
                let rejection = Rejection::NotLeader { leader };
                self.out.push(Effect::refused(request, rejection));
            }
        }
    }

    pub(super) fn handle_inquiry(&mut self, from: ReplicaId) {
        self.wake();
        if let Some(leading) = self.leading.as_mut().filter(|_| !self.has_lost_state) {
            leading.reads.waiting.push(Reader::Inquiry(from));
        }
    }

    /// Serves the reads whose leadership check has succeeded, and starts a round for the others.
    pub(super) fn confirm_reads(&mut self) {
        self.complete_rounds();
        let has_lease = self.has_lease();
        let must_renew = self.must_renew_lease();
        let index = self.core.commit().min(self.applied.index);
        let Some(leading) = self.leading.as_mut().filter(|it| it.is_ready) else {
            return;
        };
        let reads = &mut leading.reads;
        if reads.waiting.is_empty() {
            return;
        }
        if has_lease {
            let is_request = |reader: &mut Reader| matches!(reader, Reader::Request(_));
            for reader in reads.waiting.extract_if(.., is_request) {
                if let Reader::Request(request) = reader {
                    self.out.push(Effect::ReadAt { request, index });
                }
            }
        }
        let is_needed = !reads.waiting.is_empty() || must_renew && reads.rounds.is_empty();
        if is_needed && reads.may_start_round() {
            reads.latest += 1;
            reads.rounds.push_back(Round {
                number: reads.latest,
                index,
                started_at: self.now,
                readers: std::mem::take(&mut reads.waiting),
            });
            let followers = leading.followers.values_mut();
            followers.for_each(|progress| progress.is_due = true);
            // A sole voter is its own majority.
            self.complete_rounds();
        }
    }

    fn complete_rounds(&mut self) {
        let skips_barrier = self.options.fault.active() == Fault::ReadWithoutBarrier;
        while let Some(leading) = &mut self.leading {
            let is_confirmed = |round: &&Round| {
                self.log.members().has_majority(|id| {
                    let acknowledged = leading.followers.get(id).map(|progress| progress.round);
                    *id == self.me || acknowledged >= Some(round.number) || skips_barrier
                })
            };
            if leading.reads.rounds.front().filter(is_confirmed).is_none() {
                return;
            }
            let round = leading.reads.rounds.pop_front().expect("checked above");
            leading.reads.confirmed = round.number;
            leading.reads.record_round_trip(self.now - round.started_at);
            self.extend_lease(round.number, round.started_at);
            self.serve(round.index, round.readers);
        }
    }

    fn serve(&mut self, index: u64, readers: Vec<Reader>) {
        for reader in readers {
            match reader {
                Reader::Request(request) => self.out.push(Effect::ReadAt { request, index }),
                Reader::Inquiry(from) => {
                    let committed = self.log.members_at(index);
                    if !self.log.members().contains(&from) && !committed.contains(&from) {
                        self.dismiss(from);
                    }
                }
            }
        }
    }

    pub(super) fn dismiss(&mut self, to: ReplicaId) {
        self.out.push(Effect::send(to, Message::Dismissed));
    }
}
