//! Turns a get into a [full read](crate::full_read) if too few of its owners have caught up.

use rkv_ring::{NodeName, Preflist};

use super::{Effects, Get, Phase, View};
use crate::full_read::{FullRead, OwnerState, Verdict};
use crate::object::Object;
use crate::outcome::{GetOutcome, QuorumError};
use crate::tally::Role;
use crate::tracker::{ReplicaRequestId, ReplicaState, Status};

/// The pause before owners that are not ready are queried again.
const RETRY_INTERVAL_MS: u64 = 100;
/// The position of a fallback that is read for its hint. It is beyond any n, so that the reply is
/// merged but never counts towards r.
const HINT_POSITION: u8 = u8::MAX;

/// The state of a get that may become a full read.
#[derive(Debug, Clone, Copy)]
pub(super) struct CatchUpWait {
    /// The ring's N.
    positions: usize,
    /// `None` while the get may reach r.
    full_read: Option<FullRead>,
    pub(super) retry_at_ms: Option<u64>,
}

/// The state of a full read after an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// It is not allowed, not needed, or lacks an owner.
    Inactive,
    Waiting,
    Complete,
}

impl Get {
    /// Lets an undecided get become a full read, which waits until its deadline for owners that are
    /// catching up. Has no effect unless all owners are up in `preflist`.
    #[doc(hidden)]
    pub fn allow_full_read(&mut self, preflist: &Preflist) {
        if self.phase == Phase::Collecting
            && self.catch_up_wait.is_none()
            && preflist.ring == self.tracker.ring
            && preflist.places.iter().all(|position| position.up)
        {
            let positions = preflist.places.len();
            self.tracker
                .widen(u8::try_from(positions).unwrap_or(u8::MAX), preflist);
            self.catch_up_wait = Some(CatchUpWait {
                positions,
                full_read: None,
                retry_at_ms: None,
            });
        }
    }

    /// Returns the fallbacks that a full read has read so far. `None` if this is no full read, so
    /// that its requests must not accept the replies of rebuilding owners.
    #[doc(hidden)]
    pub fn read_fallbacks(&self) -> Option<Vec<NodeName>> {
        self.catch_up_wait?.full_read?;
        let read = self
            .fallbacks()
            .filter(|it| it.reply().is_some_and(View::is_serving));
        Some(read.map(|state| state.node.clone()).collect())
    }

    fn fallbacks(&self) -> impl Iterator<Item = &ReplicaState<View>> {
        let states = self.tracker.states.iter();
        states.filter(|state| state.role == Role::Fallback)
    }

    /// Lets a full read repeat its requests at once if the last fallback has replied.
    pub(super) fn fallback_replied(&mut self) {
        if !self.fallbacks().any(ReplicaState::is_open)
            && let Some(full_read) =
                (self.catch_up_wait.as_mut()).and_then(|it| it.full_read.as_mut())
        {
            full_read.record_hints_read(self.tracker.last_request().0);
        }
    }

    /// Queries the first `count` fallbacks, on which puts store their hints.
    fn read_hints(&mut self, count: usize) {
        for _ in self.fallbacks().count()..count {
            self.tracker.add_fallback(HINT_POSITION);
        }
    }

    /// Like [`Get::step`], for the reply of a rebuilding owner.
    #[doc(hidden)]
    pub fn step_rebuilding(
        &mut self,
        now_ms: u64,
        node: &NodeName,
        request_id: ReplicaRequestId,
        object: Option<Object>,
        effects: &mut Effects,
    ) -> Option<Result<GetOutcome, QuorumError>> {
        if matches!(self.phase, Phase::New | Phase::Finished) {
            return None;
        }
        if self.tracker.awaited(node, request_id).is_some()
            && let Some(full_read) =
                (self.catch_up_wait.as_mut()).and_then(|it| it.full_read.as_mut())
        {
            full_read.record_rebuilding(request_id.0, self.tracker.last_request().0);
        }
        self.on_reply(node, request_id, object, OwnerState::Rebuilding);
        self.advance(now_ms, effects)
    }

    /// Begins the full read if it is needed, and schedules the requests that it must repeat.
    pub(super) fn advance_full_read(&mut self, now_ms: u64) -> Progress {
        let Some(mut wait) = self.catch_up_wait else {
            return Progress::Inactive;
        };
        let progress = self.review_owners(&mut wait, now_ms);
        if progress == Progress::Inactive {
            wait.retry_at_ms = None;
        }
        self.catch_up_wait = Some(wait);
        progress
    }

    fn review_owners(&mut self, wait: &mut CatchUpWait, now_ms: u64) -> Progress {
        let (ring, last_request) = (self.tracker.ring, self.tracker.last_request().0);
        if let Some(full_read) = &mut wait.full_read {
            full_read.follow(ring, last_request);
        }
        let may_reply = |it: &ReplicaState<View>| it.is_open() || it.reply().is_some();
        if self.tracker.tally(may_reply).owners < wait.positions
            || (wait.full_read.is_none() && self.may_succeed(ReplicaState::is_open))
        {
            return Progress::Inactive;
        }
        let full_read = (wait.full_read).get_or_insert(FullRead::new(ring, last_request));
        let is_retry_due = wait.retry_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        let (mut counted, mut may_progress) = (0, false);
        let states = self.tracker.states.iter_mut();
        for owner in states.filter(|state| state.role == Role::Owner && state.counts()) {
            let request = owner.request_id().0;
            let verdict = owner.reply().map(|it| full_read.judge(request, it.state));
            may_progress |= verdict != Some(Verdict::Keep);
            match verdict {
                Some(Verdict::Counts) => counted += owner.places.len(),
                Some(Verdict::RepeatLater) if !is_retry_due => {
                    wait.retry_at_ms.get_or_insert(now_ms + RETRY_INTERVAL_MS);
                }
                Some(Verdict::Repeat | Verdict::RepeatLater) => owner.status = Status::Idle,
                Some(Verdict::Keep) | None => {}
            }
        }
        if wait.retry_at_ms.is_some() {
            self.read_hints(wait.positions);
        }
        match may_progress {
            _ if counted == wait.positions => Progress::Complete,
            true => Progress::Waiting,
            // All owners are serving, and too few have the key for `notfound_ok = false`.
            false => Progress::Inactive,
        }
    }

    /// Returns the result of a complete full read, in which all owners count.
    pub(super) fn succeed_in_full(&mut self) -> GetOutcome {
        for state in &mut self.tracker.states {
            if let Status::Answered(view) = &mut state.status {
                view.state = OwnerState::Serving;
            }
        }
        self.succeed(|state| state.role == Role::Owner)
    }
}
