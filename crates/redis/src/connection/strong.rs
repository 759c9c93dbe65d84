//! Requests of a client that has chosen a strong keyspace.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use rkv_groups::serves;
use rkv_kv::KvError;
use rkv_resp::command::find;
use rkv_resp::frame::{PEEKED_ARGS, detach};
use rkv_resp::{Args, CommandError, Label, Name, Reply, Request};
use smallvec::SmallVec;

use super::super::bundle::{Kind, Row, slices};
use super::super::commands::{self, Function};
use super::super::slots::Manner;
use super::super::strong::{Asked, Form, Watches};
use super::super::transaction::MOST_BYTES;
use super::Connection;

/// What stands between MULTI and EXEC.
#[derive(Debug, Default)]
pub(super) struct Queued {
    commands: Vec<Vec<Bytes>>,
    bytes: usize,
    /// A command was refused: EXEC carries out nothing.
    has_failed: bool,
}

impl Connection {
    /// Bundles the next request straight from the input, if it is short, may be bundled, and nothing keeps this client from it. False:
    /// nothing was done.
    #[inline]
    pub(super) fn bundle_from_input(&mut self) -> bool {
        let session = &self.session;
        let Some(keyspace) = &session.scope().strong else {
            return false;
        };
        let is_free =
            session.is_authenticated() && session.rules().is_none() && !session.only_listens();
        if !is_free || self.queued.is_some() || !self.ahead.is_empty() {
            return false;
        }
        let mut args = [&[][..]; PEEKED_ARGS];
        let Some((count, bytes)) = self.parser.peek(&self.input, &mut args) else {
            return false;
        };
        let args = &args[..count];
        let fits = bytes <= self.admitted.server.engine.bounds().value_bytes;
        let bundles = |row| {
            fits && self
                .pipeline
                .ask_bundled(session.manner(), keyspace, row, args)
        };
        if !Row::of(args).is_some_and(bundles) {
            return false;
        }
        self.session.next_manner();
        self.pipeline.counted.commands += 1;
        self.input.advance(bytes);
        true
    }

    /// The same of a request that was parsed, and that its client's rules allow.
    fn bundle(&mut self, manner: Manner, keyspace: &Arc<str>, request: &Request) -> bool {
        let args = slices(&request.args);
        // A script takes the rules along.
        let is_free =
            |row: &Row| matches!(row.kind, Kind::Plain(_)) || self.session.rules().is_none();
        let row = Row::of(&args).filter(is_free);
        row.is_some_and(|row| self.pipeline.ask_bundled(manner, keyspace, row, &args))
    }

    /// Carries out a request on the keyspace; false: it is about the connection or the node.
    pub(super) fn on_strong(
        &mut self,
        manner: Manner,
        keyspace: &Arc<str>,
        request: &mut Request,
    ) -> bool {
        let too_large = self.too_large(request);
        if self.queued.is_none() && too_large.is_none() && self.bundle(manner, keyspace, request) {
            return true;
        }
        let name = request.args.first().into_iter().flatten();
        let name: SmallVec<[u8; 16]> = name.map(u8::to_ascii_lowercase).collect();
        let reply = match &name[..] {
            _ if too_large.is_some() => too_large.map(|error| self.refused_on_strong(error)),
            b"quit" | b"reset" => {
                self.queued = None;
                self.watches = None;
                return false;
            }
            b"exec" if request.args.len() == 1 => self.execute_on_strong(manner, keyspace),
            b"watch" if self.queued.is_none() && request.args.len() > 1 => {
                let form = Form::Watch(self.watch_on(keyspace));
                self.ask_strong(manner, keyspace, vec![request.args.to_vec()], form);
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
                    self.ask_strong(manner, keyspace, commands, Form::Command);
                    None
                }
                Ok(false) => match self.is_elsewhere(request) {
                    Ok(()) => return false,
                    Err(error) => Some(self.refused_on_strong(error)),
                },
                Err(error) => Some(self.refused_on_strong(error.into())),
            },
        };
        if let Some(reply) = reply {
            self.count(request, &reply);
            self.pipeline.answered(manner, reply);
        }
        true
    }

    /// Counts what is answered here. The commands of a MULTI are counted when they are carried out.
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

    /// An error for a value that is longer than values may be.
    fn too_large(&self, request: &Request) -> Option<Reply> {
        let most = self.admitted.server.engine.bounds().value_bytes;
        let length = request.args.iter().map(Bytes::len).max()?;
        let error = || Reply::error(KvError::Value { length, most }.redis_text());
        (length > most).then(error)
    }

    /// Whether it publishes, and writes before it are under way: who hears it is to find these.
    fn keeps_order(&self, request: &Request) -> bool {
        let publishes = |name: &Bytes| {
            name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish")
        };
        self.pipeline.asks_together() && request.args.first().is_some_and(publishes)
    }

    fn ask_strong(
        &mut self,
        manner: Manner,
        keyspace: &Arc<str>,
        commands: Vec<Vec<Bytes>>,
        form: Form,
    ) {
        let is_about_all = |commands: &[Vec<Bytes>]| match commands {
            [only] => rkv_groups::is_about_all(only),
            _ => false,
        };
        let asked = Asked {
            spans: is_about_all(&commands) && self.admitted.server.has_shards(keyspace),
            keyspace: keyspace.clone(),
            protocol: manner.protocol,
            rules: self.session.rules().cloned(),
            commands,
            form,
        };
        let args: Args = match &asked.form {
            Form::Command | Form::Watch(_) => asked.commands[0].iter().cloned().collect(),
            Form::Transaction { .. } => {
                for args in &asked.commands {
                    if let Some(label) = Label::of(args) {
                        self.pipeline.counted.called.called(label, 0, false);
                    }
                }
                [Bytes::from_static(b"exec")].into_iter().collect()
            }
        };
        match asked.waits_ms() {
            None => self.pipeline.note_strong(args),
            Some(_) => self.pipeline.note_waiting(Label::of(&args)),
        }
        self.pipeline.ask_together(manner, asked);
    }

    /// What the client watches there. A transaction on another keyspace cannot rely on it.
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

    /// Whether the command is about the connection or the node.
    fn is_elsewhere(&self, request: &Request) -> Result<(), Reply> {
        let spec = find(request)?;
        if self.queued.is_some() {
            let text = format!("ERR {} is not served in a MULTI here", spec.text);
            return Err(Reply::error(text));
        }
        match commands::function(spec.name) {
            Ok(Function::Store(_)) if spec.name != Name::WAIT => Err(Reply::error(format!(
                "ERR {} is not served on a strong keyspace",
                spec.text.to_ascii_uppercase()
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn refused_on_strong(&mut self, reply: Reply) -> Reply {
        if let Some(queued) = &mut self.queued {
            queued.has_failed = true;
        }
        reply
    }

    /// MULTI and its kin.
    fn step(&mut self, request: &Request) -> Reply {
        if let Err(error) = find(request) {
            return self.refused_on_strong(error.into());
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
        if queued.bytes > MOST_BYTES {
            queued.has_failed = true;
            return CommandError::LargeTransaction(MOST_BYTES).into();
        }
        queued.commands.push(args);
        Reply::simple("QUEUED")
    }

    fn execute_on_strong(&mut self, manner: Manner, keyspace: &Arc<str>) -> Option<Reply> {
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
        let form = Form::Transaction {
            watches,
            conditions: 0,
        };
        self.ask_strong(manner, keyspace, queued.commands, form);
        None
    }
}
