//! The scrub of an engine that cannot verify its own files: it reads all entries through their
//! checksums.
//!
//! A pass runs in descending key order, so that it does not follow the end of a growing Raft log.

use bytes::Bytes;

use super::{Checksummed, decode};
use crate::backend::Backend;
use crate::backend::page::PageLimit;
use crate::error::Error;
use crate::integrity::scrub::ScrubStep;

/// The first byte of a cursor. The number of bytes read so far and the last key follow.
const CURSOR_TAG: u8 = b'e';

/// Sorts after all keys.
const END: &[u8] = &[0xff, 0xff];

/// Maximum size of a page, which bounds a step's memory.
const MAX_PAGE_BYTES: u64 = 1 << 20;

const MAX_PAGE_ENTRIES: usize = 4_096;

/// Maximum number of corrupt values that a step describes.
const MAX_REPORTS: usize = 64;

fn parse(cursor: &[u8]) -> Option<(u64, Bytes)> {
    let (read_bytes, key) = cursor.strip_prefix(&[CURSOR_TAG])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*read_bytes), Bytes::copy_from_slice(key)))
}

impl<B: Backend> Checksummed<B> {
    pub(super) fn scrub_entries(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let (earlier_bytes, mut end) = parse(cursor).unwrap_or((0, Bytes::from_static(END)));
        let (engine, mut step) = (&self.values.engine, ScrubStep::default());
        loop {
            let bytes = (max_bytes - step.read_bytes).clamp(1, MAX_PAGE_BYTES) as usize;
            let entries = MAX_PAGE_ENTRIES;
            let page = match self.checked(engine.page_back(&[], &end, entries, bytes)) {
                // The store is lost, and the engine cannot continue after the damage.
                Err(Error::Corrupt(cause)) => {
                    step.corrupt.push(cause);
                    return Ok(step);
                }
                page => page?,
            };
            for (engine_key, encoded) in &page {
                step.read_bytes += (engine_key.len() + encoded.len()) as u64;
                if decode(engine_key, encoded).is_none()
                    && let Error::Corrupt(cause) = self.values.report(engine_key)
                    && step.corrupt.len() < MAX_REPORTS
                {
                    step.corrupt.push(cause);
                }
            }
            let has_more = PageLimit { entries, bytes }.is_reached_by(&page);
            match page.last() {
                Some((last, _)) if has_more => end = last.clone(),
                _ => return Ok(step),
            }
            if step.read_bytes >= max_bytes {
                break;
            }
        }
        let read_bytes = earlier_bytes.saturating_add(step.read_bytes);
        step.remaining_bytes = engine.stats().bytes.saturating_sub(read_bytes);
        let cursor = [&[CURSOR_TAG][..], &read_bytes.to_be_bytes(), &end];
        step.next = Some(cursor.concat().into());
        Ok(step)
    }
}
