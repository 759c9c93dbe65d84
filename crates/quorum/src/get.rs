//! The state machine of a quorum read.
//!
//! It queries all owners that are up, or initially only as many as r requires
//! ([`Get::spare`]). Fallbacks are queried only if pr is below r, as with `quorum=sloppy`, and the
//! available owners cannot reach r. A fallback's reply counts only if it contains an object. The
//! reply of a replica that is catching up is merged but does not count. [`Get::allow_partial`] lifts
//! both rules as a last resort, and [`Get::allow_lone_owner`] the first. If all owners are up but too
//! few have caught up, `catching_up` reads from all of them.
//!
//! After returning its result, the state machine waits for the remaining replies until the deadline
//! and then repairs stale owners.
//!
//! As an optimisation, a get that meets nothing unusual completes in its batch (`batch.rs`), and
//! gets a state machine only at its first unusual event.

mod catching_up;
mod events;

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::full_read::OwnerState;
use crate::object::{Object, Version};
use crate::outcome::{ErrorKind, FINISHED, GetOutcome, QuorumError, ReplicaStatus, Replicas};
use crate::policy::{GetPolicy, majority};
use crate::repair::behind;
use crate::tally::{Role, Tally};
use crate::tracker::{
    PendingRequests, Reach, ReplicaRequestId, ReplicaState, ReplicaTracker, Selection, Status,
    Suspects, select_owners,
};

use catching_up::{CatchUpWait, Progress};
pub use events::{Answer, Effect, Effects, Event};

/// Time to wait for the initially queried owners before querying the others as well. This is
/// several times the normal reply latency.
pub const HEDGE_MS: u64 = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    New,
    /// Nothing has been sent, because the quorum needs owners that are suspected.
    Waiting,
    Collecting,
    Lingering,
    Finished,
}

/// A replica's reply, without the object's body.
#[derive(Debug, Clone, PartialEq, Eq)]
struct View {
    version: Option<Version>,
    state: OwnerState,
}

impl View {
    fn is_serving(&self) -> bool {
        self.state == OwnerState::Serving
    }
}

/// A quorum read.
#[derive(Debug, Clone)]
pub struct Get {
    policy: GetPolicy,
    tracker: ReplicaTracker<View>,
    merged: Option<Object>,
    deadline_ms: u64,
    phase: Phase,
    /// How long owners are deferred at most.
    hedge_ms: u64,
    /// The time at which the deferred owners are queried at the latest. `None` if there are none.
    hedge_at_ms: Option<u64>,
    /// See [`Get::allow_partial`].
    allows_partial: bool,
    /// See [`Get::allow_lone_owner`].
    allows_lone_owner: bool,
    /// See [`Get::set_flush_watermark`].
    flush_watermark: u64,
    /// See [`Get::allow_full_read`].
    catch_up_wait: Option<CatchUpWait>,
    /// Injected bugs, for testing the checkers.
    absence_votes: bool,
    never_hedges: bool,
}

impl Get {
    /// Creates a get over the first n positions of `preflist`. It does nothing until
    /// [`Event::Begin`].
    pub fn new(policy: GetPolicy, preflist: &Arc<Preflist>) -> Get {
        Get {
            policy,
            tracker: ReplicaTracker::new(preflist, policy.n),
            merged: None,
            deadline_ms: 0,
            hedge_ms: HEDGE_MS,
            phase: Phase::New,
            hedge_at_ms: None,
            allows_partial: false,
            allows_lone_owner: false,
            flush_watermark: 0,
            catch_up_wait: None,
            absence_votes: false,
            never_hedges: false,
        }
    }

    /// Restricts the initial requests to as many owners as r requires. Call this at most once,
    /// before [`Event::Begin`].
    ///
    /// `first` is preferred if it is an owner, and the others are rotated by `turn`. Slow owners
    /// are chosen last and are not relied on to reach r. The remaining owners are queried as soon
    /// as the chosen ones can no longer reach r, or after [`HEDGE_MS`]. Owners that are never
    /// queried get no read repair.
    pub fn spare(&mut self, first: &NodeName, turn: usize, is_slow: impl Fn(&NodeName) -> bool) {
        let needed = self.policy.needed();
        self.tracker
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
        let (policy, mut delay_ms) = (self.policy, 0);
        self.tracker.restrict(|owners| {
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
        self.hedge_ms = delay_ms;
    }

    /// Queries the owners that do not satisfy `is_queried` only after `hedge_ms`.
    pub(crate) fn defer_others(&mut self, is_queried: impl Fn(&NodeName) -> bool, hedge_ms: u64) {
        self.tracker
            .restrict(|owners| owners.iter().map(|(node, _)| is_queried(node)).collect());
        self.hedge_ms = hedge_ms;
    }

    /// Lets a get that would fail for lack of owners succeed on any r replies, including those of
    /// fallbacks without an object. It first waits for every replica that it has queried. pr and
    /// `notfound_ok` still apply. Call this before [`Event::Begin`].
    pub fn allow_partial(&mut self) {
        self.allows_partial = true;
    }

    /// Like [`Get::allow_partial`], but only if fewer than r owners are reachable, at least one is,
    /// all of these are serving, and some reply has the key. It has no effect if pr exceeds 1.
    #[doc(hidden)]
    pub fn allow_lone_owner(&mut self) {
        self.allows_lone_owner = true;
    }

    /// Omits the elements that are flushed up to `watermark` from the merge. Their replies still
    /// count towards r. Call this before [`Event::Begin`].
    #[doc(hidden)]
    pub fn set_flush_watermark(&mut self, watermark: u64) {
        self.flush_watermark = watermark;
    }

    /// Injects a bug to test the checkers: a fallback's "not found" counts towards r.
    pub fn count_absence(&mut self) {
        self.absence_votes = true;
    }

    /// Injects a bug to test the checkers: owners skipped by [`Get::spare`] are never queried.
    pub fn never_hedge(&mut self) {
        self.never_hedges = true;
    }

    /// Returns whether the get has started and is still holding back requests to some owners.
    pub fn is_sparing(&self) -> bool {
        self.hedge_at_ms.is_some()
    }

    /// Lets the request wait, until its deadline, for owners that are down in its preference list
    /// but satisfy `is_connected`, if the others do not suffice. Call this before [`Event::Begin`].
    pub fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        self.tracker.await_suspects(is_connected);
    }

    /// Returns the nodes for which the request needs an [`Event::Liveness`] once they are no longer
    /// merely suspected.
    pub fn suspects(&self) -> Suspects<'_> {
        self.tracker.suspects()
    }

    /// Returns the requests that are awaiting a reply.
    pub fn awaited(&self) -> PendingRequests<'_> {
        self.tracker.pending()
    }

    /// Returns the ID of the ring used to route requests.
    pub fn ring(&self) -> RingId {
        self.tracker.ring
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is needed. Any event can
    /// change this time.
    pub fn next_tick_ms(&self) -> Option<u64> {
        let wake = match self.phase {
            Phase::New | Phase::Finished => return None,
            Phase::Collecting => {
                let wake = self.tracker.next_wake_ms().into_iter();
                let retry_at_ms = self.catch_up_wait.and_then(|it| it.retry_at_ms);
                wake.chain(self.hedge_at_ms).chain(retry_at_ms).min()
            }
            Phase::Waiting | Phase::Lingering => None,
        };
        Some(wake.map_or(self.deadline_ms, |wake| wake.min(self.deadline_ms)))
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
        match (self.phase, event) {
            (Phase::New, Event::Begin) => self.begin(now_ms),
            (Phase::New | Phase::Finished, _) => return None,
            (_, event) => self.on_event(now_ms, event),
        }
        self.advance(now_ms, effects)
    }

    /// Makes the progress that the last event has enabled.
    fn advance(
        &mut self,
        now_ms: u64,
        effects: &mut Effects,
    ) -> Option<Result<GetOutcome, QuorumError>> {
        let mut decided = None;
        let late = now_ms >= self.deadline_ms;
        if self.phase == Phase::Waiting {
            decided = self.start(late, effects).map(Err);
        }
        if self.phase == Phase::Collecting {
            self.hedge(now_ms);
            decided = self.decide(now_ms, late);
        }
        if self.phase == Phase::Collecting {
            self.send(effects);
        }
        // After the result is returned, nothing is retried; only in-flight replies are awaited.
        let awaits = |state: &ReplicaState<View>| state.counts() && state.is_pending();
        if self.phase == Phase::Lingering && (late || !self.tracker.states.iter().any(awaits)) {
            self.repair(effects);
            self.finish(effects);
        }
        decided
    }

    fn begin(&mut self, now_ms: u64) {
        self.deadline_ms = now_ms.saturating_add(self.policy.timeout_ms);
        let is_sparing = self.tracker.states.iter().any(ReplicaState::is_deferred);
        let hedges = is_sparing && !self.never_hedges;
        self.hedge_at_ms = hedges.then(|| now_ms.saturating_add(self.hedge_ms));
        self.phase = Phase::Waiting;
    }

    /// Starts collecting if enough replicas are reachable for r and pr. Otherwise returns an error,
    /// unless suspected owners may return in time.
    fn start(&mut self, late: bool, effects: &mut Effects) -> Option<QuorumError> {
        let needed = self.policy.needed();
        match self
            .tracker
            .reach(self.policy.n, needed.places, needed.owners)
        {
            Reach::Enough => {
                self.phase = Phase::Collecting;
                None
            }
            Reach::TooFew { may_recover, .. } if may_recover && !late => None,
            Reach::TooFew { kind, counted, .. } => {
                let error = self.fail(kind, counted);
                self.finish(effects);
                Some(error)
            }
        }
    }

    /// Activates the deferred owners if the others cannot reach r or the hedge delay has elapsed.
    fn hedge(&mut self, now_ms: u64) {
        let Some(until_ms) = self.hedge_at_ms else {
            return;
        };
        let counts = self.counting();
        let may_count = |state: &ReplicaState<View>| {
            state.is_due() || (state.counts() && state.is_pending()) || counts(state)
        };
        if now_ms >= until_ms || !self.tally(may_count).meets(&self.policy.needed()) {
            self.tracker.activate_deferred();
            self.hedge_at_ms = None;
        }
    }

    fn on_event(&mut self, now_ms: u64, event: Event) {
        match event {
            Event::Begin => {}
            Event::Answer {
                node,
                ask: request_id,
                answer: reply,
            } => match reply {
                Answer::Found(object) => {
                    self.on_reply(&node, request_id, Some(object), OwnerState::Serving)
                }
                Answer::NotFound => self.on_reply(&node, request_id, None, OwnerState::Serving),
                Answer::CatchingUp(object) => {
                    self.on_reply(&node, request_id, object, OwnerState::NotReady)
                }
                Answer::Refused(rejection) => {
                    self.tracker.refuse(now_ms, &node, request_id, rejection)
                }
            },
            Event::Unreachable {
                node,
                ask: request_id,
            } => self.tracker.lose(&node, request_id, true),
            Event::Liveness { node, liveness } => self.tracker.set_liveness(&node, liveness),
            Event::Preflist(preflist) => self.tracker.reroute(&preflist),
            Event::Tick if now_ms < self.deadline_ms => self.tracker.wake(now_ms),
            Event::Tick => {}
        }
    }

    fn on_reply(
        &mut self,
        node: &NodeName,
        request_id: ReplicaRequestId,
        object: Option<Object>,
        owner_state: OwnerState,
    ) {
        let Some(state) = self.tracker.awaited(node, request_id) else {
            return;
        };
        let version = object.as_ref().map(|object| *object.version());
        state.status = Status::Answered(View {
            version,
            state: owner_state,
        });
        if state.role == Role::Fallback {
            self.fallback_replied();
        }
        // Invariant: a flushed element never displaces a survivor, even with a later timestamp.
        if version.is_some_and(|it| it.is_part() && it.above(self.flush_watermark).is_none()) {
            return;
        }
        match (&mut self.merged, object) {
            (Some(merged), Some(object)) => merged.merge(&object),
            (merged @ None, object) => *merged = object,
            (Some(_), None) => {}
        }
    }

    fn decide(&mut self, now_ms: u64, late: bool) -> Option<Result<GetOutcome, QuorumError>> {
        let needed = self.policy.needed();
        let counts = self.counting();
        let answered = self.tally(counts);
        if answered.meets(&needed) || self.is_absent_everywhere(is_absent) {
            return Some(Ok(self.succeed(counts)));
        }
        let awaits_catch_up = match self.advance_full_read(now_ms) {
            Progress::Complete => return Some(Ok(self.succeed_in_full())),
            Progress::Waiting if !late => return None,
            progress => progress == Progress::Waiting,
        };
        let kind = if late && self.tracker.is_busy() {
            ErrorKind::Busy
        } else if awaits_catch_up {
            ErrorKind::QuorumNotMet
        } else if late {
            ErrorKind::Timeout
        } else {
            let may_count = |state: &ReplicaState<View>| state.is_open() || counts(state);
            if needed.owners < needed.places && !self.tally(may_count).meets(&needed) {
                self.add_fallback();
            }
            if self.may_succeed(ReplicaState::is_open) || self.tracker.is_misrouted() {
                return None;
            }
            if self.may_be_partial() {
                if self.tracker.states.iter().any(ReplicaState::is_open) {
                    return None;
                }
                let has_replied = |state: &ReplicaState<View>| state.reply().is_some();
                return Some(Ok(self.succeed(has_replied)));
            }
            if self.may_succeed(|state| state.is_open() || state.is_suspected()) {
                return None;
            }
            ErrorKind::QuorumNotMet
        };
        Some(Err(self.fail(kind, answered.of(&needed))))
    }

    /// Returns whether the replies of the replicas that satisfy `may_reply` could complete the get.
    fn may_succeed(&self, may_reply: impl Fn(&ReplicaState<View>) -> bool) -> bool {
        let counts = self.counting();
        let possible = self.tally(|state| may_reply(state) || counts(state));
        possible.meets(&self.policy.needed())
            || self.is_absent_everywhere(|state| may_reply(state) || is_absent(state))
    }

    fn succeed(&mut self, counts: impl Fn(&ReplicaState<View>) -> bool) -> GetOutcome {
        self.phase = Phase::Lingering;
        GetOutcome {
            reason: FINISHED,
            object: self.merged.clone(),
            replicas: self.results(None, counts),
        }
    }

    /// Returns whether the received and outstanding replies suffice for a partial result. Without
    /// a fallback, that requires most owners to be unavailable, so that an owner that is catching
    /// up never completes a majority.
    fn may_be_partial(&self) -> bool {
        let (needed, counts) = (self.policy.needed(), self.counting());
        let may_reply = |state: &ReplicaState<View>| state.is_open() || state.reply().is_some();
        let replies = self.tally(may_reply);
        let valid = self.tally(|state| state.is_open() || counts(state));
        let has_fallback = replies.places > replies.owners;
        (self.allows_partial || self.may_rely_on_lone_owner())
            && self.policy.notfound_ok
            && replies.places >= needed.places
            && valid.owners >= needed.owners
            && (has_fallback || replies.owners < usize::from(majority(self.policy.n)))
    }

    /// Returns whether the conditions of [`Get::allow_lone_owner`] hold or can still come to
    /// hold.
    ///
    /// Invariant: fewer than r owners never prove that a key is missing, and an owner that has
    /// failed or lost data never turns an error into an older value.
    fn may_rely_on_lone_owner(&self) -> bool {
        use Status::{Down, Lost, Suspected};
        let (tracker, counts) = (&self.tracker, self.counting());
        let reachable =
            self.tally(|it| !matches!(it.status, Down | Lost { .. } | Suspected { .. }));
        let serving = self.tally(|state| state.is_open() || counts(state));
        let version = self.merged.as_ref().map(Object::version);
        let has_key = version.is_some_and(|it| it.kind().is_some() || it.collection().is_some());
        self.allows_lone_owner
            && self.policy.pr <= 1
            && (1..usize::from(self.policy.r)).contains(&reachable.owners)
            && serving.owners == reachable.owners
            && (has_key || tracker.states.iter().any(ReplicaState::is_open))
    }

    /// Returns whether no object was seen and all n owner positions satisfy `predicate`. With
    /// `is_absent`, this is a valid "not found" result regardless of `notfound_ok`.
    fn is_absent_everywhere(&self, predicate: impl Fn(&ReplicaState<View>) -> bool) -> bool {
        let owners = self
            .tally(|state| state.role == Role::Owner && predicate(state))
            .owners;
        self.merged.is_none() && owners == usize::from(self.policy.n)
    }

    /// Adds a fallback for each position with an unavailable owner. At most n reachable fallbacks
    /// are queried: hints are stored on the first ones in ring order, and an empty reply proves
    /// nothing.
    fn add_fallback(&mut self) {
        for (_, position) in self.tracker.uncovered(|view| view.version.is_some()) {
            let queried = self
                .tracker
                .states
                .iter()
                .filter(|state| state.role == Role::Fallback)
                .filter(|state| {
                    !matches!(state.status, Status::Lost { .. } | Status::Suspected { .. })
                });
            if position < self.policy.n && queried.count() < usize::from(self.policy.n) {
                self.tracker.add_fallback(position);
            }
        }
    }

    fn send(&mut self, effects: &mut Effects) {
        for index in 0..self.tracker.states.len() {
            let state = &self.tracker.states[index];
            if state.is_due() {
                let (to, role) = (state.node.clone(), state.role);
                effects.push(Effect::Send {
                    to,
                    role,
                    ask: self.tracker.start_request(index),
                });
            }
        }
    }

    fn fail(&mut self, kind: ErrorKind, counted: (usize, usize)) -> QuorumError {
        let counts = self.counting();
        let replicas = self.results(Some(kind), counts);
        self.phase = Phase::Lingering;
        let reasons = self.tracker.reasons();
        QuorumError::new(kind, false, counted, false, replicas).because(reasons)
    }

    /// Counts the first n positions that satisfy `good`. A full read also tracks the others.
    fn tally(&self, good: impl Fn(&ReplicaState<View>) -> bool) -> Tally {
        self.tracker.tally_first(self.policy.n, good)
    }

    /// Returns the results of the first n positions; see [`ReplicaTracker::results`].
    fn results(
        &self,
        failed: Option<ErrorKind>,
        counts: impl Fn(&ReplicaState<View>) -> bool,
    ) -> Replicas {
        let mut results = self.tracker.results(failed, |it| self.word(it), counts);
        if self.catch_up_wait.is_some() {
            results.retain(|result| result.replica < self.policy.n);
            results.truncate(self.policy.n.into());
        }
        results
    }

    /// Returns a predicate that selects the replicas whose replies count towards r.
    fn counting(&self) -> impl Fn(&ReplicaState<View>) -> bool + Copy + use<> {
        let (notfound_ok, absence_votes) = (self.policy.notfound_ok, self.absence_votes);
        move |state| counts_for_r(state, notfound_ok, absence_votes)
    }

    fn repair(&mut self, effects: &mut Effects) {
        let Some(merged) = &self.merged else {
            return;
        };
        let owners = self
            .tracker
            .states
            .iter()
            .filter(|state| state.role == Role::Owner);
        let answers = owners.filter_map(|s| s.reply().map(|view| (&s.node, view.version.as_ref())));
        for to in behind(answers, merged.version()).cloned() {
            effects.push(Effect::Repair {
                to,
                object: Box::new(merged.clone()),
            });
        }
    }

    fn finish(&mut self, effects: &mut Effects) {
        self.phase = Phase::Finished;
        effects.push(Effect::Finished);
    }

    fn word(&self, view: &View) -> ReplicaStatus {
        let covers = |v: &Version| self.merged.as_ref().is_none_or(|m| v.covers(m.version()));
        match &view.version {
            _ if !view.is_serving() => ReplicaStatus::Error("catching up".to_owned()),
            None => ReplicaStatus::NotFound,
            Some(version) if !covers(version) => ReplicaStatus::Stale,
            Some(version) if version.is_value_or_collection() => ReplicaStatus::Ok,
            Some(_) => ReplicaStatus::NotFound,
        }
    }
}

fn counts_for_r(state: &ReplicaState<View>, notfound_ok: bool, absence_votes: bool) -> bool {
    state.reply().is_some_and(|view| match view.version {
        Some(_) => view.is_serving(),
        None => view.is_serving() && notfound_ok && (state.role == Role::Owner || absence_votes),
    })
}

fn is_absent(state: &ReplicaState<View>) -> bool {
    state
        .reply()
        .is_some_and(|view| view.is_serving() && view.version.is_none())
}

#[cfg(test)]
mod tests;
