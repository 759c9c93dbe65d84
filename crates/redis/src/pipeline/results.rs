//! Turns the results of a connection's operations into replies, and outputs them in request order.

use std::time::Instant;

use rkv_resp::Reply;

use super::accounting::{RequestRecord, count_value};
use super::flush::FlushState;
use super::{BATCH, Exclusive, FLUSH, Pipeline, STRONG};
use crate::raft::batch::take_replies;
use crate::replies::inbox::{Access, OpResult};
use crate::replies::is_unknown_outcome;
use crate::replies::output::Output;
use crate::replies::queue::weight;
use crate::server::buffers::{BUFFERS_FULL, FREE_BYTES};

impl Pipeline {
    /// Processes the results in the inbox and moves ready replies to `output`. Calls `between`
    /// with [`Pipeline::written`] before and after each reply.
    pub(crate) fn settle(
        &mut self,
        output: &mut Output,
        mut between: impl FnMut(u64, &mut Output),
    ) {
        // Commands that have not been sent cannot have results.
        if self.in_flight > self.strong_queue.unsent() {
            self.inbox.take(&mut self.results);
            self.process_results(None);
            if self.flush_state == FlushState::None {
                output.mark_flushed();
            }
            self.begin_exclusive();
        }
        self.is_draining &= self.in_flight > 0;
        let mut now = None;
        between(self.written(), output);
        while let Some((reply_options, reply)) = self.reply_queue.pop_ready() {
            let now = *now.get_or_insert_with(Instant::now);
            self.now = now;
            if self.blocking.suppresses(&reply) {
                self.count_completed(&Reply::NullArray, now);
                continue;
            }
            self.count_completed(&reply, now);
            if is_unknown_outcome(&reply) {
                tracing::info!(target: "rkv_node::redis::pipeline", client = self.client.id,
                    "request timed out with an unknown outcome; closing the connection"
                );
                return self.client.kill();
            }
            match reply_options.awaits_flush {
                _ if reply_options.is_silent => {}
                true => output.push_unflushed(reply_options.protocol),
                false => output.push(&reply, reply_options.protocol),
            }
            between(self.written(), output);
        }
        self.write_part(output);
    }

    /// Writes the replies that a split batch has received so far, because all of them together
    /// might not fit in memory.
    fn write_part(&mut self, output: &mut Output) {
        let (number, replies) = &mut self.replies;
        if let Some((first, reply_options)) = self.reply_queue.first()
            && first == *number
            && !replies.is_empty()
        {
            let part = take_replies(replies);
            if !reply_options.is_silent {
                output.push(&part, reply_options.protocol);
            }
        }
    }

    /// Processes the received results and starts the operations that they unblock. `unordered` is
    /// an operation that was never registered for its slot.
    pub(super) fn process_results(&mut self, unordered: Option<u64>) {
        let mut batch_result = None;
        loop {
            for (ticket, mut result) in self.results.drain(..) {
                if ticket.part == BATCH {
                    batch_result = Some(result);
                    continue;
                }
                if ticket.part == FLUSH {
                    if self.flush_state.complete(ticket, &result) {
                        self.in_flight -= 1;
                    }
                    continue;
                }
                self.in_flight -= 1;
                if matches!(self.exclusive, Exclusive::InFlight(number) if number == ticket.operation)
                {
                    self.exclusive = Exclusive::None;
                }
                if ticket.part == STRONG {
                    self.strong_queue.complete();
                    self.unblocking.complete(&mut result);
                    self.blocking.complete(&mut result);
                } else {
                    if ticket.access == Access::Write {
                        self.writes_in_flight -= 1;
                        self.write_copies.complete(&self.scope, &result);
                    }
                    if unordered != Some(ticket.operation) {
                        self.slot_order.complete(&ticket, &mut self.begin);
                    }
                }
                let is_read = || {
                    let index = ticket.slot.checked_sub(self.reply_queue.removed());
                    let record = index.and_then(|it| self.records.get(it as usize));
                    record.is_some_and(RequestRecord::is_read)
                };
                let bytes = reply_bytes(&result);
                if bytes > FREE_BYTES && is_read() && !self.buffers.try_reserve(bytes) {
                    result = OpResult::Reply(Reply::error(BUFFERS_FULL));
                }
                match result {
                    OpResult::Value(value) => {
                        count_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                        let reply = value.map_or(Reply::Null, Reply::Bulk);
                        self.reply_queue.reply(ticket.slot, reply);
                    }
                    OpResult::Part(value) => {
                        if let Ok(value) = &value {
                            count_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                        }
                        let max_bytes = self.server.output_bytes();
                        self.reply_queue
                            .gather(ticket.slot, ticket.part, value, max_bytes);
                    }
                    OpResult::Counts(counts) if ticket.access == Access::Write => {
                        self.reply_queue.count_write(ticket.slot, counts);
                    }
                    OpResult::Counts(counts) => self.reply_queue.count(ticket.slot, counts),
                    OpResult::List(list) => {
                        let protocol = self.reply_queue.protocol(ticket.slot).unwrap_or_default();
                        let reply = list.finish(protocol, &mut self.buffers);
                        self.reply_queue.reply(ticket.slot, reply);
                    }
                    // Handled above, by their tickets.
                    OpResult::Batch(_) | OpResult::Flushed(_) => {}
                    OpResult::Reply(reply) => self.reply_queue.reply(ticket.slot, reply),
                }
            }
            if let Some(result) = batch_result.take() {
                self.complete_batch(result);
            }
            let Some((ticket, parked)) = self.begin.pop_front() else {
                return;
            };
            self.start_parked(ticket, parked);
        }
    }
}

/// Returns the approximate size of the data that a result adds to its reply.
fn reply_bytes(result: &OpResult) -> usize {
    match result {
        OpResult::Value(Some(value)) | OpResult::Part(Ok(Some(value))) => value.len(),
        OpResult::Reply(reply) => weight(reply),
        _ => 0,
    }
}
