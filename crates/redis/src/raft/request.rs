//! One client request for a Raft keyspace, and the construction of its reply.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_groups::tracking::ClientId;
use rkv_groups::{Request, limited};
use rkv_resp::acl::Rules;
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply, table};
use rkv_types::command::waits_ms;

use super::batch::Batchable;
use super::watches::Watches;
use crate::clients::blocking_keys::BlockingKeys;
use crate::replies::command_reply;
use crate::scripting::functions;

/// One client request for a Raft keyspace.
#[derive(Debug)]
pub(crate) struct StrongRequest {
    pub(crate) keyspace: Arc<str>,
    pub(crate) protocol: Protocol,
    /// The ACL rules for its scripts. `None` allows everything.
    pub(crate) rules: Option<Arc<Rules>>,
    pub(crate) commands: Vec<Vec<Bytes>>,
    pub(crate) kind: RequestKind,
    /// Whether it goes to all shards of a keyspace that may have several.
    pub(crate) spans_shards: bool,
    /// CLIENT NO-TOUCH
    pub(crate) is_no_touch: bool,
    /// Whether it was admitted during a pause of writes.
    pub(crate) must_not_write: bool,
    pub(crate) observers: Observers,
}

/// The kind of a request, which determines how its reply is built.
#[derive(Debug)]
pub(crate) enum RequestKind {
    /// A single command, answered with its own reply.
    Command,
    /// A transaction, answered with an array.
    Transaction {
        /// The watches that it depends on.
        watches: Option<Arc<Watches>>,
        /// The number of leading commands that check watched keys.
        conditions: usize,
        /// Set if the transaction also has commands that the node executes. The reply is then only
        /// the array header.
        partial: Option<Arc<PartialReplies>>,
    },
    /// A WATCH. Its result is stored for EXEC.
    Watch(Arc<Watches>),
    /// A read of `__changes__` streams.
    Feed {
        /// Whether the keyspace retained changes. If not, the request is authorised for ordinary keys
        /// of those names.
        is_retained: bool,
    },
}

/// Who observes a client's request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Observers {
    /// The client's ID if it has tracking enabled, and whether it may cache the reply.
    pub(crate) tracking: Option<(ClientId, bool)>,
    /// The client's database, if monitors are shown the calls of its scripts.
    pub(crate) monitored_database: Option<usize>,
}

impl StrongRequest {
    pub(super) fn bytes(&self) -> usize {
        self.commands.iter().flatten().map(Bytes::len).sum()
    }

    /// Returns the commands, with the user's rules attached to scripts.
    pub(super) fn to_send(&self) -> Cow<'_, [Vec<Bytes>]> {
        let Some(rules) = &self.rules else {
            return Cow::Borrowed(&self.commands);
        };
        let commands = self.commands.iter();
        let limited = commands.map(|args| limited(args, || rules.text()));
        Cow::Owned(limited.collect())
    }

    pub(super) fn calls_function(&self) -> bool {
        self.commands.iter().any(|args| functions::is_call(args))
    }

    /// Returns whether the request could have been part of a
    /// [`PipelineBatch`](super::batch::PipelineBatch).
    pub(super) fn is_batchable(&self) -> bool {
        let spec = || table::command(self.commands.first()?.first()?);
        matches!(self.kind, RequestKind::Command)
            && spec().is_some_and(|spec| Batchable::of(spec.name).is_some())
    }

    /// Returns whether the request must not be combined with earlier ones.
    pub(super) fn starts_batch(&self) -> bool {
        match &self.kind {
            RequestKind::Command => self.is_exclusive(),
            RequestKind::Transaction { watches, .. } => watches.is_some(),
            RequestKind::Watch(_) | RequestKind::Feed { .. } => true,
        }
    }

    /// Returns whether the request must not be combined with any other.
    pub(super) fn is_exclusive(&self) -> bool {
        self.spans_shards || self.is_feed_read() || self.waits_ms().is_some()
    }

    pub(crate) fn is_feed_read(&self) -> bool {
        matches!(self.kind, RequestKind::Feed { .. })
    }

    /// Returns the timeout of a blocking command, or `None` if the request does not block.
    pub(crate) fn waits_ms(&self) -> Option<u64> {
        match self.kind {
            RequestKind::Command | RequestKind::Feed { .. } => waits_ms(&self.commands[0]),
            _ => None,
        }
    }

    /// Turns the watches of a transaction into conditions. Call this once all earlier requests have
    /// completed.
    pub(super) fn prepare(&mut self) {
        if let RequestKind::Transaction {
            watches,
            conditions,
            ..
        } = &mut self.kind
            && let Some(watches) = watches.take()
        {
            let tokens = watches.take_tokens();
            *conditions = tokens.len();
            let commands = std::mem::take(&mut self.commands);
            self.commands = Request::unless_changed(&tokens, commands);
        }
    }

    /// Consumes this request's share of `replies` and builds the client's reply.
    pub(super) fn reply(&self, replies: &mut impl Iterator<Item = Bytes>) -> Reply {
        let mut share = replies.take(self.commands.len());
        let (conditions, partial) = match &self.kind {
            RequestKind::Command | RequestKind::Feed { .. } => {
                return command_reply(share.next().unwrap_or_default());
            }
            RequestKind::Watch(watches) => {
                let reply = share.next().unwrap_or_default();
                return watches.record(&reply, &self.commands[0][1..]);
            }
            RequestKind::Transaction {
                conditions,
                partial,
                ..
            } => (*conditions, partial),
        };
        let satisfied = share.by_ref().take(conditions).filter(|it| it == "+OK\r\n");
        if satisfied.count() < conditions {
            share.for_each(drop);
            return Reply::NullArray;
        }
        if let Some(partial) = partial {
            return partial.commit(share);
        }
        let mut all = BytesMut::new();
        write_length(b'*', self.commands.len() - conditions, &mut all);
        share.for_each(|reply| all.extend_from_slice(&reply));
        Reply::Written(all.freeze())
    }

    /// Returns the keys that the request waits for, or `None` if it does not block.
    pub(crate) fn blocking_keys(&self) -> Option<BlockingKeys> {
        self.waits_ms()?;
        BlockingKeys::of(&self.keyspace, self.commands.first()?)
    }
}

/// The replies of a Raft keyspace to its share of a transaction's commands.
#[derive(Debug)]
pub(crate) struct PartialReplies {
    /// The number of commands in the whole transaction.
    total: usize,
    /// `None` unless the commands have committed.
    replies: Mutex<Option<VecDeque<Bytes>>>,
}

impl PartialReplies {
    pub(crate) fn new(total: usize) -> PartialReplies {
        let replies = Mutex::default();
        PartialReplies { total, replies }
    }

    pub(crate) fn is_committed(&self) -> bool {
        self.replies.lock().is_some()
    }

    /// Removes the next reply. `None` unless the commands have committed.
    pub(crate) fn take_next(&self) -> Option<Bytes> {
        Some(
            self.replies
                .lock()
                .as_mut()?
                .pop_front()
                .unwrap_or_default(),
        )
    }

    /// Stores the replies, and returns the array header of the reply to EXEC.
    fn commit(&self, replies: impl Iterator<Item = Bytes>) -> Reply {
        *self.replies.lock() = Some(replies.collect());
        array_header(self.total)
    }
}

/// Returns the start of an array whose elements follow as separate replies.
pub(crate) fn array_header(length: usize) -> Reply {
    let mut header = BytesMut::new();
    write_length(b'*', length, &mut header);
    Reply::Written(header.freeze())
}
