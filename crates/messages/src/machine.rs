//! What a Rust client asks of a machine: the `command` of a [`Request::Custom`](crate::request::Request::Custom), or its body where that
//! is long, as MessagePack with named fields. The answer comes as the caller's type, in MessagePack too.

use bytes::Bytes;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

/// Commands and questions longer than this travel as the body.
pub const BODY_FROM: usize = 64 << 10;

/// Maximum size of the keys, commands and replies that travel in a message's header. The rest of
/// the header is reserved for its other fields.
pub const MAX_INLINE_BYTES: usize = crate::MAX_HEADER - 4_096;

/// Checks that `what`, of `bytes` bytes, fits into a message that allows `max_bytes` for it.
///
/// The transport drops an oversized message, which its receiver could only report as a timeout.
pub fn check_size(what: &str, bytes: usize, max_bytes: usize) -> Result<(), String> {
    match bytes <= max_bytes {
        true => Ok(()),
        false => Err(format!(
            "{what} is too large: {bytes} bytes, and the limit is {max_bytes}"
        )),
    }
}

/// What a machine is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask<C, Q> {
    /// To carry out a command.
    Write(C),
    /// To answer.
    Read(Q),
    /// To answer from any replica, by what that has.
    Stale(Q),
    /// Who leads it. The answer is the node's name.
    Leader(()),
    /// To let this node lead, or whichever is furthest. The answer is its name.
    HandOver(Option<NodeName>),
}

/// The same for who does not know the machine's types: the commands and questions are bytes.
pub type Opaque = Ask<Bytes, Bytes>;

/// Reads what somebody asks who knows the types; none: it is damaged.
pub fn opaque(asked: &Bytes) -> Option<Opaque> {
    let body = |name: &str| {
        // A map of one field.
        let start = [&[0x81, 0xa0 | name.len() as u8], name.as_bytes()].concat();
        let is_this = asked.starts_with(&start);
        is_this.then(|| asked.slice(start.len()..))
    };
    let command = body("Write").map(Ask::Write);
    let question = || body("Read").map(Ask::Read);
    let stale = || body("Stale").map(Ask::Stale);
    let other = || rmp_serde::from_slice(asked).ok();
    command.or_else(question).or_else(stale).or_else(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a node logs a question, or answers a command without carrying it out.
    #[test]
    fn what_is_asked_can_be_told_without_its_types() {
        let told = |ask: Ask<(u8, String), u64>| {
            let asked = rmp_serde::to_vec_named(&ask).unwrap();
            opaque(&asked.into())
        };
        let command = (7, "seven".to_owned());
        let packed = |value: Vec<u8>| Bytes::from(value);
        let body = packed(rmp_serde::to_vec_named(&command).unwrap());
        assert_eq!(told(Ask::Write(command)), Some(Ask::Write(body)));
        let body = packed(rmp_serde::to_vec_named(&9_u64).unwrap());
        assert_eq!(told(Ask::Read(9)), Some(Ask::Read(body.clone())));
        assert_eq!(told(Ask::Stale(9)), Some(Ask::Stale(body)));
        assert_eq!(told(Ask::Leader(())), Some(Ask::Leader(())));
        let to = Some(NodeName::from("b"));
        assert_eq!(told(Ask::HandOver(to.clone())), Some(Ask::HandOver(to)));
        assert_eq!(opaque(&Bytes::from_static(b"\x01")), None);
    }
}
