//! Passes the answers of operations to their connection.
//!
//! An operation is answered once, on any thread and perhaps before the call that began it returns. The answer goes into
//! this inbox. The connection looks there after each call, and is woken only when it waits, so an answer that is there at
//! once costs no task and no channel.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::Failure;
use rkv_kv::KvError;
use rkv_resp::Reply;

use super::lanes::Access;

/// Which operation an answer is for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    /// The operation's number on its connection.
    pub(crate) operation: u64,
    /// The slot of its request.
    pub(crate) slot: u64,
    /// Its place among the keys of that.
    pub(crate) part: u32,
    /// The hash of its key.
    pub(crate) key: u64,
    /// What it does with it.
    pub(crate) access: Access,
}

/// What an operation came to.
#[derive(Debug)]
pub(crate) enum Answer {
    /// GET: the value, if there is one.
    Value(Option<Bytes>),
    /// One key of DEL or EXISTS: whether it counts. One of MSET: whether it was written.
    Counts(Result<bool, KvError>),
    /// One key of MGET.
    Part(Result<Option<Bytes>, KvError>),
    /// Commands on a strong keyspace that were bundled: their replies, encoded.
    Bundle(Result<Bytes, Failure>),
    /// What was written at once has landed; false: it is lost.
    Landed(bool),
    /// Everything else.
    Reply(Reply),
}

/// The answers that one connection has not looked at yet.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    came: Mutex<Came>,
}

#[derive(Debug, Default)]
struct Came {
    answers: Vec<(Ticket, Answer)>,
    /// The connection, while it waits.
    waits: Option<Waker>,
}

impl Inbox {
    fn put(&self, ticket: Ticket, answer: Answer) {
        let mut came = self.came.lock();
        came.answers.push((ticket, answer));
        if let Some(waits) = came.waits.take() {
            drop(came);
            waits.wake();
        }
    }

    /// Moves all that came to `into`, which is empty.
    pub(crate) fn take(&self, into: &mut Vec<(Ticket, Answer)>) {
        debug_assert!(
            into.is_empty(),
            "answers are looked at before more are taken"
        );
        std::mem::swap(&mut self.came.lock().answers, into);
    }

    /// Ready when something is there; else the task is woken when something comes.
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut came = self.came.lock();
        if !came.answers.is_empty() {
            return Poll::Ready(());
        }
        match &mut came.waits {
            Some(waits) => waits.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

/// The duty to answer one operation. Forgetting it would leave the connection waiting for ever: dropped, it says so.
#[derive(Debug)]
pub(crate) struct Promise {
    inbox: Arc<Inbox>,
    ticket: Ticket,
    is_kept: bool,
}

impl Promise {
    pub(crate) fn new(inbox: Arc<Inbox>, ticket: Ticket) -> Promise {
        Promise {
            inbox,
            ticket,
            is_kept: false,
        }
    }

    /// Answers.
    pub(crate) fn keep(mut self, answer: Answer) {
        self.is_kept = true;
        self.inbox.put(self.ticket, answer);
    }

    /// Answers with a reply.
    pub(crate) fn reply(self, reply: Reply) {
        self.keep(Answer::Reply(reply));
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        if !self.is_kept {
            let text = match self.ticket.access {
                Access::Read => "TRYAGAIN the node gave the request up",
                Access::Write => {
                    "UNKNOWN the node gave the request up; the write may have been applied"
                }
            };
            self.inbox
                .put(self.ticket, Answer::Reply(Reply::error(text)));
        }
    }
}
