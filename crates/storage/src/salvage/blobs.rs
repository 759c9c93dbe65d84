//! Reads large values from blob files.
//!
//! ```text
//! magic (4) | checksum of key and data (16) | seqno (8) | lengths (2 + 4 + 4) | key | LZ4 data
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::Xxh3;

use super::file::DamagedFile;
use super::manifest::ListedFile;
use super::{Fault, Findings};
use crate::engines::lsm::manifest::is_other_blob_file;
use crate::error::{Error, in_file};

const HEADER_BYTES: usize = 4 + 16 + 8 + 2 + 4 + 4;
const MAX_OPEN_FILES: usize = 64;

/// The blob files of a tree.
pub(super) struct Blobs {
    dir: PathBuf,
    open: BTreeMap<u64, Option<DamagedFile>>,
    /// The fault of each damaged file, and the number of its live values that are unreadable.
    faults: BTreeMap<u64, (Fault, u64)>,
    /// The files with the contents of another one, which may have outdated values of the same keys.
    misplaced: BTreeSet<u64>,
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn decode(blob: &[u8], key: &[u8], value_bytes: usize) -> Option<Bytes> {
    let data = blob.get(HEADER_BYTES + key.len()..)?;
    let mut hasher = Xxh3::new();
    hasher.update(key);
    hasher.update(data);
    if hasher.digest128() != (&blob[4..]).get_u128_le() {
        return None;
    }
    let mut value = vec![0; value_bytes];
    lz4_flex::block::decompress_into(data, &mut value).ok()?;
    Some(value.into())
}

impl Blobs {
    /// Verifies the `blob_file` files in `dir`.
    pub(super) fn open(dir: PathBuf, blob_files: &[ListedFile]) -> Result<Blobs, Error> {
        let mut faults = BTreeMap::new();
        let mut misplaced = BTreeSet::new();
        for blob_file in blob_files {
            let path = dir.join(blob_file.id.to_string());
            let fault = match DamagedFile::open(&path)? {
                None => Fault::Missing,
                Some(file) if file.checksum() != blob_file.checksum => Fault::Corrupt,
                Some(_) => continue,
            };
            faults.insert(blob_file.id, (fault, 0));
            if is_other_blob_file(&path, blob_file.id).map_err(in_file(&path))? {
                misplaced.insert(blob_file.id);
            }
        }
        let open = BTreeMap::new();
        Ok(Blobs {
            dir,
            open,
            faults,
            misplaced,
        })
    }

    /// Returns the value that a table's `handle` refers to; `None` if it is unreadable.
    pub(super) fn read(&mut self, key: &[u8], mut handle: &[u8]) -> Result<Option<Bytes>, Error> {
        let fields = [(); 4].map(|()| varint(&mut handle));
        let [Some(offset), Some(id), Some(data_bytes), Some(value_bytes)] = fields else {
            return Ok(None);
        };
        if !self.open.contains_key(&id) {
            if self.open.len() >= MAX_OPEN_FILES {
                self.open.pop_first();
            }
            let file = DamagedFile::open(&self.dir.join(id.to_string()))?;
            self.open.insert(id, file);
        }
        let length = HEADER_BYTES + key.len() + data_bytes as usize;
        let fault = match self.open[&id].as_ref().map(|it| it.read(offset, length)) {
            None => Fault::Missing,
            Some(_) if self.misplaced.contains(&id) => Fault::Corrupt,
            Some(blob) if blob.len() < length => Fault::Truncated,
            Some(blob) => match decode(&blob, key, value_bytes as usize) {
                Some(value) => return Ok(Some(value)),
                None => Fault::Corrupt,
            },
        };
        let lost_values = self.faults.get(&id).map_or(0, |it| it.1);
        self.faults.insert(id, (fault, lost_values + 1));
        Ok(None)
    }

    pub(super) fn report(self, findings: &mut Findings) {
        for (id, (fault, lost_values)) in self.faults {
            let detail = match lost_values {
                0 => "the blob file has changed, or was repaired; no current value is lost"
                    .to_owned(),
                _ => format!("{lost_values} of the values in this blob file cannot be read"),
            };
            findings.add_damage(&self.dir.join(id.to_string()), fault, detail);
        }
    }
}
