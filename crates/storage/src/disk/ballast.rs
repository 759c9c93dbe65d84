//! A file that holds back disk space, in case something else fills the disk.
//!
//! The reserve restrains only this store. To start, it must replay its WAL into tables, and to free
//! space it must write first. It deletes the ballast when it lacks the room for either.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use crate::disk::headroom::{Headroom, RESERVE_BYTES};
use crate::problem::size;

/// The file's name in the store's directory.
pub(crate) const BALLAST: &str = "BALLAST";

/// A disk with this much free space gets no ballast.
const AMPLE_BYTES: u64 = 16 << 30;

/// The ballast is at most one part in this many of the disk.
const DISK_SHARE: u64 = 32;

/// The file's size is a multiple of this, and grows by at most [`MAX_GROWTH_CHUNKS`] at a time.
const CHUNK_BYTES: u64 = 256 << 10;
const MAX_GROWTH_CHUNKS: u64 = 64;

/// The size of a small store's ballast, which covers its manifests and the node's other files.
const MIN_BYTES: u64 = 2 << 20;

/// Returns the size that a ballast of `bytes` should have next.
fn next_bytes(bytes: u64, headroom: Headroom, store_bytes: u64) -> u64 {
    let max_bytes = RESERVE_BYTES.min(headroom.total / DISK_SHARE);
    let target = (MIN_BYTES + 2 * store_bytes).min(max_bytes);
    let affordable = headroom.free.saturating_sub(2 * headroom.reserve);
    let chunks = target.saturating_sub(bytes).min(affordable) / CHUNK_BYTES;
    bytes + chunks.min(MAX_GROWTH_CHUNKS) * CHUNK_BYTES
}

/// Grows the ballast of the store in `dir` by a step, if it is too small and there is room.
pub(crate) fn grow(dir: &Path, store_bytes: impl FnOnce() -> u64) -> io::Result<()> {
    if Headroom::of(dir, || 0).free >= AMPLE_BYTES {
        return Ok(());
    }
    let store_bytes = store_bytes();
    let path = dir.join(BALLAST);
    let bytes = path.metadata().map_or(0, |metadata| metadata.len());
    let next = next_bytes(bytes, Headroom::of(dir, || store_bytes), store_bytes);
    if next == bytes {
        return Ok(());
    }
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    for offset in (bytes..next).step_by(CHUNK_BYTES as usize) {
        // Zeros would take no space on a file system that compresses.
        let word = |at: u64| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()).to_le_bytes();
        let words = (offset..offset + CHUNK_BYTES).step_by(size_of::<u64>());
        file.write_all(&words.flat_map(word).collect::<Vec<u8>>())?;
    }
    Ok(())
}

/// Deletes the ballast of the store in `dir`. Returns whether it had one.
pub(crate) fn release(dir: &Path) -> bool {
    let path = dir.join(BALLAST);
    let bytes = path.metadata().map_or(0, |metadata| metadata.len());
    let is_deleted = std::fs::remove_file(&path).is_ok();
    if is_deleted {
        let (path, freed) = (path.display(), size(bytes));
        tracing::warn!("the disk is full; deleted {path} to free {freed}");
    }
    is_deleted
}

/// Makes room for a node to start, if the disk of the store in `dir` is nearly exhausted. Opening
/// the store does so too; call this before writing other files on that disk.
pub fn make_room_to_start(dir: &Path) {
    let headroom = Headroom::of(dir, || 0);
    if headroom.free < headroom.reserve / 4 * 3 {
        release(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn settled(free: u64, total: u64, store_bytes: u64) -> u64 {
        (0..100).fold(0, |bytes, _| {
            let headroom = Headroom::new((free - bytes, total), || store_bytes);
            next_bytes(bytes, headroom, store_bytes)
        })
    }

    #[test]
    fn ballast_follows_the_store_and_never_fills_the_disk() {
        assert_eq!(settled(600 * MIB, 640 * MIB, 0), 2 * MIB);
        assert_eq!(settled(300 * MIB, 640 * MIB, 300 * MIB), 20 * MIB);
        assert_eq!(settled(85 * MIB, 640 * MIB, 500 * MIB), 5 * MIB);
        assert_eq!(settled(8 << 30, 1 << 40, 1 << 30), RESERVE_BYTES);
    }
}
