//! Translates plain gets, puts and deletes on strong keyspaces into Redis commands.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_groups::{Failure, Replies};
use rkv_kv::{KvError, NodeCore};
use rkv_messages::request::{Remedy, Reply, Request};
use rkv_messages::session::WriteId;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::Replicas;
use rkv_resp::{Protocol, Reply as Answer, ReplyLimits, ReplyParser};
use rkv_ring::keyspace::{Rule, is_created_on_first_use};

use crate::access::internal_keyspaces;
use crate::clients::request::{refusal, refused};
use crate::clients::strong_command::failed;
use crate::raft::Strong;
use crate::raft::request_metrics;

/// Returns whether `request` is a get, put or delete on a strong keyspace.
pub(crate) fn is_strong_value_request(node_core: &NodeCore, request: &Request) -> bool {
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

/// Returns whether `name` is a strong keyspace. A built-in one counts even before its first request
/// creates it.
pub fn is_strong(node_core: &NodeCore, name: &str) -> bool {
    match node_core.view().ring().keyspaces.named(name) {
        Some((_, listed)) => listed.rule == Rule::Strong,
        None => is_created_on_first_use(name),
    }
}

/// Starts a get, put or delete on a strong keyspace. `done` is called exactly once.
pub fn begin(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    call: (Request, Bytes),
    within_ms: u32,
    done: impl FnOnce(Reply, Bytes) + Send + 'static,
) {
    begin_in(node_core, strong, call, None, within_ms, done);
}

/// Like [`begin`], in a client's session.
pub(crate) fn begin_in(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    (request, body): (Request, Bytes),
    session: Option<WriteId>,
    within_ms: u32,
    done: impl FnOnce(Reply, Bytes) + Send + 'static,
) {
    let is_get = matches!(request, Request::Get { .. });
    let (name, key, args) = match command(node_core, request, body) {
        Ok(command) => command,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    if let Err(denial) = internal_keyspaces::check(&name) {
        return done(*denial, Bytes::new());
    }
    let Some(strong) = strong else {
        let text = "this node is shutting down; use another node";
        let stopping = refusal(Remedy::Elsewhere, "refused", "draining", text);
        return done(stopping, Bytes::new());
    };
    let bounds = node_core.bounds();
    let (length, most) = (key.len(), bounds.key_bytes);
    if length > most {
        return done(refused(&KvError::Key { length, most }), Bytes::new());
    }
    let (length, most) = (args.get(2).map_or(0, Bytes::len), bounds.value_bytes);
    if length > most {
        return done(refused(&KvError::Value { length, most }), Bytes::new());
    }
    let count = request_metrics::start(node_core, &args);
    let request = rkv_groups::Request {
        protocol: Protocol::Resp2,
        commands: vec![args],
        waits_ms: None,
    };
    let until_ms = node_core.now_ms() + u64::from(within_ms);
    let request = rkv_groups::EncodedRequest::from(request).in_session(session);
    strong.ask(&name, request, until_ms, move |result| {
        count(&result);
        let (reply, value) = to_reply(is_get, result);
        done(reply, value);
    });
}

/// Returns the keyspace, the key and the equivalent Redis command.
fn command(
    node_core: &NodeCore,
    request: Request,
    body: Bytes,
) -> Result<(String, Bytes, Vec<Bytes>), Box<Reply>> {
    let word = Bytes::from_static;
    let (name, key, args, quorums) = match request {
        Request::Get {
            keyspace,
            key,
            n,
            r,
            pr,
        } => (keyspace, key.clone(), vec![word(b"get"), key], [n, r, pr]),
        Request::Delete {
            keyspace,
            key,
            n,
            w,
            pw,
        } => (keyspace, key.clone(), vec![word(b"del"), key], [n, w, pw]),
        Request::Put {
            keyspace,
            key,
            ttl_ms,
            n,
            w,
            pw,
        } => {
            let mut args = vec![word(b"set"), key.clone(), body];
            args.extend(
                ttl_ms
                    .iter()
                    .flat_map(|ms| [word(b"px"), ms.to_string().into()]),
            );
            (keyspace, key, args, [n, w, pw])
        }
        Request::Custom { .. } | Request::Ring => {
            let text = "expected a get, put or delete request";
            return Err(refusal(Remedy::Yours, "usage", "bad_command", text).into());
        }
    };
    let name = name.unwrap_or_default();
    if quorums.iter().any(Option::is_some) {
        let text = format!(
            "keyspace '{name}' is strongly consistent: a majority decides, so n, r, w, pr and pw \
             do not apply"
        );
        return Err(refusal(Remedy::Yours, "usage", "bad_quorum", text).into());
    }
    debug_assert!(is_strong(node_core, &name), "the keyspace must be strong");
    Ok((name, key, args))
}

/// Converts the Redis reply into the client's. A write is on a majority, but the reply does not
/// list the replicas.
fn to_reply(is_get: bool, result: Result<Bytes, Failure>) -> (Reply, Bytes) {
    let replies = match result {
        Ok(replies) => Replies::decode(replies).unwrap_or_default(),
        Err(failure) => return (failed(failure), Bytes::new()),
    };
    let reply = replies.0.into_iter().next().unwrap_or_default();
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
    match parser.next(&mut BytesMut::from(reply)) {
        Ok(Some(Answer::Error(text))) => {
            let refused = refusal(Remedy::Yours, "usage", "refused_command", text);
            (refused, Bytes::new())
        }
        Ok(Some(Answer::Bulk(value))) if is_get => (got(true), value),
        Ok(Some(_)) if is_get => (got(false), Bytes::new()),
        _ => (written, Bytes::new()),
    }
}
