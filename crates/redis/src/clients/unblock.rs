//! CLIENT UNBLOCK: ends another client's blocking command.
//!
//! The command is not cancelled. It times out early, and that timeout goes through the Raft log
//! like any other. If the leader has served the command first, the client gets its element and
//! CLIENT UNBLOCK replies 0.

use rkv_resp::Reply;

use crate::replies::inbox::OpResult;

/// Returns whether the result of a blocking command says that it has timed out.
pub(crate) fn is_timeout(result: &OpResult) -> bool {
    let is_nil = |reply: &[u8]| matches!(reply, b"*-1\r\n" | b"_\r\n");
    matches!(result, OpResult::Reply(Reply::Written(it)) if is_nil(it))
}

/// A pending CLIENT UNBLOCK. Dropping it sends its reply.
pub(crate) struct Unblock {
    /// Whether the blocked client gets an error instead of the reply for a timeout.
    is_error: bool,
    has_unblocked: bool,
    done: Option<Box<dyn FnOnce(bool) + Send + Sync>>,
}

impl Unblock {
    /// `done` is called with whether the client was unblocked.
    pub(crate) fn new(is_error: bool, done: impl FnOnce(bool) + Send + Sync + 'static) -> Unblock {
        Unblock {
            is_error,
            has_unblocked: false,
            done: Some(Box::new(done)),
        }
    }

    /// Takes note of the result of the blocking command, and replaces a timeout if requested.
    pub(crate) fn complete(&mut self, result: &mut OpResult) {
        self.has_unblocked = is_timeout(result);
        if self.has_unblocked && self.is_error {
            let error = Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
            *result = OpResult::Reply(error);
        }
    }
}

impl Drop for Unblock {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(self.has_unblocked);
        }
    }
}

/// The progress of a CLIENT UNBLOCK at the blocked connection.
#[derive(Default)]
pub(crate) enum Unblocking {
    #[default]
    None,
    /// The result of the blocking command is outstanding.
    Waiting(Unblock),
    /// The result has arrived. The reply waits until the connection has updated its statistics.
    Done(#[expect(dead_code, reason = "replies when dropped")] Unblock),
}

impl Unblocking {
    /// Handles the result of the blocking command.
    pub(crate) fn complete(&mut self, result: &mut OpResult) {
        if let Unblocking::Waiting(mut unblock) = std::mem::take(self) {
            unblock.complete(result);
            *self = Unblocking::Done(unblock);
        }
    }

    /// Sends the reply, if the blocking command has completed.
    pub(crate) fn finish(&mut self) {
        if let Unblocking::Done(_) = self {
            *self = Unblocking::None;
        }
    }
}
