//! Tracks a connection's operations in flight and their results.
//!
//! Operations start as requests are parsed, and run concurrently up to [`MAX_IN_FLIGHT`] and the
//! memory limit for replies. Operations on the same key wait for each other ([`key_order`]).
//! Replies are sent in request order ([`crate::replies::queue`]).
//!
//! ```text
//! request -> KeyOrder -> store -> Inbox -> ReplyQueue -> Output -> socket
//! ```
//!
//! A plain GET or SET on an otherwise idle connection can complete inline and skip the queues. If
//! such a write still needs a flush, the output is held back until the flush completes.

pub(crate) mod blocking_command;
pub(crate) mod key_order;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rkv_groups::{Failure, RequestId};
use rkv_kv::metrics::{Op, RequestResult};
use rkv_kv::{Located, PendingFlush, Write};
use rkv_quorum::Object;
use rkv_resp::{Args, Name, Reply};
use rkv_server::raft::request_metrics::{op_of, result_of_error, result_of_reply};
use xxhash_rust::xxh3::xxh3_64;

use self::blocking_command::{BlockingCommand, cancellation};
use self::key_order::KeyOrder;
use crate::clients::client::Client;
use crate::clients::unblock::{Unblock, Unblocking};
use crate::quorum::collections::batch::WriteBatch;
use crate::quorum::multi_key::{Each, MultiKeyRequest};
use crate::quorum::operation::{KeyOp, Operation};
use crate::raft::batch::{Batchable, Kind, PipelineBatch, take_replies};
use crate::raft::feed::FeedRead;
use crate::raft::queue::{self, Next, Queue};
use crate::raft::request::{Observers, RequestKind, StrongRequest};
use crate::raft::{send, sharded_batch};
use crate::replies::inbox::{Access, Inbox, OpResult, ReplyHandle, Ticket};
use crate::replies::output::Output;
use crate::replies::queue::{ReplyOptions, ReplyQueue, weight};
use crate::replies::{UNKNOWN_OUTCOME, is_unknown_outcome, text_of};
use crate::server::Server;
use crate::server::buffers::{BUFFERS_FULL, BufferShare, FREE_BYTES};
use crate::server::scope::Scope;
use crate::settings::is_loggable;
use crate::stats::{RequestCounts, TurnStats, slow_log};

/// Maximum number of running or waiting operations per connection, and also of queued replies.
const MAX_IN_FLIGHT: usize = 1024;
/// If the buffer for the last written key is larger, the next write frees it.
const KEPT_KEY_BYTES: usize = 1024;

/// The `part` of the ticket for a strong request, which bypasses per-key ordering.
const STRONG: u32 = u32::MAX;

/// The `part` of the ticket for a batch, which has one result for all its commands.
const BATCH: u32 = u32::MAX - 1;

/// The `part` of the ticket for a flush of inline writes.
const FLUSH: u32 = u32::MAX - 2;

/// The state of the flush that makes inline writes as durable as other writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FlushState {
    None,
    /// A flush is needed and has not started.
    Needed(PendingFlush),
    /// The operation with this number is flushing, and times out at `until`.
    InFlight {
        operation: u64,
        until: Instant,
    },
    /// The flush failed, and the replies have yet to be replaced by errors.
    Lost,
}

const LATE: &str = "UNKNOWN timed out waiting for the disk; the write may have been applied";
const LOST: &str = "UNKNOWN the disk write failed; the write may have been applied";

/// One connection's requests, from parsing to reply.
pub(crate) struct Pipeline {
    server: Arc<Server>,
    /// The scope of the next request.
    scope: Arc<Scope>,
    inbox: Arc<Inbox>,
    reply_queue: ReplyQueue,
    pub(crate) buffers: BufferShare,
    key_order: KeyOrder<Parked>,
    in_flight: usize,
    next: u64,
    multi_key: Option<MultiKeyRequest>,
    /// Statistics record of the request being dispatched.
    next_record: Option<RequestRecord>,
    /// Statistics records of the unanswered requests, in request order.
    records: VecDeque<RequestRecord>,
    /// When the last reply became ready or the turn began.
    now: Instant,
    /// The most recently written key, for WAIT.
    written: Option<Vec<u8>>,
    /// The scope of that key.
    written_in: Arc<Scope>,
    client: Arc<Client>,
    exclusive: Exclusive,
    /// A decaying maximum of recent value sizes, used to estimate the reply size of each operation
    /// in flight.
    value_bytes: usize,
    pub(crate) counted: TurnStats,
    /// Requests for strong keyspaces.
    strong_queue: Queue,
    /// The reply queue entry of a batch that was split, and the replies that it has received so
    /// far.
    replies: (u64, BytesMut),
    /// Whether the keyspace of the queued strong requests may have several shards. It changes only
    /// while the queue is empty, so a batch is sent in the way for which it was built.
    has_shards: bool,
    pub(crate) blocking: BlockingCommand,
    pub(crate) unblocking: Unblocking,
    feed_read: FeedRead,
    flush_state: FlushState,
    // Empty between calls.
    results: Vec<(Ticket, OpResult)>,
    begin: Vec<Parked>,
}

/// An operation that waits for earlier ones on its key.
type Parked = (Ticket, Arc<Scope>, Operation);

/// The data needed to count and log a request once its reply is ready.
#[derive(Debug)]
struct RequestRecord {
    /// `None` if the request was not a valid command.
    name: Option<Name>,
    began: Instant,
    /// Whether the command may block. Blocking does not count as latency.
    may_block: bool,
    /// The first arguments and the total argument count. `None` if they must not be logged.
    args: Option<(Box<[Bytes]>, usize)>,
    /// The number of commands that a Raft keyspace executes for it, indexed by [`Op`].
    raft_commands: [u32; Op::ALL.len()],
}

impl RequestRecord {
    /// Returns whether the request is a read, or a transaction of reads.
    fn is_read(&self) -> bool {
        match self.raft_commands.iter().sum::<u32>() {
            0 => self.name.is_some_and(|name| op_of(name) == Op::Get),
            commands => commands == self.raft_commands[Op::Get as usize],
        }
    }

    /// Returns a record for a request that is counted elsewhere or is not a valid command.
    fn nothing(began: Instant) -> RequestRecord {
        RequestRecord {
            name: None,
            began,
            may_block: false,
            args: None,
            raft_commands: [0; Op::ALL.len()],
        }
    }
}

/// The state of a keyspace-wide request, which runs while the connection has nothing else in
/// flight.
enum Exclusive {
    None,
    /// It waits for the operations in flight.
    Waiting {
        slot: u64,
        op: KeyOp,
    },
    /// It is running as the operation with this number.
    InFlight(u64),
}

impl Pipeline {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Pipeline {
        let scope = Scope::new(&server, server.config.first_database());
        Pipeline {
            buffers: server.buffer_share(),
            server,
            written_in: scope.clone(),
            scope,
            client,
            next_record: None,
            records: VecDeque::new(),
            now: Instant::now(),
            written: None,
            inbox: Arc::default(),
            reply_queue: ReplyQueue::default(),
            key_order: KeyOrder::new(),
            in_flight: 0,
            next: 0,
            multi_key: None,
            exclusive: Exclusive::None,
            value_bytes: 0,
            counted: TurnStats::default(),
            strong_queue: Queue::default(),
            replies: (0, BytesMut::new()),
            has_shards: false,
            blocking: BlockingCommand::default(),
            unblocking: Unblocking::None,
            feed_read: FeedRead::default(),
            flush_state: FlushState::None,
            results: Vec::new(),
            begin: Vec::new(),
        }
    }

    /// Returns the inbox, so that the caller can wait for results.
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Returns whether results are outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        self.in_flight > 0
    }

    /// Returns whether the reply to every request has been moved to the output.
    pub(crate) fn is_empty(&self) -> bool {
        self.reply_queue.len() == 0
    }

    /// Returns the number of reply queue entries that have been moved to the output.
    pub(crate) fn written(&self) -> u64 {
        self.reply_queue.removed()
    }

    /// Returns the number of reply queue entries so far.
    pub(crate) fn started(&mut self) -> u64 {
        // Unpacking it later would move earlier commands beyond the returned position.
        self.unpack_last_batch();
        self.written() + self.reply_queue.len() as u64
    }

    /// Returns the size in bytes of the replies that cannot be sent yet.
    pub(crate) fn bytes(&self) -> usize {
        self.reply_queue.bytes()
    }

    /// Returns whether no further operation may start, given `written` bytes of unsent output.
    pub(crate) fn is_full(&self, written: usize) -> bool {
        // The values collected for an MGET cannot be sent until its last key has started, so it
        // must be allowed to proceed.
        if self.multi_key.is_some()
            && self.in_flight == 0
            && self.reply_queue.len() == 1
            && written == 0
        {
            return false;
        }
        let expected_bytes = self.in_flight.saturating_mul(self.value_bytes);
        !matches!(self.exclusive, Exclusive::None)
            || self.is_flushing()
            || self.in_flight >= MAX_IN_FLIGHT
            || self.reply_queue.len() >= MAX_IN_FLIGHT
            || written + self.reply_queue.bytes() + expected_bytes >= self.server.read_ahead_bytes()
    }

    /// Reads the clock at the start of a turn with requests.
    pub(crate) fn update_clock(&mut self) {
        self.now = Instant::now();
    }

    /// Returns when the last reply became ready or the turn began.
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Returns the scope of the next request.
    pub(crate) fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// Sets the scope of the next request.
    pub(crate) fn switch_keyspace(&mut self, scope: Arc<Scope>) {
        self.scope = scope;
    }

    /// Records the command of the next request, for statistics and the slow log.
    pub(crate) fn record_command(&mut self, name: Name, args: &[Bytes]) {
        let is_secret = matches!(name, Name::AUTH | Name::HELLO);
        let first = || args.iter().take(slow_log::MAX_ARGS).cloned().collect();
        let is_logged = !is_secret && self.server.slow_log.is_on();
        self.next_record = Some(RequestRecord {
            name: Some(name),
            args: is_logged.then(|| (first(), args.len())),
            ..RequestRecord::nothing(self.now)
        });
    }

    /// Records that the request of the last [`Pipeline::record_command`] sends a command to a Raft
    /// keyspace.
    pub(crate) fn record_raft_command(&mut self, name: Name) {
        if let Some(record) = &mut self.next_record {
            record.raft_commands[op_of(name) as usize] += 1;
        }
    }

    fn open(&mut self) {
        let record = self.next_record.take();
        let record = record.unwrap_or_else(|| RequestRecord::nothing(self.now));
        self.records.push_back(record);
    }

    /// Adds a request with a ready reply.
    pub(crate) fn answered(&mut self, reply_options: ReplyOptions, reply: Reply) {
        self.open();
        self.reply_queue.ready(reply_options, reply);
    }

    /// Submits an operation on the last written key, ordered after that write. Replies with
    /// `otherwise` if no key has been written.
    pub(crate) fn submit_on_last_written(
        &mut self,
        reply_options: ReplyOptions,
        op: KeyOp,
        otherwise: Reply,
    ) {
        let Some(written) = &self.written else {
            return self.answered(reply_options, otherwise);
        };
        let key = Bytes::copy_from_slice(written);
        let scope = self.written_in.clone();
        self.submit_in(scope, reply_options, key, op);
    }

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
                self.remember(&key);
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
                self.remember(key);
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

    /// Queues a request for a strong keyspace. [`Pipeline::send_strong`] sends it together with its
    /// neighbours.
    pub(crate) fn submit_strong(&mut self, reply_options: ReplyOptions, request: StrongRequest) {
        self.unpack_last_batch();
        if let Some(record) = &mut self.next_record
            && request.waits_ms().is_some()
        {
            (record.may_block, record.args) = (true, None);
        }
        self.open();
        let ticket = Ticket::unordered(self.next, self.reply_queue.open(reply_options), STRONG);
        self.next += 1;
        self.in_flight += 1;
        self.strong_queue.push(ticket, request);
    }

    /// Turns an unsent batch for several shards into separate requests, so that it shares a round
    /// trip with a request that cannot join it. Such a batch is never the half of a rejected one.
    fn unpack_last_batch(&mut self) {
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

    /// Adds a plain command or a script to a batch for a strong keyspace. Returns `false` if it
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
    fn complete_batch(&mut self, result: OpResult) {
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

    fn require_flush(&mut self, flush: Option<PendingFlush>) {
        if let (FlushState::None, Some(flush)) = (self.flush_state, flush) {
            self.flush_state = FlushState::Needed(flush);
        }
    }

    /// Flushes the inline writes and returns whether output may be sent. If the flush fails or
    /// times out, their replies become errors.
    pub(crate) fn flush_writes(&mut self, output: &mut Output) -> bool {
        if let FlushState::Needed(flush) = self.flush_state {
            let flushed = self.server.node_core.records().try_persist(flush);
            self.flush_state = match flushed {
                Some(Ok(())) => FlushState::None,
                Some(Err(_)) => FlushState::Lost,
                None => self.begin_flush(flush),
            };
        }
        match self.flush_state {
            FlushState::None | FlushState::Needed(_) => output.mark_flushed(),
            FlushState::InFlight { until, .. } if Instant::now() < until => return false,
            FlushState::InFlight { .. } => {
                self.in_flight -= 1;
                self.fail_unflushed(LATE, output);
            }
            FlushState::Lost => self.fail_unflushed(LOST, output),
        }
        self.flush_state = FlushState::None;
        true
    }

    fn begin_flush(&mut self, flush: PendingFlush) -> FlushState {
        let operation = self.next;
        let ticket = Ticket::unordered(operation, 0, FLUSH);
        let handle = ReplyHandle::new(self.inbox.clone(), ticket);
        self.server
            .node_core
            .records()
            .persist(flush, move |flushed| {
                handle.complete(OpResult::Flushed(flushed.is_ok()));
            });
        self.next += 1;
        self.in_flight += 1;
        let timeout_ms = self
            .server
            .node_core
            .catalog()
            .default_keyspace()
            .defaults
            .timeout_ms;
        FlushState::InFlight {
            operation,
            until: Instant::now() + Duration::from_millis(timeout_ms),
        }
    }

    fn fail_unflushed(&mut self, error: &'static str, output: &mut Output) {
        let failed = output.fail_unflushed(&Reply::error(error));
        self.counted.errors += failed as u64;
        (0..failed).for_each(|_| self.counted.called.failed(error));
    }

    /// Returns whether the output is waiting for a flush of inline writes.
    pub(crate) fn is_flushing(&self) -> bool {
        matches!(
            self.flush_state,
            FlushState::InFlight { .. } | FlushState::Lost
        )
    }

    /// Returns the deadline of that flush.
    pub(crate) fn flush_deadline(&self) -> Option<Instant> {
        match self.flush_state {
            FlushState::InFlight { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Returns whether requests for a strong keyspace are queued or in flight.
    pub(crate) fn has_strong_requests(&self) -> bool {
        !self.strong_queue.is_empty()
    }

    /// Sends the next queued requests to their strong keyspace, unless some are in flight or the
    /// unsent output, `written` bytes, is at its limit.
    pub(crate) fn send_strong(&mut self, written: usize) {
        let is_full = || written >= self.server.read_ahead_bytes();
        if self.strong_queue.is_empty() || is_full() || self.blocking.is_cancelled() {
            return;
        }
        // The leader's messages must not overtake those of an earlier PUBLISH, which has no key.
        if !self.key_order.is_free(xxh3_64(b""), Access::Write) {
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

    /// See [`Inbox::take_read_steps`].
    pub(crate) fn take_read_steps(&self) -> u64 {
        self.inbox.take_read_steps()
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

    /// Submits a keyspace-wide request. It starts once all earlier requests have completed, and
    /// blocks later ones until it completes.
    pub(crate) fn submit_exclusive(&mut self, reply_options: ReplyOptions, op: KeyOp) {
        self.open();
        let slot = self.reply_queue.open(reply_options);
        self.exclusive = Exclusive::Waiting { slot, op };
        self.begin_exclusive();
    }

    fn begin_exclusive(&mut self) {
        if self.in_flight > 0 || !matches!(self.exclusive, Exclusive::Waiting { .. }) {
            return;
        }
        let in_flight = Exclusive::InFlight(self.next);
        if let Exclusive::Waiting { slot, op } = std::mem::replace(&mut self.exclusive, in_flight) {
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

    /// Counts a completed request.
    fn count_completed(&mut self, reply: &Reply, now: Instant) {
        let Some(record) = self.records.pop_front() else {
            return;
        };
        let error = match reply {
            Reply::Error(text) => Some(text),
            _ => None,
        };
        if let Some(text) = error {
            self.counted.errors += 1;
            self.counted.called.failed(text);
        }
        let Some(name) = record.name else {
            return;
        };
        let us = match record.may_block {
            true => 0,
            false => micros(now.saturating_duration_since(record.began)),
        };
        self.counted.called.called(name, us, error.is_some());
        if record.raft_commands != [0; Op::ALL.len()] {
            self.count_raft_commands(&record, reply, us);
        }
        // WAIT and WAITAOF are slow by design.
        if let Some((args, count)) = &record.args
            && name != Name::WAIT
            && name != const { Name::of("waitaof") }
            && self.server.slow_log.is_slow(us)
        {
            self.log_slow(us, args, *count);
        }
    }

    /// Adds the commands of a completed request to the request metrics. The commands of a
    /// transaction share its result and latency.
    fn count_raft_commands(&mut self, record: &RequestRecord, reply: &Reply, us: u64) {
        let counts = Op::ALL.into_iter().zip(record.raft_commands);
        for (op, count) in counts.filter(|(_, count)| *count > 0) {
            let result = match reply {
                Reply::Error(text) => result_of_error(text.as_bytes()),
                Reply::Written(reply) => result_of_reply(op, reply),
                _ => RequestResult::Ok,
            };
            let us = (!record.may_block).then_some(us);
            self.server
                .node_core
                .coordinator()
                .counters()
                .record_requests(op, result, count.into(), us);
        }
    }

    fn log_slow(&self, us: u64, args: &[Bytes], count: usize) {
        let client = self.client.info.lock().name.clone();
        let args = slow_log::bounded(args, count, is_loggable);
        self.server.slow_log.add(us, args, self.client.addr, client);
    }

    fn begin(&mut self, slot: u64, part: u32, operation: Operation) {
        let ticket = Ticket {
            operation: self.next,
            slot,
            part,
            key: xxh3_64(&operation.key),
            access: operation.access(),
        };
        if ticket.access == Access::Write {
            self.remember(&operation.key);
        }
        self.next += 1;
        self.in_flight += 1;
        if !self.key_order.is_free(ticket.key, ticket.access) {
            let parked = (ticket, self.scope.clone(), operation);
            self.key_order.park(ticket.key, ticket.access, parked);
            return;
        }
        self.start_operation(ticket, &self.scope.clone(), operation);
        // An operation that completed inline, as on a single in-memory node, is never registered
        // for its key.
        let mut results = self.results.iter();
        if results.any(|(other, _)| other.operation == ticket.operation) {
            self.process_results(Some(ticket.operation));
        } else {
            self.key_order.began(ticket.key, ticket.access);
            self.process_results(None);
        }
    }

    /// Copies the last written key into its own buffer.
    fn remember(&mut self, key: &[u8]) {
        let written = self.written.get_or_insert_default();
        if written.capacity() > KEPT_KEY_BYTES {
            *written = Vec::new();
        }
        written.clear();
        written.extend_from_slice(key);
        if !Arc::ptr_eq(&self.written_in, &self.scope) {
            self.written_in = self.scope.clone();
        }
    }

    fn start_operation(&mut self, ticket: Ticket, scope: &Arc<Scope>, operation: Operation) {
        operation.begin(scope, ReplyHandle::new(self.inbox.clone(), ticket));
        self.inbox.take(&mut self.results);
    }

    /// Processes the received results and starts the operations that they unblock. `unordered` is
    /// an operation that was never registered for its key.
    fn process_results(&mut self, unordered: Option<u64>) {
        let mut batch_result = None;
        loop {
            for (ticket, mut result) in self.results.drain(..) {
                if ticket.part == BATCH {
                    batch_result = Some(result);
                    continue;
                }
                if ticket.part == FLUSH {
                    // Ignore a flush that has timed out: its writes already got an error.
                    if matches!(self.flush_state, FlushState::InFlight { operation, .. } if operation == ticket.operation)
                    {
                        self.in_flight -= 1;
                        self.flush_state = match result {
                            OpResult::Flushed(true) => FlushState::None,
                            _ => FlushState::Lost,
                        };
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
                } else if unordered != Some(ticket.operation) {
                    self.key_order
                        .complete(ticket.key, ticket.access, &mut self.begin);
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
                    OpResult::Counts(counts) => self.reply_queue.count(ticket.slot, counts),
                    // Handled above, by their tickets.
                    OpResult::Batch(_) | OpResult::Flushed(_) => {}
                    OpResult::Reply(reply) => self.reply_queue.reply(ticket.slot, reply),
                }
            }
            if let Some(result) = batch_result.take() {
                self.complete_batch(result);
            }
            let Some(parked) = self.begin.pop() else {
                return;
            };
            self.start_parked(parked);
        }
    }

    /// Starts an operation that has waited for its key. An element write takes the similar writes
    /// behind it along.
    fn start_parked(&mut self, (ticket, scope, operation): Parked) {
        let KeyOp::Elements(write) = operation.op else {
            return self.start_operation(ticket, &scope, operation);
        };
        let handle = |ticket| ReplyHandle::new(self.inbox.clone(), ticket);
        let mut batch = WriteBatch::new(operation.key, write, handle(ticket));
        while let Some((ticket, _, next)) = self.key_order.join(ticket.key, |(_, other, next)| {
            Arc::ptr_eq(&scope, other)
                && matches!(&next.op, KeyOp::Elements(write) if batch.accepts(&next.key, write))
        }) && let KeyOp::Elements(write) = next.op
        {
            batch.push(write, handle(ticket));
        }
        batch.start(&scope);
        self.inbox.take(&mut self.results);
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

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

/// Counts a hit or miss, and updates the estimate of the value size.
fn count_value(value: Option<&Bytes>, value_bytes: &mut usize, counted: &mut TurnStats) {
    let bytes = value.map_or(0, Bytes::len);
    *value_bytes = bytes.max(*value_bytes - *value_bytes / 8);
    counted.hits += u64::from(value.is_some());
    counted.misses += u64::from(value.is_none());
}
