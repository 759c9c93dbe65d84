//! Range reads through the checksums.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Checksummed, ENVELOPE_BYTES, bounds, is_intact};
use crate::backend::Backend;
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::error::Error;
use crate::key_encoding::{HEAD_BYTES, store_range};

/// Maximum number of entries in a span with long keys.
const MAX_SORTED_ENTRIES: usize = 64;

impl<B: Backend> Checksummed<B> {
    pub(super) fn read_verified(
        &self,
        request: SpanRequest<'_>,
        span: &mut Span,
    ) -> Result<(), Error> {
        let (start, end) = bounds(request.start, request.end);
        let mut stored = request;
        (stored.start, stored.end) = (start, &end);
        self.read(|engine| engine.read_span(stored, span))?;
        let keys = (0..span.len()).map(|at| span.key(at));
        if (keys.chain(span.boundary())).any(|key| key.len() >= HEAD_BYTES) {
            let covered = stored.until(span.boundary());
            let [start, end] = [covered.start, covered.end].map(Bytes::copy_from_slice);
            let widened = store_range(&(start..end));
            let boundary = match request.direction {
                Direction::Forward => request.end.min(&widened.end),
                Direction::Backward => request.start.max(&widened.start),
            };
            span.clear();
            self.read_sorted(request.until(Some(boundary)), span)?;
            span.end_by(Some(boundary));
            return Ok(());
        }
        for at in 0..span.len() {
            if !is_intact(span.key(at), span.value(at)) {
                return Err(self.values.report(span.key(at)));
            }
            span.entries.strip_value(at, ENVELOPE_BYTES);
        }
        Ok(())
    }

    /// Reads the whole range and keeps its first entries. The engine orders long keys with the same
    /// head by their hash, so any of them may be the first.
    fn read_sorted(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        let (mut first, mut bytes) = (BTreeMap::new(), 0);
        let (direction, limit) = (request.direction, request.limit);
        // The nearest key that did not fit.
        let mut dropped: Option<Bytes> = None;
        for entry in self.scan(request.start, request.end) {
            let (key, value) = entry?;
            if (dropped.as_ref()).is_some_and(|dropped| direction.compare(dropped, &key).is_lt()) {
                continue;
            }
            bytes += value.len();
            first.insert(key, value);
            while (first.len() > limit.entries.min(MAX_SORTED_ENTRIES)
                || first.len() > 1 && bytes > limit.bytes)
                && let Some((key, value)) = match direction {
                    Direction::Forward => first.pop_last(),
                    Direction::Backward => first.pop_first(),
                }
            {
                bytes -= value.len();
                dropped = Some(key);
            }
        }
        let mut entries = first.into_iter();
        while let Some((key, value)) = direction.next(&mut entries) {
            span.entries.push_shared(&key, value);
        }
        if dropped.is_some() {
            span.end_at_last(direction);
        }
        Ok(())
    }
}
