//! Flushes a connection's inline writes.
//!
//! Invariant: an inline write that needs a flush is acknowledged only after that flush has
//! succeeded. The output is held back until then.

use std::time::{Duration, Instant};

use rkv_kv::PendingFlush;
use rkv_resp::Reply;

use super::{FLUSH, Pipeline};
use crate::replies::inbox::{OpResult, ReplyHandle, Ticket};
use crate::replies::output::Output;

const LATE: &str = "UNKNOWN timed out waiting for the disk; the write may have been applied";
const LOST: &str = "UNKNOWN the disk write failed; the write may have been applied";

/// The state of the flush that makes inline writes as durable as other writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushState {
    None,
    /// A flush is needed and has not started.
    Needed(PendingFlush),
    /// The operation with this number is flushing, and times out at `until`.
    InFlight {
        operation: u64,
        until: Instant,
    },
    /// The flush failed, and the replies have yet to be replaced by errors.
    Lost,
}

impl FlushState {
    /// Records the result of a flush. Returns `false` if that flush has timed out, in which case
    /// its writes already got an error.
    pub(super) fn complete(&mut self, ticket: Ticket, result: &OpResult) -> bool {
        if !matches!(*self, FlushState::InFlight { operation, .. } if operation == ticket.operation)
        {
            return false;
        }
        *self = match result {
            OpResult::Flushed(true) => FlushState::None,
            _ => FlushState::Lost,
        };
        true
    }
}

impl Pipeline {
    pub(super) fn require_flush(&mut self, flush: Option<PendingFlush>) {
        if let (FlushState::None, Some(flush)) = (self.flush_state, flush) {
            self.flush_state = FlushState::Needed(flush);
        }
    }

    /// Flushes the inline writes and returns whether output may be sent. If the flush fails or
    /// times out, their replies become errors.
    pub(crate) fn flush_writes(&mut self, output: &mut Output) -> bool {
        if let FlushState::Needed(flush) = self.flush_state {
            let flushed = self.server.node_core.records().try_persist(flush);
            self.flush_state = match flushed {
                Some(Ok(())) => FlushState::None,
                Some(Err(_)) => FlushState::Lost,
                None => self.begin_flush(flush),
            };
        }
        match self.flush_state {
            FlushState::None | FlushState::Needed(_) => output.mark_flushed(),
            FlushState::InFlight { until, .. } if Instant::now() < until => return false,
            FlushState::InFlight { .. } => {
                self.in_flight -= 1;
                self.fail_unflushed(LATE, output);
            }
            FlushState::Lost => self.fail_unflushed(LOST, output),
        }
        self.flush_state = FlushState::None;
        true
    }

    fn begin_flush(&mut self, flush: PendingFlush) -> FlushState {
        let operation = self.next;
        let ticket = Ticket::unordered(operation, 0, FLUSH);
        let handle = ReplyHandle::new(self.inbox.clone(), ticket);
        self.server
            .node_core
            .records()
            .persist(flush, move |flushed| {
                handle.complete(OpResult::Flushed(flushed.is_ok()));
            });
        self.next += 1;
        self.in_flight += 1;
        let timeout_ms = self
            .server
            .node_core
            .catalog()
            .default_keyspace()
            .defaults
            .timeout_ms;
        FlushState::InFlight {
            operation,
            until: Instant::now() + Duration::from_millis(timeout_ms),
        }
    }

    fn fail_unflushed(&mut self, error: &'static str, output: &mut Output) {
        let failed = output.fail_unflushed(&Reply::error(error));
        self.counted.errors += failed as u64;
        (0..failed).for_each(|_| self.counted.called.failed(error));
    }

    /// Returns whether the output is waiting for a flush of inline writes.
    pub(crate) fn is_flushing(&self) -> bool {
        matches!(
            self.flush_state,
            FlushState::InFlight { .. } | FlushState::Lost
        )
    }

    /// Returns the deadline of that flush.
    pub(crate) fn flush_deadline(&self) -> Option<Instant> {
        match self.flush_state {
            FlushState::InFlight { until, .. } => Some(until),
            _ => None,
        }
    }
}
