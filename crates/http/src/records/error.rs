//! The errors of reading and writing records.

use bytes::Bytes;
use rkv_groups::Failure;
use rkv_kv::{Done, KvError};
use tokio::sync::oneshot;

/// A failure to read or write records.
#[derive(Debug)]
pub(crate) enum RecordError {
    /// An error from an eventual keyspace.
    Kv(KvError),
    /// A Raft keyspace has no leader. Nothing was applied.
    NoLeader,
    /// The request may have been applied.
    Unknown,
    /// The request was rejected with this message.
    Refused(String),
    /// The node is shutting down.
    Stopping,
    /// An error, with a description of the operation that it made fail.
    During(String, Box<RecordError>),
}

impl RecordError {
    /// Names the keyspace, and the key if there is one, whose read has failed. An error that names
    /// them already is unchanged.
    pub(super) fn reading(self, keyspace: &str, key: Option<&Bytes>) -> RecordError {
        let operation = match key.map(|key| key.escape_ascii()) {
            _ if matches!(self, RecordError::During(..)) => return self,
            Some(key) => format!("failed to read key '{key}' of keyspace {keyspace}"),
            None => format!("failed to read keyspace {keyspace}"),
        };
        RecordError::During(operation, Box::new(self))
    }

    /// Returns the error for a key whose type changed during every attempt.
    pub(super) fn changes(key: &Bytes) -> RecordError {
        let key = key.escape_ascii();
        RecordError::Refused(format!("the type of key '{key}' keeps changing; try again"))
    }
}

impl From<KvError> for RecordError {
    fn from(error: KvError) -> RecordError {
        RecordError::Kv(error)
    }
}

impl From<Failure> for RecordError {
    fn from(failure: Failure) -> RecordError {
        match failure {
            Failure::NoLeader => RecordError::NoLeader,
            Failure::Unknown => RecordError::Unknown,
            Failure::Refused(text) => RecordError::Refused(text),
        }
    }
}

impl From<(usize, Failure)> for RecordError {
    fn from((_, failure): (usize, Failure)) -> RecordError {
        failure.into()
    }
}

/// Calls `start` with a callback and waits for the result. Fails if the callback is dropped.
pub(super) async fn await_callback<T: Send + 'static>(
    start: impl FnOnce(Done<T>),
) -> Result<T, RecordError> {
    let (sender, receiver) = oneshot::channel();
    // The handler may have been cancelled.
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.await.map_err(|_| RecordError::Stopping)
}
