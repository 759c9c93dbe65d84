//! Decodes the Raft control requests of Rust clients, and encodes the replies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_kv::{Caller, NodeCore};
use rkv_messages::raft_control::{CHANGE_VERB, ControlRequest, STATUS_VERB};
use rkv_messages::request::{Remedy, Reply};

use crate::env::NodeEnv;
use crate::raft::control::RaftControl;
use crate::reply::{self, Done};

/// Returns whether a keyspace command with this verb is handled here.
pub(super) fn handles(verb: &[u8]) -> bool {
    verb == STATUS_VERB.as_bytes() || verb == CHANGE_VERB.as_bytes()
}

/// Starts a request, given its verb and arguments. `done` is called exactly once.
pub(super) fn begin(
    node_core: &Arc<NodeCore>,
    env: &Arc<NodeEnv>,
    caller: Caller,
    (keyspace, args): (String, &[Bytes]),
    done: Done,
) {
    let request = match args {
        [verb] if verb == STATUS_VERB => Some(None),
        [verb, request] if verb == CHANGE_VERB => {
            rkv_ring::msgpack::from_slice(request).ok().map(Some)
        }
        _ => None,
    };
    let Some(request) = request else {
        let text = "this node does not support this Raft request";
        return done(reply::usage("bad_command", text), Bytes::new());
    };
    let Some(strong) = env.strong() else {
        return done(reply::draining(), Bytes::new());
    };
    let reply = reply::executed_here(node_core);
    let control = RaftControl::new(node_core.clone(), strong, keyspace).for_caller(caller);
    env.spawn(async move {
        let result = match request {
            Some(ControlRequest { change, timeout_ms }) => {
                let timeout = Duration::from_millis(timeout_ms);
                control.change(change, timeout).await
            }
            None => control.status().await,
        };
        match result {
            // The client's failover has to see this error.
            Err(failure) if failure.error.remedy == Remedy::Elsewhere => {
                done(Reply::Refused(failure.error), Bytes::new());
            }
            result => {
                let body = rmp_serde::to_vec_named(&result).unwrap_or_default();
                done(reply, body.into());
            }
        }
    });
}
