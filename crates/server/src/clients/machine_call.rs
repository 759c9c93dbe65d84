//! Executes a Rust client's calls of Raft-backed state machines. Merging machines are services on
//! the ring instead.

use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::machine::{MachineCall, answered};
use rkv_kv::{KvError, NodeCore};
use rkv_messages::machine::{self, opaque};
use rkv_messages::machine_keys::KeysRequest;
use rkv_messages::request::{Remedy, Reply};
use rkv_messages::session::WriteId;
use rkv_ring::keyspace::{Keyspace, Rule};
use rkv_ring::{NodeName, Slot};

use crate::clients::request::{Done, refusal, refused};
use crate::clients::strong_command::{failed, stale_read_error};
use crate::raft::Strong;
use crate::services::led;

/// Returns whether `name` is a Raft-backed state machine.
pub(crate) fn is_raft_machine(node_core: &NodeCore, name: &str) -> bool {
    is_listed(node_core, name) || node_core.host().service_named(&led(name)).is_some()
}

/// Returns whether the ring lists the machine, which it does from the first call on.
fn is_listed(node_core: &NodeCore, name: &str) -> bool {
    let view = node_core.view();
    let listed = view.ring().keyspaces.named(name);
    listed.is_some_and(|(_, listed)| listed.rule == Rule::Machine)
}

/// Returns the machine of the keyspace `name` if this node lacks it and the keyspace has no group
/// yet. Only a node that runs the machine can bootstrap one.
fn missing_machine(node_core: &NodeCore, strong: &Strong, name: &str) -> Option<String> {
    let view = node_core.view();
    let listed = view.ring().keyspaces.named(name).map(|(_, listed)| listed);
    let listed = listed.filter(|listed| listed.rule == Rule::Machine);
    if listed.is_some_and(|listed| listed.group.is_some()) {
        return None;
    }
    let machine = listed.and_then(Keyspace::machine_name).unwrap_or(name);
    (!strong.has_machine(machine)).then(|| machine.to_owned())
}

/// Starts a call, given the machine's name, the key and the encoded call. `done` is called exactly
/// once.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    (name, key, call): (String, Bytes, Bytes),
    session: Option<WriteId>,
    within_ms: u32,
    done: Done,
) {
    let bounds = node_core.bounds();
    let (length, most) = (key.len(), bounds.key_bytes);
    if length > most {
        return done(refused(&KvError::Key { length, most }), Bytes::new());
    }
    let (length, most) = (call.len(), bounds.value_bytes);
    if length > most {
        return done(refused(&KvError::Value { length, most }), Bytes::new());
    }
    let about_keys = || KeysRequest::decode(&call).map(MachineCall::Keys);
    let Some(call) = opaque(&call).map(to_group_call).or_else(about_keys) else {
        let text = "failed to decode the state machine call";
        let reply = refusal(Remedy::Yours, "usage", "bad_command", text);
        return done(reply, Bytes::new());
    };
    if matches!(call, MachineCall::Keys(_)) && !node_core.view().ring().format_2 {
        // An older leader would not know the request, nor an older replica its log entry.
        let text =
            "this call needs data format 2: upgrade all nodes, then run `rkv cluster upgrade`";
        let reply = refusal(Remedy::Yours, "refused", "too_old", text);
        return done(reply, Bytes::new());
    }
    let Some(strong) = strong else {
        let text = "this node is shutting down; use another node";
        let reply = refusal(Remedy::Elsewhere, "refused", "draining", text);
        return done(reply, Bytes::new());
    };
    if let Some(machine) = missing_machine(node_core, &strong, &name) {
        let text = format!("this node does not run the machine {machine}; another member does");
        let reply = refusal(Remedy::Again, "refused", "no_such_machine", text);
        return done(reply, Bytes::new());
    }
    let is_stale = matches!(
        call,
        MachineCall::Stale(_) | MachineCall::Keys(KeysRequest::ReadExisting { is_stale: true, .. })
    );
    if let Some(refusal) = stale_read_error(node_core, &name).filter(|_| is_stale) {
        return done(refusal, Bytes::new());
    }
    let slot = Slot::of(&key);
    let partition = node_core.view().ring().partition_of(slot);
    let node = strong.leader(node_core, &name, slot);
    let until_ms = node_core.now_ms() + u64::from(within_ms);
    let is_write = matches!(
        call,
        MachineCall::Write(_) | MachineCall::Keys(KeysRequest::WriteAll { .. })
    );
    let is_name = matches!(call, MachineCall::Leader | MachineCall::HandOver(_));
    let request = call.of(&name, key);
    let request = rkv_groups::EncodedRequest::from(request).in_session(session);
    strong.ask(&name, request, until_ms, move |result| {
        let answer = result.map(|answer| answered(&answer));
        match answer {
            Ok(Ok(answer)) => {
                let body = if is_name {
                    packed_name(&answer)
                } else {
                    answer
                };
                let reply = Reply::Custom {
                    node,
                    partition,
                    answer: Bytes::new(),
                };
                done(reply, body);
            }
            Ok(Err(text)) => {
                let remedy = if is_write {
                    Remedy::Unknown
                } else {
                    Remedy::Yours
                };
                done(
                    refusal(remedy, "internal", "machine_failed", text),
                    Bytes::new(),
                );
            }
            Err(failure) => done(failed(failure), Bytes::new()),
        }
    });
}

fn to_group_call(call: machine::Opaque) -> MachineCall {
    match call {
        machine::MachineRequest::Write(command) => MachineCall::Write(command),
        machine::MachineRequest::Read(query) => MachineCall::Read(query),
        machine::MachineRequest::Stale(query) => MachineCall::Stale(query),
        machine::MachineRequest::Leader(()) => MachineCall::Leader,
        machine::MachineRequest::HandOver(to) => MachineCall::HandOver(to),
    }
}

/// Encodes a node name as the client expects it.
fn packed_name(name: &Bytes) -> Bytes {
    let name = NodeName::from(&*String::from_utf8_lossy(name));
    rmp_serde::to_vec_named(&name)
        .expect("failed to encode a node name")
        .into()
}

#[cfg(test)]
mod tests {
    use rkv_messages::machine_keys::{KeyRange, Position};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{FaultSwitches, Node, Settings};

    #[tokio::test]
    async fn requests_about_keys_are_rejected_in_format_1() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings {
            format_2: false,
            ..Settings::in_memory("node1".into(), dir.path().to_owned(), peer)
        };
        let started = Node::start(&settings, listener, FaultSwitches::default());
        let node = started.await.unwrap();
        let (from, to) = (Position::Slot(0), Position::Slot(1));
        let request = rmp_serde::to_vec_named(&KeysRequest::List(KeyRange { from, to }));
        let call = ("stock".to_owned(), Bytes::new(), request.unwrap().into());
        let (tx, rx) = tokio::sync::oneshot::channel();
        let done = Box::new(move |reply, _| drop(tx.send(reply)));
        begin(
            node.node_core(),
            Some(node.strong().clone()),
            call,
            None,
            1_000,
            done,
        );
        let reply = rx.await.unwrap();
        assert!(
            matches!(&reply, Reply::Refused(error) if error.text.contains("rkv cluster upgrade")),
            "{reply:?}"
        );
        node.kill().await.unwrap();
    }
}
