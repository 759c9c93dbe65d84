//! Executes a Rust client's calls of Raft-backed state machines. Merging machines are services on
//! the ring instead.

use bytes::Bytes;
use rkv_groups::machine::{MachineCall, answered};
use rkv_kv::NodeCore;
use rkv_messages::machine::{self, opaque};
use rkv_messages::machine_keys::KeysRequest;
use rkv_messages::request::Remedy;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Rule;

use crate::raft::admission::Admission;
use crate::reply::{self, Done, Rejection};
use crate::services::led;

/// Returns whether `name` is a Raft-backed state machine.
pub(super) fn is_raft_machine(node_core: &NodeCore, name: &str) -> bool {
    is_listed(node_core, name) || node_core.host().service_named(&led(name)).is_some()
}

/// Returns whether the ring lists the machine, which it does from the first call on.
fn is_listed(node_core: &NodeCore, name: &str) -> bool {
    let view = node_core.view();
    let keyspace = view.ring().keyspaces.named(name);
    keyspace.is_some_and(|(_, keyspace)| keyspace.rule == Rule::Machine)
}

/// Starts an encoded call of the machine `name`. `done` is called exactly once.
pub(super) fn begin(admission: &Admission<'_>, name: &str, key: Bytes, encoded: Bytes, done: Done) {
    let call = decode(&encoded);
    let remedy = match call {
        Ok(MachineCall::Write(_) | MachineCall::Keys(KeysRequest::WriteAll { .. })) => {
            Remedy::Unknown
        }
        _ => Remedy::Yours,
    };
    let returns_name = matches!(call, Ok(MachineCall::Leader | MachineCall::HandOver(_)));
    let reply = admission.leader_reply(name, &key);
    let encode = move |result| match answered(&result) {
        Ok(node) if returns_name => (reply, packed_name(&node)),
        Ok(body) => (reply, body),
        Err(text) => (
            reply::error(remedy, "internal", "machine_failed", text),
            Bytes::new(),
        ),
    };
    let call = admission.machine_call(name, key, encoded.len(), call);
    admission.submit(call, encode, done);
}

fn decode(encoded: &Bytes) -> Result<MachineCall, Rejection> {
    let about_keys = || KeysRequest::decode(encoded).map(MachineCall::Keys);
    let call = opaque(encoded).map(to_group_call).or_else(about_keys);
    call.ok_or_else(|| {
        reply::usage("bad_command", "failed to decode the state machine call").into()
    })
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
    use rkv_messages::request::Reply;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{FaultSwitches, Node, Settings};

    #[tokio::test]
    async fn requests_about_keys_are_rejected_in_format_1() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings {
            format_2: false,
            ..Settings::in_memory("node1".into(), dir.path().to_owned(), peer)
        };
        let started = Node::start(&settings, listener, FaultSwitches::default());
        let node = started.await.unwrap();
        let (from, to) = (Position::Slot(0), Position::Slot(1));
        let request = rmp_serde::to_vec_named(&KeysRequest::List(KeyRange { from, to }));
        let admission = Admission {
            node_core: node.node_core(),
            strong: Some(node.strong().clone()),
            session: None,
            timeout: crate::clients::RequestTimeout::starting_now(node.node_core(), 1_000),
        };
        let (tx, rx) = tokio::sync::oneshot::channel();
        let done = Box::new(move |reply, _| drop(tx.send(reply)));
        begin(
            &admission,
            "stock",
            Bytes::new(),
            request.unwrap().into(),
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
