//! Decides when each write may be sent, and how long a write that was given up holds its keys.
//!
//! Waiting for every earlier write limits a key to one write per round trip. The [`Discipline`] of
//! a write says whether that can be avoided.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use rkv_messages::batch::{KeyResult, read_results};
use rkv_messages::request::{Remedy, Reply};
use rkv_ring::NodeName;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{KeyId, Superseded, WrittenKeys};
use crate::dispatch::calls::Response;

/// How long a settled quorum write with an unknown outcome still holds its keys. It may be stored
/// on a minority, which the next write need not reach, so that write's timestamp must be higher
/// from the start. This is the default of the nodes' `max_drift_ms`.
const CLOCK_DRIFT: Duration = Duration::from_millis(500);

/// Identifies a write. A later call has a higher number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct TicketNumber(u64);

/// The quorum that a put or delete requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct WriteQuorum {
    pub(crate) n: Option<u32>,
    pub(crate) w: Option<u32>,
    pub(crate) pw: Option<u32>,
}

/// How a write shares its keys with the writes that are still in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Discipline {
    /// A command that a leader or executor runs in the order of arrival. It follows earlier
    /// commands on their connection, without waiting for their replies.
    Pipelined,
    /// A put or delete in a Raft keyspace. Redirects and large values can reorder the requests that
    /// a node forwards, so it waits for all earlier writes. None is skipped, because watches report
    /// each.
    Serial,
    /// A put or delete in a quorum keyspace. Restamps can reorder those even on one coordinator, so
    /// it waits for all earlier writes. Of the waiting ones with the same quorum, only the last is
    /// sent, and its reply acknowledges all.
    Overwrite(WriteQuorum),
    /// A batch of puts, which waits for all earlier writes to its keys.
    Batch,
}

/// The next step of a write.
#[derive(Debug)]
pub(crate) enum Turn {
    /// Send it to any node.
    Free,
    /// Send it to this node, which has the earlier writes.
    Follow(NodeName),
    /// Ask again once this completes.
    Wait(oneshot::Receiver<()>),
    /// Never send it.
    Superseded(Superseded),
}

/// The unsettled writes of one client.
#[derive(Debug, Default)]
pub(crate) struct WriteQueues {
    last_number: TicketNumber,
    writes: HashMap<TicketNumber, Write>,
    queues: HashMap<KeyId, KeyQueue>,
    /// The writes whose callers have left, by the time at which they release their keys.
    releases: BTreeSet<(Instant, TicketNumber)>,
    /// The outcomes of superseded writes, until their callers leave.
    superseded: HashMap<TicketNumber, Superseded>,
}

/// The writes to one key.
#[derive(Debug, Default)]
struct KeyQueue {
    all: Numbers,
    /// Those that no later write may [follow](Write::followable_node).
    blocking: Numbers,
}

/// A sorted set that needs no allocation for a key's only write.
#[derive(Debug, Default)]
struct Numbers(SmallVec<[TicketNumber; 2]>);

impl Numbers {
    fn set(&mut self, number: TicketNumber, is_member: bool) {
        match (self.0.binary_search(&number), is_member) {
            (Err(at), true) => self.0.insert(at, number),
            (Ok(at), false) => drop(self.0.remove(at)),
            _ => {}
        }
    }

    fn before(&self, number: TicketNumber) -> &[TicketNumber] {
        &self.0[..self.0.partition_point(|other| *other < number)]
    }

    fn first_after(&self, number: TicketNumber) -> Option<TicketNumber> {
        let at = self.0.partition_point(|other| *other <= number);
        self.0.get(at).copied()
    }
}

#[derive(Debug)]
struct Write {
    keys: WrittenKeys,
    discipline: Discipline,
    /// Whether a session keeps all attempts but one from being executed.
    is_in_session: bool,
    /// The time after which no node starts, restamps or forwards it.
    deadline: Instant,
    stage: Stage,
    /// The nodes that have yet to reply to an attempt, the latest last.
    pending_at: SmallVec<[NodeName; 1]>,
    /// The nodes that may have received an attempt on a connection that was then lost.
    lost_at: Vec<NodeName>,
    /// When an attempt was last found to be settled with an unknown outcome.
    unknown_since: Option<Instant>,
    /// The earlier writes that this one supersedes, in order.
    supersedes: Vec<TicketNumber>,
    waiter: Option<oneshot::Sender<()>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has not had a turn yet.
    Queued,
    /// It has left its key's queue, and shares the outcome of a later write.
    Superseded,
    /// It had its first turn at this time.
    Started(Instant),
    /// Its caller has left, and it releases its keys at this time.
    GivenUp(Instant),
}

impl Write {
    /// Returns the node to which later writes may be sent before this one has its reply.
    fn followable_node(&self) -> Option<&NodeName> {
        let is_followable =
            self.discipline == Discipline::Pipelined && matches!(self.stage, Stage::Started(_));
        self.pending_at.last().filter(|_| is_followable)
    }

    fn is_settled(&self) -> bool {
        self.pending_at.is_empty() && self.lost_at.is_empty()
    }

    fn may_be_applied(&self) -> bool {
        !self.is_settled() || self.unknown_since.is_some()
    }

    /// Returns how long it holds its keys after it is settled with an unknown outcome.
    fn hold_time(&self) -> Duration {
        match self.discipline {
            Discipline::Pipelined | Discipline::Serial => Duration::ZERO,
            Discipline::Overwrite(_) | Discipline::Batch => CLOCK_DRIFT,
        }
    }

    /// Returns when it releases its keys if it is not sent again. `None` if it does so at once.
    fn release_time(&self) -> Option<Instant> {
        let settled_at = match self.is_settled() {
            true => self.unknown_since?,
            false => self.deadline,
        };
        Some(settled_at + self.hold_time())
    }

    fn watch(&mut self) -> oneshot::Receiver<()> {
        let (waiter, change) = oneshot::channel();
        self.waiter = Some(waiter);
        change
    }

    fn wake(&mut self) {
        // Dropping the sender completes its receiver.
        self.waiter = None;
    }
}

impl WriteQueues {
    /// Queues a write behind all earlier ones to its keys.
    pub(crate) fn enter(
        &mut self,
        keys: &WrittenKeys,
        discipline: Discipline,
        is_in_session: bool,
        now: Instant,
        deadline: Instant,
    ) -> TicketNumber {
        self.release_due(now);
        self.last_number.0 += 1;
        let number = self.last_number;
        let write = Write {
            keys: keys.clone(),
            discipline,
            is_in_session,
            deadline,
            stage: Stage::Queued,
            pending_at: SmallVec::new(),
            lost_at: Vec::new(),
            unknown_since: None,
            supersedes: self.supersede_last(keys, discipline).unwrap_or_default(),
            waiter: None,
        };
        self.writes.insert(number, write);
        self.requeue(number);
        number
    }

    /// Takes the last write to a key out of its queue, if a new one can be sent in its place.
    /// Returns it, after those that it has superseded itself.
    fn supersede_last(
        &mut self,
        keys: &WrittenKeys,
        discipline: Discipline,
    ) -> Option<Vec<TicketNumber>> {
        let (Discipline::Overwrite(_), [key]) = (discipline, &keys.0[..]) else {
            return None;
        };
        let queue = self.queues.get_mut(key)?;
        let number = *queue.all.0.last()?;
        let last = self.writes.get_mut(&number)?;
        if last.stage != Stage::Queued || last.discipline != discipline {
            return None;
        }
        last.stage = Stage::Superseded;
        queue.all.set(number, false);
        queue.blocking.set(number, false);
        let mut superseded = std::mem::take(&mut last.supersedes);
        superseded.push(number);
        Some(superseded)
    }

    /// Returns the next step of a write. `may_follow` decides whether it is sent to the node of the
    /// earlier writes, of which the first started at the given time, or waits for their replies.
    pub(crate) fn turn(
        &mut self,
        number: TicketNumber,
        now: Instant,
        may_follow: impl Fn(&NodeName, Instant) -> bool,
    ) -> Turn {
        self.release_due(now);
        self.release_overdue_before(number, now);
        if let Some(outcome) = self.superseded.get(&number) {
            return Turn::Superseded(outcome.clone());
        }
        let turn = self.turn_to_send(number, may_follow);
        // A write in a session is gone once an attempt has succeeded, which its caller learns next.
        let Some(write) = self.writes.get_mut(&number) else {
            return Turn::Free;
        };
        let Some(turn) = turn else {
            return Turn::Wait(write.watch());
        };
        if write.stage == Stage::Queued {
            write.stage = Stage::Started(now);
        }
        turn
    }

    /// Returns where a write may be sent, or `None` if it must wait.
    fn turn_to_send(
        &self,
        number: TicketNumber,
        may_follow: impl Fn(&NodeName, Instant) -> bool,
    ) -> Option<Turn> {
        let write = self.writes.get(&number)?;
        if write.stage == Stage::Superseded {
            return None;
        }
        let mut followed: Option<&NodeName> = None;
        for queue in write.keys.0.iter().filter_map(|key| self.queues.get(key)) {
            let earlier = queue.all.before(number);
            let Some((first, previous)) = earlier.first().zip(earlier.last()) else {
                continue;
            };
            let is_blocked = !queue.blocking.before(number).is_empty();
            if is_blocked || write.discipline != Discipline::Pipelined {
                return None;
            }
            let node = self.writes.get(previous)?.followable_node()?;
            let Stage::Started(since) = self.writes.get(first)?.stage else {
                return None;
            };
            if *followed.get_or_insert(node) != node || !may_follow(node, since) {
                return None;
            }
        }
        Some(followed.cloned().map_or(Turn::Free, Turn::Follow))
    }

    /// Records that an attempt has been queued for `node`, which applies it only before `deadline`.
    pub(crate) fn record_attempt(
        &mut self,
        number: TicketNumber,
        node: &NodeName,
        deadline: Instant,
    ) {
        if let Some(write) = self.writes.get_mut(&number) {
            write.pending_at.push(node.clone());
            write.deadline = write.deadline.max(deadline);
            self.requeue(number);
        }
    }

    /// Records the outcome of an attempt.
    pub(crate) fn record_response(
        &mut self,
        number: TicketNumber,
        node: &NodeName,
        response: &Response,
        now: impl FnOnce() -> Instant,
    ) {
        let Some(write) = self.writes.get_mut(&number) else {
            return;
        };
        if let Some(at) = write.pending_at.iter().position(|other| other == node) {
            write.pending_at.remove(at);
        }
        match response {
            Response::NotSent => {}
            Response::Lost => write.lost_at.push(node.clone()),
            Response::Reply(_, reply, body) => match &**reply {
                Reply::Refused(error) if error.remedy != Remedy::Unknown => {}
                Reply::Refused(_) => write.unknown_since = Some(now()),
                _ if write.discipline == Discipline::Batch && has_unknown_result(body) => {
                    write.unknown_since = Some(now());
                }
                reply if write.is_settled() || write.is_in_session => {
                    return self.remove(number, Some(reply));
                }
                // A custom retry policy has repeated it, and the earlier attempt may still follow.
                _ => {}
            },
        }
        self.review(number);
    }

    /// Records that the process to which the connections to `node` led has exited.
    pub(crate) fn record_exit(&mut self, node: &NodeName, now: Instant) {
        let mut affected = Vec::new();
        for (number, write) in &mut self.writes {
            if write.lost_at.contains(node) {
                write.lost_at.retain(|other| other != node);
                write.unknown_since = Some(now);
                affected.push(*number);
            }
        }
        affected.into_iter().for_each(|number| self.review(number));
    }

    /// Returns whether a write is unsettled because of `node`.
    pub(crate) fn depends_on(&self, node: &NodeName) -> bool {
        let mut writes = self.writes.values();
        writes.any(|write| write.pending_at.contains(node) || write.lost_at.contains(node))
    }

    /// Returns a notification of the next change of a write, or `None` if it is settled.
    pub(crate) fn watch_unsettled(
        &mut self,
        number: TicketNumber,
    ) -> Option<oneshot::Receiver<()>> {
        let write = self.writes.get_mut(&number)?;
        (!write.is_settled()).then(|| write.watch())
    }

    /// Records that the caller of a write has returned or was cancelled.
    pub(crate) fn leave(&mut self, number: TicketNumber) {
        match self.writes.contains_key(&number) {
            true => self.schedule_release(number),
            false => drop(self.superseded.remove(&number)),
        }
    }

    /// Follows a change of the attempts of a write.
    fn review(&mut self, number: TicketNumber) {
        let Some(write) = self.writes.get_mut(&number) else {
            return;
        };
        write.wake();
        match write.stage {
            Stage::GivenUp(_) => self.schedule_release(number),
            _ => self.requeue(number),
        }
    }

    fn schedule_release(&mut self, number: TicketNumber) {
        let Some(write) = self.writes.get_mut(&number) else {
            return;
        };
        let Some(release_at) = write.release_time() else {
            return self.remove(number, None);
        };
        if let Stage::GivenUp(before) = write.stage {
            self.releases.remove(&(before, number));
        }
        write.stage = Stage::GivenUp(release_at);
        self.releases.insert((release_at, number));
        self.requeue(number);
    }

    fn release_due(&mut self, now: Instant) {
        while let Some(&(release_at, number)) = self.releases.first()
            && release_at <= now
        {
            self.remove(number, None);
        }
    }

    /// Releases the keys that a write is waiting for from earlier writes that have timed out, but
    /// whose futures are neither polled nor dropped.
    fn release_overdue_before(&mut self, number: TicketNumber, now: Instant) {
        let Some(write) = self.writes.get(&number) else {
            return;
        };
        let is_overdue = |first: &TicketNumber| {
            let first = self.writes.get(first);
            first.is_some_and(|first| now >= first.deadline + first.hold_time())
        };
        let queues = write.keys.0.iter().filter_map(|key| self.queues.get(key));
        let firsts = queues.filter_map(|queue| queue.all.before(number).first().copied());
        let overdue: Vec<TicketNumber> = firsts.filter(is_overdue).collect();
        overdue
            .into_iter()
            .for_each(|first| self.remove(first, None));
    }

    /// Forgets a write. `reply` is its acknowledgement, if it has one.
    fn remove(&mut self, number: TicketNumber, reply: Option<&Reply>) {
        let Some(mut write) = self.writes.remove(&number) else {
            return;
        };
        if let Stage::GivenUp(release_at) = write.stage {
            self.releases.remove(&(release_at, number));
        }
        let mut superseded = std::mem::take(&mut write.supersedes);
        superseded.retain(|earlier| self.writes.contains_key(earlier));
        if reply.is_some() || write.may_be_applied() {
            for earlier in superseded {
                self.writes.remove(&earlier);
                self.superseded
                    .insert(earlier, reply.cloned().map(Box::new));
            }
        } else if let Some(last) = superseded.pop()
            && let Some(successor) = self.writes.get_mut(&last)
        {
            successor.stage = Stage::Queued;
            successor.supersedes = superseded;
            self.requeue(last);
        }
        for key in &write.keys.0 {
            let Entry::Occupied(mut queue) = self.queues.entry(*key) else {
                continue;
            };
            queue.get_mut().all.set(number, false);
            queue.get_mut().blocking.set(number, false);
            if queue.get().all.0.is_empty() {
                queue.remove();
            } else {
                queue.get().wake_after(number, &mut self.writes);
            }
        }
    }

    /// Updates the queues of a write's keys to its state.
    fn requeue(&mut self, number: TicketNumber) {
        let Some(write) = self.writes.get(&number) else {
            return;
        };
        let is_blocking = write.followable_node().is_none();
        for key in write.keys.0.clone() {
            let queue = self.queues.entry(key).or_default();
            queue.all.set(number, true);
            queue.blocking.set(number, is_blocking);
            if !is_blocking {
                queue.wake_after(number, &mut self.writes);
            }
        }
    }
}

impl KeyQueue {
    /// Wakes the writes that a change of the write `number` may have unblocked.
    fn wake_after(&self, number: TicketNumber, writes: &mut HashMap<TicketNumber, Write>) {
        let candidates = [
            self.blocking.0.first().copied(),
            self.all.first_after(number),
        ];
        for candidate in candidates.into_iter().flatten() {
            if let Some(write) = writes.get_mut(&candidate) {
                write.wake();
            }
        }
    }
}

/// Returns whether the reply to a batch leaves the outcome for a key open.
fn has_unknown_result(body: &bytes::Bytes) -> bool {
    let is_unknown = |result: &KeyResult| matches!(result, KeyResult::Failed(error) if error.remedy == Remedy::Unknown);
    read_results(body.clone()).map_or(true, |results| results.iter().any(is_unknown))
}

#[cfg(test)]
mod tests;
