//! The dispatcher. Every request takes the same steps, whichever keyspace is selected:
//!
//! ```text
//! look up -> authorise -> check limits -> count -> queue for MULTI -+-> Raft executor
//!                                                                   +-> quorum executor or node
//! ```
//!
//! The command table (`resp/src/table/rows.rs`) supplies the metadata and the handlers.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use rkv_kv::{KvError, Located};
use rkv_resp::frame::MAX_PEEKED_ARGS;
use rkv_resp::{Arguments, CommandError, Name, Reply, Request, Spec, integer, table};

use super::Connection;
use super::feeds::may_name_feed;
use super::transactions::is_queued;
use crate::acl::isolation;
use crate::commands::{self, Handler, SessionHandler, Work};
use crate::quorum::hot_keys;
use crate::quorum::prefetch::ParsedRequest;
use crate::raft::batch::{Batchable, Kind, slices};
use crate::raft::request::{RequestKind, StrongRequest};
use crate::replies::queue::ReplyOptions;

const FLUSHALL: Name = Name::of("flushall");
const WAITAOF: Name = Name::of("waitaof");

impl Connection {
    /// Starts a request, queues it in the open transaction, or replies with an error.
    pub(super) fn dispatch(&mut self, parsed: ParsedRequest) {
        let ParsedRequest { request, located } = parsed;
        self.pipeline.counted.commands += 1;
        let reply_options = self.session.next_reply_options();
        if self.session.is_subscriber_mode()
            && let Some(reply) = subscriber_mode_reply(&request)
        {
            return self.pipeline.answered(reply_options, reply);
        }
        let command = match table::command_of(&request.args) {
            Ok(command) => command,
            Err(error) => return self.dispatch_custom(reply_options, request, error),
        };
        let spec = match command.resolve(&request.args) {
            Ok(spec) => spec,
            Err(error) => return self.reject(reply_options, None, self.invalid(command, error)),
        };
        self.command = spec.text;
        let raft_keyspace = self.raft_keyspace().cloned();
        let feed_read = match self.admit(spec, &request.args, raft_keyspace.is_some()) {
            Ok(feed_read) => feed_read,
            Err(reply) => return self.reject(reply_options, Some(spec.name), reply),
        };
        if self.is_observed()
            && let Err(reply) = self.observe(spec, &request.args, raft_keyspace.is_some())
        {
            return self.reject(reply_options, Some(spec.name), reply);
        }
        if self.transaction.is_some() && is_queued(spec.name) {
            return match self.queue(spec, &request) {
                Ok(reply) => self.confirm_queued(reply_options, spec, reply),
                Err(reply) => self.reject(reply_options, Some(spec.name), reply),
            };
        }
        match (raft_keyspace, feed_read) {
            (Some(keyspace), None) => self.execute_on_raft(reply_options, &keyspace, spec, request),
            (raft_keyspace, Some(kind)) => {
                let selected = || self.session.scope().keyspace.name.as_str().into();
                let keyspace = raft_keyspace.clone().unwrap_or_else(selected);
                self.pipeline.record_command(spec.name, &request.args);
                let commands = [(spec.name, request.args.into_vec())];
                self.submit_to_raft(reply_options, &keyspace, commands, kind);
                if raft_keyspace.is_none() {
                    // Later commands would bypass the queue, and run while this one blocks.
                    self.pipeline.await_strong();
                }
            }
            (None, None) => {
                hot_keys::record(self.session.scope(), &request.args);
                self.execute(reply_options, spec.name, request, located);
            }
        }
    }

    /// Fast path: batches the next request for a Raft keyspace directly from the input buffer, if
    /// no step of [`Connection::dispatch`] could reject or queue it. Returns `false` if it did
    /// nothing.
    #[inline]
    pub(super) fn batch_from_input(&mut self) -> bool {
        let session = &self.session;
        let Some(keyspace) = &session.scope().strong else {
            return false;
        };
        let is_unrestricted = session.is_authenticated()
            && session.rules().is_none()
            && !session.is_subscriber_mode();
        if !is_unrestricted || self.transaction.is_some() || !self.ahead.is_empty() {
            return false;
        }
        if self.admitted.server.running_scripts.busy_error().is_some() {
            return false;
        }
        let mut args = [&[][..]; MAX_PEEKED_ARGS];
        let Some((count, bytes)) = self.parser.peek(&self.input, &mut args) else {
            return false;
        };
        let args = &args[..count];
        let Some(spec) = args.first().and_then(|name| table::command(name)) else {
            return false;
        };
        let is_valid = spec.takes(count) && bytes <= self.max_value_bytes();
        let submit = |command| {
            self.pipeline
                .submit_batched(session.reply_options(), keyspace, command, args)
        };
        if !is_valid || may_name_feed(args) || !Batchable::of(spec.name).is_some_and(submit) {
            return false;
        }
        self.command = spec.text;
        self.session.next_reply_options();
        self.pipeline.counted.commands += 1;
        self.input.advance(bytes);
        true
    }

    /// Returns the Raft keyspace that the next request is for, or `None` for a quorum keyspace.
    pub(super) fn raft_keyspace(&self) -> Option<&Arc<str>> {
        match &self.transaction {
            Some(transaction) => transaction.raft_keyspace(),
            None => self.session.scope().strong.as_ref(),
        }
    }

    /// Checks the arity, the client's permissions and the size limit. Fails with the error reply.
    /// Returns the kind of the request if it reads a change feed.
    #[inline]
    fn admit(
        &mut self,
        spec: &'static Spec,
        args: &[Bytes],
        is_raft: bool,
    ) -> Result<Option<RequestKind>, Reply> {
        if let Err(error) = spec.check_arity(args) {
            if error == CommandError::ExecArity {
                self.forget_transaction();
            }
            return Err(self.invalid(spec, error));
        }
        if !self.session.is_authenticated() && !spec.is_free_of_auth() {
            return Err(CommandError::NoAuth.into());
        }
        if let Some(login) = self.login {
            login.check(spec)?;
        }
        let feed_read = match may_name_feed(args) {
            true => self.admit_feed(spec, args)?,
            false => self.check_acl(spec, args).map(|()| None)?,
        };
        // A login or a Rust client can select a keyspace without SELECT or RKV.USE.
        let scope = self.session.scope();
        if scope.is_internal && commands::uses_keyspace(spec) {
            isolation::check_not_internal(&scope.keyspace.name)?;
        }
        if self.transaction.is_some() && spec.has_flag("no_multi") {
            return Err(Reply::error("ERR Command not allowed inside a transaction"));
        }
        spec.check_served(is_raft || feed_read.is_some())
            .map_err(|rejection| unserved(spec, args, rejection))?;
        if self.admitted.server.config.is_standalone && spec.group == "cluster" {
            return Err(CommandError::ClusterDisabled.into());
        }
        // The rest of a pipeline waits for its script instead, as in Redis.
        if let Some(busy) = self.admitted.server.running_scripts.busy_error()
            && !spec.has_flag("allow_busy")
            && !self.pipeline.has_strong_requests()
        {
            return Err(busy);
        }
        // A quorum keyspace checks each key and value in the store, so that they fail separately.
        if is_raft && self.session.is_authenticated() {
            let length = args.iter().map(Bytes::len).max().unwrap_or(0);
            if length > self.max_value_bytes() {
                return Err(self.value_too_large(length));
            }
        }
        Ok(feed_read)
    }

    /// Returns the reply to a request with invalid arguments. If the keyspace rejects the command
    /// anyway, the reply says so instead, but only to an authenticated client.
    #[cold]
    fn invalid(&self, spec: &Spec, error: CommandError) -> Reply {
        let is_authenticated = self.session.is_authenticated();
        match spec.check_served(is_authenticated && self.raft_keyspace().is_some()) {
            Ok(()) => error.into(),
            Err(rejection) if is_authenticated => rejection.into(),
            Err(_) => CommandError::NoAuth.into(),
        }
    }

    fn max_value_bytes(&self) -> usize {
        self.admitted.server.node_core.bounds().value_bytes
    }

    pub(super) fn value_too_large(&self, length: usize) -> Reply {
        let most = self.max_value_bytes();
        Reply::error(KvError::Value { length, most }.redis_text())
    }

    /// Replies to a request that is neither executed nor queued, and fails any open transaction.
    #[cold]
    pub(super) fn reject(&mut self, reply_options: ReplyOptions, name: Option<Name>, reply: Reply) {
        if let Some(name) = name {
            self.pipeline.counted.called.rejected(name);
        }
        let reply = self.fail_transaction(name, reply);
        self.pipeline.answered(reply_options, reply);
    }

    /// Returns whether the node executes a command itself although a Raft keyspace is selected.
    pub(super) fn is_for_node(&self, spec: &Spec) -> bool {
        match commands::handler(spec.name) {
            Some(Handler::Session(_) | Handler::Transaction(_)) => true,
            // PUBLISH follows the writes in flight, so that subscribers can read them.
            Some(Handler::Node(_)) => !(spec.is_on_raft && self.pipeline.has_strong_requests()),
            Some(Handler::Quorum(_)) | None => {
                matches!(spec.name, Name::WAIT | WAITAOF) || self.flushes_all_databases(spec.name)
            }
        }
    }

    /// Returns whether the command is the FLUSHALL of standalone mode.
    pub(super) fn flushes_all_databases(&self, name: Name) -> bool {
        name == FLUSHALL && self.session.scope().is_standalone_database()
    }

    /// Executes a command while a Raft keyspace is selected.
    fn execute_on_raft(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        spec: &Spec,
        request: Request,
    ) {
        if self.is_for_node(spec) {
            return self.execute(reply_options, spec.name, request, None);
        }
        if !spec.is_on_raft {
            let name = spec.text.to_ascii_uppercase();
            let reply = Reply::error(format!("ERR {name} is not supported on a Raft keyspace"));
            return self.reject(reply_options, Some(spec.name), reply);
        }
        // A script must carry the user's rules, which a batch cannot do.
        let may_batch =
            |it: &Batchable| matches!(it.kind, Kind::Plain(_)) || self.session.rules().is_none();
        if let Some(command) = Batchable::of(spec.name).filter(may_batch)
            && !self.needs_own_request(spec)
            && self.pipeline.submit_batched(
                reply_options,
                keyspace,
                command,
                &slices(&request.args),
            )
        {
            return;
        }
        self.pipeline.record_command(spec.name, &request.args);
        let commands = [(spec.name, request.args.into_vec())];
        self.submit_to_raft(reply_options, keyspace, commands, RequestKind::Command);
    }

    /// Sends commands to a Raft keyspace as one request.
    pub(super) fn submit_to_raft(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        commands: impl IntoIterator<Item = (Name, Vec<Bytes>)>,
        kind: RequestKind,
    ) {
        let commands = Vec::from_iter(commands.into_iter().map(|(name, args)| {
            self.pipeline.record_raft_command(name);
            args
        }));
        let is_about_all = matches!(&commands[..], [only] if rkv_groups::is_about_all(only));
        let request = StrongRequest {
            spans_shards: is_about_all && self.admitted.server.cluster.has_shards(keyspace),
            observers: self.observers(),
            is_no_touch: reply_options.is_no_touch,
            must_not_write: self.pause.has_passed,
            keyspace: keyspace.clone(),
            protocol: reply_options.protocol,
            rules: self.session.rules().cloned(),
            commands,
            kind,
        };
        self.pipeline.submit_strong(reply_options, request);
    }

    /// Executes a command on a quorum keyspace, or one about the connection or the node. Inlined,
    /// because moving a request costs as much as looking up its command.
    #[inline(always)]
    pub(super) fn execute(
        &mut self,
        reply_options: ReplyOptions,
        name: Name,
        request: Request,
        located: Option<Located>,
    ) {
        if self.pipeline.scope().node_core.role_gate().is_standby()
            && let Err(error) = self.check_mirrored(name)
        {
            return self
                .pipeline
                .answered(reply_options, Reply::error(error.redis_text()));
        }
        let args = &request.args;
        let output = &mut self.output;
        let pipeline = &mut self.pipeline;
        if pipeline.try_inline(reply_options, name, args, located, output) {
            return;
        }
        self.pipeline.record_command(name, args);
        if let Err(reply) = self.call_handler(reply_options, Arguments::new(name, request)) {
            self.pipeline.answered(reply_options, reply);
        }
    }

    /// Fails if the command reads a quorum keyspace of a standby.
    #[cold]
    fn check_mirrored(&self, name: Name) -> Result<(), KvError> {
        let scope = self.pipeline.scope();
        let is_read = |spec: &Spec| !spec.has_flag("write") && spec.is_about_keys();
        match commands::handler(name) {
            Some(Handler::Quorum(_)) if is_read(name.spec()) => scope
                .node_core
                .check_mirrored(scope.keyspace.id, &scope.keyspace.name),
            _ => Ok(()),
        }
    }

    /// Calls the command's handler and submits its work. Fails with the error reply.
    fn call_handler(
        &mut self,
        reply_options: ReplyOptions,
        mut args: Arguments,
    ) -> Result<(), Reply> {
        let work = match commands::handler(args.name()).ok_or_else(|| args.wrong_number())? {
            Handler::Quorum(plan) | Handler::Node(plan) => plan(self.pipeline.scope(), &mut args)?,
            Handler::Session(handler) => {
                self.call_session_handler(reply_options, handler, args);
                return Ok(());
            }
            Handler::Transaction(step) => return self.transact(reply_options, step, &args),
        };
        match work {
            Work::Key(key, op) => self.pipeline.submit(reply_options, key, op),
            Work::KeyIn(scope, key, op) => self.pipeline.submit_in(scope, reply_options, key, op),
            Work::Each(each, args) => self.pipeline.submit_multi_key(reply_options, each, args),
            Work::Exclusive(op) => self.pipeline.submit_exclusive(reply_options, op),
            Work::AfterWrites(op) => self.pipeline.submit_after_writes(reply_options, op),
            Work::Wait(wait) => self.submit_wait(reply_options, wait),
            Work::CountCopies => self.pipeline.submit_count_of_copies(reply_options),
            Work::Reply(reply) => self.pipeline.answered(reply_options, reply),
        }
        Ok(())
    }

    fn call_session_handler(
        &mut self,
        mut reply_options: ReplyOptions,
        handler: SessionHandler,
        mut args: Arguments,
    ) {
        if matches!(args.name(), Name::RESET | Name::QUIT) {
            self.forget_transaction();
        }
        let was_authenticated = self.session.is_authenticated();
        let reply = handler(&mut self.session, &mut args).unwrap_or_else(Reply::from);
        self.follow_user();
        self.follow_session();
        if self.session.is_over() {
            self.close();
        }
        reply_options.protocol = self.session.protocol();
        if let Some(is_silent) = self.session.take_own_silence() {
            reply_options.is_silent = is_silent;
        }
        self.submit_session_reply(reply_options, reply);
        if self.session.is_authenticated() != was_authenticated {
            self.parser.set_limits(self.session.limits());
        }
    }

    /// Queues the reply of a session handler, or the operation that replaces it.
    pub(super) fn submit_session_reply(&mut self, mut reply_options: ReplyOptions, reply: Reply) {
        if let Some(continuation) = self.session.take_continuation() {
            self.continuation = Some((reply_options, continuation));
            reply_options.is_silent = true;
        }
        match self.session.take_deferred() {
            Some(op) => self.pipeline.submit_exclusive(reply_options, op),
            None => self.pipeline.answered(reply_options, reply),
        }
    }
}

/// Returns the error for a command that is not served. No keyspace serves MOVE and SWAPDB, so there
/// is no remedy to name, and an invalid database gets Redis's error.
#[cold]
fn unserved(spec: &Spec, args: &[Bytes], rejection: CommandError) -> Reply {
    let is_invalid = |at: usize| integer::parse(&args[at]).is_none();
    match spec.text {
        "move" if is_invalid(2) => CommandError::NotInteger.into(),
        "swapdb" if is_invalid(1) => Reply::error("ERR invalid first DB index"),
        "swapdb" if is_invalid(2) => Reply::error("ERR invalid second DB index"),
        _ => rejection.into(),
    }
}

/// Returns the reply for a RESP2 client in subscriber mode. `None` if the command runs normally.
fn subscriber_mode_reply(request: &Request) -> Option<Reply> {
    let name = request.args.first()?.to_ascii_lowercase();
    match name.as_slice() {
        b"subscribe" | b"unsubscribe" | b"psubscribe" | b"punsubscribe" | b"ssubscribe"
        | b"sunsubscribe" | b"quit" | b"reset" => None,
        b"ping" if request.args.len() <= 2 => {
            let text = request.args.get(1).cloned().unwrap_or_default();
            Some(Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(text)]))
        }
        _ => {
            let name = String::from_utf8_lossy(&name);
            Some(Reply::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )))
        }
    }
}
