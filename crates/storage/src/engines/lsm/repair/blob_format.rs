//! The format of lsm-tree's blob files, whose reader and writer it does not export.
//!
//! ```text
//! file   = record* | "META" | block | table of contents | trailer
//! record = "BLOB" | XXH3 of key and payload (16) | sequence number (8) | key length (2)
//!          | value length (4) | payload length (4) | key | payload (the value in LZ4)
//! ```
//!
//! The checksum omits the numbers. A wrong length is found by other means, and a wrong sequence
//! number is harmless.

use std::io;

use bytes::{Buf, BufMut};
use lsm_tree::coding::Encode;
use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, DataBlock};
use lsm_tree::{CompressionType, InternalValue, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use crate::engines::lsm::files::Source;

const RECORD_MAGIC: &[u8] = b"BLOB";
const META_MAGIC: &[u8] = b"META";

pub(super) const HEADER_BYTES: usize = 4 + 16 + 8 + 2 + 4 + 4;

/// Maximum size of all that follows the records. It includes two keys.
const MAX_FOOTER_BYTES: u64 = 256 << 10;

/// An encoded record.
pub(super) struct Record {
    pub(super) bytes: Vec<u8>,
    key_bytes: usize,
}

impl Record {
    pub(super) fn new(key: &[u8], seqno: u64, value_bytes: u32, payload: &[u8]) -> Record {
        let body = [key, payload].concat();
        let mut bytes = RECORD_MAGIC.to_vec();
        bytes.put_u128_le(xxh3_128(&body));
        bytes.put_u64_le(seqno);
        bytes.put_u16_le(key.len() as u16);
        bytes.put_u32_le(value_bytes);
        bytes.put_u32_le(payload.len() as u32);
        bytes.put_slice(&body);
        let key_bytes = key.len();
        Record { bytes, key_bytes }
    }

    /// Returns the record at `offset`, or `None` if there is no intact one.
    pub(super) fn read(source: &Source, offset: u64) -> io::Result<Option<Record>> {
        let header = source.read(offset, HEADER_BYTES)?.unwrap_or_default();
        let Some(mut fields) = header.strip_prefix(RECORD_MAGIC) else {
            return Ok(None);
        };
        let (checksum, _seqno) = (fields.get_u128_le(), fields.get_u64_le());
        let (key_bytes, value_bytes) = (usize::from(fields.get_u16_le()), fields.get_u32_le());
        let length = HEADER_BYTES + key_bytes + fields.get_u32_le() as usize;
        let is_intact = |bytes: &Vec<u8>| {
            let payload = &bytes[HEADER_BYTES + key_bytes..];
            // A repair fills the place of a lost value with zeros.
            xxh3_128(&bytes[HEADER_BYTES..]) == checksum
                && (decompressed_bytes(payload) == Some(value_bytes as usize)
                    || payload.iter().all(|byte| *byte == 0))
        };
        let bytes = source.read(offset, length)?.filter(is_intact);
        Ok(bytes.map(|bytes| Record { bytes, key_bytes }))
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.bytes[HEADER_BYTES..][..self.key_bytes]
    }

    /// Returns whether the encoded record `other` has the same checksum.
    pub(super) fn has_checksum_of(&self, other: &[u8]) -> bool {
        let checksum = RECORD_MAGIC.len()..RECORD_MAGIC.len() + size_of::<u128>();
        self.bytes.get(checksum.clone()) == other.get(checksum)
    }
}

/// Returns the length of the data in an LZ4 block, or `None` if the block is malformed.
fn decompressed_bytes(mut block: &[u8]) -> Option<usize> {
    /// A length of 15 continues in further bytes, up to the first below 255.
    fn length(nibble: u8, block: &mut &[u8]) -> Option<usize> {
        let (mut length, mut continues) = (usize::from(nibble), nibble == 15);
        while continues {
            let byte = *block.split_off_first()?;
            (length, continues) = (length + usize::from(byte), byte == u8::MAX);
        }
        Some(length)
    }
    const MIN_MATCH_BYTES: usize = 4;
    let mut total = 0;
    loop {
        let token = *block.split_off_first()?;
        let literals = length(token >> 4, &mut block)?;
        total += block.split_off(..literals)?.len();
        if block.is_empty() {
            return Some(total);
        }
        let _match_offset = block.split_off(..2)?;
        total += length(token & 15, &mut block)? + MIN_MATCH_BYTES;
    }
}

/// The metadata of a blob file.
#[derive(Default)]
pub(super) struct Footer {
    pub(super) id: u64,
    pub(super) records: u64,
    /// The total length of the records.
    pub(super) data_bytes: u64,
    /// The file is deleted once lsm-tree has counted exactly this much garbage in it.
    pub(super) value_bytes: u64,
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
}

impl Footer {
    /// Returns all that follows the records.
    pub(super) fn encode(&self) -> lsm_tree::Result<Vec<u8>> {
        let property = |name: &str, value: &[u8]| {
            InternalValue::from_components(name, value, 0, ValueType::Value)
        };
        let properties = [
            property("blob_file_version", &[3]),
            property("checksum_type", &[0]),
            property("compression", &CompressionType::Lz4.encode_into_vec()),
            property("created_at", &0_u128.to_le_bytes()),
            property("file_size", &self.data_bytes.to_le_bytes()),
            property("id", &self.id.to_le_bytes()),
            property("item_count", &self.records.to_le_bytes()),
            property("key#max", &self.last_key),
            property("key#min", &self.first_key),
            property("uncompressed_size", &self.value_bytes.to_le_bytes()),
        ];
        let block = DataBlock::encode_into_vec(&properties, 1, 0.0)?;
        let mut bytes = META_MAGIC.to_vec();
        Block::write_into(&mut bytes, &block, BlockType::Meta, CompressionType::None)?;
        bytes.extend(contents_and_trailer(self.data_bytes, bytes.len() as u64));
        Ok(bytes)
    }
}

fn contents_and_trailer(data_bytes: u64, meta_bytes: u64) -> Vec<u8> {
    let sections = [("data", 0, data_bytes), ("meta", data_bytes, meta_bytes)];
    let mut bytes = b"TOC!".to_vec();
    bytes.put_u32_le(sections.len() as u32);
    for (name, offset, length) in sections {
        bytes.put_u64_le(offset);
        bytes.put_u64_le(length);
        bytes.put_u16_le(name.len() as u16);
        bytes.put_slice(name.as_bytes());
    }
    let (checksum, contents_bytes) = (xxh3_128(&bytes), bytes.len() as u64);
    bytes.put_slice(b"SFA!\x01\x00");
    bytes.put_u128_le(checksum);
    bytes.put_u64_le(data_bytes + meta_bytes);
    bytes.put_u64_le(contents_bytes);
    bytes
}

/// Returns the rest of the file if the records end at `offset` and an intact footer follows.
pub(super) fn read_footer(source: &Source, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let length = source.len.saturating_sub(offset);
    if length > MAX_FOOTER_BYTES {
        return Ok(None);
    }
    Ok(source.read(offset, length as usize)?.filter(|footer| {
        footer.strip_prefix(META_MAGIC).is_some_and(|mut rest| {
            Block::from_reader(&mut rest, CompressionType::None).is_ok()
                && rest == contents_and_trailer(offset, length - rest.len() as u64)
        })
    }))
}

/// Returns the offset of the first damaged record or of a damaged footer.
pub(super) fn first_damage(source: &Source) -> io::Result<Option<u64>> {
    let mut offset = 0;
    while let Some(record) = Record::read(source, offset)? {
        offset += record.bytes.len() as u64;
    }
    Ok(read_footer(source, offset)?.is_none().then_some(offset))
}
