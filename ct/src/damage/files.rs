//! Lists, changes and compares the files of a data directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xxhash_rust::xxh3::xxh3_64;

/// The directory of the WAL, relative to a data directory.
pub const WAL: &str = "storage/fjall.log";
/// The directory of the tables, relative to a data directory.
pub const TABLES: &str = "storage/lsm/tables";

/// Size of a WAL record's header: checksum (4), payload length (8) and nonce (8).
const RECORD_HEADER_BYTES: usize = 20;

/// Returns all files below `directory`, in the order of their paths.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let entries = fs::read_dir(directory);
    for entry in entries.with_context(|| format!("failed to list {}", directory.display()))? {
        let path = entry?.path();
        match path.is_dir() {
            true => files.extend(list(&path)?),
            false => files.push(path),
        }
    }
    files.sort();
    Ok(files)
}

/// Returns a hash of each file below `directory`.
pub fn fingerprint(directory: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let hash = |path: PathBuf| Ok((path.clone(), xxh3_64(&fs::read(path)?)));
    list(directory)?.into_iter().map(hash).collect()
}

/// Copies the directory `from` to the new directory `to`, with the permissions.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &target)?,
            false => drop(fs::copy(entry.path(), target)?),
        }
    }
    Ok(())
}

/// Flips one bit of the byte at `offset`. A node may have the file open.
pub fn flip_bit(file: &Path, offset: usize) -> Result<()> {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(file)?, [0]);
    file.read_exact_at(&mut byte, offset as u64)?;
    Ok(file.write_all_at(&[byte[0] ^ 0x10], offset as u64)?)
}

/// Returns the offset of the first occurrence of `marker`.
pub(super) fn find(bytes: &[u8], marker: &str) -> Option<usize> {
    let mut windows = bytes.windows(marker.len());
    windows.position(|window| window == marker.as_bytes())
}

/// Returns whether a file can be read and contains `marker`.
pub fn contains(file: &Path, marker: &str) -> bool {
    fs::read(file).is_ok_and(|bytes| find(&bytes, marker).is_some())
}

/// Flips a bit in the first WAL record that contains `marker`, and returns the segment.
pub fn corrupt_wal_record(data: &Path, marker: &str) -> Result<PathBuf> {
    let (segment, offset) = locate_wal_record(data, marker)?;
    flip_bit(&segment, offset)?;
    Ok(segment)
}

/// Returns the first WAL segment that contains `marker`, and the offset of the marker.
pub fn locate_wal_record(data: &Path, marker: &str) -> Result<(PathBuf, usize)> {
    for file in list(&data.join(WAL))? {
        if file.extension().is_some_and(|it| it == "log")
            && let Some(offset) = find(&fs::read(&file)?, marker)
        {
            return Ok((file, offset));
        }
    }
    anyhow::bail!("no WAL segment of {} contains {marker}", data.display())
}

/// Returns the length of the records of a WAL segment. Zeros, or the records of the file's previous
/// use, may follow them.
pub(super) fn wal_length(segment: &[u8]) -> usize {
    let nonce = segment.get(12..RECORD_HEADER_BYTES);
    let mut length = 0;
    while let Some(header) = segment.get(length..length + RECORD_HEADER_BYTES)
        && Some(&header[12..]) == nonce
        && let Some(payload_bytes) = header[4..].first_chunk().copied().map(u32::from_le_bytes)
    {
        length += RECORD_HEADER_BYTES + payload_bytes as usize;
    }
    length.min(segment.len())
}
