//! Sends commands to strong keyspaces, which a client selects with `SELECT 1`, for example.
//!
//! The commands that a client has pipelined are sent as one request, and those that arrive
//! meanwhile form the next. The commands of a connection therefore take effect in order at any
//! pipeline depth. A transaction is never split across requests. Commands about the connection and
//! the node are handled as on any other keyspace.
//!
//! If a keyspace may have several shards, the keys of each client request must share a hash slot.
//! Pipelined commands are then split by shard, and a keyspace-wide command waits for all earlier
//! ones.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_groups::{
    CROSSES_SLOTS, EncodedRequest, Failure, Replies, Request, RequestId, crosses_slots, limited,
    script_flags, slot_of,
};
use rkv_resp::acl::Rules;
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply, table};
use rkv_server::raft::default_timeout_ms;
use rkv_types::command::waits_ms;

use crate::connection::transaction_state::PartialReplies;
use crate::raft::batch::{Batchable, InFlight, PipelineBatch};
use crate::raft::observer::{Observation, Observers};
use crate::raft::watches::Watches;
use crate::replies::inbox::{Answer, ReplyHandle, Ticket};
use crate::replies::queue::ReplyOptions;
use crate::scripting::functions;
use crate::server::Server;
use crate::stats::TurnStats;

/// The `part` of the ticket for a strong request, which bypasses per-key ordering.
pub(crate) const PART: u32 = u32::MAX;
/// The `part` of the ticket for a batch, which has one result for all its commands.
pub(crate) const BATCH: u32 = u32::MAX - 1;
/// Maximum size of the commands that are sent together. A single command may be larger.
const MAX_BYTES: usize = 1 << 20;
/// The same limit for the memory backend. Without disk latency, larger batches gain nothing, and
/// the allocator retains part of large short-lived buffers.
const MAX_BYTES_IN_MEMORY: usize = 8 << 10;
/// Maximum number of commands that are sent together.
const MAX_COMMANDS: usize = 256;
/// Number of queued requests among which [`Queue::is_mixed`] looks for one that cannot be batched.
const MIXED_WINDOW: usize = 16;
/// Marks an unknown outcome, and is never sent to a client. See [`is_unknown_outcome`].
pub(crate) const UNKNOWN_OUTCOME: &str =
    "UNKNOWN the request timed out; the command may have been applied";

/// One client request for a strong keyspace.
#[derive(Debug)]
pub(crate) struct StrongRequest {
    pub(crate) keyspace: Arc<str>,
    pub(crate) protocol: Protocol,
    /// The ACL rules for its scripts. `None` allows everything.
    pub(crate) rules: Option<Arc<Rules>>,
    pub(crate) commands: Vec<Vec<Bytes>>,
    pub(crate) kind: RequestKind,
    /// Whether it goes to all shards of a keyspace that may have several.
    pub(crate) spans_shards: bool,
    /// CLIENT NO-TOUCH
    pub(crate) is_no_touch: bool,
    /// Whether it was admitted during a pause of writes.
    pub(crate) must_not_write: bool,
    pub(crate) observers: Observers,
}

/// The kind of a request, which determines how its reply is built.
#[derive(Debug)]
pub(crate) enum RequestKind {
    /// A single command, answered with its own reply.
    Command,
    /// A transaction, answered with an array.
    Transaction {
        /// The watches that it depends on.
        watches: Option<Arc<Watches>>,
        /// The number of leading commands that check watched keys.
        conditions: usize,
        /// Set if the transaction also has commands that the node executes. The reply is then only
        /// the array header.
        partial: Option<Arc<PartialReplies>>,
    },
    /// A WATCH. Its result is stored for EXEC.
    Watch(Arc<Watches>),
}

/// Converts the encoded reply to one command.
pub(crate) fn command_reply(reply: Bytes) -> Reply {
    if reply.first() != Some(&b'-') {
        return Reply::Written(reply);
    }
    // Decode errors so that they can be counted by their code.
    let text = String::from_utf8_lossy(&reply[1..]);
    Reply::error(text.trim_end_matches("\r\n").to_owned())
}

impl StrongRequest {
    fn bytes(&self) -> usize {
        self.commands.iter().flatten().map(Bytes::len).sum()
    }

    /// Returns the commands, with the user's rules attached to scripts.
    fn to_send(&self) -> Cow<'_, [Vec<Bytes>]> {
        let Some(rules) = &self.rules else {
            return Cow::Borrowed(&self.commands);
        };
        let commands = self.commands.iter();
        let limited = commands.map(|args| limited(args, || rules.text()));
        Cow::Owned(limited.collect())
    }

    fn calls_function(&self) -> bool {
        self.commands.iter().any(|args| functions::is_call(args))
    }

    /// Returns whether the request could have been part of a [`PipelineBatch`].
    fn is_batchable(&self) -> bool {
        let spec = || table::command(self.commands.first()?.first()?);
        matches!(self.kind, RequestKind::Command)
            && spec().is_some_and(|spec| Batchable::of(spec.name).is_some())
    }

    /// Returns whether the request must not be combined with earlier ones.
    fn starts_batch(&self) -> bool {
        match &self.kind {
            RequestKind::Command => self.is_exclusive(),
            RequestKind::Transaction { watches, .. } => watches.is_some(),
            RequestKind::Watch(_) => true,
        }
    }

    /// Returns whether the request must not be combined with any other.
    fn is_exclusive(&self) -> bool {
        self.spans_shards || self.waits_ms().is_some()
    }

    /// Returns the timeout of a blocking command, or `None` if the request does not block.
    pub(crate) fn waits_ms(&self) -> Option<u64> {
        match self.kind {
            RequestKind::Command => waits_ms(&self.commands[0]),
            _ => None,
        }
    }

    /// Turns the watches of a transaction into conditions. Call this once all earlier requests have
    /// completed.
    fn prepare(&mut self) {
        if let RequestKind::Transaction {
            watches,
            conditions,
            ..
        } = &mut self.kind
            && let Some(watches) = watches.take()
        {
            let tokens = watches.take_tokens();
            *conditions = tokens.len();
            let commands = std::mem::take(&mut self.commands);
            self.commands = Request::unless_changed(&tokens, commands);
        }
    }

    /// Consumes this request's share of `replies` and builds the client's reply.
    fn reply(&self, replies: &mut impl Iterator<Item = Bytes>) -> Reply {
        let mut own = replies.take(self.commands.len());
        let (conditions, partial) = match &self.kind {
            RequestKind::Command => return command_reply(own.next().unwrap_or_default()),
            RequestKind::Watch(watches) => {
                let reply = own.next().unwrap_or_default();
                return watches.record(&reply, &self.commands[0][1..]);
            }
            RequestKind::Transaction {
                conditions,
                partial,
                ..
            } => (*conditions, partial),
        };
        let satisfied = own.by_ref().take(conditions).filter(|it| it == "+OK\r\n");
        if satisfied.count() < conditions {
            own.for_each(drop);
            return Reply::NullArray;
        }
        if let Some(partial) = partial {
            return partial.commit(own);
        }
        let mut all = BytesMut::new();
        write_length(b'*', self.commands.len() - conditions, &mut all);
        own.for_each(|reply| all.extend_from_slice(&reply));
        Reply::Written(all.freeze())
    }
}

/// A connection's strong requests, which wait for the earlier ones to complete.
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

    /// Appends a batch to the queue.
    pub(crate) fn push_batch(&mut self, batch: PipelineBatch) {
        self.unsent += batch.len();
        self.waiting.push_back(Waiting::PipelineBatch(batch));
    }

    /// Returns the number of batched commands that have not been sent.
    pub(crate) fn unsent(&self) -> usize {
        self.unsent
    }

    pub(crate) fn ended(&mut self) {
        self.in_flight -= 1;
    }

    /// Completes and returns the batch in flight.
    pub(crate) fn take_batch(&mut self) -> Option<InFlight> {
        self.ended();
        self.batch_in_flight.take()
    }

    /// Requeues a rejected batch in two halves. None of its commands was executed.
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

/// Sends a batch to the keyspace and completes the handle with the result.
pub(crate) fn send_batch(
    server: &Arc<Server>,
    keyspace: &Arc<str>,
    request: EncodedRequest,
    handle: ReplyHandle,
) {
    if server.config.strong.is_none() {
        return handle.reply(Reply::error(text_of(&not_served())));
    }
    let commands = request.commands;
    let publisher = request.is_long().then(|| server.clone());
    Observation::default().submit(
        server,
        (keyspace, until_ms(server)),
        request,
        move |result| {
            if let (Some(server), Ok(replies)) = (publisher, &result) {
                for message in Replies::published(replies, commands) {
                    server.publish(message.is_sharded, &[message.channel, message.text], drop);
                }
            }
            handle.complete(Answer::Batch(result));
        },
    );
}

fn not_served() -> Failure {
    Failure::Refused("ERR strong keyspaces are not available on this node".to_owned())
}

/// Returns the deadline of a request that starts now.
pub(crate) fn until_ms(server: &Server) -> u64 {
    server.node_core.now_ms() + default_timeout_ms(&server.node_core)
}

/// Requests with their reply handles.
type Requests = Vec<(ReplyHandle, StrongRequest)>;

/// Sends requests to their keyspace and completes their handles. Returns the request ID for a
/// blocking command, which is always sent alone.
pub(crate) fn begin(server: &Arc<Server>, mut all: Requests) -> Option<RequestId> {
    all.iter_mut().for_each(|(_, request)| request.prepare());
    if server.has_shards(&all.first()?.1.keyspace) {
        reject_cross_slot(&mut all);
    }
    if all.iter().any(|(_, request)| request.calls_function()) {
        tokio::spawn(resolve_functions(server.clone(), all));
        return None;
    }
    send_with_scripts(server, all)
}

/// Attaches the current libraries to the calls of functions, and sends the requests.
async fn resolve_functions(server: Arc<Server>, mut all: Requests) {
    let resolved = server.read_functions(|catalog| {
        let commands = all.iter_mut().flat_map(|(_, it)| &mut it.commands);
        for args in commands.filter(|args| functions::is_call(args)) {
            functions::resolve(catalog, args);
        }
    });
    if let Err(text) = resolved.await {
        for (handle, _) in all.extract_if(.., |(_, it)| it.calls_function()) {
            handle.reply(Reply::error(text.clone()));
        }
    }
    // The node's libraries were outdated when it admitted the request.
    let may_write = |args: &Vec<Bytes>| script_flags(args).is_some_and(|it| it.may_write());
    for (handle, _) in all.extract_if(.., |(_, it)| {
        it.must_not_write && it.commands.iter().any(may_write)
    }) {
        handle.reply(Reply::error(
            "TRYAGAIN writes are paused, and the function has been replaced by one that may write",
        ));
    }
    send_with_scripts(&server, all);
}

/// Attaches their sources to the calls of scripts, and sends the requests.
fn send_with_scripts(server: &Arc<Server>, mut all: Requests) -> Option<RequestId> {
    let missing = resolve_scripts(server, &mut all);
    if missing.is_empty() {
        return send_by_shard(server, all, until_ms(server));
    }
    let then = {
        let server = server.clone();
        move |result: Result<(), String>| {
            let still_missing = |request: &mut _| {
                !resolve_scripts(&server, std::slice::from_mut(request)).is_empty()
            };
            match result {
                Ok(()) => drop(resolve_scripts(&server, &mut all)),
                // NOSCRIPT would deny a script that may be stored.
                Err(text) => (all.extract_if(.., still_missing))
                    .for_each(|(handle, _)| handle.reply(Reply::error(text.clone()))),
            }
            send_by_shard(&server, all, until_ms(&server));
        }
    };
    server.find_scripts(&missing, then);
    None
}

/// Rejects and removes the requests with keys in different hash slots.
fn reject_cross_slot(all: &mut Requests) {
    let crosses =
        |(_, request): &mut (ReplyHandle, StrongRequest)| crosses_slots(&request.commands);
    for (handle, _) in all.extract_if(.., crosses) {
        handle.reply(Reply::error(CROSSES_SLOTS));
    }
}

/// Splits the requests by shard and sends them.
fn send_by_shard(server: &Arc<Server>, all: Requests, until_ms: u64) -> Option<RequestId> {
    let keyspace = all.first()?.1.keyspace.clone();
    let first_slots = server.shards_of(&keyspace);
    if first_slots.len() < 2 {
        return send(server, all, Vec::new(), until_ms);
    }
    let mut parts: BTreeMap<usize, Requests> = BTreeMap::new();
    for (handle, request) in all {
        let slot = slot_of(&request.commands).unwrap_or(0);
        let shard = first_slots.partition_point(|first| *first <= slot);
        parts.entry(shard).or_default().push((handle, request));
    }
    // A blocking command is sent alone, so there is at most one ID.
    let mut waits = None;
    for part in parts.into_values() {
        waits = send(server, part, Vec::new(), until_ms).or(waits);
    }
    waits
}

/// Replaces script digests with their sources, and caches the scripts sent by EVAL. Returns the
/// digests that this node does not know.
fn resolve_scripts(server: &Server, all: &mut [(ReplyHandle, StrongRequest)]) -> Vec<Bytes> {
    let mut missing = Vec::new();
    let commands = all
        .iter_mut()
        .flat_map(|(_, request)| &mut request.commands);
    for args in commands {
        let name = match &args[..] {
            [name, _, _, ..] if matches!(name.first(), Some(b'e' | b'E')) => {
                name.to_ascii_lowercase()
            }
            _ => continue,
        };
        let with_source: &[u8] = match name.as_slice() {
            b"eval" | b"eval_ro" => {
                server.scripts.note(&args[1]);
                continue;
            }
            b"evalsha" => b"eval",
            b"evalsha_ro" => b"eval_ro",
            _ => continue,
        };
        match server.scripts.find(&args[1]) {
            Some(source) => (args[0], args[1]) = (Bytes::from_static(with_source), source),
            None => missing.push(args[1].to_ascii_lowercase().into()),
        }
    }
    missing
}

/// Sends `all` as one request, followed by `rest`. A rejected request is retried in halves, which
/// is safe because none of it was executed.
fn send(
    server: &Arc<Server>,
    mut all: Requests,
    mut rest: Requests,
    until_ms: u64,
) -> Option<RequestId> {
    if server.config.strong.is_none() {
        complete(server, all, Err(not_served()));
        return None;
    }
    let (_, first) = all.first()?;
    let (keyspace, protocol) = (first.keyspace.clone(), first.protocol);
    let waits_ms = first.waits_ms();
    let commands: Vec<_> = all.iter().map(|(_, request)| request.to_send()).collect();
    let observation = Observation::begin(server, &all);
    let trace = observation.trace_command();
    let commands = commands.iter().flat_map(|it| it.iter()).chain(&trace);
    let request =
        EncodedRequest::of(protocol, waits_ms, commands).without_touching(first.is_no_touch);
    let request = match all.len() {
        1 => request,
        _ => request.into_batch(),
    };
    let until_ms = until_ms.saturating_add(waits_ms.unwrap_or(0));
    let (sender, server) = (server, server.clone());
    let id = observation.submit(sender, (&keyspace, until_ms), request, move |result| {
        if all.len() > 1 && matches!(result, Err(Failure::Refused(_))) {
            let mut later = all.split_off(all.len() / 2);
            later.append(&mut rest);
            send(&server, all, later, self::until_ms(&server));
            return;
        }
        complete(&server, all, result);
        if !rest.is_empty() {
            // They must not time out because an earlier request was slow.
            send(&server, rest, Vec::new(), self::until_ms(&server));
        }
    });
    waits_ms.and(id)
}

fn complete(server: &Server, all: Requests, result: Result<Bytes, Failure>) {
    if let Some((_, request)) = all.first() {
        server.full_keyspaces.observe(&request.keyspace, &result);
    }
    let mut replies = match result {
        Ok(replies) => Replies::decode(replies).unwrap_or_default(),
        Err(failure) => {
            let text = text_of(&failure);
            return all.into_iter().for_each(|(handle, request)| {
                handle.reply(Reply::error(match request.kind {
                    RequestKind::Transaction { .. } if text == rkv_groups::OUT_OF_MEMORY => {
                        format!("EXECABORT Transaction discarded because of: {text}")
                    }
                    _ => text.clone(),
                }));
            });
        }
    };
    let commands = all.iter().map(|(_, request)| request.commands.len()).sum();
    let published = replies.take_published(commands);
    count_errors_in_transactions(server, &all, &replies.0);
    let pending = Arc::new(PendingReplies {
        replies: Mutex::new(replies.0),
        all,
    });
    for message in published {
        // A message from a script has no reply to update: the script finished before delivery.
        let reply = message.command.map(|at| (at, pending.clone()));
        let then = move |receivers: u64| {
            if let Some((at, pending)) = reply
                && let Some(reply) = pending.replies.lock().get_mut(at)
            {
                *reply = format!(":{receivers}\r\n").into();
            }
        };
        server.publish(message.is_sharded, &[message.channel, message.text], then);
    }
}

/// Counts the errors among the elements of replies to EXEC, which connections pass on as a whole.
fn count_errors_in_transactions(server: &Server, all: &Requests, replies: &[Bytes]) {
    let commands = all.iter().flat_map(|(_, request)| {
        let skipped = match request.kind {
            RequestKind::Transaction {
                conditions,
                partial: None,
                ..
            } => conditions,
            _ => usize::MAX,
        };
        let commands = request.commands.iter().enumerate();
        commands.map(move |(at, args)| (at >= skipped).then_some(args))
    });
    for (args, reply) in commands.zip(replies) {
        if let (Some(args), Some(text)) = (args, reply.strip_prefix(b"-")) {
            let mut counted = TurnStats::default();
            counted.errors += 1;
            counted
                .called
                .failed(String::from_utf8_lossy(text).trim_end());
            if let Ok(spec) = table::resolve(args) {
                counted.called.call_failed(spec.name);
            }
            server.stats.add(&mut counted);
        }
    }
}

/// Sends the replies when dropped, which happens once the receivers of all published messages have
/// been counted.
struct PendingReplies {
    replies: Mutex<Vec<Bytes>>,
    all: Requests,
}

impl Drop for PendingReplies {
    fn drop(&mut self) {
        let mut replies = std::mem::take(self.replies.get_mut()).into_iter();
        for (handle, request) in self.all.drain(..) {
            handle.reply(request.reply(&mut replies));
        }
    }
}

/// Returns whether `reply` marks a command with an unknown outcome, in which case the connection
/// must close. In Redis an outcome is unknown only if the connection breaks, and clients handle
/// only that case: a Celery worker, for example, exits on any error reply.
pub(crate) fn is_unknown_outcome(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == UNKNOWN_OUTCOME)
}

/// Returns the error text for a failure.
pub(crate) fn text_of(failure: &Failure) -> String {
    match failure {
        Failure::NoLeader => {
            // Redis clients treat LOADING as temporary and may retry.
            "LOADING no majority of the keyspace's replicas was reached in time; nothing was applied"
        }
        Failure::Unknown => UNKNOWN_OUTCOME,
        Failure::Refused(text) => text,
    }
    .to_owned()
}
