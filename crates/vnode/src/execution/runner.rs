//! Queues the work of a handler, and lends the handler to one [`Job`] at a time.
//!
//! The actor goes on while a job runs, so the entries can change beneath it. The job is then
//! *aborted*: its further reads fail, and its writes are discarded.
//!
//! **Invariant:** a command starts only on a handler that was activated after the last change of
//! the entries that it did not make itself.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use rkv_messages::handler::HandlerError;

use crate::cx::Cx;
use crate::fault::Fault;
use crate::replica_store::{MAX_QUEUED_WRITES, Write};
use crate::service::call::{Mode, PendingCall};
use crate::service::job::{
    Callback, CommandCheck, DetachedVnode, FinishedJob, Job, JobId, JobKind, JobResult, MAX_FUTURES,
};
use crate::service::lifecycle::CallbackQueue;
use crate::service::transaction::Invocation;
use crate::settings::Limits;
use crate::transfer::backoff::Backoff;

/// The number of keys after which a job counts as having read all entries.
const MAX_TRACKED_READS: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activation {
    Inactive,
    Active,
    /// Active, but its cache may differ from the entries.
    Stale,
}

/// The job that has the handler.
pub(super) struct RunningJob {
    id: JobId,
    pub(super) since_ms: u64,
    /// `false` for a timer or message, and for an activation that one of those has made necessary.
    pub(super) is_for_client: bool,
    /// `None` if it is no command, or the command has been rejected meanwhile.
    pub(super) call: Option<PendingCall>,
    /// The store keys that it has read. `None` if any change aborts it.
    reads: Option<BTreeSet<Bytes>>,
    /// Whether one of `reads` has changed. It may still reply, if it neither reads nor writes.
    has_conflict: bool,
    pub(super) is_aborted: bool,
}

/// The queue and the state of one partition's handler.
pub(super) struct Runner {
    /// `None` while a job has it.
    vnode: Option<Box<dyn DetachedVnode>>,
    running: Option<RunningJob>,
    /// The lifecycle callbacks, which go first.
    callbacks: CallbackQueue,
    /// The coverage pages, and the commands that need no executor.
    requests: VecDeque<JobKind>,
    request_bytes: usize,
    /// Whether the last job was the executor's command. Those take turns with `requests`.
    was_gated: bool,
    activation: Activation,
    activation_backoff: Backoff,
    /// Whether a timer or message has spoilt the cache since the last activation.
    is_spoilt_by_scheduled: bool,
    /// See [`DetachedVnode::skipped_value`].
    skipped_value: Option<HandlerError>,
    futures: Limits,
}

impl Runner {
    pub(super) fn new(vnode: Box<dyn DetachedVnode>) -> Runner {
        Runner {
            vnode: Some(vnode),
            running: None,
            callbacks: CallbackQueue::default(),
            requests: VecDeque::new(),
            request_bytes: 0,
            was_gated: false,
            activation: Activation::Inactive,
            activation_backoff: Backoff::default(),
            is_spoilt_by_scheduled: false,
            skipped_value: None,
            futures: Limits::new(MAX_FUTURES),
        }
    }

    /// Returns the time at which the running job started, if there is one.
    pub(super) fn busy_since_ms(&self) -> Option<u64> {
        self.running.as_ref().map(|job| job.since_ms)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_none() && self.requests.is_empty()
    }

    pub(super) fn callbacks_mut(&mut self) -> &mut CallbackQueue {
        &mut self.callbacks
    }

    pub(super) fn future_permits(&self) -> Limits {
        self.futures.clone()
    }

    pub(super) fn is_running(&self, id: JobId) -> bool {
        self.running.as_ref().is_some_and(|job| job.id == id)
    }

    /// `None` while a job has the handler.
    pub(super) fn command_check(&self) -> Option<CommandCheck> {
        self.vnode.as_ref().map(|vnode| vnode.command_check())
    }

    pub(super) fn queued(&self) -> usize {
        self.requests.len()
    }

    /// Returns the estimated memory of the queued requests.
    pub(super) fn queued_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Returns the error of a value that the handler's cache lacks, if there is one.
    pub(super) fn skipped_value(&self) -> Option<&HandlerError> {
        self.skipped_value.as_ref()
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests.len() >= MAX_QUEUED_WRITES
    }

    pub(super) fn push(&mut self, request: JobKind) {
        self.request_bytes += request.bytes();
        self.requests.push_back(request);
    }

    fn pop_request(&mut self) -> Option<JobKind> {
        let request = self.requests.pop_front();
        request.inspect(|request| self.request_bytes -= request.bytes())
    }

    /// Removes the oldest request if its deadline is before `now_ms`.
    pub(super) fn pop_overdue(&mut self, now_ms: u64) -> Option<JobKind> {
        let until_ms = match self.requests.front()? {
            JobKind::Command(call) => call.until_ms,
            JobKind::Coverage(page) => page.until_ms,
            _ => return None,
        };
        (until_ms < now_ms).then(|| self.pop_request())?
    }

    /// Removes the next queued work, unless it is the turn of a waiting command of the executor.
    pub(super) fn pop(&mut self, has_gated_call: bool) -> Option<JobKind> {
        let is_requests_turn = self.was_gated || !has_gated_call;
        let callback = self.callbacks.pop();
        callback.or_else(|| is_requests_turn.then(|| self.pop_request())?)
    }

    /// Returns the error of the last activation, until the next attempt is due.
    pub(super) fn activation_error(&self, now_ms: u64) -> Option<&String> {
        let backoff = &self.activation_backoff;
        backoff.trouble().filter(|_| !backoff.is_over(now_ms))
    }

    /// Returns whether the activation is outdated, or missing although it `is_wanted`.
    pub(super) fn needs_activation_job(&self, is_wanted: bool) -> bool {
        self.activation == Activation::Stale
            || (is_wanted && self.activation == Activation::Inactive)
    }

    /// Lends the handler to a new job, which first activates it if `needs_activation` is set.
    /// Returns `None` if another job has the handler.
    pub(super) fn start(
        &mut self,
        cx: &Cx<'_>,
        id: JobId,
        kind: JobKind,
        invocation: Invocation,
        needs_activation: bool,
    ) -> Option<Job> {
        let vnode = self.vnode.take()?;
        let call = match &kind {
            JobKind::Command(call) => Some(call.clone()),
            _ => None,
        };
        let mode = call.as_ref().map(|call| call.mode);
        let is_fallback = mode == Some(Mode::Fallback);
        if self.activation == Activation::Stale
            && cx.settings.fault.active() == Fault::StaleActivation
        {
            self.activation = Activation::Active;
        }
        if is_fallback || matches!(kind, JobKind::Callback(Callback::Stop)) {
            self.expire_activation();
        }
        let must_deactivate = self.activation == Activation::Stale;
        let must_activate = needs_activation && self.activation != Activation::Active;
        self.activation = match self.activation {
            // Hints disappear as they are delivered, so no cache of them stays valid.
            _ if is_fallback => Activation::Stale,
            _ if must_activate => Activation::Active,
            Activation::Stale => Activation::Inactive,
            activation => activation,
        };
        self.was_gated = mode.is_some_and(Mode::is_gated);
        let is_reloading = must_activate && std::mem::take(&mut self.is_spoilt_by_scheduled);
        self.running = Some(RunningJob {
            id,
            is_for_client: !is_reloading && !call.as_ref().is_some_and(PendingCall::is_scheduled),
            since_ms: cx.now_ms,
            call,
            reads: (mode == Some(Mode::AnyOwner)).then(BTreeSet::new),
            has_conflict: false,
            is_aborted: false,
        });
        Some(Job {
            id,
            vnode,
            invocation,
            must_deactivate,
            must_activate,
            kind,
        })
    }

    /// Records that a job reads `key`, or a range for `None`. Returns whether it may.
    pub(super) fn record_read(&mut self, id: JobId, key: Option<&Bytes>) -> bool {
        let Some(job) = self.running.as_mut().filter(|job| job.id == id) else {
            return false;
        };
        job.is_aborted |= job.has_conflict;
        match (&mut job.reads, key) {
            (Some(reads), Some(key)) if reads.len() < MAX_TRACKED_READS => {
                reads.insert(key.clone());
            }
            _ => job.reads = None,
        }
        !job.is_aborted
    }

    /// Takes the handler back. Returns `None` if the job is not this runner's.
    pub(super) fn finish(
        &mut self,
        now_ms: u64,
        finished: FinishedJob,
    ) -> Option<(RunningJob, JobResult)> {
        let mut job = self.running.take_if(|job| job.id == finished.id)?;
        self.skipped_value = finished.vnode.skipped_value().cloned();
        self.vnode = Some(finished.vnode);
        match &finished.result {
            JobResult::ActivationFailed(text) if !job.is_aborted => {
                self.activation_backoff.failed(now_ms, text.clone());
                self.expire_activation();
            }
            JobResult::Command(outcome) => {
                self.activation_backoff.reset();
                job.is_aborted |= job.has_conflict && !outcome.entries.is_empty();
                if outcome.has_lost_writes {
                    self.is_spoilt_by_scheduled |=
                        job.call.as_ref().is_some_and(PendingCall::is_scheduled);
                    self.expire_activation();
                }
            }
            JobResult::Panicked(_) => self.expire_activation(),
            JobResult::HandoffStarting(result) => self.callbacks.record_consent(result.clone()),
            _ => {}
        }
        Some((job, finished.result))
    }

    /// Has the handler deactivated before its next job, because its cache may be wrong.
    pub(super) fn expire_activation(&mut self) {
        if self.activation == Activation::Active {
            self.activation = Activation::Stale;
        }
    }

    /// Records that another node's writes change the entries.
    pub(super) fn entries_changed(&mut self, writes: &[Write]) {
        self.expire_activation();
        if let Some(job) = &mut self.running {
            match &job.reads {
                Some(reads) => {
                    job.has_conflict |= writes.iter().any(|write| reads.contains(&write.key))
                }
                None => job.is_aborted = true,
            }
        }
    }

    /// Aborts the running job, and expires the activation.
    pub(super) fn invalidate(&mut self) {
        self.expire_activation();
        if let Some(job) = &mut self.running {
            job.is_aborted = true;
        }
    }

    /// Removes the command of an aborted job, so that its caller need not wait for the handler.
    pub(super) fn take_aborted_call(&mut self) -> Option<PendingCall> {
        self.running
            .as_mut()
            .filter(|job| job.is_aborted)?
            .call
            .take()
    }
}
