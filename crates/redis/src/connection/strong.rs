//! Dispatches the requests of a client that has selected a strong keyspace.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use rkv_groups::serves;
use rkv_kv::KvError;
use rkv_resp::command::find;
use rkv_resp::frame::{MAX_PEEKED_ARGS, detach};
use rkv_resp::{Args, CommandError, Label, Name, Reply, Request};
use smallvec::SmallVec;

use super::super::bundle::{Batchable, Kind, slices};
use super::super::commands::{self, Function};
use super::super::reply_queue::ReplyOptions;
use super::super::strong::{RequestKind, StrongRequest, Watches};
use super::super::transaction::MAX_BYTES;
use super::Connection;

/// The commands queued between MULTI and EXEC.
#[derive(Debug, Default)]
pub(super) struct Queued {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
    /// A command was rejected, so EXEC will abort.
    has_failed: bool,
}

impl Connection {
    /// Fast path: batches the next request directly from the input buffer, if it is short and
    /// batchable and the session needs no further checks. Returns `false` if it did nothing.
    #[inline]
    pub(super) fn bundle_from_input(&mut self) -> bool {
        let session = &self.session;
        let Some(keyspace) = &session.scope().strong else {
            return false;
        };
        let is_free = session.is_authenticated()
            && session.rules().is_none()
            && !session.is_subscriber_mode();
        if !is_free || self.queued.is_some() || !self.ahead.is_empty() {
            return false;
        }
        let mut args = [&[][..]; MAX_PEEKED_ARGS];
        let Some((count, bytes)) = self.parser.peek(&self.input, &mut args) else {
            return false;
        };
        let args = &args[..count];
        let fits = bytes <= self.admitted.server.engine.bounds().value_bytes;
        let bundles = |row| {
            fits && self
                .pipeline
                .submit_batched(session.reply_options(), keyspace, row, args)
        };
        if !Batchable::of(args).is_some_and(bundles) {
            return false;
        }
        self.session.next_reply_options();
        self.pipeline.counted.commands += 1;
        self.input.advance(bytes);
        true
    }

    /// Batches a parsed request that has passed the ACL check. Returns `false` if it cannot.
    fn bundle(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        request: &Request,
    ) -> bool {
        let args = slices(&request.args);
        // A script must carry the user's rules, which a batch cannot do.
        let is_free =
            |row: &Batchable| matches!(row.kind, Kind::Plain(_)) || self.session.rules().is_none();
        let row = Batchable::of(&args).filter(is_free);
        row.is_some_and(|row| {
            self.pipeline
                .submit_batched(reply_options, keyspace, row, &args)
        })
    }

    /// Executes a request on the keyspace. Returns `false` for a command about the connection or
    /// the node, which the caller must execute.
    pub(super) fn on_strong(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        request: &mut Request,
    ) -> bool {
        let too_large = self.too_large(request);
        if self.queued.is_none()
            && too_large.is_none()
            && self.bundle(reply_options, keyspace, request)
        {
            return true;
        }
        let name = request.args.first().into_iter().flatten();
        let name: SmallVec<[u8; 16]> = name.map(u8::to_ascii_lowercase).collect();
        let reply = match &name[..] {
            _ if too_large.is_some() => too_large.map(|error| self.fail_strong_transaction(error)),
            b"quit" | b"reset" => {
                self.queued = None;
                self.watches = None;
                return false;
            }
            b"exec" if request.args.len() == 1 => self.execute_on_strong(reply_options, keyspace),
            b"watch" if self.queued.is_none() && request.args.len() > 1 => {
                let form = RequestKind::Watch(self.watch_on(keyspace));
                self.submit_to_strong(reply_options, keyspace, vec![request.args.to_vec()], form);
                None
            }
            b"multi" | b"discard" | b"watch" | b"unwatch" => Some(self.step(request)),
            _ => match serves(
                &request.args,
                self.queued.is_some() || self.keeps_order(request),
            ) {
                Ok(true) if self.queued.is_some() => Some(self.queue_for_strong(request)),
                Ok(true) => {
                    let commands = vec![request.args.to_vec()];
                    self.submit_to_strong(reply_options, keyspace, commands, RequestKind::Command);
                    None
                }
                Ok(false) => match self.is_elsewhere(request) {
                    Ok(()) => return false,
                    Err(error) => Some(self.fail_strong_transaction(error)),
                },
                Err(error) => Some(self.fail_strong_transaction(error.into())),
            },
        };
        if let Some(reply) = reply {
            self.count(request, &reply);
            self.pipeline.answered(reply_options, reply);
        }
        true
    }

    /// Counts a command that is answered locally. Queued commands are counted at EXEC.
    fn count(&mut self, request: &Request, reply: &Reply) {
        let is_queued = self
            .queued
            .as_ref()
            .is_some_and(|it| !it.commands.is_empty());
        let Some(label) = Label::of(&request.args) else {
            return;
        };
        match reply {
            Reply::Error(_) => self.pipeline.counted.called.rejected(label),
            _ if is_queued => {}
            _ => self.pipeline.note_as(Some(label), Args::new(), 0),
        }
    }

    /// Returns an error reply if an argument exceeds the maximum value size.
    fn too_large(&self, request: &Request) -> Option<Reply> {
        let most = self.admitted.server.engine.bounds().value_bytes;
        let length = request.args.iter().map(Bytes::len).max()?;
        let error = || Reply::error(KvError::Value { length, most }.redis_text());
        (length > most).then(error)
    }

    /// Returns whether the request publishes while earlier requests are in flight. Subscribers must
    /// see the earlier writes when they receive the message.
    fn keeps_order(&self, request: &Request) -> bool {
        let publishes = |name: &Bytes| {
            name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish")
        };
        self.pipeline.has_strong_requests() && request.args.first().is_some_and(publishes)
    }

    fn submit_to_strong(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        commands: Vec<Vec<Bytes>>,
        form: RequestKind,
    ) {
        let is_about_all = |commands: &[Vec<Bytes>]| match commands {
            [only] => rkv_groups::is_about_all(only),
            _ => false,
        };
        let strong_request = StrongRequest {
            spans: is_about_all(&commands) && self.admitted.server.has_shards(keyspace),
            keyspace: keyspace.clone(),
            protocol: reply_options.protocol,
            rules: self.session.rules().cloned(),
            commands,
            form,
        };
        let args: Args = match &strong_request.form {
            RequestKind::Command | RequestKind::Watch(_) => {
                strong_request.commands[0].iter().cloned().collect()
            }
            RequestKind::Transaction { .. } => {
                for args in &strong_request.commands {
                    if let Some(label) = Label::of(args) {
                        self.pipeline.counted.called.called(label, 0, false);
                    }
                }
                [Bytes::from_static(b"exec")].into_iter().collect()
            }
        };
        match strong_request.waits_ms() {
            None => self.pipeline.note_strong(args),
            Some(_) => self.pipeline.note_waiting(Label::of(&args)),
        }
        self.pipeline.submit_strong(reply_options, strong_request);
    }

    /// Returns the client's watches on `keyspace`. A watch on another keyspace cannot be honoured
    /// and aborts the next transaction.
    fn watch_on(&mut self, keyspace: &Arc<str>) -> Arc<Watches> {
        let watches = self.watches.take();
        if watches.as_ref().is_some_and(|it| it.keyspace != *keyspace) {
            self.has_refused_watch = true;
        }
        let here = watches.filter(|it| it.keyspace == *keyspace);
        let here = here.unwrap_or_else(|| Arc::new(Watches::new(keyspace.clone())));
        self.watches = Some(here.clone());
        here
    }

    /// Checks that the command is about the connection or the node, and is not inside MULTI.
    fn is_elsewhere(&self, request: &Request) -> Result<(), Reply> {
        let spec = find(request)?;
        if self.queued.is_some() {
            let text = format!(
                "ERR {} is not allowed inside MULTI on a strong keyspace",
                spec.text
            );
            return Err(Reply::error(text));
        }
        match commands::function(spec.name) {
            Ok(Function::Store(_)) if spec.name != Name::WAIT => Err(Reply::error(format!(
                "ERR {} is not supported on a strong keyspace",
                spec.text.to_ascii_uppercase()
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn fail_strong_transaction(&mut self, reply: Reply) -> Reply {
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
        reply
    }

    /// MULTI, DISCARD, WATCH and UNWATCH.
    fn step(&mut self, request: &Request) -> Reply {
        if let Err(error) = find(request) {
            return self.fail_strong_transaction(error.into());
        }
        let is_open = self.queued.is_some();
        let name = request.args[0].to_ascii_lowercase();
        match name.as_slice() {
            b"multi" if is_open => CommandError::NestedMulti.into(),
            b"multi" => {
                self.queued = Some(Box::default());
                Reply::OK
            }
            b"discard" if !is_open => CommandError::WithoutMulti("DISCARD").into(),
            b"discard" => {
                self.queued = None;
                self.forget_watches();
                Reply::OK
            }
            b"watch" => CommandError::WatchInMulti.into(),
            // Redis queues an UNWATCH, which then does nothing.
            b"unwatch" if is_open => self.queue_for_strong(request),
            _ => {
                self.forget_watches();
                Reply::OK
            }
        }
    }

    fn forget_watches(&mut self) {
        self.watches = None;
        self.has_refused_watch = false;
    }

    fn queue_for_strong(&mut self, request: &Request) -> Reply {
        let Some(queued) = &mut self.queued else {
            return Reply::OK;
        };
        let args: Vec<Bytes> = request.args.iter().map(detach).collect();
        queued.bytes += args.iter().map(|arg| arg.len() + 64).sum::<usize>();
        if queued.bytes > MAX_BYTES {
            queued.has_failed = true;
            return CommandError::LargeTransaction(MAX_BYTES).into();
        }
        queued.commands.push(args);
        Reply::simple("QUEUED")
    }

    fn execute_on_strong(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
    ) -> Option<Reply> {
        let Some(queued) = self.queued.take() else {
            return Some(CommandError::WithoutMulti("EXEC").into());
        };
        let watches = self.watches.take();
        let is_elsewhere = watches.as_ref().is_some_and(|it| it.keyspace != *keyspace);
        let relies_on_a_watch = std::mem::take(&mut self.has_refused_watch) || is_elsewhere;
        if queued.has_failed {
            return Some(CommandError::ExecAbort.into());
        } else if relies_on_a_watch {
            return Some(CommandError::ExecBehindWatch.into());
        } else if queued.commands.is_empty() && watches.is_none() {
            return Some(Reply::EMPTY);
        }
        let form = RequestKind::Transaction {
            watches,
            conditions: 0,
        };
        self.submit_to_strong(reply_options, keyspace, queued.commands, form);
        None
    }
}
