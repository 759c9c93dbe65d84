//! Translates plain gets, puts and deletes on Raft keyspaces into Redis commands.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_kv::NodeCore;
use rkv_messages::request::{Reply, Request};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::Replicas;
use rkv_resp::{Reply as RespReply, ReplyLimits, ReplyParser};
use rkv_ring::keyspace::{Rule, is_created_on_first_use};

use crate::clients::RequestTimeout;
use crate::clients::strong_command::first_reply;
use crate::raft::Strong;
use crate::raft::admission::Admission;
use crate::reply::{self, Rejection};

/// Returns whether `request` is a get, put or delete on a Raft keyspace.
pub(super) fn is_strong_value_request(node_core: &NodeCore, request: &Request) -> bool {
    let (Request::Get { keyspace, .. }
    | Request::Put { keyspace, .. }
    | Request::Delete { keyspace, .. }) = request
    else {
        return false;
    };
    keyspace
        .as_deref()
        .is_some_and(|name| is_strong(node_core, name))
}

/// Returns whether `name` is a Raft keyspace. A built-in one counts even before its first request
/// creates it.
pub fn is_strong(node_core: &NodeCore, name: &str) -> bool {
    match node_core.view().ring().keyspaces.named(name) {
        Some((_, keyspace)) => keyspace.rule == Rule::Strong,
        None => is_created_on_first_use(name),
    }
}

/// Starts a get, put or delete on a Raft keyspace. `done` is called exactly once.
pub fn begin(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    call: (Request, Bytes),
    within_ms: u32,
    done: impl FnOnce(Reply, Bytes) + Send + 'static,
) {
    let admission = Admission {
        node_core,
        strong,
        session: None,
        timeout: RequestTimeout::starting_now(node_core, within_ms),
    };
    execute(&admission, call.0, call.1, done);
}

/// Like [`begin`], on the terms of `admission`.
pub(super) fn execute(
    admission: &Admission<'_>,
    request: Request,
    body: Bytes,
    done: impl FnOnce(Reply, Bytes) + Send + 'static,
) {
    let is_get = matches!(request, Request::Get { .. });
    let (keyspace, args) = match redis_command(request, body) {
        Ok(command) => command,
        Err(rejection) => return done(*rejection, Bytes::new()),
    };
    debug_assert!(
        is_strong(admission.node_core, &keyspace),
        "the keyspace must use Raft"
    );
    let call = admission.plain_value(&keyspace, args);
    admission.submit(call, move |replies| to_reply(is_get, replies), done);
}

/// Returns the keyspace and the equivalent Redis command.
fn redis_command(request: Request, body: Bytes) -> Result<(String, Vec<Bytes>), Rejection> {
    let word = Bytes::from_static;
    let (name, args, quorums) = match request {
        Request::Get {
            keyspace,
            key,
            n,
            r,
            pr,
        } => (keyspace, vec![word(b"get"), key], [n, r, pr]),
        Request::Delete {
            keyspace,
            key,
            n,
            w,
            pw,
        } => (keyspace, vec![word(b"del"), key], [n, w, pw]),
        Request::Put {
            keyspace,
            key,
            ttl_ms,
            n,
            w,
            pw,
        } => {
            let mut args = vec![word(b"set"), key, body];
            args.extend(
                ttl_ms
                    .iter()
                    .flat_map(|ms| [word(b"px"), ms.to_string().into()]),
            );
            (keyspace, args, [n, w, pw])
        }
        Request::Custom { .. } | Request::Ring => return Err(reply::not_a_value_request().into()),
    };
    let name = name.unwrap_or_default();
    if quorums.iter().any(Option::is_some) {
        let text = format!(
            "keyspace '{name}' is a Raft keyspace: a majority decides, so n, r, w, pr and pw \
             do not apply"
        );
        return Err(reply::usage("bad_quorum", text).into());
    }

    Ok((name, args))
}

/// Converts the Redis reply into the client's. A write is on a majority, but the reply does not
/// list the replicas.
fn to_reply(is_get: bool, replies: Bytes) -> (Reply, Bytes) {
    let mut parser = ReplyParser::new(ReplyLimits::default());
    let written = Reply::Written {
        context: Timestamp::default(),
        replicas: Replicas::new(),
    };
    let got = |found| Reply::Got {
        found,
        context: None,
        replicas: Replicas::new(),
    };
    match parser.next(&mut BytesMut::from(first_reply(replies))) {
        Ok(Some(RespReply::Error(text))) => (reply::usage("refused_command", text), Bytes::new()),
        Ok(Some(RespReply::Bulk(value))) if is_get => (got(true), value),
        Ok(Some(_)) if is_get => (got(false), Bytes::new()),
        _ => (written, Bytes::new()),
    }
}
