//! The writes that a Rust client sends in a session, so that it can retry them through any node.
//!
//! Such a write is wrapped in a [`Request::Custom`] for [`SESSION_SERVICE`], with its body
//! unchanged. A client wraps only writes to the keyspaces that a [`SessionOffer`] lists.

use bytes::Bytes;
#[doc(no_inline)]
pub use rkv_raft::WriteId;

use crate::request::Request;
pub use crate::request::SessionOffer;

/// The service name of a wrapped write. A node without sessions replies that it does not exist.
pub const SESSION_SERVICE: &str = "rkv session";

/// The reason of the error for a write that cannot be executed in its session. That attempt was
/// not applied, but an earlier one may have been.
pub const NO_SESSION: &str = "no_session";

/// Returns `request` as a write in a session; `None` if it cannot be encoded.
pub fn wrap(id: &WriteId, request: &Request) -> Option<Request> {
    let mut command = Vec::with_capacity(128);
    id.put(&mut command);
    rmp_serde::encode::write_named(&mut command, request).ok()?;
    Some(Request::Custom {
        service: SESSION_SERVICE.to_owned(),
        key: Bytes::new(),
        command: command.into(),
    })
}

/// The inverse of [`wrap`]. Returns any other request, or a malformed one, unchanged.
pub fn unwrap(request: Request) -> (Option<WriteId>, Request) {
    if let Request::Custom {
        service, command, ..
    } = &request
        && service == SESSION_SERVICE
    {
        let mut command = &command[..];
        if let Some(id) = WriteId::take(&mut command)
            && let Ok(inner) = rkv_ring::msgpack::from_slice(command)
        {
            return (Some(id), inner);
        }
    }
    (None, request)
}
