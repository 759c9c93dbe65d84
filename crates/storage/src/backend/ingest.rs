//! A sorted stream of writes, which an engine can turn into tables without buffering it.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::backend::{Backend, Batch, Op};
use crate::error::Error;

/// Approximate size in bytes of the batches for an engine that cannot ingest a stream.
const BATCH_BYTES: usize = 1 << 20;

/// A value in two parts, so that a layer can add a header without copying the body.
#[derive(Debug)]
pub(crate) struct Value<'a> {
    pub(crate) header: SmallVec<[u8; 16]>,
    pub(crate) body: &'a [u8],
}

impl<'a> Value<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Value<'a> {
        let header = SmallVec::new();
        Value { header, body }
    }

    pub(crate) fn len(&self) -> usize {
        self.header.len() + self.body.len()
    }

    /// Copies the value into a buffer of its own.
    pub(crate) fn to_bytes(&self) -> Bytes {
        [&self.header, self.body].concat().into()
    }
}

/// A key and its new value, or `None` for a delete. The key shares its buffer with nothing else.
pub(crate) type Write<'a> = (Bytes, Option<Value<'a>>);

/// Writes in strictly ascending key order.
pub(crate) type Writes<'a> = Box<dyn Iterator<Item = Write<'a>> + 'a>;

/// A range of data keys that was written in order, and in which the engine probably has few entries.
#[derive(Debug, Clone)]
pub(crate) struct BulkRange {
    pub(crate) keys: Range<Bytes>,
    /// The estimated number of its writes.
    pub(crate) entries: u64,
}

/// The argument of [`Backend::ingest`].
#[derive(Clone, Copy)]
pub struct Ingest<'a> {
    /// Returns the writes. Every call returns the same ones.
    pub(crate) writes: &'a dyn Fn() -> Writes<'a>,
    /// The estimated size of their keys and values.
    pub(crate) bytes: u64,
    /// Whether the entries are unlikely to be read soon.
    pub(crate) is_bulk_load: bool,
    /// Disjoint and in key order.
    pub(crate) bulk_ranges: &'a [BulkRange],
}

impl Ingest<'_> {
    /// Returns whether `key` is in one of the bulk ranges.
    pub(crate) fn is_in_bulk_range(&self, key: &Bytes) -> bool {
        self.bulk_ranges
            .iter()
            .any(|range| range.keys.contains(key))
    }

    /// Applies the writes to `backend` as ordinary batches, and syncs it.
    pub(crate) fn apply_in_batches<B: Backend + ?Sized>(self, backend: &B) -> Result<(), Error> {
        let mut writes = (self.writes)().peekable();
        let (mut batch, mut bytes) = (Batch::default(), 0);
        while writes.peek().is_some() {
            while bytes < BATCH_BYTES
                && let Some((key, value)) = writes.next()
            {
                let op = match value {
                    Some(value) => Op::Put(key, value.to_bytes()),
                    None => Op::Delete(key),
                };
                bytes += op.bytes();
                batch.ops.push(op);
            }
            match self.is_bulk_load {
                true => backend.apply_uncached(&batch)?,
                false => backend.apply(&batch)?,
            }
            batch.ops.clear();
            bytes = 0;
        }
        backend.sync()
    }
}
