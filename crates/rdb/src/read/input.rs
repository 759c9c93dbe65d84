//! Bytes, lengths and the running checksum.

use std::io::{BufRead, ErrorKind};

use super::{Limits, Remarks};
use crate::error::{Error, Result};
use crate::{Unsupported, codes, crc};

/// The serialized bytes, and the state that all decoders share.
pub(crate) struct Input<'a> {
    source: Box<dyn BufRead + 'a>,
    pub(super) limits: Limits,
    /// The format version.
    pub(super) version: u16,
    /// The number of bytes consumed.
    pub(crate) offset: u64,
    /// The checksum of the consumed bytes, if it is needed.
    pub(super) crc: Option<u64>,
    pub(super) decompressed_bytes: u64,
    /// The remarks on the current value.
    pub(crate) remarks: Remarks,
}

/// The prefix of a string.
pub(super) enum Prefix {
    Length(u64),
    /// The number of a special encoding.
    Encoding(u8),
}

impl<'a> Input<'a> {
    pub(crate) fn new(source: impl BufRead + 'a, version: u16, limits: Limits) -> Input<'a> {
        Input {
            source: Box::new(source),
            limits,
            version,
            offset: 0,
            crc: None,
            decompressed_bytes: 0,
            remarks: Remarks::default(),
        }
    }

    pub(super) fn is_valkey(&self) -> bool {
        self.version >= codes::VALKEY_VERSION
    }

    /// Returns whether this is a file. The checksum of a payload is verified beforehand.
    pub(super) fn is_file(&self) -> bool {
        self.crc.is_some()
    }

    /// Marks the current value as unsupported. The first reason is kept.
    pub(super) fn reject(&mut self, reason: Unsupported) {
        self.remarks.unsupported.get_or_insert(reason);
    }

    /// Passes the next `length` bytes to `sink`, in pieces.
    pub(super) fn feed(&mut self, mut length: usize, mut sink: impl FnMut(&[u8])) -> Result<()> {
        while length > 0 {
            let available = match self.source.fill_buf() {
                Ok([]) => return Err(Error::Truncated),
                Ok(available) => available,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            };
            let count = length.min(available.len());
            sink(&available[..count]);
            self.crc = self.crc.map(|it| crc::update(it, &available[..count]));
            self.source.consume(count);
            self.offset += count as u64;
            length -= count;
        }
        Ok(())
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (mut array, mut at) = ([0; N], 0);
        self.feed(N, |piece| {
            array[at..][..piece.len()].copy_from_slice(piece);
            at += piece.len();
        })?;
        Ok(array)
    }

    pub(crate) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a Unix time in milliseconds. Returns `None` if it is negative.
    pub(crate) fn time_ms(&mut self) -> Result<Option<u64>> {
        Ok(u64::try_from(i64::from_le_bytes(self.array()?)).ok())
    }

    pub(super) fn prefix(&mut self) -> Result<Prefix> {
        Ok(Prefix::Length(match self.byte()? {
            short @ 0..0x40 => short.into(),
            high @ 0x40..0x80 => u16::from_be_bytes([high & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            0x82..0xc0 => return Err(Error::Corrupt("invalid length")),
            special => return Ok(Prefix::Encoding(special & 0x3f)),
        }))
    }

    /// Reads a length, a count or another unsigned number.
    pub(super) fn number(&mut self) -> Result<u64> {
        match self.prefix()? {
            Prefix::Length(length) => Ok(length),
            Prefix::Encoding(_) => Err(Error::Corrupt("invalid length")),
        }
    }

    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    /// Returns the unread part of the source.
    pub(super) fn into_rest(self) -> Box<dyn BufRead + 'a> {
        self.source
    }
}
