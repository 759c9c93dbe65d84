//! The requests of a Rust client to a replicated state machine.
//!
//! A request is encoded as MessagePack with named fields. It is sent as the `command` of a
//! [`Request::Custom`](crate::request::Request::Custom), or as the body if it is large. The reply
//! is the caller's type, also in MessagePack.

use bytes::Bytes;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::machine_names::*;

/// Commands and queries larger than this many bytes are sent as the body.
pub const MAX_HEADER_COMMAND_BYTES: usize = 64 << 10;

/// Maximum size of the keys, commands and replies that travel in a message's header. The rest of
/// the header is reserved for its other fields.
pub const MAX_INLINE_BYTES: usize = crate::MAX_HEADER - 4_096;

/// Checks that `description`, of `bytes` bytes, fits into a message that allows `max_bytes` for it.
///
/// The transport drops an oversized message, which its receiver could only report as a timeout.
pub fn check_size(description: &str, bytes: usize, max_bytes: usize) -> Result<(), String> {
    match bytes <= max_bytes {
        true => Ok(()),
        false => Err(format!(
            "{description} is too large: {bytes} bytes, and the limit is {max_bytes}"
        )),
    }
}

/// A request to a state machine with commands `C` and queries `Q`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineRequest<C, Q> {
    /// Applies a command.
    Write(C),
    /// Runs a linearizable query.
    Read(Q),
    /// Runs a query on any replica, whose state may be stale.
    Stale(Q),
    /// Requests the name of the leader's node.
    Leader(()),
    /// Transfers leadership to this node, or to the most up-to-date replica if `None`. The reply is
    /// the node's name.
    HandOver(Option<NodeName>),
}

/// A [`MachineRequest`] whose command or query is left encoded, for code that does not know the
/// types.
pub type Opaque = MachineRequest<Bytes, Bytes>;

/// Decodes a request without decoding its command or query. Returns `None` if it is malformed.
pub fn opaque(encoded: &Bytes) -> Option<Opaque> {
    let body = |name: &str| {
        // A MessagePack map with a single field.
        let start = [&[0x81, 0xa0 | name.len() as u8], name.as_bytes()].concat();
        let is_this = encoded.starts_with(&start);
        is_this.then(|| encoded.slice(start.len()..))
    };
    let command = body("Write").map(MachineRequest::Write);
    let query = || body("Read").map(MachineRequest::Read);
    let stale = || body("Stale").map(MachineRequest::Stale);
    let other = || rkv_ring::msgpack::from_slice(encoded).ok();
    command.or_else(query).or_else(stale).or_else(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_kind_is_decoded_without_its_types() {
        let decode = |ask: MachineRequest<(u8, String), u64>| {
            let encoded = rmp_serde::to_vec_named(&ask).unwrap();
            opaque(&encoded.into())
        };
        let command = (7, "seven".to_owned());
        let packed = |value: Vec<u8>| Bytes::from(value);
        let body = packed(rmp_serde::to_vec_named(&command).unwrap());
        assert_eq!(
            decode(MachineRequest::Write(command)),
            Some(MachineRequest::Write(body))
        );
        let body = packed(rmp_serde::to_vec_named(&9_u64).unwrap());
        assert_eq!(
            decode(MachineRequest::Read(9)),
            Some(MachineRequest::Read(body.clone()))
        );
        assert_eq!(
            decode(MachineRequest::Stale(9)),
            Some(MachineRequest::Stale(body))
        );
        assert_eq!(
            decode(MachineRequest::Leader(())),
            Some(MachineRequest::Leader(()))
        );
        let to = Some(NodeName::from("b"));
        assert_eq!(
            decode(MachineRequest::HandOver(to.clone())),
            Some(MachineRequest::HandOver(to))
        );
        assert_eq!(opaque(&Bytes::from_static(b"\x01")), None);
    }
}
