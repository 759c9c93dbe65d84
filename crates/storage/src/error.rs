//! The errors of a store.

use std::path::PathBuf;

use crate::backend::BackendKind;

/// A storage error. Cheap to clone, because one failure is delivered to all jobs of a group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The write queue is full. The write was not applied and can be retried.
    #[error("storage is busy: too many writes are queued")]
    Busy,
    /// The disk is full. The write was not applied and can be retried. Reads and deletes still
    /// work, and writes resume automatically when there is space.
    #[error("the disk is full: this node accepts only reads and deletes until space is freed")]
    Full,
    /// The `memory` backend has reached its limit. The write was not applied and can be retried.
    /// Reads and deletes still work, and writes resume automatically when there is space.
    #[error(
        "memory is full: this node has reached limits.memory_bytes = {most} and accepts only reads and deletes until space is freed"
    )]
    MemoryFull {
        /// The limit in bytes.
        most: u64,
    },
    /// The store is closed. The write was not applied.
    #[error("the store is closed")]
    Closed,
    /// The disk or engine failed. The write may have been applied and may appear after a restart.
    #[error("storage failed: {0}")]
    Broken(String),
    /// The engine's data is corrupt.
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    /// Configuration error: the directory contains data of another backend.
    #[error(
        "storage.backend is `{wanted}`, but {} contains `{holds}` data: change storage.backend back, or set node.data_dir to another directory",
        dir.display()
    )]
    OtherBackend {
        /// The directory.
        dir: PathBuf,
        /// The backend that wrote the directory.
        holds: BackendKind,
        /// The configured backend.
        wanted: BackendKind,
    },
    /// Configuration error: the directory cannot be used.
    #[error("cannot use {}: {why}", dir.display())]
    Folder {
        /// The directory.
        dir: PathBuf,
        /// The reason.
        why: String,
    },
}

impl Error {
    /// Returns whether the failed write may still be visible, now or after a restart.
    pub fn is_maybe_applied(&self) -> bool {
        matches!(self, Error::Broken(_) | Error::Corrupt(_))
    }

    /// Classifies an I/O error on an engine's files.
    pub(crate) fn from_io(error: &std::io::Error) -> Error {
        use std::io::ErrorKind;
        match error.kind() {
            // An engine file is missing, truncated or invalid, or exists unexpectedly.
            ErrorKind::NotFound
            | ErrorKind::UnexpectedEof
            | ErrorKind::InvalidData
            | ErrorKind::AlreadyExists => Error::Corrupt(error.to_string()),
            _ => Error::Broken(error.to_string()),
        }
    }
}
