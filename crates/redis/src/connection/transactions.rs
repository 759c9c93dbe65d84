//! Queues requests after MULTI and executes them at EXEC.
//!
//! The reply to EXEC is an array header followed by the reply of each command. A transaction
//! therefore runs like the same commands in a pipeline, with the same limits on requests in flight
//! and on unread replies.

use std::future::poll_fn;

use rkv_resp::reply::write_length;
use rkv_resp::{Arguments, CommandError, Name, Reply, Request};

use super::super::commands::{self, Function, Step};
use super::super::output::Output;
use super::super::reply_queue::ReplyOptions;
use super::super::server::FREE_BYTES;
use super::super::transaction::{Transaction, may_select};
use super::{CLOSE_TIMEOUT, Connection, Turn};

const QUEUED: Reply = Reply::Simple(std::borrow::Cow::Borrowed("QUEUED"));

impl Connection {
    /// Starts the next command of an executing transaction, or queues the next request in an open
    /// one. Returns `false` if there is none.
    pub(super) fn advance_transaction(&mut self) -> bool {
        let next = self.transaction.as_mut().and_then(|it| it.next());
        if let Some((name, request, is_silent)) = next {
            // A queued AUTH may have changed the user or the keyspace since this command was
            // queued.
            let denied = self.check_acl(&request);
            if self.transaction.as_ref().is_some_and(|it| it.len() == 0) {
                self.transaction = None;
            }
            let reply_options = ReplyOptions {
                protocol: self.session.protocol(),
                is_silent,
                awaits_flush: false,
            };
            match denied {
                Some(reply) => self.pipeline.answered(reply_options, reply),
                None => self.dispatch_named(reply_options, name, request, None),
            }
            return true;
        }
        if self.closing.is_some() {
            return false;
        }
        match self.next_request() {
            Ok(Some(parsed)) => self.take_into_transaction(parsed.request),
            Ok(None) => return false,
            Err(error) => self.refuse_bytes(error),
        }
        true
    }

    fn take_into_transaction(&mut self, request: Request) {
        self.pipeline.counted.commands += 1;
        let reply_options = self.session.next_reply_options();
        if self.session.rules().is_some()
            && let Some(reply) = self.check_acl(&request)
        {
            return self.pipeline.answered(reply_options, reply);
        }
        let queued = match self.named(&request) {
            Ok(
                name @ (Name::MULTI
                | Name::EXEC
                | Name::DISCARD
                | Name::WATCH
                | Name::QUIT
                | Name::RESET),
            ) => return self.dispatch_named(reply_options, name, request, None),
            Ok(name) => self.queue(name, &request),
            Err(error) => Err(error.into()),
        };
        let reply = queued.err().unwrap_or(QUEUED);
        if matches!(reply, Reply::Error(_)) {
            self.fail_transaction();
        }
        self.pipeline.answered(reply_options, reply);
    }

    fn queue(&mut self, name: Name, request: &Request) -> Result<(), Reply> {
        self.refusal_of(name, request.clone())?;
        let server = &self.admitted.server;
        let user = || self.session.client.shown.lock().user.clone();
        let is_strong = |keyspace: &str| server.strong(keyspace).is_some();
        if may_select(&server.config, user, name, &request.args, is_strong) {
            return Err(Reply::error(format!(
                "ERR {} inside MULTI must not switch to a strong keyspace; send it before MULTI",
                name.spec().text.to_ascii_uppercase()
            )));
        }
        let Some(transaction) = &mut self.transaction else {
            return Ok(());
        };
        if transaction.bytes() > FREE_BYTES && self.admitted.server.is_over_buffer_budget() {
            return Err(Reply::error(
                "BUSY this node's connection buffers are full; nothing was applied",
            ));
        }
        Ok(transaction.push(name, request)?)
    }

    /// Fails if EXEC would reject the command regardless of the stored data. As in Redis, other
    /// errors are reported at EXEC.
    fn refusal_of(&self, name: Name, request: Request) -> Result<(), CommandError> {
        if name == Name::CLIENT_REPLY {
            return Err(CommandError::NotInMulti("CLIENT REPLY"));
        }
        if matches!(name.spec().flags, ["pubsub", "noscript", ..]) {
            return Err(CommandError::NotInMulti("SUBSCRIBE"));
        }
        let (Function::Store(plan) | Function::Anywhere(plan)) = commands::function(name)? else {
            return Ok(());
        };
        match plan(self.pipeline.scope(), &mut Arguments::new(name, request)) {
            Err(error) if error.is_refusal() => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Executes a transaction command. Fails with the error reply.
    pub(super) fn transact(
        &mut self,
        reply_options: ReplyOptions,
        step: Step,
    ) -> Result<(), Reply> {
        let is_open = self.transaction.is_some();
        match step {
            Step::Multi if is_open => return Err(CommandError::NestedMulti.into()),
            Step::Multi => self.transaction = Some(Box::default()),
            Step::Watch if is_open => return Err(CommandError::WatchInMulti.into()),
            Step::Watch => {
                self.has_refused_watch = true;
                return Err(CommandError::NoWatch.into());
            }
            Step::Unwatch => {
                self.has_refused_watch = false;
                self.watches = None;
            }
            Step::Discard if !is_open => {
                return Err(CommandError::WithoutMulti("DISCARD").into());
            }
            Step::Discard => self.forget_transaction(),
            Step::Exec => return self.execute(reply_options),
        }
        self.pipeline.answered(reply_options, Reply::OK);
        Ok(())
    }

    fn execute(&mut self, reply_options: ReplyOptions) -> Result<(), Reply> {
        let Some(mut transaction) = self.transaction.take() else {
            return Err(CommandError::WithoutMulti("EXEC").into());
        };
        let watches_elsewhere = self.watches.take().is_some();
        let relies_on_a_watch = std::mem::take(&mut self.has_refused_watch) || watches_elsewhere;
        if transaction.has_failed() {
            return Err(CommandError::ExecAbort.into());
        }
        if relies_on_a_watch {
            return Err(CommandError::ExecBehindWatch.into());
        }
        let mut head = bytes::BytesMut::new();
        write_length(b'*', transaction.len(), &mut head);
        self.pipeline
            .answered(reply_options, Reply::Written(head.freeze()));
        if transaction.len() > 0 {
            transaction.start_execution(reply_options.is_silent);
            self.transaction = Some(transaction);
            self.is_committed = true;
        }
        Ok(())
    }

    /// Marks an open transaction as failed, so that EXEC aborts.
    pub(super) fn fail_transaction(&mut self) {
        let queues = |it: &&mut Box<Transaction>| !it.is_executing();
        if let Some(transaction) = self.transaction.as_mut().filter(queues) {
            transaction.fail();
        }
    }

    /// Discards the queued commands and all watches.
    pub(super) fn forget_transaction(&mut self) {
        self.transaction = None;
        self.has_refused_watch = false;
        self.watches = None;
    }

    /// Clears `is_committed` once all commands of the transaction have completed. Called after each
    /// turn.
    pub(super) fn update_transaction_state(&mut self) {
        if self.is_committed && self.pipeline.is_empty() {
            self.is_committed = self
                .transaction
                .as_ref()
                .is_some_and(|it| it.is_executing());
        }
    }

    /// Executes the rest of a transaction after its client has disconnected, so that it is not
    /// applied partially.
    pub(super) async fn finish_transaction(&mut self) {
        self.update_transaction_state();
        if !self.is_committed {
            return;
        }
        self.close();
        let until = tokio::time::Instant::now() + CLOSE_TIMEOUT;
        while self.is_committed && tokio::time::Instant::now() < until {
            self.output = Output::default();
            let turn = self.turn();
            self.report_turn(turn);
            if turn == Turn::More || !self.pipeline.is_waiting() {
                tokio::task::yield_now().await;
                continue;
            }
            let answers = poll_fn(|cx| self.pipeline.inbox().poll(cx));
            // On timeout, the loop condition ends the loop.
            let _ = tokio::time::timeout_at(until, answers).await;
        }
    }
}
