//! An executor's use of its partition's handler.
//!
//! **Invariant:** a command starts only on a handler that this lease has activated after the last
//! write that the handler did not make itself, or that was discarded.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::handler::HandlerError;

use super::partition::{ActivationChange, HandlerState, RaftPartition};
use super::step::Step;
use crate::service::call::{Outcome, PendingCall};
use crate::service::catch_panic;
use crate::service::failure::activation_failure;
use crate::service::job::{Callback, JobKind, JobResult};
use crate::service::transaction::Invocation;

/// The delay before a failed activation is repeated.
const ACTIVATION_RETRY_MS: u64 = 1_000;
const NOT_HELD: &str = "the handler has not returned from an earlier command";

/// Returns the handler to its partition when dropped.
pub(super) struct HandlerLease {
    partition: Arc<RaftPartition>,
    handler: Option<HandlerState>,
    /// Whether the handler's cache agrees with the entries.
    is_current: bool,
    /// The monotonic time of the next activation after a failed one, and its error.
    failure: Option<(u64, String)>,
}

impl HandlerLease {
    pub(super) fn new(partition: Arc<RaftPartition>) -> HandlerLease {
        HandlerLease {
            partition,
            handler: None,
            is_current: false,
            failure: None,
        }
    }

    /// Takes the handler unless something else still has it, and returns whether this lease has it.
    pub(super) fn acquire(&mut self) -> bool {
        if self.handler.is_none() {
            self.handler = self.partition.take_handler();
        }
        self.handler.is_some()
    }

    /// Returns the handler to its partition, which deactivates it soon.
    pub(super) fn release(&mut self) {
        self.is_current = false;
        if let Some(handler) = self.handler.take() {
            self.partition.return_handler(handler);
        }
    }

    /// Has the handler activated again before its next command.
    pub(super) fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Returns the milliseconds until the next activation, or `None` if none is needed.
    pub(super) fn activates_in_ms(&self, now_ms: u64) -> Option<u64> {
        let until_ms = self.failure.as_ref().map_or(0, |(until_ms, _)| *until_ms);
        (!self.is_current).then(|| until_ms.saturating_sub(now_ms))
    }

    pub(super) fn skipped_value(&self) -> Option<&HandlerError> {
        self.handler.as_ref()?.vnode.skipped_value()
    }

    fn run(
        &mut self,
        step: &Step<'_>,
        activation: ActivationChange,
        kind: JobKind,
        invocation: Invocation,
    ) -> JobResult {
        let Some(handler) = self.handler.take() else {
            return JobResult::ActivationFailed(NOT_HELD.to_owned());
        };
        let source = step.source(invocation.now_ms);
        let (handler, result) = self
            .partition
            .run(handler, activation, kind, invocation, &source);
        self.handler = Some(handler);
        result
    }

    fn start(&mut self, step: &Step<'_>) {
        if self.handler.as_ref().is_some_and(|it| !it.is_started) {
            let start = JobKind::Callback(Callback::Start);
            self.run(step, ActivationChange::End, start, step.invocation());
        }
    }

    /// Activates the handler if that is needed. Fails with the error of a recent attempt.
    pub(super) fn activate(&mut self, step: &Step<'_>) -> Result<(), String> {
        match &self.failure {
            _ if self.is_current => return Ok(()),
            Some((until_ms, text)) if step.now_ms() < *until_ms => return Err(text.clone()),
            _ => self.failure = None,
        }
        self.start(step);
        match self.run(
            step,
            ActivationChange::Reload,
            JobKind::Nothing,
            step.invocation(),
        ) {
            JobResult::ActivationFailed(text) => {
                self.failure = Some((step.now_ms() + ACTIVATION_RETRY_MS, text.clone()));
                Err(text)
            }
            _ => {
                self.is_current = true;
                Ok(())
            }
        }
    }

    /// Executes a command. `invocation` is called after the activation, which may take long.
    pub(super) fn execute(
        &mut self,
        step: &Step<'_>,
        call: PendingCall,
        invocation: impl FnOnce(&PendingCall) -> Invocation,
    ) -> Outcome {
        if let Err(text) = self.activate(step) {
            return Outcome::reply(activation_failure(text));
        }
        let invocation = invocation(&call);
        match self.run(
            step,
            ActivationChange::Keep,
            JobKind::Command(call),
            invocation,
        ) {
            JobResult::Command(outcome) => {
                self.is_current &= !outcome.has_lost_writes;
                outcome
            }
            _ => Outcome::reply(activation_failure(NOT_HELD.to_owned())),
        }
    }

    /// Runs a coverage query on one page of entries, by their keys.
    pub(super) fn cover(
        &mut self,
        step: &Step<'_>,
        query: &Bytes,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<Vec<Bytes>, String> {
        self.start(step);
        let handler = self.handler.as_mut().ok_or(NOT_HELD)?;
        catch_panic(|| handler.vnode.handle_coverage(query, entries)).flatten()
    }
}

impl Drop for HandlerLease {
    fn drop(&mut self) {
        self.release();
    }
}
