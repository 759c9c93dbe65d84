//! Reads the intact data blocks of a table file.
//!
//! A table starts with its data blocks. Each has a header with a magic number and checksums, so
//! they can be read without the index, and found again after a corrupt one.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use lsm_tree::coding::Decode as _;
use lsm_tree::file::MAGIC_BYTES;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{CompressionType, InternalValue};

use super::file::DamagedFile;
use crate::key_encoding::after;

const HEADER_BYTES: usize = Header::serialized_len();

/// Size of one read while searching for a header.
const SEARCH_BYTES: usize = 64 << 10;

/// The metadata block is within this distance of the end, even with two keys of the maximum length.
const META_WITHIN_BYTES: u64 = 160 << 10;

/// The number of holes from which those of a table are reported as one.
const MAX_HOLES: usize = 64;

/// A table's metadata block.
struct Meta {
    id: u64,
    /// The length of all data blocks.
    data_bytes: u64,
    first_key: Bytes,
    last_key: Bytes,
    max_seqno: u64,
    is_compressed: bool,
}

/// Unreadable data blocks.
#[derive(Debug, Clone)]
pub(super) struct Hole {
    pub(super) bytes: Range<u64>,
    /// The lowest key that they can have had; `None` if the table does not tell.
    pub(super) start: Option<Bytes>,
    /// Likewise, the exclusive upper bound.
    pub(super) end: Option<Bytes>,
}

/// The result of reading a whole table.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The first and the last readable key.
    pub(super) keys: Option<(Bytes, Bytes)>,
    pub(super) holes: Vec<Hole>,
    /// `None` if the metadata block is unreadable.
    pub(super) max_seqno: Option<u64>,
    /// Whether the file lacks its trailer and metadata.
    pub(super) is_truncated: bool,
}

/// A reader of one table.
pub(super) struct Table {
    file: DamagedFile,
    meta: Option<Meta>,
    is_compressed: bool,
    /// The position of the next block.
    offset: u64,
    /// The end of the last intact block.
    intact_end: u64,
    last_key: Option<Bytes>,
}

fn header_at(file: &DamagedFile, offset: u64) -> Option<Header> {
    Header::decode_from(&mut &file.read(offset, HEADER_BYTES)[..]).ok()
}

/// Returns the first intact header at or after `from`, and its offset.
fn find_header(file: &DamagedFile, from: u64) -> Option<(u64, Header)> {
    if let Some(header) = header_at(file, from) {
        return Some((from, header));
    }
    (from..file.bytes).step_by(SEARCH_BYTES).find_map(|start| {
        let bytes = file.read(start, SEARCH_BYTES + MAGIC_BYTES.len());
        let windows = bytes.windows(MAGIC_BYTES.len()).zip(start..);
        let mut candidates = windows.filter(|(window, _)| *window == MAGIC_BYTES);
        candidates.find_map(|(_, offset)| Some((offset, header_at(file, offset)?)))
    })
}

fn block_bytes(header: &Header) -> u64 {
    HEADER_BYTES as u64 + u64::from(header.data_length)
}

/// Returns the intact headers from `from` onwards.
fn headers(file: &DamagedFile, from: u64) -> impl Iterator<Item = (u64, Header)> {
    std::iter::successors(find_header(file, from), |(offset, header)| {
        find_header(file, offset + block_bytes(header))
    })
}

/// Returns the items of a block; `None` if it is corrupt.
fn read_block(
    file: &DamagedFile,
    (offset, header): (u64, &Header),
    is_compressed: bool,
) -> Option<Vec<InternalValue>> {
    let bytes = file.read(offset, block_bytes(header) as usize);
    let compression = match is_compressed {
        true => CompressionType::Lz4,
        false => CompressionType::None,
    };
    // lsm-tree panics on a block that has a valid checksum and another encoding.
    let decode = AssertUnwindSafe(|| {
        let block = DataBlock::new(Block::from_reader(&mut &bytes[..], compression).ok()?);
        let items = block.iter().map(|item| item.materialize(block.as_slice()));
        Some(items.collect())
    });
    catch_unwind(decode).ok().flatten()
}

fn read_meta(file: &DamagedFile) -> Option<Meta> {
    let mut candidates = headers(file, file.bytes.saturating_sub(META_WITHIN_BYTES));
    let (offset, header) = candidates.find(|(_, it)| it.block_type == BlockType::Meta)?;
    let items = read_block(file, (offset, &header), false)?;
    let field = |name: &str| {
        let mut items = items.iter();
        let item = items.find(|item| *item.key.user_key == *name.as_bytes())?;
        Some(Bytes::copy_from_slice(&item.value))
    };
    let number = |name| Some(u64::from_le_bytes(*field(name)?.first_chunk()?));
    Some(Meta {
        id: number("table_id")?,
        data_bytes: number("file_size")?,
        first_key: field("key#min")?,
        last_key: field("key#max")?,
        max_seqno: number("seqno#max")?,
        is_compressed: *field("compression#data")?.first()? != 0,
    })
}

fn key_of(item: &InternalValue) -> Bytes {
    Bytes::copy_from_slice(&item.key.user_key)
}

impl Table {
    pub(super) fn new(file: DamagedFile) -> Table {
        let meta = read_meta(&file);
        let infer_compression = || {
            let mut data = headers(&file, 0).take_while(|it| it.1.block_type == BlockType::Data);
            data.any(|(_, header)| header.data_length != header.uncompressed_length)
        };
        Table {
            is_compressed: (meta.as_ref()).map_or_else(infer_compression, |it| it.is_compressed),
            file,
            meta,
            offset: 0,
            intact_end: 0,
            last_key: None,
        }
    }

    /// Returns the table's number, unless its metadata is unreadable.
    pub(super) fn id(&self) -> Option<u64> {
        self.meta.as_ref().map(|meta| meta.id)
    }

    /// Returns the offset and the items of the next intact data block.
    pub(super) fn next_block(&mut self) -> Option<(u64, Vec<InternalValue>)> {
        loop {
            let (offset, header) = find_header(&self.file, self.offset)?;
            if header.block_type != BlockType::Data {
                return None;
            }
            self.offset = offset + block_bytes(&header);
            let items = read_block(&self.file, (offset, &header), self.is_compressed);
            // A misdirected write leaves an intact block in the wrong place.
            let is_in_order = |items: &Vec<InternalValue>| {
                items.first().map(key_of) >= self.last_key && !items.is_empty()
            };
            if let Some(items) = items.filter(is_in_order) {
                (self.intact_end, self.last_key) = (self.offset, items.last().map(key_of));
                return Some((offset, items));
            }
        }
    }

    /// Reads all data blocks.
    pub(super) fn survey(mut self) -> Survey {
        let (mut holes, mut first_key) = (Vec::<Hole>::new(), None);
        let mut start = self.meta.as_ref().map(|meta| meta.first_key.clone());
        let mut expected = 0;
        while let Some((offset, items)) = self.next_block() {
            let key = items.first().map(key_of);
            if offset > expected {
                // A newer version of the next key may have been at the end of the hole.
                let (bytes, end) = (expected..offset, key.as_deref().map(after));
                holes.push(Hole { bytes, start, end });
            }
            first_key = first_key.or(key);
            (expected, start) = (self.intact_end, self.last_key.as_deref().map(after));
        }
        let is_complete = match &self.meta {
            Some(meta) => meta.data_bytes == expected,
            None => header_at(&self.file, expected)
                .is_some_and(|it| it.block_type != BlockType::Data && expected > 0),
        };
        if !is_complete {
            let meta = self.meta.as_ref();
            holes.push(Hole {
                bytes: expected..meta.map_or(self.file.bytes, |meta| meta.data_bytes),
                start,
                end: meta.map(|meta| after(&meta.last_key)),
            });
        }
        if let Some(last) = holes.last().filter(|_| holes.len() >= MAX_HOLES).cloned() {
            holes.truncate(1);
            (holes[0].bytes.end, holes[0].end) = (last.bytes.end, last.end);
        }
        let tail = self.file.read(self.file.bytes.saturating_sub(64), 64);
        Survey {
            keys: first_key.zip(self.last_key),
            holes,
            is_truncated: self.meta.is_none() && !tail.windows(4).any(|it| it == b"SFA!"),
            max_seqno: self.meta.map(|meta| meta.max_seqno),
        }
    }
}
