//! One quorum read.
//!
//! A get begins on the fast path if all owners are up, and stays there while they hold the same: there is nothing to merge and nothing
//! to repair. On any other event it grows into the full machine (`get/full.rs`), which replays what has happened so far. Callers see no
//! difference.

pub(crate) mod full;

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::object::{Kind, Object};
use crate::outcome::{FINISHED, GetOutcome, QuorumError, ResultWord};
use crate::policy::GetPolicy;
use crate::roster::{Ask, Awaited, Refusal};
use crate::row::Row;
use crate::tally::Role;

use full::FullGet;

/// So long those that were asked at first have for it, before the others are asked too: several times what an answer takes when
/// all is well.
pub const HEDGE_MS: u64 = 25;

/// What a replica says to a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// It holds this; a deletion, too, is something held.
    Found(Object),
    /// It holds nothing.
    NotFound,
    /// It may lack what it once held: this is what it has.
    CatchingUp(Option<Object>),
    /// Declined.
    Refused(Refusal),
}

/// All that can happen to a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Go.
    Begin,
    /// A replica answered.
    Answer {
        /// Who.
        node: NodeName,
        /// Which ask it answers.
        ask: Ask,
        /// What it said.
        answer: Answer,
    },
    /// An ask will not be answered.
    Unreachable {
        /// By whom.
        node: NodeName,
        /// Which ask.
        ask: Ask,
    },
    /// A newer ring was adopted.
    Preflist(Preflist),
    /// [`Get::next_tick_ms`] has come.
    Tick,
}

/// All that a get may wish for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Ask a replica what it holds, fenced with [`Get::ring`].
    Send {
        /// Whom.
        to: NodeName,
        /// An owner looks into its copy, a fallback into its hints.
        role: Role,
        /// To be named by the answer.
        ask: Ask,
    },
    /// An owner is behind: it is to merge this. Asked for without an answer.
    Repair {
        /// Who.
        to: NodeName,
        /// All that was answered, merged.
        object: Box<Object>,
    },
    /// Nothing more will come: the machine can be dropped.
    Finished,
}

/// What a step wishes for; room for what one asks of three replicas.
pub type Effects = SmallVec<[Effect; 4]>;

/// One get.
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
    /// A get routed by `preflist`, whose first n places take part. Nothing happens before [`Event::Begin`].
    pub fn new(policy: GetPolicy, preflist: &Arc<Preflist>) -> Get {
        let state = match Row::of(preflist, policy.n, policy.timeout_ms) {
            Some(row) => State::Fast(FastGet {
                row,
                policy,
                spared: None,
                begun_ms: None,
                held: None,
                is_decided: false,
            }),
            None => State::Full(Box::new(FullGet::new(policy, preflist))),
        };
        Get { state }
    }

    /// Makes it begin with only as many owners as can make r: with `first` if it is one, of the rest each in its turn, and
    /// with those that are slow only besides. The others are asked as soon as these cannot make r any more, or when they have
    /// taken [`HEDGE_MS`] over it. What others lack is not seen by such a get, and not repaired. To be called once, before it begins.
    pub fn spare(&mut self, first: &NodeName, turn: usize, is_slow: impl Fn(&NodeName) -> bool) {
        match &mut self.state {
            State::Fast(fast) if !fast.row.asks().any(|(node, _)| is_slow(node)) => {
                fast.row.spare(&fast.policy.needed(), first, turn);
                fast.spared = Some((first.clone(), turn));
            }
            _ => self.grown(|full| full.spare(first, turn, is_slow)),
        }
    }

    /// A known fault, for tests of the checks: a fallback that holds nothing counts as well.
    pub fn count_absence(&mut self) {
        self.grown(|full| full.absence_votes = true);
    }

    /// Another known fault: an owner that was spared is never asked.
    pub fn never_hedge(&mut self) {
        self.grown(|full| full.never_hedges = true);
    }

    /// Takes an event and appends what is to be done; the caller's answer, if this decides it, which is told first. It is
    /// decided once. `now_ms` is any clock that does not go back.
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
            (_, event) => self.grown(|full| full.step(now_ms, event, effects)),
        }
    }

    /// Leaves the fast path, and calls `with` on the full machine.
    fn grown<T>(&mut self, with: impl FnOnce(&mut FullGet) -> T) -> T {
        match &mut self.state {
            State::Full(full) => with(full),
            State::Fast(fast) => {
                self.state = State::Full(Box::new(fast.grow()));
                self.grown(with)
            }
        }
    }

    /// Whether it is still on the fast path.
    pub fn is_fast(&self) -> bool {
        matches!(self.state, State::Fast(_))
    }

    /// Whether it has begun and owners are spared still.
    pub fn is_sparing(&self) -> bool {
        match &self.state {
            State::Fast(fast) => fast.begun_ms.is_some() && fast.row.is_sparing(),
            State::Full(full) => full.is_sparing(),
        }
    }

    /// The ring that its sends are routed by.
    pub fn ring(&self) -> RingId {
        match &self.state {
            State::Fast(fast) => fast.row.preflist().ring,
            State::Full(full) => full.ring(),
        }
    }

    /// The asks whose answers are under way.
    pub fn awaited(&self) -> Awaited<'_> {
        match &self.state {
            State::Fast(fast) if fast.begun_ms.is_none() => Awaited::new(),
            State::Fast(fast) => fast.row.awaited(),
            State::Full(full) => full.awaited(),
        }
    }

    /// When it wants a [`Event::Tick`], unless something else happens before; none when it waits for nothing.
    pub fn next_tick_ms(&self) -> Option<u64> {
        match &self.state {
            State::Fast(fast) => fast.next_tick_ms(),
            State::Full(full) => full.next_tick_ms(),
        }
    }
}

/// A get to which nothing has happened but that owners hold the same.
#[derive(Debug, Clone)]
struct FastGet {
    row: Row,
    policy: GetPolicy,
    /// The `first` and `turn` of [`Get::spare`].
    spared: Option<(NodeName, usize)>,
    begun_ms: Option<u64>,
    /// What all hold that have answered.
    held: Option<Object>,
    /// The caller has its answer.
    is_decided: bool,
}

impl FastGet {
    fn begin(&mut self, now_ms: u64, effects: &mut Effects) {
        self.begun_ms = Some(now_ms);
        effects.extend(self.row.asks().map(|(to, ask)| Effect::Send {
            to: to.clone(),
            role: Role::Owner,
            ask,
        }));
    }

    /// Whether this answer keeps it on the fast path.
    fn expects(&self, answer: &Answer) -> bool {
        let held = match answer {
            Answer::Found(object) => Some(object),
            Answer::NotFound if self.policy.notfound_ok => None,
            _ => return false,
        };
        let is_first = self.row.tally().nodes == 0;
        self.begun_ms.is_some() && (is_first || self.held.as_ref() == held)
    }

    fn answered(
        &mut self,
        node: &NodeName,
        ask: Ask,
        answer: Answer,
        effects: &mut Effects,
    ) -> Option<GetOutcome> {
        if !self.row.count(node, ask) {
            return None;
        }
        if let Answer::Found(object) = answer {
            self.held.get_or_insert(object);
        }
        if self.row.is_complete() {
            effects.push(Effect::Finished);
        }
        if self.is_decided || !self.row.tally().meets(&self.policy.needed()) {
            return None;
        }
        self.is_decided = true;
        let word = match self.held.as_ref().and_then(|held| held.version().kind()) {
            Some(Kind::Value) => ResultWord::Ok,
            _ => ResultWord::NotFound,
        };
        Some(GetOutcome {
            reason: FINISHED,
            object: self.held.clone(),
            replicas: self.row.results(&word),
        })
    }

    fn next_tick_ms(&self) -> Option<u64> {
        let begun_ms = self.begun_ms.filter(|_| !self.row.is_complete())?;
        let wait_ms = match self.row.is_sparing() && !self.is_decided {
            true => self.policy.timeout_ms.min(HEDGE_MS),
            false => self.policy.timeout_ms,
        };
        Some(begun_ms.saturating_add(wait_ms))
    }

    /// The full machine after the same events. Their effects were carried out already.
    fn grow(&self) -> FullGet {
        let mut full = FullGet::new(self.policy, self.row.preflist());
        if let Some((first, turn)) = &self.spared {
            full.spare(first, *turn, |_| false);
        }
        let Some(begun_ms) = self.begun_ms else {
            return full;
        };
        let mut carried_out = Effects::new();
        full.step(begun_ms, Event::Begin, &mut carried_out);
        for (node, ask) in self.row.answered() {
            let answer = self.held.clone().map_or(Answer::NotFound, Answer::Found);
            let event = Event::Answer { node, ask, answer };
            full.step(begun_ms, event, &mut carried_out);
        }
        full
    }
}
