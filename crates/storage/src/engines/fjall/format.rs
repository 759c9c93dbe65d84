//! Distinguishes a corrupt fjall directory from one written by another version.
//!
//! fjall 3.1 and lsm-tree 3.1 return the same errors for both, and they delete files before they
//! check a keyspace's format (`Tree::recover`), so the format is checked here first. The file
//! `version` gives the format of the directory. Each keyspace has a file `current` with the name
//! and checksum of its manifest, and a manifest starts with its format. Unknown content in a
//! manifest with a valid checksum must come from another version.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fjall::LsmError;
use xxhash_rust::xxh3::xxh3_128;

use crate::disk::strays::number_of;
use crate::error::{Error, in_file};

const MAGIC: &[u8] = b"FJL";

/// The directory and manifest format that this version of fjall reads.
const FORMAT: u8 = 3;

/// Fails if `dir` has another format. Modifies nothing.
pub(crate) fn check(dir: &Path) -> Result<(), Error> {
    let version = match std::fs::read(dir.join("version")) {
        Ok(version) => version,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::from_io(&error)),
    };
    match version.strip_prefix(MAGIC) {
        Some([format]) if *format != FORMAT => {
            let detail = format!(
                "its file `version` has format {format} of fjall, this version reads {FORMAT}"
            );
            return Err(unknown(dir, &detail));
        }
        _ => {}
    }
    let check_keyspace = |keyspace: &PathBuf| check_tree(dir, keyspace);
    keyspaces(dir).iter().try_for_each(check_keyspace)
}

/// Fails if the file `version` of a fully created database is missing or corrupt.
pub(crate) fn check_version(dir: &Path) -> Result<(), Error> {
    let path = dir.join("version");
    let version = std::fs::read(&path).map_err(in_file(&path))?;
    match version.strip_prefix(MAGIC) {
        Some([FORMAT, ..]) => Ok(()),
        _ => Err(Error::Corrupt(format!("{} is corrupt", path.display()))),
    }
}

/// Fails, naming `dir`, if the tree in `keyspace` has another format. Modifies nothing.
pub(crate) fn check_tree(dir: &Path, keyspace: &Path) -> Result<(), Error> {
    // Only the oldest format has this file.
    if keyspace.join("version").exists() {
        return Err(unknown(dir, "a keyspace has format 1 of lsm-tree"));
    }
    manifest(keyspace).map_or(Ok(()), |manifest| check_manifest(dir, &manifest))
}

/// Fails, naming `dir`, if an intact manifest has another format.
pub(crate) fn check_manifest(dir: &Path, manifest: &[u8]) -> Result<(), Error> {
    if let [format, ..] = manifest
        && *format != FORMAT
    {
        let detail =
            format!("a keyspace has format {format} of lsm-tree, this version reads {FORMAT}");
        return Err(unknown(dir, &detail));
    }
    Ok(())
}

/// Returns a version mismatch error if `error` was caused by an unknown format. `None` if it is
/// unrelated or caused by corruption.
pub(super) fn version_error(dir: &Path, error: &fjall::Error) -> Option<Error> {
    let fjall::Error::Storage(storage) = error else {
        return None;
    };
    let is_unknown = match storage {
        LsmError::InvalidVersion(_) => true,
        // A block's type is read before its checksum is verified, so it may be corrupt.
        LsmError::InvalidTag((tag, _)) => *tag != "BlockType",
        _ => false,
    };
    let are_intact = || {
        keyspaces(dir)
            .iter()
            .all(|keyspace| manifest(keyspace).is_some())
    };
    (is_unknown && are_intact()).then(|| unknown(dir, &storage.to_string()))
}

fn unknown(dir: &Path, detail: &str) -> Error {
    Error::Folder {
        dir: dir.to_owned(),
        why: format!(
            "another version of rkv wrote it ({detail}); start that version, or set node.data_dir to another directory"
        ),
    }
}

/// Returns the directories of the fully created keyspaces.
fn keyspaces(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("keyspaces"));
    let entries = entries.into_iter().flatten().flatten();
    let paths = entries.map(|path| path.path());
    let paths = paths.filter(|path| path.file_name().and_then(number_of).is_some());
    paths.filter(|path| path.join("current").exists()).collect()
}

/// Returns a keyspace's manifest, or `None` if it is unreadable or fails its checksum.
fn manifest(keyspace: &Path) -> Option<Vec<u8>> {
    let current = std::fs::read(keyspace.join("current")).ok()?;
    let (number, rest) = current.split_first_chunk::<8>()?;
    let name = format!("v{}", u64::from_le_bytes(*number));
    let manifest = std::fs::read(keyspace.join(name)).ok()?;
    let is_intact = rest.starts_with(&xxh3_128(&manifest).to_le_bytes());
    is_intact.then_some(manifest)
}
