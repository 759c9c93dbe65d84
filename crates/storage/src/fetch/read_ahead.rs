//! Lets a background job that is polled wait for the entries of its next step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Fetch, Priority, Read};
use crate::store::Store;

/// The fetch for a job's next step.
#[derive(Debug, Clone, Default)]
pub struct ReadAhead {
    /// Whether the fetch has ended; `None` if there is none.
    is_done: Option<Arc<AtomicBool>>,
}

impl ReadAhead {
    /// Returns whether the job may take its next step now, which performs `reads`. Otherwise they
    /// are being fetched, and the job must ask again later.
    pub fn is_ready(&mut self, store: &dyn Store, reads: impl FnOnce() -> Vec<Read>) -> bool {
        self.poll(store, reads, || Box::new(|| {}))
    }

    /// Like [`ReadAhead::is_ready`]. If this call starts a fetch, its end calls the result of `waker`.
    pub fn poll(
        &mut self,
        store: &dyn Store,
        reads: impl FnOnce() -> Vec<Read>,
        waker: impl FnOnce() -> Box<dyn FnOnce() + Send>,
    ) -> bool {
        if self.is_done.is_some() {
            let finished = self.is_done.take_if(|done| done.load(Ordering::Acquire));
            return finished.is_some();
        }
        let Some(fetcher) = store.fetcher() else {
            return true;
        };
        if fetcher.is_full(Priority::Background) {
            return false;
        }
        let mut reads = reads();
        reads.retain(|read| !matches!(read, Read::Key(key) if fetcher.is_cached(key)));
        if reads.is_empty() {
            return true;
        }
        let is_done = Arc::clone(self.is_done.insert(Arc::default()));
        let wake = waker();
        fetcher.submit(Fetch {
            reads,
            priority: Priority::Background,
            held_bytes: 0,
            done: Box::new(move || {
                is_done.store(true, Ordering::Release);
                wake();
            }),
        });
        false
    }
}
