//! The full state machine of a quorum write, for everything that the fast path does not handle.
//!
//! It asks all owners that are up. For an owner that is down it leaves a hint with the first messages: with a fallback
//! outside the row the hint is a copy and counts for w; on another owner it is only the key, and does not count. When a
//! replica holds something newer it refuses, and the put is stamped anew above that.
//!
//! After it has answered, the machine waits for the remaining replicas until the deadline, and leaves a hint for each owner
//! that has not stored the write. A delete is a put of a tombstone. EXPIRE and PERSIST are puts of a deadline: a replica
//! that has the value gets the deadline alone, one that says it lacks the value gets both.

use rkv_ring::{NodeName, Preflist, RingId};

use super::{Answer, Draft, Effect, Effects, Event, Extent};
use crate::clock::{Clock, Stamp};
use crate::object::Object;
use crate::outcome::{ErrorKind, FINISHED, PutOutcome, QuorumError, ResultWord};
use crate::policy::{PutPolicy, majority};
use crate::roster::{Ask, Awaited, Refusal, Roster, Seat, Standing};
use crate::tally::{Role, Tally};

/// How often a put is stamped anew before it gives up. Each round is lost only to a write that came between.
pub const MAX_RESTAMPS: u8 = 4;

/// How long a put that cannot succeed any more waits for replicas that may still say that they have not stored it either:
/// when all disks are full, the last to say so decides between "was not applied" and "may have been".
const LAST_WORDS_MS: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    New,
    Asking,
    /// Answered; `acked` says how.
    Lingering {
        acked: bool,
    },
    Finished,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Says {
    Stored,
    Newer,
    Floor,
}

/// Who keeps a hint for an owner.
#[derive(Debug, Clone)]
struct Hint {
    owner: NodeName,
    /// It counts once this node, in this capacity, has stored the write. None: it was asked for after the fact.
    carrier: Option<(NodeName, Role)>,
}

/// One put, delete or deadline.
#[derive(Debug, Clone)]
pub(crate) struct FullPut {
    policy: PutPolicy,
    me: NodeName,
    draft: Draft,
    stamp: Stamp,
    roster: Roster<Says>,
    hints: Vec<Hint>,
    /// Nodes that lack the value which the deadline is for.
    lacking: Vec<NodeName>,
    needed: Tally,
    restamps: u8,
    /// It was refused once more after the last restamp.
    beaten: bool,
    deadline_ms: u64,
    /// It cannot succeed any more, and says so then at the latest. Nobody is asked meanwhile.
    verdict_ms: Option<u64>,
    phase: Phase,
}

impl FullPut {
    /// A put of `draft` under `stamp`, coordinated by `me` and routed by `preflist` (whose first n places take part).
    /// Nothing happens before [`Event::Begin`].
    pub(crate) fn new(
        policy: PutPolicy,
        preflist: &Preflist,
        draft: Draft,
        stamp: Stamp,
        me: NodeName,
    ) -> FullPut {
        FullPut {
            policy,
            me,
            draft,
            stamp,
            roster: Roster::new(preflist, policy.n),
            hints: Vec::new(),
            lacking: Vec::new(),
            needed: Tally::default(),
            restamps: 0,
            beaten: false,
            deadline_ms: 0,
            verdict_ms: None,
            phase: Phase::New,
        }
    }

    /// The ring that its sends are routed by.
    pub(crate) fn ring(&self) -> RingId {
        self.roster.ring
    }

    pub(crate) fn awaited(&self) -> Awaited<'_> {
        self.roster.pending()
    }

    /// When it wants a [`Event::Tick`], unless something else happens before; none when it waits for nothing.
    pub(crate) fn next_tick_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::New | Phase::Finished => None,
            Phase::Lingering { acked: false } => Some(self.deadline_ms),
            _ => {
                let wakes = [self.roster.next_wake_ms(), self.verdict_ms];
                let next = wakes.into_iter().flatten().min();
                Some(next.map_or(self.deadline_ms, |next| next.min(self.deadline_ms)))
            }
        }
    }

    /// What is sent, under the stamp of its last round.
    pub(crate) fn object(&self, extent: Extent) -> Object {
        self.draft.object(self.stamp, extent)
    }

    /// See [`super::Put::step`].
    pub(crate) fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        clock: &Clock,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        let mut decided = None;
        match (self.phase, event) {
            (Phase::New, Event::Begin) => decided = self.begin(now_ms, effects).map(Err),
            (Phase::New | Phase::Finished, _) => return None,
            (_, event) => self.take(now_ms, event, clock),
        }
        let late = now_ms >= self.deadline_ms;
        if self.phase == Phase::Asking {
            decided = self.decide(now_ms, effects);
        }
        let is_asking = self.phase == Phase::Asking && self.verdict_ms.is_none();
        if !late && (is_asking || self.phase == (Phase::Lingering { acked: true })) {
            self.send(effects);
        }
        if let Phase::Lingering { acked } = self.phase {
            self.settle(acked, late, effects);
        }
        decided
    }

    /// Goes on only if w can be reached: else nothing is written at all.
    fn begin(&mut self, now_ms: u64, effects: &mut Effects) -> Option<QuorumError> {
        self.deadline_ms = now_ms.saturating_add(self.policy.timeout_ms);
        self.phase = Phase::Asking;
        let up = self.roster.tally(|seat| !seat.is_vacant());
        let down = self.roster.tally(Seat::is_vacant);
        let (w, pw) = (usize::from(self.policy.w), usize::from(self.policy.pw));
        self.needed = Tally {
            places: w,
            owners: pw,
            nodes: w.min(up.nodes),
        };
        let reachable = up.places + down.places.min(self.roster.fallbacks());
        if reachable >= w && up.owners >= pw {
            return None;
        }
        let kind = match up.places < usize::from(majority(self.policy.n)) {
            true => ErrorKind::NoQuorum,
            false => ErrorKind::NoReplicas,
        };
        let counted = if reachable < w {
            (reachable, w)
        } else {
            (up.owners, pw)
        };
        Some(self.fail(kind, counted, effects))
    }

    fn take(&mut self, now_ms: u64, event: Event, clock: &Clock) {
        let late = now_ms >= self.deadline_ms;
        match event {
            Event::Begin => {}
            Event::Answer { node, ask, answer } => self.hear(now_ms, &node, ask, answer, clock),
            Event::Unreachable { node, ask, sent } => self.roster.lose(&node, ask, sent),
            Event::Preflist(preflist) if !late => match self.phase {
                Phase::Asking => self.roster.reroute(&preflist),
                _ => self.roster.follow(&preflist),
            },
            Event::Tick if !late => self.roster.wake(now_ms),
            Event::Preflist(_) | Event::Tick => {}
        }
    }

    /// An answer to an ask that was given up is for an earlier stamp, and counts for nothing.
    fn hear(&mut self, now_ms: u64, node: &NodeName, ask: Ask, answer: Answer, clock: &Clock) {
        let (says, beaten_by) = match answer {
            Answer::Stored => (Says::Stored, None),
            Answer::Newer(held) if held == self.stamp => (Says::Stored, None),
            Answer::Newer(held) => (Says::Newer, Some(held)),
            Answer::Floor(held) => (Says::Floor, Some(held)),
            Answer::Lacks => return self.lacks(now_ms, node, ask),
            Answer::Refused(refusal) => return self.roster.refuse(now_ms, node, ask, refusal),
        };
        let Some(seat) = self.roster.awaited(node, ask) else {
            return;
        };
        seat.standing = Standing::Answered(says);
        if let Some(held) = beaten_by.filter(|_| now_ms < self.deadline_ms) {
            self.restamp(held, clock);
        }
    }

    /// Asks once more, with the value.
    fn lacks(&mut self, now_ms: u64, node: &NodeName, ask: Ask) {
        if matches!(self.draft, Draft::Part { .. }) {
            // What it knows covers the write. Nobody is to store that in its place: the key is to be read anew.
            if let Some(seat) = self.roster.awaited(node, ask) {
                seat.standing = Standing::Answered(Says::Newer);
                self.beaten = true;
            }
            return;
        }
        if self.lacking.contains(node) {
            let refusal = Refusal::Failed {
                message: "it lacks the value that it was sent".to_owned(),
                maybe_applied: false,
            };
            return self.roster.refuse(now_ms, node, ask, refusal);
        }
        if let Some(seat) = self.roster.awaited(node, ask) {
            seat.standing = Standing::Idle;
            self.lacking.push(node.clone());
        }
    }

    /// Asks everyone again under a stamp above `held`, also those that have stored the older one.
    fn restamp(&mut self, held: Stamp, clock: &Clock) {
        if self.phase != Phase::Asking || self.verdict_ms.is_some() {
            return;
        }
        if self.restamps == MAX_RESTAMPS {
            self.beaten = true;
            return;
        }
        self.restamps += 1;
        self.stamp = clock.after(&held.max(self.stamp));
        // Also who is in the ring no more: it is not asked, but what it has stored is not this.
        for seat in &mut self.roster.seats {
            if matches!(seat.standing, Standing::Pending | Standing::Answered(_)) {
                seat.ask_again();
            }
        }
    }

    fn decide(
        &mut self,
        now_ms: u64,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        let late = now_ms >= self.deadline_ms;
        let stored = self.roster.tally(is_stored);
        if stored.meets(&self.needed) {
            self.phase = Phase::Lingering { acked: true };
            return Some(Ok(PutOutcome {
                reason: FINISHED,
                stamp: self.stamp,
                replicas: self.roster.results(None, word, is_stored),
            }));
        }
        let kind = if self.beaten {
            ErrorKind::QuorumNotMet
        } else if late && self.roster.is_busy() {
            ErrorKind::Busy
        } else if late {
            ErrorKind::Timeout
        } else {
            self.stand_in();
            let possible = self.roster.tally(|seat| seat.is_open() || is_stored(seat));
            if possible.meets(&self.needed) || self.roster.is_misrouted() {
                self.verdict_ms = None;
                return None;
            }
            if self.awaits_last_words(now_ms) {
                return None;
            }
            ErrorKind::QuorumNotMet
        };
        let counted = stored.of(&self.needed);
        Some(Err(self.fail(kind, counted, effects)))
    }

    fn fail(
        &mut self,
        kind: ErrorKind,
        counted: (usize, usize),
        effects: &mut Effects,
    ) -> QuorumError {
        let maybe_applied = self.is_maybe_applied(true);
        self.verdict_ms = None;
        let replicas = self.roster.results(Some(kind), word, is_stored);
        if maybe_applied {
            self.phase = Phase::Lingering { acked: false };
        } else {
            self.finish(effects);
        }
        let reasons = self.roster.reasons();
        QuorumError::new(kind, true, counted, maybe_applied, replicas).because(reasons)
    }

    /// Whether it depends on answers that are about to come whether the write may have been applied.
    fn awaits_last_words(&mut self, now_ms: u64) -> bool {
        if self.is_maybe_applied(false) || !self.is_maybe_applied(true) {
            return false;
        }
        let verdict_ms = self.verdict_ms.get_or_insert(now_ms + LAST_WORDS_MS);
        now_ms < *verdict_ms
    }

    /// "Not applied" is said only if each replica asked has refused or was never sent to. A refusal proves nothing about
    /// an earlier copy of the same request, so a replica that was sent to twice may hold the write.
    /// Without `pending`: whatever those say who have not answered.
    fn is_maybe_applied(&self, pending: bool) -> bool {
        use Standing::*;
        let may_hold = |seat: &Seat<Says>| match &seat.standing {
            Pending => pending,
            Answered(Says::Stored) | Lost { sent: true } => true,
            Failed { maybe_applied, .. } => *maybe_applied,
            Idle | Spared | Down | Paused { .. } | Misrouted | Lost { sent: false } => false,
            Answered(Says::Newer | Says::Floor) => false,
        };
        let sends = |node| {
            self.roster
                .seats_of(node)
                .map(|seat| seat.sends)
                .sum::<u32>()
        };
        let mut asked = self.roster.seats.iter().filter(|seat| seat.sends > 0);
        asked.any(|seat| seat.unsure || may_hold(seat) || sends(&seat.node) > 1)
    }

    /// Seats a fallback for each place whose owner answers nothing; where there is none, a hint rides on another send.
    fn stand_in(&mut self) {
        for (owner, place) in self.roster.uncovered(|says| *says == Says::Stored) {
            let carrier = match self.roster.stand_in(place) {
                Some(fallback) => Some((fallback, Role::Fallback)),
                None if self.is_hinted(&owner, Seat::is_open) => None,
                None => self.carrier(),
            };
            if carrier.is_some() {
                self.hints.push(Hint { owner, carrier });
            }
        }
    }

    /// Who can take a hint along with what it is about to be sent: best a fallback, whose copy serves all owners, else
    /// this node itself.
    fn carrier(&self) -> Option<(NodeName, Role)> {
        let due = self.roster.seats.iter().filter(|seat| seat.is_due());
        let rank = |seat: &&Seat<Says>| (seat.role == Role::Owner, seat.node != self.me);
        due.min_by_key(rank)
            .map(|seat| (seat.node.clone(), seat.role))
    }

    fn send(&mut self, effects: &mut Effects) {
        for index in 0..self.roster.seats.len() {
            let seat = &self.roster.seats[index];
            if !seat.is_due() {
                continue;
            }
            let (to, role) = (seat.node.clone(), seat.role);
            let rides =
                |(carrier, capacity): &(NodeName, Role)| *carrier == to && *capacity == role;
            let carried = self
                .hints
                .iter()
                .filter(|hint| hint.carrier.as_ref().is_some_and(rides));
            let hint_for = carried.map(|hint| hint.owner.clone()).collect();
            let extent = match role == Role::Fallback || self.lacking.contains(&to) {
                true => Extent::Whole,
                false => Extent::Draft,
            };
            let ask = self.roster.ask(index);
            effects.push(Effect::Send {
                to,
                role,
                ask,
                extent,
                hint_for,
            });
        }
    }

    /// Gives a hint to each owner that will not store the write any more, and ends when nobody is awaited.
    fn settle(&mut self, acked: bool, late: bool, effects: &mut Effects) {
        // A failed put asks nobody again: only answers that are under way are awaited.
        let awaits = |seat: &Seat<Says>| {
            let may_come = if acked {
                seat.is_open()
            } else {
                seat.is_pending()
            };
            may_come && seat.counts() && !late
        };
        let covers = |seat: &Seat<Says>| {
            matches!(seat.answer(), Some(Says::Stored | Says::Newer)) || awaits(seat)
        };
        let owners = self
            .roster
            .seats
            .iter()
            .filter(|s| s.role == Role::Owner && s.counts());
        let missing: Vec<NodeName> = owners
            .filter(|seat| !covers(seat) && !self.is_hinted(&seat.node, awaits))
            .map(|seat| seat.node.clone())
            .collect();
        if !missing.is_empty()
            && let Some((to, role)) = self.hint_keeper()
        {
            let hints = missing.iter().cloned().map(|owner| Hint {
                owner,
                carrier: None,
            });
            self.hints.extend(hints);
            effects.push(Effect::Hint { to, role, missing });
        }
        if !self.roster.seats.iter().any(awaits) {
            self.finish(effects);
        }
    }

    /// Whether somebody keeps a hint for `owner`, or will if it `may` still store what it was sent.
    fn is_hinted(&self, owner: &NodeName, may: impl Fn(&Seat<Says>) -> bool) -> bool {
        // A copy outside the row stays a hint whatever the ring says since; a noted key is worth no more than its copy.
        let keeps = |(carrier, role): &(NodeName, Role)| {
            let seats = self.roster.seats_of(carrier);
            seats
                .filter(|seat| seat.role == *role)
                .any(|seat| match role {
                    Role::Fallback => has_stored(seat) || may(seat),
                    Role::Owner => is_stored(seat) || may(seat),
                })
        };
        let mut hints = self.hints.iter().filter(|hint| hint.owner == *owner);
        hints.any(|hint| hint.carrier.as_ref().is_none_or(keeps))
    }

    /// Who keeps a hint after the fact: a fallback that has the copy, else one that gets it now, else an owner that has
    /// stored it, else one that had until a newer ring named others. Nobody, when nobody has: then nothing is spread.
    fn hint_keeper(&self) -> Option<(NodeName, Role)> {
        let rank = |seat: &&Seat<Says>| {
            let former = !seat.counts();
            (former, seat.role == Role::Owner, seat.node != self.me)
        };
        let stored = self.roster.seats.iter().filter(|seat| has_stored(seat));
        let best = stored.min_by_key(rank)?;
        if best.role == Role::Fallback {
            return Some((best.node.clone(), Role::Fallback));
        }
        if let Some(fallback) = self.roster.unused_fallback() {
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

/// Whether it has stored the last round, by whatever ring.
fn has_stored(seat: &Seat<Says>) -> bool {
    seat.standing == Standing::Answered(Says::Stored)
}

/// The same, and the ring in use names it.
fn is_stored(seat: &Seat<Says>) -> bool {
    seat.answer() == Some(&Says::Stored)
}

fn word(says: &Says) -> ResultWord {
    match says {
        Says::Stored => ResultWord::Ok,
        Says::Newer => ResultWord::Stale,
        Says::Floor => ResultWord::Error("catching up".to_owned()),
    }
}

#[cfg(test)]
#[path = "full_tests.rs"]
mod tests;
