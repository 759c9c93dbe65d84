//! Executes a client's calls of services: plain ones, those with quorums, and the pages of a
//! coverage call.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::service::RoutedCall;
use rkv_kv::service::coverage::{PageQuery, PageResult};
use rkv_kv::{EachResult, NodeCore, ServiceError, coordinate};
use rkv_messages::message::Answer;
use rkv_messages::request::{Remedy, Reply};
use rkv_messages::service::{
    ALREADY_APPLIED, CallExtras, CallId, CallScope, HANDLER_BUSY, ServiceOp, ServiceRequest,
    VnodeRequest, pack, unpack,
};
use rkv_ring::{NodeName, Partition};

use crate::clients::machine_call::is_raft_machine;
use crate::clients::raft_service_call::RaftServiceCall;
use crate::clients::service_checks::{check, check_coverage};
use crate::raft::admission::Admission;
use crate::reply::{self, Done, Rejection};

/// Starts a [`ServiceRequest`]. `done` is called exactly once.
pub(super) fn begin(
    admission: &Admission<'_>,
    (key, request, command): (Bytes, Bytes, Bytes),
    done: Done,
) {
    let node_core = admission.node_core;
    let within_ms = admission.timeout.left_ms(node_core);
    let (service, op, quorum) = match parse(node_core, &request) {
        Ok(parsed) => parsed,
        Err(rejection) => return done(*rejection, Bytes::new()),
    };
    if node_core.host().is_raft_service(&service) {
        let service = &service;
        return RaftServiceCall {
            service,
            op,
            key,
            command,
        }
        .begin(admission, done);
    }
    let checked = match &op {
        ServiceOp::Call { .. } | ServiceOp::CallWith { .. } => {
            let ((n, w), each) = (quorum, None);
            let scoped = (command, CallScope { n, w, each });
            return call(
                node_core,
                &service,
                &key,
                scoped,
                extras_of(&op),
                within_ms,
                done,
            );
        }
        ServiceOp::CallEach { .. } => check(node_core, &service, &key, &command),
        ServiceOp::Cover { range, .. } => check_coverage(node_core, &service, range, &command),
    };
    let id = match checked {
        Ok(id) => id,
        Err(rejection) => return done(*rejection, Bytes::new()),
    };
    let (me, timeout_ms) = (node_core.me().clone(), u64::from(within_ms));
    let reply = move |node: Option<_>, partition| reply::executed_by(node.unwrap_or(me), partition);
    if let ServiceOp::Cover { range, .. } = op {
        let query = PageQuery {
            service: id,
            name: service,
            range,
            query: command,
            r: quorum.1,
        };
        let on_page = Box::new(move |page: PageResult| match page {
            Ok((partition, page)) => done(reply(Some(page.node), partition), page.body),
            Err(error) => done(failure(&error), Bytes::new()),
        });
        return node_core.services().cover(query, timeout_ms, on_page);
    }
    let on_replies = Box::new(
        move |(partition, replies): (Partition, EachResult)| match replies {
            Ok(replies) => done(reply(None, partition), pack(&replies)),
            Err(error) => done(failure(&error), Bytes::new()),
        },
    );
    let (service, call) = ((id, service), (key, command));
    node_core
        .services()
        .call_each(service, call, quorum, timeout_ms, on_replies);
}

fn extras_of(op: &ServiceOp) -> CallExtras {
    match *op {
        ServiceOp::CallWith {
            request_id,
            is_sloppy,
            ..
        } => CallExtras {
            id: request_id.map(CallId::Request),
            is_sloppy,
            revision: 0,
        },
        _ => CallExtras::default(),
    }
}

/// Starts a call that one owner of `key` executes. `done` is called exactly once.
pub(super) fn call(
    node_core: &Arc<NodeCore>,
    service: &str,
    key: &[u8],
    (command, scope): (Bytes, CallScope),
    extras: CallExtras,
    within_ms: u32,
    done: Done,
) {
    let id = match check(node_core, service, key, &command) {
        Ok(id) => id,
        Err(rejection) => return done(*rejection, Bytes::new()),
    };
    let (_, preflist) = node_core.preflist(key);
    let view = node_core.view();
    let n = scope.n.map_or(usize::MAX, usize::from);
    let mut places = preflist.places.iter().take(n);
    let is_anyone_up = places.any(|owner| owner.up && view.offers_named(&owner.node, id, service))
        || (extras.is_sloppy && !preflist.fallbacks.is_empty());
    let has_options = scope != CallScope::default() || extras != CallExtras::default();
    let callback = Box::new(move |result: Option<(Partition, coordinate::Reply)>| {
        let reply = match result {
            Some((_, reply)) if VnodeRequest::is_unknown(&reply.answer) && has_options => {
                failure(&ServiceError::Unsupported(reply.node))
            }
            Some((partition, reply)) => to_reply(partition, reply.node, reply.answer),
            None if is_anyone_up => {
                let text = "timed out waiting for the reply; the command may have been executed";
                reply::error(Remedy::Unknown, "timeout", "timeout", text)
            }
            None => {
                let text = "no owner of the key's partition is reachable; nothing was sent";
                reply::error(Remedy::Again, "no_replicas", "too_few_nodes", text)
            }
        };
        done(reply, Bytes::new());
    });
    let request = RoutedCall {
        service: id,
        name: Some(service.to_owned()),
        key: Bytes::copy_from_slice(key),
        command,
        scope,
        extras,
        timeout_ms: u64::from(within_ms),
    };
    node_core.services().route(request, callback);
}

/// Converts the reply of `node` to a call into the client's.
pub(super) fn to_reply(partition: Partition, node: NodeName, answer: Answer) -> Reply {
    match answer {
        Answer::Custom(encoded) => Reply::Custom {
            node,
            partition,
            answer: encoded,
        },
        Answer::Failed { text, .. } if text == ALREADY_APPLIED => {
            reply::error(Remedy::Unknown, "internal", "already_applied", text)
        }
        Answer::Failed {
            text,
            maybe_applied: true,
        } => reply::error(Remedy::Unknown, "internal", "failed", text),
        Answer::Failed { text, .. } if text.starts_with(HANDLER_BUSY) => {
            reply::error(Remedy::Again, "busy", "handler_busy", text)
        }
        Answer::Failed { text, .. } => reply::usage("refused_command", text),
        Answer::Busy => {
            let text = "the owners of this key are down, catching up or overloaded";
            reply::error(Remedy::Again, "busy", "busy", text)
        }
        Answer::NotOwner(_) | Answer::Behind(_) => {
            let text = format!("the ring is changing, and {node} uses a different version");
            reply::error(Remedy::Again, "refused", "ring_changing", text)
        }
        _ => {
            let text =
                format!("{node} sent an unexpected reply; the command may have been executed");
            reply::error(Remedy::Unknown, "internal", "bad_answer", text)
        }
    }
}

/// A validated `n` and its `w` or `r`.
type Quorum = (Option<u8>, Option<u8>);

fn parse(node_core: &NodeCore, request: &[u8]) -> Result<(String, ServiceOp, Quorum), Rejection> {
    let usage = |reason, text: String| Box::new(reply::usage(reason, text));
    let Some(ServiceRequest { service, op }) = unpack(request) else {
        let text = "failed to decode the service request; upgrade this node";
        return Err(usage("unsupported", text.to_owned()));
    };
    if is_raft_machine(node_core, &service) {
        let text = format!("machine '{service}' has a leader: it takes no quorums and no coverage");
        return Err(usage("unsupported", text));
    }
    let within = |name: &str, value: Option<u32>, max: u8| {
        let Some(value) = value else {
            return Ok(None);
        };
        let valid = u8::try_from(value).ok().filter(|it| (1..=max).contains(it));
        let text = || format!("{name} must be between 1 and {max}, not {value}");
        valid.map(Some).ok_or_else(|| usage("bad_quorum", text()))
    };
    let (n, name, quorum) = match op {
        ServiceOp::Call { n, w }
        | ServiceOp::CallWith { n, w, .. }
        | ServiceOp::CallEach { n, w } => (n, "w", w),
        ServiceOp::Cover { r, .. } => (None, "r", r),
    };
    let replicas = node_core.view().ring().replicas;
    let n = within("n", n, replicas)?;
    let quorum = within(name, quorum, n.unwrap_or(replicas))?;
    Ok((service, op, (n, quorum)))
}

/// Converts a service error into a reply.
fn failure(error: &ServiceError) -> Reply {
    let (remedy, kind, reason) = match error {
        ServiceError::Rejected(_) => (Remedy::Yours, "usage", "refused_command"),
        ServiceError::Unsupported(_) => (Remedy::Yours, "usage", "unsupported"),
        ServiceError::TooFewOwners { .. } => (Remedy::Again, "no_replicas", "too_few_nodes"),
        ServiceError::Timeout => (Remedy::Again, "timeout", "timeout"),
        ServiceError::QuorumNotMet { maybe_applied, .. } => match maybe_applied {
            true => (Remedy::Unknown, "quorum_not_met", "too_few_replies"),
            false => (Remedy::Again, "quorum_not_met", "too_few_replies"),
        },
    };
    reply::error(remedy, kind, reason, error.to_string())
}
