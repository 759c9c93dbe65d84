//! The messages that nodes exchange on behalf of Redis clients.
//!
//! They make Pub/Sub and the script cache cluster-wide: a published message reaches subscribers on
//! all nodes, and a script loaded on one node can run on every node.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// A Pub/Sub or scripting message. Its string arguments form the body: see [`join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedisMessage {
    /// Publishes a message. The body holds the channel and the payload.
    Publish {
        /// Increases with each message of the sender's boot. Echoed in [`RedisMessage::Answer`].
        number: u64,
        /// Whether this is `SPUBLISH`, which reaches the subscribers of `SSUBSCRIBE`.
        is_sharded: bool,
    },
    /// Answered when the receiver has handled all earlier messages. Needs ring version 10.
    Barrier {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// The sender's subscriber counts. Each string of the body has the kind of subscription in one
    /// byte, the count as a big-endian `u64`, and the name. Needs ring version 10.
    Subscribers {
        /// One more than that of the previous message, unless `is_first`.
        sequence: u64,
        /// Whether the receiver must drop the sender's earlier counts.
        is_first: bool,
    },
    /// Requests all subscriber counts of the receiver. Needs ring version 10.
    ResendSubscribers,
    /// The body has the keyspace of each of the sender's databases. Needs ring version 10.
    Databases,
    /// Caches a script that a client has loaded, so that it outlives the node that received it.
    KeepScript {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Requests scripts by digest. The receiver returns the source of those that it has.
    FindScripts {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Flushes the script cache.
    FlushScripts,
    /// Kills the running script, or the running function if the body says so.
    KillScript {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Lists the running functions. Only for clusters that support functions.
    RunningFunctions {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Lists the channels with subscribers, filtered by the pattern in the body if there is one.
    Channels {
        /// Echoed in the reply, whose body lists the channels.
        number: u64,
        /// Whether to query shard channels (`SPUBLISH`) instead of global ones.
        is_sharded: bool,
    },
    /// Counts the subscribers of each channel in the body.
    Listeners {
        /// Echoed in the reply, whose body holds the counts as strings.
        number: u64,
        /// Whether to query shard channels (`SPUBLISH`) instead of global ones.
        is_sharded: bool,
    },
    /// Counts the subscribed patterns. Since ring version 10, the reply also lists them.
    Patterns {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Queries one node about its own state. Needs ring version 10 on the receiver.
    Query {
        /// The request number, echoed in the reply.
        number: u64,
        /// The subject.
        query: ListenerQuery,
    },
    /// Announces a node in standalone mode. The body holds its Redis address, its Sentinel address
    /// and its run ID. From ring version 10 on, the commit indexes of its replicas follow.
    Sentinel {
        /// The generation and term in which it leads the first shard of database 0, if it does.
        leadership: Option<(u32, u64)>,
    },
    /// Keyspace notifications. The body holds the keyspace, then the name and key of each event.
    Events,
    /// Sets `notify-keyspace-events` to the flags in the body.
    EventClasses {
        /// When the flags were set, in Unix milliseconds. The latest setting wins.
        set_ms: u64,
    },
    /// CLIENT PAUSE. Answered with count 1 once the receiver's earlier commands have completed.
    /// Needs ring version 9 on all members.
    Pause {
        /// The request number, echoed in the reply.
        number: u64,
        /// The duration in milliseconds.
        ms: u64,
        /// Whether all commands are paused, or only writes.
        is_all: bool,
    },
    /// CLIENT UNPAUSE. Answered with count 1. Needs ring version 9 on all members.
    Unpause {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// Announces a change of the stored state that the body names. Answered with count 1 once the
    /// receiver has applied it. Needs ring version 10.
    Reload {
        /// The request number, echoed in the reply.
        number: u64,
    },
    /// The reply to one of the other messages.
    Answer {
        /// The number of the request.
        number: u64,
        /// Number of subscribers reached, or of scripts found, cached or killed.
        count: u64,
    },
}

/// The subject of a [`RedisMessage::Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerQuery {
    /// A command about the receiver's connections.
    Clients {
        /// Restricts the command to the connections of this user.
        user: Option<String>,
        /// The command.
        op: ClientOp,
    },
    /// The commit index of each Raft replica of the receiver, for WAIT. The reply's count is 1 if
    /// its store is on disk.
    CommitIndexes,
    /// The numbers of blocked, tracking and subscribed clients, each as a big-endian `u64`.
    ClientCounts,
}

/// A command about connections. The count of its reply is the number of connections that it found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientOp {
    /// CLIENT LIST, with its filter in the body. The reply holds the ID and the line of each
    /// connection of one page. The page after the last is empty.
    List {
        /// The last ID of the previous page, or 0.
        after: u64,
    },
    /// CLIENT KILL, with its filters in the body.
    Kill,
    /// CLIENT UNBLOCK. The reply's body is empty unless the client was unblocked.
    Unblock {
        /// The client's ID.
        id: u64,
        /// Whether the client gets an error instead of a timeout.
        is_error: bool,
    },
    /// Looks up a client to which the sender will redirect invalidations.
    Redirect {
        /// The client's ID.
        id: u64,
    },
    /// Sends a client one invalidation for each string in the body. The string has the keys, as
    /// [`join`] encodes them, or is empty for all keys.
    Invalidate {
        /// The client's ID.
        id: u64,
    },
}

/// The settings of a node's Redis listener that must be the same on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisReport {
    /// `redis.mode`
    pub mode: String,
    /// `redis.databases`
    pub databases: Vec<String>,
}

/// Encodes byte strings as one body, each preceded by its length as a big-endian `u32`.
pub fn join(texts: &[Bytes]) -> Bytes {
    let bytes: usize = texts.iter().map(|text| text.len() + 4).sum();
    let mut out = BytesMut::with_capacity(bytes);
    for text in texts {
        out.put_u32(u32::try_from(text.len()).expect("texts are bounded"));
        out.put_slice(text);
    }
    out.freeze()
}

/// Decodes a body that [`join`] produced. Returns `None` if it is truncated.
pub fn split(mut body: Bytes) -> Option<Vec<Bytes>> {
    let mut texts = Vec::new();
    while !body.is_empty() {
        let length = body.try_get_u32().ok()? as usize;
        if length > body.len() {
            return None;
        }
        texts.push(body.split_to(length));
    }
    Some(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_round_trip_and_truncation_is_detected() {
        let texts = vec![Bytes::from_static(b"news"), Bytes::new()];
        let body = join(&texts);
        assert_eq!(split(body.clone()), Some(texts));
        assert_eq!(split(body.slice(..body.len() - 1)), None);
    }
}
