//! Linearizable reads by ReadIndex. One round of heartbeats confirms leadership for all pending
//! reads.

use super::Group;
use crate::event::{Effect, Rejection};
use crate::fault::Fault;
use crate::id::{ReplicaId, RequestId};
use crate::message::Message;

/// An operation that waits for leadership to be confirmed.
#[derive(Debug)]
enum Reader {
    Request(RequestId),
    /// A replica that asks whether it is still a member.
    Inquiry(ReplicaId),
}

/// A leader's pending reads.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<Reader>,
    /// The number of the latest round. Numbers restart with each term, which is safe because
    /// replies carry the term.
    latest: u64,
    /// The round in progress: the commit index at its start, and its readers.
    round: Option<(u64, Vec<Reader>)>,
}

impl Reads {
    pub(super) fn latest(&self) -> u64 {
        self.latest
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.round.is_none()
    }

    pub(super) fn requests(self) -> impl Iterator<Item = RequestId> {
        let in_round = self.round.into_iter().flat_map(|(_, readers)| readers);
        let readers = in_round.chain(self.waiting);
        readers.filter_map(|reader| match reader {
            Reader::Request(request) => Some(request),
            Reader::Inquiry(_) => None,
        })
    }
}

impl Group {
    pub(super) fn read(&mut self, request: RequestId) {
        self.wake_for_request();
        match &mut self.leading {
            Some(leading) => leading.reads.waiting.push(Reader::Request(request)),
            None => {
                let leader = self.leader.clone();
                let why = Rejection::NotLeader { leader };
                self.out.push(Effect::Refused { request, why });
            }
        }
    }

    pub(super) fn handle_inquiry(&mut self, from: ReplicaId) {
        self.wake();
        if let Some(leading) = &mut self.leading {
            leading.reads.waiting.push(Reader::Inquiry(from));
        }
    }

    /// Completes the current round if a majority has acknowledged it, and starts the next if reads
    /// are waiting.
    pub(super) fn confirm_reads(&mut self) {
        let skips_barrier = self.options.fault == Fault::ReadWithoutBarrier;
        while let Some(leading) = &mut self.leading {
            let (followers, reads) = (&leading.followers, &mut leading.reads);
            if reads.round.is_some() {
                let has_acknowledged = |id: &ReplicaId| {
                    let round = followers.get(id).map(|progress| progress.round);
                    *id == self.me || round >= Some(reads.latest) || skips_barrier
                };
                if !self.log.members().has_majority(has_acknowledged) {
                    return;
                }
                let (index, readers) = reads.round.take().expect("checked above");
                self.serve(index, readers);
            } else if reads.waiting.is_empty() || !leading.is_ready {
                return;
            } else {
                reads.latest += 1;
                let index = self.core.commit().min(self.last_applied);
                reads.round = Some((index, std::mem::take(&mut reads.waiting)));
                let followers = leading.followers.values_mut();
                followers.for_each(|progress| progress.is_due = true);
            }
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
        let message = Message::Dismissed;
        self.out.push(Effect::Send { to, message });
    }
}
