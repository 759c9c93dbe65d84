//! Implements [`Backend`] on a program's [`Engine`].
//!
//! The engine is user code. Its panics become errors, and the results of its range reads are
//! verified, because rkv deletes the keys that they return.

use std::any::Any;
use std::io;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{CustomBackend, Engine};
use crate::backend::forward::forward;
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::{Backend, Batch, Op, Scan, Stats};
use crate::engines::preimage::{Live, Preimages};
use crate::error::Error;

/// An open custom engine, with snapshot scans.
pub(crate) struct Adapter {
    entries: Arc<Preimages<Guarded>>,
    is_volatile: bool,
}

struct Guarded {
    name: String,
    /// `None` once the adapter is dropped. An open scan must not keep the engine alive, because its
    /// successor uses the same files.
    engine: RwLock<Option<Box<dyn Engine>>>,
    /// Whether a call has failed, after which the engine's state is unknown.
    has_failed: AtomicBool,
}

/// Runs user code, and converts a panic to an error.
fn contain<T>(call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let describe = |panic: &(dyn Any + Send)| {
        io::Error::other(format!("panicked: {}", crate::error::panic_message(panic)))
    };
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| Err(describe(&*panic)))
}

impl Adapter {
    pub(crate) fn open(backend: &CustomBackend, dir: &Path) -> io::Result<Adapter> {
        let engine = contain(|| {
            let engine = (backend.open)(dir)?;
            if !backend.is_volatile {
                engine.sync()?;
            }
            Ok(engine)
        })?;
        let guarded = Guarded {
            name: backend.name.clone(),
            engine: RwLock::new(Some(engine)),
            has_failed: AtomicBool::new(false),
        };
        Ok(Adapter {
            entries: Arc::new(Preimages::new(guarded)),
            is_volatile: backend.is_volatile,
        })
    }
}

impl Guarded {
    fn call<T>(
        &self,
        method: &str,
        call: impl FnOnce(&dyn Engine) -> io::Result<T>,
    ) -> Result<T, Error> {
        let engine = self.engine.read();
        let engine = engine.as_deref().ok_or(Error::Closed)?;
        contain(|| call(engine)).map_err(|error| {
            self.has_failed.store(true, Ordering::Relaxed);
            Error::Broken(format!("`{method}` of {}: {error}", self.name))
        })
    }

    fn read(
        &self,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
        mut limit: PageLimit,
    ) -> Result<Page, Error> {
        let mut page = Page::new();
        if start >= end || limit.entries == 0 {
            return Ok(page);
        }
        self.call("range", |engine| {
            engine.range(start..end, direction, &mut |key, value| {
                if limit.entries > 0 {
                    let entry = (key, value);
                    limit.take(&entry);
                    page.push(entry);
                }
                match limit.entries {
                    0 => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                }
            })?;
            let is_ordered = page.is_sorted_by(|(one, _), (next, _)| match direction {
                Direction::Forward => one < next,
                Direction::Backward => one > next,
            });
            if !is_ordered {
                return Err(io::Error::other("returned keys out of order"));
            }
            let mut ends = page.first().into_iter().chain(page.last());
            match ends.all(|(key, _)| (start..end).contains(&&key[..])) {
                true => Ok(()),
                false => Err(io::Error::other("returned a key outside the range")),
            }
        })?;
        Ok(page)
    }
}

impl Live for Guarded {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.call("get", |engine| engine.get(key))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        if batch.ops.is_sorted_by(|one, next| one.key() < next.key()) {
            return self.call("write", |engine| engine.write(&batch.ops));
        }
        // The sort is stable, so the last operation on a key comes first and is kept.
        let mut ops: Vec<Op> = batch.ops.iter().rev().cloned().collect();
        ops.sort_by(|one, other| one.key().cmp(other.key()));
        ops.dedup_by(|next, one| next.key() == one.key());
        self.call("write", |engine| engine.write(&ops))
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        self.read((start, end), Direction::Forward, limit)
    }
}

impl Backend for Adapter {
    forward!([entries.live] get, page);
    forward!([entries] apply, scan);

    fn push(&self) -> Result<(), Error> {
        match self.is_volatile {
            true => Ok(()),
            false => self.entries.live.call("flush", |engine| engine.flush()),
        }
    }

    fn sync(&self) -> Result<(), Error> {
        match self.is_volatile {
            true => Ok(()),
            false => self.entries.live.call("sync", |engine| engine.sync()),
        }
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        let (engine, limit) = (&self.entries.live, PageLimit { entries, bytes });
        engine.read((start, end), Direction::Backward, limit)
    }

    fn stats(&self) -> Stats {
        let engine = &self.entries.live;
        // A panic here must not mark the engine as failed, because no reopen would follow.
        let size = |engine: &dyn Engine| Ok(contain(|| Ok(engine.size_bytes())).unwrap_or(0));
        let bytes = engine.call("size_bytes", size);
        Stats {
            bytes: bytes.unwrap_or(0),
            ..Stats::default()
        }
    }

    fn is_volatile(&self) -> bool {
        self.is_volatile
    }
}

impl Drop for Adapter {
    fn drop(&mut self) {
        // A clean shutdown must not lose writes that were applied but not pushed. A failed engine
        // is not synced, because that could persist part of a batch.
        if !self.entries.live.has_failed.load(Ordering::Relaxed)
            && let Err(error) = self.sync()
        {
            tracing::error!(
                target: "rkv_storage::custom::adapter",
                %error, "failed to sync on close; the last writes may not be on disk"
            );
        }
        let engine = self.entries.live.engine.write().take();
        let _ = catch_unwind(AssertUnwindSafe(move || drop(engine)));
    }
}
