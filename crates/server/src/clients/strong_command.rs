//! Executes a Rust client's Redis command on a Raft keyspace.

use bytes::Bytes;
use rkv_groups::Replies;

use crate::raft::admission::Admission;
use crate::reply::{self, Done, Rejection};

/// Starts a command, given its routing key and its arguments. `done` is called exactly once.
pub(super) fn begin(
    admission: &Admission<'_>,
    keyspace: &str,
    key: &[u8],
    args: Result<Vec<Bytes>, Rejection>,
    done: Done,
) {
    let call = admission.command(keyspace, key, args);
    let reply = admission.leader_reply(keyspace, key);
    admission.submit(call, |replies| (reply, first_reply(replies)), done);
}

/// Returns the arguments of an encoded command.
pub(super) fn decode(command: &[u8]) -> Result<Vec<Bytes>, Rejection> {
    let Ok(args) = rkv_ring::msgpack::from_slice::<Vec<Bytes>>(command) else {
        let text = "a command must be an array of byte strings";
        return Err(reply::usage("bad_command", text).into());
    };
    // Names with `|` are reserved for internal commands between nodes.
    match args.first().is_none_or(|name| name.contains(&b'|')) {
        true => Err(reply::usage("bad_command", "unknown command").into()),
        false => Ok(args),
    }
}

/// Returns the reply to the only command of a request.
pub(super) fn first_reply(replies: Bytes) -> Bytes {
    let replies = Replies::decode(replies).unwrap_or_default();
    replies.0.into_iter().next().unwrap_or_default()
}
