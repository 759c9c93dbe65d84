//! Encodes client requests to a Raft keyspace, and their replies.
//!
//! The commands of one request take effect atomically. They come from a MULTI or a pipeline.
//!
//! - `keyspace_commands`: the commands that this crate evaluates itself.
//! - `slots`: the slots that a request touches.
//! - `partition`: divides a pipeline among shards.
//! - `script_call`: the arguments of scripts and functions.
//! - `client_writes`: the IDs by which a client can retry a write through another coordinator.
//! - `invalidations`: the polls for changed keys, and the log that answers them.

pub(crate) mod client_writes;
pub(crate) mod invalidations;
pub(crate) mod keyspace_commands;
mod partition;
pub(crate) mod script_call;
pub(crate) mod slots;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_messages::service::raft::OpClass;
use rkv_raft::GroupId;
use rkv_resp::{CommandError, Protocol, Reply};
use rkv_ring::NodeName;
use rkv_types::Spec;
use serde::{Deserialize, Serialize};

use client_writes::ClientWrites;
use keyspace_commands::KeyspaceCommand;
use script_call::flags_of;
use slots::SlotSpan;

#[doc(hidden)]
pub use crate::compat::request_names::*;

/// Initial capacity, enough for a pipeline of a few short commands.
const FIRST_BYTES: usize = 512;

/// Capacity for a status or integer reply with its length.
const SHORT_REPLY_BYTES: usize = 16;

const RESP3: u8 = 1;
const WAITS: u8 = 2;
/// See [`EncodedRequest::into_batch`]. Older versions ignore this flag.
const BATCH: u8 = 4;
/// See [`Request::supports_claims`]. Older versions ignore this flag.
const CLAIMS: u8 = 8;
/// See [`RequestTraits::needs_worker`]. Older versions ignore this flag.
const NEEDS_WORKER: u8 = 16;
/// Marks the operations of a service, so that they are not batched with Redis commands.
const SERVICE: u8 = 32;
/// See [`EncodedRequest::without_touching`]. Older versions ignore this flag.
const NO_TOUCH: u8 = 64;
/// See [`EncodedRequest::with_origin`]. The origin ends the header.
const ORIGIN: u8 = 0x80;

/// Commands of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The protocol of the replies.
    pub protocol: Protocol,
    /// The commands in order, each with its name as the first argument.
    pub commands: Vec<Vec<Bytes>>,
    /// The timeout of its single blocking command in milliseconds, or `u64::MAX` for no timeout.
    /// `None` if it does not block.
    pub waits_ms: Option<u64>,
}

/// The properties of a request that determine how it is executed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestTraits {
    /// Whether any command can write. A script or function with the flag `no-writes` cannot.
    pub(crate) is_write: bool,
    /// Whether it contains a script or KEYS.
    pub(crate) is_long: bool,
    /// Whether it is evaluated in log order, and may become a log entry.
    pub(crate) is_logged: bool,
    /// Whether any replica may serve it.
    pub(crate) is_stale: bool,
    /// Whether it contains a WATCH.
    pub(crate) has_watch: bool,
    /// The class of its operations, if it is addressed to a Raft service.
    pub(crate) service: Option<OpClass>,
    /// Whether it has WATCH conditions.
    pub(crate) is_conditional: bool,
    /// See [`EncodedRequest::into_batch`].
    pub(crate) is_batch: bool,
    /// See [`EncodedRequest::without_touching`].
    pub(crate) is_no_touch: bool,
    /// Whether it has already exceeded the inline budget as a local read.
    pub(crate) needs_worker: bool,
    /// See [`EncodedRequest::with_origin`].
    pub(crate) origin: Option<u64>,
    /// The seed of its trial evaluations, with which a random choice finds its entries cached.
    pub(crate) seed: Option<u64>,
}

impl RequestTraits {
    /// Includes the properties of one command.
    fn add(&mut self, args: &[Bytes]) -> Option<KeyspaceCommand> {
        let command = KeyspaceCommand::find(args);
        self.is_write |= writes(command, args);
        self.is_long |= is_long_command(command, args);
        self.is_stale |= is_stale_command(command);
        self.has_watch |= command == Some(KeyspaceCommand::Watch);
        self.is_conditional |= command == Some(KeyspaceCommand::Watched);
        self.is_logged |= self.is_write || self.is_long;
        if let Some(KeyspaceCommand::Service(class)) = command {
            (self.service, self.is_logged) = (Some(class), true);
        }
        command
    }
}

/// An encoded request, with the properties that its coordinator needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedRequest {
    /// See [`Request::encode`].
    pub(crate) body: Bytes,
    /// The number of commands.
    pub commands: usize,
    /// Whether it must not be batched with other clients' requests.
    pub(crate) is_alone: bool,
    pub(crate) waits_ms: Option<u64>,
    /// See [`Request::only_reads`].
    pub(crate) is_write: bool,
    /// See [`RequestTraits::is_long`].
    pub(crate) is_long: bool,
    /// See [`RequestTraits::is_stale`].
    pub(crate) is_stale: bool,
    /// See [`EncodedRequest::in_session`].
    pub(crate) client_writes: ClientWrites,
    /// The only replica that can serve it.
    pub(crate) holder: Option<Box<Holder>>,
    /// The slots that it touches, if they have been computed.
    pub(crate) reach: Option<SlotSpan>,
}

impl EncodedRequest {
    /// Encodes one client's commands. The arguments correspond to the fields of [`Request`].
    pub fn of<'a>(
        protocol: Protocol,
        waits_ms: Option<u64>,
        commands: impl Iterator<Item = &'a Vec<Bytes>> + Clone,
    ) -> EncodedRequest {
        let arg = |arg: &Bytes| arg.len() + 4;
        let bytes = |args: &Vec<Bytes>| 4 + args.iter().map(arg).sum::<usize>();
        let bytes: usize = commands.clone().map(bytes).sum();
        let mut body = Vec::with_capacity(9 + bytes);
        let waits = if waits_ms.is_some() { WAITS } else { 0 };
        body.put_u8(u8::from(protocol == Protocol::Resp3) | waits);
        waits_ms.iter().for_each(|ms| body.put_u64(*ms));
        let mut traits = RequestTraits::default();
        let (mut count, mut is_alone) = (0, waits_ms.is_some());
        for args in commands {
            count += 1;
            put_command(&mut body, args);
            let command = traits.add(args);
            is_alone |= command.is_some_and(KeyspaceCommand::stands_alone);
        }
        if traits.service.is_some() {
            body[0] |= SERVICE;
        }
        EncodedRequest {
            body: body.into(),
            commands: count,
            is_alone,
            waits_ms,
            is_write: traits.is_write,
            is_long: traits.is_long,
            is_stale: traits.is_stale,
            holder: None,
            reach: None,
            client_writes: Vec::new(),
        }
    }
}

/// A pipeline batch: one client's plain commands and scripts, encoded as they arrive.
#[derive(Debug)]
pub struct EncodedPipeline {
    body: Vec<u8>,
    commands: usize,
    is_write: bool,
    has_scripts: bool,
}

impl EncodedPipeline {
    /// Returns an empty batch whose replies use `protocol`.
    pub fn new(protocol: Protocol) -> EncodedPipeline {
        let mut body = Vec::with_capacity(FIRST_BYTES);
        body.put_u8(u8::from(protocol == Protocol::Resp3));
        EncodedPipeline {
            body,
            commands: 0,
            is_write: false,
            has_scripts: false,
        }
    }

    /// Adds a command whose spec [`is_plain`](Spec::is_plain).
    pub fn add(&mut self, spec: &Spec, args: &[&[u8]]) {
        put_command(&mut self.body, args);
        self.commands += 1;
        self.is_write |= spec.writes;
    }

    /// Adds an EVAL or an EVAL_RO.
    pub fn add_script(&mut self, args: &[&[u8]]) {
        put_command(&mut self.body, args);
        self.commands += 1;
        self.is_write |= !args[0].eq_ignore_ascii_case(b"eval_ro");
        self.has_scripts = true;
    }

    /// Returns the encoded size.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Takes the commands as one request. No command may be added afterwards.
    pub fn finish(&mut self) -> EncodedRequest {
        if self.commands > 1 {
            self.body[0] |= BATCH;
        }
        EncodedRequest {
            body: std::mem::take(&mut self.body).into(),
            commands: self.commands,
            is_alone: false,
            waits_ms: None,
            is_write: self.is_write,
            is_long: self.has_scripts,
            is_stale: false,
            holder: None,
            reach: None,
            client_writes: Vec::new(),
        }
    }
}

fn origin_offset(flags: u8) -> usize {
    if flags & WAITS == 0 { 1 } else { 9 }
}

fn protocol_of(flags: u8) -> Protocol {
    match flags & RESP3 {
        0 => Protocol::Resp2,
        _ => Protocol::Resp3,
    }
}

fn put_command(body: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    put_length(body, args.len());
    args.iter().for_each(|arg| put(body, arg.as_ref()));
}

impl EncodedRequest {
    /// Decodes the commands.
    pub fn to_commands(&self) -> Vec<Vec<Bytes>> {
        let request = Request::decode(self.body.clone());
        request.map(|it| it.commands).unwrap_or_default()
    }

    /// Returns whether it contains a script or KEYS.
    pub fn is_long(&self) -> bool {
        self.is_long
    }

    /// Marks the request as a batch of independent requests, which the sender retries separately
    /// if the batch is rejected. The leader rejects a slow batch early.
    pub fn into_batch(mut self) -> EncodedRequest {
        let mut body = BytesMut::from(self.body);
        body[0] |= BATCH;
        self.body = body.freeze();
        self
    }

    /// With `is_no_touch`, marks the request so that its commands, other than TOUCH, do not count
    /// as accesses to their keys.
    pub fn without_touching(mut self, is_no_touch: bool) -> EncodedRequest {
        if is_no_touch {
            let mut body = BytesMut::from(self.body);
            body[0] |= NO_TOUCH;
            self.body = body.freeze();
        }
        self
    }

    /// Sets [`RequestTraits::needs_worker`].
    pub(crate) fn require_worker(&mut self) {
        let mut body = BytesMut::from(std::mem::take(&mut self.body));
        body[0] |= NEEDS_WORKER;
        self.body = body.freeze();
    }

    /// Returns whether a command may write.
    pub fn is_write(&self) -> bool {
        self.is_write
    }

    /// Names the tracking client that sends this write, so that its node can recognise the changes.
    /// Needs data format 2.
    pub fn with_origin(mut self, origin: ClientId) -> EncodedRequest {
        let (header, commands) = self.body.split_at(origin_offset(self.body[0]));
        let mut body = [header, &origin.0.to_be_bytes(), commands].concat();
        body[0] |= ORIGIN;
        (self.body, self.is_alone) = (body.into(), true);
        self
    }

    /// Returns whether both requests can be batched.
    pub(crate) fn can_batch_with(&self, other: &EncodedRequest) -> bool {
        !self.is_alone
            && !other.is_alone
            && self.client_writes.is_empty() == other.client_writes.is_empty()
            && (self.is_write, self.is_long) == (other.is_write, other.is_long)
            && self.body[0] | BATCH == other.body[0] | BATCH
    }

    /// Returns the encoded commands without the header, for appending to a batch.
    pub(crate) fn commands(&self) -> &[u8] {
        // Requests with a longer header are never batched.
        &self.body[1..]
    }
}

impl From<Request> for EncodedRequest {
    fn from(request: Request) -> EncodedRequest {
        EncodedRequest::of(request.protocol, request.waits_ms, request.commands.iter())
    }
}

fn writes(command: Option<KeyspaceCommand>, args: &[Bytes]) -> bool {
    match command {
        Some(command) => {
            command.writes() && flags_of(command, args).is_none_or(|it| it.may_write())
        }
        None => !rkv_types::command::find(args).is_ok_and(|spec| !spec.writes),
    }
}

fn is_long_command(command: Option<KeyspaceCommand>, args: &[Bytes]) -> bool {
    matches!(command, Some(KeyspaceCommand::Script { .. })) || is_about_each_key(args)
}

/// Returns whether the command reads all keys in one step, as KEYS does.
fn is_about_each_key(args: &[Bytes]) -> bool {
    let name = args.first();
    name.is_some_and(|name| name.eq_ignore_ascii_case(b"keys"))
}

fn is_stale_command(command: Option<KeyspaceCommand>) -> bool {
    match command {
        Some(KeyspaceCommand::Machine(op)) => op.is_stale(),
        Some(KeyspaceCommand::Snapshot(op)) => op.is_for_holder(),
        command => command == Some(KeyspaceCommand::Stale),
    }
}

/// The reply to each command, encoded in the request's protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replies(pub Vec<Bytes>);

/// A message from PUBLISH or SPUBLISH. It is delivered once the commands have taken effect: by
/// the leader if they may write, and otherwise by the client's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The index of the command in the request; `None` if a script published it.
    pub command: Option<usize>,
    /// Whether it was SPUBLISH.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub text: Bytes,
}

#[inline]
fn put_length(out: &mut Vec<u8>, length: usize) {
    let length = u32::try_from(length).expect("arguments and replies are bounded");
    out.extend_from_slice(&length.to_be_bytes());
}

/// Appends length-prefixed bytes.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn take_length(bytes: &mut Bytes) -> Option<usize> {
    (bytes.len() >= 4).then(|| bytes.get_u32() as usize)
}

/// Splits off the front what [`put`] wrote; `None` if it is truncated.
pub(crate) fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = take_length(bytes)?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

impl Request {
    /// Returns the request for one command that does not block.
    pub(crate) fn single(args: Vec<Bytes>) -> Request {
        Request {
            protocol: Protocol::Resp2,
            commands: vec![args],
            waits_ms: None,
        }
    }

    /// Returns whether no command can write.
    pub fn only_reads(&self) -> bool {
        let mut commands = self.commands.iter();
        !commands.any(|args| writes(KeyspaceCommand::find(args), args))
    }

    /// See [`RequestTraits`].
    pub(crate) fn traits(&self) -> RequestTraits {
        let mut traits = RequestTraits::default();
        // Pipelines often repeat a command, and its name and arity determine its properties.
        let is_like = |one: &Vec<Bytes>, other: &Vec<Bytes>| {
            (one.len(), one.first()) == (other.len(), other.first())
        };
        for alike in self.commands.chunk_by(is_like) {
            // Those of a script also depend on its flags.
            if let Some(KeyspaceCommand::Script { .. }) = traits.add(&alike[0]) {
                for args in &alike[1..] {
                    traits.add(args);
                }
            }
        }
        traits
    }

    /// Takes the commands. A blocking request keeps a copy, since it may be evaluated again.
    pub(crate) fn for_a_job(&mut self) -> Request {
        let commands = match self.waits_ms {
            Some(_) => self.commands.clone(),
            None => std::mem::take(&mut self.commands),
        };
        Request { commands, ..*self }
    }

    /// Returns the sources of its scripts.
    pub(crate) fn scripts(&self) -> impl Iterator<Item = &Bytes> {
        let is_script = |args: &&Vec<Bytes>| {
            matches!(
                KeyspaceCommand::find(args),
                Some(KeyspaceCommand::Script { .. })
            )
        };
        let scripts = self.commands.iter().filter(is_script);
        scripts.filter_map(|args| args.get(1))
    }

    /// Returns the keys of its WATCH commands.
    pub(crate) fn keys_to_watch(&self) -> impl Iterator<Item = &Bytes> {
        let commands = self.commands.iter();
        let watches =
            commands.filter(|it| KeyspaceCommand::find(it) == Some(KeyspaceCommand::Watch));
        watches.flat_map(|args| &args[1..])
    }

    /// Returns whether it consists of a single script.
    pub(crate) fn is_one_script(&self) -> bool {
        self.commands.len() == 1 && self.scripts().next().is_some()
    }

    /// Returns whether an encoded request is marked by [`EncodedRequest::into_batch`].
    pub(crate) fn is_batch(encoded: &[u8]) -> bool {
        encoded.first().is_some_and(|flags| flags & BATCH != 0)
    }

    /// Returns an encoded batch without its mark, so that it gets the limits of a single request.
    pub(crate) fn without_batch_limits(encoded: &[u8]) -> Bytes {
        let mut bytes = BytesMut::from(encoded);
        bytes[0] &= !BATCH;
        bytes.freeze()
    }

    /// Returns whether an encoded request is marked by [`EncodedRequest::without_touching`].
    pub(crate) fn is_no_touch(encoded: &[u8]) -> bool {
        encoded.first().is_some_and(|flags| flags & NO_TOUCH != 0)
    }

    /// Returns whether a command, other than one in a script, may add data.
    pub(crate) fn adds_data(&self) -> bool {
        let adds_data = |args: &Vec<Bytes>| {
            rkv_types::command::find(args).is_ok_and(|spec| spec.adds_data(args))
        };
        self.commands.iter().any(adds_data)
    }

    /// Returns the origin of an encoded request; see [`EncodedRequest::with_origin`].
    pub(crate) fn origin(encoded: &[u8]) -> Option<u64> {
        let flags = encoded.first().filter(|flags| *flags & ORIGIN != 0)?;
        encoded.get(origin_offset(*flags)..)?.try_get_u64().ok()
    }

    /// Returns whether the coordinator of an encoded blocking request answers wake-ups.
    pub(crate) fn supports_claims(encoded: &[u8]) -> bool {
        encoded.first().is_some_and(|flags| flags & CLAIMS != 0)
    }

    /// See [`RequestTraits::needs_worker`].
    pub(crate) fn needs_worker(encoded: &[u8]) -> bool {
        encoded
            .first()
            .is_some_and(|flags| flags & NEEDS_WORKER != 0)
    }

    /// Returns whether an encoded blocking request has no time left.
    pub(crate) fn has_timed_out(encoded: &[u8]) -> bool {
        encoded.first().is_some_and(|flags| flags & WAITS != 0) && encoded[1..].starts_with(&[0; 8])
    }

    /// Returns a request that reads a value from any replica's applied state.
    pub fn of_stale_get(key: Bytes) -> Request {
        Request::single(vec![
            Bytes::from_static(KeyspaceCommand::STALE.as_bytes()),
            key,
        ])
    }

    /// Returns the plain GET for a stale read.
    pub(crate) fn stale_get(&self) -> Option<Request> {
        let [args] = &self.commands[..] else {
            return None;
        };
        let key = args.get(1)?.clone();
        Some(Request {
            commands: vec![vec![Bytes::from_static(b"get"), key]],
            ..self.clone()
        })
    }

    /// Returns the keys and the timeout of a blocking request.
    pub(crate) fn waits_for(&self) -> Option<(Vec<Bytes>, u64)> {
        let args = self.commands.first()?;
        let spec = rkv_types::command::find(args).ok()?;
        let keys = spec.awaited_keys(args).into_iter().cloned();
        Some((keys.collect(), self.waits_ms?))
    }

    /// Returns whether the command is XREADGROUP.
    pub(crate) fn is_of_stream_group(&self) -> bool {
        let name = self.commands.first().and_then(|args| args.first());
        name.is_some_and(|name| name.eq_ignore_ascii_case(b"xreadgroup"))
    }

    /// Returns the commands of a transaction that takes effect only if no watched key has changed.
    /// Each element of `watched` is the token from a WATCH, with its keys. If a key has changed,
    /// all replies are nil, including the one for each WATCH condition.
    pub fn unless_changed(
        watched: &[(Bytes, Vec<Bytes>)],
        commands: Vec<Vec<Bytes>>,
    ) -> Vec<Vec<Bytes>> {
        let all = watched.len() + commands.len();
        let conditions = watched.iter().enumerate().map(|(at, (token, keys))| {
            let behind = Bytes::from((all - at - 1).to_string());
            let args = [KeyspaceCommand::WATCHED.into(), behind, token.clone()];
            args.into_iter().chain(keys.iter().cloned()).collect()
        });
        conditions.chain(commands).collect()
    }

    /// Resolves the WATCH conditions just before evaluation, by calling `have_changed` with each
    /// token and its keys.
    pub(crate) fn resolve_watches(&mut self, have_changed: impl Fn(&[u8], &[Bytes]) -> bool) {
        let conditions = self.commands.iter_mut();
        for args in conditions.filter(|args| {
            args.first()
                .is_some_and(|it| it == KeyspaceCommand::WATCHED)
        }) {
            if let [_, _, token, keys @ ..] = &args[..] {
                if !have_changed(token, keys) {
                    args[1] = Bytes::from_static(KeyspaceCommand::HELD);
                }
                args.truncate(2);
            }
        }
    }

    /// Encodes the request for the network.
    pub fn encode(&self) -> Bytes {
        EncodedRequest::of(self.protocol, self.waits_ms, self.commands.iter()).body
    }

    /// Returns an encoded blocking request as its coordinator sends it: with the remaining timeout,
    /// and marked for [`Request::supports_claims`].
    pub(crate) fn still_waits(encoded: &Bytes, waits_ms: u64) -> Bytes {
        let mut bytes = BytesMut::from(&encoded[..]);
        if let Some(ms) = bytes.get_mut(1..9) {
            ms.copy_from_slice(&waits_ms.to_be_bytes());
            bytes[0] |= CLAIMS;
        }
        bytes.freeze()
    }

    /// Decodes the output of [`Request::encode`]. The arguments are slices of `bytes`.
    pub fn decode(mut bytes: Bytes) -> Option<Request> {
        let flags = bytes.try_get_u8().ok()?;
        let protocol = protocol_of(flags);
        let waits_ms = match flags & WAITS {
            0 => None,
            _ => Some(bytes.try_get_u64().ok()?),
        };
        if flags & ORIGIN != 0 {
            bytes.try_get_u64().ok()?;
        }
        // Estimate the capacity, assuming short commands.
        let mut commands = Vec::with_capacity((bytes.len() / 32).clamp(1, 256));
        while !bytes.is_empty() {
            let count = take_length(&mut bytes)?;
            let mut args = Vec::with_capacity(count.min(bytes.len() / 4));
            for _ in 0..count {
                args.push(take(&mut bytes)?);
            }
            commands.push(args);
        }
        Some(Request {
            protocol,
            commands,
            waits_ms,
        })
    }
}

/// Returns whether a Raft keyspace executes this command; `false` if it concerns the connection
/// or the node. Within MULTI, the keyspace also executes some commands that nodes otherwise serve
/// locally. An error is the command's reply.
pub fn serves(args: &[Bytes], is_in_multi: bool) -> Result<bool, CommandError> {
    match KeyspaceCommand::find(args) {
        // Internal commands, which only nodes send.
        Some(
            KeyspaceCommand::Watched
            | KeyspaceCommand::Stale
            | KeyspaceCommand::MemoryStatus
            | KeyspaceCommand::ImportStep
            | KeyspaceCommand::ImportPosition
            | KeyspaceCommand::Changes
            | KeyspaceCommand::Endpoint(_)
            | KeyspaceCommand::Trace
            | KeyspaceCommand::Machine(_)
            | KeyspaceCommand::Service(_)
            | KeyspaceCommand::Snapshot(_)
            | KeyspaceCommand::Script {
                is_limited: true, ..
            }
            | KeyspaceCommand::Script {
                is_function: true,
                is_digest: false,
                ..
            },
        ) => return Ok(false),
        Some(command) if command.is_anywhere() && !is_in_multi => return Ok(false),
        Some(command) => return command.check(args).map(|()| true),
        None => {}
    }
    match rkv_types::command::find(args) {
        // Not for Redis clients.
        Ok(spec) if spec.name.starts_with("rkv.") => Ok(false),
        // Its other subcommands concern the node.
        Ok(spec) if spec.name == "memory" && !args[1].eq_ignore_ascii_case(b"usage") => Ok(false),
        Ok(_) => Ok(true),
        Err(CommandError::UnknownCommand { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// A buffer of replies in the encoding of [`Replies`].
#[derive(Debug, Default)]
pub(crate) struct ReplyBuffer(BytesMut);

impl ReplyBuffer {
    /// Returns an empty buffer with capacity for this many short replies.
    pub(crate) fn with_room_for(replies: usize) -> ReplyBuffer {
        ReplyBuffer(BytesMut::with_capacity(replies * SHORT_REPLY_BYTES))
    }

    /// Returns the encoded size so far.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Appends a reply.
    pub(crate) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        let begin = self.0.len();
        self.0.put_u32(0);
        reply.write(protocol, &mut self.0);
        let length = self.0.len() - begin - 4;
        let length = u32::try_from(length).expect("replies are bounded");
        self.0[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// Appends the published messages after the last reply.
    pub(crate) fn push_published(&mut self, all: Vec<Published>) {
        for published in all {
            let command = published.command.and_then(|at| u32::try_from(at).ok());
            self.0.put_u32(5);
            self.0.put_u8(u8::from(published.is_sharded));
            self.0.put_u32(command.unwrap_or(u32::MAX));
            let texts = Replies(vec![published.channel, published.text]);
            self.0.put_slice(&texts.encode());
        }
    }

    pub(crate) fn encode(self) -> Bytes {
        self.0.freeze()
    }
}

impl Replies {
    /// Removes and returns the published messages that follow the first `commands` replies.
    pub fn take_published(&mut self, commands: usize) -> Vec<Published> {
        let behind = self.0.split_off(commands.min(self.0.len()));
        let (all, _) = behind.as_chunks::<3>();
        let published = |[mark, channel, text]: &[Bytes; 3]| {
            let mut mark = mark.clone();
            let is_sharded = mark.try_get_u8().ok()? != 0;
            let command = mark.try_get_u32().ok()?;
            Some(Published {
                command: (command != u32::MAX).then_some(command as usize),
                is_sharded,
                channel: channel.clone(),
                text: text.clone(),
            })
        };
        all.iter().filter_map(published).collect()
    }

    /// Like [`Replies::take_published`], but reads encoded replies without changing them.
    pub fn published(encoded: &Bytes, commands: usize) -> Vec<Published> {
        if Replies::each(encoded).nth(commands).is_none() {
            return Vec::new();
        }
        let mut all = Replies::decode(encoded.clone()).unwrap_or_default();
        all.take_published(commands)
    }

    /// Encodes the replies for the network and the log.
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.0.iter().map(|reply| reply.len() + 4).sum();
        let mut out = Vec::with_capacity(bytes);
        self.0.iter().for_each(|reply| put(&mut out, reply));
        out.into()
    }

    /// Iterates over encoded replies, yielding each in RESP. Stops at a corrupt one.
    pub fn each(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let (length, behind) = encoded.split_first_chunk()?;
            let length = u32::from_be_bytes(*length) as usize;
            let reply;
            (reply, encoded) = behind.split_at_checked(length)?;
            Some(reply)
        })
    }

    /// Splits the first reply off encoded replies; `None` if there is none or it is corrupt.
    pub fn take_first(encoded: &mut Bytes) -> Option<Bytes> {
        take(encoded)
    }

    /// Decodes the output of [`Replies::encode`].
    pub fn decode(mut bytes: Bytes) -> Option<Replies> {
        let mut replies = Vec::new();
        while !bytes.is_empty() {
            replies.push(Replies::take_first(&mut bytes)?);
        }
        Some(Replies(replies))
    }
}

/// The replica that has a [snapshot](crate::export::frozen).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Its group.
    pub group: GroupId,
    /// Its node.
    pub node: NodeName,
}

/// Identifies a client while its tracking is enabled. It must not be 0, and must differ from the
/// IDs on other nodes, because it is also the origin of the client's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    fn request(lines: &[&str]) -> Request {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        Request {
            protocol: Protocol::Resp3,
            commands: lines.iter().map(args).collect(),
            waits_ms: None,
        }
    }

    #[test]
    fn requests_and_replies_round_trip() {
        let sent = request(&["set a 1", "get a", "dbsize"]);
        let bytes = sent.encode();
        assert_eq!(Request::decode(bytes.clone()), Some(sent));
        assert_eq!(Request::decode(bytes.slice(..bytes.len() - 1)), None);
        let waits = Request {
            waits_ms: Some(7),
            ..request(&["blpop a 0.007"])
        };
        assert_eq!(Request::decode(waits.encode()), Some(waits));
        assert_eq!(Request::decode(Bytes::new()), None);
        let replies = Replies(vec![Bytes::from_static(b"+OK\r\n"), Bytes::new()]);
        assert!(Replies::each(&replies.encode()).eq(replies.0.iter().map(|it| &it[..])));
        assert_eq!(Replies::decode(replies.encode()), Some(replies));
    }

    #[test]
    fn published_messages_follow_the_replies() {
        let published = |command, is_sharded| Published {
            command,
            is_sharded,
            channel: "news".into(),
            text: "x".into(),
        };
        let all = vec![published(Some(1), false), published(None, true)];
        let only_replies = Replies(vec!["+OK\r\n".into(), ":0\r\n".into()]);
        let mut answers = ReplyBuffer::default();
        answers.push(&Reply::OK, Protocol::Resp2);
        answers.push(&Reply::Integer(0), Protocol::Resp2);
        answers.push_published(all.clone());
        let mut replies = Replies::decode(answers.encode()).unwrap();
        assert_eq!(replies.take_published(2), all);
        assert_eq!(replies, only_replies);
        assert_eq!(replies.take_published(2), []);
    }

    #[test]
    fn read_only_requests_are_recognized() {
        assert!(request(&["get a", "DBSIZE", "exists a b"]).only_reads());
        for line in ["set a 1", "incr a", "flushdb", "FLUSHALL async", "del a"] {
            assert!(!request(&["get a", line]).only_reads(), "{line}");
        }
    }
}
