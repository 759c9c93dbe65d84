//! Encodes streams. [`crate::read`] describes the layout of a node.

use std::io;

use bytes::Bytes;

use super::{as_integer, fits, invalid, put_number, put_string, put_time};
use crate::{Counters, Group, StreamId, codes};

/// The limits of a node, which are Redis's defaults. A larger entry gets a node of its own.
const MAX_NODE_ENTRIES: usize = 100;
const MAX_NODE_BYTES: usize = 4 << 10;

/// The width of the size that follows a listpack element, if that size is 2^14 - 1, 2^21 - 1 or
/// 2^28 - 1. A server reads only its own encoding, and the format version does not tell which.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StreamEncoding {
    /// One byte more than the size needs, as in Redis 7.
    #[default]
    Old,
    /// The smallest width, as in Redis 8.8 and Valkey 9.1.
    New,
}

impl StreamEncoding {
    /// Returns whether the encodings differ for a field or value of `length` bytes.
    pub fn matters_for(length: usize) -> bool {
        // A long string has a header of five bytes.
        let size = length as u64 + 5;
        StreamEncoding::Old.width(size) != StreamEncoding::New.width(size)
    }

    /// Returns the number of bytes in which the `size` of an element is written.
    fn width(self, size: u64) -> u32 {
        let is_boundary = matches!(size, 16_383 | 2_097_151 | 268_435_455);
        let bits = u64::BITS - size.leading_zeros();
        bits.div_ceil(7) + u32::from(is_boundary && self == StreamEncoding::Old)
    }
}

/// Decides where nodes start, identically in both passes.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeSize {
    entries: usize,
    bytes: usize,
}

impl NodeSize {
    /// Accounts for an entry. Returns whether it starts a node.
    pub(super) fn starts_with(&mut self, fields: &[Bytes]) -> bool {
        let bytes: usize = fields.iter().map(|it| it.len() + 2).sum();
        if self.entries == MAX_NODE_ENTRIES || self.bytes + bytes > MAX_NODE_BYTES {
            *self = NodeSize::default();
        }
        (self.entries, self.bytes) = (self.entries + 1, self.bytes + bytes);
        self.entries == 1
    }
}

/// The state between the items of a stream.
#[derive(Default)]
pub(super) struct StreamWriter {
    code: u8,
    groups: u64,
    node_size: NodeSize,
    /// The entries of the current node.
    node: Vec<(StreamId, Vec<Bytes>)>,
    length: u64,
    first_id: StreamId,
    last_id: StreamId,
    pub(super) has_counters: bool,
    pub(super) encoding: StreamEncoding,
}

impl StreamWriter {
    pub(super) fn new(code: u8, groups: u64) -> StreamWriter {
        StreamWriter {
            code,
            groups,
            ..StreamWriter::default()
        }
    }

    pub(super) fn entry(
        &mut self,
        out: &mut Vec<u8>,
        id: StreamId,
        fields: &[Bytes],
    ) -> io::Result<()> {
        if self.has_counters || self.length > 0 && id <= self.last_id {
            return Err(invalid("the entries of a stream are out of order"));
        } else if fields.is_empty() || !fields.len().is_multiple_of(2) {
            return Err(invalid("a stream entry does not consist of pairs"));
        }
        if self.node_size.starts_with(fields) {
            self.flush_node(out)?;
        }
        if self.length == 0 {
            self.first_id = id;
        }
        (self.length, self.last_id) = (self.length + 1, id);
        self.node.push((id, fields.to_vec()));
        Ok(())
    }

    fn flush_node(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let Some((base, first)) = self.node.first() else {
            return Ok(());
        };
        let names = || first.iter().step_by(2);
        let mut listpack = Listpack {
            encoding: self.encoding,
            ..Listpack::default()
        };
        listpack.integers([self.node.len() as i64, 0, names().len() as i64]);
        names().for_each(|name| listpack.text(name));
        listpack.integers([0]);
        for (id, fields) in &self.node {
            let ms = ((id >> 64) as i64).wrapping_sub((base >> 64) as i64);
            let sequence = (*id as i64).wrapping_sub(*base as i64);
            let before = listpack.count;
            if fields.iter().step_by(2).eq(names()) {
                listpack.integers([codes::ENTRY_HAS_SAME_FIELDS, ms, sequence]);
                fields[1..]
                    .iter()
                    .step_by(2)
                    .for_each(|it| listpack.text(it));
            } else {
                listpack.integers([0, ms, sequence, fields.len() as i64 / 2]);
                fields.iter().for_each(|it| listpack.text(it));
            }
            listpack.integers([(listpack.count - before) as i64]);
        }
        put_number(out, size_of::<StreamId>() as u64);
        out.extend_from_slice(&base.to_be_bytes());
        self.node.clear();
        listpack.finish(out)
    }

    pub(super) fn counters(&mut self, out: &mut Vec<u8>, counters: &Counters) -> io::Result<()> {
        if std::mem::replace(&mut self.has_counters, true) {
            return Err(invalid("a stream has its counters twice"));
        }
        self.flush_node(out)?;
        put_number(out, self.length);
        // The counters of a live stream may have been read at another time than its entries.
        put_id(out, counters.last_id.max(self.last_id));
        put_id(out, self.first_id);
        put_id(out, counters.max_deleted_id);
        put_number(out, counters.entries_added.max(self.length));
        put_number(out, self.groups);
        Ok(())
    }

    pub(super) fn group(&mut self, out: &mut Vec<u8>, group: &Group) -> io::Result<()> {
        if !self.has_counters || !group.pending.is_sorted_by(|a, b| a.id < b.id) {
            return Err(invalid("the parts of a stream are out of order"));
        }
        put_string(out, &group.name);
        put_id(out, group.last_id);
        put_number(out, group.entries_read.unwrap_or(u64::MAX));
        put_number(out, group.pending.len() as u64);
        let mut owned = vec![Vec::new(); group.consumers.len()];
        for pending in &group.pending {
            out.extend_from_slice(&pending.id.to_be_bytes());
            put_time(out, Some(pending.delivered_ms));
            put_number(out, pending.deliveries);
            let ids = owned.get_mut(pending.consumer);
            let ids = ids.ok_or_else(|| invalid("a pending entry has no consumer"))?;
            ids.push(pending.id.to_be_bytes());
        }
        put_number(out, group.consumers.len() as u64);
        for (consumer, ids) in group.consumers.iter().zip(owned) {
            put_string(out, &consumer.name);
            put_time(out, Some(consumer.seen_ms));
            if self.code >= codes::STREAM_ACTIVE_TIME {
                put_time(out, consumer.active_ms);
            }
            put_number(out, ids.len() as u64);
            out.extend_from_slice(ids.as_flattened());
        }
        Ok(())
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_number(out, (id >> 64) as u64);
    put_number(out, id as u64);
}

/// The elements of a listpack under construction.
#[derive(Default)]
struct Listpack {
    encoding: StreamEncoding,
    elements: Vec<u8>,
    count: usize,
}

impl Listpack {
    fn integers<const N: usize>(&mut self, numbers: [i64; N]) {
        for number in numbers {
            let bytes = number.to_le_bytes();
            match number {
                0..0x80 => self.element(&bytes[..1], &[]),
                _ if fits(number, 13) => self.element(&[0xc0 | bytes[1] & 0x1f], &bytes[..1]),
                _ if fits(number, 16) => self.element(&[0xf1], &bytes[..2]),
                _ if fits(number, 24) => self.element(&[0xf2], &bytes[..3]),
                _ if fits(number, 32) => self.element(&[0xf3], &bytes[..4]),
                _ => self.element(&[0xf4], &bytes),
            }
        }
    }

    fn text(&mut self, text: &[u8]) {
        let [a, b, c, d] = (text.len() as u32).to_le_bytes();
        match (as_integer(text), text.len()) {
            (Some(number), _) => self.integers([number]),
            (_, 0..0x40) => self.element(&[0x80 | a], text),
            (_, 0x40..0x1000) => self.element(&[0xe0 | b, a], text),
            _ => self.element(&[0xf0, a, b, c, d], text),
        }
    }

    /// Appends an element and its size, by which Redis iterates backwards.
    fn element(&mut self, encoding: &[u8], data: &[u8]) {
        self.elements.extend_from_slice(encoding);
        self.elements.extend_from_slice(data);
        let size = (encoding.len() + data.len()) as u64;
        let width = self.encoding.width(size);
        for at in 0..width {
            let bits = (size >> (7 * (width - 1 - at))) as u8 & 0x7f;
            self.elements.push(if at == 0 { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    /// Appends the listpack to `out` as a string.
    fn finish(self, out: &mut Vec<u8>) -> io::Result<()> {
        // The header has six bytes, and the end marker one.
        let size = u32::try_from(self.elements.len() + 7);
        let size = size.map_err(|_| invalid("a stream entry is larger than 4 GiB"))?;
        put_number(out, size.into());
        out.extend_from_slice(&size.to_le_bytes());
        out.extend_from_slice(&u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes());
        out.extend_from_slice(&self.elements);
        out.push(0xff);
        Ok(())
    }
}
