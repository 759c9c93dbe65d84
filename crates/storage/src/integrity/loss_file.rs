//! The file `LOSSES` in the storage directory, which keeps unresolved losses across restarts.
//!
//! ```text
//! magic | record* | CRC32C of all preceding bytes (4)
//! record = kind (1) | start | end | cause, each preceded by its length (4)
//! ```
//!
//! The file is replaced atomically, and exists only while it has a record.

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::{BufMut, Bytes};

use crate::disk::files::{replace_file, sync_dir};
use crate::error::Error;
use crate::integrity::loss::LossExtent;

/// The name of the file.
pub const NAME: &str = "LOSSES";

/// Precedes the cause of a lost store that must stay in use, if it opens, until its peers can spare it.
pub(crate) const DEFERRED: &str = "awaiting replacement: ";

const MAGIC: &[u8] = b"rkv-losses 1\n";

const RANGE: u8 = 1;
const STORE: u8 = 2;

/// Returns the recorded losses and their causes, or none if there is no file. Fails with
/// [`Error::Corrupt`] if the file is damaged, in which case any data may be lost.
pub fn read(storage_dir: &Path) -> Result<Vec<(LossExtent, String)>, Error> {
    let path = storage_dir.join(NAME);
    match std::fs::read(&path) {
        Ok(bytes) => decode(&bytes)
            .ok_or_else(|| Error::Corrupt(format!("{} has a wrong checksum", path.display()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failure("read", storage_dir, &error)),
    }
}

/// Durably removes the file, if it exists. The store must be closed.
pub fn remove(storage_dir: &Path) -> Result<(), Error> {
    let removed = match std::fs::remove_file(storage_dir.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(storage_dir)),
    };
    removed.map_err(|error| failure("remove", storage_dir, &error))
}

/// Durably replaces the file's records. [`LossExtent::Unsynced`] ends with a restart, and is left
/// out.
pub(crate) fn write(storage_dir: &Path, losses: &[(LossExtent, String)]) -> Result<(), Error> {
    if losses.iter().all(|it| it.0 == LossExtent::Unsynced) {
        return remove(storage_dir);
    }
    let written = replace_file(storage_dir, NAME, &encode(losses));
    written.map_err(|error| failure("write", storage_dir, &error))
}

fn failure(operation: &str, storage_dir: &Path, error: &io::Error) -> Error {
    let path = storage_dir.join(NAME);
    Error::Broken(format!("failed to {operation} {}: {error}", path.display()))
}

fn encode(losses: &[(LossExtent, String)]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for (extent, cause) in losses {
        let (kind, start, end) = match extent {
            LossExtent::Range(range) => (RANGE, &range.start[..], &range.end[..]),
            LossExtent::Store => (STORE, &[][..], &[][..]),
            LossExtent::Unsynced => continue,
        };
        bytes.put_u8(kind);
        for field in [start, end, cause.as_bytes()] {
            bytes.put_u32_le(field.len() as u32);
            bytes.put_slice(field);
        }
    }
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<(LossExtent, String)>> {
    let (body, crc) = bytes.split_last_chunk()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (mut rest, mut losses) = (body.strip_prefix(MAGIC)?, Vec::new());
    while let Some(&kind) = rest.split_off_first() {
        let mut field = || {
            let length = u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?);
            rest.split_off(..length as usize)
                .map(Bytes::copy_from_slice)
        };
        let (range, cause) = (field()?..field()?, field()?);
        let extent = match kind {
            RANGE => LossExtent::Range(range),
            STORE => LossExtent::Store,
            _ => return None,
        };
        losses.push((extent, String::from_utf8_lossy(&cause).into_owned()));
    }
    Some(losses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_any_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let range = LossExtent::Range(Bytes::from("a")..Bytes::from("bc"));
        let losses = vec![(range, "table 4".into()), (LossExtent::Store, "v7".into())];
        write(dir.path(), &losses).unwrap();
        assert_eq!(read(dir.path()).unwrap(), losses);
        let bytes = encode(&losses);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 4;
            assert_eq!((decode(&flipped), decode(&bytes[..at])), (None, None));
        }
        write(dir.path(), &[]).unwrap();
        assert!(!dir.path().join(NAME).exists() && read(dir.path()).unwrap().is_empty());
    }
}
