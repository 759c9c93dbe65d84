//! Finds the data blocks of an lsm-tree table, so that a test can damage chosen keys.
//!
//! ```text
//! table: data block... | index, filter and properties
//! block: magic (4) | type (1) | checksum (16) | length (4) | raw length (4) | checksum (4) | entry...
//! first entry: type (1) | sequence number (varint) | key length (varint) | key | ...
//! ```

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::files;

/// The magic number and type of a data block.
const DATA_BLOCK: &[u8] = b"LSM\x03\x00";
const LENGTH_AT: usize = 21;
const RAW_LENGTH_AT: usize = 25;
const HEADER_BYTES: usize = 33;

/// The first store key after the data of all Raft states. Their metadata follows, and then the Raft
/// votes and logs.
const RAFT_METADATA: &[u8] = &[1, 2, 0xff, 0xff];

/// A data block.
pub(super) struct Block {
    /// Its position in the file.
    pub(super) range: Range<usize>,
    /// Its entries, decompressed.
    entries: Vec<u8>,
}

impl Block {
    /// Returns the entries from the start of the first key onwards.
    fn first_key(&self) -> &[u8] {
        let mut rest = self.entries.get(1..).unwrap_or_default();
        for _varint in 0..2 {
            let last = rest.iter().position(|byte| byte & 0x80 == 0);
            rest = last.map_or(&[], |last| &rest[last + 1..]);
        }
        rest
    }
}

/// The data blocks of a table.
pub(super) struct Blocks {
    /// The blocks that have no Raft metadata.
    pub(super) keys: Vec<Block>,
    /// The remaining blocks, which have the metadata of Raft states, votes and logs.
    pub(super) raft_metadata: Vec<Block>,
    /// The offset at which the data blocks end.
    pub(super) end: usize,
}

impl Blocks {
    /// Parses an intact table.
    pub(super) fn parse(table: &[u8]) -> Result<Blocks> {
        let (mut keys, mut end) = (Vec::new(), 0);
        while table[end..].starts_with(DATA_BLOCK) {
            let block = parse_block(table, end).context("the table has an unknown format")?;
            end = block.range.end;
            keys.push(block);
        }
        // The metadata starts within the last block whose first key precedes it.
        let before = keys.partition_point(|block| block.first_key() < RAFT_METADATA);
        let raft_metadata = keys.split_off(before.saturating_sub(1));
        Ok(Blocks {
            keys,
            raft_metadata,
            end,
        })
    }
}

fn parse_block(table: &[u8], start: usize) -> Option<Block> {
    let number = |at| Some(u32::from_le_bytes(*table.get(start + at..)?.first_chunk()?) as usize);
    let range = start..start + HEADER_BYTES + number(LENGTH_AT)?;
    let stored = table.get(start + HEADER_BYTES..range.end)?;
    let mut entries = vec![0; number(RAW_LENGTH_AT)?];
    if stored.len() == entries.len() {
        entries.copy_from_slice(stored);
    } else {
        lz4_flex::block::decompress_into(stored, &mut entries).ok()?;
    }
    Some(Block { range, entries })
}

/// Returns a table of the data directory `data`, and an offset within its block that stores a value
/// with `marker`. Copies of the value in Raft logs do not count.
pub fn locate(data: &Path, marker: &str) -> Result<(PathBuf, usize)> {
    for table in files::list(&data.join(files::TABLES))? {
        let blocks = Blocks::parse(&std::fs::read(&table)?)?;
        let has_marker = |block: &&Block| files::find(&block.entries, marker).is_some();
        if let Some(block) = blocks.keys.iter().find(has_marker) {
            return Ok((table, block.range.start.midpoint(block.range.end)));
        }
    }
    bail!("no table of {} contains {marker}", data.display())
}

/// Flips a bit in the block that [`locate`] finds, and returns the table.
pub fn corrupt_block(data: &Path, marker: &str) -> Result<PathBuf> {
    let (table, offset) = locate(data, marker)?;
    files::flip_bit(&table, offset)?;
    Ok(table)
}
