//! Evaluates the commands of a request against a read-only table, collecting their writes.
//!
//! - `outcome`: the writes and replies, as they are logged. `notifications` has the events.
//! - `budget`: the limits of a request.
//! - `watches` and `watched_keys`: the conditions of EXEC.
//! - `scripts`, `script_slots` and `script_trace`: Lua scripts.
//! - `import`: a keyspace that mirrors a running Redis server.
//! - `mirror`: a keyspace that is being restored, follows another cluster or is fenced.
//! - `quorum_log`: the log of a quorum keyspace.
//! - `service`: the commands through which a Raft service reads and writes.
//! - `memory_status`: a shard's usage of `maxmemory`.

pub(crate) mod budget;
pub(crate) mod import;
pub(crate) mod memory_status;
pub(crate) mod mirror;
pub(crate) mod notifications;
pub(crate) mod outcome;
mod quorum_log;
pub(crate) mod script_slots;
pub(crate) mod script_trace;
mod scripts;
pub(crate) mod service;
pub(crate) mod watched_keys;
pub(crate) mod watches;

use bytes::Bytes;
use rkv_resp::{CommandError, Protocol, Reply, integer};
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;
use rkv_scripts::Scripts;
use rkv_types::command::Keys;
use rkv_types::reclaim::access::AccessTable;
use rkv_types::reclaim::expiry_index::TtlChange;
use rkv_types::reclaim::footprint::{SizeChange, size_changes};
use rkv_types::{
    BlockCache, Budget, Context, Counts, EmptyTable, Evaluation, EventClasses, Format, KeyEvent,
    KeyPrefix, Limits, ReadError, Spec, Table,
};

pub use self::scripts::ScriptNode;

use crate::evaluate::budget::reply_size;
use crate::evaluate::import::{ImportRole, READ_ONLY};
use crate::evaluate::memory_status::{MemoryStatus, OUT_OF_MEMORY};
use crate::evaluate::mirror::{MirrorContext, MirrorRequest};
use crate::evaluate::notifications::Subscribers;
use crate::evaluate::outcome::{HEAD_BYTES, Outcome};
use crate::evaluate::script_trace::Tracer;
use crate::evaluate::watches::Token;
use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::slots::CROSSES_SLOTS;
use crate::request::{Published, ReplyBuffer, Request};
use crate::stats::leader::ScriptCalls;
use crate::store::overlay::{Layer, Layered, StoredTable};

/// The context of an evaluation, apart from the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EvalContext {
    /// The log's time.
    pub(crate) now_ms: u64,
    pub(crate) clock_offset: rkv_types::ClockOffset,
    pub(crate) seed: u64,
    pub(crate) last_id: u64,
    /// The number of keys.
    pub(crate) keys: i64,
    pub(crate) limits: Limits,
    /// The format in which the group may write.
    pub(crate) format: Format,
    /// The enabled classes of keyspace events.
    pub(crate) classes: EventClasses,
    /// The group's number and generation.
    pub(crate) group: (u64, u32),
    /// The last log entry whose writes are visible.
    pub(crate) index: u64,
    /// The half-open range of slots that commands may touch.
    pub(crate) slots: (u16, u16),
    /// Whether the keyspace's policy allows more than one shard.
    pub(crate) may_split: bool,
    /// Whether the names of the `__changes__` streams are reserved.
    pub(crate) has_feeds: bool,
    /// The shard's usage of `maxmemory` before the request.
    pub(crate) memory: MemoryStatus,
    /// See [`crate::EncodedRequest::without_touching`].
    pub(crate) is_no_touch: bool,
    /// Whether a running service owns the keys, so that clients may only read them.
    pub(crate) is_service_owned: bool,
    pub(crate) import: ImportRole,
    pub(crate) mirror: MirrorContext,
}

impl EvalContext {
    /// Returns the error for a client's write; `None` if the shard accepts it.
    #[inline]
    pub(crate) fn write_error(&self) -> Option<&'static str> {
        let import_error = (self.import == ImportRole::Reader).then_some(READ_ONLY);
        let service_error = self.is_service_owned.then_some(service::READ_ONLY);
        import_error.or(self.mirror.write_error()).or(service_error)
    }

    /// Returns the context of the commands, whose times are data times.
    pub(crate) fn context(&self) -> Context {
        Context {
            now_ms: self.mirror.state.data_ms(self.now_ms),
            clock_offset: self.clock_offset.shifted(self.mirror.state.shift_ms),
            seed: self.seed,
            last_id: self.last_id,
            limits: self.limits,
            is_unsharded: self.slots == (0, SLOTS) && !self.may_split,
            format: self.format,
            is_importer: self.import == ImportRole::Importer,
            ..Context::default()
        }
    }
}

/// The result of an evaluation.
#[derive(Debug, Default)]
pub(crate) struct Evaluated {
    pub(crate) outcome: Outcome,
    /// See [`rkv_types::Outcome::ended_ms`].
    pub(crate) ended_ms: Option<u64>,
    /// See [`rkv_types::Outcome::dropped`].
    pub(crate) dropped: Vec<Bytes>,
    /// The keys of commands that wrote.
    pub(crate) changed: Vec<Bytes>,
    /// Events to publish after the commit.
    pub(crate) events: Vec<KeyEvent>,
    /// Messages to publish after the commit, each with the number of events that precede it.
    pub(crate) messages: Vec<(usize, Published)>,
    /// The change in the number of keys, by slot.
    pub(crate) moved: Vec<(u16, i64)>,
    /// See [`rkv_types::Outcome::ttls`].
    pub(crate) ttls: Vec<TtlChange>,
    /// The effects of the writes on the shard's size; `None` without a limit.
    pub(crate) sizes: Option<Vec<SizeChange>>,
    /// Whether a command that may add data has written.
    pub(crate) adds_data: bool,
    /// See [`StepEffects::must_log`](rkv_messages::service::shard::StepEffects::must_log).
    pub(crate) must_log: bool,
    /// Whether an import is in progress after the request, if it has been evaluated.
    pub(crate) is_importing: Option<bool>,
    /// Whether the last reply is nil.
    pub(crate) is_nothing: bool,
    /// Whether the last reply is an error.
    pub(crate) is_error: bool,
    /// For a blocking command that failed, see [`Evaluation::ready_keys`].
    pub(crate) ready: Vec<Bytes>,
    /// See [`Evaluation::ready_in_ms`].
    pub(crate) ready_in_ms: Option<u64>,
    /// See [`rkv_types::Outcome::next_args`].
    pub(crate) next_args: Option<Vec<Bytes>>,
    /// Cached sorted set blocks, excluding those that the request wrote.
    pub(crate) blocks: BlockCache,
    /// The encoded outcome, if a worker has prepared it.
    pub(crate) encoded: Option<Bytes>,
    pub(crate) counts: Counts,
    pub(crate) script_calls: ScriptCalls,
}

impl Evaluated {
    /// Returns whether the request has any effect besides its replies.
    pub(crate) fn has_effects(&self) -> bool {
        self.outcome.changes()
            || self.must_log
            || self.outcome.mirror.is_some()
            || self.outcome.record.is_some()
            || !(self.changed.is_empty() && self.events.is_empty() && self.messages.is_empty())
    }
}

/// The data that an evaluation reads.
pub(crate) struct Source<'a> {
    pub(crate) table: &'a dyn Table,
    /// The stored part of `table`, for prefetching.
    pub(crate) stored: StoredTable<'a>,
    /// Cached sorted set blocks that are consistent with `table`.
    pub(crate) blocks: BlockCache,
    /// The leader's record of accesses to keys.
    pub(crate) accesses: Option<&'a AccessTable>,
    /// The node, for scripts on a worker thread.
    pub(crate) node: Option<&'a dyn ScriptNode>,
    /// The subscribers, if the result is appended to the log.
    pub(crate) subscribers: Option<&'a dyn Subscribers>,
}

impl<'a> Source<'a> {
    pub(crate) fn of(table: &'a Layered<'a>, blocks: BlockCache) -> Source<'a> {
        let stored = table.stored;
        Source {
            table,
            stored,
            blocks,
            accesses: None,
            node: None,
            subscribers: None,
        }
    }

    /// Records the evaluation's accesses to keys in `accesses`.
    pub(crate) fn recording(self, accesses: Option<&'a AccessTable>) -> Source<'a> {
        Source { accesses, ..self }
    }
}

/// The number of changed keys from which repeated ones are removed.
const MIN_KEYS_TO_DEDUPLICATE: usize = 4_096;

/// The state of a sequence of commands under evaluation.
struct Run<'a> {
    setting: EvalContext,
    budget: &'a Budget,
    accesses: Option<&'a AccessTable>,
    /// The evaluation since the start or the last flush.
    on: Evaluation<'a>,
    done: Done,
    next_args: Option<Vec<Bytes>>,
    /// The protocol of the replies.
    protocol: Protocol,
    /// See [`Source::node`].
    node: Option<&'a dyn ScriptNode>,
    subscribers: Option<&'a dyn Subscribers>,
    /// The index of the current command; `None` within a script.
    at: Option<usize>,
    /// The number of following commands to skip because a watched key has changed.
    void: usize,
    tracer: Option<Tracer>,
}

/// Side effects of the commands, other than their writes.
#[derive(Default)]
struct Done {
    empties: bool,
    adds_data: bool,
    /// See [`rkv_types::Outcome::ended_ms`]; covers commands before the last flush.
    ended_ms: Option<u64>,
    changed: Vec<Bytes>,
    /// The length of `changed` after repeated keys were last removed.
    distinct: usize,
    /// See [`Evaluated::messages`].
    published: Vec<(usize, Published)>,
    events: Vec<KeyEvent>,
    counts: Counts,
    script_calls: ScriptCalls,
}

impl Done {
    /// Keeps `changed` proportional to the final writes, however often a script overwrites them.
    fn deduplicate_changed(&mut self) {
        if self.changed.len() >= MIN_KEYS_TO_DEDUPLICATE.max(2 * self.distinct) {
            self.changed.sort();
            self.changed.dedup();
            self.distinct = self.changed.len();
        }
    }
}

/// Minimum number of commands for which prefetching their keys pays off.
const MIN_PREFETCH_COMMANDS: usize = 4;
/// A longer first argument is a script, or a key that is not worth prefetching.
const MAX_PREFETCH_KEY_BYTES: usize = 128;

/// Returns the metadata record key for each command's first key, and prefetches those records. An
/// element is `None` if the key repeats that of the previous command.
fn places(request: &Request, stored: &StoredTable<'_>) -> Vec<Option<Bytes>> {
    if request.commands.len() < MIN_PREFETCH_COMMANDS {
        return Vec::new();
    }
    let mut last = None;
    let keys = request.commands.iter().map(|args| {
        let key = args
            .get(1)
            .filter(|key| key.len() <= MAX_PREFETCH_KEY_BYTES);
        key.filter(|_| std::mem::replace(&mut last, key) != key)
    });
    let keys = Vec::from_iter(keys);
    let bytes = |key: &&Bytes| KeyPrefix::head_bytes(key);
    let mut buffer = Vec::with_capacity(keys.iter().flatten().map(bytes).sum());
    for key in keys.iter().flatten() {
        KeyPrefix::default().put_head(&mut buffer, key);
    }
    let mut buffer = Bytes::from(buffer);
    let next_key = |key: &Option<&Bytes>| Some(buffer.split_to(bytes(key.as_ref()?)));
    let places = Vec::from_iter(keys.iter().map(next_key));
    stored.expect(places.iter().flatten());
    places
}

/// Evaluates one of the node's own requests, which has no limits, against `layers`, topmost first,
/// and the stored state below them. See [`evaluate_within`].
pub(crate) fn evaluate(
    request: &Request,
    layers: &[&Layer],
    stored: &StoredTable<'_>,
    setting: EvalContext,
    scripts: Option<&mut Scripts>,
) -> Result<Evaluated, String> {
    let stored = *stored;
    let table = Layered { layers, stored };
    let source = Source::of(&table, BlockCache::default());
    evaluate_within(request, source, setting, scripts, &budget::unlimited())
}

/// Evaluates `request`. Fails with the error for the client if a read fails or `budget` is
/// exceeded, in which case nothing takes effect.
pub(crate) fn evaluate_within(
    request: &Request,
    source: Source<'_>,
    setting: EvalContext,
    scripts: Option<&mut Scripts>,
    budget: &Budget,
) -> Result<Evaluated, String> {
    if let Some(mirror_request) = MirrorRequest::of(request) {
        return quorum_log::evaluate(request, source.table, &setting, budget)
            .unwrap_or_else(|| mirror_request.evaluate(source, &setting, budget))
            .map_err(|error| {
                budget
                    .exceeded()
                    .map_or(error, |it| budget::error(it, budget.allowance(), request))
            });
    }
    setting.mirror.admit(request)?;
    let import = import::admit(request, source.table, &setting)?;
    let setting = EvalContext { import, ..setting };
    // The whole request fails, so a transaction stays atomic. The sender splits a batch.
    if setting.memory.is_out_of_memory && request.adds_data() {
        return Err(OUT_OF_MEMORY.to_owned());
    }
    let result = run_commands(request, source, setting, scripts, budget);
    match budget.exceeded() {
        Some(exceeded) => {
            let error = budget::error(exceeded, budget.allowance(), request);
            Err(error + budget::upgrade_advice(setting.format, request))
        }
        None => {
            let evaluated = result.map_err(|error| format!("ERR {error}"))?;
            if import == ImportRole::Importer {
                import::check_replies(&evaluated.outcome.replies)?;
            }
            Ok(evaluated)
        }
    }
}

/// Runs the commands of a request. The result is incomplete if `budget` is exceeded.
fn run_commands(
    request: &Request,
    source: Source<'_>,
    setting: EvalContext,
    mut scripts: Option<&mut Scripts>,
    budget: &Budget,
) -> Result<Evaluated, ReadError> {
    budget.add_output(HEAD_BYTES)?;
    budget.spend(request.commands.len() as u64)?;
    let mut places = places(request, &source.stored).into_iter();
    let mut run = Run::new(source.table, setting, budget, source.accesses);
    (run.protocol, run.node) = (request.protocol, source.node);
    run.subscribers = source.subscribers;
    run.tracer = Tracer::of(request);
    run.on.knows_blocks(source.blocks);
    run.on.expect_writes(request.commands.len());
    run.done.changed.reserve(request.commands.len());
    let mut replies = ReplyBuffer::with_room_for(request.commands.len());
    let mut last = Reply::OK;
    for (at, args) in request.commands.iter().enumerate() {
        run.at = Some(at);
        if let Some(Some(key)) = places.next() {
            run.on.expect(key);
        }
        last = match run.void {
            0 => run.command(args, scripts.as_deref_mut())?,
            _ => {
                run.void -= 1;
                Reply::Null
            }
        };
        push_reply(&mut replies, &last, request.protocol, budget)?;
    }
    let Run {
        mut on,
        done,
        next_args,
        ..
    } = run;
    let mut ready = Vec::new();
    if let (Reply::Error(_), Some(_), [args]) = (&last, request.waits_ms, &request.commands[..])
        && let Ok(spec) = rkv_types::command::find(args)
    {
        ready = on.ready_keys(spec, args)?;
    }
    // The position is written last, because FLUSHDB deletes it.
    let is_importing = match request.import_positions() {
        Some((_, next)) => {
            on.set_import_position(next.clone());
            !next.is_empty()
        }
        None => setting.import == ImportRole::Reader,
    };
    let ready_in_ms = on.ready_in_ms();
    let blocks = on.take_blocks();
    // A request that cannot write may be evaluated twice, so the client's node publishes for it.
    let mut messages = done.published;
    if !messages.is_empty()
        && (request.only_reads() || !source.subscribers.is_some_and(|it| it.supports_barriers()))
    {
        replies.push_published(messages.drain(..).map(|(_, it)| it).collect());
    }
    let (keys, made) = (on.keys(), on.finish());
    let outcome = Outcome {
        empties: done.empties,
        keys,
        last_id: made.last_id,
        replies: replies.encode(),
        writes: made.writes,
        ..Outcome::default()
    };
    // `finish` has released the writes, and may have added some.
    budget.add_output(outcome.bytes() - HEAD_BYTES - outcome.replies.len())?;
    let sizes = match (setting.memory.settings.maxmemory, outcome.empties) {
        (0, _) => None,
        (_, true) => Some(size_changes(&EmptyTable, &outcome.writes)?),
        (_, false) => Some(size_changes(source.table, &outcome.writes)?),
    };
    Ok(Evaluated {
        sizes,
        is_nothing: matches!(last, Reply::Null | Reply::NullArray),
        is_error: matches!(last, Reply::Error(_)),
        ready,
        ready_in_ms,
        outcome,
        ended_ms: made
            .ended_ms
            .max(done.ended_ms)
            .map(|ms| setting.mirror.state.log_ms(ms)),
        dropped: made.dropped,
        changed: done.changed,
        adds_data: done.adds_data,
        must_log: false,
        is_importing: Some(is_importing),
        events: done.events,
        messages,
        moved: made.moved,
        ttls: made.ttls,
        next_args,
        blocks,
        encoded: None,
        counts: done.counts,
        script_calls: done.script_calls,
    })
}

/// Encodes a reply and charges it. A reply may name the same large string many times, so all but
/// the shortest are measured first.
#[inline]
fn push_reply(
    replies: &mut ReplyBuffer,
    reply: &Reply,
    protocol: Protocol,
    budget: &Budget,
) -> Result<(), ReadError> {
    const SHORT_BYTES: usize = 512;
    let mut charged = replies.bytes();
    match reply {
        Reply::Simple(_) | Reply::Integer(_) | Reply::Null => {}
        Reply::Bulk(bytes) if bytes.len() < SHORT_BYTES => {}
        _ => {
            let (values, bytes) = reply_size(reply);
            budget.add_output(bytes)?;
            budget.spend_on(values, bytes)?;
            charged += bytes;
        }
    }
    replies.push(reply, protocol);
    Ok(budget.add_output(replies.bytes().saturating_sub(charged))?)
}

impl<'a> Run<'a> {
    fn new(
        below: &'a dyn Table,
        setting: EvalContext,
        budget: &'a Budget,
        accesses: Option<&'a AccessTable>,
    ) -> Run<'a> {
        let on = Evaluation::new(below, setting.context()).metered(budget);
        Run {
            on: on.recording(accesses, setting.is_no_touch),
            accesses,
            setting,
            budget,
            done: Done::default(),
            next_args: None,
            protocol: Protocol::default(),
            node: None,
            subscribers: None,
            at: None,
            void: 0,
            tracer: None,
        }
    }

    fn command(
        &mut self,
        args: &[Bytes],
        scripts: Option<&mut Scripts>,
    ) -> Result<Reply, ReadError> {
        let Some(command) = KeyspaceCommand::find(args) else {
            return self.evaluate(args);
        };
        if let Err(error) = command.check(args) {
            return Ok(error.into());
        }
        match command {
            KeyspaceCommand::Watch => self.watch(&args[1..]),
            KeyspaceCommand::Script { .. } => self.script(command, args, scripts),
            command => self.run_keyspace_command(command, args),
        }
    }

    /// Evaluates a command that takes no key.
    fn run_keyspace_command(
        &mut self,
        command: KeyspaceCommand,
        args: &[Bytes],
    ) -> Result<Reply, ReadError> {
        Ok(match command {
            KeyspaceCommand::Flush => match self.setting.write_error() {
                Some(error) => Reply::error(error),
                None => self.flush(args),
            },
            KeyspaceCommand::ImportStep if self.at == Some(0) => Reply::OK,
            KeyspaceCommand::ImportStep => Reply::error("ERR a step must begin its request"),
            KeyspaceCommand::ImportPosition => import::position_reply(self.on.table())?,
            KeyspaceCommand::Count => Reply::Integer(self.all_keys()),
            KeyspaceCommand::MemoryStatus => self.setting.memory.reply(),
            KeyspaceCommand::Watched if args[1] == KeyspaceCommand::HELD => Reply::OK,
            KeyspaceCommand::Watched => {
                let void = integer::parse(&args[1]).and_then(|count| count.try_into().ok());
                self.void = void.unwrap_or(0);
                Reply::Null
            }
            KeyspaceCommand::Time => {
                let now_ms = self.setting.context().unix_ms();
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Reply::bulks(parts.map(|part| part.to_string()))
            }
            KeyspaceCommand::Publish { is_sharded } => {
                let bytes = size_of::<Published>() + args[1].len() + args[2].len();
                self.budget.add_output(bytes)?;
                self.budget.spend_on(1, bytes)?;
                let message = Published {
                    command: self.at,
                    is_sharded,
                    channel: args[1].clone(),
                    text: args[2].clone(),
                };
                self.done.published.push((self.done.events.len(), message));
                let receivers = self.subscribers.map(|it| it.count(is_sharded, &args[1]));
                Reply::Integer(receivers.unwrap_or(0).cast_signed())
            }
            KeyspaceCommand::Trace | KeyspaceCommand::Changes => match (&self.tracer, self.at) {
                (Some(tracer), Some(_)) => tracer.reply(),
                _ => Reply::error("ERR This Redis command is not allowed from script"),
            },
            KeyspaceCommand::Ping if args.len() == 1 => Reply::PONG,
            KeyspaceCommand::Ping | KeyspaceCommand::Echo => Reply::Bulk(args[1].clone()),
            KeyspaceCommand::Machine(_) => Reply::error("ERR this keyspace has no state machine"),
            KeyspaceCommand::Snapshot(_) => Reply::error("ERR a snapshot needs its own request"),
            KeyspaceCommand::Endpoint(_) | KeyspaceCommand::Service(_) => {
                Reply::error("ERR this command needs its own request")
            }
            KeyspaceCommand::Stale => Reply::error("ERR stale reads must be sent to a replica"),
            KeyspaceCommand::Unwatch | KeyspaceCommand::Watch | KeyspaceCommand::Script { .. } => {
                Reply::OK
            }
        })
    }

    /// Evaluates a command on specific keys.
    fn evaluate(&mut self, args: &[Bytes]) -> Result<Reply, ReadError> {
        let spec = match rkv_types::command::find(args) {
            Ok(spec) => spec,
            Err(error) => return Ok(error.into()),
        };
        if self.is_elsewhere(spec, args) {
            return Ok(Reply::error(CROSSES_SLOTS));
        }
        if spec.writes
            && let Some(error) = self.setting.write_error()
        {
            return Ok(Reply::error(error));
        }
        if self.setting.memory.is_out_of_memory && self.at.is_none() && spec.writes {
            if spec.adds_data(args) {
                return Ok(Reply::error(OUT_OF_MEMORY));
            }
            // As in Redis, a script that has begun to write may finish.
            self.setting.memory.is_out_of_memory = false;
        }
        let before = self.on.bytes();
        self.on.encode_replies(self.at.map(|_| self.protocol));
        let (classes, events) = (self.setting.classes, &mut self.done.events);
        let reply = match classes.is_on() && (spec.writes || classes.has(b'm')) {
            true => {
                let earlier = events.len();
                let reply = self.on.run_with_events(spec, args, classes, events)?;
                let bytes = |event: &KeyEvent| size_of::<KeyEvent>() + event.key.len();
                self.budget
                    .add_output(events[earlier..].iter().map(bytes).sum())?;
                reply
            }
            false => self.on.run_found(spec, args)?,
        };
        self.done.counts += self.on.take_counts();
        if self.on.bytes() != before {
            let mut changes = 1;
            self.done.adds_data = self.done.adds_data || spec.adds_data(args);
            match spec.keys {
                Keys::First(1) if self.done.changed.last() == Some(&args[1]) => {}
                // The common case, which needs no allocation.
                Keys::First(1) => self.done.changed.push(args[1].clone()),
                _ => {
                    let keys = self.on.changed_keys(spec, args);
                    // As in Redis, a move from one key to another is one change.
                    if spec.keys != Keys::First(2) {
                        changes = keys.len() as u64;
                    }
                    self.done.changed.extend(keys.into_iter().cloned());
                }
            }
            if !self.on.was_bookkeeping() {
                self.done.counts.changes += changes;
            }
            self.done.deduplicate_changed();
        }
        self.next_args = self.on.take_next_args();
        self.setting.seed = self.setting.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) + 1;
        Ok(self.continues(args, reply))
    }

    /// Returns whether the command names a key that this shard does not have.
    fn is_elsewhere(&self, spec: &Spec, args: &[Bytes]) -> bool {
        let (first, end) = self.setting.slots;
        let is_here = |key: &Bytes| (first..end).contains(&Slot::of(key).0);
        (first, end) != (0, SLOTS)
            && (spec.reads_any_slot(args) || !spec.keys_of(args).into_iter().all(is_here))
    }

    /// Points the cursor of a SCAN that has finished this shard at the next shard.
    fn continues(&self, args: &[Bytes], mut reply: Reply) -> Reply {
        let (_, end) = self.setting.slots;
        if end < SLOTS
            && args[0].eq_ignore_ascii_case(b"scan")
            && let Reply::Array(parts) = &mut reply
            && let Some(cursor) = parts.first_mut().filter(|it| **it == Reply::bulk("0"))
        {
            *cursor = Reply::bulk(rkv_types::scan_from(end).to_string());
        }
        reply
    }

    /// Merges the effects of a successful script.
    fn take_over(&mut self, made: rkv_types::Outcome, done: Done) {
        if done.empties {
            self.empty();
        }
        self.on.take_over(made);
        self.done.adds_data |= done.adds_data;
        self.done.ended_ms = self.done.ended_ms.max(done.ended_ms);
        self.done.changed.extend(done.changed);
        let events = self.done.events.len();
        let published = done.published.into_iter();
        (self.done.published).extend(published.map(|(preceding, it)| (events + preceding, it)));
        self.done.events.extend(done.events);
        self.done.counts += done.counts;
        self.done.script_calls.add(&done.script_calls);
    }

    /// Evaluates WATCH and returns its token.
    fn watch(&mut self, keys: &[Bytes]) -> Result<Reply, ReadError> {
        let (mut ends_ms, counts) = (Vec::with_capacity(keys.len()), self.done.counts);
        for key in keys {
            let end = self.evaluate(&[Bytes::from_static(b"pexpiretime"), key.clone()])?;
            // A field that expires changes its key too.
            let field_end = self.on.next_field_expiry_ms(key)?;
            let field_end = field_end.map(|ms| self.setting.mirror.state.log_ms(ms));
            ends_ms.push(match end {
                Reply::Integer(end @ 1..) => {
                    let end_ms = self.setting.clock_offset.to_log(end.unsigned_abs());
                    end_ms.min(field_end.unwrap_or(u64::MAX))
                }
                Reply::Integer(-2) => Token::ABSENT,
                _ => field_end.unwrap_or(0),
            });
        }
        // Watching a key is neither a hit nor a miss.
        self.done.counts = counts;
        let token = Token {
            group: self.setting.group,
            index: self.setting.index,
            ends_ms,
        };
        Ok(Reply::Bulk(token.encode()))
    }

    fn all_keys(&self) -> i64 {
        match self.done.empties {
            true => self.on.keys(),
            false => self.setting.keys + self.on.keys(),
        }
    }

    /// Hides all existing keys from subsequent commands.
    fn empty(&mut self) {
        let setting = EvalContext {
            last_id: self.on.last_id(),
            ..self.setting
        };
        let before = std::mem::replace(
            &mut self.on,
            Evaluation::new(&EmptyTable, setting.context())
                .metered(self.budget)
                .recording(self.accesses, setting.is_no_touch),
        );
        self.done.ended_ms = self.done.ended_ms.max(before.finish().ended_ms);
        self.done.empties = true;
    }

    /// Evaluates FLUSHDB and FLUSHALL. SYNC and ASYNC are equally fast.
    fn flush(&mut self, args: &[Bytes]) -> Reply {
        match args {
            [_] => {}
            [_, how] if how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync") => {
            }
            _ => return CommandError::Syntax.into(),
        }
        self.done.counts.changes += u64::try_from(self.all_keys()).unwrap_or(0);
        self.empty();
        Reply::OK
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_storage::Faults;
    use rkv_storage::engines::memory::Memory;
    use rkv_storage::store::direct::Direct;

    use super::*;
    use crate::request::Replies;
    use crate::request::keyspace_commands::limited;
    use crate::store::prefix_map::PrefixMap;

    fn run(lines: &[&str], below: &Layer, keys: i64) -> (String, Outcome) {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        run_all(lines.iter().map(args).collect(), below, keys)
    }

    fn run_all(commands: Vec<Vec<Bytes>>, below: &Layer, keys: i64) -> (String, Outcome) {
        let store = Direct::new(Arc::new(Memory::new()), Faults::default());
        let mut scripts = Scripts::new(Default::default(), Default::default());
        let request = Request {
            protocol: Protocol::Resp2,
            commands,
            waits_ms: None,
        };
        let setting = EvalContext {
            now_ms: 1_000,
            clock_offset: Default::default(),
            seed: 1,
            last_id: 0,
            keys,
            limits: Limits::default(),
            format: Format::V2,
            classes: EventClasses::default(),
            group: (1, 1),
            index: 0,
            slots: (0, SLOTS),
            may_split: false,
            has_feeds: false,
            memory: MemoryStatus::default(),
            is_no_touch: false,
            is_service_owned: false,
            import: ImportRole::None,
            mirror: MirrorContext::default(),
        };
        let prefix_map = PrefixMap::new(0..SLOTS, 1);
        let stored = StoredTable::new(&store, &prefix_map);
        let evaluated = evaluate(&request, &[below], &stored, setting, Some(&mut scripts)).unwrap();
        let replies = Replies::decode(evaluated.outcome.replies.clone()).unwrap();
        let replies = String::from_utf8(replies.0.concat()).unwrap();
        (replies.replace("\r\n", " "), evaluated.outcome)
    }

    #[test]
    fn commands_see_earlier_writes_and_keys_are_counted() {
        let (replies, first) = run(
            &["incr a", "incr a", "set b x", "dbsize"],
            &Layer::default(),
            5,
        );
        assert_eq!(replies, ":1 :2 +OK :7 ");
        assert_eq!((first.keys, first.writes.len()), (2, 2));
        let mut below = Layer::default();
        below.write(1, first.writes);
        let (replies, second) = run(&["get a", "del a c", "exists a b"], &below, 7);
        assert_eq!(replies, "$1 2 :1 :1 ");
        assert_eq!(second.keys, -1);
        let lines = ["set c x", "flushdb", "get b", "set d x", "dbsize"];
        let (replies, third) = run(&lines, &below, 7);
        assert_eq!(replies, "+OK +OK $-1 +OK :1 ");
        assert_eq!(
            (third.empties, third.keys, third.writes.len()),
            (true, 1, 1)
        );
    }
    #[test]
    fn script_is_restricted_by_its_users_acl() {
        let replies = |source: &str| {
            let args = ["EVAL", source, "1", "cache:1"];
            let args = args.map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
            let limited = limited(&args, || {
                "~cache:* resetchannels -@all +get +publish".to_owned()
            });
            run_all(vec![limited], &Layer::default(), 0).0
        };
        let no = "-ERR The user executing the script can't";
        for (source, expected) in [
            ("return redis.call('get', KEYS[1])", "$-1 ".to_owned()),
            (
                "return redis.pcall('get', 'other')",
                format!("{no} access at least one of the keys mentioned in the command arguments "),
            ),
            (
                "return redis.pcall('set', KEYS[1], 'x')",
                format!("{no} run this command or subcommand "),
            ),
            (
                "return redis.pcall('publish', 'news', 'x')",
                format!("{no} publish to the channel mentioned in the command "),
            ),
        ] {
            assert_eq!(replies(source), expected, "{source}");
        }
    }
}
