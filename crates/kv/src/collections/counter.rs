//! INCR and related commands: a counter CRDT that several nodes can increment concurrently.
//!
//! Each boot of a node owns one element of the counter, which holds the sum of that boot's
//! increments and has no other writer. The node reads it with a quorum and writes the new sum. It
//! runs one such round per key at a time, and batches the increments that arrive meanwhile into the
//! next round. Each sum therefore includes all acknowledged increments.
//!
//! A write with an unknown outcome may arrive late and would overwrite a later sum. Its element is
//! therefore retired, whether or not the write took effect, and the next increment starts a new
//! one. The same applies after a fallback acknowledged the write, because the next read may miss
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Object, Version};
use rkv_quorum::outcome::{ErrorKind, PutOutcome, QuorumError};
use rkv_quorum::policy::{GetOptions, PutOptions, PutPolicy, majority};
use rkv_quorum::put::WriteOp;
use rkv_quorum::tally::Role;

use super::text::{beneath, counted, number_of, sum_of};
use super::{ElementSelection, KeyRead, KeyType, place_of, place_of_key};
use crate::error::KvError;
use crate::expire::{ExpiryChange, ExpiryCondition};
use crate::keyspace::{Keyspace, StringMode};
use crate::metrics::Op;
use crate::node_core::{Done, NodeCore};

const TEXT: Collection = Collection::Text;
/// Maximum number of retries after replicas reject a sum.
const MAX_RETRIES: u8 = 20;
/// Maximum number of keys with their own element number. Beyond it, all keys switch to a new
/// element.
const MAX_KEY_OVERRIDES: usize = 10_000;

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

/// The counter increments in progress on this node.
#[derive(Default)]
pub(crate) struct CounterQueues(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each store key with a round in progress, the increments queued for the next round.
    waiting: BTreeMap<Bytes, Vec<Increment>>,
    /// The current element number of each key that has retired an element.
    overrides: BTreeMap<Bytes, u32>,
    /// The current element number of all other keys.
    usual: u32,
    /// The highest element number allocated so far.
    last: u32,
}

impl CounterQueues {
    /// Queues the increment if a round is in progress for `key`. Otherwise returns it, and the
    /// caller must start a round.
    fn enqueue(&self, key: &Bytes, increment: Increment) -> Option<Increment> {
        let mut state = self.0.lock();
        match state.waiting.get_mut(key) {
            Some(waiting) => waiting.push(increment),
            None => {
                state.waiting.insert(key.clone(), Vec::new());
                return Some(increment);
            }
        }
        None
    }

    /// Takes the queued increments. If there are none, marks the key as idle.
    fn next(&self, key: &Bytes) -> Vec<Increment> {
        let mut state = self.0.lock();
        let waiting = state.waiting.get_mut(key);
        let next = waiting.map(std::mem::take).unwrap_or_default();
        if next.is_empty() {
            state.waiting.remove(key);
        }
        next
    }

    /// Returns the number of the element that this boot writes next.
    fn part(&self, key: &Bytes) -> u32 {
        let state = self.0.lock();
        state.overrides.get(key).copied().unwrap_or(state.usual)
    }

    /// Retires the key's current element, so that it is never written again.
    fn retire_element(&self, key: &Bytes) {
        let mut state = self.0.lock();
        state.last += 1;
        if state.overrides.len() >= MAX_KEY_OVERRIDES {
            state.usual = state.last;
            state.overrides.clear();
        } else {
            let next = state.last;
            state.overrides.insert(key.clone(), next);
        }
    }
}

/// A batch of increments that is written as one sum.
struct Round {
    keyspace: Keyspace,
    key: Bytes,
    whole: Bytes,
    policy: PutPolicy,
    until_ms: u64,
    increments: Vec<Increment>,
    tries: u8,
    tried: Option<UncertainWrite>,
    /// Set if a fallback acknowledged a write of this round, so that the next read may miss it.
    used_fallback: bool,
}

/// A write that missed its quorum but may have reached some replicas.
struct UncertainWrite {
    birth: CollectionVersion,
    /// The element's value before the write.
    before: i128,
    error: KvError,
}

/// A sum to write, and the replies to send once it is written.
struct Sum {
    name: Bytes,
    /// The element's value before the write.
    before: i128,
    more: i128,
    replies: Vec<IncrementResult>,
    /// The expiry time to set, if this write creates the key in a keyspace with a default TTL.
    ends_ms: Option<u64>,
}

impl NodeCore {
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
            return self.reject(Op::Put, error, done);
        }
        let whole = place_of_key(keyspace, key).key;
        let until_ms = self.now_ms() + keyspace.defaults.timeout_ms;
        let increment = Increment { by, until_ms, done };
        if let Some(first) = self.numbers().enqueue(&whole, increment) {
            let key = Bytes::copy_from_slice(key);
            self.start_round(keyspace.clone(), (key, whole), vec![first]);
        }
    }

    fn start_round(
        self: &Arc<Self>,
        keyspace: Keyspace,
        (key, whole): (Bytes, Bytes),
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
            keyspace,
            key,
            whole,
            until_ms: soonest.unwrap_or(0),
            increments,
            tries: 0,
            tried: None,
            used_fallback: false,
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
        let (view, keyspace) = (self.view(), &round.keyspace);
        self.may_write(&view, keyspace, &round.key, 0)?;
        if self.joins() && view.ring().members.len() == 1 {
            return Err(KvError::Joins(keyspace.name.clone()));
        }
        let options = PutOptions::default();
        let policy = PutPolicy::new(&options, &keyspace.defaults, view.ring().replicas)?;
        let w = policy.w.max(majority(policy.n));
        let (_, preflist) = self.preflist(&round.key);
        let places = preflist.places.iter().take(usize::from(policy.n));
        let up = places.filter(|place| place.up).count();
        if up < usize::from(majority(policy.n)) {
            let counted = (up, usize::from(w));
            return Err(QuorumError::of_put(ErrorKind::NoQuorum, counted, false).into());
        }
        Ok(PutPolicy { w, ..policy })
    }

    fn read_number(self: &Arc<Self>, round: Round) {
        let PutPolicy { n, w, .. } = round.policy;
        let usual = round.keyspace.defaults.r.unwrap_or(majority(n));
        let options = GetOptions {
            n: Some(u32::from(n)),
            r: Some(u32::from(usual.max(n + 1 - w).min(n))),
            timeout_ms: Some(round.left_ms(self).max(1)),
            ..GetOptions::default()
        };
        let (engine, keyspace, key) = (self.clone(), round.keyspace.clone(), round.key.clone());
        let callback = Box::new(move |held: Result<KeyRead, KvError>| match held {
            Ok(held) => engine.number_read(round, held),
            Err(KvError::NotListed { .. }) => {
                let counted = (0, usize::from(w));
                let error = QuorumError::of_put(ErrorKind::Timeout, counted, false);
                engine.fail_round(round, error.into());
            }
            Err(error) => engine.fail_round(round, error),
        });
        self.read_parts(&keyspace, &key, ElementSelection::All, &options, callback);
    }

    fn number_read(self: &Arc<Self>, mut round: Round, held: KeyRead) {
        let wall_ms = self.wall_ms();
        let head = held.head.as_ref().map(|head| *head.version());
        let head = head.unwrap_or_default();
        // The earlier attempt is void if the key has been deleted or overwritten since.
        if let Some(tried) = &round.tried
            && tried.birth.time <= head.buries(wall_ms)
        {
            self.numbers().retire_element(&round.whole);
            round.tried = None;
        }
        let name = self.own_element(&round.whole);
        let own = held.parts.iter().find(|(part, _)| *part == name);
        let own = own.map_or(0, |(_, sum)| sum_of(sum));
        // The element has no other writer, so any change in it stems from the earlier attempt.
        let before = round.tried.as_ref().map_or(own, |tried| tried.before);
        let by: Vec<i64> = round.increments.iter().map(|it| it.by).collect();
        let (replies, more) = add_up(&held, own - before, &by);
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
            more,
            replies,
            ends_ms: round.keyspace.ends_ms(wall_ms).filter(|_| is_new),
        };
        let above = held
            .head
            .unwrap_or_else(|| Object::tombstone(Timestamp::default()));
        let draft = match head.collection_at(wall_ms) {
            Some(birth) if birth.of == TEXT && round.tries == 0 => {
                return self.write_sum(round, sum, birth);
            }
            // A replica has reaped the counter or considers it expired. Add another collection
            // version, which keeps the existing ones live.
            Some(birth) if birth.of == TEXT => WriteOp::Text { above },
            None if head.is_live(wall_ms) => WriteOp::Text { above },
            _ => WriteOp::Birth {
                of: TEXT,
                floor: head.all_seen(),
            },
        };
        self.begin_number(round, sum, (draft, head));
    }

    /// Returns the name of the element that this boot writes.
    fn own_element(&self, whole: &Bytes) -> Bytes {
        let (boot, number) = (self.next_stamp().boot, self.numbers().part(whole));
        let name = [&boot.to_be_bytes()[..], &number.to_be_bytes()].concat();
        Bytes::from(name)
    }

    fn begin_number(
        self: &Arc<Self>,
        mut round: Round,
        sum: Sum,
        (draft, head): (WriteOp, Version),
    ) {
        let stamp = match self.next_stamp_above(head.all_seen()) {
            Ok(stamp) => stamp,
            Err(error) => return self.fail_round(round, error),
        };
        let place = place_of_key(&round.keyspace, &round.key);
        let (policy, engine) = (round.policy_now(self), self.clone());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                round.used_fallback |= counted_fallback(&put);
                let time = put.stamp.time;
                engine.write_sum(round, sum, CollectionVersion { time, of: TEXT });
            }
            // The metadata write alone does not change the count.
            Err(KvError::Quorum(error)) => {
                let counted = (error.got, error.needed);
                let error = QuorumError::of_put(error.kind, counted, false);
                engine.fail_round(round, error.into());
            }
            Err(error) => engine.fail_round(round, error),
        });
        self.start_put_at(place, (draft, stamp), policy, callback);
    }

    fn write_sum(self: &Arc<Self>, mut round: Round, sum: Sum, birth: CollectionVersion) {
        let stamp = match self.next_stamp_above(Some(Timestamp::last_of(birth.time))) {
            Ok(stamp) => stamp,
            Err(error) => return self.fail_round(round, error),
        };
        let place = place_of(&round.keyspace, &round.key, TEXT, &sum.name);
        let body = Some(Bytes::copy_from_slice(
            &(sum.before + sum.more).to_be_bytes(),
        ));
        let (policy, engine) = (round.policy_now(self), self.clone());
        let callback = Box::new(move |put: Result<PutOutcome, KvError>| match put {
            Ok(put) => {
                if round.used_fallback || counted_fallback(&put) {
                    engine.numbers().retire_element(&round.whole);
                }
                engine.end_number(&round, sum.ends_ms);
                engine.added(round, sum.replies);
            }
            Err(error) => {
                let is_refused = matches!(&error, KvError::Quorum(error) if error.kind == ErrorKind::QuorumNotMet);
                let may_go_on = round.tries < MAX_RETRIES && round.left_ms(&engine) > 0;
                if error.was_maybe_applied() {
                    let (before, error) = (sum.before, error.clone());
                    round.tried = Some(UncertainWrite {
                        birth,
                        before,
                        error,
                    });
                }
                if !(is_refused && may_go_on) {
                    return engine.fail_round(round, error);
                }
                round.tries += 1;
                engine.later(Box::new(move |engine| engine.read_number(round)));
            }
        });
        self.start_put_at(
            place,
            (WriteOp::Part { birth, body }, stamp),
            policy,
            callback,
        );
    }

    /// Applies the keyspace's default TTL to a new counter. The increment stands even if this write
    /// fails.
    fn end_number(self: &Arc<Self>, round: &Round, at_ms: Option<u64>) {
        if at_ms.is_some() {
            let when = ExpiryCondition::Unset;
            let (ending, options) = (ExpiryChange { at_ms, when }, PutOptions::default());
            self.end(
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
                self.numbers().retire_element(&round.whole);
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
        let next = self.numbers().next(&round.whole);
        for (increment, reply) in round.increments.into_iter().zip(replies) {
            (increment.done)(reply);
        }
        if !next.is_empty() {
            self.start_round(round.keyspace, (round.key, round.whole), next);
        }
    }
}

impl Round {
    fn left_ms(&self, engine: &NodeCore) -> u64 {
        self.until_ms.saturating_sub(engine.now_ms())
    }

    fn policy_now(&self, engine: &NodeCore) -> PutPolicy {
        PutPolicy {
            timeout_ms: self.left_ms(engine),
            ..self.policy
        }
    }
}

/// Returns whether a fallback counted towards the write quorum.
fn counted_fallback(put: &PutOutcome) -> bool {
    put.replicas.iter().any(|it| it.role == Role::Fallback)
}

/// Applies the increments in order. Returns the reply to each and their total, which is `None` if
/// there is nothing to write. `seen` is the share of the value read that stems from an earlier
/// attempt.
fn add_up(held: &KeyRead, seen: i128, by: &[i64]) -> (Vec<IncrementResult>, Option<i128>) {
    let all = |reply| (vec![reply; by.len()], None);
    if matches!(held.what, KeyType::Collection(_)) {
        return all(IncrementResult::OtherType);
    }
    let Some(number) = beneath(held).map_or(Some(0), |text| number_of(text)) else {
        return all(IncrementResult::NoNumber);
    };
    let before = i128::from(number) + counted(held) - seen;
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
#[path = "counter_tests.rs"]
mod tests;
