//! Executes a Rust client's Redis command on a strong keyspace.

use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::{Failure, Replies, Request};
use rkv_kv::{KvError, NodeCore};
use rkv_messages::request::{Remedy, Reply, STALE_GET};
use rkv_messages::session::{NO_SESSION, WriteId};
use rkv_resp::Protocol;
use rkv_ring::Slot;
use rkv_ring::keyspace::{Rule, is_created_on_first_use};

use crate::access::internal_keyspaces;
use crate::clients::request::{Done, refusal, refused};
use crate::raft::Strong;
use crate::raft::request_metrics;

/// Starts a command, given the keyspace name, the routing key and the encoded arguments. `done` is
/// called exactly once.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    (keyspace, key, command): (Bytes, Bytes, Bytes),
    session: Option<WriteId>,
    within_ms: u32,
    done: Done,
) {
    let checked = check(node_core, &keyspace, &key, &command);
    let (name, args) = match checked {
        Ok(checked) => checked,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    let Some(strong) = strong else {
        let text = "this node is shutting down; use another node";
        let stopping = refusal(Remedy::Elsewhere, "refused", "draining", text);
        return done(stopping, Bytes::new());
    };
    let count = request_metrics::start(node_core, &args);
    let request = match &args[..] {
        [command, key] if *command == STALE_GET => {
            if let Some(refusal) = stale_read_error(node_core, &name) {
                return done(refusal, Bytes::new());
            }
            Request::of_stale_get(key.clone())
        }
        _ => Request {
            protocol: Protocol::Resp2,
            commands: vec![args],
            waits_ms: None,
        },
    };
    let slot = Slot::of(&key);
    let node = strong.leader(node_core, &name, slot);
    let partition = node_core.view().ring().partition_of(slot);
    let until_ms = node_core.now_ms() + u64::from(within_ms);
    let request = rkv_groups::EncodedRequest::from(request).in_session(session);
    strong.ask(&name, request, until_ms, move |result| {
        count(&result);
        let replies = result.map(|replies| Replies::decode(replies).unwrap_or_default());
        match replies {
            Ok(replies) => {
                let reply = Reply::Custom {
                    node,
                    partition,
                    answer: Bytes::new(),
                };
                done(reply, replies.0.into_iter().next().unwrap_or_default());
            }
            Err(failure) => done(failed(failure), Bytes::new()),
        }
    });
}

/// Validates the request. Returns the keyspace name and the decoded arguments.
fn check(
    node_core: &NodeCore,
    keyspace: &Bytes,
    key: &Bytes,
    command: &Bytes,
) -> Result<(String, Vec<Bytes>), Box<Reply>> {
    let name = String::from_utf8_lossy(keyspace).into_owned();
    internal_keyspaces::check(&name)?;
    let view = node_core.view();
    match view.ring().keyspaces.named(&name) {
        Some((_, listed)) if listed.rule == Rule::Strong => {}
        Some((_, listed)) if listed.rule == Rule::Machine => {
            let text = format!(
                "keyspace '{name}' holds a state machine; call it with `client.machine(\"{name}\")`"
            );
            return Err(refusal(Remedy::Yours, "usage", "not_strong", text).into());
        }
        Some(_) => {
            let text = format!(
                "keyspace '{name}' is not strongly consistent; access it with \
                 `client.keyspace(\"{name}\")`"
            );
            return Err(refusal(Remedy::Yours, "usage", "not_strong", text).into());
        }
        None if is_created_on_first_use(&name) => {}
        None => return Err(refused(&KvError::Keyspace(name)).into()),
    }
    let bounds = node_core.bounds();
    let (length, most) = (key.len(), bounds.key_bytes);
    if length > most {
        return Err(refused(&KvError::Key { length, most }).into());
    }
    let Ok(args) = rmp_serde::from_slice::<Vec<Bytes>>(command) else {
        let text = "a command must be an array of byte strings";
        return Err(refusal(Remedy::Yours, "usage", "bad_command", text).into());
    };
    // Names with `|` are reserved for internal commands between nodes.
    if args.first().is_none_or(|name| name.contains(&b'|')) {
        let text = "unknown command";
        return Err(refusal(Remedy::Yours, "usage", "bad_command", text).into());
    }
    let (length, most) = (args.iter().map(Bytes::len).max(), bounds.value_bytes);
    match length {
        Some(length) if length > most => Err(refused(&KvError::Value { length, most }).into()),
        _ => Ok((name, args)),
    }
}

/// Returns an error reply if the keyspace has stale reads disabled.
pub(crate) fn stale_read_error(node_core: &NodeCore, name: &str) -> Option<Reply> {
    let view = node_core.view();
    let (_, listed) = view.ring().keyspaces.named(name)?;
    (!listed.policy.takes_stale_reads()).then(|| {
        let text = format!(
            "keyspace '{name}' takes no stale reads: `rkv keyspace set {name} stale_reads=true` allows them"
        );
        refusal(Remedy::Yours, "usage", "no_stale_reads", text)
    })
}

pub(crate) fn failed(failure: Failure) -> Reply {
    match failure {
        Failure::NoLeader => {
            let text =
                "no majority of the keyspace's replicas was reached in time; nothing was applied";
            refusal(Remedy::Again, "refused", "no_leader", text)
        }
        Failure::Unknown => {
            let text = "timed out waiting for the reply";
            refusal(Remedy::Unknown, "internal", "no_answer", text)
        }
        Failure::Refused(text) if text.starts_with("OOM ") => {
            refusal(Remedy::Again, "refused", "store_full", text)
        }
        Failure::Refused(text) if text.starts_with(rkv_groups::NO_SESSION_CODE) => {
            refusal(Remedy::Yours, "refused", NO_SESSION, text)
        }
        Failure::Refused(text) => refusal(Remedy::Yours, "refused", "refused_command", text),
    }
}
