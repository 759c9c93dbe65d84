//! Atomic writes of small files: a crash leaves either the old or the new content.
//!
//! A file consists of a magic number with a version, the content length, a BLAKE3 hash of the
//! content, and the content. It is written to a temporary file, synced and renamed, and then the
//! directory is synced.
//!
//! A *mirrored* file has a second copy, `NAME.copy`, so that damage to either is harmless. The copy
//! is written second and read only if the original is unusable, because earlier versions update the
//! original alone.
//!
//! **Invariant:** a file replaces its second copy only if its content is valid for its name. All
//! files share one format, so a checksum does not reveal a misdirected write.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::data_dir::permissions;

const MAGIC: &[u8; 4] = b"rkv\x01";
const HEADER_BYTES: usize = 4 + 8 + 32;

/// Shared by writers. [`restore_pair`] excludes them, so that it overwrites no newer content.
static WRITERS: parking_lot::RwLock<()> = parking_lot::RwLock::new(());

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull => "free 256 MiB on the disk of node.data_dir",
        _ => "check node.data_dir and its permissions",
    }
}

/// A failure to read or write a small file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// An I/O or permission error.
    #[error("failed to access {}: {error}; {}", path.display(), remedy(error))]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The file exists but is corrupt.
    #[error(
        "{} is damaged; restore it, or start the node with an empty node.data_dir and join the \
         cluster again",
        path.display()
    )]
    Damaged {
        /// The corrupt file.
        path: PathBuf,
    },
}

impl FileError {
    /// Returns whether the file is corrupt, or the disk cannot read it.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            FileError::Io { error, .. } => error.raw_os_error() == Some(nix::libc::EIO),
            FileError::Damaged { .. } => true,
        }
    }

    /// Returns a closure for `map_err` that attaches `path` to an I/O error.
    pub fn io(path: &Path) -> impl FnOnce(io::Error) -> FileError + '_ {
        move |error| FileError::Io {
            path: path.to_owned(),
            error,
        }
    }
}

/// Atomically replaces the content of `path`. After an error, the file has either the old or the
/// new content.
pub fn write(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let _shared = WRITERS.read();
    replace(path, content)
}

fn replace(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let temporary = path.with_extension("new");
    // After a failed fsync, the next one on the same file may falsely succeed. Always start with a
    // new file.
    let _ = fs::remove_file(&temporary);
    let written = write_by(&temporary, path, content);
    if written.is_err() {
        // A partial file would only waste space, and the disk may be full.
        let _ = fs::remove_file(&temporary);
    }
    written
}

fn write_by(temporary: &Path, path: &Path, content: &[u8]) -> Result<(), FileError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let file = permissions::file_options().create_new(true).open(temporary);
    let mut file = file.map_err(FileError::io(temporary))?;
    let mut bytes = Vec::with_capacity(HEADER_BYTES + content.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&(content.len() as u64).to_le_bytes());
    bytes.extend_from_slice(blake3::hash(content).as_bytes());
    bytes.extend_from_slice(content);
    file.write_all(&bytes).map_err(FileError::io(temporary))?;
    file.sync_all().map_err(FileError::io(temporary))?;
    fs::rename(temporary, path).map_err(FileError::io(path))?;
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(FileError::io(dir))
}

/// Reads a file written by [`write()`]. Returns `None` if it does not exist, and fails if it is
/// corrupt.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    let mut bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(FileError::io(path)(error)),
    };
    let damaged = || FileError::Damaged {
        path: path.to_owned(),
    };
    if bytes.len() < HEADER_BYTES || bytes[..4] != *MAGIC {
        return Err(damaged());
    }
    let content = bytes.split_off(HEADER_BYTES);
    let length = u64::from_le_bytes(bytes[4..12].try_into().expect("eight bytes"));
    if length != content.len() as u64
        || bytes[12..HEADER_BYTES] != *blake3::hash(&content).as_bytes()
    {
        return Err(damaged());
    }
    Ok(Some(content))
}

/// Returns whether some content belongs in a file.
pub(crate) type Validator<'a> = &'a dyn Fn(&[u8]) -> bool;

/// A [`Validator`] for files that hold a `T`.
pub(crate) fn decodes_as<T: serde::de::DeserializeOwned>(content: &[u8]) -> bool {
    rkv_ring::msgpack::from_slice::<T>(content).is_ok()
}

/// Like [`read`], but invalid content is damage too.
fn read_valid(path: &Path, is_valid: Validator<'_>) -> Result<Option<Vec<u8>>, FileError> {
    match read(path)? {
        Some(content) if !is_valid(&content) => Err(FileError::Damaged {
            path: path.to_owned(),
        }),
        content => Ok(content),
    }
}

/// Returns the path of the second copy of a mirrored file.
pub fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("copy")
}

/// Like [`write()`], for a mirrored file.
pub(crate) fn write_mirrored(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write(path, content)?;
    write(&copy_of(path), content)
}

/// Like [`read`], for a mirrored file. Fails only if neither copy is usable. Changes nothing.
pub(crate) fn read_mirrored(
    path: &Path,
    is_valid: Validator<'_>,
) -> Result<Option<Vec<u8>>, FileError> {
    let read = |path: &Path| read_valid(path, is_valid);
    match read(path) {
        Ok(None) => read(&copy_of(path)),
        Err(error) if error.is_damage() => match read(&copy_of(path)) {
            Ok(Some(content)) => Ok(Some(content)),
            _ => Err(error),
        },
        original => original,
    }
}

/// Like [`read_mirrored`], but also rewrites a copy that is damaged, missing or outdated.
pub(crate) fn heal_mirrored(
    path: &Path,
    is_valid: Validator<'_>,
) -> Result<Option<Vec<u8>>, FileError> {
    let Some(content) = read_mirrored(path, is_valid)? else {
        return Ok(None);
    };
    for file in [path, &copy_of(path)] {
        match read_valid(file, is_valid) {
            Ok(Some(existing)) if existing == content => continue,
            // Both are normal after an earlier version has run.
            Ok(_) if file != path => tracing::info!(
                target: "rkv_server::files",
                "updating {}", file.display()
            ),
            _ => log_restore(file),
        }
        write(file, &content)?;
    }
    Ok(Some(content))
}

/// Restores one of two copies if it is damaged or missing, while their owner may be writing them.
/// Returns the restored copy, if any. Fails if neither is usable, unless neither exists.
pub(crate) fn restore_pair<'a>(
    paths: [&'a Path; 2],
    is_valid: Validator<'_>,
) -> Result<Option<&'a Path>, FileError> {
    let plan = || match paths.map(|path| read_valid(path, is_valid)) {
        [Ok(Some(_)), Ok(Some(_))] | [Ok(None), Ok(None)] => Ok(None),
        [Err(error), _] | [_, Err(error)] if !error.is_damage() => Err(error),
        [Ok(Some(content)), _] => Ok(Some((paths[1], content))),
        [_, Ok(Some(content))] => Ok(Some((paths[0], content))),
        [Err(error), _] | [_, Err(error)] => Err(error),
    };
    if plan()?.is_none() {
        return Ok(None);
    }
    let _exclusive = WRITERS.write();
    let Some((path, content)) = plan()? else {
        return Ok(None);
    };
    log_restore(path);
    replace(path, &content).map(|()| Some(path))
}

/// Logs that `path` is about to be restored.
pub(crate) fn log_restore(path: &Path) {
    let path = path.display();
    tracing::warn!(
        target: "rkv_server::files",
        "{path} is damaged or missing; restoring it from its second copy"
    );
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Flips a bit of a file, truncates it, or deletes it.
    pub(crate) const FAULTS: [fn(&Path); 3] = [
        |path| {
            let mut bytes = fs::read(path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(path, bytes).unwrap();
        },
        |path| fs::write(path, "").unwrap(),
        |path| fs::remove_file(path).unwrap(),
    ];

    #[test]
    fn mirrored_file_survives_damage_to_either_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let heal_mirrored = |path| heal_mirrored(path, &|_| true);
        assert_eq!(heal_mirrored(&path).unwrap(), None);
        write_mirrored(&path, b"old").unwrap();
        // As an earlier version does.
        write(&path, b"new").unwrap();
        assert_eq!(heal_mirrored(&path).unwrap().unwrap(), b"new");
        for fault in FAULTS {
            for file in [&path, &copy_of(&path)] {
                fault(file);
                assert_eq!(heal_mirrored(&path).unwrap().unwrap(), b"new");
                assert_eq!(read(file).unwrap().unwrap(), b"new");
            }
        }
        FAULTS[0](&path);
        FAULTS[2](&copy_of(&path));
        assert!(heal_mirrored(&path).is_err());
    }

    #[test]
    fn truncation_and_bit_flips_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        assert_eq!(read(&path).unwrap(), None);
        write(&path, b"content").unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), b"content");
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            fs::write(&path, &whole[..at]).unwrap();
            assert!(matches!(read(&path), Err(FileError::Damaged { .. })));
            let mut corrupted = whole.clone();
            corrupted[at] ^= 0x10;
            fs::write(&path, &corrupted).unwrap();
            assert!(matches!(read(&path), Err(FileError::Damaged { .. })));
        }
    }
}
