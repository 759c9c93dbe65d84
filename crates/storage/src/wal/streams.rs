//! Finds the key ranges that a segment has filled in order, as handoffs, rebuilds, snapshots and
//! restores do. Several of them may be interleaved with each other and with clients' writes.
//!
//! The result is only a hint: the engine checks each range before it relies on it.

use std::ops::Range;

use bytes::Bytes;

use crate::backend::ingest::BulkRange;
use crate::key_encoding::{HEAD_BYTES, StoreKey, after};

/// The number of consecutive puts to neighbouring slots that one sample stands for.
pub(super) const SAMPLE_INTERVAL: u64 = 4;
/// Exceeds the usual number of concurrent transfers.
const MAX_STREAMS: usize = 32;
/// The most slots between two samples of a stream.
const MAX_SLOT_GAP: u32 = 2;
/// A smaller stream is not worth a table of its own.
const MIN_STREAM_BYTES: u64 = 32 << 10;

/// The sorted streams of a segment.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// The last sampled key. It joins a stream only once a greater one follows, because it may be
    /// a client's write just after a page.
    candidate: Vec<u8>,
    streams: Vec<Stream>,
}

#[derive(Debug)]
struct Stream {
    first: Bytes,
    last: Vec<u8>,
    /// Estimates of the entries and their size.
    entries: u64,
    bytes: u64,
}

/// Returns whether `key` is after `previous`, in the same or a neighbouring slot of one service.
fn follows(key: &[u8], previous: &[u8]) -> bool {
    let slot = |key: &[u8]| key.first_chunk().copied().map(u32::from_be_bytes);
    let slots = slot(key).zip(slot(previous));
    key > previous && slots.is_some_and(|(slot, previous)| slot - previous <= MAX_SLOT_GAP)
}

impl Streams {
    /// Records a sampled put of `bytes`.
    pub(super) fn sample(&mut self, key: &[u8], bytes: usize) {
        let mut previous = std::mem::take(&mut self.candidate);
        // Queues are written in order too, but their elements are deleted soon.
        let is_append = StoreKey::element_stem(key).is_some_and(|stem| previous.starts_with(stem));
        // Longer keys have another order in the engine.
        if follows(key, &previous) && !is_append && previous.len() < HEAD_BYTES {
            let stream = self.stream_for(&previous);
            stream.last.clone_from(&previous);
            stream.entries += SAMPLE_INTERVAL;
            stream.bytes += SAMPLE_INTERVAL * bytes as u64;
        }
        key.clone_into(&mut previous);
        self.candidate = previous;
    }

    /// Returns the stream that `key` continues, or a new one.
    fn stream_for(&mut self, key: &[u8]) -> &mut Stream {
        let streams = &mut self.streams;
        let continued = (0..streams.len())
            .filter(|index| follows(key, &streams[*index].last))
            .max_by_key(|index| &streams[*index].last);
        let index = continued.unwrap_or_else(|| {
            if streams.len() == MAX_STREAMS {
                streams.sort_by_key(|stream| std::cmp::Reverse(stream.bytes));
                streams.truncate(MAX_STREAMS / 2);
            }
            streams.push(Stream {
                first: Bytes::copy_from_slice(key),
                last: Vec::new(),
                entries: 0,
                bytes: 0,
            });
            streams.len() - 1
        });
        &mut streams[index]
    }

    /// Returns the disjoint ranges of the streams that are large for a segment of `segment_bytes`, in
    /// key order.
    pub(super) fn ranges(&self, segment_bytes: u64) -> Vec<BulkRange> {
        let min_bytes = MIN_STREAM_BYTES.max(segment_bytes / (2 * MAX_STREAMS as u64));
        let large = self
            .streams
            .iter()
            .filter(|stream| stream.bytes >= min_bytes);
        let mut ranges: Vec<BulkRange> = large
            .map(|stream| BulkRange {
                keys: stream.first.clone()..after(&stream.last),
                entries: stream.entries,
            })
            .collect();
        ranges.sort_by_key(|range| range.keys.start.clone());
        ranges.dedup_by(|next, range| {
            let Range { start, end } = &next.keys;
            let overlaps = *start < range.keys.end;
            if overlaps {
                range.keys.end = end.max(&range.keys.end).clone();
                range.entries += next.entries;
            }
            overlaps
        });
        ranges
    }
}
