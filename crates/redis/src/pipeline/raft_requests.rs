//! Queues, batches and sends a connection's requests to Raft keyspaces, and ends those that block.

use std::sync::Arc;

use rkv_groups::{Failure, RequestId};
use rkv_resp::Reply;
use rkv_ring::Slot;

use super::accounting::{RequestRecord, micros};
use super::blocking_command::cancellation;
use super::{BATCH, Exclusive, Pipeline, STRONG};
use crate::clients::unblock::{Unblock, Unblocking};
use crate::raft::batch::{Batchable, Kind, PipelineBatch};
use crate::raft::queue::{self, Next};
use crate::raft::request::{Observers, RequestKind, StrongRequest};
use crate::raft::{send, sharded_batch};
use crate::replies::inbox::{OpResult, ReplyHandle, Ticket};
use crate::replies::queue::ReplyOptions;
use crate::replies::{UNKNOWN_OUTCOME, text_of};
use crate::stats::{RequestCounts, slow_log};

impl Pipeline {
    /// Queues a request for a Raft keyspace. [`Pipeline::send_strong`] sends it together with its
    /// neighbours.
    pub(crate) fn submit_strong(&mut self, reply_options: ReplyOptions, request: StrongRequest) {
        self.unpack_last_batch();
        if let Some(record) = &mut self.next_record
            && request.waits_ms().is_some()
        {
            record.mark_blocking();
        }
        self.open();
        let ticket = Ticket::unordered(self.next, self.reply_queue.open(reply_options), STRONG);
        self.next += 1;
        self.in_flight += 1;
        self.strong_queue.push(ticket, request);
    }

    /// Turns an unsent batch for several shards into separate requests, so that it shares a round
    /// trip with a request that cannot join it. Such a batch is never the half of a rejected one.
    pub(super) fn unpack_last_batch(&mut self) {
        if !self.has_shards {
            return;
        }
        let Some(batch) = self.strong_queue.pop_batch(self.reply_queue.last()) else {
            return;
        };
        let (keyspace, reply_options) = (batch.keyspace.clone(), batch.reply_options);
        let (mut first_slot, next_record) = (Some(batch.slot), self.next_record.take());
        self.records.pop_back();
        for (name, args) in batch.into_commands() {
            self.record_command(name, &args);
            self.record_raft_command(name);
            self.open();
            let slot = first_slot.take();
            let slot = slot.unwrap_or_else(|| self.reply_queue.open(reply_options));
            let request = StrongRequest {
                keyspace: keyspace.clone(),
                protocol: reply_options.protocol,
                rules: None,
                commands: vec![args],
                kind: RequestKind::Command,
                spans_shards: false,
                is_no_touch: reply_options.is_no_touch,
                must_not_write: false,
                observers: Observers::default(),
            };
            let ticket = Ticket::unordered(self.next, slot, STRONG);
            self.next += 1;
            self.strong_queue.push(ticket, request);
        }
        self.next_record = next_record;
    }

    /// Starts no further request until the last one passed to [`Pipeline::submit_strong`] has
    /// completed.
    pub(crate) fn await_strong(&mut self) {
        self.exclusive = Exclusive::InFlight(self.next - 1);
    }

    /// Adds a plain command or a script to a batch for a Raft keyspace. Returns `false` if it
    /// must be submitted separately.
    #[inline]
    pub(crate) fn submit_batched(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        command: Batchable,
        args: &[&[u8]],
    ) -> bool {
        if self.strong_queue.is_empty() {
            self.has_shards = self.server.cluster.has_shards(keyspace);
        }
        let may_batch = if self.has_shards {
            // With tracking clients, a batch would wait for the invalidations of all shards.
            sharded_batch::accepts(command.kind, args)
                && self
                    .strong_queue
                    .may_continue_batch(self.reply_queue.last())
                && !self.server.tracking.has_clients()
        } else {
            !self.strong_queue.is_mixed()
        };
        if !may_batch {
            return false;
        }
        match command.kind {
            Kind::Plain(_) => {}
            Kind::Script => self.server.scripts.remember(args[1]),
            Kind::Digest(name) => {
                // An unknown script may be cached on another node, and queued calls of a long
                // script should share its source.
                let Some(text) = self.server.scripts.find_short(args[1]) else {
                    return false;
                };
                let args = [&[name.as_bytes(), &text], &args[2..]].concat();
                self.add_to_batch(reply_options, keyspace, command, &args);
                return true;
            }
        }
        self.add_to_batch(reply_options, keyspace, command, args);
        true
    }

    fn add_to_batch(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        command: Batchable,
        args: &[&[u8]],
    ) {
        self.in_flight += 1;
        let max_bytes = queue::max_bytes(self.is_in_memory());
        // The command shares the reply queue entry of the previous one.
        if let Some(slot) = self.reply_queue.last()
            && let entry = (keyspace, slot, reply_options)
            && self
                .strong_queue
                .try_append(entry, command, args, max_bytes)
        {
            return;
        }
        let slot = self.reply_queue.open(reply_options);
        self.records.push_back(RequestRecord::nothing(self.now));
        let mut batch = PipelineBatch::new(keyspace.clone(), slot, reply_options, self.now);
        batch.add(command, args);
        self.strong_queue.push_batch(batch);
    }

    /// Handles the result of a batch.
    pub(super) fn complete_batch(&mut self, result: OpResult) {
        let Some(sent) = self.strong_queue.take_batch() else {
            return;
        };
        if let OpResult::Batch(result) = &result {
            (self.server.cluster.full_keyspaces).observe(&sent.batch.keyspace, result);
        }
        let result = match result {
            OpResult::Batch(Err(Failure::Refused(_))) if sent.batch.len() > 1 => {
                return self.strong_queue.retry_in_halves(sent);
            }
            OpResult::Batch(Ok(replies))
                if !self.buffers.may_read_ahead(replies.len()) && sent.may_repeat_in_halves() =>
            {
                return self.strong_queue.retry_in_halves(sent);
            }
            OpResult::Batch(Ok(replies)) => Ok(replies),
            OpResult::Batch(Err(failure)) => Err(text_of(&failure)),
            OpResult::Reply(Reply::Error(text)) => Err(text.into_owned()),
            _ => Err(UNKNOWN_OUTCOME.to_owned()),
        };
        self.in_flight -= sent.batch.len();
        let us = micros(sent.batch.began.elapsed());
        if self.server.slow_log.is_slow(us) {
            for args in sent.original_commands() {
                let first = &args[..args.len().min(slow_log::MAX_ARGS)];
                self.log_slow(us, first, args.len());
            }
        }
        self.replies.0 = sent.batch.slot;
        let mut requests = RequestCounts::default();
        let reply = sent.reply(
            result,
            us,
            &mut self.replies.1,
            &mut self.counted,
            &mut requests,
            &mut self.buffers,
        );
        requests.publish(&self.server.node_core, us);
        if let Some(reply) = reply {
            self.reply_queue.reply(sent.batch.slot, reply);
        }
    }

    fn is_in_memory(&self) -> bool {
        self.server.node_core.host().store().is_volatile()
    }

    /// Returns whether requests for a Raft keyspace are queued or in flight.
    pub(crate) fn has_strong_requests(&self) -> bool {
        !self.strong_queue.is_empty()
    }

    /// Sends the next queued requests to their Raft keyspace, unless some are in flight or the
    /// unsent output, `written` bytes, is at its limit.
    pub(crate) fn send_strong(&mut self, written: usize) {
        let is_full = || written >= self.server.read_ahead_bytes();
        if self.strong_queue.is_empty() || is_full() || self.blocking.is_cancelled() {
            return;
        }
        // The leader's messages must not overtake those of an earlier PUBLISH, which has no key.
        if self.slot_order.has_operations(Slot::of(b"")) {
            return;
        }
        let handle = |ticket| ReplyHandle::new(self.inbox.clone(), ticket);
        match self.strong_queue.next(self.is_in_memory()) {
            None => {}
            Some(Next::StrongRequest(all)) => {
                if let Some(keys) = all.first().and_then(|(_, it)| it.blocking_keys()) {
                    if !self.blocking.has_client() {
                        return handle(all[0].0).reply(cancellation());
                    }
                    self.client.info.lock().blocking_keys = keys;
                }
                let all = all.into_iter();
                let all = all.map(|(ticket, request)| (handle(ticket), request));
                let mut all = Vec::from_iter(all);
                let id = match all.pop_if(|(_, request)| request.is_feed_read()) {
                    Some((handle, request)) => self.feed_read.begin(&self.server, handle, request),
                    None => send::begin(&self.server, all),
                };
                let interrupted = self.blocking.sent(id);
                self.time_out(interrupted);
            }
            Some(Next::Batch(keyspace, request)) => {
                let handle = handle(Ticket::unordered(self.next, 0, BATCH));
                self.next += 1;
                match self.has_shards {
                    true => sharded_batch::send(&self.server, keyspace, request, handle),
                    false => send::send_batch(&self.server, &keyspace, request, handle),
                }
            }
        }
    }

    /// Whether a blocking command is in flight.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocking.in_flight().is_some()
    }

    /// Whether a blocking command is in flight or waits to be sent.
    pub(crate) fn may_block(&self) -> bool {
        self.is_blocked() || self.strong_queue.has_blocking()
    }

    /// Makes the blocking command time out.
    pub(crate) fn unblock(&mut self, unblock: Unblock) {
        if self.is_blocked() && matches!(self.unblocking, Unblocking::None) {
            self.unblocking = Unblocking::Waiting(unblock);
            self.time_out(self.blocking.in_flight());
        }
    }

    /// Ends the blocking commands of a client that is still connected, without losing an element.
    pub(crate) fn interrupt(&mut self) {
        let interrupted = self.blocking.interrupt();
        self.time_out(interrupted);
    }

    fn time_out(&mut self, request: Option<RequestId>) {
        if let (Some(id), Some(strong)) = (request, &self.server.config.strong) {
            strong.unblock(id);
            self.feed_read.time_out();
        }
    }

    /// Cancels the blocking commands of a client that has disconnected.
    pub(crate) fn stop_waiting(&mut self) {
        if let (Some(id), Some(strong)) = (self.blocking.disconnect(), &self.server.config.strong) {
            strong.forget(id);
            self.feed_read.cancel();
        }
    }
}
