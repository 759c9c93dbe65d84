//! The state machine of a quorum write.
//!
//! ```text
//! New --> Waiting --> Collecting --quorum, or UNKNOWN--> Lingering --no reply pending--> Finished
//!            |            |                                                                ^
//!            +------------+----------------- failed, not applied --------------------------+
//! ```
//!
//! It writes to all owners that are up. The first requests also carry a hint for each owner that is
//! down. On a fallback, the hint contains the object and counts towards w. On another owner, it
//! contains only the key and does not count. A replica that stores a newer version rejects the
//! write, which is then restamped above that version. If the same replica rejects it again, the
//! cause is a concurrent write, and the replica merges the two instead. A put is not restamped after
//! its deadline, nor above a write that has overtaken it during a stall of the coordinator.
//!
//! After returning its result, the state machine waits for the remaining replies until the
//! deadline, and leaves a hint for each owner that has not stored the write.
//!
//! A delete is a put of a tombstone. EXPIRE and PERSIST are puts of an expiry: it is sent on its
//! own first, and together with the value if the replica reports that it lacks the value.
//!
//! The writer of an element has read its key first. A deletion that makes a replica reject the
//! element is therefore concurrent, and the replica merges the element too.
//!
//! As an optimisation, a put that meets nothing unusual completes in its batch (`batch.rs`), and
//! gets a state machine only at its first unusual event.

mod events;
mod write_op;

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::{SmallVec, smallvec};

use crate::clock::{Clock, Timestamp};
use crate::object::Object;
use crate::outcome::{ErrorKind, FINISHED, PutOutcome, QuorumError, ReplicaStatus};
use crate::policy::PutPolicy;
use crate::tally::{Role, Tally};
use crate::tracker::{
    PendingRequests, Reach, Rejection, ReplicaRequestId, ReplicaState, ReplicaTracker, Status,
    Suspects,
};

#[doc(hidden)]
pub use crate::compat::put_names::*;
pub use events::{Answer, Effect, Effects, Event, Extent};
pub use write_op::WriteOp;

/// Maximum number of times that a put is restamped above a watermark before it fails. A newer
/// version causes at most one restamp per replica, and never fails the put.
pub const MAX_RESTAMPS: u8 = 4;

/// How long a put that can no longer succeed waits for outstanding rejections. If all disks are
/// full, for example, the last rejection turns "may have been applied" into "was not applied".
const REJECTION_WAIT_MS: u64 = 200;

/// After a stall of the coordinator, a version that is this much newer than the put may have been
/// written by a client that had given the put up.
const OVERTAKING_MS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    New,
    /// Nothing has been sent, because the quorum needs owners that are suspected.
    Waiting,
    Collecting,
    /// The result was returned, and `acked` is whether it was a success.
    Lingering {
        acked: bool,
    },
    Finished,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    Stored,
    Newer,
    Floor,
}

/// A hint for an owner, and the node that stores it.
#[derive(Debug, Clone)]
struct Hint {
    owner: NodeName,
    /// The hint is valid once this node has stored the write in this role. `None` if the hint was
    /// requested separately, with [`Effect::Hint`].
    carrier: Option<(NodeName, Role)>,
}

/// The acknowledgements that a put needs from the first `n` positions.
#[derive(Debug, Clone, Copy)]
struct WriteQuorum {
    n: u8,
    needed: Tally,
}

impl WriteQuorum {
    fn of(policy: PutPolicy) -> WriteQuorum {
        let needed = Tally {
            places: policy.w.into(),
            owners: policy.pw.into(),
            nodes: 0,
        };
        WriteQuorum {
            n: policy.n,
            needed,
        }
    }

    /// Requires w distinct nodes, or as many as are up.
    fn require_distinct_nodes(&mut self, tracker: &ReplicaTracker<Reply>) {
        let up = tracker.tally_first(self.n, |state| !state.needs_fallback());
        self.needed.nodes = self.needed.places.min(up.nodes);
    }
}

/// A quorum write of a value, tombstone or expiry.
#[derive(Debug, Clone)]
pub struct Put {
    policy: PutPolicy,
    me: NodeName,
    write_op: WriteOp,
    stamp: Timestamp,
    tracker: ReplicaTracker<Reply>,
    hints: Vec<Hint>,
    /// Nodes that lack the value that the expiry applies to.
    lacking: Vec<NodeName>,
    /// Replicas that have shown their version under the current ring. The timestamp is above
    /// everything that they stored when the put began.
    ordered: Vec<(NodeName, Role)>,
    /// Replicas that store a concurrent write with a higher timestamp than the current one.
    merging: Vec<(NodeName, Role)>,
    /// The quorum of `policy`, and any that [`Put::require`] has added.
    quorums: SmallVec<[WriteQuorum; 1]>,
    /// The number of restamps above a watermark.
    restamps: u8,
    /// Whether the write was below a watermark after the last allowed restamp.
    is_superseded: bool,
    /// When the caller issued the put. It may have waited before [`Event::Begin`].
    issued_ms: Option<u64>,
    /// Whether the coordinator has stalled since then.
    has_stalled: bool,
    deadline_ms: u64,
    /// If the put can no longer succeed, the latest time at which it reports the failure. No
    /// requests are sent while this is set.
    fail_at_ms: Option<u64>,
    phase: Phase,
}

impl Put {
    /// Creates a put of `write_op` with timestamp `stamp`, coordinated by `me`, over the first n
    /// positions of `preflist`. It does nothing until [`Event::Begin`].
    pub fn new(
        policy: PutPolicy,
        preflist: &Arc<Preflist>,
        write_op: WriteOp,
        stamp: Timestamp,
        me: NodeName,
    ) -> Put {
        Put {
            policy,
            me,
            write_op,
            stamp,
            tracker: ReplicaTracker::new(preflist, policy.n),
            hints: Vec::new(),
            lacking: Vec::new(),
            ordered: Vec::new(),
            merging: Vec::new(),
            quorums: smallvec![WriteQuorum::of(policy)],
            restamps: 0,
            is_superseded: false,
            issued_ms: None,
            has_stalled: false,
            deadline_ms: 0,
            fail_at_ms: None,
            phase: Phase::New,
        }
    }

    /// Returns the ID of the ring used to route requests.
    pub fn ring(&self) -> RingId {
        self.tracker.ring
    }

    /// Lets the request wait, until its deadline, for owners that are down in its preference list
    /// but satisfy `is_connected`, if the others do not suffice. Call this before [`Event::Begin`].
    pub fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        self.tracker.await_suspects(is_connected);
    }

    /// Sets the time at which the caller issued the put, if that was before [`Event::Begin`].
    pub fn set_issued_ms(&mut self, issued_ms: u64) {
        self.issued_ms = Some(issued_ms);
    }

    /// Records that the coordinator did not run for a while until `end_ms`. If the put was issued
    /// before, it is no longer restamped above the writes that have overtaken it.
    pub fn record_stall(&mut self, end_ms: u64) {
        self.has_stalled |= self.issued_ms.is_some_and(|issued_ms| issued_ms < end_ms);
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

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is needed. Any event can
    /// change this time.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::New | Phase::Finished => None,
            Phase::Lingering { acked: false } => Some(self.deadline_ms),
            _ => {
                let wakes = [self.tracker.next_wake_ms(), self.fail_at_ms];
                let next = wakes.into_iter().flatten().min();
                Some(next.map_or(self.deadline_ms, |next| next.min(self.deadline_ms)))
            }
        }
    }

    /// Returns the object to send, with the timestamp of the current round.
    pub fn object(&self, extent: Extent) -> Object {
        self.write_op.object(self.stamp, extent)
    }

    /// Handles `event` and appends the resulting actions to `effects`.
    ///
    /// Returns the result in the one step that decides the request; the driver should deliver it
    /// before performing the effects. `now_ms` can come from any monotonic clock. `clock` is the
    /// local HLC, used to restamp a rejected write.
    pub fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        clock: &Clock,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        let mut decided = None;
        match (self.phase, event) {
            (Phase::New, Event::Begin) => self.begin(now_ms),
            (Phase::New | Phase::Finished, _) => return None,
            (_, event) => self.on_event(now_ms, event, clock),
        }
        let late = now_ms >= self.deadline_ms;
        if self.phase == Phase::Waiting {
            decided = self.start(late, effects).map(Err);
        }
        if self.phase == Phase::Collecting {
            decided = self.decide(now_ms, effects);
        }
        let is_collecting = self.phase == Phase::Collecting && self.fail_at_ms.is_none();
        if !late && (is_collecting || self.phase == (Phase::Lingering { acked: true })) {
            self.send(effects);
        }
        if let Phase::Lingering { acked } = self.phase {
            self.hint_missing_owners(acked, late, effects);
        }
        decided
    }

    fn begin(&mut self, now_ms: u64) {
        self.issued_ms.get_or_insert(now_ms);
        self.deadline_ms = now_ms.saturating_add(self.policy.timeout_ms);
        self.phase = Phase::Waiting;
    }

    /// Starts collecting if enough replicas are reachable for w and pw. Otherwise fails without
    /// sending anything, unless suspected owners may return in time.
    fn start(&mut self, late: bool, effects: &mut Effects) -> Option<QuorumError> {
        let mut awaits_suspects = false;
        for WriteQuorum { n, needed } in self.quorums.clone() {
            match self.tracker.reach(n, needed.places, needed.owners) {
                Reach::Enough => {}
                Reach::TooFew { may_recover, .. } if may_recover && !late => awaits_suspects = true,
                Reach::TooFew { kind, counted, .. } => {
                    return Some(self.fail(kind, counted, effects));
                }
            }
        }
        if !awaits_suspects {
            for quorum in &mut self.quorums {
                quorum.require_distinct_nodes(&self.tracker);
            }
            self.phase = Phase::Collecting;
        }
        None
    }

    /// Makes an undecided put also satisfy `policy`, unless it already has a quorum for that n.
    /// Call this before [`Event::Begin`] or [`Event::Preflist`], with the same preference list.
    pub fn require(&mut self, policy: PutPolicy, preflist: &Preflist, _clock: &Clock) {
        let is_decided = matches!(self.phase, Phase::Lingering { .. } | Phase::Finished);
        if is_decided || self.quorums.iter().any(|quorum| quorum.n == policy.n) {
            return;
        }
        self.tracker.widen(policy.n, preflist);
        self.forget_order();
        let mut quorum = WriteQuorum::of(policy);
        quorum.require_distinct_nodes(&self.tracker);
        self.quorums.push(quorum);
    }

    /// Returns the received and required replies of the first quorum that the replicas which
    /// satisfy `good` do not reach. `None` if they reach all.
    fn shortfall(&self, good: impl Fn(&ReplicaState<Reply>) -> bool) -> Option<(usize, usize)> {
        self.quorums.iter().find_map(|quorum| {
            let tally = self.tracker.tally_first(quorum.n, &good);
            (!tally.meets(&quorum.needed)).then(|| tally.of(&quorum.needed))
        })
    }

    fn on_event(&mut self, now_ms: u64, event: Event, clock: &Clock) {
        let late = now_ms >= self.deadline_ms;
        match event {
            Event::Begin => {}
            Event::Answer {
                node,
                ask: request_id,
                answer,
            } => self.on_reply(now_ms, &node, request_id, answer, clock),
            Event::Unreachable {
                node,
                ask: request_id,
                sent,
            } => self.tracker.lose(&node, request_id, sent),
            Event::Liveness { node, liveness } => self.tracker.set_liveness(&node, liveness),
            Event::Preflist(preflist) if !late => match self.phase {
                Phase::Collecting => self.reroute(&preflist),
                _ => self.tracker.follow(&preflist),
            },
            Event::Tick if !late => self.tracker.wake(now_ms),
            Event::Preflist(_) | Event::Tick => {}
        }
    }

    fn reroute(&mut self, preflist: &Preflist) {
        let before = self.tracker.ring;
        self.tracker.reroute(preflist);
        if self.tracker.ring != before {
            self.forget_order();
        }
    }

    /// Called when positions change, because an owner may take over earlier writes with one.
    fn forget_order(&mut self) {
        self.ordered.clear();
        self.merging.clear();
    }

    /// Handles a reply. A reply to a superseded request is for an earlier timestamp and is ignored.
    fn on_reply(
        &mut self,
        now_ms: u64,
        node: &NodeName,
        request_id: ReplicaRequestId,
        response: Answer,
        clock: &Clock,
    ) {
        let (reply, superseded_by) = match response {
            Answer::Newer(stored) | Answer::Floor(stored) if self.is_overtaken_by(stored) => {
                let rejection = Rejection::Failed {
                    message: "a newer write arrived while the coordinator was stalled".to_owned(),
                    maybe_applied: false,
                };
                return self.tracker.refuse(now_ms, node, request_id, rejection);
            }
            Answer::Stored => (Reply::Stored, None),
            Answer::Newer(stored) if stored == self.stamp => (Reply::Stored, None),
            Answer::Newer(stored) => (Reply::Newer, Some(stored)),
            Answer::Floor(stored) => (Reply::Floor, Some(stored)),
            Answer::Lacks => return self.lacks(now_ms, node, request_id),
            Answer::Refused(rejection) => {
                return self.tracker.refuse(now_ms, node, request_id, rejection);
            }
        };
        let Some(state) = self.tracker.awaited(node, request_id) else {
            return;
        };
        state.status = Status::Answered(reply);
        let is_undecided = self.phase == Phase::Collecting && self.fail_at_ms.is_none();
        if !is_undecided || now_ms >= self.deadline_ms {
            return;
        }
        let replica = (node.clone(), state.role);
        match (reply, superseded_by) {
            (Reply::Floor, Some(_)) if self.restamps == MAX_RESTAMPS => self.is_superseded = true,
            (Reply::Floor, Some(floor)) => {
                self.restamps += 1;
                self.restamp(floor, clock);
            }
            (_, Some(newer))
                if self.ordered.contains(&replica) || !self.write_op.can_follow(newer) =>
            {
                // The newer write cannot count in place of this one, since it may not be durable.
                state.retry();
                self.merge_at(replica);
            }
            (_, newer) => {
                self.ordered.push(replica);
                if let Some(newer) = newer {
                    self.restamp(newer, clock);
                }
            }
        }
    }

    /// Returns whether `stored` may have been written after the client gave this put up.
    fn is_overtaken_by(&self, stored: Timestamp) -> bool {
        self.has_stalled
            && self.phase == Phase::Collecting
            && stored.wall_ms() >= self.stamp.wall_ms() + OVERTAKING_MS
    }

    /// Makes the next request to `replica` a merge. An owner cannot record hints in a merge.
    fn merge_at(&mut self, replica: (NodeName, Role)) {
        if replica.1 == Role::Owner {
            self.hints
                .retain(|hint| hint.carrier.as_ref() != Some(&replica));
        }
        self.merging.push(replica);
    }

    fn is_merging(&self, state: &ReplicaState<Reply>) -> bool {
        let mut merging = self.merging.iter();
        matches!(self.write_op, WriteOp::Merge(_))
            || merging.any(|(node, role)| *node == state.node && *role == state.role)
    }

    /// Handles [`Answer::Lacks`]: merges an element, and resends an expiry once with its value.
    fn lacks(&mut self, now_ms: u64, node: &NodeName, request_id: ReplicaRequestId) {
        if matches!(
            self.write_op,
            WriteOp::Element { .. } | WriteOp::Part { .. }
        ) {
            // The deletion cannot count in place of this write, since it may not be durable.
            if let Some(state) = self.tracker.awaited(node, request_id) {
                let replica = (node.clone(), state.role);
                state.retry();
                self.merge_at(replica);
            }
            return;
        }
        if self.lacking.contains(node) {
            let rejection = Rejection::Failed {
                message: "the replica still lacks the value after it was resent".to_owned(),
                maybe_applied: false,
            };
            return self.tracker.refuse(now_ms, node, request_id, rejection);
        }
        if let Some(state) = self.tracker.awaited(node, request_id) {
            state.status = Status::Idle;
            self.lacking.push(node.clone());
        }
    }

    /// Restamps the write above `stored` and resends it, even to replicas that stored the older
    /// one.
    fn restamp(&mut self, stored: Timestamp, clock: &Clock) {
        self.merging.clear();
        self.stamp = clock.after(&stored.max(self.stamp));
        // This includes former owners. They are not contacted again, but their acknowledgement of
        // the older timestamp must not count.
        for state in &mut self.tracker.states {
            state.repeat();
        }
    }

    fn decide(
        &mut self,
        now_ms: u64,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        let late = now_ms >= self.deadline_ms;
        let Some(counted) = self.shortfall(is_stored) else {
            self.phase = Phase::Lingering { acked: true };
            return Some(Ok(PutOutcome {
                reason: FINISHED,
                stamp: self.stamp,
                replicas: self.tracker.results(None, word, is_stored),
            }));
        };
        let kind = if self.is_superseded {
            ErrorKind::QuorumNotMet
        } else if late && self.tracker.is_busy() {
            ErrorKind::Busy
        } else if late {
            ErrorKind::Timeout
        } else {
            self.add_fallback();
            let may_store = |state: &ReplicaState<Reply>| state.is_open() || is_stored(state);
            if self.shortfall(may_store).is_none()
                || self
                    .shortfall(|it| may_store(it) || it.is_suspected())
                    .is_none()
                || self.tracker.is_misrouted()
            {
                self.fail_at_ms = None;
                return None;
            }
            if self.awaits_rejections(now_ms) {
                return None;
            }
            ErrorKind::QuorumNotMet
        };
        Some(Err(self.fail(kind, counted, effects)))
    }

    fn fail(
        &mut self,
        kind: ErrorKind,
        counted: (usize, usize),
        effects: &mut Effects,
    ) -> QuorumError {
        let maybe_applied = self.is_maybe_applied(true);
        self.fail_at_ms = None;
        let replicas = self.tracker.results(Some(kind), word, is_stored);
        if maybe_applied {
            self.phase = Phase::Lingering { acked: false };
        } else {
            self.finish(effects);
        }
        let reasons = self.tracker.reasons();
        QuorumError::new(kind, true, counted, maybe_applied, replicas).because(reasons)
    }

    /// Returns whether to keep waiting because only pending replies make the outcome uncertain.
    fn awaits_rejections(&mut self, now_ms: u64) -> bool {
        if self.is_maybe_applied(false) || !self.is_maybe_applied(true) {
            return false;
        }
        let fail_at_ms = self.fail_at_ms.get_or_insert(now_ms + REJECTION_WAIT_MS);
        now_ms < *fail_at_ms
    }

    /// Returns whether a replica may store the write.
    ///
    /// The write is "not applied" only if every replica rejected it or never received it. A
    /// rejection proves nothing about an earlier attempt, so a replica that was sent the write
    /// twice may store it. Replicas with a pending reply are considered only if `pending` is set.
    fn is_maybe_applied(&self, pending: bool) -> bool {
        use Status::*;
        let may_hold = |state: &ReplicaState<Reply>| match &state.status {
            Pending => pending,
            Answered(Reply::Stored) => true,
            Suspected { sent } | Lost { sent } => *sent,
            Failed { maybe_applied, .. } => *maybe_applied,
            Idle | Deferred | Down | Paused { .. } | Misrouted => false,
            Answered(Reply::Newer | Reply::Floor) => false,
        };
        let sends = |node| {
            self.tracker
                .states_of(node)
                .map(|state| state.sends)
                .sum::<u32>()
        };
        let mut queried = self.tracker.states.iter().filter(|state| state.sends > 0);
        queried.any(|state| state.unsure || may_hold(state) || sends(&state.node) > 1)
    }

    /// Adds a fallback for each position with an unavailable owner. If no fallback is left, the
    /// hint is piggybacked on another request.
    fn add_fallback(&mut self) {
        for (owner, position) in self.tracker.uncovered(|reply| *reply == Reply::Stored) {
            let carrier = match self.tracker.add_fallback(position) {
                Some(fallback) => Some((fallback, Role::Fallback)),
                None if self.is_hinted(&owner, ReplicaState::is_open) => None,
                None => self.carrier(),
            };
            if carrier.is_some() {
                self.hints.push(Hint { owner, carrier });
            }
        }
    }

    /// Picks a node with an unsent request to piggyback a hint on. Prefers a fallback, because its
    /// copy can serve all owners, and then the local node.
    fn carrier(&self) -> Option<(NodeName, Role)> {
        let due = self.tracker.states.iter().filter(|state| state.is_due());
        let due = due.filter(|state| state.role == Role::Fallback || !self.is_merging(state));
        let rank =
            |state: &&ReplicaState<Reply>| (state.role == Role::Owner, state.node != self.me);
        due.min_by_key(rank)
            .map(|state| (state.node.clone(), state.role))
    }

    fn send(&mut self, effects: &mut Effects) {
        for index in 0..self.tracker.states.len() {
            let state = &self.tracker.states[index];
            if !state.is_due() {
                continue;
            }
            let (to, role) = (state.node.clone(), state.role);
            let rides =
                |(carrier, capacity): &(NodeName, Role)| *carrier == to && *capacity == role;
            let carried = self
                .hints
                .iter()
                .filter(|hint| hint.carrier.as_ref().is_some_and(rides));
            let hint_for = carried.map(|hint| hint.owner.clone()).collect();
            if self.is_merging(state) {
                let request_id = self.tracker.start_request(index);
                effects.push(Effect::Merge {
                    to,
                    role,
                    ask: request_id,
                    hint_for,
                });
                continue;
            }
            let extent = match role == Role::Fallback || self.lacking.contains(&to) {
                true => Extent::Whole,
                false => Extent::Draft,
            };
            let request_id = self.tracker.start_request(index);
            effects.push(Effect::Send {
                to,
                role,
                ask: request_id,
                extent,
                hint_for,
            });
        }
    }

    /// Requests hints for owners that will no longer store the write, and finishes once no reply is
    /// awaited.
    fn hint_missing_owners(&mut self, acked: bool, late: bool, effects: &mut Effects) {
        self.tracker.abandon_suspects();
        // A failed put retries nothing; only in-flight replies are awaited.
        let awaits = |state: &ReplicaState<Reply>| {
            let may_come = if acked {
                state.is_open()
            } else {
                state.is_pending()
            };
            may_come && state.counts() && !late
        };
        let covers = |state: &ReplicaState<Reply>| {
            matches!(state.reply(), Some(Reply::Stored | Reply::Newer)) || awaits(state)
        };
        let owners = self
            .tracker
            .states
            .iter()
            .filter(|s| s.role == Role::Owner && s.counts());
        let missing: Vec<NodeName> = owners
            .filter(|state| !covers(state) && !self.is_hinted(&state.node, awaits))
            .map(|state| state.node.clone())
            .collect();
        if !missing.is_empty()
            && let Some((to, role)) = self.hint_holder()
        {
            let hints = missing.iter().cloned().map(|owner| Hint {
                owner,
                carrier: None,
            });
            self.hints.extend(hints);
            effects.push(Effect::Hint { to, role, missing });
        }
        if !self.tracker.states.iter().any(awaits) {
            self.finish(effects);
        }
    }

    /// Returns whether a node stores a hint for `owner`, or satisfies `may` and could still do so.
    fn is_hinted(&self, owner: &NodeName, may: impl Fn(&ReplicaState<Reply>) -> bool) -> bool {
        // A hint on a fallback stays valid across ring changes. A key-only hint is valid only while
        // its node is an owner that stores the write.
        let keeps = |(carrier, role): &(NodeName, Role)| {
            let states = self.tracker.states_of(carrier);
            states
                .filter(|state| state.role == *role)
                .any(|state| match role {
                    Role::Fallback => has_stored(state) || may(state),
                    Role::Owner => is_stored(state) || may(state),
                })
        };
        let mut hints = self.hints.iter().filter(|hint| hint.owner == *owner);
        hints.any(|hint| hint.carrier.as_ref().is_none_or(keeps))
    }

    /// Picks the node for a separately requested hint. In order of preference: a fallback that has
    /// stored the write, an unused fallback, an owner that has stored it, or a former owner that
    /// has. Returns `None` if no node is known to store the write, so that it is not propagated.
    fn hint_holder(&self) -> Option<(NodeName, Role)> {
        let rank = |state: &&ReplicaState<Reply>| {
            let former = !state.counts();
            (former, state.role == Role::Owner, state.node != self.me)
        };
        let stored = self.tracker.states.iter().filter(|state| has_stored(state));
        let best = stored.min_by_key(rank)?;
        if best.role == Role::Fallback {
            return Some((best.node.clone(), Role::Fallback));
        }
        if let Some(fallback) = self.tracker.unused_fallback() {
            return Some((fallback.clone(), Role::Fallback));
        }
        let role = if best.counts() {
            Role::Owner
        } else {
            Role::Fallback
        };
        Some((best.node.clone(), role))
    }

    fn finish(&mut self, effects: &mut Effects) {
        self.phase = Phase::Finished;
        effects.push(Effect::Finished);
    }
}

/// Returns whether the replica has stored the current round, under any ring.
fn has_stored(state: &ReplicaState<Reply>) -> bool {
    state.status == Status::Answered(Reply::Stored)
}

/// Returns whether the replica has stored the current round and counts under the current ring.
fn is_stored(state: &ReplicaState<Reply>) -> bool {
    state.reply() == Some(&Reply::Stored)
}

fn word(reply: &Reply) -> ReplicaStatus {
    match reply {
        Reply::Stored => ReplicaStatus::Ok,
        Reply::Newer => ReplicaStatus::Stale,
        Reply::Floor => ReplicaStatus::Error("catching up".to_owned()),
    }
}

#[cfg(test)]
mod tests;
