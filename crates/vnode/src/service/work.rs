//! The work that a replica of a user-defined service has the host run outside its lock.

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};

use super::failure::Failure;
use super::job::{FinishedJob, Job, JobResult};
use super::scheduled::Delivery;
use crate::reply::ReplyTo;

/// Work that the host starts once it holds no lock.
pub enum Work {
    /// Run a handler, then deliver [`Completion::Job`].
    Job(Box<Job>),
    /// Run a future.
    Future(BoxFuture),
    /// Run a future until the call's deadline, and reply with its result.
    DeferredReply {
        to: ReplyTo,
        future: BoxFuture<Result<Bytes, HandlerError>>,
        until_ms: u64,
    },
    /// Send a message, then deliver [`Completion::Delivery`].
    Delivery(Delivery),
}

/// The result of [`Work`].
pub enum Completion {
    /// A handler has returned.
    Job(Box<FinishedJob>),
    /// The delivery of the message under this store key has ended.
    Delivery(Bytes, Result<(), Failure>),
}

impl Completion {
    /// Returns whether a command or a delivery has failed.
    pub(crate) fn has_failed(&self) -> bool {
        match self {
            Completion::Job(job) => {
                matches!(&job.result, JobResult::Command(outcome) if outcome.error().is_some())
            }
            Completion::Delivery(_, result) => result.is_err(),
        }
    }
}
