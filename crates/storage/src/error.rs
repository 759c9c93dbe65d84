//! The errors of a store.

use std::any::Any;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::backend_kind::BackendKind;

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

    /// Returns the message without the generic prefix of [`Error::Broken`].
    pub(crate) fn reason(&self) -> String {
        match self {
            Error::Broken(reason) => reason.clone(),
            error => error.to_string(),
        }
    }

    /// Classifies an I/O error on an engine's files.
    pub(crate) fn from_io(error: &std::io::Error) -> Error {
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

/// Returns a closure for `map_err` that adds `path` to the text of an error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns a closure for `map_err` that classifies an error and names the file.
pub(crate) fn in_file(path: &Path) -> impl Fn(io::Error) -> Error + '_ {
    move |error| match error.kind() {
        ErrorKind::NotFound => Error::Corrupt(format!("{} is missing", path.display())),
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            Error::Corrupt(format!("{} is corrupt: {error}", path.display()))
        }
        _ => Error::Broken(format!("failed to read {}: {error}", path.display())),
    }
}

/// Returns the error for a directory or file that cannot be used.
pub(crate) fn dir_error(dir: &Path, reason: impl ToString) -> Error {
    Error::Folder {
        dir: dir.to_owned(),
        why: reason.to_string(),
    }
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no message")
}

/// The reason why a node's storage backend could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The name of a custom backend is not allowed.
    #[error(
        "`{0}` is not a valid name for a custom storage backend: use 1 to 32 lowercase letters, digits, `-` or `_`, and not `memory`, `sled` or `fjall`"
    )]
    InvalidName(String),
    /// The program was built without the Cargo feature of this backend.
    #[error(
        "storage.backend is `{0}`, but this program was built without it: enable the feature `{0}` of rkv-node, or choose another backend"
    )]
    NotBuilt(BackendKind),
    /// `storage.backend` selects a built-in backend, but the program supplies its own.
    #[error(
        "storage.backend is `{configured}`, but this program uses its own backend `{custom}`: remove storage.backend"
    )]
    Conflict {
        /// The value of `storage.backend`.
        configured: BackendKind,
        /// The name of the program's backend.
        custom: String,
    },
    /// The directory was written by another backend.
    #[error("{}", other_backend(dir, holds, wanted))]
    OtherBackend {
        /// The directory.
        dir: PathBuf,
        /// The name of the backend that wrote it.
        holds: String,
        /// The name of the backend that was to open it.
        wanted: String,
    },
    /// A custom engine returned an error or panicked.
    #[error("failed to open the storage backend `{backend}` in {}", dir.display())]
    Engine {
        /// The name of the backend.
        backend: String,
        /// The directory.
        dir: PathBuf,
        /// The engine's error.
        source: io::Error,
    },
    /// The store is damaged, and was opened with [`OnDamage::Refuse`](crate::OnDamage::Refuse).
    #[error(
        "the store in {} is damaged: {cause}; nothing was changed. Restore a backup, or recover the readable data with `rkv salvage {}`",
        dir.display(),
        data_dir(dir).display()
    )]
    Damaged {
        /// The storage directory, which is inside the data directory.
        dir: PathBuf,
        /// Names the damaged files.
        cause: String,
    },
    /// The directory cannot be used, or the first reads or writes failed.
    #[error(transparent)]
    Storage(#[from] Error),
}

impl OpenError {
    /// Converts the error for the functions that open only built-in backends.
    pub(crate) fn into_error(self, dir: &Path) -> Error {
        if let OpenError::OtherBackend { holds, wanted, .. } = &self
            && let Some(error) = other_builtin(dir, holds, wanted)
        {
            return error;
        }
        match self {
            OpenError::Storage(error) => error,
            other => dir_error(dir, other),
        }
    }
}

/// Returns the directory that contains a storage directory.
pub(crate) fn data_dir(storage_dir: &Path) -> &Path {
    let parent = storage_dir.parent();
    let parent = parent.filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Returns the error for a mismatch, or `None` if either backend is a custom one.
fn other_builtin(dir: &Path, holds: &str, wanted: &str) -> Option<Error> {
    Some(Error::OtherBackend {
        dir: dir.to_owned(),
        holds: holds.parse().ok()?,
        wanted: wanted.parse().ok()?,
    })
}

fn other_backend(dir: &Path, holds: &str, wanted: &str) -> String {
    match other_builtin(dir, holds, wanted) {
        Some(error) => error.to_string(),
        None => format!(
            "the storage backend is `{wanted}`, but {} contains `{holds}` data: run a program with that backend, or set node.data_dir to another directory",
            dir.display()
        ),
    }
}
