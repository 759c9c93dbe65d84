//! Work that a replica hands to its driver, because it runs user code or reads much from the store.
//!
//! A task owns its inputs and does not touch the replica. Its result returns as an event, so the
//! groups stay deterministic, and heartbeats and other groups continue however long it takes.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rkv_storage::fetch::Read;

use crate::event::{Event, Writer};

/// Returns whether a task has used its time slice. A task that consists of several steps then
/// returns early.
pub type ShouldYield<'a> = &'a dyn Fn() -> bool;

/// The expected duration of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskLength {
    /// Usually shorter than a switch to another thread, but without any bound.
    Short,
    /// Milliseconds or more.
    Long,
}

type Work = Box<dyn FnOnce(ShouldYield<'_>) -> Box<dyn Any + Send> + Send>;

/// A piece of work for any thread.
pub struct Task {
    pub(crate) by: Writer,
    pub(crate) length: TaskLength,
    /// Whether it runs the handler of a service, which may block for ever.
    pub(crate) is_handler: bool,
    pub(crate) work: Work,
    /// A driver may ignore this, at the cost of waiting for the reads later.
    pub(crate) awaits: Option<AwaitedReads>,
}

/// The reads that should be fetched before a task runs.
pub(crate) struct AwaitedReads {
    pub(crate) reads: Vec<Read>,
    /// The size of the request that waits for them.
    pub(crate) held_bytes: usize,
}

/// The result of a [`Task`].
pub struct TaskResult {
    pub(crate) by: Writer,
    /// The output, whose type only the replica knows, or the panic.
    output: std::thread::Result<Box<dyn Any + Send>>,
}

impl Task {
    /// Returns the expected duration.
    pub fn length(&self) -> TaskLength {
        self.length
    }

    /// Runs the task and returns the event that completes it. A panic outside user code is resumed
    /// when that event is processed.
    pub fn run(self, should_yield: ShouldYield<'_>) -> Event {
        let Task { by, work, .. } = self;
        let output = catch_unwind(AssertUnwindSafe(|| work(should_yield)));
        Event::TaskDone(TaskResult { by, output })
    }
}

impl TaskResult {
    /// Returns the output, or resumes the task's panic.
    pub(crate) fn into_output<T: 'static>(self) -> T {
        let output = self.output.unwrap_or_else(|panic| resume_unwind(panic));
        *output
            .downcast()
            .expect("the tasks of one writer have one type of output")
    }
}
