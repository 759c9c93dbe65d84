//! The hybrid logical clock (HLC) of this node, and the checks of its wall clock.
//!
//! Every message carries its sender's HLC reading. [`ClockGuard`] compares those readings with the
//! local clock and decides two things: whether this node may timestamp writes ([`Drift`]), and
//! whether it may purge data that has expired (`majority`). `lag` keeps delayed messages out of the
//! first decision.

mod lag;
mod majority;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rkv_messages::clock::ClockReading;
use rkv_quorum::clock::{Clock, Drift, Timestamp};
use rkv_ring::NodeName;
use rkv_vnode::{Fault, View};

use crate::error::KvError;
use crate::local_node::LocalNode;

use lag::LagFilter;
use majority::MajorityClock;

/// A reading of both clocks that takes longer is repeated.
const MAX_CLOCK_READ_MS: u64 = 2;

/// Issues timestamps, and tracks whether the wall clock agrees with those of the peers.
pub struct ClockGuard {
    node: Arc<LocalNode>,
    hlc: Arc<Clock>,
    drift: Mutex<Drift>,
    /// Lock-free copy of `drift.may_stamp()`.
    may_stamp: AtomicBool,
    majority: Mutex<MajorityClock>,
    /// Locked only while `drift` is.
    lags: Mutex<LagFilter>,
    /// Whether the wall clock has been stepped since [`ClockGuard::detect_step`] last returned.
    has_stepped: AtomicBool,
}

/// This node's clocks at one instant.
#[derive(Clone, Copy)]
struct LocalClocks {
    now_ms: u64,
    wall_ms: u64,
    hybrid_time: u64,
}

impl ClockGuard {
    pub(crate) fn new(node: &Arc<LocalNode>, hlc: Arc<Clock>, drift: Drift) -> Arc<ClockGuard> {
        Arc::new(ClockGuard {
            node: node.clone(),
            hlc,
            may_stamp: AtomicBool::new(drift.may_stamp()),
            majority: Mutex::new(MajorityClock::new(drift.max_drift_ms())),
            has_stepped: AtomicBool::new(false),
            lags: Mutex::new(LagFilter::new(drift.max_drift_ms())),
            drift: Mutex::new(drift),
        })
    }

    // ---- timestamps ----

    /// Returns the HLC reading to attach to outgoing messages.
    pub fn reading(&self) -> u64 {
        self.hlc.reading(self.node.env().wall_ms())
    }

    /// Returns the time of a write that starts now with a read. `None` if this node's clock has
    /// drifted.
    pub(crate) fn write_time(&self) -> Option<u64> {
        self.check_drift().ok().map(|()| self.next_stamp().time)
    }

    /// Returns the next HLC timestamp. It uses the uncorrected wall clock even if the peers
    /// disagree with it: following a majority of wrong clocks would add this node to that majority.
    pub(crate) fn next_stamp(&self) -> Timestamp {
        self.hlc.now(self.node.env().wall_ms())
    }

    /// Returns a timestamp that directly follows `stamp`; see [`Clock::after`].
    pub(crate) fn after(&self, stamp: &Timestamp) -> Timestamp {
        self.hlc.after(stamp)
    }

    /// Returns a timestamp for a new write. It is above every flush watermark in `view`, even one
    /// that is ahead of this node's clock.
    pub(crate) fn stamp(&self, view: &View) -> Timestamp {
        let stamp = self.next_stamp();
        let floor = view.floors().highest();
        if stamp.time > floor {
            stamp
        } else {
            self.after(&Timestamp::last_of(floor))
        }
    }

    /// Returns a timestamp for a new write that is above `seen`. Fails if this node's clock has
    /// drifted.
    #[doc(hidden)]
    pub fn stamp_above(&self, seen: Option<Timestamp>) -> Result<Timestamp, KvError> {
        self.check_drift()?;
        let now = self.stamp(&self.node.host().view_now());
        Ok(match seen.filter(|seen| seen.time >= now.time) {
            Some(seen) => self.after(&Timestamp::last_of(seen.time)),
            None => now,
        })
    }

    // ---- agreement with the peers ----

    /// Fails if this node's clock is not accurate enough to timestamp a write. Call it immediately
    /// before timestamping, because drift may have been detected since the request arrived.
    pub(crate) fn check_drift(&self) -> Result<(), KvError> {
        // Until a step is reviewed, the peers' clocks still seem to agree with this node's. This
        // comes first, because a review updates `may_stamp` before it accounts for the step.
        if let Some(step_ms) = self.node.host().unreviewed_clock_step_ms() {
            let median_ms = -step_ms;
            return Err(KvError::Drift { median_ms });
        }
        match self.may_stamp.load(Ordering::Acquire) {
            true => Ok(()),
            false => Err(KvError::Drift {
                median_ms: -self.ahead_ms(),
            }),
        }
    }

    /// Returns the median offset of the peers' clocks in milliseconds (positive if they are ahead),
    /// and whether this node's clock agrees with them.
    pub fn drift(&self) -> (i64, bool) {
        let drift = self.drift.lock();
        (drift.median_ms(), drift.may_coordinate())
    }

    /// Returns how far this node's wall clock is ahead of its peers'. Negative if it is behind.
    pub fn ahead_ms(&self) -> i64 {
        -self.drift.lock().behind_ms()
    }

    /// Returns the Unix time and the majority's evidence for it.
    pub fn majority_time(&self) -> ClockReading {
        let ((now_ms, wall_ms), view) = (self.read_clocks(), self.node.view());
        if self.node.host().fault() == Fault::FirstClockTrusted
            && !self.majority.lock().was_confirmed()
        {
            return ClockReading::agreed(now_ms, wall_ms);
        }
        self.majority.lock().read(now_ms, wall_ms, &view)
    }

    /// Observes another node's HLC reading, the latest in a batch of messages. A value of 0 is
    /// ignored.
    pub fn observe(&self, from: &NodeName, clock: u64) {
        self.observe_reply(from, clock, None);
    }

    /// Like [`ClockGuard::observe`], for a message that may reply to a probe. That probe was sent at
    /// the monotonic time `probed_ms`, which bounds the age of the reading.
    pub(crate) fn observe_reply(&self, from: &NodeName, clock: u64, probed_ms: Option<u64>) {
        if clock != 0 {
            let unix_ms = Timestamp::last_of(clock).wall_ms();
            let local = self.update_drift(|drift, local| {
                let own_ms = Timestamp::last_of(local.hybrid_time).wall_ms();
                let lag_ms = own_ms as i64 - unix_ms as i64;
                let round_trip_ms = probed_ms.map(|sent_ms| local.now_ms.saturating_sub(sent_ms));
                if self.lags.lock().admits(from, lag_ms, round_trip_ms) {
                    drift.observe(from, clock, local.hybrid_time, local.wall_ms);
                }
            });
            self.hlc.witness(clock, local.wall_ms);
            self.majority.lock().observe(from, local.now_ms, unix_ms);
        }
    }

    /// Forgets the clock of a peer that is down.
    pub(crate) fn forget(&self, peer: &NodeName) {
        self.update_drift(|drift, _| drift.forget(peer));
    }

    /// Returns whether the wall clock has been stepped since the last call. If so, the caller
    /// should obtain new readings from the peers.
    pub(crate) fn detect_step(&self) -> bool {
        self.update_drift(|drift, local| {
            if drift.is_left_ahead() {
                self.hlc.set_back(local.wall_ms);
            }
        });
        self.has_stepped.swap(false, Ordering::Relaxed)
    }

    /// Tells the vnodes whether they may purge expired values and tombstones.
    pub(crate) fn review_purging(&self) {
        let ((now_ms, wall_ms), view) = (self.read_clocks(), self.node.view());
        let is_confirmed = self.majority.lock().tick(now_ms, wall_ms, &view);
        let may_purge = is_confirmed && self.drift().1 && !self.node.role_gate().clocks_differ();
        self.node.host().set_clock_agreement(may_purge);
    }

    /// Accounts for a step of the wall clock, applies `update` and publishes the result. Returns the
    /// clocks that it has used.
    ///
    /// The peers' offsets must all refer to one setting of the wall clock, or a step would count
    /// twice or not at all. The clocks are therefore read under the lock.
    fn update_drift(&self, update: impl FnOnce(&mut Drift, LocalClocks)) -> LocalClocks {
        let mut drift = self.drift.lock();
        let (now_ms, wall_ms) = self.read_clocks();
        let local = LocalClocks {
            now_ms,
            wall_ms,
            hybrid_time: self.hlc.reading(wall_ms),
        };
        if drift.passes(now_ms, wall_ms, local.hybrid_time) {
            self.has_stepped.store(true, Ordering::Relaxed);
            self.lags.lock().reset();
        }
        update(&mut drift, local);
        self.may_stamp.store(drift.may_stamp(), Ordering::Release);
        let wall_offset_ms = drift.has_peers().then_some(wall_ms as i64 - now_ms as i64);
        self.node
            .host()
            .review_clock(drift.correction_ms(), wall_offset_ms);
        local
    }

    /// Returns the monotonic and the wall clock at one instant. A pause between the two readings
    /// would look like a step of the wall clock.
    fn read_clocks(&self) -> (u64, u64) {
        let env = self.node.env();
        let read = || (env.now_ms(), env.wall_ms(), env.now_ms());
        let (before_ms, wall_ms, after_ms) = read();
        if after_ms <= before_ms + MAX_CLOCK_READ_MS {
            return (before_ms, wall_ms);
        }
        let (_, wall_ms, after_ms) = read();
        (after_ms, wall_ms)
    }
}

#[cfg(test)]
mod delay_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, ring_of_three};

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn writes_are_rejected_while_the_peers_disagree_with_the_clock() {
        let Foundation { node, clock, .. } = Foundation::new(&ring_of_three());
        let peers = ["b", "c"].map(NodeName::from);
        let wall_ms = node.wall_ms();
        let observe = |ms: u64| peers.iter().for_each(|peer| clock.observe(peer, ms << 16));
        observe(wall_ms + HOUR_MS);
        assert!(matches!(
            clock.stamp_above(None),
            Err(KvError::Drift { .. })
        ));
        assert!(clock.ahead_ms() < 0 && !clock.drift().1);
        assert!(node.wall_ms() > wall_ms, "expiry must follow the peers");
        observe(wall_ms);
        assert_eq!((clock.check_drift(), node.wall_ms()), (Ok(()), wall_ms));
    }

    #[test]
    fn writes_are_rejected_from_the_moment_of_a_forward_step() {
        for peers in [&["b", "c"][..], &[]] {
            let base = Foundation::new(&ring_of_three());
            for peer in peers {
                let reading = base.node.wall_ms() << 16;
                base.clock.observe(&NodeName::from(*peer), reading);
            }
            base.clock.detect_step();
            base.network.advance(HOUR_MS);
            assert_eq!(base.clock.check_drift(), Ok(()), "a pause is not a step");

            base.network.step_wall_clock(HOUR_MS as i64);
            assert_eq!(base.clock.check_drift().is_ok(), peers.is_empty());
            assert!(base.clock.detect_step());
            assert_eq!(base.clock.check_drift().is_ok(), peers.is_empty());
        }
    }

    #[test]
    fn expiry_follows_the_peers_through_steps_in_any_order_of_ticks_and_messages() {
        const HOUR: i64 = HOUR_MS as i64;
        // `None` is a tick, and a name is a message from that peer.
        let orders = [
            [None, Some("b"), Some("c")],
            [Some("b"), None, Some("c")],
            [Some("b"), Some("c"), None],
        ];
        for events in orders {
            let base = Foundation::new(&ring_of_three());
            base.network.advance(10 * HOUR_MS);
            let mut true_ms = base.node.wall_ms();
            for step_ms in [0, HOUR, -HOUR, -HOUR, HOUR] {
                base.network.step_wall_clock(step_ms);
                let error_ms = base.node.wall_ms().abs_diff(true_ms);
                assert!(
                    error_ms <= 30,
                    "off by {error_ms} ms after a step of {step_ms}"
                );
                for event in events {
                    base.network.advance(10);
                    true_ms += 10;
                    match event {
                        Some(peer) => base.clock.observe(&peer.into(), true_ms << 16),
                        None => drop(base.clock.detect_step()),
                    }
                    // Hybrid time stalls after a step back, which costs up to a tick of precision.
                    let error_ms = base.node.wall_ms().abs_diff(true_ms);
                    assert!(
                        error_ms <= 30,
                        "off by {error_ms} ms at {event:?} of {events:?}, after a step of {step_ms}"
                    );
                }
            }
        }
    }

    #[test]
    fn timestamp_exceeds_one_from_a_clock_that_is_ahead() {
        let Foundation { node, clock, .. } = Foundation::new(&ring_of_three());
        let seen = Timestamp::last_of((node.wall_ms() + HOUR_MS) << 16);
        assert!(clock.stamp_above(Some(seen)).unwrap() > seen);
        assert!(clock.next_stamp() < seen, "other keys must be unaffected");
    }
}
