//! The files of a WAL: their names, preallocation and reuse.
//!
//! A segment's file is named `N.NONCE.log`, where `N` is the segment number. A file awaiting reuse
//! is named `N.spare` after its last segment; `0.spare` has never been used. The nonce is random
//! and never exposed, so neither old file contents nor client data can pass for a record of the
//! segment. `N.log` is the legacy format, in which the nonce equals the number and there are no
//! marks. A file name is synced before anything depends on it.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::disk::files::sync_dir;
use crate::disk::strays;
use crate::error::at;

/// Files are preallocated in chunks of this size. After each chunk the thread sleeps for
/// [`PAUSE_FACTOR`] times as long as the chunk took, to leave the disk to other writes.
const CHUNK_BYTES: usize = 256 << 10;
const PAUSE_FACTOR: u32 = 3;

/// Size of the writes within a chunk. Linux caches a file in units as large as the writes that
/// created them, and each later sync of a small record has to process its whole unit.
const WRITE_BYTES: usize = 32 << 10;

const LOG: &str = "log";
const SPARE: &str = "spare";
const DRAFT: &str = "draft";
const DAMAGED: &str = "damaged";
const STRAY: &str = "stray";

/// No segment has a higher number, so that counting on from any file cannot overflow.
const MAX_NUMBER: u64 = u64::MAX / 2;

/// The segment number of a spare file that has never been used.
const UNUSED: u64 = 0;

/// Identifies a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) number: u64,
    pub(super) nonce: u64,
}

impl Name {
    fn random(number: u64) -> Name {
        let nonce = RandomState::new().build_hasher().finish();
        Name { number, nonce }
    }

    /// Parses a file name without its extension.
    fn parse(name: &str) -> Option<Name> {
        let Some((number, nonce)) = name.split_once('.') else {
            let number = name.parse().ok()?;
            let nonce = number;
            return Some(Name { number, nonce });
        };
        Some(Name {
            number: number.parse().ok()?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        })
    }

    /// Returns whether the segment has the legacy format, which has no marks and a predictable
    /// nonce.
    pub(super) fn is_legacy(self) -> bool {
        self.nonce == self.number
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        let Name { number, nonce } = self;
        match self.is_legacy() {
            true => dir.join(format!("{number}.{LOG}")),
            false => dir.join(format!("{number}.{nonce:016x}.{LOG}")),
        }
    }
}

/// Creates the file of a new segment, from a spare file if there is one.
pub(super) fn create(dir: &Path, number: u64) -> io::Result<(Name, File)> {
    let name = Name::random(number);
    let path = name.path(dir);
    match spares(dir)?.last() {
        Some(spare) => std::fs::rename(numbered_path(dir, *spare, SPARE), &path)?,
        None => drop(File::create_new(&path)?),
    }
    let file = OpenOptions::new().write(true).open(&path)?;
    sync_dir(dir)?;
    Ok((name, file))
}

/// Returns the path of a spare or draft file.
fn numbered_path(dir: &Path, number: u64, extension: &str) -> PathBuf {
    dir.join(format!("{number}.{extension}"))
}

/// Creates the WAL directory durably.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    dir.parent().map_or(Ok(()), sync_dir)
}

/// Preallocates a spare file of `bytes`, unless one exists or `should_continue` returns false. A
/// failure is harmless. The file is synced chunk by chunk, so that a sync of the active segment
/// waits for at most one chunk.
pub(super) fn prepare(
    dir: &Path,
    bytes: u64,
    should_continue: impl Fn() -> bool,
) -> io::Result<()> {
    if !spares(dir)?.is_empty() {
        return Ok(());
    }
    let temporary = numbered_path(dir, UNUSED, DRAFT);
    let write = || -> io::Result<bool> {
        let file = File::create(&temporary)?;
        let chunk = vec![0; usize::try_from(bytes).map_or(CHUNK_BYTES, |all| all.min(CHUNK_BYTES))];
        let mut written = 0;
        while written < bytes {
            if !should_continue() {
                return Ok(false);
            }
            let next = &chunk[..chunk.len().min((bytes - written) as usize)];
            let begun = Instant::now();
            for part in next.chunks(WRITE_BYTES) {
                file.write_all_at(part, written)?;
                written += part.len() as u64;
            }
            file.sync_data()?;
            std::thread::sleep(begun.elapsed() * PAUSE_FACTOR);
        }
        std::fs::rename(&temporary, numbered_path(dir, UNUSED, SPARE))?;
        sync_dir(dir)?;
        Ok(true)
    };
    let is_prepared = write();
    if !matches!(is_prepared, Ok(true)) {
        remove_draft(dir);
    }
    is_prepared.map(drop)
}

/// Deletes a partially preallocated file.
pub(super) fn remove_draft(dir: &Path) {
    let _ = std::fs::remove_file(numbered_path(dir, UNUSED, DRAFT));
}

/// Returns the entries with the extension `extension` whose names this module could have chosen.
fn entries(dir: &Path, extension: &str) -> io::Result<Vec<(Name, PathBuf)>> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(at(dir))? {
        let path = entry.map_err(at(dir))?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        let is_canonical = |name: &Name| match extension {
            LOG => path == name.path(dir),
            _ => path == numbered_path(dir, name.number, extension),
        };
        let name = stem.and_then(Name::parse).filter(is_canonical);
        let name = name.filter(|name| name.number <= MAX_NUMBER);
        entries.extend(name.map(|name| (name, path)));
    }
    Ok(entries)
}

/// Returns the names of all files with the extension `extension`, in ascending order.
fn names(dir: &Path, extension: &str) -> io::Result<Vec<Name>> {
    let files = entries(dir, extension)?.into_iter();
    let files = files.filter(|(_, path)| !path.is_dir());
    let mut names: Vec<Name> = files.map(|(name, _)| name).collect();
    names.sort_unstable();
    Ok(names)
}

/// Renames the directories that are named like spare files, and would block their creation.
pub(super) fn move_impostors(dir: &Path) -> io::Result<()> {
    let impostors = entries(dir, SPARE)?.into_iter();
    let mut impostors = impostors.filter(|(_, path)| path.is_dir());
    impostors.try_for_each(|(_, path)| move_stray(&path))
}

/// Gives a file a name that the WAL ignores.
pub(super) fn move_stray(path: &Path) -> io::Result<()> {
    let mut target = path.to_owned();
    target.as_mut_os_string().push(format!(".{STRAY}"));
    strays::move_stray(path, Ok(target))
}

/// Returns whether a segment's file has a second name, as in a store that was set aside. It must
/// then not be reused.
pub(super) fn is_linked(dir: &Path, log: Name) -> io::Result<bool> {
    Ok(log.path(dir).metadata()?.nlink() > 1)
}

/// Like [`retire`], but leaves an empty spare file instead of the segment's.
pub(super) fn unlink(dir: &Path, log: Name) -> io::Result<()> {
    let spare = numbered_path(dir, log.number, SPARE);
    OpenOptions::new().create(true).append(true).open(spare)?;
    sync_dir(dir)?;
    std::fs::remove_file(log.path(dir))?;
    sync_dir(dir)
}

/// Returns the numbers and paths of the retired segments.
pub(super) fn retired(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let spares = spares(dir)?.into_iter().filter(|spare| *spare != UNUSED);
    Ok(spares
        .map(|spare| (spare, numbered_path(dir, spare, SPARE)))
        .collect())
}

/// Renames a corrupt segment, so that it is kept for inspection but not replayed again.
pub(super) fn quarantine(dir: &Path, log: Name) -> io::Result<()> {
    let path = log.path(dir);
    std::fs::rename(&path, path.with_extension(DAMAGED))?;
    sync_dir(dir)
}

/// Deletes the files kept for reuse. Returns their open handles, which keep their blocks allocated.
pub(super) fn unlink_spares(dir: &Path) -> io::Result<Vec<File>> {
    let unlink = |spare| {
        let path = numbered_path(dir, spare, SPARE);
        let file = File::open(&path)?;
        std::fs::remove_file(path).map(|()| file)
    };
    spares(dir)?.into_iter().map(unlink).collect()
}

/// Returns the total size of the files in `dir`.
pub(super) fn disk_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

pub(super) fn spares(dir: &Path) -> io::Result<Vec<u64>> {
    let spares = names(dir, SPARE)?.into_iter();
    Ok(spares.map(|name| name.number).collect())
}

/// Returns the segments that have not been retired, in order.
pub(super) fn unretired(dir: &Path) -> io::Result<Vec<Name>> {
    names(dir, LOG)
}

/// Returns a segment number higher than any used in `dir`.
pub(super) fn next_number(dir: &Path) -> io::Result<u64> {
    let (logs, spares) = (unretired(dir)?, spares(dir)?);
    let last = logs
        .last()
        .map(|name| name.number)
        .max(spares.last().copied());
    Ok(last.map_or(1, |last| last + 1))
}

/// Turns a segment that has been flushed to the engine into the spare file. The rename is synced,
/// so that a crash cannot bring back a segment whose successor stays retired.
pub(super) fn retire(dir: &Path, log: Name) -> io::Result<()> {
    for spare in spares(dir)? {
        std::fs::remove_file(numbered_path(dir, spare, SPARE))?;
    }
    match std::fs::rename(log.path(dir), numbered_path(dir, log.number, SPARE)) {
        // A segment that was deleted while it was open is no longer needed either.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => sync_dir(dir),
    }
}
