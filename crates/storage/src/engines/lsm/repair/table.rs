//! Replaces a damaged table with one that has its readable entries.
//!
//! The data blocks are read one after another, so a damaged filter, index or footer loses nothing.
//! A corrupt data block loses the keys after the previous block, up to its own last key according
//! to the index, or else up to the end of the table.
//!
//! The replacement has a tombstone for each key in a lost range that would otherwise revert to a
//! value in an older table. A key that the damaged table's filter rules out keeps its value.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use lsm_tree::blob_tree::{FragmentationEntry, FragmentationMap};
use lsm_tree::coding::Decode;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockOffset, DataBlock, IndexBlock, KeyedBlockHandle};
use lsm_tree::{AbstractTree as _, InternalValue, Table, UserKey};

use super::{Obstacle, Repair};
use crate::engines::lsm::files::Pointer;
use crate::engines::lsm::partial_files::table_path;
use crate::engines::lsm::read::{Merged, contain, get_in};
use crate::engines::lsm::table_builder::TableBuilder;
use crate::key_encoding::after;

/// The table that is being written.
struct Replacement<'a> {
    repair: &'a Repair<'a>,
    damaged: &'a Table,
    /// The tables that a read consults before and after the damaged one.
    newer: Vec<Table>,
    older: Merged,
    writer: TableBuilder,
    lost: Vec<Range<Bytes>>,
}

impl Repair<'_> {
    /// Returns the number of lost ranges.
    pub(super) fn replace_table(&self, damaged: &Table) -> Result<usize, Obstacle> {
        let id = self.tree.get_next_table_id();
        let write = || -> Result<_, Obstacle> {
            let writer = TableBuilder::create(self.tree, id, damaged)?;
            let mut replacement = Replacement::new(self, damaged, writer);
            replacement.copy_blocks()?;
            let garbage = replacement.garbage()?;
            let table = replacement.writer.finish(self.tree)?;
            let lost = self.writer.pinned.uncovered(&replacement.lost);
            let removal = self.begin_removal(&lost)?;
            self.writer.restore_pinned(&replacement.lost)?;
            (self.writer).exchange_table(damaged, table.as_slice(), garbage)?;
            drop(removal);
            Ok(lost.len())
        };
        let result = write();
        match &result {
            Ok(_) => damaged.is_deleted.store(true, Ordering::Release),
            // The manifest of a failed tree may already list the new table.
            Err(_) if self.tree.check().is_err() => {}
            Err(_) => drop(std::fs::remove_file(table_path(self.tree, id))),
        }
        result
    }

    /// Returns the block of `table` at `offset`, or `None` if neither the file nor the block cache
    /// has it intact.
    fn block(&self, table: &Table, offset: u64, kind: BlockType) -> io::Result<Option<Block>> {
        let compression = match kind {
            BlockType::Data => table.metadata.data_block_compression,
            _ => table.metadata.index_block_compression,
        };
        let header = self.source.read(offset, Header::serialized_len())?;
        let bytes = match header.and_then(|it| Header::decode_from(&mut &it[..]).ok()) {
            Some(header) => self.source.read(offset, stored_bytes(&header) as usize)?,
            None => None,
        };
        let stored = bytes.and_then(|it| Block::from_reader(&mut &it[..], compression).ok());
        let id = self.tree.global_id(table.id());
        let block = stored.or_else(|| table.cache.get_block(id, BlockOffset(offset)));
        Ok(block.filter(|block| block.header.block_type == kind))
    }

    /// Returns the index entries by the offset of their data block, up to the first damaged one.
    fn index(&self, table: &Table) -> io::Result<BTreeMap<u64, KeyedBlockHandle>> {
        let region = table.regions.index.unwrap_or(table.regions.tli);
        let (mut offset, mut index) = (*region.offset(), BTreeMap::new());
        while offset < *region.offset() + u64::from(region.size())
            && let Some(block) = self.block(table, offset, BlockType::Index)?
        {
            offset += stored_bytes(&block.header);
            let block = IndexBlock::new(block);
            let handles = block.iter().map(|it| it.materialize(block.as_slice()));
            index.extend(handles.map(|handle| (*handle.offset(), handle)));
        }
        Ok(index)
    }
}

fn stored_bytes(header: &Header) -> u64 {
    Header::serialized_len() as u64 + u64::from(header.data_length)
}

impl<'a> Replacement<'a> {
    fn new(repair: &'a Repair<'a>, damaged: &'a Table, writer: TableBuilder) -> Replacement<'a> {
        let mut tables = repair.tree.tables().into_iter();
        let newer = tables.by_ref().take_while(|it| it.id() != damaged.id());
        Replacement {
            repair,
            damaged,
            newer: newer.collect(),
            older: Merged::new(tables.collect()),
            writer,
            lost: Vec::new(),
        }
    }

    fn copy_blocks(&mut self) -> Result<(), Obstacle> {
        let (repair, table) = (self.repair, self.damaged);
        let (index, keys) = (repair.index(table)?, &table.metadata.key_range);
        // The last key of the previous block, and whether that block was lost.
        let (mut last, mut was_lost): (Option<UserKey>, _) = (None, false);
        let mut offset = 0;
        // Despite its name, `file_size` is the end of the data blocks.
        while offset < table.metadata.file_size {
            let handle = index.get(&offset);
            let block = repair.block(table, offset, BlockType::Data)?;
            let is_readable = block.is_some();
            let block = block.map(|block| (stored_bytes(&block.header), entries_of(block)));
            // A misdirected write leaves an intact block in the wrong place.
            let block = block.filter(|(bytes, entries)| {
                let mut block_keys = entries.iter().map(|entry| &entry.key.user_key);
                let is_indexed = |it: &KeyedBlockHandle| {
                    let last_key = entries.last().map(|entry| &entry.key.user_key);
                    u64::from(it.size()) == *bytes && last_key == Some(it.end_key())
                };
                handle.is_none_or(is_indexed)
                    && block_keys.all(|key| keys.contains_key(key) && Some(key) >= last.as_ref())
            });
            let Some((bytes, entries)) = block else {
                let through = handle.map_or(keys.max(), KeyedBlockHandle::end_key);
                let start = last.map_or_else(|| keys.min().to_vec().into(), |key| after(&key));
                // lsm-tree finds no keys in a misplaced block, whatever the filter says.
                self.lose(start, through, !is_readable)?;
                (last, was_lost) = (Some(through.clone()), true);
                offset = handle.map_or(u64::MAX, |it| offset + u64::from(it.size()));
                continue;
            };
            offset += bytes;
            for mut entry in entries {
                let is_newest = last.as_ref() != Some(&entry.key.user_key);
                // Older versions of a lost block's last key may follow it.
                was_lost &= !is_newest;
                last = Some(entry.key.user_key.clone());
                entry.key.seqno += table.global_seqno();
                if !was_lost {
                    self.copy_entry(entry, is_newest)?;
                }
            }
        }
        Ok(())
    }

    fn copy_entry(&mut self, entry: InternalValue, is_newest: bool) -> Result<(), Obstacle> {
        let Some(pointer) = Pointer::of(&entry) else {
            return Ok(self.writer.write(entry)?);
        };
        let version = self.repair.tree.current_version();
        if !version.blob_files.contains_key(pointer.file) {
            let key = entry.key.user_key;
            if is_newest && !self.is_shadowed(&key) {
                self.add_lost(Bytes::copy_from_slice(&key)..after(&key));
            }
            let tombstone = InternalValue::new_tombstone(key, entry.key.seqno);
            return Ok(self.writer.write(tombstone)?);
        }
        Ok(self.writer.write(entry)?)
    }

    /// Returns whether a newer table certainly has a value or tombstone for `key`.
    fn is_shadowed(&self, key: &[u8]) -> bool {
        let mut newer = self.newer.iter();
        newer.any(|table| matches!(get_in(table, key), Ok(Some(_))))
    }

    fn add_lost(&mut self, range: Range<Bytes>) {
        match self.lost.last_mut() {
            Some(previous) if previous.end >= range.start => previous.end = range.end,
            _ => self.lost.push(range),
        }
    }

    /// Records the loss of `start..=through`, and hides the values that older tables have there.
    fn lose(&mut self, start: Bytes, through: &[u8], trusts_get: bool) -> Result<(), Obstacle> {
        if *start > *through {
            // The block had only older versions of the previous block's last key.
            return Ok(());
        }
        let range = start.clone()..after(through);
        let pinned = &self.repair.writer.pinned;
        let uncovered = pinned.uncovered(std::slice::from_ref(&range));
        if self.repair.corruption.is_fatal(&uncovered) {
            return Err(Obstacle::Fatal);
        }
        self.add_lost(range);
        let mut entries = MvccStream::new(self.older.entries(&start, through));
        while let Some(entry) = contain(|| entries.next().transpose())
            .map_err(|error| self.older.failed().map_or(error.into(), Obstacle::Needs))?
        {
            let (key, seqno) = (&entry.key.user_key, entry.key.seqno);
            let is_current = seqno >= self.damaged.get_highest_seqno()
                || trusts_get && matches!(get_in(self.damaged, key), Ok(None));
            if !entry.is_tombstone() && !is_current && !self.is_shadowed(key) {
                let tombstone = InternalValue::new_tombstone(key.clone(), seqno + 1);
                self.writer.write(tombstone)?;
            }
        }
        Ok(())
    }

    /// Returns the amount of blobs that the damaged table refers to and the replacement does not.
    fn garbage(&self) -> io::Result<FragmentationMap> {
        let mut garbage = FragmentationMap::default();
        if self.lost.is_empty() {
            // The damage may be in the list itself.
            return Ok(garbage);
        }
        for old in self.repair.source.links(self.damaged)?.unwrap_or_default() {
            let kept = self.writer.links.get(&old.blob_file_id);
            let (len, bytes, on_disk_bytes) =
                kept.map_or((0, 0, 0), |it| (it.len, it.bytes, it.on_disk_bytes));
            let entry = FragmentationEntry::new(
                old.len.saturating_sub(len),
                old.bytes.saturating_sub(bytes),
                old.on_disk_bytes.saturating_sub(on_disk_bytes),
            );
            garbage.insert(old.blob_file_id, entry);
        }
        Ok(garbage)
    }
}

fn entries_of(block: Block) -> Vec<InternalValue> {
    let block = DataBlock::new(block);
    let entries = block.iter().map(|it| it.materialize(block.as_slice()));
    entries.collect()
}
