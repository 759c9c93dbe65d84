//! Reads, writes and locks the files of a location, which is a directory or a prefix in a bucket.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind::{NotADirectory, NotFound, QuotaExceeded, StorageFull};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rkv_config::backup::Location;
use rkv_server::data_dir::permissions;

use super::bucket::Bucket;
use super::lease::{Lease, LeaseTimes};
use super::manifest::MAX_MANIFEST_BYTES;
use crate::failure::{Failure, Kind};

/// The file or object on which writers exclude each other.
pub(super) const LOCK: &str = "lock";
/// The name under which a directory receives a manifest before it is complete.
const TEMPORARY_MANIFEST: &str = "manifest.new";

/// The files of a location.
#[derive(Debug, Clone)]
pub(super) struct Storage {
    /// The directory, or the URL of `bucket`.
    path: PathBuf,
    bucket: Option<Arc<Bucket>>,
}

/// The exclusive right to write to a location, until it is dropped.
#[derive(Debug)]
pub(super) enum Lock {
    File(File),
    Lease(Lease),
}

impl Lock {
    /// Fails if another process has taken over, because this one has stalled.
    pub(super) fn confirm(&self) -> Result<(), Failure> {
        match self {
            Lock::File(_) => Ok(()),
            Lock::Lease(lease) => lease.renew(),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file would not suffice while a child process that is starting has a copy of
        // the descriptor. It does release the lock after an error.
        if let Lock::File(file) = self {
            let _ = file.unlock();
        }
    }
}

/// Converts an I/O error on `path` into a failure.
pub(super) fn io_failure(path: &Path, error: &io::Error) -> Failure {
    let mut text = format!("{}: {error}", path.display());
    if matches!(error.kind(), StorageFull | QuotaExceeded) {
        text += ". Free space; `rkv backup DIR --prune --keep N` deletes the older generations";
    }
    Failure::new(Kind::Internal, "folder", text)
}

pub(super) fn corrupt(path: &Path, problem: &str) -> Failure {
    let text = format!("{} is corrupt: {problem}", path.display());
    Failure::new(Kind::Refused, "damaged", text)
}

pub(super) fn missing(path: &Path) -> Failure {
    let text = format!("{} is missing", path.display());
    Failure::new(Kind::Refused, "damaged", text)
}

pub(super) fn in_use(path: &Path) -> Failure {
    let text = format!("another backup is being written into {}", path.display());
    Failure::new(Kind::Refused, "in_use", text)
}

/// Opens a file, unless it is a pipe or a device, which could block or never end.
fn open_regular(path: &Path) -> io::Result<File> {
    match path.metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("not a regular file")),
    }
}

impl Storage {
    /// Neither reads nor creates the location.
    pub(super) fn open(location: &Location) -> Result<Storage, Failure> {
        match location {
            Location::Directory(path) => Ok(Storage::directory(path)),
            Location::S3 { .. } => Ok(Storage {
                path: PathBuf::from(location.to_string()),
                bucket: Some(Bucket::open(location)?),
            }),
        }
    }

    pub(super) fn directory(path: &Path) -> Storage {
        Storage {
            path: path.to_owned(),
            bucket: None,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates the location if necessary, and locks it. Fails if another process has the lock.
    pub(super) fn lock(&self) -> Result<Lock, Failure> {
        if let Some(bucket) = &self.bucket {
            let lease = Lease::acquire(bucket, LeaseTimes::default())?;
            return lease.map(Lock::Lease).ok_or_else(|| in_use(&self.path));
        }
        permissions::create_dir(&self.path).map_err(|error| io_failure(&self.path, &error))?;
        // This fails on a mount point of another user; the files in it are private all the same.
        let _ = permissions::restrict(&self.path);
        let path = self.path_of(LOCK);
        let file = permissions::create_file(&path).map_err(|error| io_failure(&path, &error))?;
        match file.try_lock() {
            Ok(()) => Ok(Lock::File(file)),
            Err(TryLockError::WouldBlock) => Err(in_use(&self.path)),
            Err(TryLockError::Error(error)) => Err(io_failure(&path, &error)),
        }
    }

    /// Returns the names of the files and subdirectories. A location that does not exist has none.
    pub(super) fn list(&self) -> Result<Vec<String>, Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.list();
        }
        let names = fs::read_dir(&self.path).and_then(|entries| {
            entries
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect()
        });
        match names {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
            names => names.map_err(|error| io_failure(&self.path, &error)),
        }
    }

    /// Returns the contents of a manifest or of the index, or `None` if it does not exist.
    pub(super) fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        if let Some(bucket) = &self.bucket {
            return Ok(bucket.read(name)?.map(Vec::from));
        }
        let path = self.path_of(name);
        let failed = |error| io_failure(&path, &error);
        let mut file = match open_regular(&path) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(None),
            file => file.map_err(failed)?,
        };
        if file.metadata().map_err(failed)?.len() > MAX_MANIFEST_BYTES {
            return Err(corrupt(&path, "it is too large for a manifest"));
        }
        let mut text = Vec::new();
        file.read_to_end(&mut text).map_err(failed)?;
        Ok(Some(text))
    }

    /// Replaces a manifest or the index atomically. Makes the files created before it durable too.
    pub(super) fn replace(&self, name: &str, text: String) -> Result<(), Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.replace(name, text.into());
        }
        let (path, temporary) = (self.path_of(name), self.path_of(TEMPORARY_MANIFEST));
        let write = || {
            let mut file = permissions::create_file(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|error| io_failure(&path, &error))
    }

    /// Returns the length of a data file, and a reader.
    pub(super) fn open_file(&self, name: &str) -> io::Result<(u64, Box<dyn Read>)> {
        if let Some(bucket) = &self.bucket {
            let reader = bucket.reader(name)?;
            return Ok((reader.length, Box::new(reader)));
        }
        let file = open_regular(&self.path_of(name))?;
        Ok((file.metadata()?.len(), Box::new(file)))
    }

    /// Creates a data file, and syncs it.
    pub(super) fn create_file(&self, name: &str, source: &mut impl Read) -> Result<(), Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.upload(name, source);
        }
        let path = self.path_of(name);
        let written = permissions::create_file(&path).and_then(|mut file| {
            io::copy(source, &mut file)?;
            file.sync_all()
        });
        written.map_err(|error| io_failure(&path, &error))
    }

    /// Returns the local directory that buffers the next data file.
    pub(super) fn buffer_directory(&self) -> PathBuf {
        match self.bucket {
            Some(_) => std::env::temp_dir(),
            None => self.path.clone(),
        }
    }

    /// Deletes files. Those that do not exist are ignored.
    pub(super) fn delete(&self, names: &[String]) -> Result<(), Failure> {
        if let Some(bucket) = &self.bucket {
            return bucket.delete(names);
        }
        for path in names.iter().map(|name| self.path_of(name)) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != NotFound => return Err(io_failure(&path, &error)),
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_volume_suggests_pruning() {
        let suggests = |kind: io::ErrorKind| {
            let failure = io_failure(Path::new("file"), &kind.into());
            failure.message.contains("--prune")
        };
        assert!(suggests(StorageFull) && suggests(QuotaExceeded) && !suggests(NotFound));
    }
}
