//! Finds the partitions that have no hints and no stray replicas on any node, so that their
//! tombstones may be reaped.
//!
//! Members are polled only while a local replica has tombstones that are old enough, or a counter
//! awaits its consolidation. All members must be up, use the same ring and reply in the same round.
//! A member that is down, or a node that was force-removed within the delete grace period, may
//! still hold older versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use rkv_messages::message::{Message, RequestId, VnodeId};
use rkv_ring::{NodeName, RingId, Status};

use super::Host;
use crate::actor::Actor;
use crate::cx::BarrierTime;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::view::View;

/// The minimum interval between polling rounds.
const POLL_INTERVAL_MS: u64 = 2_000;

/// The state of the current and the last polling round.
#[derive(Default)]
pub(super) struct GcBarrier {
    /// Whether a replica has requested a round.
    pub(super) is_wanted: bool,
    polled_ms: u64,
    round: Option<Round>,
    last: Option<RoundResult>,
    /// The reason why reaping is blocked, for status reports.
    waits_for: Option<String>,
}

/// A polling round in progress.
struct Round {
    ring: RingId,
    began: BarrierTime,
    awaited: BTreeMap<RequestId, NodeName>,
    unsettled: BTreeSet<VnodeId>,
}

/// The result of a completed round.
struct RoundResult {
    ring: RingId,
    began: BarrierTime,
    unsettled: BTreeSet<VnodeId>,
}

impl Host {
    /// Returns the local replicas that hold hints, or are neither plainly serving nor absent.
    pub(super) fn replicas_that_block_reaping(&self) -> Vec<VnodeId> {
        let copies = self.active_replicas();
        let ignores_hints = self.settings.fault.active() == Fault::ReapDespiteHints;
        let is_unsettled = |actor: &Actor| {
            let is_plain =
                matches!(actor.phase(), Phase::Serving | Phase::Absent) && !actor.is_left_over();
            let has_hints = actor.replica().may_have_hints();
            !is_plain || (has_hints && !ignores_hints) || actor.is_moving()
        };
        let is_unsettled = |vnode_id: &VnodeId| {
            let mailbox = self.mailbox(*vnode_id);
            mailbox.is_some_and(|mailbox| self.look(mailbox, is_unsettled))
        };
        copies.into_iter().filter(is_unsettled).collect()
    }

    /// Starts a round if a replica has requested one and the interval has passed.
    pub(super) fn poll_gc_barrier(&self) {
        let now_ms = self.env.now_ms();
        let view = self.view.load();
        {
            let mut gc_barrier = self.gc_barrier.lock();
            if !gc_barrier.is_wanted
                || now_ms.saturating_sub(gc_barrier.polled_ms) < POLL_INTERVAL_MS
            {
                return;
            }
            gc_barrier.is_wanted = false;
            gc_barrier.polled_ms = now_ms;
            gc_barrier.round = None;
        }
        if !self.clock_fits.load(Ordering::Relaxed) {
            return;
        }
        // An actor step locks `gc_barrier` while holding its actor, so no actor may be locked while
        // `gc_barrier` is held.
        let unsettled = self.replicas_that_block_reaping().into_iter().collect();
        let wall_ms = self.wall_ms();
        let mut gc_barrier = self.gc_barrier.lock();
        let ignores_down = self.settings.fault.active() == Fault::ReapDespiteHints;
        gc_barrier.waits_for = self.blocker(&view, wall_ms).filter(|_| !ignores_down);
        if gc_barrier.waits_for.is_some() {
            gc_barrier.last = None;
            return;
        }
        self.record_reaping();
        let mut round = Round {
            ring: view.id(),
            began: BarrierTime { now_ms, wall_ms },
            awaited: BTreeMap::new(),
            unsettled,
        };
        let members = &view.ring().members;
        let is_joining = |node: &&NodeName| members[*node].status == Status::Joining;
        for node in view.peers().filter(|node| !is_joining(node)) {
            if ignores_down && !view.is_up(node) {
                continue;
            }
            let id = self.fresh_id();
            round.awaited.insert(id, node.clone());
            self.env.send(node, Message::AskUnsettled { id });
        }
        gc_barrier.round = Some(round);
        gc_barrier.end_round();
    }

    /// Returns the reason why no round can succeed: a member is down or was recently force-removed.
    fn blocker(&self, view: &View, wall_ms: u64) -> Option<String> {
        let ring = view.ring();
        let away = ring.members.iter().find(|(name, member)| {
            let is_away = *name != view.me() && !view.is_up(name);
            member.status == Status::Down || (is_away && member.status != Status::Joining)
        });
        if let Some((name, _)) = away {
            return Some(format!("{name}, which is not reachable"));
        }
        let grace_ms = self.settings.delete_grace_ms;
        let recent = ring.removed.iter().rev();
        let mut recent = recent.filter(|removed| wall_ms < removed.at_ms.saturating_add(grace_ms));
        let removed = recent.next()?;
        Some(format!(
            "the delete grace period after the forced removal of {}",
            removed.node
        ))
    }

    pub(super) fn record_unsettled(
        &self,
        from: &NodeName,
        id: RequestId,
        ring: RingId,
        copies: Vec<VnodeId>,
    ) {
        let mut gc_barrier = self.gc_barrier.lock();
        let Some(round) = gc_barrier.round.as_mut() else {
            return;
        };
        if round.awaited.get(&id) != Some(from) {
            return;
        }
        if round.ring != ring {
            gc_barrier.round = None;
            return;
        }
        round.awaited.remove(&id);
        round.unsettled.extend(copies);
        gc_barrier.end_round();
    }

    /// Returns a time at which, under the ring of `view`, no node held a hint or stray replica of
    /// `vnode_id`. `None` if no such time is known.
    pub(super) fn quiet_at(&self, view: &View, vnode_id: VnodeId) -> Option<BarrierTime> {
        let (now_ms, wall_ms) = (self.env.now_ms(), self.wall_ms());
        let max_drift_ms = self.settings.max_drift_ms;
        let gc_barrier = self.gc_barrier.lock();
        let last = gc_barrier.last.as_ref();
        let last =
            last.filter(|last| last.ring == view.id() && !last.unsettled.contains(&vnode_id));
        let began = last.map(|last| last.began);
        began.filter(|began| began.is_credible(now_ms, wall_ms, max_drift_ms))
    }

    /// Returns a monotonic time at which all members were up, and none held a hint or stray replica
    /// of `vnode_id`. `None` if no such time is known. Also requests a later one.
    #[doc(hidden)]
    pub fn poll_quiet_ms(&self, vnode_id: VnodeId) -> Option<u64> {
        self.request_gc_barrier();
        Some(self.quiet_at(&self.view(), vnode_id)?.now_ms)
    }

    /// Requests a round, because a replica has tombstones that are old enough to reap.
    pub(super) fn request_gc_barrier(&self) {
        self.gc_barrier.lock().is_wanted = true;
    }

    /// Returns the reason why reaping is blocked, if it is.
    pub(super) fn reaping_waits_for(&self) -> Option<String> {
        self.gc_barrier.lock().waits_for.clone()
    }
}

impl GcBarrier {
    fn end_round(&mut self) {
        let round = self.round.take_if(|round| round.awaited.is_empty());
        if let Some(round) = round {
            self.last = Some(RoundResult {
                ring: round.ring,
                began: round.began,
                unsettled: round.unsettled,
            });
        }
    }
}
