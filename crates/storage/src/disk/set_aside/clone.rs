//! Fills a directory with a store's files, using hard links wherever that is safe.
//!
//! Tables and blob files never change, and manifests are replaced by renaming. WAL segments are
//! linked too, because recovery does not reuse a file that has a second name.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{AWAITS_REBUILD, CAUSE, Successor};
use crate::disk::files::sync_named_dir;
use crate::disk::names::{STRAY, TRASH, TREE, WAL};
use crate::error::at;

/// A larger file at the top of a storage directory is not one of rkv's.
const MAX_RECORD_BYTES: u64 = 16 << 20;

/// Maximum depth of subdirectories, which ends a cycle of symbolic links.
const MAX_DEPTH: usize = 16;

const CHUNK_BYTES: usize = 64 << 10;

/// Puts `file` into `staging_dir` under the path `relative`.
pub(super) fn file(file: &Path, staging_dir: &Path, relative: &Path) -> io::Result<()> {
    let target = staging_dir.join(relative);
    fs::create_dir_all(target.parent().unwrap_or(staging_dir))?;
    link(file, &target)?;
    let mut dirs = relative.ancestors().skip(1);
    dirs.try_for_each(|dir| sync_named_dir(&staging_dir.join(dir)))
}

/// Puts the files of the store in `storage_dir` into `staging_dir`.
pub(super) fn store(
    storage_dir: &Path,
    staging_dir: &Path,
    successor: Successor,
) -> io::Result<()> {
    directory(storage_dir, staging_dir, Path::new(""), successor)
}

fn directory(
    root: &Path,
    staging_dir: &Path,
    relative: &Path,
    successor: Successor,
) -> io::Result<()> {
    let dir = root.join(relative);
    for entry in fs::read_dir(&dir).map_err(at(&dir))? {
        let relative = relative.join(entry.map_err(at(&dir))?.file_name());
        let (from, to) = (root.join(&relative), staging_dir.join(&relative));
        if !has_data(&relative) {
            continue;
        }
        let metadata = match from.metadata() {
            Err(_) if from.is_symlink() => continue,
            metadata => metadata.map_err(at(&from))?,
        };
        if metadata.is_dir() && relative.iter().count() < MAX_DEPTH {
            fs::create_dir(&to).map_err(at(&to))?;
            directory(root, staging_dir, &relative, successor)?;
        } else if metadata.is_file() {
            let cloned = match may_change(&relative, metadata.len(), successor) {
                true => copy_file(&from, &to),
                false => link(&from, &to),
            };
            cloned.map_err(at(&from))?;
        }
    }
    sync_named_dir(&staging_dir.join(relative))
}

/// Returns `false` for the entries that salvaging the store does not need.
fn has_data(relative: &Path) -> bool {
    let mut others = [
        STRAY,
        TRASH,
        CAUSE,
        AWAITS_REBUILD,
        crate::disk::ballast::BALLAST,
    ]
    .into_iter();
    let extension = relative.extension().unwrap_or_default();
    !(others.any(|name| relative == Path::new(name))
        || relative.ends_with("lost+found")
        || relative.starts_with(WAL) && (extension == "spare" || extension == "draft"))
}

/// Returns whether the live store may modify a file in place.
fn may_change(relative: &Path, bytes: u64, successor: Successor) -> bool {
    let extension = relative.extension().unwrap_or_default();
    if relative.iter().count() == 1 {
        // Records of losses, which outlive the engine.
        bytes <= MAX_RECORD_BYTES
    } else if successor == Successor::EmptyStore || relative.starts_with(TREE) {
        false
    } else if relative.starts_with(WAL) {
        extension.is_empty()
    } else {
        !relative.starts_with("fjall/keyspaces")
    }
}

/// Links a file, or copies it if the file system cannot.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from.canonicalize()?, to).or_else(|_| copy_file(from, to))
}

/// Copies a file durably. Leaves holes for zeros, of which a preallocated journal mostly consists.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, target) = (File::open(from)?, File::create_new(to)?);
    let (mut chunk, zeros) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut offset = 0;
    while let bytes @ 1.. = source.read(&mut chunk)? {
        if chunk[..bytes] != zeros[..bytes] {
            target.write_all_at(&chunk[..bytes], offset)?;
        }
        offset += bytes as u64;
    }
    target.set_len(offset)?;
    target.sync_all()
}
