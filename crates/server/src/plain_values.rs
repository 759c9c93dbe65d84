//! Translates plain gets, puts and deletes on strong keyspaces into Redis commands.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_groups::{Failure, Replies};
use rkv_kv::{Engine, KvError};
use rkv_messages::request::{Remedy, Reply, Request};
use rkv_quorum::clock::Stamp;
use rkv_quorum::outcome::Replicas;
use rkv_resp::{Protocol, Reply as Answer, ReplyLimits, ReplyParser};
use rkv_ring::keyspace::{Rule, STRONG_NAME};

use crate::request::{refusal, refused};
use crate::strong::Strong;
use crate::strong_request::failed;

/// Whether this is about a value of a strong keyspace.
pub(crate) fn is_one(engine: &Engine, request: &Request) -> bool {
    let (Request::Get { keyspace, .. }
    | Request::Put { keyspace, .. }
    | Request::Delete { keyspace, .. }) = request
    else {
        return false;
    };
    keyspace
        .as_deref()
        .is_some_and(|name| is_strong(engine, name))
}

/// Whether a keyspace has this rule; `strong` has it from its first request on.
pub fn is_strong(engine: &Engine, name: &str) -> bool {
    match engine.view().ring().keyspaces.named(name) {
        Some((_, listed)) => listed.rule == Rule::Strong,
        None => name == STRONG_NAME,
    }
}

/// Begins it; `done` is called once.
pub fn begin(
    engine: &Arc<Engine>,
    strong: Option<Arc<Strong>>,
    (request, body): (Request, Bytes),
    within_ms: u32,
    done: impl FnOnce(Reply, Bytes) + Send + 'static,
) {
    let is_get = matches!(request, Request::Get { .. });
    let (name, key, args) = match command(engine, request, body) {
        Ok(command) => command,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    let Some(strong) = strong else {
        let text = "this node is about to stop; ask another";
        let stopping = refusal(Remedy::Elsewhere, "refused", "draining", text);
        return done(stopping, Bytes::new());
    };
    let bounds = engine.bounds();
    let (length, most) = (key.len(), bounds.key_bytes);
    if length > most {
        return done(refused(&KvError::Key { length, most }), Bytes::new());
    }
    let (length, most) = (args.get(2).map_or(0, Bytes::len), bounds.value_bytes);
    if length > most {
        return done(refused(&KvError::Value { length, most }), Bytes::new());
    }
    let request = rkv_groups::Request {
        protocol: Protocol::Resp2,
        commands: vec![args],
        waits_ms: None,
    };
    let until_ms = engine.now_ms() + u64::from(within_ms);
    strong.ask(&name, request, until_ms, move |result| {
        let (reply, value) = told(is_get, result);
        done(reply, value);
    });
}

/// The keyspace, the key, and the Redis command that does the same.
fn command(
    engine: &Engine,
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
            let text = "this is no request for a value";
            return Err(refusal(Remedy::Yours, "usage", "bad_command", text).into());
        }
    };
    let name = name.unwrap_or_default();
    if quorums.iter().any(Option::is_some) {
        let text = format!(
            "keyspace '{name}' is strongly consistent: a majority decides, so there is no n, r, w, pr or pw"
        );
        return Err(refusal(Remedy::Yours, "usage", "bad_quorum", text).into());
    }
    debug_assert!(is_strong(engine, &name), "only asked of strong keyspaces");
    Ok((name, key, args))
}

/// What the caller is told of Redis's reply. A majority has what was written; which nodes that are is not told.
fn told(is_get: bool, result: Result<Bytes, Failure>) -> (Reply, Bytes) {
    let replies = match result {
        Ok(replies) => Replies::decode(replies).unwrap_or_default(),
        Err(failure) => return (failed(failure), Bytes::new()),
    };
    let reply = replies.0.into_iter().next().unwrap_or_default();
    let mut parser = ReplyParser::new(ReplyLimits::default());
    let written = Reply::Written {
        context: Stamp::default(),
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
