//! Exchanges or moves tables of the open tree.
//!
//! lsm-tree has no operation for that, and its version type cannot be named outside of it, which
//! also rules out a custom compaction strategy. A scratch tree therefore builds the new version: it
//! gets the same tables, run by run, and moves each run to its level. Its version then becomes the
//! real tree's, and only the real tree's next manifest makes the change durable.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::blob_tree::FragmentationMap;
use lsm_tree::compaction::MoveDown;
use lsm_tree::{AbstractTree as _, AnyTree, Config, KvSeparationOptions, Table};

use super::compaction::LAST_LEVEL;
use super::flush::TreeWriter;

/// A directory for the temporary files of a repair or an exchange, which is deleted with this.
pub(super) struct Scratch(pub(super) PathBuf);

impl Scratch {
    pub(super) fn create(tree_dir: &Path) -> io::Result<Scratch> {
        let dir = tree_dir.with_extension("repair");
        // A crash may have left it behind.
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => fs::create_dir(&dir).map(|()| Scratch(dir)),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The runs of each level, in the order in which reads consult them.
type Levels = Vec<Vec<Vec<Table>>>;

impl TreeWriter {
    /// Atomically replaces the table `old`, at its position among the levels. `garbage` has the
    /// blobs that only `old` refers to. The caller must exclude compactions and repairs.
    pub(super) fn exchange_table(
        &self,
        old: &Table,
        new: &[Table],
        garbage: FragmentationMap,
    ) -> lsm_tree::Result<()> {
        self.rearrange(garbage, |levels| {
            for run in levels.iter_mut().flatten() {
                if let Some(index) = run.iter().position(|table| table.id() == old.id()) {
                    run.splice(index..=index, new.iter().cloned());
                }
            }
        })
    }

    /// Atomically moves `tables` from level 0 to the last level, where they must overlap nothing.
    /// The caller must exclude compactions and repairs.
    pub(super) fn move_to_last_level(&self, tables: &[Table]) -> lsm_tree::Result<()> {
        self.rearrange(FragmentationMap::default(), |levels| {
            for run in &mut levels[0] {
                run.retain(|table| tables.iter().all(|moved| moved.id() != table.id()));
            }
            let last = &mut levels[usize::from(LAST_LEVEL)];
            let mut run = last.pop().unwrap_or_default();
            run.extend_from_slice(tables);
            run.sort_by_key(|table| table.metadata.key_range.min().clone());
            last.push(run);
        })
    }

    fn rearrange(
        &self,
        garbage: FragmentationMap,
        change: impl FnOnce(&mut Levels),
    ) -> lsm_tree::Result<()> {
        let scratch = Scratch::create(&self.tree.dir)?;
        let _writing = self.lock();
        // Only a failed flush leaves a sealed memtable, which the new version would lack.
        self.tree.check().map_err(io::Error::other)?;
        let builder = self.build(&scratch, garbage, change)?;
        let mut version = builder.get_version_history_lock().latest_version();
        version.active_memtable = self.tree.active_memtable();
        self.tree.get_version_history_lock().append_version(version);
        Ok(self.tree.rewrite_manifest().map_err(io::Error::other)?)
    }

    /// Returns a tree in `scratch` whose version is the desired one.
    fn build(
        &self,
        scratch: &Scratch,
        mut garbage: FragmentationMap,
        change: impl FnOnce(&mut Levels),
    ) -> lsm_tree::Result<AnyTree> {
        let version = self.tree.current_version();
        let builder = self.open_builder(scratch, version.id())?;
        let mut levels: Levels = version
            .iter_levels()
            .map(|level| level.iter().map(|run| run.to_vec()).collect())
            .collect();
        change(&mut levels);
        for (level, number) in levels.iter().zip(0..LAST_LEVEL + 1).rev() {
            // A new run precedes the others of its level.
            for run in level.iter().rev().filter(|run| !run.is_empty()) {
                builder.register_tables(run, None, None, &[], 0)?;
                if number > 0 {
                    builder.compact(Arc::new(MoveDown(0, number)), 0)?;
                }
            }
        }
        version.gc_stats().clone().merge_into(&mut garbage);
        let blobs: Vec<_> = version.blob_files.iter().cloned().collect();
        builder.register_tables(&[], Some(&blobs), Some(garbage), &[], 0)?;
        Ok(builder)
    }

    /// Creates an empty tree whose manifest numbers follow `manifest`, so that the real tree never
    /// reuses one.
    fn open_builder(&self, scratch: &Scratch, manifest: u64) -> lsm_tree::Result<AnyTree> {
        let dir = &scratch.0;
        let open = || {
            Config::new(
                dir,
                self.tree.next_seqno.clone(),
                self.tree.visible_seqno.clone(),
            )
            .with_kv_separation(Some(KvSeparationOptions::default()))
            .open()
        };
        drop(open()?);
        // A manifest's number is only in its name and at the start of `current`.
        fs::rename(dir.join("v0"), dir.join(format!("v{manifest}")))?;
        let current = fs::read(dir.join("current"))?;
        let checksum = current.get(size_of::<u64>()..).unwrap_or_default();
        fs::write(
            dir.join("current"),
            [&manifest.to_le_bytes(), checksum].concat(),
        )?;
        open()
    }
}
