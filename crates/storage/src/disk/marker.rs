//! The file `STORAGE`, which records the format version and the backend of a directory.
//!
//! The subdirectories also tell a built-in backend and its layout, so a damaged or missing file is
//! rewritten from them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use parking_lot::Mutex;

use super::files::replace_file;
use crate::backend_kind::BackendKind;
use crate::disk::names::{CUSTOM, TREE};
use crate::error::{Error, OpenError, at, dir_error};

/// Format version of the directory, store keys and stored values. Version 1 had no WAL, and
/// versions 2 and 3 named WAL segments by number only. They are otherwise identical.
const FORMAT: u32 = 4;

/// Format version from the start of the migration to layout 2. Earlier versions reject it.
const UPGRADED_FORMAT: u32 = 5;

/// Added to either format to [exclude](exclude_old_releases) the releases before 0.7.
const EXCLUSION_OFFSET: u32 = 2;

/// The highest format that this version reads.
pub(crate) const LAST_FORMAT: u32 = UPGRADED_FORMAT + EXCLUSION_OFFSET;

const FIRST_FORMAT: u32 = 1;

pub(crate) const MARKER: &str = "STORAGE";

/// Held while a marker is read and rewritten, so that the migration and the exclusion do not undo
/// each other.
static REWRITE: Mutex<()> = Mutex::new(());

/// The contents of a directory according to its `STORAGE` file.
#[derive(Debug, Clone)]
pub(crate) struct DirContents {
    /// The name of the backend that wrote it.
    backend: Option<String>,
    /// Whether the engine was fully created.
    pub(crate) is_complete: bool,
    /// Whether the migration to layout 2 has started.
    pub(crate) is_upgraded: bool,
    /// Whether a WAL was created, if the backend has one.
    pub(crate) has_wal: bool,
    /// Whether the releases before 0.7 refuse to open it.
    excludes_old_releases: bool,
    /// Whether the file exists but is unreadable.
    is_damaged: bool,
}

impl DirContents {
    /// Returns whether the directory has the file or an engine.
    pub(crate) fn has_files(&self) -> bool {
        self.is_complete || self.backend.is_some()
    }
}

fn read(dir: &Path) -> Result<DirContents, Error> {
    let path = dir.join(MARKER);
    let marker = match fs::read(&path) {
        Ok(marker) => Some(String::from_utf8_lossy(&marker).into_owned()),
        // The store is new, or a crash occurred between creating the engine and writing the file.
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(dir_error(dir, at(&path)(error))),
    };
    let has = |name: &str| dir.join(name).is_dir();
    // Beside a database, a tree's directory without a manifest may be a stray one.
    let has_tree = has(TREE) && (!has("fjall") || dir.join(TREE).join("current").exists());
    let mut disks = [BackendKind::Fjall, BackendKind::Sled].into_iter();
    let kind = disks.find(|kind| has(kind.as_str()) || has_tree);
    let inferred = DirContents {
        backend: kind.map(|kind| kind.to_string()),
        is_complete: marker.is_some(),
        is_upgraded: has_tree,
        has_wal: has_tree,
        excludes_old_releases: false,
        is_damaged: marker.is_some(),
    };
    let words: Vec<&str> = marker.iter().flat_map(|it| it.split_whitespace()).collect();
    let ["rkv-storage", "format", format, ref rest @ ..] = words[..] else {
        return Ok(inferred);
    };
    match (format.parse::<u32>(), rest) {
        (Ok(format), _) if format > LAST_FORMAT => {
            let path = path.display();
            let reason =
                format!("{path} has format {format}, this version reads up to {LAST_FORMAT}");
            Err(dir_error(dir, reason))
        }
        // Any other name beside the files of a built-in engine is corrupt.
        (Ok(format @ FIRST_FORMAT..), ["backend", name])
            if name.parse::<BackendKind>().is_ok() || has(CUSTOM) || kind.is_none() =>
        {
            let is_upgraded = [UPGRADED_FORMAT, LAST_FORMAT].contains(&format);
            Ok(DirContents {
                backend: Some((*name).to_owned()),
                is_complete: true,
                is_upgraded: *name == "fjall" && (is_upgraded || has_tree),
                has_wal: format > FIRST_FORMAT,
                excludes_old_releases: format > UPGRADED_FORMAT,
                is_damaged: false,
            })
        }
        _ => Ok(inferred),
    }
}

/// Fails if a backend other than `backend` wrote `dir`, or may have.
pub(crate) fn check_marker(dir: &Path, backend: &str) -> Result<DirContents, OpenError> {
    let contents = read(dir)?;
    let is_memory = backend == BackendKind::Memory.as_str() && !dir.join(CUSTOM).exists();
    match &contents.backend {
        // There is no data, so the name is corrupt or no longer matters.
        Some(holds) if is_memory && holds.parse::<BackendKind>().is_err() => Ok(contents),
        Some(holds) if holds != backend => Err(OpenError::OtherBackend {
            dir: dir.to_owned(),
            holds: holds.clone(),
            wanted: backend.to_owned(),
        }),
        None if contents.is_damaged && !is_memory => {
            let reason = format!("{} is malformed", dir.join(MARKER).display());
            Err(dir_error(dir, reason).into())
        }
        _ => Ok(contents),
    }
}

/// Returns whether the store in `dir` has started the migration to layout 2.
pub(crate) fn is_upgraded(dir: &Path) -> Result<bool, Error> {
    Ok(read(dir)?.is_upgraded)
}

/// Durably records the start of the migration to layout 2.
pub(crate) fn mark_upgraded(dir: &Path) -> Result<(), Error> {
    write_marker(dir, BackendKind::Fjall.as_str(), true)
}

/// Sets whether the releases before 0.7 refuse to open the store in `dir`, which must be open.
///
/// They check this file before they change anything else in a node's data directory, and no other
/// file tells them that a newer release has written it.
#[doc(hidden)]
pub fn exclude_old_releases(dir: &Path, is_excluding: bool) -> Result<(), Error> {
    let _rewriting = REWRITE.lock();
    let contents = read(dir)?;
    match &contents.backend {
        Some(backend) if contents.is_complete && !contents.is_damaged => {
            write(dir, backend, contents.is_upgraded, is_excluding)
        }
        _ => Err(dir_error(dir, format!("{MARKER} is missing or malformed"))),
    }
}

/// Records the backend and the layout. An exclusion of old releases remains.
pub(crate) fn write_marker(dir: &Path, backend: &str, is_upgraded: bool) -> Result<(), Error> {
    let _rewriting = REWRITE.lock();
    let existing = read(dir).ok();
    if existing.as_ref().is_some_and(|it| it.is_damaged) {
        tracing::warn!("{} is damaged; rewriting it", dir.join(MARKER).display());
    }
    let is_excluding = existing.is_some_and(|it| it.excludes_old_releases);
    write(dir, backend, is_upgraded, is_excluding)
}

fn write(dir: &Path, backend: &str, is_upgraded: bool, is_excluding: bool) -> Result<(), Error> {
    let mut format = if is_upgraded { UPGRADED_FORMAT } else { FORMAT };
    if is_excluding {
        format += EXCLUSION_OFFSET;
    }
    let marker = format!("rkv-storage\nformat {format}\nbackend {backend}\n");
    let path = dir.join(MARKER);
    if fs::read_to_string(&path).is_ok_and(|existing| existing == marker) {
        return Ok(());
    }
    replace_file(dir, MARKER, marker.as_bytes()).map_err(|error| dir_error(dir, at(&path)(error)))
}
