//! Sends a batch of writes to the shards of their keys, and merges the replies.
//!
//! The commands for one shard take effect in order. The connection is woken once, when all shards
//! have replied. Nothing limits the size of the replies until then, so they must be short.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_groups::{EncodedRequest, Failure, Replies};
use rkv_resp::{Protocol, Reply};

use super::batch::Kind;
use super::observer::Observation;
use super::send::send_batch;
use crate::replies::inbox::{OpResult, ReplyHandle};
use crate::replies::text_of;
use crate::server::Server;

/// Returns whether a command is known to write only the key in argument 1, with a short reply.
pub(crate) fn accepts(kind: Kind, args: &[&[u8]]) -> bool {
    let Kind::Plain(spec) = kind else {
        return false;
    };
    match spec.name {
        "set" => !args
            .iter()
            .skip(3)
            .any(|it| it.eq_ignore_ascii_case(b"get")),
        "del" | "unlink" => args.len() == 2,
        "setex" | "psetex" | "setnx" | "append" | "setbit" | "incr" | "incrby" | "decr"
        | "decrby" | "expire" | "pexpire" | "expireat" | "pexpireat" | "hset" | "hmset"
        | "hincrby" | "hdel" | "sadd" | "srem" | "zadd" | "zincrby" | "zrem" | "lpush"
        | "rpush" | "ltrim" | "xadd" | "pfadd" => true,
        _ => false,
    }
}

/// Sends commands that satisfy [`accepts`], and completes the handle with the result.
///
/// Several commands are never rejected as a whole: the connection would send all of them again,
/// although some shards may have executed theirs.
pub(crate) fn send(
    server: &Arc<Server>,
    keyspace: Arc<str>,
    request: EncodedRequest,
    handle: ReplyHandle,
) {
    if server.config.strong.is_none() {
        return send_batch(server, &keyspace, request, handle);
    }
    let first_slots = server.cluster.shards_of(&keyspace);
    let (order, mut parts) =
        request.partition(|slot| first_slots.partition_point(|first| *first <= slot));
    if order.len() == 1 {
        return send_batch(server, &keyspace, parts.remove(0), handle);
    }
    let batch = Arc::new(ShardedBatch {
        server: server.clone(),
        keyspace,
        merger: Mutex::new(ReplyMerger::new(order, parts.len())),
        handle: Mutex::new(Some(handle)),
    });
    let until_ms = server.cluster.until_ms();
    for (part, request) in parts.into_iter().enumerate() {
        batch.send_part(part, request, Vec::new(), until_ms);
    }
}

struct ShardedBatch {
    server: Arc<Server>,
    keyspace: Arc<str>,
    merger: Mutex<ReplyMerger>,
    handle: Mutex<Option<ReplyHandle>>,
}

impl ShardedBatch {
    /// Sends `request`, and then those on the stack `later`. A rejected request is retried in
    /// halves, which is safe because none of it was executed.
    fn send_part(
        self: &Arc<Self>,
        part: usize,
        request: EncodedRequest,
        mut later: Vec<EncodedRequest>,
        until_ms: u64,
    ) {
        let (batch, commands) = (self.clone(), request.commands);
        let divisible = (commands > 1).then(|| request.clone());
        let done = move |result: Result<Bytes, Failure>| {
            match divisible.filter(|_| matches!(result, Err(Failure::Refused(_)))) {
                Some(rejected) => later.extend(halves(rejected).into_iter().rev()),
                None => batch.record(part, commands, result),
            }
            if let Some(next) = later.pop() {
                // It must not time out because an earlier request was slow.
                batch.send_part(part, next, later, batch.server.cluster.until_ms());
            }
        };
        Observation::default().submit(&self.server, (&self.keyspace, until_ms), request, done);
    }

    fn record(&self, part: usize, commands: usize, result: Result<Bytes, Failure>) {
        (self.server.cluster.full_keyspaces).observe(&self.keyspace, &result);
        let merged = self.merger.lock().add(part, commands, result);
        if let Some(merged) = merged
            && let Some(handle) = self.handle.lock().take()
        {
            handle.complete(OpResult::Batch(merged));
        }
    }
}

fn halves(request: EncodedRequest) -> Vec<EncodedRequest> {
    let (middle, mut seen) = (request.commands / 2, 0_usize);
    let (_, halves) = request.partition(|_| {
        seen += 1;
        usize::from(seen > middle)
    });
    halves
}

/// Puts the replies of the parts into the order of the commands.
struct ReplyMerger {
    /// The part of each command.
    order: Vec<usize>,
    /// The encoded replies of each part so far.
    replies: Vec<Bytes>,
    /// The number of commands without a result.
    pending: usize,
}

impl ReplyMerger {
    fn new(order: Vec<usize>, parts: usize) -> ReplyMerger {
        ReplyMerger {
            pending: order.len(),
            order,
            replies: vec![Bytes::new(); parts],
        }
    }

    /// Adds the result of the next commands of a part. Returns that of the batch after the last,
    /// which is unknown if any command has no reply.
    fn add(
        &mut self,
        part: usize,
        commands: usize,
        result: Result<Bytes, Failure>,
    ) -> Option<Result<Bytes, Failure>> {
        let added = match result {
            Ok(replies) => replies,
            Err(Failure::Unknown) => Bytes::new(),
            Err(failure) => {
                // Errors are the same in both protocols.
                let mut error = BytesMut::new();
                Reply::error(text_of(&failure)).write(Protocol::Resp2, &mut error);
                Replies(vec![error.freeze(); commands]).encode()
            }
        };
        let earlier = std::mem::take(&mut self.replies[part]);
        self.replies[part] = match earlier.is_empty() {
            true => added,
            false => Bytes::from([&earlier[..], &added[..]].concat()),
        };
        self.pending -= commands;
        (self.pending == 0).then(|| self.merge().ok_or(Failure::Unknown))
    }

    fn merge(&mut self) -> Option<Bytes> {
        let mut merged = Vec::with_capacity(self.order.len());
        for part in &self.order {
            merged.push(Replies::take_first(&mut self.replies[*part])?);
        }
        Some(Replies(merged).encode())
    }
}

#[cfg(test)]
mod tests {
    use rkv_resp::keys::KeyLayout;

    use super::*;

    fn encoded(replies: &[&'static str]) -> Bytes {
        Replies(replies.iter().copied().map(Bytes::from).collect()).encode()
    }

    #[test]
    fn accepted_commands_write_their_first_argument() {
        let args: [&[u8]; 4] = [b"name", b"key", b"value", b"GET"];
        for spec in rkv_types::command::all().filter(|&it| accepts(Kind::Plain(it), &args)) {
            assert!(spec.writes && spec.keys == KeyLayout::First(1), "{spec:?}");
            assert_ne!(spec.name, "set");
        }
    }

    #[test]
    fn rejection_affects_only_its_own_commands() {
        let mut merger = ReplyMerger::new(vec![0, 1, 0, 1], 2);
        let rejection = Failure::Refused("OOM full".to_owned());
        assert!(merger.add(1, 1, Err(rejection)).is_none());
        assert!(merger.add(0, 2, Ok(encoded(&["a", "c"]))).is_none());
        let merged = merger.add(1, 1, Ok(encoded(&["d"]))).unwrap().unwrap();
        assert_eq!(merged, encoded(&["a", "-OOM full\r\n", "c", "d"]));
    }

    #[test]
    fn one_unknown_outcome_makes_the_batch_unknown() {
        let mut merger = ReplyMerger::new(vec![0, 0], 1);
        assert!(merger.add(0, 1, Err(Failure::Unknown)).is_none());
        let merged = merger.add(0, 1, Ok(encoded(&["b"])));
        assert!(matches!(merged, Some(Err(Failure::Unknown))));
    }

    #[test]
    fn halves_keep_the_order_of_the_commands() {
        let commands = ["a", "b", "a"].map(|key| vec![Bytes::from("incr"), Bytes::from(key)]);
        let halves = halves(EncodedRequest::of(Protocol::Resp2, None, commands.iter()));
        assert_eq!(halves[0].to_commands(), &commands[..1]);
        assert_eq!(halves[1].to_commands(), &commands[1..]);
    }
}
