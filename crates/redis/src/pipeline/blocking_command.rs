//! Ends a connection's blocking commands when the client disconnects or the node shuts down.
//!
//! | event | the command in flight | later blocking commands |
//! |---|---|---|
//! | the client disconnects | is cancelled | are not sent |
//! | the node shuts down | times out now, through the Raft log | time out immediately |
//!
//! A shutdown therefore loses no element: the client either gets it, or the log proves that none
//! was taken. As in Redis, a command that ends in either way without an element has no reply, and
//! the connection closes without running the commands behind it.

use rkv_groups::{CLIENT_DISCONNECTED, RequestId};
use rkv_resp::Reply;

use crate::clients::unblock::is_timeout;
use crate::replies::inbox::OpResult;

/// Whether a connection may block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Open,
    /// The node is closing the connection, and the client still reads.
    Interrupted,
    /// The client has disconnected.
    Disconnected,
    /// A blocking command has been cancelled.
    Cancelled,
    /// The replies before that command are in the output. No other follows them.
    Finished,
}

/// The blocking command of a connection, such as BLPOP.
#[derive(Debug, Default)]
pub(crate) struct BlockingCommand {
    in_flight: Option<RequestId>,
    phase: Phase,
}

impl BlockingCommand {
    pub(crate) fn in_flight(&self) -> Option<RequestId> {
        self.in_flight
    }

    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns whether a blocking command may be sent.
    pub(crate) fn has_client(&self) -> bool {
        self.phase < Phase::Disconnected
    }

    /// Returns whether no further request may start.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.phase >= Phase::Cancelled
    }

    /// Returns whether no further reply may be written.
    pub(crate) fn is_finished(&self) -> bool {
        self.phase == Phase::Finished
    }

    /// Records a sent request, whose `id` is set if it blocks. Returns the request to time out.
    pub(crate) fn sent(&mut self, id: Option<RequestId>) -> Option<RequestId> {
        self.in_flight = id;
        id.filter(|_| self.phase == Phase::Interrupted)
    }

    /// Records that the node is closing the connection. Returns the request to time out.
    pub(crate) fn interrupt(&mut self) -> Option<RequestId> {
        let request = self.in_flight.filter(|_| self.is_open());
        self.phase = self.phase.max(Phase::Interrupted);
        request
    }

    /// Records that the client has disconnected. Returns the request to cancel.
    pub(crate) fn disconnect(&mut self) -> Option<RequestId> {
        self.phase = self.phase.max(Phase::Disconnected);
        self.in_flight.take()
    }

    /// Handles the result of any request to a Raft keyspace.
    pub(crate) fn complete(&mut self, result: &mut OpResult) {
        let is_interrupted = self.in_flight.take().is_some() && self.phase == Phase::Interrupted;
        if is_interrupted && is_timeout(result) {
            *result = OpResult::Reply(cancellation());
        }
        if !self.is_open() && matches!(result, OpResult::Reply(reply) if is_cancellation(reply)) {
            self.phase = self.phase.max(Phase::Cancelled);
        }
    }

    /// Returns whether `reply`, the next in request order, must be discarded.
    pub(crate) fn suppresses(&mut self, reply: &Reply) -> bool {
        if self.is_cancelled() && is_cancellation(reply) {
            self.phase = Phase::Finished;
        }
        self.is_finished()
    }
}

/// Returns the result of a cancelled command, which is never sent to a client.
pub(crate) fn cancellation() -> Reply {
    Reply::error(CLIENT_DISCONNECTED)
}

fn is_cancellation(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == CLIENT_DISCONNECTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Option<RequestId> = Some(RequestId(7));

    /// Completes the request in flight, and returns whether the client gets the reply.
    fn is_delivered(command: &mut BlockingCommand, reply: &'static str) -> bool {
        let mut result = OpResult::Reply(Reply::Written(reply.into()));
        command.complete(&mut result);
        matches!(&result, OpResult::Reply(reply) if !command.suppresses(reply))
    }

    #[test]
    fn interrupted_command_delivers_an_element_but_not_a_timeout() {
        let mut command = BlockingCommand::default();
        assert_eq!(command.sent(ID), None);
        assert_eq!([command.interrupt(), command.interrupt()], [ID, None]);
        assert!(is_delivered(&mut command, "$3\r\njob\r\n"));

        assert_eq!(command.sent(None), None);
        assert!(is_delivered(&mut command, "*-1\r\n"), "it does not block");

        assert_eq!(command.sent(ID), ID);
        assert!(!is_delivered(&mut command, "*-1\r\n"));
        assert!(command.suppresses(&Reply::OK));
    }

    #[test]
    fn replies_before_a_cancelled_command_are_delivered() {
        let mut command = BlockingCommand::default();
        command.sent(ID);
        assert_eq!(command.disconnect(), ID);
        command.complete(&mut OpResult::Reply(cancellation()));
        assert!(command.is_cancelled() && !command.suppresses(&Reply::OK));
        assert!(command.suppresses(&cancellation()));
    }
}
