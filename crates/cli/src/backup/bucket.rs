//! The files of a backup in object storage, for the blocking code of the command line.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rkv_backup::{BackupError, Store, Version};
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
    /// The version of each small object that this process has last read or written, by name.
    versions: Mutex<BTreeMap<String, Version>>,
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
        Bucket::of(Store::open(location)?)
    }

    pub(super) fn of(store: Store) -> Result<Arc<Bucket>, Failure> {
        Ok(Arc::new(Bucket {
            store,
            runtime: runtime()?,
            versions: Mutex::default(),
        }))
    }

    /// Returns the names of the objects, and of the prefixes of deeper objects.
    pub(super) fn list(&self) -> Result<Vec<String>, Failure> {
        let listing = self.runtime.block_on(self.store.list(""))?;
        Ok([listing.objects, listing.prefixes].concat())
    }

    /// Returns a small object, or `None` if it does not exist.
    pub(super) fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let request = self.store.get(name, MAX_MANIFEST_BYTES);
        match self.runtime.block_on(request) {
            Ok((bytes, version)) => {
                self.versions.lock().insert(name.to_owned(), version);
                Ok(Some(bytes))
            }
            Err(BackupError::Missing(_)) => {
                self.versions.lock().remove(name);
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Creates or replaces a small object. Fails if another process has written it since this one
    /// last read or wrote it.
    pub(super) fn replace(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let expected = self.versions.lock().get(name).cloned();
        let request = self.store.put_if(name, bytes, expected);
        let version = self.runtime.block_on(request)?;
        self.versions.lock().insert(name.to_owned(), version);
        Ok(())
    }

    pub(super) fn delete(&self, names: &[String]) -> Result<(), Failure> {
        Ok(self.runtime.block_on(self.store.delete(names))?)
    }

    pub(super) fn upload(&self, name: &str, source: impl Read) -> Result<(), Failure> {
        Ok(self.runtime.block_on(self.store.upload(name, source))?)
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
