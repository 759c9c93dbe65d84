//! Sessions, which let the client retry a write to a Raft group through any node.
//!
//! Every attempt of such a write carries the same ID. The group executes the first that arrives and
//! returns its reply to the others. A session has one write in flight, so a client has as many
//! sessions as it has had concurrent writes. Opening one needs no request.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_messages::request::{Reply, Request, STRONG_SERVICE};
use rkv_messages::session::{self, NO_SESSION, SESSION_SERVICE, WriteId};

use super::calls::Response;
use super::operation::Operation;
use super::routing::Routing;
use crate::error::Error;

/// Time without a reply after which a small write is also sent to the next node.
const RESEND_AFTER: Duration = Duration::from_secs(1);
/// A write waits a millisecond longer for each of this many bytes.
const BYTES_PER_MS: u64 = 1_000;
/// Maximum number of nodes that may fail while they have a write. A write that crashes its node
/// must not reach all of them.
const MAX_FAILED_NODES: u32 = 2;

/// The idle sessions of a client, each with its last sequence number. There are at most
/// `MAX_IN_FLIGHT`.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<(u128, u64)>>);

impl Sessions {
    /// Starts a write in a session. `None` if `operation` is not a write to a Raft group, or the
    /// cluster offers no sessions.
    pub(crate) fn begin(&self, routing: &Routing, operation: &Operation) -> Option<Write<'_>> {
        let keyspace = keyspace_of(&operation.request).filter(|_| !operation.is_repeatable)?;
        let offer = routing.table().sessions.as_ref()?;
        offer
            .keyspaces
            .iter()
            .find(|it| it.as_bytes() == keyspace)?;
        let idle = self.0.lock().pop();
        let (session, last) = idle.or_else(|| Some((random_id()?, 0)))?;
        let id = WriteId {
            session,
            sequence: last + 1,
            // The nodes' time, so that this host's clock does not matter.
            issued_ms: offer.unix_ms.saturating_add(routing.age_ms()),
        };
        let transfer = Duration::from_millis(operation.value.len() as u64 / BYTES_PER_MS);
        Some(Write {
            sessions: self,
            id,
            request: session::wrap(&id, &operation.request)?,
            resend_after: RESEND_AFTER + transfer,
            unanswered: AtomicU32::new(0),
            failed_nodes: AtomicU32::new(0),
            is_final: AtomicBool::new(false),
        })
    }
}

/// Returns the keyspace or state machine that a request addresses, unless it is `default`.
fn keyspace_of(request: &Request) -> Option<&[u8]> {
    match request {
        Request::Put { keyspace, .. } | Request::Delete { keyspace, .. } => {
            keyspace.as_deref().map(str::as_bytes)
        }
        Request::Custom {
            service, command, ..
        } if service == STRONG_SERVICE => Some(command),
        Request::Custom { service, .. } => Some(service.as_bytes()),
        _ => None,
    }
}

fn random_id() -> Option<u128> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    Some(u128::from_le_bytes(bytes))
}

/// A write in a session, which becomes idle again when the write is dropped.
pub(crate) struct Write<'a> {
    sessions: &'a Sessions,
    id: WriteId,
    request: Request,
    /// The time without a reply after which the write is also sent to the next node.
    pub(crate) resend_after: Duration,
    /// The number of attempts that may have been applied, or still may be.
    unanswered: AtomicU32,
    failed_nodes: AtomicU32,
    /// Whether further attempts cannot learn the outcome.
    is_final: AtomicBool,
}

impl Write<'_> {
    /// Returns the request for another attempt.
    pub(crate) fn attempt(&self) -> Request {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        self.request.clone()
    }

    /// Records the response to an attempt.
    pub(crate) fn record(&self, response: &Response) {
        let (is_unapplied, has_failed) = match response {
            Response::NotSent => (true, false),
            Response::Lost => (false, true),
            Response::Reply(_, reply, _) => match &**reply {
                Reply::Refused(error) => {
                    // The command was executed, and a retry would return the same error.
                    if error.reason == "machine_failed" {
                        self.is_final.store(true, Ordering::Relaxed);
                    }
                    (!Error::from((**error).clone()).was_maybe_applied(), false)
                }
                _ => (false, false),
            },
        };
        if is_unapplied {
            self.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        if has_failed && self.failed_nodes.fetch_add(1, Ordering::Relaxed) + 1 >= MAX_FAILED_NODES {
            self.is_final.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the next node may learn the outcome that `error` leaves open.
    pub(crate) fn may_resolve(&self, error: &Error) -> bool {
        error.was_maybe_applied() && !self.is_final.load(Ordering::Relaxed)
    }

    /// Returns the error that the retry policy sees in place of an unknown outcome that another
    /// attempt may resolve.
    pub(crate) fn retryable(&self, error: &Error) -> Option<Error> {
        let text = || "an attempt got no reply".to_owned();
        self.may_resolve(error).then(|| Error::Unreachable(text()))
    }

    fn may_be_applied(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the cluster has declined the session, and the write is safe to send without
    /// one.
    pub(crate) fn is_declined(&self, error: &Error) -> bool {
        let Error::Invalid { reason, message } = error else {
            return false;
        };
        let is_old_node = reason == "no_such_service" && message.contains(SESSION_SERVICE);
        (reason == NO_SESSION || is_old_node) && !self.may_be_applied()
    }

    /// Returns the error for the caller. The last attempt's error says nothing about the others.
    pub(crate) fn outcome(&self, error: Error) -> Error {
        match self.may_be_applied() && !error.was_maybe_applied() {
            true => error.after_unanswered_attempt(),
            false => error,
        }
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let idle = (self.id.session, self.id.sequence);
        self.sessions.0.lock().push(idle);
    }
}
