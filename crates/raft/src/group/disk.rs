//! Batches a replica's writes, and holds back messages until the state that they depend on is
//! durable.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Group;
use crate::event::Effect;
use crate::fault::Fault;
use crate::id::ReplicaId;
use crate::message::Message;
use crate::record::{Record, Vote};

/// The next write batch, and the writes in flight.
#[derive(Debug)]
pub(super) struct Disk {
    fault: Fault,
    vote: Option<Vote>,
    records: Vec<Record>,
    /// The lowest entry index in the next batch.
    first: u64,
    blocks_messages: bool,
    /// Whether the next batch must be synced.
    must_sync: bool,
    /// The highest index that an entry on disk may have.
    last: u64,
    number: u64,
    in_flight: VecDeque<InFlightWrite>,
    /// Messages that are held back, each with the number of the write that it waits for.
    deferred: VecDeque<(u64, ReplicaId, Message)>,
}

#[derive(Debug)]
struct InFlightWrite {
    number: u64,
    first: u64,
    blocks_messages: bool,
    since: u64,
}

impl Disk {
    pub(super) fn new(last: u64, fault: Fault) -> Disk {
        Disk {
            fault,
            vote: None,
            records: Vec::new(),
            first: u64::MAX,
            blocks_messages: false,
            must_sync: false,
            last,
            number: 0,
            in_flight: VecDeque::new(),
            deferred: VecDeque::new(),
        }
    }

    pub(super) fn append(&mut self, index: u64, bytes: Bytes, is_members: bool) {
        self.records.push(Record::Entry { index, bytes });
        self.first = self.first.min(index);
        self.last = self.last.max(index);
        self.blocks_messages |= is_members;
        self.must_sync |= self.fault.active() != Fault::EntryNotSynced;
    }

    pub(super) fn vote(&mut self, vote: Vote) {
        self.vote = Some(vote);
        self.blocks_messages = true;
        self.must_sync |= self.fault.active() != Fault::VoteNotSynced;
    }

    /// Queues a snapshot installation, which must be durable before any message is sent.
    pub(super) fn install(&mut self, record: Record) {
        self.records.push(record);
        self.blocks_messages = true;
        self.must_sync = true;
    }

    pub(super) fn push(&mut self, record: Record) {
        self.records.push(record);
    }

    /// Queues the deletion of stored entries after `last`, the end of the in-memory log.
    pub(super) fn end_at(&mut self, last: u64) {
        if self.last > last {
            let first = last + 1;
            let record = Record::Drop {
                first,
                last: self.last,
            };
            self.records.push(record);
            self.must_sync = true;
            self.last = last;
        }
    }

    /// Starts the next write, if there is one, for a log that ends at `last`.
    pub(super) fn write(&mut self, now: u64, last: u64, out: &mut Vec<Effect>) {
        self.end_at(last);
        if !self.has_records() {
            return;
        }
        // The term must be written before the entries of that term.
        let vote = self.vote.take().map(Record::Vote);
        let records = vote.into_iter().chain(self.records.drain(..)).collect();
        self.number += 1;
        self.in_flight.push_back(InFlightWrite {
            number: self.number,
            first: std::mem::replace(&mut self.first, u64::MAX),
            blocks_messages: std::mem::take(&mut self.blocks_messages),
            since: now,
        });
        out.push(Effect::Write {
            write: self.number,
            records,
            sync: std::mem::take(&mut self.must_sync),
        });
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn has_records(&self) -> bool {
        self.vote.is_some() || !self.records.is_empty()
    }

    /// Returns whether a vote, configuration or snapshot installation is not yet durable. Messages
    /// that depend on it must wait.
    pub(super) fn blocks_messages(&self) -> bool {
        self.blocks_messages || self.in_flight.iter().any(|flight| flight.blocks_messages)
    }

    /// Returns how long the oldest write has been in flight.
    pub(super) fn oldest_write_age_ms(&self, now: u64) -> u64 {
        let oldest = self.in_flight.front();
        oldest.map_or(0, |flight| now.saturating_sub(flight.since))
    }

    /// Returns the lowest entry index that is not on disk yet, or `u64::MAX` if there is none.
    fn first_unwritten(&self) -> u64 {
        let flights = self.in_flight.iter().map(|flight| flight.first);
        flights.chain([self.first]).min().unwrap_or(u64::MAX)
    }
}

impl Group {
    /// Returns the last index that is on the local disk.
    pub(super) fn written_index(&self) -> u64 {
        let unwritten = self.disk.first_unwritten();
        self.log.last().min(unwritten.saturating_sub(1))
    }

    /// Returns the highest index that is committed and on the local disk. The core counts a
    /// leader's own entries before they are written.
    pub fn commit(&self) -> u64 {
        let commit = match self.promises.held_until(self.now) {
            Some(_) => self.applied.committed,
            None => self.core.commit().min(self.commit_limit()),
        };
        commit.min(self.written_index())
    }

    pub(super) fn handle_write_done(&mut self, write: u64) {
        let before = self.written_index();
        let is_complete = |flight: &InFlightWrite| flight.number <= write;
        while self.disk.in_flight.front().is_some_and(is_complete) {
            self.disk.in_flight.pop_front();
        }
        while self
            .disk
            .deferred
            .front()
            .is_some_and(|deferred| deferred.0 <= write)
        {
            let (_, to, message) = self.disk.deferred.pop_front().expect("checked above");
            self.out.push(Effect::Send { to, message });
        }
        if self.written_index() > before {
            self.acknowledge_written();
        }
    }

    /// Sends a message that depends on the term or vote, as soon as those are durable.
    pub(super) fn send_when_durable(&mut self, to: ReplicaId, message: Message) {
        if self.disk.blocks_messages() {
            let next = u64::from(self.disk.has_records());
            let write = self.disk.number + next;
            // Keep only the latest message of each kind per recipient, so that a stalled disk
            // cannot grow the queue.
            let kind = std::mem::discriminant(&message);
            let is_same = |(_, other, deferred): &(u64, ReplicaId, Message)| {
                *other == to && std::mem::discriminant(deferred) == kind
            };
            self.disk.deferred.retain(|deferred| !is_same(deferred));
            self.disk.deferred.push_back((write, to, message));
        } else {
            self.out.push(Effect::Send { to, message });
        }
    }
}
