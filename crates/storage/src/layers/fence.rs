//! The top layer of a disk store, which fails the reads and writes that a
//! [loss](crate::integrity::loss) affects, and keeps the [loss file](crate::integrity::loss_file)
//! up to date.
//!
//! A read is checked afterwards, against the range that it has really covered. While the store has
//! no loss, that takes no lock.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::{Page, PageLimit};
use crate::backend::span::{Caching, Span, SpanRequest};
use crate::backend::{Backend, Batch, Scan, Stats, covered};
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::loss::{Loss, Losses};
use crate::integrity::scrub::ScrubStep;
use crate::key_encoding::after;
use crate::memory_limits::MemoryUse;
use crate::problem::Problem;

/// Interval between updates of the loss file. A removal does not wait for it.
const PERSIST_INTERVAL: Duration = Duration::from_millis(500);

/// An engine whose lost data is unreadable.
pub(crate) struct Fenced<B> {
    engine: B,
    losses: Arc<Losses>,
    corruption: Arc<CorruptionLog>,
    /// Declared last, so that it also records the losses of the closing engine.
    _persister: Persister,
}

/// The thread that updates the loss file, for the last time when this is dropped.
struct Persister {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Persister {
    fn start(corruption: Arc<CorruptionLog>) -> Result<Persister, Error> {
        let (stop, stopped) = mpsc::channel();
        let run = move || {
            let (mut is_open, mut was_failing) = (true, false);
            while is_open {
                is_open = stopped.recv_timeout(PERSIST_INTERVAL) == Err(RecvTimeoutError::Timeout);
                let persisted = corruption.persist();
                if let (Err(error), false) = (&persisted, was_failing) {
                    tracing::error!(%error, "failed to update the record of lost data; retrying");
                }
                was_failing = persisted.is_err();
            }
        };
        let thread = std::thread::Builder::new().name("rkv-losses".to_owned());
        let thread = Some(thread.spawn(run).map_err(|error| Error::from_io(&error))?);
        Ok(Persister { stop, thread })
    }
}

impl Drop for Persister {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl<B: Backend> Fenced<B> {
    /// Wraps `engine`, whose layers report to `corruption`.
    pub(crate) fn new(engine: B, corruption: &Arc<CorruptionLog>) -> Result<Fenced<B>, Error> {
        Ok(Fenced {
            engine,
            losses: Arc::clone(corruption.losses()),
            corruption: Arc::clone(corruption),
            _persister: Persister::start(Arc::clone(corruption))?,
        })
    }

    /// Repeats `read` until the losses have not changed during it. Otherwise it could miss data
    /// whose loss is resolved before the read is checked.
    fn stable<T>(&self, mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        loop {
            let changes = self.losses.changes();
            let result = read()?;
            if self.losses.changes() == changes {
                return Ok(result);
            }
        }
    }
}

/// A scan that ends with an error once it reaches lost data.
struct FencedScan {
    /// `None` after the end or an error.
    entries: Option<Scan>,
    start: Bytes,
    end: Bytes,
    losses: Arc<Losses>,
    /// The losses when the scan opened. Its snapshot still lacks their data after they are resolved.
    initial: Vec<Loss>,
}

impl FencedScan {
    /// Checks the range up to and including `last`, or the whole range.
    fn check(&self, last: Option<&Bytes>) -> Result<(), Error> {
        if self.initial.is_empty() && self.losses.is_empty() {
            return Ok(());
        }
        let end = last.map_or_else(|| self.end.clone(), |last| after(last));
        let mut initial = self.initial.iter();
        match initial.find(|loss| loss.overlaps(&self.start, &end)) {
            Some(loss) => Err(Error::Corrupt(loss.cause.clone())),
            None => self.losses.check_range(&self.start, &end),
        }
    }
}

impl Iterator for FencedScan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.entries.as_mut()?.next().transpose();
        let entry = entry.and_then(|entry| {
            self.check(entry.as_ref().map(|(key, _)| key))?;
            Ok(entry)
        });
        if !matches!(entry, Ok(Some(_))) {
            self.entries = None;
        }
        entry.transpose()
    }
}

impl<B: Backend> Backend for Fenced<B> {
    forward! {
        [engine]
        scrub, expect, takes_at_once, life, discards_concurrently, stats, memory_use, take_damaged,
        tidy, compact, layout, upgrade_layout, problems, refusal, is_congested, is_lost, is_cached,
        fetch, awaited_bytes, read_latency
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.stable(|| {
            let value = self.engine.get(key)?;
            self.losses.check_key(key).map(|()| value)
        })
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let (changes, mut is_seen) = (self.losses.changes(), false);
        self.engine.look(key, &mut |value| {
            is_seen = self.losses.is_empty() && self.losses.changes() == changes;
            if is_seen {
                see(value);
            }
        })?;
        if !is_seen {
            see(self.get(key)?.as_deref());
        }
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        let open = || {
            Ok(FencedScan {
                entries: Some(self.engine.scan(start, end)),
                start: Bytes::copy_from_slice(start),
                end: Bytes::copy_from_slice(end),
                losses: Arc::clone(&self.losses),
                initial: self.losses.unresolved(),
            })
        };
        match self.stable(open) {
            Ok(scan) => Box::new(scan),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        self.stable(|| {
            let page = self.engine.page(start, end, entries, bytes)?;
            if !self.losses.is_empty() && start < end && entries > 0 {
                let covered_end = covered(&page, end, entries, bytes);
                self.losses.check_range(start, &covered_end)?;
            }
            Ok(page)
        })
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        self.stable(|| {
            let page = self.engine.page_back(start, end, entries, bytes)?;
            if !self.losses.is_empty() && start < end && entries > 0 {
                let is_full = PageLimit { entries, bytes }.is_reached_by(&page);
                let last = page.last().filter(|_| is_full);
                let covered_start = last.map_or(start, |(key, _)| key);
                self.losses.check_range(covered_start, end)?;
            }
            Ok(page)
        })
    }

    /// A span may reach beyond the entries that the caller needs. It therefore shrinks after an
    /// error, and fails only if its first entry is affected.
    fn read_span(&self, mut request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        loop {
            let result = self.stable(|| {
                span.clear();
                self.engine.read_span(request, span)?;
                let covered = request.until(span.boundary());
                self.losses.check_range(covered.start, covered.end)
            });
            let reads_ahead = request.limit.entries > 1 || request.caching != Caching::Bypass;
            if !reads_ahead
                || request.caching == Caching::Only
                || !matches!(result, Err(Error::Corrupt(_)))
            {
                return result;
            }
            request.limit.entries = request.limit.entries.div_ceil(8);
            request.caching = Caching::Bypass;
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.corruption.check_write()?;
        self.engine.apply(batch)
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        self.corruption.check_write().ok()?;
        self.engine.apply_at_once(make)
    }

    fn push_at_once(&self) -> Option<Result<(), Error>> {
        self.losses.check_write().ok()?;
        self.engine.push_at_once()
    }

    fn push(&self) -> Result<(), Error> {
        self.losses.check_write()?;
        self.engine.push()
    }

    fn sync(&self) -> Result<(), Error> {
        self.losses.check_write()?;
        self.engine.sync()
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        self.corruption.check_write()?;
        self.engine.drop_range(start, end)
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        self.corruption.check_write()?;
        self.engine.discard(discard)
    }

    fn losses(&self) -> Option<Arc<Losses>> {
        Some(Arc::clone(&self.losses))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::memory::Memory;
    use crate::integrity::loss::{LossExtent, Owner};

    /// Returns a store with the keys `a`, `b`, `f` and `g` that has lost the range `c..e`.
    fn damaged() -> Fenced<Memory> {
        let fenced = Fenced::new(Memory::new(), &Arc::default()).unwrap();
        let mut batch = Batch::default();
        for key in ["a", "b", "f", "g"] {
            batch.put(Bytes::from(key), Bytes::new());
        }
        fenced.apply(&batch).unwrap();
        let extent = LossExtent::Range(Bytes::from("c")..Bytes::from("e"));
        fenced.losses.record(extent, "table 4".to_owned());
        fenced
    }

    #[test]
    fn read_fails_only_if_it_covers_a_lost_range() {
        let fenced = damaged();
        assert!(fenced.get(b"c").is_err() && fenced.get(b"e").is_ok());
        let mut seen = Vec::new();
        let results =
            [b"c", b"f"].map(|key| fenced.look(key, &mut |value| seen.push(value.is_some())));
        assert_eq!(
            (results.map(|it| it.is_ok()), seen),
            ([false, true], vec![true])
        );
        for (entries, is_ok) in [(2, true), (3, false)] {
            assert_eq!(fenced.page(b"a", b"z", entries, 99).is_ok(), is_ok);
            assert_eq!(fenced.page_back(b"a", b"z", entries, 99).is_ok(), is_ok);
        }
        assert!(fenced.is_empty(b"c", b"d").is_err());
    }

    #[test]
    fn spans_return_all_entries_before_a_lost_range_and_then_fail() {
        let fenced = damaged();
        for direction in [crate::Direction::Forward, crate::Direction::Backward] {
            let mut cursor = crate::RangeCursor::new(b"a", b"z", direction, Caching::Fill);
            let mut entries = 0;
            while let Ok(span) = cursor.read(99, |request, span| fenced.read_span(request, span)) {
                entries += span.expect("the read must fail").len();
            }
            assert_eq!(entries, 2);
        }
    }

    #[test]
    fn scan_fails_at_a_loss_that_was_resolved_after_it_opened() {
        let fenced = damaged();
        let scan = fenced.scan(b"a", b"z");
        fenced.losses.acknowledge(Owner::Vnodes, 1);
        fenced.losses.acknowledge(Owner::Groups, 1);
        let results: Vec<bool> = scan.map(|entry| entry.is_ok()).collect();
        assert_eq!(results, [true, true, false]);
        assert_eq!(fenced.scan(b"a", b"z").flatten().count(), 4);
    }

    #[test]
    fn writes_fail_only_after_an_unsynced_loss() {
        let fenced = damaged();
        assert!(fenced.apply(&Batch::default()).is_ok());
        fenced.losses.restart_on_unsynced();
        fenced.losses.record(LossExtent::Unsynced, String::new());
        assert!(fenced.apply(&Batch::default()).is_err() && fenced.sync().is_err());
    }
}
