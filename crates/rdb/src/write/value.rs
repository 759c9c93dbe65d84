//! Encodes a value in two passes over its items, because sizes precede the contents.

use std::io::{self, Write};

use super::stream::{NodeSize, StreamEncoding, StreamWriter};
use super::{Dialect, invalid, put_number, put_string, put_time};
use crate::{Item, codes};

/// The encoded bytes that are collected before they are written.
const BUFFER_BYTES: usize = 64 << 10;

/// The type and size of a value, which the first pass over its items determines.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    /// The type byte of the plain encoding.
    code: Option<u8>,
    /// The number of bytes of a string, nodes of a stream, or elements of another collection.
    length: u64,
    groups: u64,
    earliest_expiry_ms: Option<u64>,
    node: NodeSize,
}

fn plain_code(item: &Item) -> u8 {
    match item {
        Item::Chunk(_) => codes::STRING,
        Item::Element(_) => codes::LIST,
        Item::Member(_) => codes::SET,
        Item::Scored(..) => codes::SORTED_SET,
        Item::Field(..) => codes::HASH,
        Item::Entry(..) | Item::Counters(_) | Item::Group(_) => codes::STREAM_COUNTERS,
    }
}

impl Outline {
    /// Accounts for the next item.
    pub fn add(&mut self, item: &Item) {
        self.code.get_or_insert(plain_code(item));
        match item {
            Item::Chunk(chunk) => self.length += chunk.len() as u64,
            Item::Entry(_, fields) => self.length += u64::from(self.node.starts_with(fields)),
            Item::Counters(_) => {}
            Item::Group(_) => self.groups += 1,
            _ => self.length += 1,
        }
        if let Item::Field(_, _, Some(at_ms)) = item {
            self.earliest_expiry_ms = Some(self.earliest_expiry_ms.unwrap_or(*at_ms).min(*at_ms));
        }
    }

    /// Returns whether there are no items. Such a value cannot be written.
    pub fn is_empty(&self) -> bool {
        self.code.is_none()
    }

    /// Returns whether the value is a hash that [`Dialect::Common`] cannot represent.
    pub fn has_field_ttls(&self) -> bool {
        self.earliest_expiry_ms.is_some()
    }

    fn type_byte(&self, dialect: Dialect) -> io::Result<u8> {
        let code = self.code.ok_or_else(|| invalid("a value has no items"))?;
        Ok(match (dialect, self.has_field_ttls()) {
            (Dialect::Common, true) => return Err(invalid("field TTLs have no common format")),
            (Dialect::Common, false) => code,
            (Dialect::Redis, true) => codes::HASH_TTL,
            (Dialect::Valkey, true) => codes::VALKEY_HASH_TTL,
            _ if code == codes::STREAM_COUNTERS => codes::STREAM_ACTIVE_TIME,
            _ => code,
        })
    }
}

/// The second pass, which must be given the same items as the [`Outline`].
///
/// Its methods fail with [`io::ErrorKind::InvalidInput`] if the items do not form that value.
pub struct ValueWriter<'w> {
    out: &'w mut dyn Write,
    buffer: Vec<u8>,
    code: u8,
    expected: Outline,
    written: Outline,
    stream: StreamWriter,
}

impl<'w> ValueWriter<'w> {
    /// Starts a value, with its key if it is part of a file.
    pub(crate) fn start(
        out: &'w mut dyn Write,
        key: Option<&[u8]>,
        outline: Outline,
        dialect: Dialect,
    ) -> io::Result<ValueWriter<'w>> {
        let code = outline.type_byte(dialect)?;
        let mut buffer = vec![code];
        key.into_iter().for_each(|it| put_string(&mut buffer, it));
        if code == codes::HASH_TTL {
            put_time(&mut buffer, outline.earliest_expiry_ms);
        }
        // A string's length depends on its encoding, so it is written with the first chunk.
        if code != codes::STRING {
            put_number(&mut buffer, outline.length);
        }
        Ok(ValueWriter {
            out,
            buffer,
            code,
            stream: StreamWriter::new(code, outline.groups),
            expected: outline,
            written: Outline::default(),
        })
    }

    pub(super) fn with_stream_encoding(mut self, encoding: StreamEncoding) -> Self {
        self.stream.encoding = encoding;
        self
    }

    /// Writes the next item.
    pub fn push(&mut self, item: &Item) -> io::Result<()> {
        if self.expected.code != Some(plain_code(item)) {
            return Err(invalid("the items of a value have different types"));
        }
        let (out, is_first) = (&mut self.buffer, self.written.is_empty());
        self.written.add(item);
        match item {
            Item::Chunk(all) if is_first && all.len() as u64 == self.expected.length => {
                put_string(out, all);
            }
            Item::Chunk(chunk) => {
                if is_first {
                    put_number(out, self.expected.length);
                }
                out.extend_from_slice(chunk);
            }
            Item::Element(text) | Item::Member(text) => put_string(out, text),
            Item::Scored(member, score) => {
                put_string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
            }
            Item::Field(name, value, expires_at_ms) => {
                if self.code == codes::HASH_TTL {
                    let base_ms = self.expected.earliest_expiry_ms.unwrap_or(0);
                    let offset = |at_ms: u64| at_ms.saturating_sub(base_ms).saturating_add(1);
                    put_number(out, expires_at_ms.map_or(0, offset));
                }
                put_string(out, name);
                put_string(out, value);
                if self.code == codes::VALKEY_HASH_TTL {
                    put_time(out, *expires_at_ms);
                }
            }
            Item::Entry(id, fields) => self.stream.entry(out, *id, fields)?,
            Item::Counters(counters) => self.stream.counters(out, counters)?,
            Item::Group(group) => self.stream.group(out, group)?,
        }
        if out.len() >= BUFFER_BYTES {
            self.out.write_all(out)?;
            out.clear();
        }
        Ok(())
    }

    /// Completes the value.
    pub fn finish(self) -> io::Result<()> {
        let sizes = |it: &Outline| (it.code, it.length, it.groups, it.earliest_expiry_ms);
        if sizes(&self.written) != sizes(&self.expected) {
            return Err(invalid("the items of a value differ between the passes"));
        }
        if self.expected.code == Some(codes::STREAM_COUNTERS) && !self.stream.has_counters {
            return Err(invalid("a stream has no counters"));
        }
        self.out.write_all(&self.buffer)
    }
}
