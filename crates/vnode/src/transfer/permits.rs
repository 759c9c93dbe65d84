//! Limits the number of concurrent transfers with permits ("places"), and schedules waiting ones.
//!
//! The limit applies separately to outgoing transfers and to incoming handoffs. Urgent transfers do
//! not wait for less urgent ones: hints wait only for hints, catch-up waits for hints and catch-up,
//! and repair and handoff wait for all four kinds. A released permit goes to the most urgent
//! waiting transfer, round-robin within one kind.
//!
//! Routine anti-entropy checks have a separate pool of permits, and so do handoffs of small
//! replicas (`small`).

mod small;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rkv_messages::message::VnodeId;
use rkv_ring::NodeName;

use small::Small;
pub use small::{MAX_SMALL_BYTES, SMALL_HANDOFFS_PER_PERMIT};

#[doc(hidden)]
pub use crate::compat::transfer_limits_names::*;

/// The kind of transfer that a permit is for, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferClass {
    /// Hinted handoff.
    Hint,
    /// The catch-up or rebuild of a replica.
    CatchUp,
    /// An anti-entropy exchange that was requested or has found differences.
    Repair,
    /// Ownership handoff.
    Move,
    /// A routine anti-entropy check that has found no difference so far.
    Look,
}

/// The number of variants of [`TransferClass`].
const TURNS: usize = 5;
/// A waiter that has not retried for this long is forgotten.
const STALE_MS: u64 = 1_000;
/// The maximum time for which handoffs yield to waiting repairs.
const MAX_YIELD_MS: u64 = 2_000;

/// The transfer permits of one node.
#[derive(Debug, Default)]
pub struct TransferPermits {
    out: Arc<Mutex<[usize; TURNS]>>,
    incoming: Arc<Mutex<[usize; TURNS]>>,
    small: Arc<Mutex<Small>>,
    /// Permits released since the last call of `take_freed`.
    freed: Arc<AtomicUsize>,
    waiting: Mutex<Waiting>,
}

/// The replicas that were denied a permit.
#[derive(Debug, Default)]
struct Waiting {
    /// The time of each replica's last request, per kind.
    requests: [BTreeMap<VnodeId, u64>; TURNS],
    /// The replica that was woken last, per kind.
    last_woken: [Option<VnodeId>; TURNS],
    /// The time since which handoffs have been yielding to repairs.
    moves_since: Option<u64>,
}

impl TransferPermits {
    /// Acquires a permit for an outgoing transfer if fewer than `limit` run. Returns `None` if
    /// there is none. `vnode_id` is then queued for [`TransferPermits::next_waiting`], and should
    /// also retry periodically.
    pub fn take_out(
        &self,
        class: TransferClass,
        vnode_id: VnodeId,
        limit: usize,
        now_ms: u64,
    ) -> Option<TransferPermit> {
        let waiting = &mut *self.waiting.lock();
        let running = &mut *self.out.lock();
        let ahead: usize = match class {
            TransferClass::Hint => running[TransferClass::Hint as usize],
            TransferClass::CatchUp => {
                running[TransferClass::Hint as usize] + running[TransferClass::CatchUp as usize]
            }
            TransferClass::Repair | TransferClass::Move => {
                running[..=TransferClass::Move as usize].iter().sum()
            }
            TransferClass::Look => running[TransferClass::Look as usize],
        };
        if ahead >= limit || (class == TransferClass::Move && waiting.must_handoff_yield(now_ms)) {
            waiting.requests[class as usize].insert(vnode_id, now_ms);
            return None;
        }
        waiting.requests[class as usize].remove(&vnode_id);
        if class == TransferClass::Move {
            waiting.moves_since = None;
        }
        running[class as usize] += 1;
        Some(self.permit(&self.out, class))
    }

    /// Like [`TransferPermits::take_out`], for the handoff of a small replica to `to`. `limit` is
    /// the limit on concurrent handoffs to one target.
    pub fn take_small(
        &self,
        vnode_id: VnodeId,
        to: &NodeName,
        limit: usize,
        now_ms: u64,
    ) -> Option<TransferPermit> {
        let is_taken = self.small.lock().take(vnode_id, to, limit, now_ms);
        is_taken.then(|| TransferPermit {
            pool: Pool::Small(self.small.clone(), to.clone()),
            freed: self.freed.clone(),
        })
    }

    /// Acquires a permit for an incoming handoff. `None` if `limit` are already running.
    pub fn take_incoming(&self, limit: usize) -> Option<TransferPermit> {
        let running = &mut *self.incoming.lock();
        if running.iter().sum::<usize>() >= limit {
            return None;
        }
        running[TransferClass::Move as usize] += 1;
        Some(self.permit(&self.incoming, TransferClass::Move))
    }

    fn permit(&self, running: &Arc<Mutex<[usize; TURNS]>>, class: TransferClass) -> TransferPermit {
        TransferPermit {
            pool: Pool::Turn(running.clone(), class),
            freed: self.freed.clone(),
        }
    }

    /// Returns the number of permits released since the last call.
    pub fn take_freed(&self) -> usize {
        match self.freed.load(Ordering::Relaxed) {
            0 => 0,
            _ => self.freed.swap(0, Ordering::Relaxed),
        }
    }

    /// Dequeues the next replica that should retry: the most urgent waiter, round-robin within one
    /// kind. A small replica whose target has capacity comes first, because it blocks no other
    /// transfer.
    pub fn next_waiting(&self, now_ms: u64) -> Option<VnodeId> {
        if let Some(small) = self.small.lock().next(now_ms) {
            return Some(small);
        }
        let waiting = &mut *self.waiting.lock();
        (0..TURNS).find_map(|class| waiting.next(class, now_ms))
    }
}

impl Waiting {
    fn next(&mut self, class: usize, now_ms: u64) -> Option<VnodeId> {
        let requests = &mut self.requests[class];
        requests.retain(|_, requested_ms| now_ms.saturating_sub(*requested_ms) < STALE_MS);
        let after = match self.last_woken[class] {
            Some(last_woken) => Bound::Excluded(last_woken),
            None => Bound::Unbounded,
        };
        let mut behind = requests.range((after, Bound::Unbounded));
        let (&next, _) = behind.next().or_else(|| requests.first_key_value())?;
        requests.remove(&next);
        self.last_woken[class] = Some(next);
        Some(next)
    }

    /// Returns whether a handoff must yield: a repair is waiting, and handoffs have not yet yielded
    /// for the maximum time.
    fn must_handoff_yield(&mut self, now_ms: u64) -> bool {
        let is_fresh = |requested_ms: &u64| now_ms.saturating_sub(*requested_ms) < STALE_MS;
        let repairs = &self.requests[TransferClass::Repair as usize];
        if !repairs.values().any(is_fresh) {
            self.moves_since = None;
            return false;
        }
        let since = *self.moves_since.get_or_insert(now_ms);
        now_ms.saturating_sub(since) < MAX_YIELD_MS
    }
}

/// A permit to run one transfer. Released when dropped.
#[derive(Debug)]
pub struct TransferPermit {
    pool: Pool,
    freed: Arc<AtomicUsize>,
}

/// The pool that a permit belongs to.
#[derive(Debug)]
enum Pool {
    Turn(Arc<Mutex<[usize; TURNS]>>, TransferClass),
    /// The pool for small replicas, with the handoff's target.
    Small(Arc<Mutex<Small>>, NodeName),
}

impl TransferPermit {
    /// Returns whether the permit was granted for this kind of transfer.
    pub fn is_for(&self, class: TransferClass) -> bool {
        matches!(self.pool, Pool::Turn(_, given) if given == class)
    }
}

impl Drop for TransferPermit {
    fn drop(&mut self) {
        match &self.pool {
            Pool::Turn(running, class) => running.lock()[*class as usize] -= 1,
            Pool::Small(small, to) => small.lock().give_back(to),
        }
        self.freed.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;
    use rkv_ring::Partition;

    use super::*;

    fn vnode_id(partition: u16) -> VnodeId {
        VnodeId {
            service: ServiceId(1),
            partition: Partition(partition),
        }
    }

    #[test]
    fn urgent_transfers_do_not_wait_for_less_urgent_ones() {
        let places = TransferPermits::default();
        let take = |class, at| places.take_out(class, vnode_id(at), 2, 1_000);
        let moves = [take(TransferClass::Move, 1), take(TransferClass::Move, 2)];
        assert!(moves.iter().all(Option::is_some) && take(TransferClass::Move, 3).is_none());
        assert!(take(TransferClass::Repair, 4).is_none());
        let hint = take(TransferClass::Hint, 5).expect("hints wait for hints alone");
        let catch_up = take(TransferClass::CatchUp, 6).expect("handoffs do not block catch-up");
        assert!(take(TransferClass::CatchUp, 7).is_none());
        let second = take(TransferClass::Hint, 8).expect("catch-up does not block hints");
        assert!(take(TransferClass::Hint, 9).is_none());
        drop((moves, hint, second));
        assert!(take(TransferClass::Move, 3).is_none(), "repair goes first");
        let repair = take(TransferClass::Repair, 4).expect("one permit is free");
        drop((repair, catch_up));
        assert!(take(TransferClass::Move, 3).is_some());
    }

    #[test]
    fn waiters_are_woken_round_robin() {
        let places = TransferPermits::default();
        let now_ms = 1_000;
        let mut held = places.take_out(TransferClass::Move, vnode_id(9), 1, now_ms);
        let mut woken = Vec::new();
        for _ in 0..6 {
            for at in 1..=3 {
                assert!(
                    places
                        .take_out(TransferClass::Move, vnode_id(at), 1, now_ms)
                        .is_none()
                );
            }
            assert_eq!(places.take_freed(), 0);
            drop(held);
            assert_eq!(places.take_freed(), 1);
            let next = places.next_waiting(now_ms).expect("three wait");
            woken.push(next.partition.0);
            held = places.take_out(TransferClass::Move, next, 1, now_ms);
            assert!(held.is_some());
        }
        assert_eq!(woken, [1, 2, 3, 1, 2, 3]);
        assert_eq!(places.next_waiting(now_ms + STALE_MS), None);
    }

    #[test]
    fn routine_checks_and_handoffs_do_not_block_each_other() {
        let places = TransferPermits::default();
        let take = |class, at| places.take_out(class, vnode_id(at), 2, 1_000);
        let looks = [take(TransferClass::Look, 1), take(TransferClass::Look, 2)];
        assert!(looks.iter().all(Option::is_some) && take(TransferClass::Look, 3).is_none());
        let moves = [take(TransferClass::Move, 4), take(TransferClass::Move, 5)];
        assert!(moves.iter().all(Option::is_some), "blocked by a check");
        drop(looks);
        assert!(
            take(TransferClass::Look, 3).is_some(),
            "blocked by handoffs"
        );
    }

    #[test]
    fn handoffs_yield_to_repair_for_a_bounded_time() {
        let places = TransferPermits::default();
        let held = [1, 2].map(|at| places.take_out(TransferClass::Repair, vnode_id(at), 2, 0));
        drop(held);
        let mut granted_ms = None;
        for now_ms in (0..5_000).step_by(100) {
            let others =
                [3, 4].map(|at| places.take_out(TransferClass::Repair, vnode_id(at), 2, now_ms));
            let third = places.take_out(TransferClass::Repair, vnode_id(5), 2, now_ms);
            assert!(third.is_none());
            let [first, _second] = others;
            drop(first);
            if places
                .take_out(TransferClass::Move, vnode_id(6), 2, now_ms)
                .is_some()
            {
                granted_ms = Some(now_ms);
                break;
            }
        }
        assert_eq!(granted_ms, Some(MAX_YIELD_MS));
    }

    #[test]
    fn incoming_handoffs_are_limited() {
        let places = TransferPermits::default();
        let first = places.take_incoming(2);
        let _second = places.take_incoming(2);
        assert!(places.take_incoming(2).is_none());
        assert!(
            places
                .take_out(TransferClass::Move, vnode_id(1), 1, 0)
                .is_some()
        );
        drop(first);
        assert!(places.take_incoming(2).is_some());
    }

    #[test]
    fn small_handoffs_are_limited_in_total_and_per_target() {
        let places = TransferPermits::default();
        let node = |at: u16| NodeName::from(format!("n{at}"));
        let take = |at: u16, to: u16| places.take_small(vnode_id(at), &node(to), 2, 1_000);
        let mut held: Vec<_> = (0..300).map(|at| take(at, at / 3)).collect();
        let begun = held.iter().flatten().count();
        assert_eq!(begun, 2 * SMALL_HANDOFFS_PER_PERMIT);
        assert!(held[0].is_some() && held[1].is_some() && held[2].is_none());
        let large = places.take_out(TransferClass::Move, vnode_id(400), 2, 1_000);
        assert!(large.is_some(), "small handoffs blocked a large one");
        assert_eq!(places.next_waiting(1_000), None, "no capacity");
        // A target's third replica waits for that target; the others wait for any permit.
        held[4] = None;
        assert_eq!(places.next_waiting(1_000), Some(vnode_id(5)));
        assert!(take(5, 1).is_some() && take(2, 0).is_none());
        let next = places.next_waiting(1_000).expect("a permit was released");
        assert!(next != vnode_id(2) && take(next.partition.0, next.partition.0 / 3).is_some());
        assert_eq!(places.next_waiting(1_000 + STALE_MS), None);
    }
}
