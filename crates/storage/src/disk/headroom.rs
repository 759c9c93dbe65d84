//! The reserve of free disk space, and the file sizes that let compactions work within it.
//!
//! Puts stop when only the reserve is free. The memtables must then still be flushed, and
//! compactions need room for their output before they free their input. Segments, memtables and
//! tables are therefore small fractions of the reserve, which is 1/16 of a disk that the store fills.

use std::path::Path;

use crate::memory_limits::MemoryLimits;

/// Puts are rejected when less than this is free, or less than 1/16 of the disk if that is smaller.
/// A store of more than 2 GiB reserves 1/8 of its size, again up to 1/16 of the disk.
pub const RESERVE_BYTES: u64 = 256 << 20;

/// The reserve grows to one part in this many of the store, because larger levels need more room.
const STORE_SHARE: u64 = 8;

/// The reserve is at most one part in this many of the disk.
const DISK_SHARE: u64 = 16;

/// A WAL segment is at most one part in this many of the disk. Tables and the engine's memtable get
/// half of that.
const SEGMENT_SHARE: u64 = 256;

const MIN_FILE_BYTES: u64 = 64 << 10;

/// Target size of a table on a large disk.
const MAX_TABLE_BYTES: u64 = 32 << 20;

/// The size of a disk that does not report one.
const UNKNOWN_BYTES: u64 = 1 << 60;

/// Returns the free and total bytes of the file system that contains `dir`.
pub(crate) fn space(dir: &Path) -> Option<(u64, u64)> {
    #[cfg(test)]
    if let Some(space) = simulated::space(dir) {
        return Some(space);
    }
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
    let block = disk.fragment_size();
    Some((disk.blocks_available() * block, disk.blocks() * block))
}

/// Returns the least number of bytes that puts must leave free on a disk of `total` bytes.
pub(crate) fn reserve(total: u64) -> u64 {
    RESERVE_BYTES.min(total / 16)
}

/// Returns the size of the disk that contains `dir`, and whether less than twice the reserve of a
/// store of `store_bytes` is free.
pub fn capacity(dir: &Path, store_bytes: u64) -> (u64, bool) {
    let headroom = Headroom::of(dir, || store_bytes);
    (headroom.total, headroom.free < 2 * headroom.reserve)
}

/// The free space of a store's disk at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Headroom {
    pub(crate) free: u64,
    pub(crate) total: u64,
    /// The number of bytes that puts must leave free.
    pub(crate) reserve: u64,
}

impl Headroom {
    /// Returns the headroom of a store of `store_bytes`, which is evaluated only if it matters.
    pub(crate) fn new((free, total): (u64, u64), store_bytes: impl FnOnce() -> u64) -> Headroom {
        let (min_bytes, max_bytes) = (reserve(total), total / DISK_SHARE);
        let reserve = match min_bytes < max_bytes && free < 2 * max_bytes {
            true => (store_bytes() / STORE_SHARE).clamp(min_bytes, max_bytes),
            false => min_bytes,
        };
        Headroom {
            free,
            total,
            reserve,
        }
    }

    /// Measures the disk that contains `dir`.
    pub(crate) fn of(dir: &Path, store_bytes: impl FnOnce() -> u64) -> Headroom {
        let space = space(dir).filter(|(_, total)| *total > 0);
        Headroom::new(space.unwrap_or((UNKNOWN_BYTES, UNKNOWN_BYTES)), store_bytes)
    }

    /// Returns whether puts stay rejected once they are. Without this hysteresis, every file that
    /// the engine deletes would let a few puts through.
    pub(crate) fn is_full(&self) -> bool {
        self.free < self.reserve + self.reserve / 4
    }

    /// Returns whether space is scarce enough to reclaim small amounts of garbage.
    pub(crate) fn is_low(&self) -> bool {
        self.free < 2 * self.reserve
    }

    /// Returns the free space at which a compaction aborts, so that flushes can continue.
    pub(crate) fn floor(&self) -> u64 {
        (reserve(self.total) / 4).min(self.free / 4)
    }

    /// Returns the space that a compaction may use.
    pub(crate) fn room(&self) -> u64 {
        self.free - self.floor()
    }

    /// Returns the space that optional work may use. It stops no puts unless the disk is low.
    pub(crate) fn spare(&self) -> u64 {
        let above_reserve = self.free.saturating_sub(self.reserve);
        above_reserve.max(self.room() / 2)
    }

    /// Returns the space that a compaction can use without stopping puts, which keep a quarter of
    /// the space above the reserve. On a low disk, freeing space comes first, so this is all room.
    pub(crate) fn room_beside_puts(&self) -> u64 {
        match self.is_low() {
            true => self.room(),
            false => (self.free - self.reserve) / 4 * 3,
        }
    }

    /// Returns the target size of a table.
    pub(crate) fn table_bytes(&self) -> u64 {
        (self.total / SEGMENT_SHARE / 2).clamp(MIN_FILE_BYTES, MAX_TABLE_BYTES)
    }

    /// Returns `limits` with segments and memtables that are small enough for the disk.
    pub(crate) fn fit(&self, mut limits: MemoryLimits) -> MemoryLimits {
        let segment_bytes = (self.total / SEGMENT_SHARE).max(2 * MIN_FILE_BYTES);
        let sizes = &mut limits.sizes;
        sizes.log_bytes = sizes.log_bytes.min(segment_bytes);
        sizes.memtable_bytes = sizes.memtable_bytes.min(segment_bytes / 2);
        limits
    }
}

/// Disks of a chosen capacity, whose free space is that capacity less the size of their files.
#[cfg(test)]
pub(crate) mod simulated {
    use std::path::{Path, PathBuf};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use parking_lot::Mutex;

    static DISKS: Mutex<Vec<Arc<Disk>>> = Mutex::new(Vec::new());

    pub(crate) struct Disk {
        root: PathBuf,
        total: u64,
        /// The space that something other than the store uses.
        pub(crate) foreign_bytes: AtomicU64,
        /// The least free space that was ever measured.
        pub(crate) least_free: AtomicU64,
    }

    impl Disk {
        pub(crate) fn mount(root: &Path, total: u64) -> Arc<Disk> {
            let disk = Arc::new(Disk {
                root: root.to_owned(),
                total,
                foreign_bytes: AtomicU64::new(0),
                least_free: AtomicU64::new(total),
            });
            DISKS.lock().push(Arc::clone(&disk));
            disk
        }

        pub(crate) fn free(&self) -> u64 {
            let used = file_bytes(&self.root) + self.foreign_bytes.load(Ordering::Relaxed);
            let free = self.total.saturating_sub(used);
            self.least_free.fetch_min(free, Ordering::Relaxed);
            free
        }
    }

    fn file_bytes(dir: &Path) -> u64 {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let bytes = |entry: std::fs::DirEntry| match entry.metadata().ok()? {
            metadata if metadata.is_dir() => Some(file_bytes(&entry.path())),
            metadata => Some(metadata.len()),
        };
        entries.filter_map(bytes).sum()
    }

    /// Returns the free and total bytes of the simulated disk that contains `dir`.
    pub(crate) fn space(dir: &Path) -> Option<(u64, u64)> {
        let contains = |disk: &&Arc<Disk>| dir.starts_with(&disk.root);
        let disk = DISKS.lock().iter().find(contains).cloned()?;
        Some((disk.free(), disk.total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn reserve_grows_with_the_store_up_to_a_share_of_the_disk() {
        let reserve = |total, store| Headroom::new((0, total), || store).reserve;
        assert_eq!(reserve(GIB, GIB), GIB / 16);
        assert_eq!(reserve(1_024 * GIB, GIB), RESERVE_BYTES);
        assert_eq!(reserve(1_024 * GIB, 80 * GIB), 10 * GIB);
        assert_eq!(reserve(1_024 * GIB, 960 * GIB), 64 * GIB);
    }

    #[test]
    fn only_small_disks_get_smaller_files() {
        let sizes = |total| Headroom::new((0, total), || 0).fit(MemoryLimits::default());
        assert_eq!(sizes(GIB).sizes.log_bytes, 4 << 20);
        assert_eq!(sizes(GIB).sizes.memtable_bytes, 2 << 20);
        let default_bytes = MemoryLimits::default().memtables_bytes();
        assert_eq!(sizes(16 * GIB).memtables_bytes(), default_bytes);
    }
}
