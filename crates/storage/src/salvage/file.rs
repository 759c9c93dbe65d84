//! Reads files that may have bad sectors.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use crate::error::{Error, dir_error};

const SECTOR_BYTES: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// A file that is open for reading. Unreadable sectors read as zeros, which checksums then detect.
pub(crate) struct DamagedFile {
    file: File,
    pub(crate) bytes: u64,
}

/// Returns the paths in a directory, sorted; none if it does not exist.
pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| dir_error(dir, error))?,
    };
    let paths: Result<Vec<_>, _> = entries.map(|entry| entry.map(|it| it.path())).collect();
    let mut paths = paths.map_err(|error| dir_error(dir, error))?;
    paths.sort();
    Ok(paths)
}

/// Returns the contents of a file; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    Ok(DamagedFile::open(path)?.map(|file| file.read(0, usize::MAX)))
}

impl DamagedFile {
    /// Returns `None` if there is no such file. Other errors, such as missing permissions, are not
    /// damage.
    pub(crate) fn open(path: &Path) -> Result<Option<DamagedFile>, Error> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| dir_error(path, error))?,
        };
        let metadata = file.metadata().map_err(|error| dir_error(path, error))?;
        let bytes = metadata.len();
        Ok(metadata.is_file().then_some(DamagedFile { file, bytes }))
    }

    /// Returns up to `length` bytes. The result is shorter only at the end of the file.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; self.bytes.saturating_sub(offset).min(length as u64) as usize];
        if self.file.read_exact_at(&mut bytes, offset).is_err() {
            let offsets = (offset..).step_by(SECTOR_BYTES);
            for (sector, at) in bytes.chunks_mut(SECTOR_BYTES).zip(offsets) {
                if self.file.read_exact_at(sector, at).is_err() {
                    sector.fill(0);
                }
            }
        }
        bytes
    }

    pub(crate) fn copy_to(&self, path: &Path) -> std::io::Result<()> {
        let target = File::create(path)?;
        let mut offsets = (0..self.bytes).step_by(CHUNK_BYTES);
        offsets.try_for_each(|offset| target.write_all_at(&self.read(offset, CHUNK_BYTES), offset))
    }

    /// Returns the checksum of the whole file, as a manifest records it.
    pub(crate) fn checksum(&self) -> u128 {
        let mut hasher = Xxh3::new();
        for offset in (0..self.bytes).step_by(CHUNK_BYTES) {
            hasher.update(&self.read(offset, CHUNK_BYTES));
        }
        hasher.digest128()
    }
}
