//! Moves the live values out of the stalest blob files.
//!
//! lsm-tree would rewrite all stale files in one compaction, whatever room that needs, so that is
//! turned off. The values are instead written again like new ones. The next full merge drops the
//! old references to them, and with those the files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use lsm_tree::blob_tree::FragmentationMap;
use lsm_tree::{AbstractTree as _, Table};

use super::compaction::Compactor;
use super::files::Pointer;
use super::read::contain;
use crate::disk::headroom::Headroom;
use crate::error::Error;

/// A file is emptied once one part in this many is garbage, or in [`LOW_STALE_SHARE`] on a low disk.
const STALE_SHARE: u64 = 4;
const LOW_STALE_SHARE: u64 = 16;

/// A step must free one part in this many of the size of the tables, which it rewrites.
const MIN_GAIN_SHARE: u64 = 64;

/// The contents of a blob file.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobUsage {
    pub(super) id: u64,
    live_bytes: u64,
    stale_bytes: u64,
}

/// Returns the files to empty in the next step, the stalest that fit the disk together.
pub(super) fn choose(
    mut files: Vec<BlobUsage>,
    headroom: Headroom,
    table_bytes: u64,
) -> BTreeSet<u64> {
    let share = match headroom.is_low() {
        true => LOW_STALE_SHARE,
        false => STALE_SHARE,
    };
    files.retain(|file| file.stale_bytes * share >= (file.live_bytes + file.stale_bytes).max(1));
    files.sort_by_key(|file| file.live_bytes * 1_024 / file.stale_bytes);
    // Puts stop at the reserve, so a step leaves them half of the space above it if it can.
    let beside_puts = (!headroom.is_full()).then(|| (headroom.free - headroom.reserve) / 2);
    // The merge that follows needs room too.
    let rooms = beside_puts.into_iter().chain([headroom.room() / 2]);
    let mut steps = rooms.map(|room| step_within(&files, room, table_bytes));
    steps.find(|ids| !ids.is_empty()).unwrap_or_default()
}

/// Returns the first of `files` whose live values fit into `room`; none if they free too little.
fn step_within(files: &[BlobUsage], mut room: u64, table_bytes: u64) -> BTreeSet<u64> {
    let mut files = files.to_vec();
    files.retain(|file| {
        let rest = room.checked_sub(file.live_bytes);
        room = rest.unwrap_or(room);
        rest.is_some()
    });
    let gain: u64 = files.iter().map(|file| file.stale_bytes).sum();
    files.retain(|_| gain >= table_bytes / MIN_GAIN_SHARE);
    files.iter().map(|file| file.id).collect()
}

impl Compactor {
    /// Returns the blob files that `table` refers to, each with the size of those values. A corrupt
    /// list is left to the merges to repair.
    fn references(&self, table: &Table) -> impl Iterator<Item = (u64, u64)> + use<> {
        let is_valid = self.tree.has_valid_links(table).unwrap_or(false);
        let links = is_valid.then(|| table.list_blob_file_references().ok().flatten());
        let links = links.flatten().into_iter().flatten();
        links.map(|link| (link.blob_file_id, link.on_disk_bytes))
    }

    /// Returns the contents of all blob files, as far as merges have found their garbage.
    pub(super) fn blob_usage(&self) -> Vec<BlobUsage> {
        let version = self.tree.current_version();
        let mut referenced = BTreeMap::<u64, u64>::new();
        for (id, bytes) in version
            .iter_tables()
            .flat_map(|table| self.references(table))
        {
            *referenced.entry(id).or_default() += bytes;
        }
        let usage = |file: &lsm_tree::BlobFile| {
            let id = file.id();
            let mut garbage = FragmentationMap::default();
            garbage.extend(version.gc_stats().get(&id).map(|entry| (id, *entry)));
            // These sizes leave out keys and headers, so they only give the proportion.
            let (live, stale) = (*referenced.get(&id)?, garbage.stale_bytes());
            let file_bytes = file.path().metadata().ok()?.len();
            let stale_bytes = (file_bytes as f64 * stale as f64 / (live + stale) as f64) as u64;
            Some(BlobUsage {
                id,
                live_bytes: file_bytes.saturating_sub(stale_bytes),
                stale_bytes,
            })
        };
        version.blob_files.iter().filter_map(usage).collect()
    }

    /// Writes the live values of the blob files `ids` to new files. Skips corrupt data, which then
    /// keeps its file.
    pub(super) fn relocate(&self, ids: &BTreeSet<u64>) -> Result<(), Error> {
        let version = self.tree.current_version();
        let is_affected = |table: &&Table| self.references(table).any(|(id, _)| ids.contains(&id));
        let tables: Vec<Table> = version.iter_tables().filter(is_affected).cloned().collect();
        // A version or table that is kept also keeps the files that compactions replace.
        drop(version);
        for table in tables {
            let Ok(mut scanner) = contain(|| table.scan()) else {
                continue;
            };
            while let Ok(Some(entry)) = contain(|| scanner.next().transpose()) {
                self.filters.progress.fetch_add(1, Ordering::Relaxed);
                if self.filters.is_closing() {
                    return Err(Error::Closed);
                }
                if Pointer::of(&entry).is_some_and(|pointer| ids.contains(&pointer.file)) {
                    self.writer.write_again(&entry)?;
                }
            }
        }
        let _writing = self.writer.lock();
        self.writer.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(free: u64, table_bytes: u64) -> Vec<u64> {
        let file = |(id, stale_bytes)| BlobUsage {
            id,
            live_bytes: 100 - stale_bytes,
            stale_bytes,
        };
        let files = [(1, 0), (2, 10), (3, 50), (4, 90)].map(file).into();
        let headroom = Headroom::new((free, 16_000), || 0);
        choose(files, headroom, table_bytes).into_iter().collect()
    }

    #[test]
    fn stalest_files_are_chosen_as_far_as_they_fit() {
        assert_eq!(chosen(10_000, 0), [3, 4]);
        assert_eq!(chosen(1_000, 0), [2, 3, 4]);
        assert_eq!(chosen(100, 0), [4]);
        assert_eq!(chosen(10_000, 10_000), [0_u64; 0]);
    }

    #[test]
    fn step_leaves_room_for_puts_unless_it_would_then_free_too_little() {
        assert_eq!(chosen(1_260, 0), [3, 4]);
        assert_eq!(chosen(1_260, 150 * MIN_GAIN_SHARE), [2, 3, 4]);
    }
}
