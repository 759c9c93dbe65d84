//! One turn of a handler, which runs without the actor's lock.

use std::time::Instant;

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, ResultPage};
use rkv_messages::handler::HandlerError;
use rkv_messages::message::{Answer, RequestId, VnodeId};
use rkv_messages::service::CallId;
use rkv_ring::{NodeName, PartitionCount};

use super::aborts::{AbortJournal, Attempt, CodeKind};
use super::call::{Caller, Outcome, PendingCall};
use crate::metrics::services::ServiceCounters;
use crate::reply::{ReplyTo, rejected};
use crate::service::transaction::{EntrySource, Invocation};
use crate::service::{Vnode, catch_panic};

/// Maximum number of a partition's unfinished futures.
pub(crate) const MAX_FUTURES: usize = 1_024;

/// Fails if a handler cannot decode this command.
pub(crate) type CommandCheck = fn(&[u8]) -> Result<(), HandlerError>;

/// The instance of a vnode that has the user's handler. It may block.
pub trait DetachedVnode: Vnode {
    /// Calls [`Handler::activate`](crate::Handler::activate).
    fn activate(
        &mut self,
        invocation: &Invocation,
        source: &dyn EntrySource,
    ) -> Result<(), HandlerError>;

    /// Returns the error of a value that the current activation has skipped, if there is one.
    fn skipped_value(&self) -> Option<&HandlerError>;

    /// Calls [`Handler::deactivate`](crate::Handler::deactivate).
    fn deactivate(&mut self);

    /// Returns the function that validates messages to this service.
    fn command_check(&self) -> CommandCheck;

    /// Executes a command.
    fn execute(
        &mut self,
        invocation: &Invocation,
        source: &dyn EntrySource,
        call: &PendingCall,
    ) -> Outcome;
}

/// A call of the method of [`Vnode`] with the same name.
#[derive(Debug, Clone)]
pub(crate) enum Callback {
    Start,
    Stop,
    HandoffFinished(NodeName),
    HandoffCancelled,
}

impl Callback {
    fn name(&self) -> &'static str {
        match self {
            Callback::Start => "start",
            Callback::Stop => "stop",
            Callback::HandoffFinished(_) => "handoff_finished",
            Callback::HandoffCancelled => "handoff_cancelled",
        }
    }

    pub(crate) fn call(&self, vnode: &mut dyn Vnode) {
        match self {
            Callback::Start => vnode.start(),
            Callback::Stop => vnode.stop(),
            Callback::HandoffFinished(to) => vnode.handoff_finished(to),
            Callback::HandoffCancelled => vnode.handoff_cancelled(),
        }
    }
}

/// A page of a coverage call that has been read, and has yet to be evaluated.
pub(crate) struct CoveragePage {
    pub(crate) to: ReplyTo,
    pub(crate) query: Bytes,
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    pub(crate) next: Cursor,
    pub(crate) until_ms: u64,
}

impl CoveragePage {
    /// Runs the query. Returns the destination of the reply, and its content.
    pub(crate) fn evaluate(self, vnode: &mut dyn Vnode) -> (ReplyTo, Result<ResultPage, Answer>) {
        let items = catch_panic(|| vnode.handle_coverage(&self.query, self.entries)).flatten();
        let next = self.next;
        (
            self.to,
            items
                .map(|items| ResultPage { items, next })
                .map_err(rejected),
        )
    }
}

/// What a job does after it has brought the activation up to date.
pub(crate) enum JobKind {
    Nothing,
    Callback(Callback),
    HandoffStarting(NodeName),
    Coverage(CoveragePage),
    Command(PendingCall),
}

impl JobKind {
    /// Returns its estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            JobKind::Command(call) => call.bytes(),
            JobKind::Coverage(page) => {
                let entries = page.entries.iter();
                page.query.len()
                    + entries
                        .map(|(key, entry)| key.len() + entry.len())
                        .sum::<usize>()
            }
            _ => 0,
        }
    }
}

/// The result of a [`JobKind`].
pub(crate) enum JobResult {
    Nothing,
    /// A callback has panicked, or the node has refused to call it.
    Panicked(String),
    ActivationFailed(String),
    HandoffStarting(Result<(), String>),
    Coverage(ReplyTo, Result<ResultPage, Answer>),
    Command(Outcome),
}

/// Identifies a job and its actor, which a resize may close meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobId {
    pub(crate) vnode_id: VnodeId,
    pub(crate) partitions: PartitionCount,
    pub(crate) number: RequestId,
}

/// A turn of a handler. It owns the handler, so no two can overlap.
pub struct Job {
    pub(crate) id: JobId,
    pub(crate) vnode: Box<dyn DetachedVnode>,
    pub(crate) invocation: Invocation,
    pub(crate) must_deactivate: bool,
    pub(crate) must_activate: bool,
    pub(crate) kind: JobKind,
}

/// A [`Job`] that has run.
pub struct FinishedJob {
    pub(crate) id: JobId,
    pub(crate) vnode: Box<dyn DetachedVnode>,
    pub(crate) result: JobResult,
    /// The message of a panic in `deactivate`.
    pub(crate) deactivation_panic: Option<String>,
}

/// Calls a handler's code so that neither a panic nor repeated aborts can keep the node down.
struct Containment<'a> {
    aborts: &'a AbortJournal,
    invocation: &'a Invocation,
}

impl Containment<'_> {
    /// Runs the callback `name`. The outer error is a refusal, and the inner one a panic.
    fn callback<T>(
        &self,
        name: &str,
        run: impl FnOnce() -> T,
    ) -> Result<Result<T, String>, String> {
        let Invocation {
            vnode_id,
            slots,
            wall_ms,
            ..
        } = *self.invocation;
        let attempt = Attempt::new(
            vnode_id.service,
            CodeKind::Callback,
            name.as_bytes(),
            slots.first.into(),
        );
        let result = self.aborts.guard(attempt, wall_ms, || catch_panic(run));
        result.map_err(|refusal| {
            format!("`{name}` is not called until `rkv service resume`: {refusal}")
        })
    }

    /// Runs a command, and turns its panic or its refusal into an error reply.
    fn command(&self, call: &PendingCall, run: impl FnOnce() -> Outcome) -> Outcome {
        let run = || {
            catch_panic(run).unwrap_or_else(|text| Outcome {
                has_lost_writes: true,
                ..Outcome::reply(rejected(text))
            })
        };
        let name = match (&call.caller, &call.extras.id) {
            (Caller::Timer(name), _) | (_, Some(CallId::Message(name))) => name,
            _ => return run(),
        };
        let Invocation {
            vnode_id, wall_ms, ..
        } = *self.invocation;
        let attempt = Attempt::new(
            vnode_id.service,
            CodeKind::Command,
            name,
            call.extras.revision,
        );
        let outcome = self.aborts.guard(attempt, wall_ms, run);
        outcome.unwrap_or_else(|refusal| Outcome::reply(rejected(refusal)))
    }
}

impl Job {
    /// Calls the handler, and contains its failures.
    pub(crate) fn run(
        mut self,
        source: &dyn EntrySource,
        counters: &ServiceCounters,
        aborts: &AbortJournal,
    ) -> FinishedJob {
        let (vnode, invocation) = (&mut *self.vnode, &self.invocation);
        let contained = Containment { aborts, invocation };
        let mut deactivation_panic = None;
        if self.must_deactivate {
            deactivation_panic = contained
                .callback("deactivate", || vnode.deactivate())
                .flatten()
                .err();
        }
        let mut activated = Ok(());
        if self.must_activate {
            counters.count_activation();
            let result = contained.callback("activate", || vnode.activate(invocation, source));
            activated = result
                .flatten()
                .and_then(|result| result.map_err(|error| error.to_string()));
        }
        let result = match (activated, self.kind) {
            (Err(error), _) => {
                JobResult::ActivationFailed(format!("failed to activate the handler: {error}"))
            }
            (_, JobKind::Nothing) => JobResult::Nothing,
            (_, JobKind::Callback(callback)) => {
                let result = contained.callback(callback.name(), || callback.call(vnode));
                result
                    .flatten()
                    .map_or_else(JobResult::Panicked, |()| JobResult::Nothing)
            }
            (_, JobKind::HandoffStarting(to)) => {
                // A callback that cannot be called must not prevent changes of the membership.
                let consent =
                    contained.callback("handoff_starting", || vnode.handoff_starting(&to));
                JobResult::HandoffStarting(consent.map_or(Ok(()), Result::flatten))
            }
            (_, JobKind::Coverage(page)) => {
                let (to, page) = page.evaluate(vnode);
                JobResult::Coverage(to, page)
            }
            (_, JobKind::Command(call)) => {
                let started = Instant::now();
                let outcome = contained.command(&call, || vnode.execute(invocation, source, &call));
                counters.count_command(&outcome, started.elapsed());
                JobResult::Command(outcome)
            }
        };
        FinishedJob {
            id: self.id,
            vnode: self.vnode,
            result,
            deactivation_panic,
        }
    }
}
