//! Orders a connection's requests for Raft keyspaces, and decides which are sent together.
//!
//! The commands that a client has pipelined are sent as one request, and those that arrive
//! meanwhile form the next. The commands of a connection therefore take effect in order at any
//! pipeline depth. A transaction is never split across requests.

use std::collections::VecDeque;
use std::sync::Arc;

use rkv_groups::EncodedRequest;

use super::batch::{Batchable, InFlight, PipelineBatch};
use super::request::StrongRequest;
use crate::replies::inbox::Ticket;
use crate::replies::queue::ReplyOptions;

/// Maximum size of the commands that are sent together. A single command may be larger.
const MAX_BYTES: usize = 1 << 20;

/// The same limit for the memory backend. Without disk latency, larger batches gain nothing, and
/// the allocator retains part of large short-lived buffers.
const MAX_BYTES_IN_MEMORY: usize = 8 << 10;

/// Maximum number of commands that are sent together.
const MAX_COMMANDS: usize = 256;

/// Number of queued requests among which [`Queue::is_mixed`] looks for one that cannot be batched.
const MIXED_WINDOW: usize = 16;

/// A connection's Raft requests, which wait for the earlier ones to complete.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    waiting: VecDeque<Waiting>,
    /// The number of requests in flight.
    in_flight: usize,
    /// The batch in flight, if any.
    batch_in_flight: Option<InFlight>,
    /// The number of batched commands that have not been sent.
    unsent: usize,
}

#[derive(Debug)]
enum Waiting {
    StrongRequest(Ticket, StrongRequest),
    PipelineBatch(PipelineBatch),
}

/// The requests to send next.
pub(crate) enum Next {
    StrongRequest(Vec<(Ticket, StrongRequest)>),
    Batch(Arc<str>, EncodedRequest),
}

impl Queue {
    pub(crate) fn push(&mut self, ticket: Ticket, request: StrongRequest) {
        self.waiting
            .push_back(Waiting::StrongRequest(ticket, request));
    }

    /// Returns whether a blocking command waits to be sent.
    pub(crate) fn has_blocking(&self) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|it| matches!(it, Waiting::StrongRequest(_, it) if it.waits_ms().is_some()))
    }

    /// Appends a command to the last batch if it has the same reply queue entry and enough
    /// capacity. Returns whether it did.
    pub(crate) fn try_append(
        &mut self,
        (keyspace, slot, reply_options): (&Arc<str>, u64, ReplyOptions),
        command: Batchable,
        args: &[&[u8]],
        max_bytes: usize,
    ) -> bool {
        let Some(Waiting::PipelineBatch(last)) = self.waiting.back_mut() else {
            return false;
        };
        let bytes = last.bytes() + args.iter().map(|arg| arg.len()).sum::<usize>();
        let fits = (last.slot, last.reply_options) == (slot, reply_options)
            && last.keyspace == *keyspace
            && last.len() < MAX_COMMANDS
            && bytes <= max_bytes;
        if fits {
            last.add(command, args);
            self.unsent += 1;
        }
        fits
    }

    /// Returns whether the queue ends with requests that a plain command should join. A batch after
    /// each transaction or XREADGROUP would cost a round trip.
    #[inline]
    pub(crate) fn is_mixed(&self) -> bool {
        let recent = self.waiting.iter().rev().take(MIXED_WINDOW);
        let mut requests = recent.map_while(|waiting| match waiting {
            Waiting::StrongRequest(_, it) if !it.is_exclusive() => Some(it),
            _ => None,
        });
        requests.any(|request| !request.is_batchable())
    }

    /// Returns whether nothing waits, or the queue ends with the batch for this reply queue entry.
    pub(crate) fn may_continue_batch(&self, slot: Option<u64>) -> bool {
        match self.waiting.back() {
            None => true,
            Some(Waiting::PipelineBatch(last)) => Some(last.slot) == slot,
            Some(Waiting::StrongRequest(..)) => false,
        }
    }

    /// Removes the batch for this reply queue entry, if the queue ends with it.
    pub(crate) fn pop_batch(&mut self, slot: Option<u64>) -> Option<PipelineBatch> {
        if self.may_continue_batch(slot)
            && let Some(Waiting::PipelineBatch(last)) = self.waiting.pop_back()
        {
            self.unsent -= last.len();
            return Some(last);
        }
        None
    }

    /// Appends a batch to the queue.
    pub(crate) fn push_batch(&mut self, batch: PipelineBatch) {
        self.unsent += batch.len();
        self.waiting.push_back(Waiting::PipelineBatch(batch));
    }

    /// Returns the number of batched commands that have not been sent.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent
    }

    pub(crate) fn complete(&mut self) {
        self.in_flight -= 1;
    }

    /// Completes and returns the batch in flight.
    pub(crate) fn take_batch(&mut self) -> Option<InFlight> {
        self.complete();
        self.batch_in_flight.take()
    }

    /// Requeues a batch in two halves. None of its commands may have had an effect.
    pub(crate) fn retry_in_halves(&mut self, rejected: InFlight) {
        for half in rejected.halves().into_iter().rev() {
            self.unsent += half.len();
            self.waiting.push_front(Waiting::PipelineBatch(half));
        }
    }

    /// Returns whether no request is queued or in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    /// Dequeues the requests to send together. `None` if the queue is empty or some are in flight.
    pub(crate) fn next(&mut self, is_in_memory: bool) -> Option<Next> {
        if self.in_flight > 0 {
            return None;
        }
        let first = match self.waiting.pop_front()? {
            Waiting::StrongRequest(ticket, request) => (ticket, request),
            Waiting::PipelineBatch(batch) => {
                self.unsent -= batch.len();
                self.in_flight = 1;
                let InFlight { batch, request } = self.batch_in_flight.insert(batch.begin());
                return Some(Next::Batch(batch.keyspace.clone(), request.clone()));
            }
        };
        let (mut bytes, mut commands) = (first.1.bytes(), first.1.commands.len());
        let is_exclusive = first.1.is_exclusive();
        let mut all = vec![first];
        let fits = |request: &StrongRequest, first: &StrongRequest| {
            let is_like_first =
                (&request.keyspace, request.protocol) == (&first.keyspace, first.protocol);
            is_like_first && request.is_no_touch == first.is_no_touch && !request.starts_batch()
        };
        while let Some(Waiting::StrongRequest(_, request)) = self.waiting.front()
            && !is_exclusive
            && fits(request, &all[0].1)
        {
            bytes += request.bytes();
            commands += request.commands.len();
            if bytes > max_bytes(is_in_memory) || commands > MAX_COMMANDS {
                break;
            }
            if let Some(Waiting::StrongRequest(ticket, request)) = self.waiting.pop_front() {
                all.push((ticket, request));
            }
        }
        self.in_flight = all.len();
        Some(Next::StrongRequest(all))
    }
}

/// Returns the maximum size of the commands that are sent together.
pub(crate) fn max_bytes(is_in_memory: bool) -> usize {
    match is_in_memory {
        true => MAX_BYTES_IN_MEMORY,
        false => MAX_BYTES,
    }
}
