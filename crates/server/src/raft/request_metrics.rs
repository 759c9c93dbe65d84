//! Classifies commands on Raft keyspaces for the request metrics.
//!
//! Each command counts as one request, whether it is sent alone, in a pipeline or in a transaction.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use rkv_groups::{Failure, Replies};
use rkv_kv::NodeCore;
use rkv_kv::metrics::{Op, RequestResult};
use rkv_resp::{Name, Spec, table};

/// Indexed by [`Name`].
static OPS: LazyLock<Vec<Op>> = LazyLock::new(|| {
    let op_of = |spec: &Spec| match spec.text {
        "del" | "unlink" => Op::Delete,
        _ if spec.has_flag("readonly") => Op::Get,
        _ if spec.has_flag("write") || spec.group == "scripting" => Op::Put,
        _ => Op::Other,
    };
    table::all().map(op_of).collect()
});

/// Returns the operation that a command counts as.
pub fn op_of(name: Name) -> Op {
    OPS[name.index()]
}

/// Classifies the encoded reply to a command.
#[inline]
pub fn result_of_reply(op: Op, reply: &[u8]) -> RequestResult {
    match reply {
        [b'-', text @ ..] => result_of_error(text),
        [b'_', ..] | [b'$', b'-', ..] if op == Op::Get => RequestResult::NotFound,
        _ => RequestResult::Ok,
    }
}

/// Classifies an error reply by its code.
pub fn result_of_error(text: &[u8]) -> RequestResult {
    match text.split(|byte| *byte == b' ').next() {
        Some(b"LOADING") => RequestResult::NoQuorum,
        Some(b"UNKNOWN") => RequestResult::Timeout,
        Some(b"BUSY") => RequestResult::Busy,
        Some(b"OOM") => RequestResult::Refused,
        _ => RequestResult::Usage,
    }
}

/// Times one command of a Rust or HTTP client.
pub(super) struct RequestTimer {
    node_core: Arc<NodeCore>,
    op: Op,
    started_us: u64,
}

impl RequestTimer {
    pub(super) fn start(node_core: &Arc<NodeCore>, args: &[Bytes]) -> RequestTimer {
        let op = match table::resolve(args) {
            Ok(spec) => op_of(spec.name),
            // Internal commands have no row.
            Err(_) if rkv_types::command::find(args).is_ok_and(|spec| spec.writes) => Op::Put,
            Err(_) => Op::Get,
        };
        RequestTimer {
            node_core: node_core.clone(),
            op,
            started_us: node_core.now_us(),
        }
    }

    /// Counts the command with its result and its latency.
    pub(super) fn record(self, result: &Result<Bytes, Failure>) {
        let RequestTimer {
            node_core,
            op,
            started_us,
        } = self;
        let result = match result {
            Ok(replies) => result_of_reply(op, Replies::each(replies).next().unwrap_or_default()),
            Err(Failure::NoLeader) => RequestResult::NoQuorum,
            Err(Failure::Unknown) => RequestResult::Timeout,
            Err(Failure::Refused(text)) => result_of_error(text.as_bytes()),
        };
        let us = node_core.now_us().saturating_sub(started_us);
        node_core
            .coordinator()
            .counters()
            .record_requests(op, result, 1, Some(us));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_classified_by_their_flags() {
        for (op, names) in [
            (Op::Get, ["get", "xinfo|stream", "eval_ro"]),
            (Op::Put, ["lpop", "xgroup|create", "evalsha"]),
            (Op::Other, ["watch", "publish", "time"]),
        ] {
            assert_eq!(names.map(Name::of).map(op_of), [op; 3]);
        }
    }

    #[test]
    fn replies_are_classified_by_type_and_error_code() {
        for (op, reply, result) in [
            (Op::Get, "$-1\r\n", RequestResult::NotFound),
            (Op::Get, "_\r\n", RequestResult::NotFound),
            (Op::Put, "$-1\r\n", RequestResult::Ok),
            (Op::Put, "-LOADING no majority", RequestResult::NoQuorum),
            (Op::Put, "-UNKNOWN timed out", RequestResult::Timeout),
            (Op::Put, "-OOM command not allowed", RequestResult::Refused),
            (Op::Put, "-BUSYGROUP exists", RequestResult::Usage),
        ] {
            assert_eq!(result_of_reply(op, reply.as_bytes()), result, "{reply}");
        }
    }
}
