//! Queues requests after MULTI and executes them at EXEC.
//!
//! On a Raft keyspace, EXEC sends all commands as one request. On a quorum keyspace, its reply is
//! an array header followed by the reply of each command. A transaction therefore runs like the
//! same commands in a pipeline, with the same limits on requests in flight and on unread replies.
//!
//! A transaction on a Raft keyspace that includes commands such as INFO takes both steps: the
//! connection waits for the Raft request, and then goes through the commands in order, executing
//! those of the node and relaying the replies to the others.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rkv_groups::OUT_OF_MEMORY;
use rkv_resp::{Arguments, CommandError, Name, Reply, Request, Spec};
use rkv_server::task;

use super::transaction_state::{Transaction, may_select};
use super::{CLOSE_TIMEOUT, Connection, Turn};
use crate::commands::{self, Handler, Step, flush_all};
use crate::quorum::operation::KeyOp;
use crate::raft::request::{RequestKind, array_header};
use crate::raft::watches::Watches;
use crate::replies::command_reply;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::replies::output::Output;
use crate::replies::queue::ReplyOptions;
use crate::server::buffers::{BUFFERS_FULL, FREE_BYTES};
use crate::server::scope::Scope;

const WATCH_ELSEWHERE: &str = "EXECABORT Transaction discarded because a key in another database is \
    being watched, and each database is replicated separately; send UNWATCH before SELECT";

/// Returns whether an open transaction queues the command instead of executing it.
pub(super) fn is_queued(name: Name) -> bool {
    !matches!(
        name,
        Name::MULTI | Name::EXEC | Name::DISCARD | Name::WATCH | Name::QUIT | Name::RESET
    )
}

impl Connection {
    /// Starts the next command of an executing transaction. Returns `false` if there is none.
    pub(super) fn execute_next_queued(&mut self) -> bool {
        self.transaction.take_if(|it| it.is_aborted());
        let Some(transaction) = &mut self.transaction else {
            return false;
        };
        let Some((name, request, is_silent)) = transaction.next() else {
            return false;
        };
        let raft_reply = transaction.take_raft_reply(name);
        let reply_options = ReplyOptions {
            protocol: self.session.protocol(),
            is_silent,
            awaits_flush: false,
            is_no_touch: self.session.is_no_touch,
        };
        // A queued AUTH may have changed the user or the keyspace since this command was queued.
        let allowed = self.check_acl(name.spec(), &request.args);
        self.transaction.take_if(|it| it.len() == 0);
        match (raft_reply, allowed) {
            (Some(reply), _) => self.relay(reply_options, name, &request, command_reply(reply)),
            (None, Ok(())) => {
                self.wait_context.is_in_transaction = true;
                self.execute(reply_options, name, request, None);
                self.wait_context.is_in_transaction = false;
            }
            (None, Err(reply)) => self.pipeline.answered(reply_options, reply),
        }
        true
    }

    /// Passes on the reply to a queued command that the Raft keyspace has executed.
    fn relay(&mut self, reply_options: ReplyOptions, name: Name, request: &Request, reply: Reply) {
        self.pipeline.record_command(name, &request.args);
        if self.flushes_all_databases(name) && !matches!(reply, Reply::Error(_)) {
            let others = flush_all::operation(self.session.scope().strong.clone());
            return self.pipeline.submit_exclusive(reply_options, others);
        }
        self.pipeline.answered(reply_options, reply);
    }

    /// Adds a command to the open transaction and returns the reply. Fails if EXEC could not
    /// execute the command regardless of the stored data. As in Redis, other errors are reported at
    /// EXEC.
    pub(super) fn queue(&mut self, spec: &Spec, request: &Request) -> Result<Reply, Reply> {
        if spec.name == Name::CLIENT_REPLY {
            return Err(CommandError::NotInMulti("CLIENT REPLY").into());
        }
        // Leaving one channel produces exactly one reply.
        let leaves_one = spec.text.ends_with("unsubscribe") && request.args.len() == 2;
        if matches!(spec.flags, ["pubsub", "noscript", ..]) && !leaves_one {
            return Err(CommandError::NotInMulti("SUBSCRIBE").into());
        }
        match self.raft_keyspace() {
            None => self.check_for_quorum_transaction(spec, request)?,
            Some(_) if spec.is_on_raft => {}
            Some(keyspace) => self.check_node_command(keyspace, spec, request)?,
        }
        if let Some(transaction) = &mut self.transaction {
            // The node changes the libraries only after the keyspace has executed the calls.
            let changes_libraries =
                |it: Name| it.spec().text.starts_with("function|") && it.spec().has_flag("write");
            if spec.text.starts_with("fcall") && transaction.names().any(changes_libraries) {
                return Err(Reply::error(
                    "ERR FCALL inside MULTI must not follow a change of the libraries; send that before MULTI",
                ));
            }
            if transaction.bytes() > FREE_BYTES && self.admitted.server.is_over_buffer_budget() {
                return Err(Reply::error(BUFFERS_FULL));
            }
            let max_bytes = self.admitted.server.node_core.bounds().request_bytes;
            transaction.push(spec.name, request, max_bytes)?;
        }
        Ok(Reply::simple("QUEUED"))
    }

    /// Replies to a command that has been queued. If it adds data to a keyspace that seems to be out
    /// of memory, the leaders are asked first, and may fail the transaction.
    pub(super) fn confirm_queued(
        &mut self,
        reply_options: ReplyOptions,
        spec: &Spec,
        reply: Reply,
    ) {
        let full = &self.admitted.server.cluster.full_keyspaces;
        let keyspace = self.raft_keyspace();
        let keyspace = keyspace.filter(|it| full.contains(it) && spec.has_flag("denyoom"));
        let (Some(keyspace), Some(transaction)) = (keyspace.cloned(), &mut self.transaction) else {
            return self.pipeline.answered(reply_options, reply);
        };
        let has_failed = transaction.failure_flag();
        let check = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
            let scope = scope.clone();
            task::spawn(async move {
                if !scope.cluster.is_out_of_memory(&keyspace).await {
                    return handle.reply(reply);
                }
                has_failed.store(true, Ordering::Release);
                handle.reply(Reply::error(OUT_OF_MEMORY));
            });
        };
        let check = KeyOp::run(Access::Read, check);
        self.pipeline.submit_exclusive(reply_options, check);
    }

    /// Fails the open transaction, if any, because a command was rejected. Returns the reply to
    /// that command. A rejected EXEC also ends the transaction.
    pub(super) fn fail_transaction(&mut self, name: Option<Name>, reply: Reply) -> Reply {
        match (&mut self.transaction, &reply) {
            (Some(_), Reply::Error(text)) if name == Some(Name::EXEC) => {
                self.forget_transaction();
                return Reply::error(format!(
                    "EXECABORT Transaction discarded because of: {text}"
                ));
            }
            (Some(transaction), _) => transaction.fail(),
            (None, _) => {}
        }
        reply
    }

    /// Checks that a command can run on this node after a transaction has committed on `keyspace`.
    fn check_node_command(
        &self,
        keyspace: &str,
        spec: &Spec,
        request: &Request,
    ) -> Result<(), Reply> {
        let name = spec.text;
        // These would change how the commands after them run, which have committed by then.
        let is_too_late = matches!(
            name,
            "auth" | "hello" | "client|tracking" | "client|caching" | "monitor"
        );
        if is_too_late || !self.is_for_node(spec) {
            return Err(Reply::error(format!(
                "ERR {name} is not allowed inside MULTI on a Raft keyspace"
            )));
        }
        let server = &self.admitted.server;
        let (users, databases) = (server.users.configured(), server.cluster.databases());
        let user = || self.session.client.info.lock().user.clone();
        if may_select(&users, databases, user, spec.name, &request.args, |it| {
            it != keyspace
        }) {
            return Err(Reply::error(format!(
                "ERR {} inside MULTI must not switch databases, because each is replicated separately; send it before MULTI",
                name.to_ascii_uppercase()
            )));
        }
        Ok(())
    }

    fn check_for_quorum_transaction(&self, spec: &Spec, request: &Request) -> Result<(), Reply> {
        let name = spec.name;
        if matches!(spec.text, "monitor" | "client|tracking" | "client|caching") {
            let name = spec.text;
            return Err(Reply::error(format!(
                "ERR {name} is not allowed inside MULTI"
            )));
        }
        if let Some(Handler::Quorum(plan) | Handler::Node(plan)) = commands::handler(name)
            && let Err(error) = plan(
                self.pipeline.scope(),
                &mut Arguments::new(name, request.clone()),
            )
            && error.is_refusal()
        {
            return Err(error.into());
        }
        if let Some(transaction) = &self.transaction
            && transaction.would_read_and_write(spec)
        {
            let error = CommandError::NeedsConsistency {
                what: "a transaction that reads and writes",
                keyspace: self.pipeline.scope().keyspace.name.clone(),
            };
            return Err(error.into());
        }
        let server = &self.admitted.server;
        let user = || self.session.client.info.lock().user.clone();
        let is_strong = |keyspace: &str| server.cluster.strong(keyspace).is_some();
        let (users, databases) = (server.users.configured(), server.cluster.databases());
        if may_select(&users, databases, user, name, &request.args, is_strong) {
            return Err(Reply::error(format!(
                "ERR {} inside MULTI must not switch to a Raft keyspace; send it before MULTI",
                spec.text.to_ascii_uppercase()
            )));
        }
        Ok(())
    }

    /// Executes a transaction command. Fails with the error reply.
    pub(super) fn transact(
        &mut self,
        reply_options: ReplyOptions,
        step: Step,
        args: &Arguments,
    ) -> Result<(), Reply> {
        let is_open = self.transaction.is_some();
        match step {
            Step::Multi if is_open => return Err(CommandError::NestedMulti.into()),
            Step::Multi => {
                let raft_keyspace = self.raft_keyspace().cloned();
                self.transaction = Some(Box::new(Transaction::new(raft_keyspace)));
            }
            Step::Watch if is_open => return Err(CommandError::WatchInMulti.into()),
            Step::Watch => return self.watch(reply_options, args),
            Step::Unwatch => {
                self.forget_watches();
            }
            Step::Discard if !is_open => {
                return Err(CommandError::WithoutMulti("DISCARD").into());
            }
            Step::Discard => self.forget_transaction(),
            Step::Exec => return self.exec(reply_options),
        }
        self.pipeline.answered(reply_options, Reply::OK);
        Ok(())
    }

    fn watch(&mut self, reply_options: ReplyOptions, args: &Arguments) -> Result<(), Reply> {
        let Some(keyspace) = self.raft_keyspace().cloned() else {
            self.has_rejected_watch = true;
            return Err(CommandError::NoWatch.into());
        };
        // A watch on another keyspace cannot be honoured, so it aborts the next transaction.
        self.has_dropped_watch |= self.watches.take_if(|it| it.keyspace != keyspace).is_some();
        let new = || Watches::start(&self.admitted.server, keyspace.clone());
        let watches = self.watches.get_or_insert_with(new);
        if !watches.add_keys(args.from(1)) {
            self.pipeline.answered(reply_options, Reply::OK);
            return Ok(());
        }
        let kind = RequestKind::Watch(watches.clone());
        let commands = [(Name::WATCH, args.all().to_vec())];
        self.submit_to_raft(reply_options, &keyspace, commands, kind);
        Ok(())
    }

    fn exec(&mut self, reply_options: ReplyOptions) -> Result<(), Reply> {
        let Some(mut transaction) = self.transaction.take() else {
            return Err(CommandError::WithoutMulti("EXEC").into());
        };
        let (watches, raft_keyspace) = (self.watches.take(), transaction.raft_keyspace().cloned());
        let watches_elsewhere = watches
            .as_ref()
            .is_some_and(|it| Some(&it.keyspace) != raft_keyspace.as_ref());
        let watches_elsewhere = watches_elsewhere || self.has_dropped_watch;
        let has_rejected_watch = self.has_rejected_watch;
        self.forget_watches();
        if transaction.has_failed() {
            return Err(CommandError::ExecAbort.into());
        }
        if has_rejected_watch {
            return Err(CommandError::ExecBehindWatch.into());
        }
        // Checking one Raft group and committing in another would not be atomic.
        if watches_elsewhere {
            return Err(Reply::error(WATCH_ELSEWHERE));
        }
        if transaction.len() == 0 && watches.is_none() {
            self.pipeline.answered(reply_options, Reply::EMPTY);
            return Ok(());
        }
        let involves_node =
            |name: Name| !name.spec().is_on_raft || self.flushes_all_databases(name);
        match raft_keyspace {
            Some(keyspace) if !transaction.names().any(involves_node) => {
                for name in transaction.names() {
                    self.pipeline.counted.called.called(name, 0, false);
                }
                let kind = RequestKind::Transaction {
                    watches,
                    conditions: 0,
                    partial: None,
                };
                self.submit_to_raft(reply_options, &keyspace, transaction.drain(), kind);
                return Ok(());
            }
            Some(keyspace)
                if watches.is_some() || transaction.names().any(|it| it.spec().is_on_raft) =>
            {
                self.submit_raft_share(reply_options, &keyspace, &mut transaction, watches);
            }
            _ => {
                let header = array_header(transaction.len());
                self.pipeline.answered(reply_options, header);
            }
        }
        transaction.start_execution(reply_options.is_silent);
        self.transaction = Some(transaction);
        self.is_committed = true;
        Ok(())
    }

    /// Sends the commands that the Raft keyspace executes, and holds back the others until then.
    fn submit_raft_share(
        &mut self,
        reply_options: ReplyOptions,
        keyspace: &Arc<str>,
        transaction: &mut Transaction,
        watches: Option<Arc<Watches>>,
    ) {
        let kind = RequestKind::Transaction {
            watches,
            conditions: 0,
            partial: Some(transaction.expect_partial_replies()),
        };
        let mut commands = Vec::new();
        for (name, args) in transaction.commands() {
            match (name.spec(), &args[..]) {
                (spec, _) if spec.is_on_raft => commands.push((name, args)),
                // An EVALSHA of the same transaction runs before SCRIPT LOAD does.
                (spec, [_, _, source]) if spec.text == "script|load" => {
                    self.admitted.server.scripts.remember(source);
                }
                _ => {}
            }
        }
        self.submit_to_raft(reply_options, keyspace, commands, kind);
        self.pipeline.await_strong();
    }

    /// Discards the queued commands and all watches.
    pub(super) fn forget_transaction(&mut self) {
        self.transaction = None;
        self.forget_watches();
    }

    fn forget_watches(&mut self) {
        (self.has_rejected_watch, self.has_dropped_watch) = (false, false);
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
            // Requests behind a cancelled blocking command are never sent.
            if self.pipeline.blocking.is_cancelled() && self.pipeline.has_strong_requests() {
                return;
            }
            self.output = Output::default();
            let turn = self.turn();
            self.report_turn(turn);
            if turn == Turn::More || !self.pipeline.is_waiting() {
                tokio::task::yield_now().await;
                continue;
            }
            let results = poll_fn(|cx| self.pipeline.inbox().poll(cx));
            // On timeout, the loop condition ends the loop.
            let _ = tokio::time::timeout_at(until, results).await;
        }
    }
}
