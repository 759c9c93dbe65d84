//! Executes the requests of Rust clients.
//!
//! The node core coordinates them like those of every other protocol, with the same quorums,
//! limits, timestamps and errors.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::{KvError, NodeCore, ServiceError, Write, coordinate};
use rkv_messages::message::Answer;
use rkv_messages::request::{Remedy, Reply, Request, RequestError, RoutingTable, TableNode};
use rkv_messages::service::{CallScope, VNODES_SERVICE, VnodeRequest};
use rkv_quorum::outcome::{GetOutcome, PutOutcome, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::{Partition, Slot, Status};

use crate::clients::service_call;

/// A callback that receives the reply and its value.
pub(crate) type Done = Box<dyn FnOnce(Reply, Bytes) + Send>;

/// Starts a request. `done` is called exactly once, possibly before this function returns.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    request: Request,
    body: Bytes,
    within_ms: u32,
    done: Done,
) {
    let timeout_ms = Some(u64::from(within_ms));
    match request {
        Request::Put {
            keyspace,
            key,
            ttl_ms,
            n,
            w,
            pw,
        } => {
            let at_ms = ttl_ms.map(|ttl_ms| node_core.wall_ms().saturating_add(ttl_ms));
            let options = PutOptions {
                n,
                w,
                pw,
                timeout_ms,
            };
            let write = Write::Value { body, at_ms };
            put(node_core, keyspace, &key, write, &options, done);
        }
        Request::Delete {
            keyspace,
            key,
            n,
            w,
            pw,
        } => {
            let options = PutOptions {
                n,
                w,
                pw,
                timeout_ms,
            };
            put(node_core, keyspace, &key, Write::Delete, &options, done);
        }
        Request::Get {
            keyspace,
            key,
            n,
            r,
            pr,
        } => {
            let options = GetOptions {
                n,
                r,
                pr,
                notfound_ok: None,
                timeout_ms,
            };
            get(node_core, keyspace, &key, &options, done);
        }
        Request::Custom {
            service,
            key,
            command,
        } if service == VNODES_SERVICE => {
            service_call::begin(node_core, (key, command, body), within_ms, done);
        }
        Request::Custom {
            service,
            key,
            command,
        } => {
            // A long command is sent as the body.
            let command = if command.is_empty() { body } else { command };
            let call = (command, CallScope::default());
            custom(node_core, &service, &key, call, within_ms, done);
        }
        Request::Ring => done(Reply::Ring(Box::new(table(node_core))), Bytes::new()),
    }
}

fn put(
    node_core: &Arc<NodeCore>,
    keyspace: Option<String>,
    key: &[u8],
    write: Write,
    options: &PutOptions,
    done: Done,
) {
    let keyspace = match node_core.keyspace(keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(refused(&error), Bytes::new()),
    };
    let callback = Box::new(move |put: Result<PutOutcome, KvError>| {
        let reply = match put {
            Ok(put) => Reply::Written {
                context: put.stamp,
                replicas: put.replicas,
            },
            Err(error) => refused(&error),
        };
        done(reply, Bytes::new());
    });
    node_core.put(&keyspace, key, write, options, callback);
}

fn get(
    node_core: &Arc<NodeCore>,
    keyspace: Option<String>,
    key: &[u8],
    options: &GetOptions,
    done: Done,
) {
    let keyspace = match node_core.keyspace(keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(refused(&error), Bytes::new()),
    };
    // The node core stores this callback, so a strong reference would form a cycle.
    let clock = Arc::downgrade(node_core);
    let callback = Box::new(move |got: Result<GetOutcome, KvError>| match got {
        Ok(got) => {
            let now_ms = clock.upgrade().map_or(0, |node_core| node_core.wall_ms());
            let object = got.object.as_ref();
            let value = object.and_then(|object| object.read(now_ms));
            let reply = Reply::Got {
                found: value.is_some(),
                context: object.and_then(|object| object.version().stamp()),
                replicas: got.replicas,
            };
            done(reply, value.cloned().unwrap_or_default());
        }
        Err(error) => done(refused(&error), Bytes::new()),
    });
    node_core.get(&keyspace, key, options, callback);
}

pub(crate) fn custom(
    node_core: &Arc<NodeCore>,
    service: &str,
    key: &[u8],
    (command, scope): (Bytes, CallScope),
    within_ms: u32,
    done: Done,
) {
    let id = match crate::clients::service_checks::check(node_core, service, key, &command) {
        Ok(id) => id,
        Err(refusal) => return done(*refusal, Bytes::new()),
    };
    let (_, preflist) = node_core.preflist(key);
    let view = node_core.view();
    let n = scope.n.map_or(usize::MAX, usize::from);
    let mut places = preflist.places.iter().take(n);
    let is_anyone_up = places.any(|place| place.up && view.offers_named(&place.node, id, service));
    let has_options = scope != CallScope::default();
    let callback = Box::new(move |answered: Option<(Partition, coordinate::Reply)>| {
        let reply = match answered {
            Some((_, reply)) if VnodeRequest::is_unsupported(&reply.answer) && has_options => {
                service_call::failure(&ServiceError::Unsupported(reply.node))
            }
            Some((partition, reply)) => answer(partition, reply),
            None if is_anyone_up => {
                let text = "timed out waiting for the reply; the command may have been executed";
                refusal(Remedy::Unknown, "timeout", "timeout", text)
            }
            None => {
                let text = "no owner of the key's partition is reachable; nothing was sent";
                refusal(Remedy::Again, "no_replicas", "too_few_nodes", text)
            }
        };
        done(reply, Bytes::new());
    });
    let service = (id, Some(service.to_owned()));
    let call = (command, scope);
    node_core.ask_scoped(service, key, call, u64::from(within_ms), callback);
}

fn answer(partition: Partition, reply: coordinate::Reply) -> Reply {
    let node = reply.node;
    match reply.answer {
        Answer::Custom(answer) => Reply::Custom {
            node,
            partition,
            answer,
        },
        Answer::Failed {
            text,
            maybe_applied: true,
        } => refusal(Remedy::Unknown, "internal", "failed", text),
        Answer::Failed { text, .. } => refusal(Remedy::Yours, "usage", "refused_command", text),
        Answer::Busy => {
            let text = "the owners of this key are down, catching up or overloaded";
            refusal(Remedy::Again, "busy", "busy", text)
        }
        Answer::NotOwner(_) | Answer::Behind(_) => {
            let text = format!("the ring is changing, and {node} uses a different version");
            refusal(Remedy::Again, "refused", "ring_changing", text)
        }
        _ => {
            let text =
                format!("{node} sent an unexpected reply; the command may have been executed");
            refusal(Remedy::Unknown, "internal", "bad_answer", text)
        }
    }
}

/// Returns this node's routing table, including the liveness of the members.
fn table(node_core: &NodeCore) -> RoutingTable {
    let view = node_core.view();
    let ring = view.ring();
    // Omit joining nodes: they still acknowledge writes for their own single-node cluster.
    let members = ring.members.iter();
    let members: Vec<_> = members
        .filter(|(_, member)| member.status != Status::Joining)
        .collect();
    let names: Vec<_> = members.iter().map(|(name, _)| *name).collect();
    let place = |name| names.binary_search(&name).unwrap_or_default() as u16;
    let rows = ring.rows.iter();
    RoutingTable {
        ring: view.id(),
        partitions: ring.partitions,
        replicas: ring.replicas,
        nodes: members
            .iter()
            .map(|(name, member)| TableNode {
                name: (*name).clone(),
                address: member.addresses.peer.clone(),
                up: view.is_up(name) && matches!(member.status, Status::Valid | Status::Leaving),
            })
            .collect(),
        rows: rows.map(|row| row.iter().map(place).collect()).collect(),
        sessions: crate::clients::sessions::offer(node_core),
    }
}

/// Builds the reply of a reserved service that this node has executed itself.
pub(crate) fn own_reply(node_core: &NodeCore) -> Reply {
    Reply::Custom {
        node: node_core.me().clone(),
        partition: node_core.view().ring().partition_of(Slot(0)),
        answer: Bytes::new(),
    }
}

/// Converts a store error into a reply.
pub(crate) fn refused(error: &KvError) -> Reply {
    let remedy = match error {
        error if error.was_maybe_applied() => Remedy::Unknown,
        KvError::NotServing | KvError::Drift { .. } | KvError::Joins(_) => Remedy::Elsewhere,
        KvError::AwaitsJoin => Remedy::Elsewhere,
        KvError::Quorum(_) => Remedy::Again,
        _ => Remedy::Yours,
    };
    let text = match error {
        KvError::Quorum(error) => error.message.clone(),
        error => error.to_string(),
    };
    Reply::Refused(Box::new(RequestError {
        remedy,
        kind: error.kind().to_owned(),
        reason: error.reason().to_owned(),
        text,
        replicas: error.replicas(),
    }))
}

/// Builds an error reply without replica details.
pub(crate) fn refusal(remedy: Remedy, kind: &str, reason: &str, text: impl Into<String>) -> Reply {
    Reply::Refused(Box::new(RequestError {
        remedy,
        kind: kind.to_owned(),
        reason: reason.to_owned(),
        text: text.into(),
        replicas: Replicas::new(),
    }))
}
