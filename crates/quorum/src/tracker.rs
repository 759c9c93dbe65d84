//! Tracks the state of each replica involved in a request.
//!
//! Put and get share this module. It groups owner positions by node, assigns fallbacks, backs off
//! from busy replicas and follows ring changes. Requests are numbered, so that a late reply is
//! never mistaken for the reply to a later request.

use rkv_ring::{NodeName, Partition, Preflist, RingId};
use smallvec::SmallVec;

use crate::outcome::{ErrorKind, ReplicaResult, ReplicaStatus, Replicas};
use crate::tally::{Role, Tally};

#[doc(hidden)]
pub use crate::compat::tracker_names::*;

/// Initial backoff before a busy replica is retried. It doubles with each retry.
const MIN_BACKOFF_MS: u64 = 10;
/// Maximum backoff.
const MAX_BACKOFF_MS: u64 = 640;

/// The ID of one replica request within a get or put. The reply carries the same ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaRequestId(pub u32);

/// The reason why a replica rejected a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The replica does not own the slot according to its ring, which has this ID.
    NotOwner(RingId),
    /// The slot moved, under this ring, while the write was in progress. The write may be stored
    /// but does not count.
    Moved(RingId),
    /// The replica's ring is older than the request's, and it could not catch up in time.
    Behind,
    /// The replica's mailbox is full. The replica is alive, so the request is retried.
    Busy,
    /// The operation failed on the replica.
    Failed {
        /// A human-readable reason.
        message: String,
        /// Whether a write may nevertheless have reached the replica's disk.
        maybe_applied: bool,
    },
}

/// The coordinator's knowledge of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The failure detector does not suspect the node.
    Up,
    /// The node is suspected, but its connection is open. It may merely be slow.
    Suspected,
    /// The node is suspected, and its connection has closed.
    Disconnected,
}

/// The progress of the request on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Status<A> {
    /// A request is ready to be sent.
    Idle,
    /// Queried only if the other replicas do not suffice.
    Deferred,
    /// Known to be down, and therefore not contacted.
    Down,
    /// A request is in flight.
    Pending,
    /// Suspected, so a fallback takes its place, but awaited if the others do not suffice. `sent`
    /// is whether a request is in flight.
    Suspected { sent: bool },
    /// Backing off before a retry.
    Paused { until_ms: u64, busy: bool },
    /// The node reported a newer ring, which the request now waits for.
    Misrouted,
    /// The node replied.
    Answered(A),
    /// The operation failed on the node.
    Failed {
        message: String,
        maybe_applied: bool,
    },
    /// The node was unreachable, or the connection was lost after sending.
    Lost { sent: bool },
}

/// The state of one node in one role.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaState<A> {
    pub(crate) node: NodeName,
    pub(crate) role: Role,
    /// The positions that the node holds in the current ring, or the one that a fallback
    /// substitutes for. Empty once a newer ring excludes the node: its replies then no longer
    /// count, but the requests sent to it are still tracked.
    pub(crate) places: SmallVec<[u8; 4]>,
    pub(crate) status: Status<A>,
    /// Number of requests sent, excluding those known not to have arrived.
    pub(crate) sends: u32,
    /// Whether an earlier, superseded request may have been applied.
    pub(crate) unsure: bool,
    /// For a fallback, the owner that it substitutes for.
    substitutes: Option<NodeName>,
    request_id: ReplicaRequestId,
    pauses: u32,
}

impl<A> ReplicaState<A> {
    fn new(node: NodeName, role: Role, up: bool) -> ReplicaState<A> {
        ReplicaState {
            node,
            role,
            places: SmallVec::new(),
            status: if up { Status::Idle } else { Status::Down },
            sends: 0,
            unsure: false,
            substitutes: None,
            request_id: ReplicaRequestId(0),
            pauses: 0,
        }
    }

    /// Returns whether the node holds a position in the current ring.
    pub(crate) fn counts(&self) -> bool {
        !self.places.is_empty()
    }

    /// Returns whether a reply that counts can still arrive.
    pub(crate) fn is_open(&self) -> bool {
        use Status::*;
        let may_answer = matches!(
            self.status,
            Idle | Deferred | Pending | Paused { .. } | Misrouted
        );
        self.counts() && may_answer
    }

    /// Returns whether the node is queried only if the others do not suffice.
    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self.status, Status::Deferred)
    }

    /// Returns whether a request is in flight.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.status, Status::Pending)
    }

    /// Returns whether the node holds a position and is suspected, but may still reply.
    pub(crate) fn is_suspected(&self) -> bool {
        self.counts() && matches!(self.status, Status::Suspected { .. })
    }

    /// Returns whether a request is in flight, even if the node is suspected.
    fn is_awaited(&self) -> bool {
        matches!(
            self.status,
            Status::Pending | Status::Suspected { sent: true }
        )
    }

    /// Returns whether a request should be sent now.
    pub(crate) fn is_due(&self) -> bool {
        self.counts() && matches!(self.status, Status::Idle)
    }

    fn is_misrouted(&self) -> bool {
        matches!(self.status, Status::Misrouted)
    }

    /// Returns whether the node is an unavailable owner that needs a fallback.
    pub(crate) fn needs_fallback(&self) -> bool {
        use Status::*;
        self.role == Role::Owner
            && matches!(
                self.status,
                Down | Suspected { .. } | Lost { .. } | Failed { .. }
            )
    }

    /// Returns the ID of the latest request to the node.
    pub(crate) fn request_id(&self) -> ReplicaRequestId {
        self.request_id
    }

    pub(crate) fn reply(&self) -> Option<&A> {
        match &self.status {
            Status::Answered(reply) if self.counts() => Some(reply),
            _ => None,
        }
    }

    /// Schedules a new request. Any reply to the previous one no longer counts.
    pub(crate) fn retry(&mut self) {
        self.unsure |= matches!(
            self.status,
            Status::Pending | Status::Answered(_) | Status::Lost { sent: true }
        );
        self.status = Status::Idle;
    }

    /// Discards the node's reply, received or awaited, and repeats the request. A suspected node
    /// gets it once it is up again.
    pub(crate) fn repeat(&mut self) {
        match self.status {
            Status::Pending | Status::Answered(_) => self.retry(),
            Status::Suspected { sent: true } => {
                self.unsure = true;
                self.status = Status::Suspected { sent: false };
            }
            _ => {}
        }
    }

    fn set_liveness(&mut self, liveness: Liveness) {
        self.status = match (&self.status, liveness) {
            (Status::Pending, Liveness::Suspected) => Status::Suspected { sent: true },
            (Status::Suspected { sent: true }, Liveness::Up) => Status::Pending,
            (Status::Suspected { sent: false }, Liveness::Up) => Status::Idle,
            (Status::Suspected { sent: false }, Liveness::Disconnected) => Status::Down,
            (Status::Pending | Status::Suspected { sent: true }, Liveness::Disconnected) => {
                Status::Lost { sent: true }
            }
            _ => return,
        };
    }
}

/// One flag per owner, set for those that a get queries first.
pub(crate) type Selection = SmallVec<[bool; 4]>;

/// Selects enough of `owners`, given with their numbers of positions, to reach `needed`. Returns
/// one flag per owner.
///
/// `first` is preferred if it is an owner, and the others are rotated by `turn`. Slow owners come
/// last and do not count towards `needed`.
pub(crate) fn select_owners(
    owners: &[(&NodeName, usize)],
    needed: &Tally,
    first: &NodeName,
    turn: usize,
    is_slow: impl Fn(&NodeName) -> bool,
) -> Selection {
    let is_first = |at: &usize| owners[*at].0 == first;
    let (mut order, mut others): (SmallVec<[usize; 4]>, SmallVec<[usize; 4]>) =
        (0..owners.len()).partition(is_first);
    let turn = turn % others.len().max(1);
    others.rotate_left(turn);
    others.sort_by_key(|at| is_slow(owners[*at].0));
    order.extend(others);
    let mut chosen = SmallVec::from_elem(false, owners.len());
    let mut queried = Tally::default();
    for at in order {
        let (node, places) = owners[at];
        if queried.meets(needed) {
            break;
        }
        chosen[at] = true;
        if !is_slow(node) {
            queried.count(Role::Owner, places);
        }
    }
    chosen
}

/// The replica requests of a get or put that are awaiting a reply.
pub type PendingRequests<'a> = SmallVec<[(&'a NodeName, ReplicaRequestId); 3]>;

/// The suspected nodes that a get or put may still wait for.
pub type Suspects<'a> = SmallVec<[&'a NodeName; 2]>;

/// Whether a request can start.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reach {
    Enough,
    TooFew {
        kind: ErrorKind,
        /// The number of reachable and of required replicas.
        counted: (usize, usize),
        /// Whether the suspected owners would make up for the rest.
        may_recover: bool,
    },
}

/// The state of all replicas involved in one request.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaTracker<A> {
    pub(crate) ring: RingId,
    pub(crate) states: SmallVec<[ReplicaState<A>; 3]>,
    partition: Partition,
    /// Candidate fallbacks in order of preference. Those in use also have a `ReplicaState`.
    fallbacks: Vec<NodeName>,
    n: usize,
    requests_sent: u32,
}

impl<A> ReplicaTracker<A> {
    /// Creates a tracker for the first `n` positions of the preference list.
    pub(crate) fn new(preflist: &Preflist, n: u8) -> ReplicaTracker<A> {
        let mut tracker = ReplicaTracker {
            ring: preflist.ring,
            states: SmallVec::new(),
            partition: preflist.partition,
            fallbacks: Vec::new(),
            n: usize::from(n),
            requests_sent: 0,
        };
        tracker.add_owners(preflist);
        tracker
    }

    fn add_owners(&mut self, preflist: &Preflist) {
        for position in preflist.places.iter().take(self.n) {
            let mut states = self.states.iter();
            let is_same_owner =
                |state: &ReplicaState<A>| state.role == Role::Owner && state.node == position.node;
            let index = states.position(is_same_owner).unwrap_or_else(|| {
                // Anything that the node stored as a fallback is only a hint, so it must be
                // contacted again as an owner.
                let as_fallback = self
                    .states
                    .iter_mut()
                    .filter(|state| state.node == position.node);
                as_fallback.for_each(|state| state.places.clear());
                self.states.push(ReplicaState::new(
                    position.node.clone(),
                    Role::Owner,
                    position.up,
                ));
                self.states.len() - 1
            });
            let state = &mut self.states[index];
            state.places.push(position.replica);
            if matches!(state.status, Status::Misrouted | Status::Down) {
                state.status = if position.up {
                    Status::Idle
                } else {
                    Status::Down
                };
            }
        }
        self.fallbacks.clone_from(&preflist.fallbacks);
    }

    /// Adopts a newer ring. Nodes that remain owners keep their replies, requests that were
    /// rejected as misrouted are retried, and former owners no longer count.
    pub(crate) fn follow(&mut self, preflist: &Preflist) {
        if preflist.ring == self.ring || self.ring.supersedes(&preflist.ring) {
            return;
        }
        self.assign_places(preflist);
    }

    fn assign_places(&mut self, preflist: &Preflist) {
        self.ring = preflist.ring;
        for state in &mut self.states {
            match state.role {
                Role::Owner => state.places.clear(),
                Role::Fallback if state.is_misrouted() => state.retry(),
                Role::Fallback => {}
            }
        }
        self.add_owners(preflist);
    }

    /// Like [`Self::follow`], for an undecided request: also retries owners that gained positions.
    /// Such an owner may have received the former owner's data only after replying, so a read may
    /// have missed that data and a write may be ordered below it.
    pub(crate) fn reroute(&mut self, preflist: &Preflist) {
        self.repeat_after(|tracker| tracker.follow(preflist));
    }

    /// Extends the request to the first `n` positions of `preflist`, unless that list is outdated.
    /// The next ring then does.
    pub(crate) fn widen(&mut self, n: u8, preflist: &Preflist) {
        self.n = self.n.max(n.into());
        if !self.ring.supersedes(&preflist.ring) {
            self.repeat_after(|tracker| tracker.assign_places(preflist));
        }
    }

    /// Applies `change`, and repeats the requests to the owners that gain positions from it.
    fn repeat_after(&mut self, change: impl FnOnce(&mut Self)) {
        let before: SmallVec<[usize; 3]> =
            self.states.iter().map(|state| state.places.len()).collect();
        change(self);
        for (state, places) in self.states.iter_mut().zip(before) {
            if state.places.len() > places {
                state.repeat();
            }
        }
    }

    /// Marks the owners that are down but satisfy `is_connected` as merely suspected.
    pub(crate) fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        for state in &mut self.states {
            if matches!(state.status, Status::Down) && is_connected(&state.node) {
                state.status = Status::Suspected { sent: false };
            }
        }
    }

    /// Records a change of the liveness of `node`.
    pub(crate) fn set_liveness(&mut self, node: &NodeName, liveness: Liveness) {
        for state in self.states.iter_mut().filter(|state| state.node == *node) {
            state.set_liveness(liveness);
        }
    }

    /// Returns the suspected nodes that may still reply.
    pub(crate) fn suspects(&self) -> Suspects<'_> {
        let suspects = self.states.iter().filter(|state| state.is_suspected());
        suspects.map(|state| &state.node).collect()
    }

    /// Stops waiting for suspected nodes, once the request is decided.
    pub(crate) fn abandon_suspects(&mut self) {
        for state in &mut self.states {
            if matches!(state.status, Status::Suspected { .. }) {
                state.set_liveness(Liveness::Disconnected);
            }
        }
    }

    /// Checks before the first request that enough replicas are reachable for `places` replies, of
    /// which `owners` come from owners, among the first `n` positions.
    pub(crate) fn reach(&self, n: u8, places: usize, owners: usize) -> Reach {
        let count = |is_up: &dyn Fn(&ReplicaState<A>) -> bool| {
            let (up, down) = (
                self.tally_first(n, is_up).places,
                self.tally_first(n, |it| !is_up(it)).places,
            );
            match up + down.min(self.fallbacks.len()) {
                reachable if reachable < places => Some((up, (reachable, places))),
                _ => (up < owners).then_some((up, (up, owners))),
            }
        };
        let Some((up, counted)) = count(&|state| !state.needs_fallback()) else {
            return Reach::Enough;
        };
        let kind = match up <= usize::from(n / 2) {
            true => ErrorKind::NoQuorum,
            false => ErrorKind::NoReplicas,
        };
        Reach::TooFew {
            kind,
            counted,
            may_recover: count(&|it| !it.needs_fallback() || it.is_suspected()).is_none(),
        }
    }

    /// Returns the states of `node`. There are two if a newer ring turned a fallback into an owner.
    pub(crate) fn states_of<'a>(
        &'a self,
        node: &'a NodeName,
    ) -> impl Iterator<Item = &'a ReplicaState<A>> {
        self.states.iter().filter(move |state| state.node == *node)
    }

    /// Returns the most preferred fallback that is not yet in use.
    pub(crate) fn unused_fallback(&self) -> Option<&NodeName> {
        self.fallbacks
            .iter()
            .find(|node| self.states_of(node).next().is_none())
    }

    /// Assigns the next fallback to `position` and returns it, or `None` if none is left.
    pub(crate) fn add_fallback(&mut self, position: u8) -> Option<NodeName> {
        let node = self.unused_fallback()?.clone();
        let mut state = ReplicaState::new(node.clone(), Role::Fallback, true);
        state.places.push(position);
        let is_owner =
            |it: &&ReplicaState<A>| it.role == Role::Owner && it.places.contains(&position);
        state.substitutes = self.states.iter().find(is_owner).map(|it| it.node.clone());
        self.states.push(state);
        Some(node)
    }

    /// Returns the positions, with their owners, where the owner is unavailable and no fallback is
    /// outstanding or has given a `good` reply.
    pub(crate) fn uncovered(&self, good: impl Fn(&A) -> bool) -> SmallVec<[(NodeName, u8); 2]> {
        let mut uncovered = SmallVec::new();
        for owner in self.states.iter().filter(|state| state.needs_fallback()) {
            let covered = |position| {
                self.states.iter().any(|state| {
                    state.role == Role::Fallback
                        && state.places.contains(position)
                        && (state.is_open() || state.reply().is_some_and(&good))
                })
            };
            let places = owner.places.iter().filter(|position| !covered(position));
            uncovered.extend(places.map(|position| (owner.node.clone(), *position)));
        }
        uncovered
    }

    /// Returns the replica that `request_id` was sent to, if its reply is still awaited.
    pub(crate) fn awaited(
        &mut self,
        node: &NodeName,
        request_id: ReplicaRequestId,
    ) -> Option<&mut ReplicaState<A>> {
        let awaited =
            |state: &ReplicaState<A>| state.request_id == request_id && state.is_awaited();
        self.states
            .iter_mut()
            .find(|state| state.node == *node && awaited(state))
    }

    /// Returns all requests that are awaiting a reply.
    pub(crate) fn pending(&self) -> PendingRequests<'_> {
        let pending = self.states.iter().filter(|state| state.is_awaited());
        pending
            .map(|state| (&state.node, state.request_id))
            .collect()
    }

    /// Defers the owners that `select` omits. Must be called before the first request is sent.
    pub(crate) fn restrict(&mut self, select: impl FnOnce(&[(&NodeName, usize)]) -> Selection) {
        let due = self.states.iter().filter(|state| state.is_due());
        let due: SmallVec<[_; 3]> = due.map(|state| (&state.node, state.places.len())).collect();
        let chosen = select(&due);
        drop(due);
        let due = self.states.iter_mut().filter(|state| state.is_due());
        for (state, is_chosen) in due.zip(chosen) {
            if !is_chosen {
                state.status = Status::Deferred;
            }
        }
    }

    /// Makes all deferred owners ready to be queried.
    pub(crate) fn activate_deferred(&mut self) {
        for state in self.states.iter_mut().filter(|state| state.is_deferred()) {
            state.status = Status::Idle;
        }
    }

    /// Returns the ID of the latest request to any node.
    pub(crate) fn last_request(&self) -> ReplicaRequestId {
        ReplicaRequestId(self.requests_sent)
    }

    /// Marks a request to the replica at `index` as sent, and returns its ID.
    pub(crate) fn start_request(&mut self, index: usize) -> ReplicaRequestId {
        self.requests_sent += 1;
        let state = &mut self.states[index];
        state.request_id = ReplicaRequestId(self.requests_sent);
        state.sends += 1;
        state.status = Status::Pending;
        state.request_id
    }

    /// Handles a rejection of `request_id`.
    pub(crate) fn refuse(
        &mut self,
        now_ms: u64,
        node: &NodeName,
        request_id: ReplicaRequestId,
        rejection: Rejection,
    ) {
        let ring = self.ring;
        let Some(state) = self.awaited(node, request_id) else {
            return;
        };
        let pause_ms = MIN_BACKOFF_MS << state.pauses.min(10);
        let until_ms = now_ms.saturating_add(pause_ms.min(MAX_BACKOFF_MS));
        state.unsure |= matches!(rejection, Rejection::Moved(_));
        state.status = match rejection {
            Rejection::NotOwner(theirs) | Rejection::Moved(theirs) if theirs.supersedes(&ring) => {
                Status::Misrouted
            }
            Rejection::NotOwner(_) | Rejection::Moved(_) | Rejection::Behind => Status::Paused {
                until_ms,
                busy: false,
            },
            Rejection::Busy => Status::Paused {
                until_ms,
                busy: true,
            },
            Rejection::Failed {
                message,
                maybe_applied,
            } => Status::Failed {
                message,
                maybe_applied,
            },
        };
        state.pauses += 1;
    }

    /// Records that `request_id` will get no reply. `sent` is whether it may have arrived.
    pub(crate) fn lose(&mut self, node: &NodeName, request_id: ReplicaRequestId, sent: bool) {
        if let Some(state) = self.awaited(node, request_id) {
            state.sends -= u32::from(!sent);
            state.status = Status::Lost { sent };
        }
    }

    /// Makes replicas whose backoff has elapsed ready for a retry.
    pub(crate) fn wake(&mut self, now_ms: u64) {
        for state in &mut self.states {
            if matches!(state.status, Status::Paused { until_ms, .. } if until_ms <= now_ms) {
                state.status = Status::Idle;
            }
        }
    }

    /// Returns the time at which the next backoff ends.
    pub(crate) fn next_wake_ms(&self) -> Option<u64> {
        let paused = |state: &ReplicaState<A>| match state.status {
            Status::Paused { until_ms, .. } if state.counts() => Some(until_ms),
            _ => None,
        };
        self.states.iter().filter_map(paused).min()
    }

    /// Counts the replicas that hold a position in the current ring and satisfy `good`.
    ///
    /// An owner that has recovered during the request and its fallback count once: the fallback
    /// deletes its copy when it has delivered the hint, which leaves only the owner's.
    pub(crate) fn tally(&self, good: impl Fn(&ReplicaState<A>) -> bool) -> Tally {
        self.tally_first(u8::MAX, good)
    }

    /// Like [`Self::tally`], for the first `n` positions only.
    pub(crate) fn tally_first(&self, n: u8, good: impl Fn(&ReplicaState<A>) -> bool) -> Tally {
        let places = |state: &ReplicaState<A>| state.places.iter().filter(|it| **it < n).count();
        let counted = || self.states.iter().filter(|it| places(it) > 0 && good(it));
        let is_counted_owner =
            |node: &NodeName| counted().any(|it| it.role == Role::Owner && it.node == *node);
        let mut tally = Tally::default();
        for state in counted() {
            if !state.substitutes.as_ref().is_some_and(is_counted_owner) {
                tally.count(state.role, places(state));
            }
        }
        tally
    }

    /// Returns whether the request is waiting for a newer ring, which may have other owners.
    pub(crate) fn is_misrouted(&self) -> bool {
        self.states
            .iter()
            .any(|state| state.counts() && state.is_misrouted())
    }

    /// Returns whether at least one replica is outstanding and all outstanding replicas are busy.
    pub(crate) fn is_busy(&self) -> bool {
        let mut open = self
            .states
            .iter()
            .filter(|state| state.is_open())
            .peekable();
        let busy = |s: &ReplicaState<A>| matches!(s.status, Status::Paused { busy: true, .. });
        open.peek().is_some() && open.all(busy)
    }

    /// Returns each distinct failure message once, prefixed with the nodes that reported it.
    pub(crate) fn reasons(&self) -> Vec<String> {
        let mut reasons: Vec<(&str, Vec<&NodeName>)> = Vec::new();
        for state in &self.states {
            let Status::Failed { message, .. } = &state.status else {
                continue;
            };
            match reasons.iter_mut().find(|(reason, _)| reason == message) {
                Some((_, nodes)) if nodes.contains(&&state.node) => {}
                Some((_, nodes)) => nodes.push(&state.node),
                None => reasons.push((message, vec![&state.node])),
            }
        }
        let worded = |(reason, nodes): (&str, Vec<&NodeName>)| {
            let nodes: Vec<&str> = nodes.into_iter().map(NodeName::as_str).collect();
            format!("{}: {reason}", nodes.join(", "))
        };
        reasons.into_iter().map(worded).collect()
    }

    /// Returns at most n results, one per position that replied. If there are more, `good` replies
    /// of owners are preferred, then those of fallbacks, then the rest. For a failed request,
    /// `failed` is the error kind, and replicas that did not reply are included.
    pub(crate) fn results(
        &self,
        failed: Option<ErrorKind>,
        word: impl Fn(&A) -> ReplicaStatus,
        good: impl Fn(&ReplicaState<A>) -> bool,
    ) -> Replicas {
        let mut results = Replicas::new();
        let rank = |state: &ReplicaState<A>| match (good(state), state.role) {
            (true, Role::Owner) => 0,
            (true, Role::Fallback) => 1,
            (false, Role::Owner) => 2,
            (false, Role::Fallback) => 3,
        };
        for next_rank in 0..=3 {
            for state in self.states.iter().filter(|state| rank(state) == next_rank) {
                let Some(result) = state.word(failed, &word) else {
                    continue;
                };
                results.extend(state.places.iter().map(|&replica| ReplicaResult {
                    node: state.node.clone(),
                    partition: self.partition,
                    replica,
                    role: state.role,
                    result: result.clone(),
                }));
            }
        }
        results.truncate(self.n);
        results.sort_by_key(|result| (result.replica, result.role));
        results
    }
}

impl<A> ReplicaState<A> {
    fn word(
        &self,
        failed: Option<ErrorKind>,
        word: impl Fn(&A) -> ReplicaStatus,
    ) -> Option<ReplicaStatus> {
        let error = |text: &str| Some(ReplicaStatus::Error(text.to_owned()));
        match &self.status {
            Status::Idle | Status::Deferred => None,
            Status::Pending | Status::Suspected { sent: true } => match failed? {
                ErrorKind::Timeout | ErrorKind::Busy => Some(ReplicaStatus::Timeout),
                // The request failed before its deadline.
                _ => error("not waited for"),
            },
            Status::Down | Status::Suspected { sent: false } | Status::Lost { .. } => {
                failed.and_then(|_| error("unreachable"))
            }
            Status::Paused { busy: true, .. } => Some(ReplicaStatus::Busy),
            Status::Paused { busy: false, .. } => error("its ring is behind"),
            Status::Misrouted => error("not an owner"),
            Status::Failed { message, .. } => error(message),
            Status::Answered(reply) => Some(word(reply)),
        }
    }
}
