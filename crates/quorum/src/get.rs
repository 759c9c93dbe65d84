//! The state machine of a quorum read.
//!
//! A get starts on the fast path if all owners are up. It stays there while their replies are
//! identical, since there is nothing to merge or repair. Any other event switches it to the full
//! state machine (`get/full.rs`), which replays the events so far. Callers see no difference.

pub(crate) mod full;

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::fast_tracker::FastTracker;
use crate::object::{Kind, Object};
use crate::outcome::{FINISHED, GetOutcome, QuorumError, ReplicaStatus};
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
    state: State,
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly all gets stay fast")]
enum State {
    Fast(FastGet),
    Full(Box<FullGet>),
}

impl Get {
    /// Creates a get over the first n positions of `preflist`. It does nothing until
    /// [`Event::Begin`].
    pub fn new(policy: GetPolicy, preflist: &Arc<Preflist>) -> Get {
        let state = match FastTracker::of(preflist, policy.n, policy.timeout_ms) {
            Some(tracker) => State::Fast(FastGet {
                tracker,
                policy,
                hedge_ms: HEDGE_MS,
                allows_partial: false,
                allows_lone_owner: false,
                begun_ms: None,
                object: None,
                is_decided: false,
            }),
            None => State::Full(Box::new(FullGet::new(policy, preflist))),
        };
        Get { state }
    }

    /// Restricts the initial requests to as many owners as r requires. Call this at most once,
    /// before [`Event::Begin`].
    ///
    /// `first` is preferred if it is an owner, and the others are rotated by `turn`. Slow owners
    /// are chosen last and are not relied on to reach r. The remaining owners are queried as soon
    /// as the chosen ones can no longer reach r, or after [`HEDGE_MS`]. Owners that are never
    /// queried get no read repair.
    pub fn spare(&mut self, first: &NodeName, turn: usize, is_slow: impl Fn(&NodeName) -> bool) {
        let needed = self.policy().needed();
        self.restrict(|owners| select_owners(owners, &needed, first, turn, is_slow));
    }

    /// Like [`Get::spare`], but chooses the owners that `sort` puts first. The others are queried
    /// after the longest `hedge_ms` of the chosen ones, or after half of the timeout.
    #[doc(hidden)]
    pub fn prefer(
        &mut self,
        sort: impl FnOnce(&mut [&NodeName]),
        hedge_ms: impl Fn(&NodeName) -> u64,
    ) {
        let (policy, mut delay_ms) = (self.policy(), 0);
        self.restrict(|owners| {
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
        match &mut self.state {
            State::Fast(fast) => fast.hedge_ms = delay_ms,
            State::Full(full) => full.hedge_ms = delay_ms,
        }
    }

    /// Defers the owners that `select` omits. It gets each live owner with its number of positions.
    fn restrict(&mut self, select: impl FnOnce(&[(&NodeName, usize)]) -> Selection) {
        match &mut self.state {
            State::Fast(fast) => fast.tracker.restrict(select),
            State::Full(full) => full.restrict(select),
        }
    }

    fn policy(&self) -> GetPolicy {
        match &self.state {
            State::Fast(fast) => fast.policy,
            State::Full(full) => full.policy,
        }
    }

    /// Lets a get that would fail for lack of owners succeed on any r replies, including those of
    /// fallbacks without an object. It first waits for every replica that it has queried. pr and
    /// `notfound_ok` still apply. Call this before [`Event::Begin`].
    pub fn allow_partial(&mut self) {
        match &mut self.state {
            State::Fast(fast) => fast.allows_partial = true,
            State::Full(full) => full.allows_partial = true,
        }
    }

    /// Like [`Get::allow_partial`], but only if fewer than r owners are reachable, at least one is,
    /// all of these are serving, and some reply has the key. It has no effect if pr exceeds 1.
    #[doc(hidden)]
    pub fn allow_lone_owner(&mut self) {
        match &mut self.state {
            State::Fast(fast) => fast.allows_lone_owner = true,
            State::Full(full) => full.allows_lone_owner = true,
        }
    }

    /// Injects a bug to test the checkers: a fallback's "not found" counts towards r.
    pub fn count_absence(&mut self) {
        self.with_full(|full| full.absence_votes = true);
    }

    /// Injects a bug to test the checkers: owners skipped by [`Get::spare`] are never queried.
    pub fn never_hedge(&mut self) {
        self.with_full(|full| full.never_hedges = true);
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
        match (&mut self.state, event) {
            (State::Fast(fast), Event::Begin) if fast.begun_ms.is_none() => {
                fast.begin(now_ms, effects);
                None
            }
            (State::Fast(fast), Event::Answer { node, ask, answer }) if fast.expects(&answer) => {
                fast.answered(&node, ask, answer, effects).map(Ok)
            }
            (_, event) => self.with_full(|full| full.step(now_ms, event, effects)),
        }
    }

    /// Switches to the full state machine if necessary, and calls `with` on it.
    fn with_full<T>(&mut self, with: impl FnOnce(&mut FullGet) -> T) -> T {
        match &mut self.state {
            State::Full(full) => with(full),
            State::Fast(fast) => {
                self.state = State::Full(Box::new(fast.to_full()));
                self.with_full(with)
            }
        }
    }

    /// Returns whether the get is still on the fast path.
    pub fn is_fast(&self) -> bool {
        matches!(self.state, State::Fast(_))
    }

    /// Returns whether the get has started and is still holding back requests to some owners.
    pub fn is_sparing(&self) -> bool {
        match &self.state {
            State::Fast(fast) => fast.begun_ms.is_some() && fast.tracker.is_sparing(),
            State::Full(full) => full.is_sparing(),
        }
    }

    /// Returns the ID of the ring used to route requests.
    pub fn ring(&self) -> RingId {
        match &self.state {
            State::Fast(fast) => fast.tracker.preflist().ring,
            State::Full(full) => full.ring(),
        }
    }

    /// Lets the request wait, until its deadline, for owners that are down in its preference list
    /// but satisfy `is_connected`, if the others do not suffice. Call this before [`Event::Begin`].
    pub fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        if let State::Full(full) = &mut self.state {
            full.await_suspects(is_connected);
        }
    }

    /// Returns the nodes for which the request needs an [`Event::Liveness`] once they are no longer
    /// merely suspected.
    pub fn suspects(&self) -> Suspects<'_> {
        match &self.state {
            State::Fast(_) => Suspects::new(),
            State::Full(full) => full.suspects(),
        }
    }

    /// Returns the requests that are awaiting a reply.
    pub fn awaited(&self) -> PendingRequests<'_> {
        match &self.state {
            State::Fast(fast) if fast.begun_ms.is_none() => PendingRequests::new(),
            State::Fast(fast) => fast.tracker.awaited(),
            State::Full(full) => full.awaited(),
        }
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is needed. Any event can
    /// change this time.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match &self.state {
            State::Fast(fast) => fast.next_tick_ms(),
            State::Full(full) => full.next_tick_ms(),
        }
    }
}

/// The state of a get that has so far seen only identical replies from owners.
#[derive(Debug, Clone)]
struct FastGet {
    tracker: FastTracker,
    policy: GetPolicy,
    /// How long owners are deferred at most.
    hedge_ms: u64,
    /// See [`Get::allow_partial`].
    allows_partial: bool,
    /// See [`Get::allow_lone_owner`].
    allows_lone_owner: bool,
    begun_ms: Option<u64>,
    /// The object that all replies so far contained.
    object: Option<Object>,
    /// Whether the result was returned to the caller.
    is_decided: bool,
}

impl FastGet {
    fn begin(&mut self, now_ms: u64, effects: &mut Effects) {
        self.begun_ms = Some(now_ms);
        effects.extend(
            self.tracker
                .request_ids()
                .map(|(to, request_id)| Effect::Send {
                    to: to.clone(),
                    role: Role::Owner,
                    ask: request_id,
                }),
        );
    }

    /// Returns whether `reply` can be handled on the fast path.
    fn expects(&self, reply: &Answer) -> bool {
        let received = match reply {
            Answer::Found(object) => Some(object),
            Answer::NotFound if self.policy.notfound_ok => None,
            _ => return false,
        };
        let is_first = self.tracker.tally().nodes == 0;
        self.begun_ms.is_some() && (is_first || self.object.as_ref() == received)
    }

    fn answered(
        &mut self,
        node: &NodeName,
        request_id: ReplicaRequestId,
        reply: Answer,
        effects: &mut Effects,
    ) -> Option<GetOutcome> {
        if !self.tracker.count(node, request_id) {
            return None;
        }
        if let Answer::Found(object) = reply {
            self.object.get_or_insert(object);
        }
        if self.tracker.is_complete() {
            effects.push(Effect::Finished);
        }
        if self.is_decided || !self.tracker.tally().meets(&self.policy.needed()) {
            return None;
        }
        self.is_decided = true;
        let word = match self.object.as_ref().and_then(|it| it.version().kind()) {
            Some(Kind::Value) => ReplicaStatus::Ok,
            _ => ReplicaStatus::NotFound,
        };
        Some(GetOutcome {
            reason: FINISHED,
            object: self.object.clone(),
            replicas: self.tracker.results(&word),
        })
    }

    fn next_tick_ms(&self) -> Option<u64> {
        let begun_ms = self.begun_ms.filter(|_| !self.tracker.is_complete())?;
        let wait_ms = match self.tracker.is_sparing() && !self.is_decided {
            true => self.policy.timeout_ms.min(self.hedge_ms),
            false => self.policy.timeout_ms,
        };
        Some(begun_ms.saturating_add(wait_ms))
    }

    /// Builds the full state machine by replaying the events so far. The resulting effects were
    /// already performed and are discarded.
    fn to_full(&self) -> FullGet {
        let mut full = FullGet::new(self.policy, self.tracker.preflist());
        full.allows_partial = self.allows_partial;
        full.hedge_ms = self.hedge_ms;
        let is_queried = |node: &NodeName| self.tracker.request_ids().any(|(to, _)| to == node);
        full.restrict(|owners| owners.iter().map(|(node, _)| is_queried(node)).collect());
        full.allows_lone_owner = self.allows_lone_owner;
        let Some(begun_ms) = self.begun_ms else {
            return full;
        };
        let mut discarded = Effects::new();
        full.step(begun_ms, Event::Begin, &mut discarded);
        for (node, request_id) in self.tracker.answered() {
            let reply = self.object.clone().map_or(Answer::NotFound, Answer::Found);
            let event = Event::Answer {
                node,
                ask: request_id,
                answer: reply,
            };
            full.step(begun_ms, event, &mut discarded);
        }
        full
    }
}
