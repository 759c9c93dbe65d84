//! Takes requests into a transaction after MULTI, and carries them out at EXEC.
//!
//! EXEC's reply is the head of an array, and then the reply of each command in its turn: so a transaction is carried out as
//! the same commands in a pipeline are, with the same bounds on what is under way and on replies that nobody reads.

use std::future::poll_fn;

use rkv_resp::reply::write_length;
use rkv_resp::{Arguments, CommandError, Name, Reply, Request};

use super::super::commands::{self, Function, Step};
use super::super::output::Output;
use super::super::server::FREE_BYTES;
use super::super::slots::Manner;
use super::super::transaction::{Transaction, may_select};
use super::{CLOSE_WITHIN, Connection, Turn};

const QUEUED: Reply = Reply::Simple(std::borrow::Cow::Borrowed("QUEUED"));

impl Connection {
    /// Begins the next command of a transaction that is carried out, or takes the next request into one that is not yet.
    /// False: there is none.
    pub(super) fn go_on_in_transaction(&mut self) -> bool {
        let next = self.transaction.as_mut().and_then(|it| it.next());
        if let Some((name, request, is_silent)) = next {
            // A queued AUTH may have changed the user or the keyspace since this command was queued.
            let denied = self.refusal_by_rules(&request);
            if self.transaction.as_ref().is_some_and(|it| it.len() == 0) {
                self.transaction = None;
            }
            let manner = Manner {
                protocol: self.session.protocol(),
                is_silent,
                lands: false,
            };
            match denied {
                Some(reply) => self.pipeline.answered(manner, reply),
                None => self.carry_out_named(manner, name, request, None),
            }
            return true;
        }
        if self.closing.is_some() {
            return false;
        }
        match self.next_request() {
            Ok(Some(known)) => self.take_into_transaction(known.request),
            Ok(None) => return false,
            Err(error) => self.refuse_bytes(error),
        }
        true
    }

    fn take_into_transaction(&mut self, request: Request) {
        self.pipeline.counted.commands += 1;
        let manner = self.session.next_manner();
        if self.session.rules().is_some()
            && let Some(reply) = self.refusal_by_rules(&request)
        {
            return self.pipeline.answered(manner, reply);
        }
        let queued = match self.named(&request) {
            Ok(
                name @ (Name::MULTI
                | Name::EXEC
                | Name::DISCARD
                | Name::WATCH
                | Name::QUIT
                | Name::RESET),
            ) => return self.carry_out_named(manner, name, request, None),
            Ok(name) => self.queue(name, &request),
            Err(error) => Err(error.into()),
        };
        let reply = queued.err().unwrap_or(QUEUED);
        if matches!(reply, Reply::Error(_)) {
            self.fail_transaction();
        }
        self.pipeline.answered(manner, reply);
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
        if transaction.bytes() > FREE_BYTES && self.admitted.server.is_crowded() {
            return Err(Reply::error(
                "BUSY the buffers of this node's connections are full; nothing was applied",
            ));
        }
        Ok(transaction.push(name, request)?)
    }

    /// An error for what would be refused at EXEC whatever the keys hold. As in Redis, other errors come at EXEC.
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

    /// MULTI, EXEC and what belongs to them; an error is the reply.
    pub(super) fn transact(&mut self, manner: Manner, step: Step) -> Result<(), Reply> {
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
            Step::Exec => return self.execute(manner),
        }
        self.pipeline.answered(manner, Reply::OK);
        Ok(())
    }

    fn execute(&mut self, manner: Manner) -> Result<(), Reply> {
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
            .answered(manner, Reply::Written(head.freeze()));
        if transaction.len() > 0 {
            transaction.carry_out(manner.is_silent);
            self.transaction = Some(transaction);
            self.is_committed = true;
        }
        Ok(())
    }

    /// EXEC is to carry out nothing of what is queued.
    pub(super) fn fail_transaction(&mut self) {
        let queues = |it: &&mut Box<Transaction>| !it.is_under_way();
        if let Some(transaction) = self.transaction.as_mut().filter(queues) {
            transaction.fail();
        }
    }

    /// Nothing is queued, and nothing relies on a WATCH.
    pub(super) fn forget_transaction(&mut self) {
        self.transaction = None;
        self.has_refused_watch = false;
        self.watches = None;
    }

    /// After a turn: whether commands of a transaction that is carried out have still to end.
    pub(super) fn look_at_transaction(&mut self) {
        if self.is_committed && self.pipeline.is_empty() {
            self.is_committed = self
                .transaction
                .as_ref()
                .is_some_and(|it| it.is_under_way());
        }
    }

    /// Carries out what is left of a transaction whose client is gone: a part of it would be worse than none.
    pub(super) async fn finish_transaction(&mut self) {
        self.look_at_transaction();
        if !self.is_committed {
            return;
        }
        self.close();
        let until = tokio::time::Instant::now() + CLOSE_WITHIN;
        while self.is_committed && tokio::time::Instant::now() < until {
            self.output = Output::default();
            let turn = self.turn();
            self.tell(turn);
            if turn == Turn::More || !self.pipeline.is_waiting() {
                tokio::task::yield_now().await;
                continue;
            }
            let answers = poll_fn(|cx| self.pipeline.inbox().poll(cx));
            // Too late: the loop ends.
            let _ = tokio::time::timeout_at(until, answers).await;
        }
    }
}
