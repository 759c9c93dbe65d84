//! What a client asks of a machine, and what it is answered, as they travel: a [`Request`] whose only command no Redis client can send.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_messages::machine::check_size;
use rkv_resp::Protocol;
use rkv_ring::NodeName;

use crate::own::{Deed, Own};
use crate::request::Request;

/// What a client asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ask {
    /// Carry out this command.
    Write(Bytes),
    /// Answer this, by all that was acknowledged before.
    Read(Bytes),
    /// Answer this from any replica, by what it has.
    Stale(Bytes),
    /// Who leads? The answer is its name.
    Leader,
    /// Let this node lead; none: whichever is furthest. The answer is its name.
    HandOver(Option<NodeName>),
}

/// The same, as a replica finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) deed: Deed,
    pub(crate) machine: String,
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
}

const DONE: u8 = 0;
const FAILED: u8 = 1;

/// A reply and its tag must fit into the body of one message.
const MAX_REPLY_BYTES: usize = rkv_messages::MAX_BODY - 1;

impl Ask {
    /// The request to the group of this machine; `key` is empty where there is one state for all.
    pub fn of(self, machine: &str, key: Bytes) -> Request {
        let (deed, body) = match self {
            Ask::Write(command) => (Deed::Write, command),
            Ask::Read(query) => (Deed::Read, query),
            Ask::Stale(query) => (Deed::Stale, query),
            Ask::Leader => (Deed::Leader, Bytes::new()),
            Ask::HandOver(to) => {
                let to = to.map_or(Bytes::new(), |to| {
                    Bytes::copy_from_slice(to.as_str().as_bytes())
                });
                (Deed::HandOver, to)
            }
        };
        let name = Bytes::from_static(deed.name().as_bytes());
        let machine = Bytes::copy_from_slice(machine.as_bytes());
        Request {
            protocol: Protocol::Resp2,
            commands: vec![vec![name, machine, key, body]],
            waits_ms: None,
        }
    }
}

impl Request {
    /// What it asks of a machine; none: it has Redis commands.
    pub(crate) fn machine(&self) -> Option<Asked> {
        let [args] = &self.commands[..] else {
            return None;
        };
        match (Own::find(args), &args[..]) {
            (Some(Own::Machine(deed)), [_, machine, key, body]) => Some(Asked {
                deed,
                machine: String::from_utf8_lossy(machine).into_owned(),
                key: key.clone(),
                body: body.clone(),
            }),
            _ => None,
        }
    }
}

/// The answer as it is logged and as it travels.
pub(crate) fn answer(result: Result<Bytes, String>) -> Bytes {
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

/// What a machine has answered. An error says why a command that was carried out has no reply, or a question no answer.
pub fn answered(bytes: &Bytes) -> Result<Bytes, String> {
    match bytes.first() {
        Some(&DONE) => Ok(bytes.slice(1..)),
        Some(_) => Err(String::from_utf8_lossy(&bytes[1..]).into_owned()),
        None => Err("an empty answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a machine gets another command than its caller sent, or a write is taken for a read and not logged.
    #[test]
    fn what_is_asked_of_a_machine_arrives() {
        let body = Bytes::from_static(b"\x00body");
        let asks = [
            (Ask::Write(body.clone()), Deed::Write, &body[..]),
            (Ask::Read(body.clone()), Deed::Read, &body),
            (Ask::Stale(body.clone()), Deed::Stale, &body),
            (Ask::Leader, Deed::Leader, b""),
            (Ask::HandOver(Some("b".into())), Deed::HandOver, b"b"),
        ];
        for (ask, deed, body) in asks {
            let request = ask.of("store", Bytes::from_static(b"key"));
            let read = Request::decode(request.encode()).unwrap();
            let asked = read.machine().unwrap();
            assert_eq!((asked.deed, &asked.body[..]), (deed, body));
            assert_eq!((&asked.machine[..], &asked.key[..]), ("store", &b"key"[..]));
            assert_eq!(read.only_reads(), deed != Deed::Write);
            assert_eq!(read.nature().is_stale, deed == Deed::Stale);
            assert_eq!(
                crate::serves(&read.commands[0], true),
                Ok(false),
                "not for Redis clients"
            );
        }
        assert_eq!(answered(&answer(Ok(body.clone()))), Ok(body));
        let text = "no".to_owned();
        assert_eq!(answered(&answer(Err(text.clone()))), Err(text));
    }
}
