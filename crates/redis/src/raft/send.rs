//! Sends requests to the shards of a Raft keyspace, and completes them with the replies.
//!
//! If a keyspace may have several shards, the keys of each client request must share a hash slot.
//! Pipelined commands are then split by shard, and a keyspace-wide command waits for all earlier
//! ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::{
    CROSSES_SLOTS, EncodedRequest, Failure, Replies, RequestId, crosses_slots, script_flags,
    slot_of,
};
use rkv_resp::{Reply, table};
use rkv_server::task;

use super::observer::Observation;
use super::request::{RequestKind, StrongRequest};
use crate::replies::inbox::{OpResult, ReplyHandle};
use crate::replies::text_of;
use crate::scripting::functions;
use crate::server::Server;
use crate::stats::TurnStats;

/// Sends a batch to the keyspace and completes the handle with the result.
pub(crate) fn send_batch(
    server: &Arc<Server>,
    keyspace: &Arc<str>,
    request: EncodedRequest,
    handle: ReplyHandle,
) {
    if server.config.strong.is_none() {
        return handle.reply(Reply::error(text_of(&not_served())));
    }
    let commands = request.commands;
    let publisher = request.is_long().then(|| server.clone());
    Observation::charging(&handle).submit(
        server,
        (keyspace, server.cluster.until_ms()),
        request,
        move |result| {
            if let (Some(server), Ok(replies)) = (publisher, &result) {
                for message in Replies::published(replies, commands) {
                    server.pubsub.publish(
                        message.is_sharded,
                        &[message.channel, message.text],
                        drop,
                    );
                }
            }
            handle.complete(OpResult::Batch(result));
        },
    );
}

fn not_served() -> Failure {
    Failure::Refused("ERR Raft keyspaces are not available on this node".to_owned())
}

/// Requests with their reply handles.
type Requests = Vec<(ReplyHandle, StrongRequest)>;

/// Sends requests to their keyspace and completes their handles. Returns the request ID for a
/// blocking command, which is always sent alone.
pub(crate) fn begin(server: &Arc<Server>, mut all: Requests) -> Option<RequestId> {
    all.iter_mut().for_each(|(_, request)| request.prepare());
    if server.cluster.has_shards(&all.first()?.1.keyspace) {
        reject_cross_slot(&mut all);
    }
    if all.iter().any(|(_, request)| request.calls_function()) {
        task::spawn(resolve_functions(server.clone(), all));
        return None;
    }
    send_with_scripts(server, all)
}

/// Attaches the current libraries to the calls of functions, and sends the requests.
async fn resolve_functions(server: Arc<Server>, mut all: Requests) {
    let resolved = server.functions.read(|catalog| {
        let commands = all.iter_mut().flat_map(|(_, it)| &mut it.commands);
        for args in commands.filter(|args| functions::is_call(args)) {
            functions::resolve(catalog, args);
        }
    });
    if let Err(text) = resolved.await {
        for (handle, _) in all.extract_if(.., |(_, it)| it.calls_function()) {
            handle.reply(Reply::error(text.clone()));
        }
    }
    // The node's libraries were outdated when it admitted the request.
    let may_write = |args: &Vec<Bytes>| script_flags(args).is_some_and(|it| it.may_write());
    for (handle, _) in all.extract_if(.., |(_, it)| {
        it.must_not_write && it.commands.iter().any(may_write)
    }) {
        handle.reply(Reply::error(
            "TRYAGAIN writes are paused, and the function has been replaced by one that may write",
        ));
    }
    send_with_scripts(&server, all);
}

/// Attaches their sources to the calls of scripts, and sends the requests.
fn send_with_scripts(server: &Arc<Server>, mut all: Requests) -> Option<RequestId> {
    let missing = resolve_scripts(server, &mut all);
    if missing.is_empty() {
        return send_by_shard(server, all, server.cluster.until_ms());
    }
    let then = {
        let server = server.clone();
        move |result: Result<(), String>| {
            let still_missing = |request: &mut _| {
                !resolve_scripts(&server, std::slice::from_mut(request)).is_empty()
            };
            match result {
                Ok(()) => drop(resolve_scripts(&server, &mut all)),
                // NOSCRIPT would deny a script that may be stored.
                Err(text) => (all.extract_if(.., still_missing))
                    .for_each(|(handle, _)| handle.reply(Reply::error(text.clone()))),
            }
            send_by_shard(&server, all, server.cluster.until_ms());
        }
    };
    server.loaded_scripts.find(&missing, then);
    None
}

/// Rejects and removes the requests with keys in different hash slots.
fn reject_cross_slot(all: &mut Requests) {
    let crosses =
        |(_, request): &mut (ReplyHandle, StrongRequest)| crosses_slots(&request.commands);
    for (handle, _) in all.extract_if(.., crosses) {
        handle.reply(Reply::error(CROSSES_SLOTS));
    }
}

/// Splits the requests by shard and sends them.
fn send_by_shard(server: &Arc<Server>, all: Requests, until_ms: u64) -> Option<RequestId> {
    let keyspace = all.first()?.1.keyspace.clone();
    let first_slots = server.cluster.shards_of(&keyspace);
    if first_slots.len() < 2 {
        return send(server, all, Vec::new(), until_ms);
    }
    let mut parts: BTreeMap<usize, Requests> = BTreeMap::new();
    for (handle, request) in all {
        let slot = slot_of(&request.commands).unwrap_or(0);
        let shard = first_slots.partition_point(|first| *first <= slot);
        parts.entry(shard).or_default().push((handle, request));
    }
    // A blocking command is sent alone, so there is at most one ID.
    let mut waits = None;
    for part in parts.into_values() {
        waits = send(server, part, Vec::new(), until_ms).or(waits);
    }
    waits
}

/// Replaces script digests with their sources, and caches the scripts sent by EVAL. Returns the
/// digests that this node does not know.
fn resolve_scripts(server: &Server, all: &mut [(ReplyHandle, StrongRequest)]) -> Vec<Bytes> {
    let mut missing = Vec::new();
    let commands = all
        .iter_mut()
        .flat_map(|(_, request)| &mut request.commands);
    for args in commands {
        let name = match &args[..] {
            [name, _, _, ..] if matches!(name.first(), Some(b'e' | b'E')) => {
                name.to_ascii_lowercase()
            }
            _ => continue,
        };
        let with_source: &[u8] = match name.as_slice() {
            b"eval" | b"eval_ro" => {
                server.scripts.remember(&args[1]);
                continue;
            }
            b"evalsha" => b"eval",
            b"evalsha_ro" => b"eval_ro",
            _ => continue,
        };
        match server.scripts.find(&args[1]) {
            Some(source) => (args[0], args[1]) = (Bytes::from_static(with_source), source),
            None => missing.push(args[1].to_ascii_lowercase().into()),
        }
    }
    missing
}

/// Sends `all` as one request, followed by `rest`. A rejected request is retried in halves, which
/// is safe because none of it was executed.
fn send(
    server: &Arc<Server>,
    mut all: Requests,
    mut rest: Requests,
    until_ms: u64,
) -> Option<RequestId> {
    if server.config.strong.is_none() {
        complete(server, all, Err(not_served()));
        return None;
    }
    let (_, first) = all.first()?;
    let (keyspace, protocol) = (first.keyspace.clone(), first.protocol);
    let waits_ms = first.waits_ms();
    let commands: Vec<_> = all.iter().map(|(_, request)| request.to_send()).collect();
    let observation = Observation::begin(server, &all);
    let trace = observation.trace_command();
    let commands = commands.iter().flat_map(|it| it.iter()).chain(&trace);
    let mut request = EncodedRequest::of(protocol, waits_ms, commands.clone())
        .without_touching(first.is_no_touch);
    if server.cluster.has_shards(&keyspace) {
        request.record_slots(commands);
    }
    let request = match all.len() {
        1 => request,
        _ => request.into_batch(),
    };
    let until_ms = until_ms.saturating_add(waits_ms.unwrap_or(0));
    let (sender, server) = (server, server.clone());
    let id = observation.submit(sender, (&keyspace, until_ms), request, move |result| {
        if all.len() > 1 && matches!(result, Err(Failure::Refused(_))) {
            let mut later = all.split_off(all.len() / 2);
            later.append(&mut rest);
            send(&server, all, later, server.cluster.until_ms());
            return;
        }
        complete(&server, all, result);
        if !rest.is_empty() {
            // They must not time out because an earlier request was slow.
            send(&server, rest, Vec::new(), server.cluster.until_ms());
        }
    });
    waits_ms.and(id)
}

fn complete(server: &Server, all: Requests, result: Result<Bytes, Failure>) {
    if let Some((_, request)) = all.first() {
        server
            .cluster
            .full_keyspaces
            .observe(&request.keyspace, &result);
    }
    let mut replies = match result {
        Ok(replies) => Replies::decode(replies).unwrap_or_default(),
        Err(failure) => {
            let text = text_of(&failure);
            return all.into_iter().for_each(|(handle, request)| {
                handle.reply(Reply::error(match request.kind {
                    RequestKind::Transaction { .. } if text == rkv_groups::OUT_OF_MEMORY => {
                        format!("EXECABORT Transaction discarded because of: {text}")
                    }
                    _ => text.clone(),
                }));
            });
        }
    };
    let commands = all.iter().map(|(_, request)| request.commands.len()).sum();
    let published = replies.take_published(commands);
    count_errors_in_transactions(server, &all, &replies.0);
    let pending = Arc::new(PendingReplies {
        replies: Mutex::new(replies.0),
        all,
    });
    for message in published {
        // A message from a script has no reply to update: the script finished before delivery.
        let reply = message.command.map(|at| (at, pending.clone()));
        let then = move |receivers: u64| {
            if let Some((at, pending)) = reply
                && let Some(reply) = pending.replies.lock().get_mut(at)
            {
                *reply = format!(":{receivers}\r\n").into();
            }
        };
        server
            .pubsub
            .publish(message.is_sharded, &[message.channel, message.text], then);
    }
}

/// Counts the errors among the elements of replies to EXEC, which connections pass on as a whole.
fn count_errors_in_transactions(server: &Server, all: &Requests, replies: &[Bytes]) {
    let commands = all.iter().flat_map(|(_, request)| {
        let skipped = match request.kind {
            RequestKind::Transaction {
                conditions,
                partial: None,
                ..
            } => conditions,
            _ => usize::MAX,
        };
        let commands = request.commands.iter().enumerate();
        commands.map(move |(at, args)| (at >= skipped).then_some(args))
    });
    for (args, reply) in commands.zip(replies) {
        if let (Some(args), Some(text)) = (args, reply.strip_prefix(b"-")) {
            let mut counted = TurnStats::default();
            counted.errors += 1;
            counted
                .called
                .failed(String::from_utf8_lossy(text).trim_end());
            if let Ok(spec) = table::resolve(args) {
                counted.called.call_failed(spec.name);
            }
            server.stats.add(&mut counted);
        }
    }
}

/// Sends the replies when dropped, which happens once the receivers of all published messages have
/// been counted.
struct PendingReplies {
    replies: Mutex<Vec<Bytes>>,
    all: Requests,
}

impl Drop for PendingReplies {
    fn drop(&mut self) {
        let mut replies = std::mem::take(self.replies.get_mut()).into_iter();
        for (handle, request) in self.all.drain(..) {
            handle.reply(request.reply(&mut replies));
        }
    }
}
