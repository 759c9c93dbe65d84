//! A request with the parameters of its delivery.

use std::time::Duration;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::batch::BATCH_SERVICE;
use rkv_messages::machine::{MAX_INLINE_BYTES, check_size};
use rkv_messages::request::{Request, STRONG_SERVICE};
use rkv_messages::tunnel::TUNNEL_SERVICE;
use serde::Serialize;

use super::order::{Discipline, WriteQuorum, WrittenKeys};
use super::routing::Routing;
use super::schedule::Resend;
use super::target::Target;
use crate::error::Error;
use crate::strong::{DEL, SET};
use crate::typed::encode;

/// A request and the parameters for executing it.
pub(crate) struct Operation {
    /// The name used in tracing: `put`, `get`, ...
    pub(crate) name: &'static str,
    pub(crate) key: Bytes,
    pub(crate) request: Request,
    /// The keyspace or state machine whose cached leader is tried first.
    pub(crate) leader_scope: Option<Bytes>,
    /// Set if the request and its key do not show which data it needs.
    pub(crate) target: Option<Target>,
    pub(crate) value: Bytes,
    /// Whether the request is safe to send twice.
    pub(crate) is_repeatable: bool,
    /// The keys whose writes take effect in the order of their calls. Ignored if it is repeatable.
    pub(crate) written: WrittenKeys,
    pub(crate) timeout: Duration,
}

impl Operation {
    /// Returns a repeatable call of one of the node's reserved services, without a key or a value.
    pub(crate) fn of_service(
        name: &'static str,
        service: &str,
        command: &impl Serialize,
        timeout: Duration,
    ) -> Result<Operation, Error> {
        Ok(Operation {
            name,
            key: Bytes::new(),
            request: Request::Custom {
                service: service.to_owned(),
                key: Bytes::new(),
                command: encode(command)?,
            },
            leader_scope: None,
            target: None,
            value: Bytes::new(),
            is_repeatable: true,
            written: WrittenKeys::default(),
            timeout,
        })
    }

    /// Adapts an error from interpreting the reply: see [`Error::after_write`].
    pub(crate) fn bad_reply(&self, error: Error) -> Error {
        match self.is_repeatable {
            true => error,
            false => error.after_write(),
        }
    }

    /// Returns whether the request may be pending at two nodes, if it has no session.
    pub(super) fn resend(&self) -> Resend {
        match &self.request {
            _ if !self.is_repeatable => Resend::Never,
            // The unused tunnel stays open, with its subscriptions, until its idle timeout.
            Request::Custom { service, .. } if service == TUNNEL_SERVICE => Resend::HedgeLate,
            _ => Resend::Hedge,
        }
    }

    /// Returns how a write shares its keys with the client's other writes.
    pub(super) fn discipline(&self, routing: &Routing, is_in_session: bool) -> Discipline {
        match self.request {
            Request::Put {
                ref keyspace,
                n,
                w,
                pw,
                ..
            }
            | Request::Delete {
                ref keyspace,
                n,
                w,
                pw,
                ..
            } => {
                // Without an offer of sessions, any named keyspace may use Raft.
                let has_offer = routing.table().sessions.is_some();
                match !is_in_session && (has_offer || keyspace.is_none()) {
                    true => Discipline::Overwrite(WriteQuorum { n, w, pw }),
                    false => Discipline::Serial,
                }
            }
            Request::Custom { ref service, .. } if service == BATCH_SERVICE => Discipline::Batch,
            Request::Custom { ref service, .. }
                if service == STRONG_SERVICE && [SET, DEL].contains(&self.name) =>
            {
                Discipline::Serial
            }
            _ => Discipline::Pipelined,
        }
    }

    /// Fails if the request does not fit into a message.
    pub(super) fn check_size(&self) -> Result<(), Error> {
        let (subject, inline_bytes) = match &self.request {
            Request::Custom {
                service,
                key,
                command,
            } => ("the call", service.len() + key.len() + command.len()),
            _ => ("the key", self.key.len()),
        };
        check_size(subject, inline_bytes, MAX_INLINE_BYTES)
            .and_then(|()| check_size("the value", self.value.len(), MAX_BODY))
            .map_err(|message| Error::invalid("value_too_large", message))
    }

    /// Returns the error for a request that was sent, and whose reply is no longer awaited.
    pub(super) fn abandonment_error(&self, cause: String) -> Error {
        match self.is_repeatable {
            true => Error::Unreachable(cause),
            false => Error::Unknown(cause),
        }
    }

    /// Returns the error for a timeout.
    pub(super) fn timeout_error(&self) -> Error {
        match self.is_repeatable {
            true => Error::Timeout(self.timeout),
            false => Error::Unknown(format!("no reply within {} ms", self.timeout.as_millis())),
        }
    }
}
