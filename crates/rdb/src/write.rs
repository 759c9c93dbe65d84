//! Encodes files and values, in the simplest encodings that all servers of a [`Dialect`] load.
//!
//! - `value`, `stream`: values.
//! - `file`: the sequence of entries in a file.

pub(crate) mod file;
pub(crate) mod stream;
pub(crate) mod value;

use std::io;

use crate::codes;

/// The servers that must be able to load the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Redis from 7.0 on, and Valkey. It has no field TTLs, and omits the active time of consumers.
    Common,
    /// Redis from 7.4 on.
    Redis,
    /// Valkey from 9.0 on.
    Valkey,
}

impl Dialect {
    /// Returns the format version.
    pub(crate) fn version(self) -> u16 {
        match self {
            Dialect::Common => 10,
            Dialect::Redis => 12,
            Dialect::Valkey => codes::VALKEY_VERSION,
        }
    }
}

/// Returns the error for items that cannot be written.
fn invalid(problem: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, problem)
}

/// Appends a length, a count or another unsigned number.
fn put_number(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_be_bytes();
    let (first, rest) = match number {
        0..0x40 => (bytes[7], &bytes[8..]),
        0x40..0x4000 => (0x40 | bytes[6], &bytes[7..]),
        0x4000..=0xffff_ffff => (0x80, &bytes[4..]),
        _ => (0x81, &bytes[..]),
    };
    out.push(first);
    out.extend_from_slice(rest);
}

/// Returns the integer of which `text` is the canonical form.
fn as_integer(text: &[u8]) -> Option<i64> {
    let text = str::from_utf8(Some(text).filter(|it| it.len() <= 20)?).ok()?;
    (text.parse().ok()).filter(|number| itoa::Buffer::new().format(*number) == text)
}

/// Returns whether `number` fits in a signed integer of `bits` bits.
fn fits(number: i64, bits: usize) -> bool {
    number << (64 - bits) >> (64 - bits) == number
}

pub(crate) fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    if let Some(number) = as_integer(text)
        && let Some(encoding) = (0..3_u8).find(|it| fits(number, 8 << it))
    {
        out.push(0xc0 | encoding);
        out.extend_from_slice(&number.to_le_bytes()[..1 << encoding]);
    } else {
        put_number(out, text.len() as u64);
        out.extend_from_slice(text);
    }
}

/// Appends a Unix time in milliseconds, or -1 for none.
pub(crate) fn put_time(out: &mut Vec<u8>, at_ms: Option<u64>) {
    let at_ms = at_ms.map_or(-1, |it| i64::try_from(it).unwrap_or(i64::MAX));
    out.extend_from_slice(&at_ms.to_le_bytes());
}
