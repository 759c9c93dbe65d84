//! Starts a connection's operations on quorum keyspaces: on one key, on several, or exclusively.
//!
//! A plain GET or SET on an otherwise idle connection can complete inline and skip the queues.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rkv_kv::{Located, Write};
use rkv_quorum::Object;
use rkv_resp::{Args, Name, Reply};
use rkv_ring::Slot;
use xxhash_rust::xxh3::xxh3_64;

use super::accounting::{count_value, micros};
use super::{Exclusive, Parked, Pipeline};
use crate::quorum::collections::batch::WriteBatch;
use crate::quorum::multi_key::{Each, MultiKeyRequest};
use crate::quorum::operation::{KeyOp, Operation};
use crate::replies::inbox::{Access, ReplyHandle, Ticket};
use crate::replies::output::Output;
use crate::replies::queue::ReplyOptions;
use crate::server::scope::Scope;

impl Pipeline {
    /// Submits a single-key request in a keyspace other than the connection's.
    pub(crate) fn submit_in(
        &mut self,
        scope: Arc<Scope>,
        reply_options: ReplyOptions,
        key: Bytes,
        op: KeyOp,
    ) {
        let selected = std::mem::replace(&mut self.scope, scope);
        self.submit(reply_options, key, op);
        self.scope = selected;
    }

    /// Submits a single-key request.
    pub(crate) fn submit(&mut self, reply_options: ReplyOptions, key: Bytes, op: KeyOp) {
        self.open();
        // A SET without expiry has already tried the inline path.
        if let KeyOp::Set(Write::Value { body, at_ms }) = &op
            && at_ms.is_some()
            && self.in_flight == 0
        {
            let node_core = &self.server.node_core;
            let keyspace = &self.scope.keyspace;
            let flush = node_core.records().pending_flush();
            if node_core
                .records()
                .put_inline(keyspace, &key, None, body, *at_ms)
            {
                let awaits_flush = flush.is_some();
                self.require_flush(flush);
                self.write_copies.add_inline();
                return self.reply_queue.ready(
                    ReplyOptions {
                        awaits_flush,
                        ..reply_options
                    },
                    Reply::OK,
                );
            }
        }
        let slot = self.reply_queue.open(reply_options);
        self.begin(slot, 0, Operation { key, op });
    }

    /// Fast path: executes a plain GET or SET inline if nothing else is in flight. Returns `false`
    /// if it did nothing.
    pub(crate) fn try_inline(
        &mut self,
        reply_options: ReplyOptions,
        name: Name,
        args: &Args,
        located: Option<Located>,
        output: &mut Output,
    ) -> bool {
        if !self.is_empty() {
            return false;
        }
        let node_core = &self.server.node_core;
        let keyspace = &self.scope.keyspace;
        let mut awaits_flush = false;
        let reply = match (name, &args[1..]) {
            (Name::GET, [key]) => {
                let Some(object) = node_core.records().get_inline(keyspace, key, located) else {
                    return false;
                };
                if object
                    .as_ref()
                    .is_some_and(|it| it.version().collection().is_some())
                {
                    return false;
                }
                let live = object.filter(|o| o.version().is_live_by(|| node_core.wall_ms()));
                let value = live.map(Object::into_body);
                if !self
                    .buffers
                    .try_reserve(value.as_ref().map_or(0, Bytes::len))
                {
                    return false;
                }
                count_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                value.map_or(Reply::Null, Reply::Bulk)
            }
            (Name::SET, [key, value]) => {
                let flush = node_core.records().pending_flush();
                if !node_core
                    .records()
                    .put_inline(keyspace, key, located, value, None)
                {
                    return false;
                }
                awaits_flush = flush.is_some();
                self.require_flush(flush);
                self.write_copies.add_inline();
                Reply::OK
            }
            _ => return false,
        };
        let began = std::mem::replace(&mut self.now, Instant::now());
        let us = micros(self.now.saturating_duration_since(began));
        self.counted.called.called(name, us, false);
        if self.server.slow_log.is_slow(us) {
            self.log_slow(us, args, args.len());
        }
        match awaits_flush {
            _ if reply_options.is_silent => {}
            true => output.push_unflushed(reply_options.protocol),
            false => output.push(&reply, reply_options.protocol),
        }
        true
    }

    /// Submits a keyspace-wide request. It starts once all earlier requests have completed, and
    /// blocks later ones until it completes.
    pub(crate) fn submit_exclusive(&mut self, reply_options: ReplyOptions, op: KeyOp) {
        self.open();
        let slot = self.reply_queue.open(reply_options);
        self.exclusive = Exclusive::Waiting { slot, op };
        self.begin_exclusive();
    }

    /// Submits a request without a key. It starts once the earlier writes have completed, and blocks
    /// later requests until it has started.
    pub(crate) fn submit_after_writes(&mut self, reply_options: ReplyOptions, op: KeyOp) {
        self.open();
        let slot = self.reply_queue.open(reply_options);
        self.exclusive = Exclusive::AfterWrites { slot, op };
        self.begin_exclusive();
    }

    /// Submits WAIT on a quorum keyspace. It blocks later requests until the earlier writes have
    /// completed.
    pub(crate) fn submit_count_of_copies(&mut self, reply_options: ReplyOptions) {
        self.open();
        let slot = self.reply_queue.open(reply_options);
        self.exclusive = Exclusive::CountingCopies { slot };
        self.begin_exclusive();
    }

    pub(super) fn begin_exclusive(&mut self) {
        let next = match self.exclusive {
            Exclusive::CountingCopies { slot } if self.writes_in_flight == 0 => {
                // One node stands for the master, which Redis does not count.
                let replicas = self.write_copies.report(&self.scope).saturating_sub(1);
                self.reply_queue.reply(slot, Reply::count(replicas));
                Exclusive::None
            }
            Exclusive::Waiting { .. } if self.in_flight == 0 => Exclusive::InFlight(self.next),
            Exclusive::AfterWrites { .. } if self.writes_in_flight == 0 => Exclusive::None,
            _ => return,
        };
        if let Exclusive::Waiting { slot, op } | Exclusive::AfterWrites { slot, op } =
            std::mem::replace(&mut self.exclusive, next)
        {
            let key = Bytes::new();
            self.begin(slot, 0, Operation { key, op });
        }
    }

    /// Submits a request with one or more keys. [`Pipeline::begin_next_key`] starts them one at a
    /// time.
    pub(crate) fn submit_multi_key(&mut self, reply_options: ReplyOptions, each: Each, args: Args) {
        self.open();
        let slot = match each {
            Each::Exists | Each::Delete => self.reply_queue.open_count(reply_options, args.len()),
            Each::Set => self.reply_queue.open_all(reply_options, args.len() / 2),
            Each::Get => self.reply_queue.open_gather(reply_options, args.len()),
        };
        self.multi_key = Some(MultiKeyRequest::new(slot, each, args));
    }

    /// Starts the next key of a multi-key request. Returns `false` if all have been started.
    pub(crate) fn begin_next_key(&mut self) -> bool {
        let Some(multi_key) = &mut self.multi_key else {
            return false;
        };
        let slot = multi_key.slot;
        let Some((part, operation)) = multi_key.next() else {
            self.multi_key = None;
            return false;
        };
        self.begin(slot, part, operation);
        true
    }

    fn begin(&mut self, slot: u64, part: u32, operation: Operation) {
        let ticket = Ticket {
            operation: self.next,
            slot,
            part,
            hash_slot: Slot::of(&operation.key),
            key: xxh3_64(&operation.key),
            access: operation.access(),
        };
        if ticket.access == Access::Write {
            let options = operation.put_options();
            self.write_copies
                .begin(&self.scope, ticket.hash_slot, &options);
            self.writes_in_flight += 1;
        }
        self.next += 1;
        self.in_flight += 1;
        if !self.slot_order.is_free(&ticket) {
            let parked = (self.scope.clone(), operation);
            return self.slot_order.park(ticket, parked);
        }
        self.start_operation(ticket, &self.scope.clone(), operation);
        // An operation that completed inline, as on a single in-memory node, is never registered
        // for its slot.
        let mut results = self.results.iter();
        if results.any(|(other, _)| other.operation == ticket.operation) {
            self.process_results(Some(ticket.operation));
        } else {
            self.slot_order.began(&ticket);
            self.process_results(None);
        }
    }

    fn start_operation(&mut self, ticket: Ticket, scope: &Arc<Scope>, operation: Operation) {
        operation.begin(scope, ReplyHandle::new(self.inbox.clone(), ticket));
        self.inbox.take(&mut self.results);
    }

    /// Starts an operation that has waited for its slot. An element write takes the similar writes
    /// behind it along.
    pub(super) fn start_parked(&mut self, ticket: Ticket, (scope, operation): Parked) {
        let KeyOp::Elements(write) = operation.op else {
            return self.start_operation(ticket, &scope, operation);
        };
        let handle = |ticket| ReplyHandle::new(self.inbox.clone(), ticket);
        let mut batch = WriteBatch::new(operation.key, write, handle(ticket));
        while let Some((ticket, (_, next))) =
            self.slot_order.join(ticket.hash_slot, |(other, next)| {
                Arc::ptr_eq(&scope, other)
                    && matches!(&next.op, KeyOp::Elements(write) if batch.accepts(&next.key, write))
            })
            && let KeyOp::Elements(write) = next.op
        {
            batch.push(write, handle(ticket));
        }
        batch.start(&scope);
        self.inbox.take(&mut self.results);
    }
}
