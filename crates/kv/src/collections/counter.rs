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

mod elements;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Kind, Object, Version};
use rkv_quorum::outcome::{ErrorKind, PutOutcome, QuorumError};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy, majority};
use rkv_quorum::put::WriteOp;
use rkv_ring::Preflist;

use super::read::{CollectionReader, ElementQuery};
use super::sloppy::{for_write, has_fallback, renewal};
use super::text::{beneath, counted, number_of, sum_of};
use super::{ElementSelection, KeyRead, KeyType, element_location, key_location};
use crate::clock::ClockGuard;
use crate::environment::Done;
use crate::error::KvError;
use crate::expire::{ExpiryChange, ExpiryCondition, KeyExpiry};
use crate::keyspace::{Keyspace, StringMode};
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::store::RecordStore;

use elements::{OwnElement, OwnElements, SloppyWrite};

const TEXT: Collection = Collection::Text;
/// Maximum number of retries after replicas reject a sum.
const MAX_RETRIES: u8 = 20;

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
    until_ms: u64,
    increments: Vec<Increment>,
    /// The element that the round writes.
    element: OwnElement,
    tries: u8,
    tried: Option<UncertainWrite>,
    /// Set if a fallback acknowledged a write of this round, so that the next read may miss it.
    used_fallback: bool,
    /// The key's preference list, if the latest read was partial.
    partial_under: Option<Arc<Preflist>>,
}

/// A write that missed its quorum but may have reached some replicas.
struct UncertainWrite {
    collection: CollectionVersion,
    /// The element's value before the write.
    before: i128,
    error: KvError,
}

/// A sum to write, and the replies to send once it is written.
struct Sum {
    name: Bytes,
    /// The element's value before the write.
    before: i128,
    /// The timestamp of the element's last write.
    last_stamp: Option<Timestamp>,
    more: i128,
    replies: Vec<IncrementResult>,
    /// The expiry time to set, if this write creates the key in a keyspace with a default TTL.
    ends_ms: Option<u64>,
}

component! {
    /// Increments the counters of keyspaces that have them enabled.
    pub struct CounterStore {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        records: Arc<RecordStore>,
        reader: Arc<CollectionReader>,
        expiry: Arc<KeyExpiry>,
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
            until_ms: soonest.unwrap_or(0),
            increments,
            tries: 0,
            tried: None,
            used_fallback: false,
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
        let w = policy.w.max(majority(policy.n));
        let policy = PutPolicy { w, ..policy };
        self.records
            .reachable(&round.key, Some(policy.n))
            .check(policy)?;
        Ok(policy)
    }

    fn read_number(self: &Arc<Self>, round: Round) {
        let PutPolicy { n, w, .. } = round.policy;
        let reachable = self.records.reachable(&round.key, Some(n));
        let keyspace = for_write(&round.keyspace, round.policy, reachable);
        let usual = keyspace.defaults.r.unwrap_or(majority(n));
        let options = GetOptions {
            n: Some(u32::from(n)),
            r: Some(u32::from(usual.max(n + 1 - w).min(n))),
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
        self.reader
            .read_elements(&keyspace, &key, query, &options, callback);
    }

    fn number_read(self: &Arc<Self>, mut round: Round, key_read: KeyRead) {
        let wall_ms = self.node.wall_ms();
        let head = key_read.head.as_ref().map(|head| *head.version());
        let head = head.unwrap_or_default();
        round.partial_under = key_read
            .is_partial
            .then(|| self.node.preflist(&round.key).1);
        let is_continued = match &round.tried {
            // The earlier attempt is void if the key has been deleted, overwritten or flushed since.
            Some(tried) => {
                let flushed = self.node.view().floors().of(round.keyspace.id);
                tried.collection.time > head.buries(wall_ms).max(flushed)
            }
            None => round.may_continue(&head, key_read.probed.as_ref(), wall_ms),
        };
        if !is_continued {
            round.element = self.state.lock().elements.retire(&round.store_key);
            round.tried = None;
        }
        let stored = key_read.probed.filter(|_| is_continued);
        let name = self.element_name(&round.element);
        let stored_sum = key_read.parts.iter().find(|(part, _)| *part == name);
        let element_collection = stored_sum
            .and(stored)
            .and_then(|stored| stored.linked_collection());
        let stored_sum = stored_sum.map_or(0, |(_, sum)| sum_of(sum));
        // The element has no other writer, so any change in it stems from the earlier attempt.
        let before = round
            .tried
            .as_ref()
            .map_or(stored_sum, |tried| tried.before);
        let by: Vec<i64> = round.increments.iter().map(|it| it.by).collect();
        let (replies, more) = add_up(&key_read, stored_sum - before, &by);
        let Some(more) = more else {
            return match round.tried.take() {
                Some(tried) => self.fail_round(round, tried.error),
                None => self.added(round, replies),
            };
        };
        let is_new = head.collection_at(wall_ms).is_none() && !head.is_live(wall_ms);
        let sum = Sum {
            name,
            before,
            last_stamp: stored.and_then(|stored| stored.stamp()),
            more,
            replies,
            ends_ms: round.keyspace.ends_ms(wall_ms).filter(|_| is_new),
        };
        // An element keeps its version. A newer one could be above a DEL that the read has missed.
        if let Some(collection) = element_collection.filter(|_| round.tries == 0) {
            return self.write_sum(round, sum, collection);
        }
        if key_read.is_partial {
            return self.begin_number(round, sum, (renewal(key_read.head, wall_ms), head));
        }
        let above = key_read
            .head
            .unwrap_or_else(|| Object::tombstone(Timestamp::default()));
        let write_op = match head.collection_at(wall_ms) {
            Some(collection) if collection.of == TEXT && round.tries == 0 => {
                return self.write_sum(round, sum, collection);
            }
            // A replica has reaped the counter or considers it expired. Add another collection
            // version, which keeps the existing ones live.
            Some(collection) if collection.of == TEXT => WriteOp::Text { above },
            None if head.is_live(wall_ms) => WriteOp::Text { above },
            _ => WriteOp::Birth {
                of: TEXT,
                floor: head.all_seen(),
            },
        };
        self.begin_number(round, sum, (write_op, head));
    }

    /// Returns the name of one of this boot's elements.
    fn element_name(&self, element: &OwnElement) -> Bytes {
        let (boot, number) = (self.clock.next_stamp().boot, element.number);
        let name = [&boot.to_be_bytes()[..], &number.to_be_bytes()].concat();
        Bytes::from(name)
    }

    fn begin_number(
        self: &Arc<Self>,
        mut round: Round,
        sum: Sum,
        (write_op, head): (WriteOp, Version),
    ) {
        let stamp = match self.clock.stamp_above(head.all_seen()) {
            Ok(stamp) => stamp,
            Err(error) => return self.fail_round(round, error),
        };
        let location = key_location(&round.keyspace, &round.key);
        let (policy, counters) = (round.policy_at(self.node.now_ms()), self.clone());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                round.used_fallback |= has_fallback(&put.replicas);
                let time = put.stamp.time;
                counters.write_sum(round, sum, CollectionVersion::new(time, TEXT));
            }
            // The metadata write alone does not change the count.
            Err(KvError::Quorum(error)) => {
                let counted = (error.got, error.needed);
                let error = QuorumError::of_put(error.kind, counted, false);
                counters.fail_round(round, error.into());
            }
            Err(error) => counters.fail_round(round, error),
        });
        self.records
            .start_put_at(location, (write_op, stamp), policy, callback);
    }

    fn write_sum(self: &Arc<Self>, mut round: Round, sum: Sum, collection: CollectionVersion) {
        let seen = sum
            .last_stamp
            .max(Some(Timestamp::last_of(collection.time)));
        let stamp = match self.clock.stamp_above(seen) {
            Ok(stamp) => stamp,
            Err(error) => return self.fail_round(round, error),
        };
        let location = element_location(&round.keyspace, &round.key, TEXT, &sum.name);
        let body = Some(Bytes::copy_from_slice(
            &(sum.before + sum.more).to_be_bytes(),
        ));
        let (policy, counters) = (round.policy_at(self.node.now_ms()), self.clone());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                let (key, element) = (&round.store_key, round.element_after(&put));
                counters.state.lock().elements.written(key, element);
                counters.end_number(&round, sum.ends_ms);
                counters.added(round, sum.replies);
            }
            Err(error) => {
                let is_refused = matches!(&error, KvError::Quorum(error) if error.kind == ErrorKind::QuorumNotMet);
                let may_go_on =
                    round.tries < MAX_RETRIES && round.left_ms(counters.node.now_ms()) > 0;
                if error.was_maybe_applied() {
                    let (before, error) = (sum.before, error.clone());
                    round.tried = Some(UncertainWrite {
                        collection,
                        before,
                        error,
                    });
                }
                if !(is_refused && may_go_on) {
                    return counters.fail_round(round, error);
                }
                round.tries += 1;
                counters
                    .node
                    .defer(&counters, move |counters| counters.read_number(round));
            }
        });
        self.records.start_put_at(
            location,
            (
                WriteOp::Part {
                    birth: collection,
                    body,
                },
                stamp,
            ),
            policy,
            callback,
        );
    }

    /// Applies the keyspace's default TTL to a new counter. The increment stands even if this write
    /// fails.
    fn end_number(&self, round: &Round, at_ms: Option<u64>) {
        if at_ms.is_some() {
            let when = ExpiryCondition::Unset;
            let (ending, options) = (ExpiryChange { at_ms, when }, PutOptions::default());
            self.expiry.change(
                &round.keyspace,
                &round.key,
                ending,
                &options,
                Box::new(drop),
            );
        }
    }

    fn added(self: &Arc<Self>, round: Round, replies: Vec<IncrementResult>) {
        let replies = replies.into_iter().map(Ok).collect();
        self.finish_round(round, replies);
    }

    fn fail_round(self: &Arc<Self>, mut round: Round, error: KvError) {
        let error = match round.tried.take() {
            Some(tried) => {
                self.state.lock().elements.retire(&round.store_key);
                tried.error
            }
            None => error,
        };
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
            // The owners may store a sum without the metadata record that makes it visible.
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
        let is_sloppy =
            self.used_fallback || has_fallback(&put.replicas) || self.partial_under.is_some();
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

    fn policy_at(&self, now_ms: u64) -> PutPolicy {
        PutPolicy {
            timeout_ms: self.left_ms(now_ms),
            ..self.policy
        }
    }
}

/// Applies the increments in order. Returns the reply to each and their total, which is `None` if
/// there is nothing to write. `seen` is the share of the value read that stems from an earlier
/// attempt.
fn add_up(key_read: &KeyRead, seen: i128, by: &[i64]) -> (Vec<IncrementResult>, Option<i128>) {
    let all = |reply| (vec![reply; by.len()], None);
    if matches!(key_read.what, KeyType::Collection(_)) {
        return all(IncrementResult::OtherType);
    }
    let Some(number) = beneath(key_read).map_or(Some(0), |text| number_of(text)) else {
        return all(IncrementResult::NoNumber);
    };
    let before = i128::from(number) + counted(key_read) - seen;
    let (mut now, mut is_counted) = (before, false);
    let add = |by: &i64| match i64::try_from(now + i128::from(*by)) {
        Ok(number) => {
            (now, is_counted) = (i128::from(number), true);
            IncrementResult::Number(number)
        }
        Err(_) => IncrementResult::Overflow,
    };
    let replies = by.iter().map(add).collect();
    (replies, is_counted.then_some(now - before))
}

#[cfg(test)]
mod tests;
