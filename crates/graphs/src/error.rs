//! Errors in reading results and writing charts.

use std::path::{Path, PathBuf};

/// The reason why the charts could not be produced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory contains no results.
    #[error(
        "{} contains no results: run `rkv bench --test-dir {}` first, or pass the directory of a run",
        .0.display(), .0.display()
    )]
    NoResults(PathBuf),
    /// A result file is malformed.
    #[error(
        "{}: {what}; rerun the benchmark, or remove this file to chart the others",
        file.display()
    )]
    Broken {
        /// The file.
        file: PathBuf,
        /// The location of the error and the expected content.
        what: String,
    },
    /// A file or directory could not be read.
    #[error("failed to read {}: {error}", file.display())]
    Read {
        /// Its path.
        file: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A file or directory could not be written.
    #[error("failed to write {}: {error}; choose another output directory", file.display())]
    Write {
        /// Its path.
        file: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The plotting library failed, which indicates a bug in this crate.
    #[error("failed to render a chart: {0}")]
    Draw(String),
}

impl Error {
    pub(crate) fn broken(file: &Path, problem: impl Into<String>) -> Error {
        Error::Broken {
            file: file.to_owned(),
            what: problem.into(),
        }
    }

    pub(crate) fn read(file: &Path, error: std::io::Error) -> Error {
        Error::Read {
            file: file.to_owned(),
            error,
        }
    }

    pub(crate) fn write(file: &Path, error: impl Into<std::io::Error>) -> Error {
        Error::Write {
            file: file.to_owned(),
            error: error.into(),
        }
    }
}
