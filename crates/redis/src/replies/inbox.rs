//! Delivers the results of operations to their connection.
//!
//! An operation completes exactly once, on any thread, possibly before the call that started it
//! returns. Its result goes into the inbox. The connection checks the inbox after each call and is
//! woken only if it is waiting, so an inline result needs no task and no channel.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::Failure;
use rkv_kv::{Caller, KvError};
use rkv_resp::Reply;
use rkv_ring::Slot;

use super::list::ListReply;

/// How an operation accesses its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Identifies the operation that a result belongs to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    /// The operation's sequence number on its connection.
    pub(crate) operation: u64,
    /// The reply queue entry of its request.
    pub(crate) slot: u64,
    /// The index of its key within the request.
    pub(crate) part: u32,
    /// The hash slot of its key.
    pub(crate) hash_slot: Slot,
    /// The hash of its key.
    pub(crate) key: u64,
    /// Whether it reads or writes the key.
    pub(crate) access: Access,
}

impl Ticket {
    /// Returns the ticket of a write that is not ordered by hash slot.
    pub(crate) fn unordered(operation: u64, slot: u64, part: u32) -> Ticket {
        Ticket {
            operation,
            slot,
            part,
            hash_slot: Slot(0),
            key: 0,
            access: Access::Write,
        }
    }
}

/// The result of an operation.
#[derive(Debug)]
pub(crate) enum OpResult {
    /// GET: the value, if there is one.
    Value(Option<Bytes>),
    /// For one key of DEL or EXISTS, whether it counts. For one key of MSET, whether it was
    /// written.
    Counts(Result<bool, KvError>),
    /// One key of MGET.
    Part(Result<Option<Bytes>, KvError>),
    /// The encoded replies to a batch on a Raft keyspace.
    Batch(Result<Bytes, Failure>),
    /// Whether the flush of the inline writes succeeded.
    Flushed(bool),
    /// The elements of a collection, which already count against the memory budget.
    List(Box<ListReply>),
    /// The reply to any other command.
    Reply(Reply),
}

/// The results that a connection has not processed yet.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    read_steps: AtomicU64,
    /// The address of the connection's client. `None` for the commands of a script.
    client: Option<SocketAddr>,
}

#[derive(Debug, Default)]
struct InboxState {
    results: Vec<(Ticket, OpResult)>,
    /// The connection's waker, while it is waiting.
    waker: Option<Waker>,
}

impl Inbox {
    pub(crate) fn of_client(address: SocketAddr) -> Inbox {
        Inbox {
            client: Some(address),
            ..Inbox::default()
        }
    }

    fn put(&self, ticket: Ticket, result: OpResult) {
        let mut state = self.state.lock();
        state.results.push((ticket, result));
        if let Some(waker) = state.waker.take() {
            drop(state);
            waker.wake();
        }
    }

    /// Records the cost of a read that was evaluated on the connection's runtime.
    pub(crate) fn add_read_steps(&self, steps: u64) {
        self.read_steps.fetch_add(steps, Ordering::Relaxed);
    }

    /// Returns the cost of those reads since the last call.
    pub(crate) fn take_read_steps(&self) -> u64 {
        self.read_steps.swap(0, Ordering::Relaxed)
    }

    /// Moves all results to `into`, which must be empty.
    pub(crate) fn take(&self, into: &mut Vec<(Ticket, OpResult)>) {
        debug_assert!(into.is_empty(), "earlier results must be processed first");
        std::mem::swap(&mut self.state.lock().results, into);
    }

    /// Returns `Ready` if there are results. Otherwise the next result wakes the task.
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.results.is_empty() {
            return Poll::Ready(());
        }
        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

/// Completes one operation. If dropped unused, it replies with an error so that the connection does
/// not wait forever.
#[derive(Debug)]
pub(crate) struct ReplyHandle {
    inbox: Arc<Inbox>,
    ticket: Ticket,
    is_completed: bool,
}

impl ReplyHandle {
    pub(crate) fn new(inbox: Arc<Inbox>, ticket: Ticket) -> ReplyHandle {
        ReplyHandle {
            inbox,
            ticket,
            is_completed: false,
        }
    }

    /// Returns the origin of the request, for the log of the ring's changes.
    pub(crate) fn caller(&self) -> Caller {
        self.inbox.client.map_or(Caller::Node, Caller::Redis)
    }

    pub(crate) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// Returns the position of the request among those of its connection, counted from 1.
    pub(crate) fn position(&self) -> u64 {
        self.ticket.slot + 1
    }

    /// Completes the operation with a result.
    pub(crate) fn complete(mut self, result: OpResult) {
        self.is_completed = true;
        self.inbox.put(self.ticket, result);
    }

    /// Completes the operation with a reply.
    pub(crate) fn reply(self, reply: Reply) {
        self.complete(OpResult::Reply(reply));
    }
}

impl Drop for ReplyHandle {
    fn drop(&mut self) {
        if !self.is_completed {
            let text = match self.ticket.access {
                Access::Read => "TRYAGAIN the node aborted the request",
                Access::Write => {
                    "UNKNOWN the node aborted the request; the write may have been applied"
                }
            };
            self.inbox
                .put(self.ticket, OpResult::Reply(Reply::error(text)));
        }
    }
}
