//! Decides whether the keys of the functions keyspace keep a node from joining a cluster.
//!
//! Clients load scripts and set parameters as soon as they connect, and do so again when needed.
//! The joining node therefore gives these up, and only function libraries count as data.

use bytes::Bytes;
use rkv_groups::{EncodedRequest, Replies};
use rkv_resp::Protocol;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;

use crate::raft::gateway::{Deadline, RaftCall, RaftGateway};

/// The key of the hash that has one field for each function library, and one for its version.
pub const LIBRARIES_KEY: Bytes = Bytes::from_static(b"libraries");

/// Calls `done` with `keyspaces`, less the functions keyspace if that is known to have no library.
pub(crate) fn without_replaceable_state(
    gateway: &RaftGateway,
    mut keyspaces: Vec<String>,
    until_ms: u64,
    done: impl FnOnce(Vec<String>) + Send + 'static,
) {
    if !keyspaces.iter().any(|it| it == FUNCTIONS_KEYSPACE) {
        return done(keyspaces);
    }
    let commands = [vec!["hlen".into(), LIBRARIES_KEY]];
    let request = EncodedRequest::of(Protocol::Resp2, None, commands.iter());
    let counted = move |result: Result<Bytes, _>| {
        let replies = result.ok().and_then(Replies::decode).unwrap_or_default();
        if let Some(b":0\r\n" | b":1\r\n") = replies.0.first().map(|it| &it[..]) {
            keyspaces.retain(|it| it != FUNCTIONS_KEYSPACE);
        }
        done(keyspaces);
    };
    let call = RaftCall::new(FUNCTIONS_KEYSPACE, request, Deadline::AtMs(until_ms));
    gateway.enqueue(call, Box::new(counted));
}
