//! Reads a closed lsm-tree without changing its directory.
//!
//! Opening a tree deletes the files that its manifest does not list, which may be the evidence of
//! damage. A view therefore opens a temporary directory of symbolic links to the listed files.

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::config::PinningPolicy;
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, Config, DescriptorTable, Guard as _, KvSeparationOptions,
    SeqNo,
};
use tempfile::TempDir;

use super::manifest::{Manifest, to_io};
use super::{BLOBS, TABLES};
use crate::backend::{Backend, Batch, Scan, Stats};
use crate::error::{Error, in_file};

const CACHE_BYTES: u64 = 4 << 20;

const MAX_OPEN_FILES: usize = 32;

/// A read-only tree, whose errors name the corrupt file.
#[derive(Clone)]
pub(crate) struct View(Arc<Inner>);

struct Inner {
    tree: AnyTree,
    dir: PathBuf,
    manifest: Manifest,
    /// Declared last, so that the tree closes first.
    _links: TempDir,
}

impl View {
    /// Verifies the manifest and the files' metadata of the tree in `dir`, and opens it. Returns
    /// `None` if neither the system's temporary directory nor `scratch` has room for the links.
    pub(crate) fn open(dir: &Path, has_blobs: bool, scratch: &Path) -> Result<Option<View>, Error> {
        let manifest = Manifest::verify(dir)?;
        let links = link(dir, &manifest, &std::env::temp_dir());
        let Ok(links) = links.or_else(|_| link(dir, &manifest, scratch)) else {
            return Ok(None);
        };
        let tree = Config::new(links.path(), Default::default(), Default::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(MAX_OPEN_FILES))))
            .with_kv_separation(has_blobs.then(KvSeparationOptions::default))
            .filter_block_pinning_policy(PinningPolicy::all(false))
            .index_block_pinning_policy(PinningPolicy::all(false))
            .open();
        // All that this reads has just been verified, so an error does not prove corruption.
        let failed = |error| Error::Broken(format!("failed to open {}: {error}", dir.display()));
        Ok(Some(View(Arc::new(Inner {
            tree: tree.map_err(|error| failed(to_io(error)))?,
            dir: dir.to_owned(),
            manifest,
            _links: links,
        }))))
    }

    /// Converts the error of a read of `start..=end`. Finds the corrupt file by its checksum.
    fn explain(&self, error: lsm_tree::Error, start: &[u8], end: &[u8]) -> Error {
        let (inner, error) = (&self.0, to_io(error));
        let version = inner.tree.current_version();
        let tables = version.iter_tables().filter(|table| {
            let keys = &table.metadata.key_range;
            **keys.min() <= *end && *start <= **keys.max()
        });
        let ids: Vec<u64> = tables.map(|table| table.id()).collect();
        let tables = inner.manifest.tables.iter();
        let tables = tables.filter(|table| ids.contains(&table.id));
        let mut files = tables.chain(&inner.manifest.blobs);
        match files.find(|file| file.is_intact().is_ok_and(|is_intact| !is_intact)) {
            Some(file) => in_file(&file.path)(io::Error::new(io::ErrorKind::InvalidData, error)),
            None => in_file(&inner.dir)(error),
        }
    }
}

/// Creates a directory in `parent` with links to the files of the tree in `dir`.
fn link(dir: &Path, manifest: &Manifest, parent: &Path) -> io::Result<TempDir> {
    let links = TempDir::with_prefix_in("rkv-view-", parent)?;
    for subdirectory in [TABLES, BLOBS] {
        std::fs::create_dir(links.path().join(subdirectory))?;
    }
    let files = manifest.tables.iter().chain(&manifest.blobs);
    let current = dir.join("current");
    for path in files.map(|it| &it.path).chain([&manifest.path, &current]) {
        let relative = path.strip_prefix(dir).map_err(io::Error::other)?;
        symlink(std::path::absolute(path)?, links.path().join(relative))?;
    }
    Ok(links)
}

impl Backend for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.0.tree.get(key, SeqNo::MAX);
        let value = value.map_err(|error| self.explain(error, key, key))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn apply(&self, _: &Batch) -> Result<(), Error> {
        Err(Error::Closed)
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let entries = self.0.tree.range(start..end, SeqNo::MAX, None);
        let (view, start, end) = (self.clone(), start.to_vec(), end.to_vec());
        Box::new(entries.map(move |entry| match entry.into_inner() {
            Ok((key, value)) => Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value))),
            Err(error) => Err(view.explain(error, &start, &end)),
        }))
    }

    fn stats(&self) -> Stats {
        Stats::default()
    }
}
