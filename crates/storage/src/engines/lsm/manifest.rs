//! Verifies the manifest of an lsm-tree and the footers of its files, without changing anything.
//!
//! lsm-tree 3.1 stores the manifest's checksum in `current` but never verifies it, and deletes the
//! files that the manifest does not list. It allocates memory by a file's table of contents before
//! it verifies that, and its errors name no file.
//!
//! ```text
//! current:  manifest number (8) | XXH3 of the manifest (16) | checksum type (1)
//! any file: section... | "TOC!" | count (4) | entry... | trailer
//! entry:    offset (8) | length (8) | name length (2) | name
//! trailer:  "SFA!" | 1 | 0 | XXH3 of the table of contents (16) | its offset (8) | its length (8)
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf;
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{Cache, Checksum, CompressionType, SeqNo, Table};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::engines::fjall::format;
use crate::engines::fjall::verify::is_damage;
use crate::error::{Error, in_file};

const TRAILER_MAGIC: &[u8] = b"SFA!\x01\x00";

const TRAILER_BYTES: u64 = 6 + 16 + 8 + 8;

/// A table of contents has a few short entries.
const MAX_TOC_BYTES: u64 = 64 << 10;

/// Precedes the metadata block of a blob file.
const BLOB_META_MAGIC: &[u8] = b"META";

/// Size of a table's record of one blob file that it refers to.
const BLOB_LINK_BYTES: usize = 4 * 8;

/// The files of a tree.
pub(crate) struct Manifest {
    /// The path of the manifest itself.
    pub(crate) path: PathBuf,
    pub(crate) tables: Vec<TreeFile>,
    pub(crate) blobs: Vec<TreeFile>,
}

/// A table or blob file.
pub(crate) struct TreeFile {
    pub(crate) path: PathBuf,
    pub(crate) id: u64,
    /// 0 for a blob file.
    level: u8,
    /// XXH3 of the whole file.
    checksum: u128,
}

pub(super) fn to_io(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => invalid(error),
    }
}

fn invalid(detail: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, detail.to_string())
}

impl Manifest {
    /// Reads the current manifest of the tree in `dir`, and verifies it and the metadata of its
    /// files. Reads a few blocks per file.
    pub(crate) fn verify(dir: &Path) -> Result<Manifest, Error> {
        let manifest = Manifest::read(dir)?;
        let cache = Arc::new(Cache::with_capacity_bytes(0));
        for table in &manifest.tables {
            table.check_table(&cache).map_err(in_file(&table.path))?;
        }
        for blob in &manifest.blobs {
            blob.check_blob().map_err(in_file(&blob.path))?;
        }
        Ok(manifest)
    }

    fn read(dir: &Path) -> Result<Manifest, Error> {
        let pointer = dir.join("current");
        let current = fs::read(&pointer).map_err(in_file(&pointer))?;
        let mut fields = &current[..];
        let (Ok(number), Ok(checksum)) = (fields.try_get_u64_le(), fields.try_get_u128_le()) else {
            return Err(in_file(&pointer)(invalid("it is truncated")));
        };
        let path = dir.join(format!("v{number}"));
        let mismatch = |detail: &str| {
            let (path, pointer) = (path.display(), pointer.display());
            Error::Corrupt(format!(
                "the manifest {path} {detail}, or {pointer} is corrupt"
            ))
        };
        let content = fs::read(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => mismatch("is missing"),
            _ => in_file(&path)(error),
        })?;
        if xxh3_128(&content) != checksum {
            return Err(mismatch("has a wrong checksum"));
        }
        format::check_manifest(dir, &content)?;
        Manifest::decode(dir, &path).map_err(in_file(&path))
    }

    fn decode(dir: &Path, path: &Path) -> io::Result<Manifest> {
        let archive = Archive::open(path)?;
        let entry = |fields: &mut &[u8], subdirectory: &str, level| -> io::Result<TreeFile> {
            let (id, _checksum_type) = (fields.try_get_u64_le()?, fields.try_get_u8()?);
            Ok(TreeFile {
                path: dir.join(subdirectory).join(id.to_string()),
                id,
                level,
                checksum: fields.try_get_u128_le()?,
            })
        };
        let (mut tables, mut blobs) = (Vec::new(), Vec::new());
        let fields = &mut &archive.required("tables")?[..];
        for level in 0..fields.try_get_u8()? {
            for _run in 0..fields.try_get_u8()? {
                for _ in 0..fields.try_get_u32_le()? {
                    tables.push(entry(fields, super::TABLES, level)?);
                    let _global_seqno = fields.try_get_u64_le()?;
                }
            }
        }
        let fields = &mut &archive.required("blob_files")?[..];
        for _ in 0..fields.try_get_u32_le()? {
            blobs.push(entry(fields, super::BLOBS, 0)?);
        }
        Ok(Manifest {
            path: path.to_owned(),
            tables,
            blobs,
        })
    }
}

impl TreeFile {
    /// Reads the parts of a table that opening its tree reads.
    fn check_table(&self, cache: &Arc<Cache>) -> io::Result<()> {
        // This section has no checksum, and a compaction allocates memory by its count.
        if let Some(links) = Archive::open(&self.path)?.section("linked_blob_files")? {
            let mut links = &links[..];
            if links.try_get_u32_le().ok() != u32::try_from(links.len() / BLOB_LINK_BYTES).ok() {
                return Err(invalid("its list of blob files has a wrong length"));
            }
        }
        let (path, checksum) = (self.path.clone(), Checksum::from_raw(self.checksum));
        // As in fjall. The partitioned filters and indexes of layout 2 are never pinned.
        let (pins_filter, pins_index) = (self.level == 0, self.level <= 1);
        let cache = Arc::clone(cache);
        let table = Table::recover(path, checksum, 0, 0, cache, None, pins_filter, pins_index);
        match table.map_err(to_io)?.id() {
            id if id == self.id => Ok(()),
            id => Err(invalid(format!("it contains table {id}"))),
        }
    }

    fn check_blob(&self) -> io::Result<()> {
        match read_blob_id(&self.path)? {
            id if id == self.id => Ok(()),
            id => Err(invalid(format!("it contains blob file {id}"))),
        }
    }

    /// Reads the whole file, and returns whether it has the checksum that the manifest gives.
    pub(super) fn is_intact(&self) -> io::Result<bool> {
        let (mut file, mut sum) = (File::open(&self.path)?, Xxh3::new());
        let mut chunk = vec![0; 1 << 20];
        while let bytes @ 1.. = file.read(&mut chunk)? {
            sum.update(&chunk[..bytes]);
        }
        Ok(sum.digest128() == self.checksum)
    }
}

/// Returns the number that a blob file has according to its own metadata.
fn read_blob_id(path: &Path) -> io::Result<u64> {
    let invalid_metadata = || invalid("its metadata is invalid");
    let meta = Archive::open(path)?.required("meta")?;
    let block = meta.strip_prefix(BLOB_META_MAGIC);
    let mut block = block.ok_or_else(invalid_metadata)?;
    let block = Block::from_reader(&mut block, CompressionType::None).map_err(to_io)?;
    let id = DataBlock::new(block).point_read(b"id", SeqNo::MAX);
    Ok((&id.ok_or_else(invalid_metadata)?.value[..]).try_get_u64_le()?)
}

/// Returns whether `path` has the contents of a blob file other than `id`; `false` if its metadata
/// is unreadable. The records of such a file are intact, and may even have the right keys.
pub(crate) fn is_other_blob_file(path: &Path, id: u64) -> io::Result<bool> {
    match read_blob_id(path) {
        Ok(found) => Ok(found != id),
        Err(error) if is_damage(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// A file with a verified table of contents.
struct Archive {
    file: File,
    sections: Vec<(Vec<u8>, Range<u64>)>,
}

impl Archive {
    fn open(path: &Path) -> io::Result<Archive> {
        let file = File::open(path)?;
        let bad_footer = || invalid("it is truncated, or its footer is invalid");
        let length = file.metadata()?.len();
        let toc_end = length.checked_sub(TRAILER_BYTES).ok_or_else(bad_footer)?;
        let trailer = read_at(&file, toc_end..length)?;
        let mut trailer = trailer.strip_prefix(TRAILER_MAGIC).ok_or_else(bad_footer)?;
        let (checksum, toc_start) = (trailer.get_u128_le(), trailer.get_u64_le());
        if toc_start > toc_end || toc_end - toc_start > MAX_TOC_BYTES {
            return Err(bad_footer());
        }
        let toc = read_at(&file, toc_start..toc_end)?;
        let entries = toc.strip_prefix(b"TOC!");
        let entries = entries.filter(|_| xxh3_128(&toc) == checksum);
        let mut entries = entries.ok_or_else(bad_footer)?;
        let mut sections = Vec::new();
        for _ in 0..entries.try_get_u32_le()? {
            let (start, bytes) = (entries.try_get_u64_le()?, entries.try_get_u64_le()?);
            let mut name = vec![0; entries.try_get_u16_le()?.into()];
            entries.try_copy_to_slice(&mut name)?;
            let end = start.checked_add(bytes).filter(|end| *end <= toc_start);
            sections.push((name, start..end.ok_or_else(bad_footer)?));
        }
        Ok(Archive { file, sections })
    }

    fn section(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let section = self.sections.iter().find(|it| it.0 == name.as_bytes());
        (section.map(|(_, range)| read_at(&self.file, range.clone()))).transpose()
    }

    fn required(&self, name: &str) -> io::Result<Vec<u8>> {
        let section = self.section(name)?;
        section.ok_or_else(|| invalid(format!("it has no section `{name}`")))
    }
}

fn read_at(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}
