//! Carries the requests of a [`Transport`](rkv_changes::Transport) as internal commands.
//!
//! The arguments are a slot and a body. The reply is one bulk string.

use bytes::Bytes;
use rkv_changes::{Endpoint, Error};

use crate::event::Failure;
use crate::request::keyspace_commands::endpoint_name;
use crate::request::{Replies, Request};

impl Request {
    /// Returns a request to an endpoint of the shard that has `slot`. See [`endpoint_result`].
    pub fn to_endpoint(endpoint: Endpoint, slot: u16, body: Bytes) -> Request {
        let slot = Bytes::copy_from_slice(&slot.to_be_bytes());
        Request::single(vec![endpoint_name(endpoint).into(), slot, body])
    }

    /// Returns the body if this is a request to `endpoint`.
    pub(crate) fn endpoint_body(&self, endpoint: Endpoint) -> Option<&Bytes> {
        match &self.commands.first()?[..] {
            [name, _, body] if name == endpoint_name(endpoint) => Some(body),
            _ => None,
        }
    }
}

/// Converts the result of [`Request::to_endpoint`] to that of a transport.
pub fn endpoint_result(result: Result<Bytes, Failure>) -> Result<Bytes, Error> {
    let mut replies = result.map_err(|failure| match failure {
        Failure::NoLeader => Error::Unavailable("no leader of the shard was reached".to_owned()),
        Failure::Unknown => Error::Unavailable("the shard's leader did not reply".to_owned()),
        Failure::Refused(text) => Error::Failed(text),
    })?;
    let reply = Replies::take_first(&mut replies).unwrap_or_default();
    match (reply.first(), reply.iter().position(|byte| *byte == b'\n')) {
        (Some(b'$'), Some(end)) if end + 3 <= reply.len() => {
            Ok(reply.slice(end + 1..reply.len() - 2))
        }
        _ => {
            let text = String::from_utf8_lossy(&reply);
            Err(Error::Failed(
                text.trim_start_matches('-').trim_end().to_owned(),
            ))
        }
    }
}
