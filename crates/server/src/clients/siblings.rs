//! Executes a Rust client's requests on a keyspace with the rule `siblings`.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::collections::{
    CausalContext, Replaces, SIBLING_REPLY_BYTES, Sibling, SiblingSelection, Siblings, ending_of,
};
use rkv_kv::{KvError, NodeCore, StringMode};
use rkv_messages::request::Remedy;
use rkv_messages::siblings::{SiblingsOp, SiblingsReply, SiblingsRequest};
use rkv_quorum::outcome::PutOutcome;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::Slot;

use crate::reply::{self, Done};

/// Starts a request. `done` is called exactly once.
pub(super) fn begin(
    node_core: &Arc<NodeCore>,
    (key, command, value): (Bytes, Bytes, Bytes),
    within_ms: u32,
    done: Done,
) {
    let Ok(request) = rkv_ring::msgpack::from_slice::<SiblingsRequest>(&command) else {
        let text = "failed to decode the siblings request";
        return done(reply::usage("bad_command", text), Bytes::new());
    };
    let keyspace = match node_core.catalog().keyspace(request.keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(reply::from_kv_error(&error), Bytes::new()),
    };
    if keyspace.strings != StringMode::Siblings {
        let text = format!(
            "keyspace '{}' keeps one value per key; concurrent values require `rule=siblings`",
            keyspace.name
        );
        return done(reply::usage("no_siblings", text), Bytes::new());
    }
    let context = request.except.as_ref().unwrap_or(&request.context);
    let Ok(seen) = context.parse::<CausalContext>() else {
        let text = format!("invalid context {context:?}; pass the context that a get returned");
        return done(reply::usage("bad_context", text), Bytes::new());
    };
    let timeout_ms = Some(u64::from(within_ms));
    let partition = node_core.view().ring().partition_of(Slot::of(&key));
    let reply = reply::executed_by(node_core.me().clone(), partition);
    let accepts_pages = request.except.is_some();
    let respond = move |result: Result<SiblingsReply, KvError>| match result {
        Ok(page) if page.omitted > 0 && !accepts_pages => {
            let text = "the siblings of this key do not fit in one reply; read them with a newer \
                client or with RKV.GET, or replace them all with a plain put";
            done(reply::usage("value_too_large", text), Bytes::new());
        }
        Ok(page) => match rmp_serde::to_vec_named(&page) {
            Ok(body) => done(reply, body.into()),
            Err(error) => {
                let text = error.to_string();
                let failed = reply::error(Remedy::Unknown, "internal", "bad_answer", text);
                done(failed, Bytes::new());
            }
        },
        Err(error) => done(reply::from_kv_error(&error), Bytes::new()),
    };
    if request.deed == SiblingsOp::Get {
        if let Err(error) = node_core.check_mirrored(keyspace.id, &keyspace.name) {
            return respond(Err(error));
        }
        let options = GetOptions {
            n: request.n,
            r: request.answers,
            pr: request.owners,
            notfound_ok: None,
            timeout_ms,
        };
        let selection = match accepts_pages {
            true => SiblingSelection {
                except: seen,
                max_bytes: SIBLING_REPLY_BYTES,
            },
            false => SiblingSelection::up_to(node_core.bounds().sibling_reply_bytes()),
        };
        let to_reply = |(read, omitted): (Siblings, usize)| SiblingsReply {
            context: read.seen.to_string(),
            values: read.values,
            omitted: u32::try_from(omitted).unwrap_or(u32::MAX),
            replicas: read.replicas,
        };
        let done = Box::new(move |read: Result<_, KvError>| respond(read.map(to_reply)));
        return node_core
            .siblings()
            .get_selected(&keyspace, &key, (&options, selection), done);
    }
    let at_ms = request
        .ttl_ms
        .map(|ttl_ms| node_core.wall_ms().saturating_add(ttl_ms));
    let sibling = Sibling {
        body: (request.deed == SiblingsOp::Put).then_some(value),
        over: Replaces::These(seen),
        ends: at_ms.map(|at_ms| ending_of(Some(at_ms))),
    };
    let options = PutOptions {
        n: request.n,
        w: request.answers,
        pw: request.owners,
        timeout_ms,
    };
    let to_reply = move |put: PutOutcome| SiblingsReply {
        context: match request.deed {
            SiblingsOp::Delete => String::new(),
            _ => put.stamp.to_string(),
        },
        values: Vec::new(),
        omitted: 0,
        replicas: put.replicas,
    };
    let done = Box::new(move |put: Result<PutOutcome, KvError>| respond(put.map(to_reply)));
    node_core
        .siblings()
        .put(&keyspace, &key, sibling, &options, done);
}
