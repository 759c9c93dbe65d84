//! One quorum write.
//!
//! A put begins on the fast path if all owners are up: each is asked once, and the put only counts who has stored it. On any other event
//! it grows into the full machine (`put/full.rs`), which replays what has happened so far. Callers see no difference.

pub(crate) mod full;

use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::clock::{Clock, Stamp};
use crate::object::{Birth, Collection, Deadline, Object};
use crate::outcome::{FINISHED, PutOutcome, QuorumError, ResultWord};
use crate::policy::PutPolicy;
use crate::roster::{Ask, Awaited, Refusal};
use crate::row::Row;
use crate::tally::{Role, Tally};

use full::FullPut;
pub use full::MAX_RESTAMPS;

/// What is to be written, without its stamp: that may change on the way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Draft {
    /// A value.
    Value {
        /// The value itself.
        body: Bytes,
        /// When it ends, in unix milliseconds.
        at_ms: Option<u64>,
    },
    /// A deletion.
    Tombstone,
    /// A new collection, which begins at the time of the put's stamp.
    Birth {
        /// What is begun.
        of: Collection,
        /// All that its writer saw of what was there: births up to it are dead.
        floor: Option<Stamp>,
    },
    /// A string in parts, which begins at the time of the put's stamp.
    Text {
        /// What was read: its value stays beneath the parts.
        above: Object,
    },
    /// A field or member of a collection; none: it goes.
    Part {
        /// The birth that it is written under.
        birth: Birth,
        /// Its value.
        body: Option<Bytes>,
    },
    /// A deadline for the value stamped `of`.
    Deadline {
        /// When that value ends, in unix milliseconds; none lifts a deadline set before.
        at_ms: Option<u64>,
        /// The stamp of the value it is for.
        of: Stamp,
        /// That value as it was read: copies that lack it get it under its own stamp, as a repair would bring it.
        value: Object,
    },
}

impl Draft {
    /// The object that is written under `stamp`; of a deadline nothing else.
    pub fn stamped(&self, stamp: Stamp) -> Object {
        match self {
            Draft::Value { body, at_ms: None } => Object::value(stamp, body.clone()),
            Draft::Value {
                body,
                at_ms: Some(at_ms),
            } => Object::value_until(stamp, body.clone(), *at_ms),
            Draft::Tombstone => Object::tombstone(stamp),
            Draft::Birth { of, floor } => Object::birth(*of, stamp, *floor),
            Draft::Text { above } => above.begun_above(stamp),
            Draft::Part { birth, body } => Object::part(*birth, stamp, body.clone()),
            Draft::Deadline { at_ms, of, .. } => Object::deadline(Deadline {
                at_ms: *at_ms,
                stamp,
                of: *of,
            }),
        }
    }

    /// Bytes of its values.
    pub fn bytes(&self) -> usize {
        match self {
            Draft::Value { body, .. } => body.len(),
            Draft::Tombstone | Draft::Birth { .. } | Draft::Part { body: None, .. } => 0,
            Draft::Part {
                body: Some(body), ..
            } => body.len(),
            Draft::Deadline { value, .. } | Draft::Text { above: value } => value.body().len(),
        }
    }

    /// The same with all that a copy needs which lacks the value that a deadline is for.
    pub fn whole(&self, stamp: Stamp) -> Object {
        let mut whole = self.stamped(stamp);
        if let Draft::Deadline { value, .. } = self {
            whole.merge(value);
        }
        whole
    }

    fn object(&self, stamp: Stamp, extent: Extent) -> Object {
        match extent {
            Extent::Draft => self.stamped(stamp),
            Extent::Whole => self.whole(stamp),
        }
    }
}

/// What a replica says to a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// It is stored as durably as the node promises, with every key hint that came along.
    Stored,
    /// Refused: it holds this, which is at or above what was sent. What is held covers the write.
    Newer(Stamp),
    /// Refused: it takes nothing stamped at or below this, and need not hold anything newer (it is catching up, or it
    /// reaped a deletion). The write is missing there.
    Floor(Stamp),
    /// Not stored: it lacks the value that the deadline is for, or the birth that a part names is dead there.
    Lacks,
    /// Declined for another reason.
    Refused(Refusal),
}

/// All that can happen to a put.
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
        /// Whether some of it may have arrived; false only when the connection was refused before anything was sent.
        sent: bool,
    },
    /// A newer ring was adopted.
    Preflist(Preflist),
    /// [`Put::next_tick_ms`] has come.
    Tick,
}

/// How much of a write a replica is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// What is written.
    Draft,
    /// The same with all that a copy needs which lacks the value that a deadline is for.
    Whole,
}

/// All that a put may wish for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Ask a replica to store the object, fenced with [`Put::ring`].
    Send {
        /// Whom.
        to: NodeName,
        /// An owner stores it as its own; a fallback stores it as a hint that is a copy.
        role: Role,
        /// To be named by the answer.
        ask: Ask,
        /// Which [`Put::object`] to store.
        extent: Extent,
        /// Owners that the receiver keeps a hint for, in the same batch as the data. A fallback's copy is their hint; an
        /// owner notes only the key.
        hint_for: Vec<NodeName>,
    },
    /// Owners turned out not to have stored the write, and nobody keeps a hint for them yet: the whole [`Put::object`] is what
    /// they lack. Asked for without an answer.
    Hint {
        /// Who is to keep one.
        to: NodeName,
        /// A fallback keeps a copy; an owner, which has stored the write, notes only the key.
        role: Role,
        /// For whom.
        missing: Vec<NodeName>,
    },
    /// Nothing more will come: the machine can be dropped.
    Finished,
}

/// What a step wishes for; room for what one asks of three replicas.
pub type Effects = SmallVec<[Effect; 4]>;

/// One put, delete or deadline.
#[derive(Debug, Clone)]
pub struct Put {
    state: State,
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly all puts stay fast")]
enum State {
    Fast(FastPut),
    Full(Box<FullPut>),
}

impl Put {
    /// A put of `draft` under `stamp`, coordinated by `me` and routed by `preflist` (whose first n places take part).
    /// Nothing happens before [`Event::Begin`].
    pub fn new(
        policy: PutPolicy,
        preflist: &Arc<Preflist>,
        draft: Draft,
        stamp: Stamp,
        me: NodeName,
    ) -> Put {
        let state = match Row::of(preflist, policy.n, policy.timeout_ms) {
            Some(row) => State::Fast(FastPut {
                row,
                policy,
                draft,
                stamp,
                me,
                begun_ms: None,
                is_decided: false,
            }),
            None => State::Full(Box::new(FullPut::new(policy, preflist, draft, stamp, me))),
        };
        Put { state }
    }

    /// Takes an event and appends what is to be done; the caller's answer, if this decides it, which is told first. It is
    /// decided once. `now_ms` is any clock that does not go back; `clock` is this node's, for stamps above one that refused.
    pub fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        clock: &Clock,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        let fast = match &mut self.state {
            State::Fast(fast) => fast,
            State::Full(full) => return full.step(now_ms, event, clock, effects),
        };
        match (fast.begun_ms, event) {
            (None, Event::Begin) => {
                fast.begin(now_ms, effects);
                None
            }
            (None, _) => None,
            (
                Some(_),
                Event::Answer {
                    node,
                    ask,
                    answer: Answer::Stored,
                },
            ) => fast.stored(&node, ask, effects).map(Ok),
            (Some(begun_ms), event) => {
                self.state = State::Full(Box::new(fast.grow(begun_ms, clock)));
                self.step(now_ms, event, clock, effects)
            }
        }
    }

    /// Whether it is still on the fast path.
    pub fn is_fast(&self) -> bool {
        matches!(self.state, State::Fast(_))
    }

    /// The ring that its sends are routed by.
    pub fn ring(&self) -> RingId {
        match &self.state {
            State::Fast(fast) => fast.row.preflist().ring,
            State::Full(full) => full.ring(),
        }
    }

    /// What is sent, under the stamp of its last round.
    pub fn object(&self, extent: Extent) -> Object {
        match &self.state {
            State::Fast(fast) => fast.draft.object(fast.stamp, extent),
            State::Full(full) => full.object(extent),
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
            State::Fast(fast) if fast.row.is_complete() => None,
            State::Fast(fast) => Some(fast.begun_ms?.saturating_add(fast.policy.timeout_ms)),
            State::Full(full) => full.next_tick_ms(),
        }
    }
}

/// A put to which nothing has happened but that owners have stored it.
#[derive(Debug, Clone)]
struct FastPut {
    row: Row,
    policy: PutPolicy,
    draft: Draft,
    stamp: Stamp,
    me: NodeName,
    begun_ms: Option<u64>,
    /// The caller has its answer.
    is_decided: bool,
}

impl FastPut {
    fn begin(&mut self, now_ms: u64, effects: &mut Effects) {
        self.begun_ms = Some(now_ms);
        effects.extend(self.row.asks().map(|(to, ask)| Effect::Send {
            to: to.clone(),
            role: Role::Owner,
            ask,
            extent: Extent::Draft,
            hint_for: Vec::new(),
        }));
    }

    fn stored(&mut self, node: &NodeName, ask: Ask, effects: &mut Effects) -> Option<PutOutcome> {
        if !self.row.count(node, ask) {
            return None;
        }
        if self.row.is_complete() {
            effects.push(Effect::Finished);
        }
        let w = usize::from(self.policy.w);
        let needed = Tally {
            places: w,
            owners: usize::from(self.policy.pw),
            nodes: w.min(self.row.nodes()),
        };
        if self.is_decided || !self.row.tally().meets(&needed) {
            return None;
        }
        self.is_decided = true;
        Some(PutOutcome {
            reason: FINISHED,
            stamp: self.stamp,
            replicas: self.row.results(&ResultWord::Ok),
        })
    }

    /// The full machine after the same events. Their effects were carried out already.
    fn grow(&self, begun_ms: u64, clock: &Clock) -> FullPut {
        let (draft, me) = (self.draft.clone(), self.me.clone());
        let mut full = FullPut::new(self.policy, self.row.preflist(), draft, self.stamp, me);
        let mut carried_out = Effects::new();
        full.step(begun_ms, Event::Begin, clock, &mut carried_out);
        for (node, ask) in self.row.answered() {
            let answer = Answer::Stored;
            let event = Event::Answer { node, ask, answer };
            full.step(begun_ms, event, clock, &mut carried_out);
        }
        full
    }
}
