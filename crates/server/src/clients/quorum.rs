//! Executes a Rust client's gets, puts and deletes on quorum keyspaces.
//!
//! The node core coordinates them like those of every other protocol, with the same quorums,
//! limits, timestamps and errors.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::{KvError, NodeCore, Write};
use rkv_messages::request::{Reply, Request};
use rkv_quorum::outcome::{GetOutcome, PutOutcome};
use rkv_quorum::policy::{GetOptions, PutOptions};

use crate::clients::RequestTimeout;
use crate::reply::{self, Done};

/// Starts a request. `done` is called exactly once, possibly before this function returns.
pub(super) fn begin(
    node_core: &Arc<NodeCore>,
    request: Request,
    body: Bytes,
    timeout: RequestTimeout,
    done: Done,
) {
    let timeout_ms = Some(timeout.length_ms());
    match request {
        Request::Put {
            keyspace,
            key,
            ttl_ms,
            n,
            w,
            pw,
        } => {
            let at_ms = ttl_ms.map(|ttl_ms| node_core.wall_ms().saturating_add(ttl_ms));
            let options = PutOptions {
                n,
                w,
                pw,
                timeout_ms,
            };
            let write = Write::Value { body, at_ms };
            put(node_core, keyspace, &key, write, (&options, timeout), done);
        }
        Request::Delete {
            keyspace,
            key,
            n,
            w,
            pw,
        } => {
            let options = PutOptions {
                n,
                w,
                pw,
                timeout_ms,
            };
            put(
                node_core,
                keyspace,
                &key,
                Write::Delete,
                (&options, timeout),
                done,
            );
        }
        Request::Get {
            keyspace,
            key,
            n,
            r,
            pr,
        } => {
            let options = GetOptions {
                n,
                r,
                pr,
                notfound_ok: None,
                timeout_ms,
            };
            get(node_core, keyspace, &key, &options, done);
        }
        Request::Custom { .. } | Request::Ring => done(reply::not_a_value_request(), Bytes::new()),
    }
}

fn put(
    node_core: &Arc<NodeCore>,
    keyspace: Option<String>,
    key: &[u8],
    write: Write,
    (options, timeout): (&PutOptions, RequestTimeout),
    done: Done,
) {
    let keyspace = match node_core.catalog().keyspace(keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(reply::from_kv_error(&error), Bytes::new()),
    };
    let callback = Box::new(move |put: Result<PutOutcome, KvError>| {
        let reply = match put {
            Ok(put) => Reply::Written {
                context: put.stamp,
                replicas: put.replicas,
            },
            Err(error) => reply::from_kv_error(&error),
        };
        done(reply, Bytes::new());
    });
    node_core
        .keys()
        .put_issued_at(timeout.start_ms, &keyspace, key, write, options, callback);
}

fn get(
    node_core: &Arc<NodeCore>,
    keyspace: Option<String>,
    key: &[u8],
    options: &GetOptions,
    done: Done,
) {
    let keyspace = match node_core.catalog().keyspace(keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(reply::from_kv_error(&error), Bytes::new()),
    };
    if let Err(error) = node_core.check_mirrored(keyspace.id, &keyspace.name) {
        return done(reply::from_kv_error(&error), Bytes::new());
    }
    // The node core stores this callback, so a strong reference would form a cycle.
    let clock = Arc::downgrade(node_core);
    let callback = Box::new(move |got: Result<GetOutcome, KvError>| match got {
        Ok(got) => {
            let now_ms = clock.upgrade().map_or(0, |node_core| node_core.wall_ms());
            let object = got.object.as_ref();
            let value = object.and_then(|object| object.read(now_ms));
            let reply = Reply::Got {
                found: value.is_some(),
                context: object.and_then(|object| object.version().stamp()),
                replicas: got.replicas,
            };
            done(reply, value.cloned().unwrap_or_default());
        }
        Err(error) => done(reply::from_kv_error(&error), Bytes::new()),
    });
    node_core.keys().get(&keyspace, key, options, callback);
}
