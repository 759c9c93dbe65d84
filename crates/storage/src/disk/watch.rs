//! Detects that the directory of an open store has been deleted or replaced.
//!
//! Writes to its open files would still succeed, but no later start could find them.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::marker::MARKER;
use crate::error::Error;
use crate::problem::{Problem, ProblemKind};

/// The directory in which a store was opened.
pub(crate) struct DirWatch {
    dir: PathBuf,
    /// Its device and inode number.
    id: Option<(u64, u64)>,
    /// Whether the marker has existed. A new store writes it after it has opened its engine.
    had_marker: AtomicBool,
    is_gone: AtomicBool,
}

fn id_of(dir: &Path) -> Option<(u64, u64)> {
    let metadata = dir.metadata().ok()?;
    Some((metadata.dev(), metadata.ino()))
}

impl DirWatch {
    pub(crate) fn new(dir: &Path) -> DirWatch {
        DirWatch {
            dir: dir.to_owned(),
            id: id_of(dir),
            had_marker: AtomicBool::new(dir.join(MARKER).exists()),
            is_gone: AtomicBool::new(false),
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Checks whether the path still leads to the store. Other I/O errors are left to the engine.
    pub(crate) fn check(&self) {
        let marker = self.dir.join(MARKER).metadata();
        let had_marker = self.had_marker.fetch_or(marker.is_ok(), Ordering::Relaxed);
        let expected = if had_marker {
            marker
        } else {
            self.dir.metadata()
        };
        let is_deleted = expected.is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let is_replaced = id_of(&self.dir).zip(self.id).is_some_and(|(a, b)| a != b);
        self.is_gone
            .store(is_deleted || is_replaced, Ordering::Relaxed);
    }

    /// Returns the error for writes, if the last check did not find the store.
    pub(crate) fn write_error(&self) -> Option<Error> {
        self.is_gone.load(Ordering::Relaxed).then(|| Error::Folder {
            dir: self.dir.clone(),
            why: format!("it or its file {MARKER} has been deleted or replaced"),
        })
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        self.write_error().map(|error| Problem {
            kind: ProblemKind::DiskFailing,
            what: format!(
                "{error}, so new values are rejected. Unless other nodes have the data, run \
                 `rkv backup` before this node stops"
            ),
        })
    }
}
