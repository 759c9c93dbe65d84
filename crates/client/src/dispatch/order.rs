//! Makes a client's writes to a key take effect in the order of its calls.
//!
//! Each write takes a [`Ticket`] for its keys when it is called, and is sent only on its
//! [turn](Ticket::turn). A write whose caller has left keeps its place until it is *settled*, which
//! means that no node can still start, restamp or forward it. That is so once:
//!
//! - its node has replied;
//! - that node's process has exited;
//! - its timeout has passed. Nodes count it from the time of sending, even if they were paused.
//!
//! [`queues`] makes the decisions.

mod queues;

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::request::Reply;
use rkv_ring::NodeName;
use rkv_ring::keyspace::DEFAULT_NAME;
use smallvec::{SmallVec, smallvec};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

pub(super) use queues::{Discipline, TicketNumber, Turn, WriteQueues, WriteQuorum};

/// Interval at which a waiting write checks the conditions that only the passing of time changes.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Identifies a key of a keyspace, machine or service, by a hash with a secret seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct KeyId(u64);

impl KeyId {
    fn of(scope: Option<&str>, key: &[u8]) -> KeyId {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        KeyId(HASHER.hash_one((scope.unwrap_or(DEFAULT_NAME), key)))
    }
}

/// The distinct keys that an operation writes. Their `scope` is the name of a keyspace, machine or
/// service, or `None` for the default keyspace.
#[derive(Debug, Clone, Default)]
pub(crate) struct WrittenKeys(SmallVec<[KeyId; 2]>);

impl WrittenKeys {
    pub(crate) fn one(scope: Option<&str>, key: &[u8]) -> WrittenKeys {
        WrittenKeys(smallvec![KeyId::of(scope, key)])
    }

    pub(crate) fn all<'a>(
        scope: Option<&str>,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> WrittenKeys {
        let mut ids: SmallVec<_> = keys.into_iter().map(|key| KeyId::of(scope, key)).collect();
        ids.sort_unstable();
        ids.dedup();
        WrittenKeys(ids)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A write's place among the other writes to its keys. Dropping it gives the write up.
pub(super) struct Ticket<'a> {
    queues: &'a Mutex<WriteQueues>,
    pub(super) number: TicketNumber,
    deadline: Instant,
}

impl<'a> Ticket<'a> {
    /// Queues a write that is called at `now`, and is not sent after `deadline`.
    pub(super) fn take(
        queues: &'a Mutex<WriteQueues>,
        keys: &WrittenKeys,
        discipline: Discipline,
        is_in_session: bool,
        (now, deadline): (Instant, Instant),
    ) -> Ticket<'a> {
        let number = queues
            .lock()
            .enter(keys, discipline, is_in_session, now, deadline);
        Ticket {
            queues,
            number,
            deadline,
        }
    }

    /// Returns whether the write may be sent now. See [`WriteQueues::turn`].
    pub(super) fn turn(
        &self,
        now: Instant,
        may_follow: impl Fn(&NodeName, Instant) -> bool,
    ) -> Turn {
        self.queues.lock().turn(self.number, now, may_follow)
    }

    /// Waits until the write may get another [turn](Ticket::turn), at most until its deadline.
    pub(super) async fn wait(&self, change: &mut oneshot::Receiver<()>) {
        let recheck_at = self.deadline.min(Instant::now() + RECHECK_INTERVAL);
        // The caller checks the state again, whatever has ended the wait.
        let _ = timeout_at(recheck_at, change).await;
    }

    /// Waits until the write is settled, so that its caller's next steps cannot be overtaken by it.
    pub(super) async fn settled(&self) {
        while Instant::now() < self.deadline {
            let Some(mut change) = self.queues.lock().watch_unsettled(self.number) else {
                return;
            };
            self.wait(&mut change).await;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.queues.lock().leave(self.number);
    }
}

/// The outcome of a put or delete that a later one has replaced before it was sent: the reply that
/// has acknowledged that write, or `None` if its outcome is unknown.
pub(super) type Superseded = Option<Box<Reply>>;
