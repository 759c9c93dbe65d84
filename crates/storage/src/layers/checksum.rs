//! Checksums of stored values, so that corruption is detected and repaired.
//!
//! Each value is prefixed with a format byte and a CRC32C of its key and itself, which is verified
//! on read. A read that covers a corrupt value fails with [`Error::Corrupt`]. The memory backend
//! has no checksums.
//!
//! This layer also shortens keys that are too long for the engine: fjall allows 65,535 bytes, but
//! the longest client key yields a store key of 65,550. Such a key is stored as its first 65,518
//! bytes plus a hash of the rest, and the rest is stored with the value. Keys that share those
//! first bytes are ordered by the hash.
//!
//! - `values`: removes corrupt values, and records their loss.
//! - `ingest`: encodes a sorted stream of writes.
//! - `scrub`: verifies all values.
//! - `span`: range reads.
//! - `watchdog`: detects a read that hangs.

mod ingest;
mod scrub;
mod span;
mod values;
mod watchdog;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::ingest::{Ingest, Value};
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::span::{Span, SpanRequest, read_page};
use crate::backend::{Backend, Batch, Op, Scan, Stats, drop_by_pages};
use crate::error::Error;
use crate::integrity::scrub::ScrubStep;
use crate::key_encoding::{ENGINE_KEY_BYTES, HEAD_BYTES};
use crate::memory_limits::MemoryUse;

use values::{Values, read_failure};
use watchdog::ReadWatchdog;

#[doc(hidden)]
pub use crate::compat::checksum_names::*;
pub use crate::integrity::corruption::CorruptionLog;

const FORMAT: u8 = 1;

/// Like [`FORMAT`], but the rest of a long key precedes the value.
const FORMAT_LONG: u8 = 2;

const ENVELOPE_BYTES: usize = 1 + 4;

/// An engine that checksums its values.
pub struct Checksummed<B> {
    values: Arc<Values<B>>,
    watchdog: ReadWatchdog,
}

/// Returns the engine key for a long `key` and the suffix that does not fit into it. `None` if
/// `key` is short enough to be stored unchanged.
fn shorten(key: &[u8]) -> Option<(Bytes, &[u8])> {
    if key.len() < ENGINE_KEY_BYTES {
        return None;
    }
    let (head, rest) = key.split_at(HEAD_BYTES);
    let mut engine_key = BytesMut::with_capacity(ENGINE_KEY_BYTES);
    engine_key.put_slice(head);
    engine_key.put_u128(xxh3_128(rest));
    Some((engine_key.freeze(), rest))
}

/// Returns the engine key, and the value with its envelope.
fn envelope(key: Bytes, value: Value<'_>) -> (Bytes, Value<'_>) {
    let parts = [&key[..], &value.header, value.body].into_iter();
    let crc = (parts.filter(|part| !part.is_empty())).fold(0, crc32c::crc32c_append);
    let [a, b, c, d] = crc.to_le_bytes();
    let mut header = SmallVec::from_slice(&[FORMAT, a, b, c, d]);
    let engine_key = shorten(&key).map(|(engine_key, rest)| {
        let length = u32::try_from(rest.len()).expect("a key is shorter than 4 GiB");
        header[0] = FORMAT_LONG;
        header.extend_from_slice(&length.to_le_bytes());
        header.extend_from_slice(rest);
        engine_key
    });
    header.extend(value.header);
    (engine_key.unwrap_or(key), Value { header, ..value })
}

fn encode(key: &Bytes, value: &[u8]) -> (Bytes, Bytes) {
    let (engine_key, value) = envelope(key.clone(), Value::new(value));
    (engine_key, value.to_bytes())
}

/// Decodes and verifies the entry stored under `engine_key`. Returns `None` if it is corrupt.
pub(crate) fn decode(engine_key: &Bytes, encoded: &Bytes) -> Option<(Bytes, Bytes)> {
    let (format, rest) = encoded.split_first()?;
    let (crc, _) = rest.split_first_chunk::<4>()?;
    let mut value = encoded.slice(ENVELOPE_BYTES..);
    let key = match *format {
        FORMAT if engine_key.len() < ENGINE_KEY_BYTES => engine_key.clone(),
        FORMAT_LONG if engine_key.len() == ENGINE_KEY_BYTES => {
            let length = u32::from_le_bytes(*value.first_chunk::<4>()?) as usize;
            let _ = value.split_to(4);
            if length > value.len() {
                return None;
            }
            let rest = value.split_to(length);
            // The CRC does not cover the boundary between key and value; the hash does.
            if engine_key[HEAD_BYTES..] != xxh3_128(&rest).to_be_bytes() {
                return None;
            }
            [&engine_key[..HEAD_BYTES], &rest[..]].concat().into()
        }
        _ => return None,
    };
    let expected = crc32c::crc32c_append(crc32c::crc32c(&key), &value);
    (expected == u32::from_le_bytes(*crc)).then_some((key, value))
}

/// Returns the engine range that contains all entries of `start..end`. If a bound is a long key, it
/// may contain a few more.
fn bounds<'a>(start: &'a [u8], end: &'a [u8]) -> (&'a [u8], Cow<'a, [u8]>) {
    let end = match end.len() > HEAD_BYTES {
        true => [&end[..HEAD_BYTES], &[0xff; 17]].concat().into(),
        false => end.into(),
    };
    (&start[..start.len().min(HEAD_BYTES)], end)
}

impl<B: Backend> Checksummed<B> {
    /// Wraps `engine` with checksums. Reads of a corrupt value fail until it is overwritten.
    pub fn new(engine: B) -> Checksummed<B> {
        Checksummed::noting(engine, Arc::default())
    }

    /// Like [`Checksummed::new`], but records corruption in `damage`.
    pub fn noting(engine: B, damage: Arc<CorruptionLog>) -> Checksummed<B> {
        engine.report_to(&damage);
        Checksummed {
            values: Values::new(engine, damage),
            watchdog: ReadWatchdog::default(),
        }
    }

    /// Runs a lookup or a span read of the engine.
    fn read<T>(&self, read: impl FnOnce(&B) -> Result<T, Error>) -> Result<T, Error> {
        self.checked(self.watchdog.watch(|| read(&self.values.engine)))
    }

    /// Handles the corruption that the result of an engine's read may report.
    fn checked<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let values = &self.values;
        let repairs_in_place = || values.engine.repairs_in_place();
        result.map_err(|error| read_failure(&values.corruption, repairs_in_place(), error))
    }
}

impl<B> Drop for Checksummed<B> {
    fn drop(&mut self) {
        self.values.finish();
    }
}

impl<B: Backend> Backend for Checksummed<B> {
    forward!([values.engine] tidy, layout, upgrade_layout, memory_use, is_volatile);

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let shortened = shorten(key).map(|(engine_key, _)| engine_key);
        let engine_key = shortened.as_deref().unwrap_or(key);
        let Some(encoded) = self.read(|engine| engine.get(engine_key))? else {
            return Ok(None);
        };
        let value = match &shortened {
            None => is_intact(key, &encoded).then(|| Some(encoded.slice(ENVELOPE_BYTES..))),
            Some(engine_key) => decode(engine_key, &encoded)
                .map(|(stored_key, value)| (stored_key[..] == *key).then_some(value)),
        };
        value.ok_or_else(|| self.values.report(engine_key))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let encode_op = |op: &Op| match op {
            Op::Put(key, value) => {
                let (engine_key, encoded) = encode(key, value);
                Op::Put(engine_key, encoded)
            }
            Op::Delete(key) => {
                Op::Delete(shorten(key).map_or_else(|| key.clone(), |(engine_key, _)| engine_key))
            }
        };
        let ops = batch.ops.iter().map(encode_op).collect();
        let _writing = self.values.writing.lock();
        self.values.engine.apply(&Batch { ops, ..*batch })
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        let _writing = self.values.writing.lock();
        self.values.engine.ingest(Ingest {
            writes: &|| ingest::encode_all((ingest.writes)()),
            bytes: ingest.bytes,
            is_bulk_load: ingest.is_bulk_load,
            bulk_ranges: ingest.bulk_ranges,
        })
    }

    fn push(&self) -> Result<(), Error> {
        let _writing = self.values.writing.lock();
        self.values.engine.push()
    }

    fn sync(&self) -> Result<(), Error> {
        let _writing = self.values.writing.lock();
        self.values.engine.sync()
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let (from, to) = bounds(start, end);
        let range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end);
        let repairs_in_place = self.values.engine.repairs_in_place();
        let corruption = Arc::clone(&self.values.corruption);
        // A scan must not keep the engine open.
        let values = Arc::downgrade(&self.values);
        let entries = self.values.engine.scan(from, &to);
        Box::new(entries.filter_map(move |entry| match entry {
            Ok((engine_key, encoded)) => match decode(&engine_key, &encoded) {
                Some(entry) => range.contains(&entry.0).then_some(Ok(entry)),
                None => Some(Err(match values.upgrade() {
                    Some(values) => values.report(&engine_key),
                    None => Error::Closed,
                })),
            },
            Err(error) => Some(Err(read_failure(&corruption, repairs_in_place, error))),
        }))
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Forward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Backward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        self.read_verified(request, span)
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        match self.values.engine.repairs_in_place() {
            true => self.values.engine.scrub(cursor, max_bytes),
            false => self.scrub_entries(cursor, max_bytes),
        }
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        let shortened = shorten(key).map(|(engine_key, _)| engine_key);
        let engine_key = shortened.as_deref().unwrap_or(key);
        match self.read(|engine| engine.may_contain(engine_key)) {
            Err(Error::Corrupt(_)) => Ok(true),
            result => result,
        }
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        if start.len().max(end.len()) <= HEAD_BYTES {
            // This also drops corrupt entries.
            let _writing = self.values.writing.lock();
            return self.checked(self.values.engine.drop_range(start, end));
        }
        drop_by_pages(self, start, end)
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        self.checked(self.values.engine.discard(discard))
    }

    fn compact(&self) -> Result<Compacted, Error> {
        self.checked(self.values.engine.compact())
    }

    fn is_lost(&self) -> bool {
        self.watchdog.is_hung(Instant::now())
    }

    fn take_damaged(&self) -> Vec<Bytes> {
        self.values.corruption.take_keys()
    }

    fn stats(&self) -> Stats {
        Stats {
            damaged: self.values.corruption.count(),
            ..self.values.engine.stats()
        }
    }
}

/// Verifies the encoded value of a short `key`.
fn is_intact(key: &[u8], encoded: &[u8]) -> bool {
    let Some(([FORMAT, crc @ ..], value)) = encoded.split_first_chunk::<ENVELOPE_BYTES>() else {
        return false;
    };
    crc32c::crc32c_append(crc32c::crc32c(key), value) == u32::from_le_bytes(*crc)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::memory::Memory;
    use crate::key_encoding::store_range;

    /// Returns an engine with the keys `a` to `e`, of which `c` is corrupt.
    fn damaged() -> Checksummed<Memory> {
        let checked = Checksummed::new(Memory::new());
        let (mut batch, mut damage) = (Batch::default(), Batch::default());
        for key in ["a", "b", "c", "d", "e"] {
            batch.put(Bytes::from(key), Bytes::from(key));
        }
        damage.put(Bytes::from("c"), Bytes::from("no checksum"));
        checked.apply(&batch).unwrap();
        checked.values.engine.apply(&damage).unwrap();
        checked
    }

    #[test]
    fn corrupt_value_is_an_error_and_reported_once() {
        let checked = damaged();
        for _ in 0..2 {
            assert!(matches!(checked.get(b"c"), Err(Error::Corrupt(_))));
            assert!(checked.scan(b"", b"z").nth(2).unwrap().is_err());
        }
        assert_eq!(checked.take_damaged(), ["c"]);
        assert!(checked.get(b"c").is_err() && checked.take_damaged().is_empty());
        assert_eq!(checked.stats().damaged, 5);
    }

    #[test]
    fn page_fails_only_if_it_covers_a_corrupt_value() {
        let checked = damaged();
        for (entries, bytes, is_ok) in [(2, 99, true), (9, 4, true), (3, 99, false), (9, 5, false)]
        {
            assert_eq!(checked.page(b"a", b"z", entries, bytes).is_ok(), is_ok);
            assert_eq!(checked.page_back(b"a", b"z", entries, bytes).is_ok(), is_ok);
        }
    }

    #[test]
    fn scrub_reads_every_value_once() {
        let checked = damaged();
        let (mut cursor, mut corrupt, mut steps) = (Some(Bytes::new()), 0, 0);
        while let Some(at) = cursor {
            let step = checked.scrub(&at, 1).unwrap();
            (cursor, corrupt, steps) = (step.next, corrupt + step.corrupt.len(), steps + 1);
        }
        assert_eq!((corrupt, steps), (1, 6));
    }

    #[test]
    fn range_of_a_shortened_key_contains_its_store_key() {
        for byte in [0, 7, u8::MAX] {
            let key = Bytes::from([&[1][..], &vec![byte; 70_000]].concat());
            let (engine_key, _) = encode(&key, b"");
            let after = crate::key_encoding::after(&engine_key);
            assert!(store_range(&(engine_key..after)).contains(&key));
        }
    }

    #[test]
    fn bit_flip_truncation_and_wrong_key_are_detected() {
        for length in [3, ENGINE_KEY_BYTES - 1, ENGINE_KEY_BYTES, 70_000] {
            let key = Bytes::from(vec![b'k'; length]);
            let (engine_key, encoded) = encode(&key, b"value");
            assert!(engine_key.len() <= ENGINE_KEY_BYTES);
            let value = Bytes::from_static(b"value");
            assert_eq!(decode(&engine_key, &encoded), Some((key, value)));
            for at in (0..encoded.len().min(16)).chain([encoded.len() - 1]) {
                let mut flipped = encoded.to_vec();
                flipped[at] ^= 1;
                let decoded = decode(&engine_key, &Bytes::from(flipped));
                assert!(decoded.is_none(), "{length} {at}");
            }
            for cut in 0..encoded.len().min(16) {
                assert_eq!(decode(&engine_key, &encoded.slice(..cut)), None);
            }
            let mut other = engine_key.to_vec();
            other[0] ^= 1;
            assert_eq!(decode(&Bytes::from(other), &encoded), None);
        }
    }
}
