//! Encodes requests to a state machine and their replies. Each is a [`Request`] with a single
//! internal command that Redis clients cannot send.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_messages::machine::check_size;
use rkv_messages::machine_keys::KeysRequest;
use rkv_ring::NodeName;

use crate::request::Request;
use crate::request::keyspace_commands::{KeyspaceCommand, MachineOp};

/// A request to a state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachineCall {
    /// Apply this command.
    Write(Bytes),
    /// Evaluate this query linearizably.
    Read(Bytes),
    /// Evaluate this query on any replica's applied state.
    Stale(Bytes),
    /// Check whether the key exists, or operate on a range of keys. The key is ignored for a range.
    Keys(KeysRequest),
    /// Return the leader's name.
    Leader,
    /// Transfer leadership to this node, or to any up-to-date replica for `None`. Returns the
    /// target's name.
    HandOver(Option<NodeName>),
}

/// A decoded state machine request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MachineRequest {
    pub(crate) op: MachineOp,
    pub(crate) machine: String,
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
}

const DONE: u8 = 0;
const FAILED: u8 = 1;

/// A reply and its tag must fit into the body of one message.
const MAX_REPLY_BYTES: usize = rkv_messages::MAX_BODY - 1;

impl MachineCall {
    /// Returns the request for this machine's group. `key` is empty for a single-state machine.
    pub fn of(self, machine: &str, mut key: Bytes) -> Request {
        let (op, body) = match self {
            MachineCall::Write(command) => (MachineOp::Write, command),
            MachineCall::Read(query) => (MachineOp::Read, query),
            MachineCall::Stale(query) => (MachineOp::Stale, query),
            MachineCall::Keys(KeysRequest::ReadExisting { query, is_stale }) => match is_stale {
                true => (MachineOp::StaleExisting, query),
                false => (MachineOp::ReadExisting, query),
            },
            MachineCall::Keys(KeysRequest::List(range)) => {
                key = range.encode();
                (MachineOp::Keys, Bytes::new())
            }
            MachineCall::Keys(KeysRequest::WriteAll { range, command }) => {
                key = range.encode();
                (MachineOp::WriteAll, command)
            }
            MachineCall::Leader => (MachineOp::Leader, Bytes::new()),
            MachineCall::HandOver(to) => {
                let to = to.map_or(Bytes::new(), |to| {
                    Bytes::copy_from_slice(to.as_str().as_bytes())
                });
                (MachineOp::HandOver, to)
            }
        };
        let name = Bytes::from_static(op.name().as_bytes());
        let machine = Bytes::copy_from_slice(machine.as_bytes());
        Request::single(vec![name, machine, key, body])
    }
}

impl Request {
    /// Returns the state machine request; `None` if these are Redis commands.
    pub(crate) fn machine(&self) -> Option<MachineRequest> {
        let [args] = &self.commands[..] else {
            return None;
        };
        match (KeyspaceCommand::find(args), &args[..]) {
            (Some(KeyspaceCommand::Machine(op)), [_, machine, key, body]) => Some(MachineRequest {
                op,
                machine: String::from_utf8_lossy(machine).into_owned(),
                key: key.clone(),
                body: body.clone(),
            }),
            _ => None,
        }
    }
}

/// Encodes a reply for the log and the network.
pub(crate) fn encode_reply(result: Result<Bytes, String>) -> Bytes {
    let result = result.and_then(|reply| {
        check_size("the machine's reply", reply.len(), MAX_REPLY_BYTES).map(|()| reply)
    });
    let (tag, bytes) = match result {
        Ok(reply) => (DONE, reply),
        Err(text) => (FAILED, text.into()),
    };
    let mut out = BytesMut::with_capacity(1 + bytes.len());
    out.put_u8(tag);
    out.put_slice(&bytes);
    out.freeze()
}

/// Decodes a state machine's reply. An error explains why an applied command or a query produced
/// none.
pub fn answered(bytes: &Bytes) -> Result<Bytes, String> {
    match bytes.first() {
        Some(&DONE) => Ok(bytes.slice(1..)),
        Some(_) => Err(String::from_utf8_lossy(&bytes[1..]).into_owned()),
        None => Err("empty reply".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_requests_and_replies_round_trip() {
        let body = Bytes::from_static(b"\x00body");
        let asks = [
            (
                MachineCall::Write(body.clone()),
                MachineOp::Write,
                &body[..],
            ),
            (MachineCall::Read(body.clone()), MachineOp::Read, &body),
            (MachineCall::Stale(body.clone()), MachineOp::Stale, &body),
            (MachineCall::Leader, MachineOp::Leader, b""),
            (
                MachineCall::HandOver(Some("b".into())),
                MachineOp::HandOver,
                b"b",
            ),
        ];
        for (ask, op, body) in asks {
            let request = ask.of("store", Bytes::from_static(b"key"));
            let read = Request::decode(request.encode()).unwrap();
            let asked = read.machine().unwrap();
            assert_eq!((asked.op, &asked.body[..]), (op, body));
            assert_eq!((&asked.machine[..], &asked.key[..]), ("store", &b"key"[..]));
            assert_eq!(read.only_reads(), op != MachineOp::Write);
            assert_eq!(read.traits().is_stale, op == MachineOp::Stale);
            assert_eq!(
                crate::serves(&read.commands[0], true),
                Ok(false),
                "not for Redis clients"
            );
        }
        assert_eq!(answered(&encode_reply(Ok(body.clone()))), Ok(body));
        let text = "no".to_owned();
        assert_eq!(answered(&encode_reply(Err(text.clone()))), Err(text));
    }
}
