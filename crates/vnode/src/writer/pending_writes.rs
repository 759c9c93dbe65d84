//! Tracks the writes of a replica from their submission to their result.

use std::collections::VecDeque;

use rkv_storage::{Done, Error};

/// The in-flight writes, each with a continuation `C`. They may complete in any order.
pub(crate) struct PendingWrites<C> {
    /// In token order.
    continuations: VecDeque<(u64, C)>,
    /// Callbacks that wait for all writes up to a token, in token order.
    waiters: Vec<(u64, Done)>,
    failures: u64,
    /// The error of the last write that failed, unless that was an inline one.
    last_error: Option<Error>,
}

impl<C> PendingWrites<C> {
    pub(crate) fn new() -> Self {
        PendingWrites {
            continuations: VecDeque::new(),
            waiters: Vec::new(),
            failures: 0,
            last_error: None,
        }
    }

    /// Adds a write, whose `token` must exceed all earlier ones.
    pub(crate) fn push(&mut self, token: u64, continuation: C) {
        self.continuations.push_back((token, continuation));
    }

    pub(crate) fn oldest_token(&self) -> Option<u64> {
        self.continuations.front().map(|(token, _)| *token)
    }

    /// Returns the number of writes that have failed.
    pub(crate) fn failures(&self) -> u64 {
        self.failures
    }

    /// Counts the failure of an inline write, which was never added.
    pub(crate) fn count_inline_failure(&mut self) {
        self.failures += 1;
        self.last_error = None;
    }

    /// Returns whether the last write that failed has met a full queue, and not a fault.
    pub(crate) fn was_overloaded(&self) -> bool {
        matches!(self.last_error, Some(Error::Busy))
    }

    /// Calls `done` when the writes now in flight have completed, or any write fails before that.
    pub(crate) fn after_all(&mut self, done: Done) {
        match self.continuations.back() {
            Some((token, _)) => self.waiters.push((*token, done)),
            None => done(Ok(())),
        }
    }

    /// Records the result of a write, calls the waiters that it decides, and returns its
    /// continuation if it has one.
    pub(crate) fn complete(&mut self, token: u64, result: &Result<(), Error>) -> Option<C> {
        let index = self.continuations.binary_search_by_key(&token, |it| it.0);
        let write = index.ok().and_then(|it| self.continuations.remove(it));
        let oldest = self.oldest_token().unwrap_or(u64::MAX);
        let is_decided = |it: &(u64, Done)| result.is_err() || it.0 < oldest;
        let decided = self.waiters.partition_point(is_decided);
        for (_, done) in self.waiters.drain(..decided) {
            done(result.clone());
        }
        if let Err(error) = result {
            self.failures += 1;
            self.last_error = Some(error.clone());
        }
        write.map(|(_, continuation)| continuation)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    fn wait(writes: &mut PendingWrites<char>) -> Receiver<bool> {
        let (sender, receiver) = channel();
        writes.after_all(Box::new(move |it| sender.send(it.is_ok()).unwrap()));
        receiver
    }

    #[test]
    fn waiter_needs_all_earlier_writes_and_no_later_one() {
        let mut writes = PendingWrites::new();
        assert_eq!(wait(&mut writes).try_recv(), Ok(true));
        writes.push(1, 'a');
        writes.push(2, 'b');
        let waiter = wait(&mut writes);
        writes.push(3, 'c');
        assert_eq!(writes.complete(2, &Ok(())), Some('b'));
        assert!(waiter.try_recv().is_err());
        assert_eq!(writes.complete(1, &Ok(())), Some('a'));
        assert_eq!(waiter.try_recv(), Ok(true));
        assert_eq!((writes.oldest_token(), writes.failures()), (Some(3), 0));
    }

    #[test]
    fn failed_write_without_continuation_is_counted_and_fails_waiters() {
        let mut writes = PendingWrites::new();
        writes.push(2, 'a');
        let waiter = wait(&mut writes);
        let failure = Err(Error::Broken("injected".to_owned()));
        assert_eq!(writes.complete(1, &failure), None);
        assert_eq!(waiter.try_recv(), Ok(false));
        assert_eq!((writes.oldest_token(), writes.failures()), (Some(2), 1));
    }
}
