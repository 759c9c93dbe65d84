//! INCR and related commands: a counter CRDT that several nodes can increment concurrently.
//!
//! Each boot of a node owns one element of the counter, which holds the sum of that boot's
//! increments and has no other writer. The node reads it with a quorum and writes the new sum. It
//! runs one such round per key at a time, and batches the increments that arrive meanwhile into the
//! next round. Each sum therefore includes all acknowledged increments.
//!
//! A write with an unknown outcome may arrive late and would overwrite a later sum. Its element is
//! therefore retired, whether or not the write took effect, and the next increment starts a new
//! one.
//!
//! A read may miss a write that a fallback acknowledged, and a partial read (see `sloppy`) may miss
//! any write. The element is then continued only if the read returns exactly its last write. After
//! a partial read, the element must also have been started since the last change of the ring or of
//! a member's liveness. Otherwise the counter may have been deleted in between, unseen.
//!
//! - `elements`: the element of each counter that this boot writes.
//! - `sum`: the replies and the new sum of a round.
//! - `cutoff`, `consolidation`: move the elements that nobody writes any more into the base value.

mod consolidation;
mod cutoff;
mod elements;
mod sum;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, Kind, Version};
use rkv_quorum::outcome::{ErrorKind, PutOutcome, QuorumError};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy, majority};
use rkv_quorum::put::WriteOp;
use rkv_ring::Preflist;
use rkv_vnode::Fault;

use super::plan::Intent;
use super::read::{CollectionReader, ElementQuery};
use super::sloppy::{for_write, has_fallback};
use super::write::{ChangeOutcome, CollectionWriter, ElementPuts};
use super::{ElementSelection, KeyRead, KeyType, element_location, key_location};
use crate::clock::ClockGuard;
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::RecordStore;

pub(crate) use consolidation::Consolidator;
use elements::{OwnElement, OwnElements, SloppyWrite};
pub(super) use sum::add_up;

const TEXT: Collection = Collection::Text;

/// The result of an increment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncrementResult {
    /// The counter's new value.
    Number(i64),
    /// The key is not a string.
    OtherType,
    /// The key is a string, but not a 64-bit integer.
    NoNumber,
    /// The result would not fit in 64 bits.
    Overflow,
}

/// A pending increment.
struct Increment {
    by: i64,
    until_ms: u64,
    done: Done<Result<IncrementResult, KvError>>,
}

/// The increments in progress on this node, and the elements that it writes.
#[derive(Default)]
struct State {
    /// For each store key with a round in progress, the increments queued for the next round.
    waiting: BTreeMap<Bytes, Vec<Increment>>,
    elements: OwnElements,
}

impl State {
    /// Queues the increment if a round is in progress for `key`. Otherwise returns it, and the
    /// caller must start a round.
    fn enqueue(&mut self, key: &Bytes, increment: Increment) -> Option<Increment> {
        match self.waiting.get_mut(key) {
            Some(waiting) => waiting.push(increment),
            None => {
                self.waiting.insert(key.clone(), Vec::new());
                return Some(increment);
            }
        }
        None
    }

    /// Takes the queued increments. If there are none, marks the key as idle.
    fn next(&mut self, key: &Bytes) -> Vec<Increment> {
        let waiting = self.waiting.get_mut(key);
        let next = waiting.map(std::mem::take).unwrap_or_default();
        if next.is_empty() {
            self.waiting.remove(key);
        }
        next
    }
}

/// A batch of increments that is written as one sum.
struct Round {
    keyspace: Keyspace,
    key: Bytes,
    store_key: Bytes,
    policy: PutPolicy,
    began_ms: u64,
    until_ms: u64,
    increments: Vec<Increment>,
    /// The element that the round writes.
    element: OwnElement,
    /// The key's preference list, if the read was partial.
    partial_under: Option<Arc<Preflist>>,
}

component! {
    /// Increments the counters of keyspaces that have them enabled.
    pub struct CounterStore {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
        writer: Arc<CollectionWriter>,
        consolidator: Arc<Consolidator>,
    }
    state {
        state: Mutex<State>,
    }
}

impl CounterStore {
    /// Adds `by` to the counter `key` and calls `done` with the new value.
    pub fn add(
        self: &Arc<Self>,
        keyspace: &Keyspace,
        key: &[u8],
        by: i64,
        done: Done<Result<IncrementResult, KvError>>,
    ) {
        if keyspace.strings != StringMode::Counted {
            let error = KvError::NotCounted(keyspace.name.clone());
            return self.records.reject(Op::Put, error, done);
        }
        let store_key = key_location(keyspace, key).key;
        let until_ms = self.node.now_ms() + keyspace.defaults.timeout_ms;
        let increment = Increment { by, until_ms, done };
        let first = self.state.lock().enqueue(&store_key, increment);
        if let Some(first) = first {
            let key = Bytes::copy_from_slice(key);
            self.start_round(keyspace.clone(), (key, store_key), vec![first]);
        }
    }

    fn start_round(
        self: &Arc<Self>,
        keyspace: Keyspace,
        (key, store_key): (Bytes, Bytes),
        increments: Vec<Increment>,
    ) {
        let soonest = increments.iter().map(|it| it.until_ms).min();
        let mut round = Round {
            policy: PutPolicy {
                n: 1,
                w: 1,
                pw: 0,
                timeout_ms: 0,
            },
            element: self.state.lock().elements.get(&store_key),
            keyspace,
            key,
            store_key,
            began_ms: self.node.now_ms(),
            until_ms: soonest.unwrap_or(0),
            increments,
            partial_under: None,
        };
        match self.policy_to_count(&round) {
            Ok(policy) => round.policy = policy,
            Err(error) => return self.fail_round(round, error),
        }
        self.read_number(round);
    }

    /// Returns a policy with at least a majority write quorum, regardless of the keyspace settings.
    /// Read and write quorums must intersect, because a stale sum would undo acknowledged
    /// increments.
    fn policy_to_count(&self, round: &Round) -> Result<PutPolicy, KvError> {
        let (view, keyspace) = (self.node.view(), &round.keyspace);
        self.records
            .may_write_elements(&view, keyspace, &round.key, 0)?;
        let options = PutOptions::default();
        let policy = PutPolicy::new(&options, &keyspace.defaults, view.ring().replicas)?;
        let policy = policy.with_majority(&keyspace.defaults);
        self.records
            .reachable(&round.key, Some(policy.n))
            .check(policy)?;
        Ok(policy)
    }

    fn read_number(self: &Arc<Self>, round: Round) {
        let PutPolicy { n, w, .. } = round.policy;
        let reachable = self.records.reachable(&round.key, Some(n));
        let keyspace = for_write(&round.keyspace, round.policy, reachable).into_owned();
        let options = GetOptions {
            n: Some(u32::from(n)),
            timeout_ms: Some(round.left_ms(self.node.now_ms()).max(1)),
            ..GetOptions::default()
        };
        let (counters, key) = (self.clone(), round.key.clone());
        let element = element_location(&keyspace, &key, TEXT, &self.element_name(&round.element));
        let query = ElementQuery {
            probe: Some(element.key),
            ..ElementSelection::All.into()
        };
        let callback = Box::new(move |key_read: Result<KeyRead, KvError>| match key_read {
            Ok(key_read) => counters.number_read(round, key_read),
            Err(KvError::NotListed { .. }) => {
                let counted = (0, usize::from(w));
                let error = QuorumError::of_put(ErrorKind::Timeout, counted, false);
                counters.fail_round(round, error.into());
            }
            Err(error) => counters.fail_round(round, error),
        });
        let callback = self.writer.dated(callback);
        self.reader
            .read_elements(&keyspace, &key, query, &options, callback);
    }

    fn number_read(self: &Arc<Self>, mut round: Round, mut key_read: KeyRead) {
        let head = key_read.head.as_ref().map(|head| *head.version());
        let (head, wall_ms) = (head.unwrap_or_default(), self.node.wall_ms());
        round.partial_under = key_read
            .is_partial
            .then(|| self.node.preflist(&round.key).1);
        let version = key_read.probed.and_then(|it| it.linked_collection());
        let is_cut_off = version.is_some_and(|it| it.time <= cutoff::highest(&key_read))
            && self.node.host().fault() != Fault::CutoffIgnored;
        if is_cut_off || !round.may_continue(&head, key_read.probed.as_ref(), wall_ms) {
            round.element = self.state.lock().elements.retire(&round.store_key);
        }
        if self.consolidator.is_oversized(&key_read) && key_read.what == KeyType::String {
            self.consolidator.request(&round.keyspace, &round.key);
        }
        key_read.newest = key_read.probed.map_or(0, |it| it.newest());
        let name = self.element_name(&round.element);
        let by: Vec<i64> = round.increments.iter().map(|it| it.by).collect();
        let (replies, write) = add_up(&key_read, &name, &by);
        let planned = write.and_then(|(sum, intent)| {
            let plan = self.writer.plan(&round.keyspace, &key_read, TEXT, intent)?;
            Some((sum, plan))
        });
        let Some((sum, plan)) = planned else {
            return self.added(round, replies);
        };
        let element = plan.element(Some(sum.clone()));
        let puts = ElementPuts {
            keyspace: round.keyspace.clone(),
            key: round.key.clone(),
            elements: vec![(name, Some(sum))],
            plan,
            policy: round.policy,
            until_ms: round.until_ms,
            is_known: true,
        };
        let needs_ttl = key_read.what == KeyType::Nothing && round.keyspace.ttl_ms.is_some();
        let (counters, ttl_of) = (self.clone(), needs_ttl.then(|| round.keyspace.clone()));
        let mut done: Done<ChangeOutcome> = Box::new(move |outcome| {
            counters.sum_written(round, element, outcome.into_result(), replies)
        });
        if let Some(keyspace) = ttl_of {
            done = (self.writer).then_update_ttl(keyspace, puts.key.clone(), Intent::Add, done);
        }
        self.writer.execute(puts, done);
    }

    /// Returns the name of one of this boot's elements.
    fn element_name(&self, element: &OwnElement) -> Bytes {
        let (boot, number) = (self.clock.next_stamp().boot, element.number);
        let name = [&boot.to_be_bytes()[..], &number.to_be_bytes()].concat();
        Bytes::from(name)
    }

    fn sum_written(
        self: &Arc<Self>,
        round: Round,
        write_op: WriteOp,
        put: Result<PutOutcome, KvError>,
        replies: Vec<IncrementResult>,
    ) {
        // A consolidation no longer waits for this write, and may have replaced its element.
        let is_late = self.node.now_ms() > round.began_ms + self.consolidator.max_increment_ms();
        let put = put.and_then(|put| match is_late {
            true => Err(
                QuorumError::of_put(ErrorKind::Timeout, (0, round.policy.w.into()), true).into(),
            ),
            false => Ok(put),
        });
        match put {
            Ok(put) => {
                let element = round.element_after(&put);
                (self.state.lock().elements).written(&round.store_key, element);
                if has_fallback(&put.replicas) && round.partial_under.is_none() {
                    self.confirm(&round, &write_op, put.stamp);
                }
                self.added(round, replies);
            }
            Err(error) => {
                if error.was_maybe_applied() {
                    self.state.lock().elements.retire(&round.store_key);
                }
                self.fail_round(round, error);
            }
        }
    }

    /// Merges a sum that a fallback has acknowledged into a majority of the owners. Every later
    /// read then shows it, so this node need not remember the write.
    fn confirm(self: &Arc<Self>, round: &Round, write_op: &WriteOp, stamp: Timestamp) {
        let name = self.element_name(&round.element);
        let location = element_location(&round.keyspace, &round.key, TEXT, &name);
        let pw = majority(round.policy.n);
        let (counters, store_key) = (self.clone(), round.store_key.clone());
        let done = Box::new(move |put: Result<PutOutcome, KvError>| {
            if put.is_ok() {
                counters.state.lock().elements.confirm(&store_key, stamp);
            }
        });
        let write = (WriteOp::Merge(write_op.stamped(stamp)), stamp);
        (self.records).start_put_at(location, write, PutPolicy { pw, ..round.policy }, done);
    }

    /// Returns the number of counters for which this node remembers a write or a retired element.
    #[doc(hidden)]
    pub fn remembered(&self) -> usize {
        self.state.lock().elements.len()
    }

    /// Returns the number of consolidations that this node has completed.
    #[doc(hidden)]
    pub fn consolidations(&self) -> u64 {
        self.consolidator.completed()
    }

    /// Consolidates every counter that all members increment, again and again. For the simulator.
    #[doc(hidden)]
    pub fn consolidate_eagerly(&self) {
        self.consolidator.set_eager();
    }

    fn added(self: &Arc<Self>, round: Round, replies: Vec<IncrementResult>) {
        let replies = replies.into_iter().map(Ok).collect();
        self.finish_round(round, replies);
    }

    fn fail_round(self: &Arc<Self>, round: Round, error: KvError) {
        let replies = round.increments.iter().map(|_| Err(error.clone()));
        let replies = replies.collect();
        self.finish_round(round, replies);
    }

    fn finish_round(
        self: &Arc<Self>,
        round: Round,
        replies: Vec<Result<IncrementResult, KvError>>,
    ) {
        let next = self.state.lock().next(&round.store_key);
        for (increment, reply) in round.increments.into_iter().zip(replies) {
            (increment.done)(reply);
        }
        if !next.is_empty() {
            self.start_round(round.keyspace, (round.key, round.store_key), next);
        }
    }
}

impl Round {
    /// Returns whether a read is known to show the latest state of the round's element. `stored` is
    /// the element's version in that read.
    fn may_continue(&self, head: &Version, stored: Option<&Version>, wall_ms: u64) -> bool {
        let is_visible = stored.is_some_and(|stored| head.holds(stored, wall_ms));
        let Some(last) = &self.element.sloppy_write else {
            // A replica of an earlier release may store a sum without its metadata record.
            let is_live = |stored: &Version| {
                let created = stored.linked_collection().map_or(0, |it| it.time);
                stored.kind() == Some(Kind::Value) && created > head.buries(wall_ms)
            };
            return self.partial_under.is_none() && (is_visible || !stored.is_some_and(is_live));
        };
        let is_same_view = |now| {
            last.preflist
                .as_ref()
                .is_some_and(|it| Arc::ptr_eq(it, now))
        };
        is_visible
            && stored.and_then(Version::stamp) == Some(last.stamp)
            && self.partial_under.as_ref().is_none_or(is_same_view)
    }

    /// Returns the state of the round's element once its sum has been written by `put`.
    fn element_after(&self, put: &PutOutcome) -> OwnElement {
        let is_sloppy = has_fallback(&put.replicas) || self.partial_under.is_some();
        OwnElement {
            number: self.element.number,
            sloppy_write: is_sloppy.then(|| SloppyWrite {
                stamp: put.stamp,
                preflist: self.partial_under.clone(),
            }),
        }
    }

    fn left_ms(&self, now_ms: u64) -> u64 {
        self.until_ms.saturating_sub(now_ms)
    }
}

#[cfg(test)]
mod tests;
