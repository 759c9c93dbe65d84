//! An in-flight request: its state machine, its callback and the output of each step.

use rkv_messages::message::Command;
use rkv_quorum::clock::Clock;
use rkv_quorum::object::Object;
use rkv_quorum::outcome::{ErrorKind, GetOutcome, PutOutcome, QuorumError};
use rkv_quorum::put::Extent;
use rkv_quorum::tracker::{Liveness, PendingRequests, ReplicaRequestId, Suspects};
use rkv_quorum::{Get, Put, Role, get, put};
use rkv_ring::{NodeName, RingId, Slot};
use smallvec::{SmallVec, smallvec};

use super::FIRE_AND_FORGET;
use super::page::PageRead;
use super::request::{Event, KeyLocation, Reply, RequestTiming};
use super::reread::Reread;
use super::translate::{put_event, step_get};
use crate::environment::Done;
use crate::error::KvError;
use crate::metrics::{Op, RequestResult};

/// The only sub-request of a [`Machine::Ask`].
pub(super) const ONLY_SUB_REQUEST: ReplicaRequestId = ReplicaRequestId(0);

/// A request's state machine, and its callback until the caller has been answered.
pub(super) enum Machine {
    Put(Box<Put>, Option<Done<Result<PutOutcome, KvError>>>),
    /// Also has the owners whose replies were overdue when the get hedged.
    Get(
        Box<Get>,
        Option<Done<Result<GetOutcome, KvError>>>,
        Vec<NodeName>,
    ),
    /// A single command for a vnode of any service on one node.
    Ask(NodeName, OnSuspicion, Option<Done<Option<Reply>>>),
    /// A page that has left its batch, with its unanswered requests. The next event ends it, since
    /// a callback must not run under the table's lock.
    Abandoned(Vec<(NodeName, ReplicaRequestId)>, Option<Box<PageRead>>),
}

/// The treatment of a single command whose recipient becomes suspected or unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnSuspicion {
    /// Report that there is no reply, so that the caller can try another replica.
    Abandon,
    /// Keep waiting, because the command must not be repeated. One that is known not to have been
    /// sent gets [`Answer::Busy`], so that the caller can tell it from one without a reply.
    Wait,
}

impl OnSuspicion {
    /// Returns the result of a command that was never sent to `node`.
    fn unsent(self, node: NodeName) -> Option<Reply> {
        (self == OnSuspicion::Wait).then(|| Reply::unsent(node))
    }
}

pub(super) struct InFlight {
    pub(super) machine: Machine,
    pub(super) op: Op,
    pub(super) location: KeyLocation,
    pub(super) times: RequestTiming,
    /// Size of the key and the written value.
    pub(super) bytes: usize,
    /// Sub-requests up to this number were sent at the start, so their round-trip time is known.
    pub(super) first_sub_requests: u32,
    /// Set for a get that may be repeated.
    pub(super) reread: Option<Reread>,
}

/// The effects of a step, to be executed after the table lock is released.
#[derive(Default)]
pub(super) struct Output {
    pub(super) sends: SmallVec<[Outgoing; 3]>,
    /// The payloads of `sends`, without duplicates.
    pub(super) objects: SmallVec<[Object; 1]>,
    pub(super) completion: Option<Completion>,
    pub(super) is_finished: bool,
    /// Whether a get queried its deferred owners in this step.
    pub(super) has_hedged: bool,
    /// See [`Get::read_fallbacks`].
    pub(super) read_fallbacks: Option<Vec<NodeName>>,
    /// Set if a get succeeded after replies were overdue. Lists the owners that still owe them.
    pub(super) stragglers: Option<Vec<NodeName>>,
}

/// A command for a replica.
pub(super) struct Outgoing {
    pub(super) to: NodeName,
    pub(super) sub_request: ReplicaRequestId,
    pub(super) slot: Slot,
    pub(super) ring: RingId,
    pub(super) role: Role,
    pub(super) command: Command,
    /// Index of the payload in [`Output::objects`].
    pub(super) object: Option<usize>,
}

/// A callback and the result to pass to it.
pub(super) enum Completion {
    Put(
        Done<Result<PutOutcome, KvError>>,
        Result<PutOutcome, QuorumError>,
    ),
    Get(
        Done<Result<GetOutcome, KvError>>,
        Result<GetOutcome, QuorumError>,
    ),
    Ask(Done<Option<Reply>>, Option<Reply>),
    Abandoned(Box<PageRead>),
}

impl InFlight {
    pub(super) fn step(
        &mut self,
        now_ms: u64,
        event: Event<'_>,
        clock: &Clock,
        output: &mut Output,
    ) {
        match &mut self.machine {
            Machine::Put(put, done) => {
                let mut effects = put::Effects::new();
                if let Some(result) = put.step(now_ms, put_event(event), clock, &mut effects) {
                    output.completion = done.take().map(|done| Completion::Put(done, result));
                }
                output.take_of_put(put, &self.location, &mut effects);
            }
            Machine::Get(get, done, overdue) => {
                let was_sparing = get.is_sparing();
                if was_sparing && matches!(event, Event::Tick) {
                    overdue.extend(get.awaited().into_iter().map(|(node, _)| node.clone()));
                }
                let mut effects = get::Effects::new();
                if let Some(result) = step_get(get, now_ms, event, &mut effects) {
                    if result.is_ok() && !overdue.is_empty() {
                        overdue.retain(|node| get.awaited().iter().any(|(to, _)| *to == node));
                        output.stragglers = Some(std::mem::take(overdue));
                    }
                    output.completion = done.take().map(|done| Completion::Get(done, result));
                }
                output.has_hedged = was_sparing && !get.is_sparing();
                output.read_fallbacks = get.read_fallbacks();
                output.take_of_get(get, &self.location, &mut effects);
            }
            Machine::Ask(to, on_suspicion, done) => {
                let reply = match event {
                    Event::Answer(node, ONLY_SUB_REQUEST, answer, body) if node == *to => {
                        Some(Reply { node, answer, body })
                    }
                    Event::Liveness(_, Liveness::Up) => return,
                    Event::Liveness(_, Liveness::Suspected)
                        if *on_suspicion == OnSuspicion::Wait =>
                    {
                        return;
                    }
                    Event::Unreachable(node, _, false) => on_suspicion.unsent(node),
                    Event::Liveness(..) | Event::Unreachable(..) | Event::Tick => None,
                    Event::Begin | Event::Answer(..) | Event::Preflist(_) => return,
                };
                output.completion = done.take().map(|done| Completion::Ask(done, reply));
                output.is_finished = true;
            }
            Machine::Abandoned(_, read) => {
                output.completion = read.take().map(Completion::Abandoned);
                output.is_finished = true;
            }
        }
    }

    /// Returns the BUSY completion for a request that needed `quorum` replies but was not admitted.
    pub(super) fn busy(self, quorum: u8) -> Option<Completion> {
        let counted = (0, usize::from(quorum));
        Some(match self.machine {
            Machine::Put(_, done) => Completion::Put(
                done?,
                Err(QuorumError::of_put(ErrorKind::Busy, counted, false)),
            ),
            Machine::Get(_, done, _) => {
                Completion::Get(done?, Err(QuorumError::of_get(ErrorKind::Busy, counted)))
            }
            Machine::Ask(to, on_suspicion, done) => Completion::Ask(done?, on_suspicion.unsent(to)),
            Machine::Abandoned(_, read) => Completion::Abandoned(read?),
        })
    }

    pub(super) fn awaited(&self) -> PendingRequests<'_> {
        match &self.machine {
            Machine::Put(put, _) => put.awaited(),
            Machine::Get(get, ..) => get.awaited(),
            Machine::Ask(to, ..) => smallvec![(to, ONLY_SUB_REQUEST)],
            Machine::Abandoned(awaited, _) => awaited.iter().map(|(to, id)| (to, *id)).collect(),
        }
    }

    pub(super) fn suspects(&self) -> Suspects<'_> {
        match &self.machine {
            Machine::Put(put, _) => put.suspects(),
            Machine::Get(get, ..) => get.suspects(),
            Machine::Ask(..) | Machine::Abandoned(..) => Suspects::new(),
        }
    }

    /// Returns the ring used for routing. `None` if the request is never rerouted.
    pub(super) fn ring(&self) -> Option<RingId> {
        match &self.machine {
            Machine::Put(put, _) => Some(put.ring()),
            Machine::Get(get, ..) => Some(get.ring()),
            Machine::Ask(..) | Machine::Abandoned(..) => None,
        }
    }

    /// Returns whether the request needs an [`Event::Tick`] at `now_ms`.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        let due_ms = match &self.machine {
            Machine::Put(put, _) => put.next_tick_ms(),
            Machine::Get(get, ..) => get.next_tick_ms(),
            Machine::Ask(..) => Some(self.times.until_ms),
            Machine::Abandoned(..) => Some(0),
        };
        due_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }
}

impl Output {
    fn take_of_put(&mut self, put: &Put, location: &KeyLocation, effects: &mut put::Effects) {
        let key = || location.key.clone();
        let mut last = None;
        for effect in effects.drain(..) {
            let (to, role, sub_request, extent, command) = match effect {
                put::Effect::Send {
                    to,
                    role,
                    ask: sub_request,
                    extent,
                    hint_for,
                } => {
                    let key = key();
                    (
                        to,
                        role,
                        sub_request,
                        extent,
                        Command::Put { key, hint_for },
                    )
                }
                put::Effect::Merge {
                    to,
                    role,
                    ask: sub_request,
                    hint_for,
                } => {
                    let command = match role {
                        Role::Owner => Command::Repair { key: key() },
                        Role::Fallback => Command::Hint {
                            key: key(),
                            missing: hint_for,
                        },
                    };
                    (to, role, sub_request, Extent::Whole, command)
                }
                put::Effect::Hint { to, role, missing } => {
                    let key = key();
                    (
                        to,
                        role,
                        FIRE_AND_FORGET,
                        Extent::Whole,
                        Command::Hint { key, missing },
                    )
                }
                put::Effect::Finished => {
                    self.is_finished = true;
                    continue;
                }
            };
            if last.replace(extent) != Some(extent) {
                self.objects.push(put.object(extent));
            }
            self.sends.push(Outgoing {
                to,
                sub_request,
                slot: location.slot,
                ring: put.ring(),
                role,
                command,
                object: Some(self.objects.len() - 1),
            });
        }
    }

    fn take_of_get(&mut self, get: &Get, location: &KeyLocation, effects: &mut get::Effects) {
        let key = || location.key.clone();
        for effect in effects.drain(..) {
            let (to, role, sub_request, object, command) = match effect {
                get::Effect::Send {
                    to,
                    role,
                    ask: sub_request,
                } => (to, role, sub_request, None, Command::Get { key: key() }),
                get::Effect::Repair { to, object } => {
                    let at = Some(self.objects.len());
                    self.objects.push(*object);
                    (
                        to,
                        Role::Owner,
                        FIRE_AND_FORGET,
                        at,
                        Command::Repair { key: key() },
                    )
                }
                get::Effect::Finished => {
                    self.is_finished = true;
                    continue;
                }
            };
            self.sends.push(Outgoing {
                to,
                sub_request,
                slot: location.slot,
                ring: get.ring(),
                role,
                command,
                object,
            });
        }
    }
}

impl Completion {
    /// Returns the result to count. `None` if the caller continues with other requests.
    pub(super) fn end(&self, wall_ms: impl Fn() -> u64) -> Option<RequestResult> {
        Some(match self {
            Completion::Put(_, Ok(_)) | Completion::Ask(_, Some(_)) => RequestResult::Ok,
            Completion::Get(_, Ok(got)) => RequestResult::of_object(got.object.as_ref(), wall_ms),
            Completion::Put(_, Err(error)) | Completion::Get(_, Err(error)) => {
                RequestResult::of_kind(error.kind)
            }
            Completion::Ask(_, None) => RequestResult::Timeout,
            Completion::Abandoned(_) => return None,
        })
    }

    pub(super) fn call_back(self) {
        match self {
            Completion::Put(done, result) => done(result.map_err(KvError::from)),
            Completion::Get(done, result) => done(result.map_err(KvError::from)),
            Completion::Ask(done, reply) => done(reply),
            Completion::Abandoned(read) => read.abandon(),
        }
    }
}
