//! Counts the replies to a batch, and moves operations from it to state machines of their own.
//!
//! Each operation completes with its own quorum, whatever happens to the others. One that leaves
//! keeps its request number and its table, so a reply finds it in one place or the other.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId};
use rkv_quorum::Timestamp;
use rkv_quorum::batch::{Counted, Vote, Votes};
use rkv_ring::NodeName;
use rkv_vnode::View;
use smallvec::SmallVec;

use super::operation::{GetDone, Kind, Operation, PutDone, hide_flushed};
use super::page::PageRead;
use super::request::Event;
use super::reread::Reread;
use super::table::{Batch, Table};
use super::translate::{split_number, split_wire_id};
use super::{Coordinator, FIRE_AND_FORGET, MAX_REQUESTS, Now, SHARDS};
use crate::metrics::{Op, RequestResult, SAMPLE_INTERVAL};

/// The number of in-flight requests from which [`Coordinator::abandon_stragglers`] makes room.
const CROWDED_REQUESTS: usize = MAX_REQUESTS / 8 * 7;
/// The number of operations per table that it examines.
const ABANDONED_PER_TABLE: usize = 64;

/// The caller of an operation that has reached its quorum.
enum Caller {
    Put(PutDone, Timestamp, Op),
    /// Also has the keyspace.
    Get(GetDone, u32, Option<Reread>),
    Page(Box<PageRead>, Op),
}

impl Caller {
    fn take(operation: &mut Operation) -> Option<Caller> {
        Some(match &mut operation.kind {
            Kind::Put(_, _, stamp, done) => Caller::Put(done.take()?, *stamp, operation.op),
            Kind::Get(_, _, done) => {
                Caller::Get(done.take()?, operation.keyspace(), operation.reread())
            }
            Kind::Page(_, read) => Caller::Page(read.take()?, operation.op),
        })
    }
}

/// The work that replies leave for after the table's lock is released.
#[derive(Default)]
struct Progress {
    /// With the start time of each operation.
    decided: SmallVec<[(Caller, Votes, Now); 1]>,
    /// The number of operations that have all their replies.
    finished: usize,
}

impl Coordinator {
    /// Passes each reply from the replica node `from` to its operation, and calls back the
    /// operations that reach their quorum.
    ///
    /// While an operation is part of a batch, its replies are only counted. A reply that needs more
    /// than that, such as an error or an object that differs from earlier replies, first moves the
    /// operation to a put or get state machine, which can retry, hint and repair. A reply to an
    /// operation that already has a state machine goes there directly. Replies to finished
    /// operations, hints and read repairs are dropped.
    ///
    /// **Invariant:** no reply is both counted and passed to a state machine. A new state machine
    /// starts from the replies counted so far, and replaces the batch member under the same table
    /// lock, so a concurrent reply always finds the operation.
    pub(crate) fn answered_all(
        &self,
        from: &NodeName,
        replies: &mut dyn Iterator<Item = (RequestId, Answer, Bytes)>,
        now: Now,
    ) {
        let batch_of = |id| split_number(split_wire_id(id).0).0;
        let (mut progress, mut events) = (Progress::default(), SmallVec::<[_; 1]>::new());
        let mut next = replies.next();
        // Consecutive replies to the same batch share one acquisition of its table's lock.
        while let Some(batch) = next.as_ref().map(|(id, ..)| batch_of(*id)) {
            let mut table = self.shard(batch).lock();
            // `None` if there is no such batch, or `from` is not among its owners.
            let node = table.batch_mut(batch).and_then(|it| it.index_of(from));
            while let Some(reply) = next.take_if(|(id, ..)| batch_of(*id) == batch) {
                let (number, sub_request) = split_wire_id(reply.0);
                let count = |node| self.count_reply(&mut table, node, &reply, now, &mut progress);
                if sub_request != FIRE_AND_FORGET && node.and_then(count).is_none() {
                    self.detach(&mut table, number);
                    let event = Event::Answer(from.clone(), sub_request, reply.1, reply.2);
                    events.push((number, event));
                }
                next = replies.next();
            }
        }
        self.in_flight
            .fetch_sub(progress.finished, Ordering::Relaxed);
        // No table is locked from here on: a callback may start another request, and `handle` takes
        // the lock itself.
        let mut view = None;
        for (caller, votes, began) in progress.decided {
            let view = view.get_or_insert_with(|| self.router.host().view_now());
            self.complete(caller, votes, view, now.us().saturating_sub(began.us()));
        }
        for (number, event) in events {
            self.handle(number, event, now);
        }
    }

    /// Counts a reply from the node with this index. `None` if it needs a state machine.
    fn count_reply(
        &self,
        table: &mut Table,
        node: usize,
        (id, reply, body): &(RequestId, Answer, Bytes),
        now: Now,
        progress: &mut Progress,
    ) -> Option<()> {
        let (number, sub_request) = split_wire_id(*id);
        let (batch, index) = split_number(number);
        let is_sampled = (batch + index as u64).is_multiple_of(SAMPLE_INTERVAL);
        let batch = table.batch_mut(batch)?;
        let (began, count) = (batch.began, batch.members.len());
        let member = batch.members.get_mut(index)?.as_mut()?;
        let votes = &mut member.votes;
        let counted = match (&mut member.operation.kind, reply) {
            (Kind::Page(_, read), _) => {
                let request = (node, &batch.nodes[node], sub_request);
                PageRead::count(read.as_deref_mut(), votes, request, reply, body)
            }
            (_, Answer::Stored) => votes.count(node, sub_request, Vote::Stored),
            (_, Answer::Found) => votes.count(node, sub_request, Vote::Found(body)),
            (_, Answer::NotFound) => votes.count(node, sub_request, Vote::NotFound),
            _ => Counted::Unusual,
        };
        let caller = match counted {
            Counted::Unusual => return None,
            Counted::Nothing => None,
            Counted::Quorum => Caller::take(&mut member.operation),
        };
        if is_sampled && batch.nodes[node] != self.me {
            let us = now.us().saturating_sub(began.us());
            self.counters.answered(&batch.nodes[node], us);
        }
        let votes = if member.votes.is_complete() {
            progress.finished += 1;
            table.remove_member(number).map(|(member, _)| member.votes)
        } else {
            caller.is_some().then(|| member.votes.clone())
        };
        if let (Some(caller), Some(votes)) = (caller, votes) {
            if progress.decided.len() == 1 {
                progress.decided.reserve(count - index);
            }
            progress.decided.push((caller, votes, began));
        }
        Some(())
    }

    fn complete(&self, caller: Caller, votes: Votes, view: &View, us: u64) {
        let record = |op, result| self.counters.record_requests(op, result, 1, Some(us));
        match caller {
            Caller::Put(done, stamp, op) => {
                record(op, RequestResult::Ok);
                done(Ok(votes.put_outcome(stamp)));
            }
            Caller::Get(done, keyspace, reread) => {
                let got = votes.get_outcome();
                if let Some(reread) = reread.filter(|_| self.needs_reread(&got, us / 1_000)) {
                    return self.reread(reread, done);
                }
                let (mut result, wall_ms) = (Ok(got), || self.router.wall_ms());
                hide_flushed(&mut result, view, keyspace);
                let end = match &result {
                    Ok(got) => RequestResult::of_object(got.object.as_ref(), wall_ms),
                    Err(error) => RequestResult::of_error(error),
                };
                record(Op::Get, end);
                done(result);
            }
            Caller::Page(read, op) => {
                record(op, RequestResult::Ok);
                read.succeed();
            }
        }
    }

    /// Gives the request `number` a state machine, if it is part of a batch.
    fn detach(&self, table: &mut Table, number: u64) {
        if let Some((member, began)) = table.remove_member(number) {
            table.insert(number, self.resume(member.operation, &member.votes, began));
        }
    }

    /// Detaches the operations that an event other than a reply concerns.
    pub(super) fn detach_if(&self, is_concerned: impl Fn(&Batch, &Votes) -> bool) {
        for shard in &self.shards {
            let mut table = shard.lock();
            let concerned = table.members().filter(|it| is_concerned(it.1, it.2));
            for number in Vec::from_iter(concerned.map(|it| it.0)) {
                self.detach(&mut table, number);
            }
        }
    }

    /// If the tables are nearly full, stops waiting for the last owners of the oldest operations that
    /// have succeeded. A slow owner then gets hints, instead of making new requests fail with BUSY.
    pub(super) fn abandon_stragglers(&self, number: u64, now: Now) {
        let crowded_bytes = self.max_bytes / 8 * 7;
        // Other tables are locked only if this one has used its share.
        let has_large_table = self.shard(number).lock().bytes() >= crowded_bytes / SHARDS;
        let is_crowded = |_: &_| {
            self.in_flight() >= CROWDED_REQUESTS
                || has_large_table && self.in_flight_bytes() >= crowded_bytes
        };
        let shards = (number..).take(SHARDS).map(|it| self.shard(it));
        for shard in shards.take_while(is_crowded) {
            let (mut table, mut events) = (shard.lock(), Vec::new());
            let oldest = table.members().take(ABANDONED_PER_TABLE);
            for (number, batch, votes) in oldest.filter(|it| it.2.has_quorum()) {
                for (node, id) in votes.awaited() {
                    events.push((
                        number,
                        Event::Unreachable(batch.nodes[node].clone(), id, true),
                    ));
                }
            }
            for (number, _) in &events {
                self.detach(&mut table, *number);
            }
            drop(table);
            for (number, event) in events {
                self.handle(number, event, now);
            }
        }
    }

    /// Detaches the operations that await a reply from `node`.
    pub(super) fn detach_awaiting(&self, node: &NodeName) {
        self.detach_if(|batch, votes| votes.awaited().any(|(to, _)| batch.nodes[to] == *node));
    }
}
