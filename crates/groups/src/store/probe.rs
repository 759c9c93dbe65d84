//! Finds the reads of an evaluation that would wait for the disk, without performing them.
//!
//! **Invariant:** the result of an evaluation with a miss is discarded. A missed key reads as absent,
//! so that one evaluation finds all the keys of a batch. A missed range ends the evaluation.

use std::cell::RefCell;
use std::collections::HashSet;

use bytes::Bytes;
use rkv_storage::fetch::{Fetcher, Read};
use rkv_storage::{Error, Span, SpanRequest, Store};

/// The misses of one evaluation.
pub(crate) struct Probe<'a> {
    fetcher: &'a dyn Fetcher,
    /// The reads that were fetched for this request. Large values, for example, stay only in the
    /// engine's block cache, which cannot be asked. `None` if the first miss ends the evaluation.
    fetched: Option<&'a HashSet<Read>>,
    misses: RefCell<Vec<Read>>,
}

impl<'a> Probe<'a> {
    /// Returns a probe under which a missed key fails like a missed range.
    pub(crate) fn until_first_miss(fetcher: &'a dyn Fetcher) -> Probe<'a> {
        Probe {
            fetcher,
            fetched: None,
            misses: RefCell::default(),
        }
    }

    /// Returns a probe that finds the misses that are not among the `fetched` reads.
    pub(crate) fn after(fetcher: &'a dyn Fetcher, fetched: &'a HashSet<Read>) -> Probe<'a> {
        Probe {
            fetched: Some(fetched),
            ..Probe::until_first_miss(fetcher)
        }
    }

    /// Records an uncached read as a miss, unless it was fetched. Returns whether it is a miss.
    fn record(&self, read: Read) -> bool {
        let is_miss = self.fetched.is_none_or(|fetched| !fetched.contains(&read));
        if is_miss {
            self.misses.borrow_mut().push(read);
        }
        is_miss
    }

    /// Returns whether the lookup of a store key is a miss.
    pub(super) fn misses_key(&self, key: &[u8]) -> Result<bool, Error> {
        let is_miss =
            !self.fetcher.is_cached(key) && self.record(Read::Key(Bytes::copy_from_slice(key)));
        match is_miss && self.fetched.is_none() {
            true => Err(Error::Busy),
            false => Ok(is_miss),
        }
    }

    /// Reads a span, or fails if that is a miss.
    pub(super) fn read_span(
        &self,
        store: &dyn Store,
        request: SpanRequest<'_>,
        span: &mut Span,
    ) -> Result<(), Error> {
        if self.fetcher.read_cached_span(request, span) {
            Ok(())
        } else if self.record(Read::span(request)) {
            Err(Error::Busy)
        } else {
            store.read_span(request, span)
        }
    }

    pub(crate) fn has_misses(&self) -> bool {
        !self.misses.borrow().is_empty()
    }

    /// Returns the misses, which may repeat.
    pub(crate) fn into_misses(self) -> Vec<Read> {
        self.misses.into_inner()
    }
}
