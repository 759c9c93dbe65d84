//! Direct access to the tables and blob files of an open tree, bypassing the block cache.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use lsm_tree::table::writer::LinkedFile;
use lsm_tree::{AbstractTree as _, BlobFile, GlobalTableId, InternalValue, Table, ValueType};
use xxhash_rust::xxh3::Xxh3;

use super::manifest::is_other_blob_file;
use super::tree::Tree;
use crate::engines::fjall::verify::is_damage;

/// Size of the reads with which a file is hashed.
const CHUNK_BYTES: u64 = 256 << 10;

/// Size of an entry in a table's list of blob files.
const LINK_BYTES: usize = 32;

/// Identifies a file of the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileId {
    Table(u64),
    Blob(u64),
}

/// A file of the tree. No compaction deletes it while this exists.
#[derive(Clone)]
pub(super) enum TreeFile {
    Table(Table),
    Blob(BlobFile),
}

impl TreeFile {
    pub(super) fn id(&self) -> FileId {
        match self {
            TreeFile::Table(table) => FileId::Table(table.id()),
            TreeFile::Blob(blob) => FileId::Blob(blob.id()),
        }
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            TreeFile::Table(table) => &table.path,
            TreeFile::Blob(blob) => blob.path(),
        }
    }

    /// Returns whether this is a blob file with the contents of another one.
    pub(super) fn is_misplaced_blob(&self) -> io::Result<bool> {
        match self {
            TreeFile::Table(_) => Ok(false),
            TreeFile::Blob(blob) => is_other_blob_file(blob.path(), blob.id()),
        }
    }

    /// Returns the XXH3 of the whole file according to the manifest.
    pub(super) fn checksum(&self) -> u128 {
        match self {
            TreeFile::Table(table) => table.checksum().into_u128(),
            TreeFile::Blob(blob) => blob.checksum().into_u128(),
        }
    }
}

/// The bytes of a file that may be damaged. A missing file is empty.
pub(super) struct Source {
    file: Option<Arc<File>>,
    pub(super) len: u64,
}

impl Source {
    pub(super) fn open(path: &Path) -> io::Result<Source> {
        match File::open(path) {
            Ok(file) => Source::of(Some(Arc::new(file))),
            Err(error) if is_damage(&error) => Source::of(None),
            Err(error) => Err(error),
        }
    }

    fn of(file: Option<Arc<File>>) -> io::Result<Source> {
        let metadata = file.as_ref().map(|file| file.metadata()).transpose()?;
        let len = metadata.map_or(0, |metadata| metadata.len());
        Ok(Source { file, len })
    }

    pub(super) fn is_missing(&self) -> bool {
        self.file.is_none()
    }

    /// Returns `length` bytes at `offset`, or `None` if they are unreadable or beyond the end.
    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
        let is_within = offset.saturating_add(length as u64) <= self.len;
        let Some(file) = self.file.as_ref().filter(|_| is_within) else {
            return Ok(None);
        };
        let mut bytes = vec![0; length];
        match file.read_exact_at(&mut bytes, offset) {
            Ok(()) => Ok(Some(bytes)),
            Err(error) if is_damage(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Adds the bytes in `start..end` to `hasher`. Returns `false` if some are unreadable.
    pub(super) fn hash(&self, start: u64, end: u64, hasher: &mut Xxh3) -> io::Result<bool> {
        for offset in (start..end).step_by(CHUNK_BYTES as usize) {
            match self.read(offset, CHUNK_BYTES.min(end - offset) as usize)? {
                Some(chunk) => hasher.update(&chunk),
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Asks the operating system to drop its cached pages of `start..end`.
    pub(super) fn evict(&self, start: u64, end: u64) {
        if let Some(file) = &self.file {
            crate::disk::page_cache::evict(file, start..end);
        }
    }

    /// Returns the list of blob files of `table`, whose source this is, or `None` if the list is
    /// malformed. It has no checksum.
    pub(super) fn links(&self, table: &Table) -> io::Result<Option<Vec<LinkedFile>>> {
        let Some(region) = table.regions.linked_blob_files else {
            return Ok(Some(Vec::new()));
        };
        let bytes = self.read(*region.offset(), region.size() as usize)?;
        let link = |mut fields: &[u8]| LinkedFile {
            blob_file_id: fields.get_u64_le(),
            len: fields.get_u64_le() as usize,
            bytes: fields.get_u64_le(),
            on_disk_bytes: fields.get_u64_le(),
        };
        Ok(bytes.and_then(|bytes| {
            let (count, links) = bytes.split_first_chunk()?;
            let is_whole = u32::from_le_bytes(*count) as usize * LINK_BYTES == links.len();
            let (links, _) = links.as_chunks::<LINK_BYTES>();
            is_whole.then(|| links.iter().map(|bytes| link(bytes)).collect())
        }))
    }
}

/// A table's reference to a value in a blob file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pointer {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) stored_bytes: u32,
    pub(super) value_bytes: u32,
}

impl Pointer {
    /// Returns `None` if `entry` is a tombstone or holds its value.
    pub(super) fn of(entry: &InternalValue) -> Option<Pointer> {
        if entry.key.value_type != ValueType::Indirection {
            return None;
        }
        let mut bytes = entry.value.iter();
        let mut varint = || {
            let mut number = 0;
            for (shift, byte) in (0..u64::BITS).step_by(7).zip(&mut bytes) {
                number |= u64::from(byte & 0x7f) << shift;
                if byte & 0x80 == 0 {
                    return Some(number);
                }
            }
            None
        };
        Some(Pointer {
            offset: varint()?,
            file: varint()?,
            stored_bytes: varint()?.try_into().ok()?,
            value_bytes: varint()?.try_into().ok()?,
        })
    }
}

impl Tree {
    /// Returns the current tables in the order in which a read consults them.
    pub(super) fn tables(&self) -> Vec<Table> {
        self.inner
            .current_version()
            .iter_tables()
            .cloned()
            .collect()
    }

    /// Returns the current tables as [`Tree::tables`] does, and then the blob files.
    pub(super) fn files(&self) -> Vec<TreeFile> {
        let version = self.inner.current_version();
        let tables = version.iter_tables().cloned().map(TreeFile::Table);
        let blobs = version.blob_files.iter().cloned().map(TreeFile::Blob);
        tables.chain(blobs).collect()
    }

    pub(super) fn global_id(&self, number: u64) -> GlobalTableId {
        (self.inner.id(), number).into()
    }

    /// Opens `file`. If it has been deleted, the tree's descriptor may still give access to it. A
    /// blob file with the contents of another one counts as missing.
    pub(super) fn source(&self, file: &TreeFile) -> io::Result<Source> {
        if file.is_misplaced_blob()? {
            return Source::of(None);
        }
        let source = Source::open(file.path())?;
        match &self.inner.tree_config().descriptor_table {
            Some(descriptors) if source.is_missing() => Source::of(match file.id() {
                FileId::Table(id) => descriptors.access_for_table(&self.global_id(id)),
                FileId::Blob(id) => descriptors.access_for_blob_file(&self.global_id(id)),
            }),
            _ => Ok(source),
        }
    }

    /// Makes the next read of a file open it again.
    pub(super) fn close_descriptor(&self, id: FileId) {
        if let Some(descriptors) = &self.inner.tree_config().descriptor_table {
            match id {
                FileId::Table(id) => descriptors.remove_for_table(&self.global_id(id)),
                FileId::Blob(id) => descriptors.remove_for_blob_file(&self.global_id(id)),
            }
        }
    }

    /// Returns whether the list of blob files of `table` is well-formed and names only blob files
    /// that exist. lsm-tree's compactions panic or exhaust the memory otherwise.
    pub(super) fn has_valid_links(&self, table: &Table) -> io::Result<bool> {
        if table.regions.linked_blob_files.is_none() {
            return Ok(true);
        }
        let links = Source::open(&table.path)?.links(table)?;
        let version = self.inner.current_version();
        let exists = |link: &LinkedFile| version.blob_files.contains_key(link.blob_file_id);
        // The blob files of a table that has just been replaced may be gone.
        let is_replaced = || version.iter_tables().all(|it| it.id() != table.id());
        Ok(links.is_some_and(|links| links.iter().all(exists)) || is_replaced())
    }
}

/// Converts an error of lsm-tree for the functions that return [`io::Result`].
pub(super) fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::new(ErrorKind::InvalidData, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;
    use crate::engines::fjall::verify::is_corruption;

    #[test]
    fn unreadable_sector_is_damage_and_a_limit_is_not() {
        let is_corrupt = |errno: Errno| is_corruption(&io::Error::from(errno).into());
        assert!([Errno::EIO, Errno::ENOENT].into_iter().all(is_corrupt));
        assert!(![Errno::EMFILE, Errno::ENOSPC].into_iter().any(is_corrupt));
    }
}
