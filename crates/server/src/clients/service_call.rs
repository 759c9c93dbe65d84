//! Executes a client's [`ServiceRequest`]: a service call with quorums, or a page of a coverage
//! call.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::coverage::{PageQuery, PageResult};
use rkv_kv::{EachResult, NodeCore, ServiceError};
use rkv_messages::request::{Remedy, Reply};
use rkv_messages::service::{CallScope, ServiceOp, ServiceRequest, pack, unpack};
use rkv_ring::Partition;

use crate::clients::machine_call::is_raft_machine;
use crate::clients::request::{Done, custom, refusal};
use crate::clients::service_checks::{check, check_coverage};

/// Starts a request. `done` is called exactly once.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    (key, request, command): (Bytes, Bytes, Bytes),
    within_ms: u32,
    done: Done,
) {
    let (service, op, quorum) = match parse(node_core, &request) {
        Ok(parsed) => parsed,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    let checked = match &op {
        ServiceOp::Call { .. } => {
            let ((n, w), each) = (quorum, None);
            let call = (command, CallScope { n, w, each });
            return custom(node_core, &service, &key, call, within_ms, done);
        }
        ServiceOp::CallEach { .. } => check(node_core, &service, &key, &command),
        ServiceOp::Cover { range, .. } => check_coverage(node_core, &service, range, &command),
    };
    let id = match checked {
        Ok(id) => id,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    let (me, timeout_ms) = (node_core.me().clone(), u64::from(within_ms));
    let reply = move |node: Option<_>, partition| Reply::Custom {
        node: node.unwrap_or(me),
        partition,
        answer: Bytes::new(),
    };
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
        return node_core.cover(query, timeout_ms, on_page);
    }
    let on_replies = Box::new(
        move |(partition, replies): (Partition, EachResult)| match replies {
            Ok(replies) => done(reply(None, partition), pack(&replies)),
            Err(error) => done(failure(&error), Bytes::new()),
        },
    );
    let (service, call) = ((id, service), (key, command));
    node_core.ask_each(service, call, quorum, timeout_ms, on_replies);
}

/// A validated `n` and its `w` or `r`.
type Quorum = (Option<u8>, Option<u8>);

fn parse(node_core: &NodeCore, request: &[u8]) -> Result<(String, ServiceOp, Quorum), Box<Reply>> {
    let usage = |reason, text: String| Box::new(refusal(Remedy::Yours, "usage", reason, text));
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
        ServiceOp::Call { n, w } | ServiceOp::CallEach { n, w } => (n, "w", w),
        ServiceOp::Cover { r, .. } => (None, "r", r),
    };
    let replicas = node_core.view().ring().replicas;
    let n = within("n", n, replicas)?;
    let quorum = within(name, quorum, n.unwrap_or(replicas))?;
    Ok((service, op, (n, quorum)))
}

/// Converts a service error into a reply.
pub(crate) fn failure(error: &ServiceError) -> Reply {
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
    refusal(remedy, kind, reason, error.to_string())
}
