//! Moves foreign files out of an engine's directories, into the directory `stray`.
//!
//! The engines fail, panic or delete a file when they meet an unexpected name in some of their
//! directories. Files that they ignore stay in place. A file that is named like a table but is in no
//! manifest cannot be told from the leftover of a crash, and the engine deletes it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::marker::DirContents;
use crate::backend_kind::BackendKind;
use crate::disk::files::remove_all;
use crate::disk::names::{STRAY, TRASH, TREE, TREE_DRAFT, WAL};
use crate::disk::set_aside::{AWAITS_REBUILD, CAUSE};
use crate::error::{Error, at, dir_error};

/// Prepares the store in `dir` for its engine. Fails, naming the file, if a stray one cannot be moved.
pub(crate) fn sweep(kind: BackendKind, dir: &Path, contents: &DirContents) -> Result<(), Error> {
    let sweep = || -> io::Result<()> {
        remove_all(&dir.join(TRASH))?;
        sweep_dir(dir, dir, |name, path| match name.to_str() {
            Some(TREE) if !contents.is_upgraded => true,
            Some(TREE | TREE_DRAFT | WAL | "fjall" | "sled") => !path.is_dir(),
            // An operator has moved a store back that was set aside.
            Some(CAUSE | AWAITS_REBUILD) => true,
            _ => false,
        })?;
        match kind {
            BackendKind::Sled => sweep_sled(dir),
            _ => sweep_fjall(dir),
        }
    };
    sweep().map_err(|error| dir_error(dir, error))
}

/// Returns the number that `name` spells, if it is written as the engines write numbers.
pub(crate) fn number_of(name: &OsStr) -> Option<u64> {
    let number: u64 = name.to_str()?.parse().ok()?;
    (*name == *number.to_string()).then_some(number)
}

pub(crate) fn sweep_fjall(root: &Path) -> io::Result<()> {
    sweep_tree(root, &root.join(TREE))?;
    sweep_tree(root, &root.join(TREE_DRAFT))?;
    let database = root.join("fjall");
    sweep_dir(root, &database, |name, path| {
        let extension = path.extension().unwrap_or_default();
        let is_numbered = path.file_stem().and_then(number_of).is_some();
        let is_journal = extension == "jnl" && is_numbered && path.is_file();
        name.to_str().is_none() || extension.eq_ignore_ascii_case("jnl") && !is_journal
    })?;
    let keyspaces = database.join("keyspaces");
    sweep_dir(root, &keyspaces, |name, path| {
        number_of(name).is_none() || !path.is_dir()
    })?;
    for keyspace in entries(&keyspaces)? {
        sweep_tree(root, &keyspace)?;
    }
    // fjall does not open without this file, which has no content.
    let lock = database.join("lock");
    if database.is_dir() && !lock.exists() {
        File::create(&lock).map_err(at(&lock))?;
    }
    Ok(())
}

fn sweep_tree(root: &Path, tree: &Path) -> io::Result<()> {
    sweep_dir(root, tree, |name, path| {
        // lsm-tree takes every such file for an old manifest.
        let name = name.to_string_lossy();
        let number = name.strip_prefix('v').map(|it| number_of(it.as_ref()));
        number.is_some_and(|number| number.is_none() || !path.is_file())
    })?;
    sweep_numbered(root, &tree.join("tables"))?;
    sweep_numbered(root, &tree.join("blobs"))
}

pub(crate) fn sweep_sled(root: &Path) -> io::Result<()> {
    let database = root.join("sled");
    sweep_dir(root, &database, |name, path| {
        let name = name.to_string_lossy();
        let Some(offset) = name.strip_prefix("snap.") else {
            // rkv opens every entry to sync it.
            return !path.is_file() && !["conf", "db", "blobs"].contains(&&*name);
        };
        let offset = offset.strip_suffix(".generating").unwrap_or(offset);
        offset.len() != 16 || u64::from_str_radix(offset, 16).is_err() || !path.is_file()
    })?;
    sweep_numbered(root, &database.join("blobs"))
}

/// Sweeps a directory that must contain only numbered files.
fn sweep_numbered(root: &Path, dir: &Path) -> io::Result<()> {
    sweep_dir(root, dir, |name, path| {
        number_of(name).is_none() || path.is_dir()
    })
}

fn sweep_dir(root: &Path, dir: &Path, is_stray: impl Fn(&OsStr, &Path) -> bool) -> io::Result<()> {
    for path in entries(dir)? {
        let name = path.file_name().unwrap_or_default();
        if is_stray(name, &path) {
            let target = root.join(STRAY);
            let created = fs::create_dir_all(&target).map_err(at(&target));
            move_stray(&path, created.map(|()| target.join(name)))?;
        }
    }
    Ok(())
}

/// Returns the entries of a directory, or none if it does not exist.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => {
            (entries.and_then(|it| it.map(|entry| Ok(entry?.path())).collect())).map_err(at(dir))
        }
    }
}

/// Renames a stray file to `target`, with a number appended if that name is taken.
pub(crate) fn move_stray(path: &Path, target: io::Result<PathBuf>) -> io::Result<()> {
    let rename = |first: PathBuf| {
        let (mut target, mut number) = (first.clone(), 0);
        while target.symlink_metadata().is_ok() {
            number += 1;
            target = first.clone();
            target.as_mut_os_string().push(format!(".{number}"));
        }
        fs::rename(path, &target).map(|()| target)
    };
    let target = target.and_then(rename).map_err(|error| {
        let path = path.display();
        io::Error::other(format!(
            "failed to move the stray file {path} away: {error}; remove it"
        ))
    })?;
    let (path, target) = (path.display(), target.display());
    tracing::warn!("{path} does not belong to the store; moved it to {target}");
    Ok(())
}
