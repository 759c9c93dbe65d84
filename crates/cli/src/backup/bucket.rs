//! The files of a backup in object storage, for the blocking code of the command line.
//!
//! Object stores have no locks. A writer instead replaces the manifest when it starts, and every
//! write of the manifest is conditional. Of two concurrent backups, the earlier one therefore fails
//! without changing the manifest or deleting a file of the later one.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rkv_backup::{BackupError, Listing, Store, Version};
use rkv_config::backup::Location;
use tokio::runtime::Runtime;

use super::manifest::MAX_MANIFEST_BYTES;
use crate::failure::{Failure, Kind};

/// The size of one read. A merge has a reader for each layer.
const READ_BYTES: u64 = 4 << 20;

/// A prefix in a bucket.
#[derive(Debug)]
pub(super) struct Bucket {
    store: Store,
    runtime: Runtime,
    /// The version of the manifest that this process last read or wrote.
    version: Mutex<Option<Version>>,
}

/// Returns a runtime for the requests of a [`Store`].
pub(super) fn runtime() -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(|error| Failure::internal(format!("failed to start a runtime: {error}")))
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        let (kind, reason) = match &error {
            BackupError::Store { .. } => (Kind::Internal, "object_store"),
            BackupError::Missing(_) | BackupError::Corrupt(..) => (Kind::Refused, "damaged"),
            BackupError::TooNew(_) => (Kind::Refused, "too_new"),
            BackupError::Conflict(_) => (Kind::Refused, "in_use"),
            BackupError::Refused(_) => (Kind::Refused, "not_restorable"),
        };
        Failure::new(kind, reason, error.to_string())
    }
}

impl Bucket {
    pub(super) fn open(location: &Location) -> Result<Arc<Bucket>, Failure> {
        Ok(Arc::new(Bucket {
            store: Store::open(location)?,
            runtime: runtime()?,
            version: Mutex::default(),
        }))
    }

    pub(super) fn list(&self) -> Result<Listing, Failure> {
        Ok(self.runtime.block_on(self.store.list(""))?)
    }

    /// Returns the manifest, or `None` if it does not exist.
    pub(super) fn read_manifest(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let (bytes, version) = match self
            .runtime
            .block_on(self.store.get(name, MAX_MANIFEST_BYTES))
        {
            Err(BackupError::Missing(_)) => return Ok(None),
            result => result?,
        };
        *self.version.lock() = Some(version);
        Ok(Some(bytes))
    }

    /// Fails if another process has replaced the manifest.
    pub(super) fn write_manifest(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let mut version = self.version.lock();
        let request = self.store.put_if(name, bytes, version.clone());
        *version = Some(self.runtime.block_on(request)?);
        Ok(())
    }

    /// Deletes files of an earlier listing. Fails if another process has replaced the manifest,
    /// because they could be its files.
    pub(super) fn delete(&self, manifest: &str, names: &[String]) -> Result<(), Failure> {
        let (_, version) = self.runtime.block_on(self.store.head(manifest))?;
        if *self.version.lock() != Some(version) {
            return Err(BackupError::Conflict(self.store.url(manifest)).into());
        }
        Ok(self.runtime.block_on(self.store.delete(names))?)
    }

    pub(super) fn upload(&self, name: &str, file: File) -> Result<(), Failure> {
        Ok(self.runtime.block_on(self.store.upload(name, file))?)
    }

    pub(super) fn reader(self: &Arc<Self>, name: &str) -> io::Result<ObjectReader> {
        let head = self.runtime.block_on(self.store.head(name));
        Ok(ObjectReader {
            bucket: self.clone(),
            name: name.to_owned(),
            offset: 0,
            length: head.map_err(io_error)?.0,
            buffer: Bytes::new(),
        })
    }
}

/// Converts an error for a caller that adds the object's name.
fn io_error(error: BackupError) -> io::Error {
    match error {
        BackupError::Missing(_) => io::ErrorKind::NotFound.into(),
        BackupError::Store { cause, .. } => io::Error::other(cause),
        other => io::Error::other(other),
    }
}

/// Reads an object in ranges, so that a slow consumer does not make a request time out.
pub(super) struct ObjectReader {
    bucket: Arc<Bucket>,
    name: String,
    /// The offset of the first byte after `buffer`.
    offset: u64,
    pub(super) length: u64,
    buffer: Bytes,
}

impl Read for ObjectReader {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        if self.buffer.is_empty() && self.offset < self.length {
            let range = self.offset..self.length.min(self.offset + READ_BYTES);
            let request = self.bucket.store.get_range(&self.name, range);
            self.buffer = self.bucket.runtime.block_on(request).map_err(io_error)?;
            self.offset += self.buffer.len() as u64;
        }
        (&mut self.buffer).reader().read(target)
    }
}
