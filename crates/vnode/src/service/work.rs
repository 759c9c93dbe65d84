//! The work that a replica of a user-defined service has the host run outside its lock.

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};

use super::job::{FinishedJob, Job};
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
    Delivery(Bytes, Result<(), String>),
}
