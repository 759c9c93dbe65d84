//! Converts between quorum events and wire messages.

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId, Role};
use rkv_messages::rebuilding;
use rkv_quorum::object::Object;
use rkv_quorum::outcome::{GetOutcome, QuorumError};
use rkv_quorum::tracker::{Rejection, ReplicaRequestId};
use rkv_quorum::{Get, get, put, tally};

use super::request::Event;
use super::{FIRE_AND_FORGET, SEQUENCE_BITS, SUB_REQUEST_BITS};

/// Returns the request number of the operation at `index` in the batch `batch`.
pub(super) fn member_number(batch: u64, index: usize) -> u64 {
    ((index as u64) << SEQUENCE_BITS) | batch
}

/// The inverse of [`member_number`].
pub(super) fn split_number(number: u64) -> (u64, usize) {
    let index = (number >> SEQUENCE_BITS) as usize;
    (number % (1 << SEQUENCE_BITS), index)
}

/// Returns the wire ID of sub-request `sub_request` of request `number`.
pub(super) fn wire_id(number: u64, sub_request: ReplicaRequestId) -> RequestId {
    RequestId((number << SUB_REQUEST_BITS) | u64::from(sub_request.0 & FIRE_AND_FORGET.0))
}

/// The inverse of [`wire_id`].
pub(super) fn split_wire_id(id: RequestId) -> (u64, ReplicaRequestId) {
    (
        id.0 >> SUB_REQUEST_BITS,
        ReplicaRequestId(id.0 as u32 & FIRE_AND_FORGET.0),
    )
}

pub(super) fn within(deadline_ms: u64, now_ms: u64) -> u32 {
    u32::try_from(deadline_ms.saturating_sub(now_ms)).unwrap_or(u32::MAX)
}

pub(super) fn wire_role(role: tally::Role) -> Role {
    match role {
        tally::Role::Owner => Role::Owner,
        tally::Role::Fallback => Role::Fallback,
    }
}

/// Converts an event into the input of the put state machine.
pub(super) fn put_event(event: Event<'_>) -> put::Event {
    match event {
        Event::Begin => put::Event::Begin,
        Event::Tick => put::Event::Tick,
        Event::Liveness(node, liveness) => put::Event::Liveness { node, liveness },
        Event::Preflist(preflist) => put::Event::Preflist(preflist.clone()),
        Event::Unreachable(node, sub_request, sent) => put::Event::Unreachable {
            node,
            ask: sub_request,
            sent,
        },
        Event::Answer(node, sub_request, reply, _) => {
            let vote = match reply {
                Answer::Stored => put::Answer::Stored,
                Answer::Newer(stamp) => put::Answer::Newer(stamp),
                Answer::Floor(stamp) => put::Answer::Floor(stamp),
                Answer::NotFound | Answer::CatchingUp => put::Answer::Lacks,
                other => put::Answer::Refused(rejection(other)),
            };
            put::Event::Answer {
                node,
                ask: sub_request,
                answer: vote,
            }
        }
    }
}

/// Passes an event to the get state machine. Returns the result of [`Get::step`].
pub(super) fn step_get(
    get: &mut Get,
    now_ms: u64,
    event: Event<'_>,
    effects: &mut get::Effects,
) -> Option<Result<GetOutcome, QuorumError>> {
    if let Event::Answer(node, sub_request, reply @ Answer::Custom(_), body) = &event
        && let Some(object) = object_of_rebuilding(reply, body)
    {
        return get.step_rebuilding(now_ms, node, *sub_request, object, effects);
    }
    get.step(now_ms, get_event(event), effects)
}

/// Returns the object, or its absence, in the reply of a rebuilding replica. `None` for another or
/// a malformed reply.
fn object_of_rebuilding(reply: &Answer, body: &Bytes) -> Option<Option<Object>> {
    match rebuilding::unwrap(reply)? {
        Answer::Found => Object::decode(body.clone()).ok().map(Some),
        Answer::NotFound => Some(None),
        _ => None,
    }
}

/// Converts an event into the input of the get state machine.
fn get_event(event: Event<'_>) -> get::Event {
    match event {
        Event::Begin => get::Event::Begin,
        Event::Tick => get::Event::Tick,
        Event::Liveness(node, liveness) => get::Event::Liveness { node, liveness },
        Event::Preflist(preflist) => get::Event::Preflist(preflist.clone()),
        Event::Unreachable(node, sub_request, _) => get::Event::Unreachable {
            node,
            ask: sub_request,
        },
        Event::Answer(node, sub_request, reply, body) => {
            let vote = match reply {
                Answer::Found => match Object::decode(body) {
                    Ok(object) => get::Answer::Found(object),
                    Err(error) => get::Answer::Refused(Rejection::Failed {
                        message: error.to_string(),
                        maybe_applied: false,
                    }),
                },
                Answer::NotFound => get::Answer::NotFound,
                Answer::CatchingUp => get::Answer::CatchingUp(
                    (!body.is_empty())
                        .then(|| Object::decode(body).ok())
                        .flatten(),
                ),
                other => get::Answer::Refused(rejection(other)),
            };
            get::Event::Answer {
                node,
                ask: sub_request,
                answer: vote,
            }
        }
    }
}

fn rejection(reply: Answer) -> Rejection {
    match reply {
        Answer::NotOwner(ring) => Rejection::NotOwner(ring),
        Answer::Moved(ring) => Rejection::Moved(ring),
        Answer::Behind(_) => Rejection::Behind,
        Answer::Busy => Rejection::Busy,
        Answer::Failed {
            text,
            maybe_applied,
        } => Rejection::Failed {
            message: text,
            maybe_applied,
        },
        other => Rejection::Failed {
            message: format!("unexpected reply: {other:?}"),
            maybe_applied: true,
        },
    }
}
