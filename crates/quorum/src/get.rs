//! The state machine of a quorum read.
//!
//! This is its interface; `get/full.rs` has the protocol. A get that meets nothing unusual completes
//! in its batch (`batch.rs`) and needs no state machine.

pub(crate) mod full;

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::object::Object;
use crate::outcome::{GetOutcome, QuorumError};
use crate::policy::GetPolicy;
use crate::tally::{Role, Tally};
use crate::tracker::{
    Liveness, PendingRequests, Rejection, ReplicaRequestId, Selection, Suspects, select_owners,
};

use full::FullGet;

/// Time to wait for the initially queried owners before querying the others as well. This is
/// several times the normal reply latency.
pub const HEDGE_MS: u64 = 25;

/// A replica's reply to a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The stored object, which may be a tombstone.
    Found(Object),
    /// The replica stores nothing for the key.
    NotFound,
    /// The replica may have lost data. Contains the object that it currently stores, if any.
    CatchingUp(Option<Object>),
    /// The replica rejected the request.
    Refused(Rejection),
}

/// An input to the get state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Starts the request.
    Begin,
    /// A replica replied.
    Answer {
        /// The replying node.
        node: NodeName,
        /// The ID of the request that this replies to.
        ask: ReplicaRequestId,
        /// The reply.
        answer: Answer,
    },
    /// A request will receive no reply.
    Unreachable {
        /// The unreachable node.
        node: NodeName,
        /// The ID of the request.
        ask: ReplicaRequestId,
    },
    /// A node's liveness changed.
    Liveness {
        /// The node.
        node: NodeName,
        /// Its new state.
        liveness: Liveness,
    },
    /// A newer ring was adopted.
    Preflist(Preflist),
    /// The time returned by [`Get::next_tick_ms`] was reached.
    Tick,
}

/// An action that the driver must perform for a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a read request to a replica, fenced with [`Get::ring`].
    Send {
        /// The destination node.
        to: NodeName,
        /// An owner reads from its replica, a fallback from its hints.
        role: Role,
        /// The request ID, which the reply must carry.
        ask: ReplicaRequestId,
    },
    /// Send a read repair to a stale owner. No reply is expected.
    Repair {
        /// The stale owner.
        to: NodeName,
        /// The merge of all replies.
        object: Box<Object>,
    },
    /// No more effects will follow; the state machine can be dropped.
    Finished,
}

/// The effects of one step. Stored inline for up to three replicas.
pub type Effects = SmallVec<[Effect; 4]>;

/// A quorum read.
#[derive(Debug, Clone)]
pub struct Get {
    full: Box<FullGet>,
}

impl Get {
    /// Creates a get over the first n positions of `preflist`. It does nothing until
    /// [`Event::Begin`].
    pub fn new(policy: GetPolicy, preflist: &Arc<Preflist>) -> Get {
        let full = Box::new(FullGet::new(policy, preflist));
        Get { full }
    }

    /// Restricts the initial requests to as many owners as r requires. Call this at most once,
    /// before [`Event::Begin`].
    ///
    /// `first` is preferred if it is an owner, and the others are rotated by `turn`. Slow owners
    /// are chosen last and are not relied on to reach r. The remaining owners are queried as soon
    /// as the chosen ones can no longer reach r, or after [`HEDGE_MS`]. Owners that are never
    /// queried get no read repair.
    pub fn spare(&mut self, first: &NodeName, turn: usize, is_slow: impl Fn(&NodeName) -> bool) {
        let needed = self.full.policy.needed();
        self.full
            .restrict(|owners| select_owners(owners, &needed, first, turn, is_slow));
    }

    /// Like [`Get::spare`], but chooses the owners that `sort` puts first. The others are queried
    /// after the longest `hedge_ms` of the chosen ones, or after half of the timeout.
    #[doc(hidden)]
    pub fn prefer(
        &mut self,
        sort: impl FnOnce(&mut [&NodeName]),
        hedge_ms: impl Fn(&NodeName) -> u64,
    ) {
        let (policy, mut delay_ms) = (self.full.policy, 0);
        self.full.restrict(|owners| {
            let mut order: SmallVec<[_; 4]> = owners.iter().map(|(node, _)| *node).collect();
            sort(&mut order);
            let mut chosen = Selection::from_elem(false, owners.len());
            let mut queried = Tally::default();
            for node in order {
                if !queried.meets(&policy.needed())
                    && let Some(at) = owners.iter().position(|(owner, _)| *owner == node)
                {
                    chosen[at] = true;
                    queried.count(Role::Owner, owners[at].1);
                    delay_ms = hedge_ms(node).max(delay_ms);
                }
            }
            chosen
        });
        let delay_ms = delay_ms.min(policy.timeout_ms / 2);
        self.full.hedge_ms = delay_ms;
    }

    /// Queries the owners that do not satisfy `is_queried` only after `hedge_ms`.
    pub(crate) fn defer_others(&mut self, is_queried: impl Fn(&NodeName) -> bool, hedge_ms: u64) {
        self.full
            .restrict(|owners| owners.iter().map(|(node, _)| is_queried(node)).collect());
        self.full.hedge_ms = hedge_ms;
    }

    /// Lets a get that would fail for lack of owners succeed on any r replies, including those of
    /// fallbacks without an object. It first waits for every replica that it has queried. pr and
    /// `notfound_ok` still apply. Call this before [`Event::Begin`].
    pub fn allow_partial(&mut self) {
        self.full.allows_partial = true;
    }

    /// Like [`Get::allow_partial`], but only if fewer than r owners are reachable, at least one is,
    /// all of these are serving, and some reply has the key. It has no effect if pr exceeds 1.
    #[doc(hidden)]
    pub fn allow_lone_owner(&mut self) {
        self.full.allows_lone_owner = true;
    }

    /// Omits the elements that are flushed up to `watermark` from the merge. Their replies still
    /// count towards r. Call this before [`Event::Begin`].
    #[doc(hidden)]
    pub fn set_flush_watermark(&mut self, watermark: u64) {
        self.full.flush_watermark = watermark;
    }

    /// Injects a bug to test the checkers: a fallback's "not found" counts towards r.
    pub fn count_absence(&mut self) {
        self.full.absence_votes = true;
    }

    /// Injects a bug to test the checkers: owners skipped by [`Get::spare`] are never queried.
    pub fn never_hedge(&mut self) {
        self.full.never_hedges = true;
    }

    /// Handles `event` and appends the resulting actions to `effects`.
    ///
    /// Returns the result in the one step that decides the request; the driver should deliver it
    /// before performing the effects. `now_ms` can come from any monotonic clock.
    pub fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        effects: &mut Effects,
    ) -> Option<Result<GetOutcome, QuorumError>> {
        self.full.step(now_ms, event, effects)
    }

    /// Returns whether the get has started and is still holding back requests to some owners.
    pub fn is_sparing(&self) -> bool {
        self.full.is_sparing()
    }

    /// Returns the ID of the ring used to route requests.
    pub fn ring(&self) -> RingId {
        self.full.ring()
    }

    /// Lets the request wait, until its deadline, for owners that are down in its preference list
    /// but satisfy `is_connected`, if the others do not suffice. Call this before [`Event::Begin`].
    pub fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        self.full.await_suspects(is_connected);
    }

    /// Returns the nodes for which the request needs an [`Event::Liveness`] once they are no longer
    /// merely suspected.
    pub fn suspects(&self) -> Suspects<'_> {
        self.full.suspects()
    }

    /// Returns the requests that are awaiting a reply.
    pub fn awaited(&self) -> PendingRequests<'_> {
        self.full.awaited()
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is needed. Any event can
    /// change this time.
    pub fn next_tick_ms(&self) -> Option<u64> {
        self.full.next_tick_ms()
    }
}
