//! Which commands a group accepts when its stores are full.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_ring::NodeName;

/// The free space of a group, as one replica knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Whether this replica's store is full.
    pub(crate) is_local_full: bool,
    /// The full voters, if no majority has space. Empty otherwise.
    pub(crate) exhausted_on: Vec<NodeName>,
}

impl Space {
    /// Returns whether no majority of the voters has space.
    pub(crate) fn is_exhausted(&self) -> bool {
        !self.exhausted_on.is_empty()
    }

    /// Returns the leader's reply to a request that adds data; `None` if it is accepted.
    pub(crate) fn rejection(&self) -> Option<GroupReply> {
        if !self.is_exhausted() {
            // Leadership is about to move to a node that has space.
            return self.is_local_full.then_some(GroupReply::Busy);
        }
        let nodes = Vec::from_iter(self.exhausted_on.iter().map(NodeName::as_str)).join(", ");
        let text = format!(
            "OOM command not allowed because the store is full on {nodes}; nothing was applied. \
             Delete keys, free disk space or raise limits.memory_bytes"
        );
        Some(GroupReply::Refused { text })
    }
}

/// Returns whether a write command may increase the amount of data. `name` is in lower case.
///
/// This follows Redis's `denyoom` flag, except that moving list elements is allowed, so that
/// workers can drain a reliable queue.
pub(crate) fn adds_data(name: &str, args: &[Bytes]) -> bool {
    match name {
        "del" | "unlink" | "getdel" | "rename" | "renamenx" => false,
        "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" | "getex" => false,
        "lpop" | "rpop" | "lmpop" | "blpop" | "brpop" | "blmpop" | "lrem" | "ltrim" => false,
        "lmove" | "rpoplpush" | "blmove" | "brpoplpush" => false,
        "hdel" | "srem" | "spop" | "smove" => false,
        "zrem" | "zremrangebyrank" | "zremrangebyscore" | "zremrangebylex" => false,
        "zpopmin" | "zpopmax" | "zmpop" | "bzpopmin" | "bzpopmax" | "bzmpop" => false,
        "xdel" | "xtrim" | "xack" | "xclaim" | "xautoclaim" | "xreadgroup" => false,
        "xgroup" => args.get(1).is_some_and(|it| {
            it.eq_ignore_ascii_case(b"create") || it.eq_ignore_ascii_case(b"createconsumer")
        }),
        _ => true,
    }
}
