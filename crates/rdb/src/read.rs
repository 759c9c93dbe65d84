//! Decodes files and values. Each module builds on those before it:
//!
//! - `input`: bytes, lengths and the running checksum.
//! - `string`: a string in any encoding, decompressed as it is read.
//! - `packed`: the small containers that are stored inside a string.
//! - `sink`: the receiver of items.
//! - `value`, `stream`, `opaque`: values, and skipping those that have no items.
//! - `file`: the sequence of entries in a file.

pub(crate) mod file;
pub(crate) mod input;
mod opaque;
mod packed;
mod sink;
mod stream;
mod string;
pub(crate) mod value;

use crate::Unsupported;

/// The maximum length of an [`Item::Chunk`](crate::Item::Chunk) that a reader returns.
pub const CHUNK_BYTES: usize = 1 << 20;

/// Bounds on the memory and work of reading.
///
/// Apart from one item, a reader holds the consumers and pending entries of one consumer group.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum bytes in a key, a name, an element or a function library. It does not apply to a
    /// string value, which is read in chunks.
    pub element_bytes: usize,
    /// Maximum memory of the fields and values of one stream entry, in bytes.
    pub entry_bytes: usize,
    /// Maximum total length of all compressed strings after decompression.
    pub decompressed_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            element_bytes: 16 << 20,
            entry_bytes: 64 << 20,
            decompressed_bytes: u64::MAX,
        }
    }
}

/// The ways in which the items of a value fall short of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remarks {
    /// If set, the items are incomplete and must be discarded. The next key can still be read.
    pub unsupported: Option<Unsupported>,
    /// Descriptions of auxiliary state that the items omit or approximate.
    pub losses: Vec<&'static str>,
}

impl Remarks {
    fn note_loss(&mut self, loss: &'static str) {
        if !self.losses.contains(&loss) {
            self.losses.push(loss);
        }
    }
}
