//! Keeps damaged or outdated data in the directories `storage.set-aside-N`, beside the store.
//!
//! Each directory is laid out like a storage directory. Its file `CAUSE` lists the damage. One without
//! that file is from an earlier version or was too old to merge, and only an operator deletes it.
//! A whole store also has the file `AWAITS_REBUILD`, until it is [released](release).
//!
//! **Invariant:** a directory has its final name only once it is complete and durable.
//!
//! - `clone`: fills a directory with links and copies.
//! - `prune`: deletes the files that are no longer needed.

mod clone;
mod prune;

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::disk::files::{append_lines, remove_all, sync_named_dir};
use crate::disk::headroom;
use crate::disk::lost_file::{lost, record_loss};
use crate::error::{Error, at, data_dir, dir_error};

pub(crate) const CAUSE: &str = "CAUSE";

pub(crate) const AWAITS_REBUILD: &str = "AWAITS_REBUILD";

/// Starts the line of the file `LOST` that names the directory with the previous store.
pub(crate) const KEPT_IN: &str = "the previous store is kept in ";

/// Maximum total size of the released directories. They also get at most 1/16 of the disk.
const MAX_KEPT_BYTES: u64 = 1 << 30;

/// Held while directories are created or pruned.
static CHANGING: Mutex<()> = Mutex::new(());

/// The future of a store that is set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Successor {
    /// The engine stays in use, so the files that it modifies in place are copied.
    SameEngine,
    /// The engine's files are about to be deleted, so all can be linked.
    EmptyStore,
}

/// Returns the directories that were set aside from the store in `dir`, sorted by name.
pub fn folders_set_aside(dir: &Path) -> Vec<PathBuf> {
    let Some(name) = dir.file_name() else {
        return Vec::new();
    };
    let prefix = format!("{}.set-aside-", name.to_string_lossy());
    let entries = fs::read_dir(data_dir(dir)).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name());
    let names = names.filter(|name| name.to_string_lossy().starts_with(&prefix));
    let mut dirs: Vec<PathBuf> = names.map(|name| dir.with_file_name(name)).collect();
    dirs.sort();
    dirs
}

/// Preserves one damaged `file` of the store in `storage_dir`, and returns the directory that has
/// it. The file must no longer be modified, because it is linked if possible.
pub fn keep_file(storage_dir: &Path, file: &Path, cause: &str) -> Result<PathBuf, Error> {
    let _changing = CHANGING.lock();
    let keep = || -> io::Result<PathBuf> {
        let (root, file) = (storage_dir.canonicalize()?, file.canonicalize()?);
        let name = Path::new(file.file_name().unwrap_or_default());
        let relative = file.strip_prefix(root).unwrap_or(name);
        let inode = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
        let has_file =
            |dir: &PathBuf| !is_awaiting(dir) && inode(&dir.join(relative)) == inode(&file);
        if let Some(dir) = own_dirs(storage_dir).into_iter().find(has_file) {
            return append_lines(&dir.join(CAUSE), cause).map(|()| dir);
        }
        let dir = unused_dir(storage_dir);
        publish(storage_dir, &dir, cause, |staging_dir| {
            clone::file(&file, staging_dir, relative)
        })?;
        Ok(dir)
    };
    let failed = |error| format!("failed to set {} aside: {error}", file.display());
    keep().map_err(|error| Error::Broken(failed(error)))
}

/// Records `cause` in the file `LOST` and preserves the whole store in `storage_dir`. Returns the
/// directory that has it.
///
/// Until [`loss_is_known`](crate::loss_is_known) is called, further calls only add their cause to
/// that directory: the store has taken no new data, and recovery may have removed some.
pub fn keep_store(storage_dir: &Path, cause: &str, successor: Successor) -> Result<PathBuf, Error> {
    let _changing = CHANGING.lock();
    let failed = |error| dir_error(storage_dir, format!("failed to set it aside: {error}"));
    let recorded = lost(storage_dir)?.unwrap_or_default();
    let names = recorded.lines().filter_map(|it| it.strip_prefix(KEPT_IN));
    let mut dirs = names.map(|name| storage_dir.with_file_name(name));
    if let Some(dir) = dirs.find(|dir| is_awaiting(dir)) {
        record_loss(storage_dir, cause)?;
        append_lines(&dir.join(CAUSE), cause).map_err(failed)?;
        return Ok(dir);
    }
    let dir = unused_dir(storage_dir);
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    record_loss(storage_dir, &format!("{cause}\n{KEPT_IN}{name}"))?;
    publish_store(storage_dir, &dir, cause, successor).map_err(failed)?;
    Ok(dir)
}

/// Preserves a closed store that stays in use but is about to lose data, unless a copy for the same
/// `cause` awaits its release. Records no loss.
#[doc(hidden)]
pub fn keep_copy(storage_dir: &Path, cause: &str) -> io::Result<()> {
    let _changing = CHANGING.lock();
    let is_copy = |dir: &PathBuf| {
        is_awaiting(dir) && fs::read_to_string(dir.join(CAUSE)).is_ok_and(|it| it.trim() == cause)
    };
    if own_dirs(storage_dir).iter().any(is_copy) {
        return Ok(());
    }
    publish_store(
        storage_dir,
        &unused_dir(storage_dir),
        cause,
        Successor::SameEngine,
    )
}

/// Renames a closed store, and returns its new path. Only an operator deletes it. If it
/// `may_be_needed` by the peers, it [awaits the rebuild](awaits_rebuild).
#[doc(hidden)]
pub fn move_store(storage_dir: &Path, may_be_needed: bool) -> io::Result<PathBuf> {
    let _changing = CHANGING.lock();
    // An operator may have put back a store that was set aside.
    remove_all(&storage_dir.join(CAUSE))?;
    if may_be_needed {
        File::create(storage_dir.join(AWAITS_REBUILD))?;
    }
    sync_named_dir(storage_dir)?;
    let dir = unused_dir(storage_dir);
    fs::rename(storage_dir, &dir)?;
    sync_named_dir(data_dir(&dir))?;
    Ok(dir)
}

fn publish_store(
    storage_dir: &Path,
    dir: &Path,
    cause: &str,
    successor: Successor,
) -> io::Result<()> {
    publish(storage_dir, dir, cause, |staging_dir| {
        File::create(staging_dir.join(AWAITS_REBUILD))?;
        clone::store(storage_dir, staging_dir, successor)
    })
}

/// Returns whether a whole store was set aside, and has been neither released nor deleted.
pub fn awaits_rebuild(storage_dir: &Path) -> bool {
    own_dirs(storage_dir).iter().any(|dir| is_awaiting(dir))
}

/// Deletes the intact files of the stores that were set aside. Call it once their data has been
/// rebuilt. The causes and damaged files of the newest four directories remain, up to 1 GiB or 1/16
/// of the disk. Blocks while it deletes.
pub fn release(storage_dir: &Path) -> Result<(), Error> {
    let _changing = CHANGING.lock();
    let disk_bytes = headroom::space(storage_dir).map_or(u64::MAX, |(_, total)| total);
    let release = || -> io::Result<()> {
        for dir in own_dirs(storage_dir).iter().filter(|dir| is_awaiting(dir)) {
            prune::intact_files(dir).map_err(at(dir))?;
            fs::remove_file(dir.join(AWAITS_REBUILD)).map_err(at(dir))?;
            sync_named_dir(dir)?;
        }
        prune::oldest(&own_dirs(storage_dir), MAX_KEPT_BYTES.min(disk_bytes / 16))
    };
    release().map_err(|error| Error::Broken(format!("failed to prune {error}")))
}

fn is_awaiting(dir: &Path) -> bool {
    dir.join(AWAITS_REBUILD).exists()
}

fn sibling(storage_dir: &Path, suffix: &str) -> PathBuf {
    let mut name = storage_dir.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    storage_dir.with_file_name(name)
}

fn number(dir: &Path) -> Option<u32> {
    let name = dir.file_name()?.to_string_lossy();
    name.rsplit_once('-')?.1.parse().ok()
}

/// Returns the directories that this module has created, oldest first.
fn own_dirs(storage_dir: &Path) -> Vec<PathBuf> {
    let mut dirs = folders_set_aside(storage_dir);
    dirs.retain(|dir| number(dir).is_some() && (dir.join(CAUSE).exists() || is_awaiting(dir)));
    dirs.sort_by_key(|dir| number(dir));
    dirs
}

/// Returns a name with a higher number than all existing ones, so that numbers give the age.
fn unused_dir(storage_dir: &Path) -> PathBuf {
    let dirs = folders_set_aside(storage_dir);
    let last = dirs.iter().filter_map(|dir| number(dir)).max();
    let number = u64::from(last.unwrap_or(0)) + 1;
    sibling(storage_dir, &format!(".set-aside-{number}"))
}

/// Creates `dir` atomically, with the files that `fill` puts into its draft.
fn publish(
    storage_dir: &Path,
    dir: &Path,
    cause: &str,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let staging_dir = sibling(storage_dir, ".set-aside.new");
    remove_all(&staging_dir)?;
    let build = || {
        let created = DirBuilder::new().mode(0o700).create(&staging_dir);
        created.map_err(at(&staging_dir))?;
        fill(&staging_dir)?;
        append_lines(&staging_dir.join(CAUSE), cause)?;
        fs::rename(&staging_dir, dir).map_err(at(dir))
    };
    // The disk may be full.
    build().inspect_err(|_| drop(remove_all(&staging_dir)))?;
    sync_named_dir(data_dir(dir))
}

#[cfg(test)]
mod tests;
