//! Makes `update` progress under contention.
//!
//! A client's updates of one key do not compete. They wait in a queue, which one task serves in
//! groups: it reads the value, passes it through the closure of each caller in turn, and writes the
//! result with one compare-and-swap. The closures run in their callers' tasks.
//!
//! ```text
//! caller --Waiter--> queue --> task --Turn--> caller --Proposal--> task --Verdict--> caller
//! ```
//!
//! Different clients do compete. A failed swap returns the current value, so the loser retries
//! within one round trip, while the winner needs two for its next group. After a second failure the
//! task backs off for a random multiple of the time that the attempts took. That time grows with
//! the number of competitors, so many clients spread out at once instead of overloading the leader.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::swap::Swap;
use super::{GET, Strong};
use crate::error::{Error, Result};
use crate::retry::random_delay;

/// Maximum number of updates in one swap. A longer group would conflict more often.
const MAX_GROUP: usize = 64;
/// The number of consecutive swaps before the task backs off.
const SWAPS_PER_READ: usize = 2;
/// Maximum number of times that consecutive conflicts double the backoff.
const MAX_DOUBLINGS: u32 = 4;
/// Maximum backoff after conflicts.
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// How long a caller whose future is not being polled may delay the others.
const MIN_PATIENCE: Duration = Duration::from_millis(100);

/// A keyspace and a key.
type QueueKey = (Arc<str>, Bytes);

/// The waiting updates of a client. A key has an entry while its task runs.
#[derive(Default)]
pub(crate) struct UpdateQueues(Mutex<BTreeMap<QueueKey, VecDeque<Waiter>>>);

/// A caller that waits for its turn.
struct Waiter {
    deadline: Instant,
    /// How long the task waits for the proposal if other callers are waiting.
    patience: Duration,
    turn: oneshot::Sender<Result<Turn>>,
}

/// The value that a caller is to change.
struct Turn {
    current: Option<Bytes>,
    proposal: oneshot::Sender<Proposal>,
}

/// A caller's changed value.
struct Proposal {
    value: Bytes,
    ttl_ms: Option<u64>,
    verdict: oneshot::Sender<Verdict>,
}

enum Verdict {
    Done(Result<()>),
    /// Nothing was written, and the caller gets another turn.
    Retry(oneshot::Receiver<Result<Turn>>),
}

/// A caller whose proposal is part of the next swap.
struct Proposer {
    deadline: Instant,
    patience: Duration,
    verdict: oneshot::Sender<Verdict>,
}

impl<V> Strong<V> {
    /// Atomically replaces the encoded value with the one that `change` derives from it.
    pub(super) async fn update_bytes<R>(
        &self,
        key: Bytes,
        mut change: impl FnMut(Option<&Bytes>) -> Result<(R, Bytes)>,
    ) -> Result<R> {
        let (limit, ttl_ms) = (self.client.timeout_for(self.timeout)?, self.ttl_ms()?);
        let deadline = Instant::now() + limit;
        let mut next_turn = self.enqueue(&key, deadline, MIN_PATIENCE);
        loop {
            let turn = match timeout_at(deadline, next_turn).await {
                Ok(Ok(Err(Error::Timeout(_)))) | Err(_) => return Err(Error::Timeout(limit)),
                Ok(Ok(turn)) => turn?,
                Ok(Err(_)) if Instant::now() >= deadline => return Err(Error::Timeout(limit)),
                Ok(Err(_)) => return Err(Error::Unreachable(SHUT_DOWN.to_owned())),
            };
            let started = Instant::now();
            let (result, value) = change(turn.current.as_ref())?;
            let (verdict, decided) = oneshot::channel();
            let proposal = Proposal {
                value,
                ttl_ms,
                verdict,
            };
            // The queue may write through the handle of another caller.
            self.client.writes.add();
            if turn.proposal.send(proposal).is_err() {
                next_turn = self.enqueue(&key, deadline, MIN_PATIENCE + 2 * started.elapsed());
                continue;
            }
            next_turn = match timeout_at(deadline, decided).await {
                Ok(Ok(Verdict::Done(done))) => return done.map(|()| result),
                Ok(Ok(Verdict::Retry(next_turn))) => next_turn,
                Ok(Err(_)) => return Err(Error::Unknown(SHUT_DOWN.to_owned())),
                Err(_) => return Err(Error::Unknown(Error::Timeout(limit).to_string())),
            };
        }
    }

    /// Joins the queue of `key`, and starts its task if there is none.
    fn enqueue(
        &self,
        key: &Bytes,
        deadline: Instant,
        patience: Duration,
    ) -> oneshot::Receiver<Result<Turn>> {
        let (turn, next_turn) = oneshot::channel();
        let waiter = Waiter {
            deadline,
            patience,
            turn,
        };
        let (inner, id) = (self.client.inner(), (self.keyspace.clone(), key.clone()));
        match inner.updates.0.lock().entry(id.clone()) {
            Entry::Occupied(mut queue) => {
                queue.get_mut().push_back(waiter);
                return next_turn;
            }
            Entry::Vacant(queue) => queue.insert([waiter].into()),
        };
        let task = QueueTask {
            values: Strong::new(self.client.clone(), &self.keyspace),
            id,
            owns_queue: true,
            isolated: 0,
        };
        inner.runtime.spawn(task.run());
        next_turn
    }
}

const SHUT_DOWN: &str = "the client's runtime has shut down";

/// Serves the queue of one key.
struct QueueTask {
    values: Strong<()>,
    id: QueueKey,
    owns_queue: bool,
    /// The number of next updates that are written alone, because one of them is invalid.
    isolated: usize,
}

impl QueueTask {
    async fn run(mut self) {
        let mut conflicts = 0;
        while let Some(group) = self.take_group() {
            let started = Instant::now();
            let losers = self.serve(group).await;
            let Some(deadline) = losers.iter().map(|it| it.deadline).min() else {
                conflicts = 0;
                continue;
            };
            if let Some(queue) = self.queues().lock().get_mut(&self.id) {
                losers.into_iter().rev().for_each(|it| queue.push_front(it));
            }
            conflicts = MAX_DOUBLINGS.min(conflicts + 1);
            let backoff = (started.elapsed() * (1 << conflicts)).min(MAX_BACKOFF);
            // Leave time for further attempts.
            sleep(random_delay(backoff.min((deadline - Instant::now()) / 2))).await;
        }
    }

    fn queues(&self) -> &Mutex<BTreeMap<QueueKey, VecDeque<Waiter>>> {
        &self.values.client.inner().updates.0
    }

    /// Dequeues the next callers. If there are none, removes the queue and returns `None`.
    fn take_group(&mut self) -> Option<Vec<Waiter>> {
        let size = if self.isolated > 0 { 1 } else { MAX_GROUP };
        self.isolated = self.isolated.saturating_sub(1);
        let mut queues = self.values.client.inner().updates.0.lock();
        let queue = queues.get_mut(&self.id)?;
        let now = Instant::now();
        let waiters = std::iter::from_fn(|| queue.pop_front());
        let live = waiters.filter(|it| !it.turn.is_closed() && it.deadline > now);
        let group: Vec<Waiter> = live.take(size).collect();
        if group.is_empty() {
            queues.remove(&self.id);
            self.owns_queue = false;
            return None;
        }
        Some(group)
    }

    /// Returns a handle whose calls end at the latest of `deadlines`.
    fn until(&self, deadlines: impl Iterator<Item = Instant>) -> Strong<()> {
        let left = deadlines.max().map(|it| it - Instant::now());
        let left = left.unwrap_or_default().max(Duration::from_millis(1));
        self.values.within(left)
    }

    /// Tries to apply the updates of a group. Returns the callers that need another turn.
    async fn serve(&mut self, mut group: Vec<Waiter>) -> Vec<Waiter> {
        let key = self.id.1.clone();
        let values = self.until(group.iter().map(|it| it.deadline));
        // The read follows the start of every update in the group, so an update that changes
        // nothing needs no write.
        let mut before = match values.read(GET, &key).await {
            Ok(before) => before,
            Err(error) => {
                for waiter in group {
                    let _ = waiter.turn.send(Err(error.clone()));
                }
                return Vec::new();
            }
        };
        for _ in 0..SWAPS_PER_READ {
            let (proposers, after, ttl_ms) = self.collect(group, before.clone()).await;
            let values = self.until(proposers.iter().map(|it| it.deadline));
            let swapped = match after == before && ttl_ms.is_none() {
                true => Ok(Swap::Done),
                false => values.swap(&key, (before, after), ttl_ms).await,
            };
            match swapped {
                Ok(Swap::Conflict(current)) => (before, group) = (current, retry(proposers)),
                Err(Error::Invalid { .. }) if proposers.len() > 1 => {
                    self.isolated = proposers.len();
                    return retry(proposers);
                }
                done => {
                    let done = done.map(drop);
                    for proposer in proposers {
                        let _ = proposer.verdict.send(Verdict::Done(done.clone()));
                    }
                    return Vec::new();
                }
            }
        }
        group
    }

    /// Gives each caller its turn. Returns those that made a proposal, the final value and its TTL.
    async fn collect(
        &self,
        group: Vec<Waiter>,
        mut value: Option<Bytes>,
    ) -> (Vec<Proposer>, Option<Bytes>, Option<u64>) {
        let (mut proposers, mut ttl_ms, is_alone) = (Vec::new(), None, group.len() == 1);
        for waiter in group {
            let (proposal, proposed) = oneshot::channel();
            let current = value.clone();
            let _ = waiter.turn.send(Ok(Turn { current, proposal }));
            let limits = (waiter.deadline, waiter.patience);
            if let Some(proposal) = self.proposal(proposed, limits, is_alone).await {
                (value, ttl_ms) = (Some(proposal.value), proposal.ttl_ms.or(ttl_ms));
                proposers.push(Proposer {
                    deadline: waiter.deadline,
                    patience: waiter.patience,
                    verdict: proposal.verdict,
                });
            }
        }
        (proposers, value, ttl_ms)
    }

    /// Waits for a caller's proposal. `None` if the caller has failed, or is slow while others
    /// wait. A slow caller joins the queue again.
    async fn proposal(
        &self,
        mut proposed: oneshot::Receiver<Proposal>,
        (deadline, patience): (Instant, Duration),
        is_alone: bool,
    ) -> Option<Proposal> {
        loop {
            if let Ok(proposal) = timeout(patience, &mut proposed).await {
                return proposal.ok();
            }
            let has_queue = self
                .queues()
                .lock()
                .get(&self.id)
                .is_some_and(|it| !it.is_empty());
            if !is_alone || has_queue || Instant::now() >= deadline {
                proposed.close();
                return proposed.try_recv().ok();
            }
        }
    }
}

impl Drop for QueueTask {
    fn drop(&mut self) {
        if self.owns_queue {
            self.queues().lock().remove(&self.id);
        }
    }
}

/// Tells the callers that their proposals were not written, and returns them as waiters.
fn retry(proposers: Vec<Proposer>) -> Vec<Waiter> {
    let again = |proposer: Proposer| {
        let (turn, next_turn) = oneshot::channel();
        let _ = proposer.verdict.send(Verdict::Retry(next_turn));
        Waiter {
            deadline: proposer.deadline,
            patience: proposer.patience,
            turn,
        }
    };
    proposers.into_iter().map(again).collect()
}
