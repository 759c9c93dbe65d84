//! Counts the writes of a custom command's handler, whose later errors must not claim that nothing
//! was applied.
//!
//! **Invariant:** a write is counted before it is sent, and discounted only once it is known to
//! have had no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of writes that may have been applied. The default counts nothing.
#[derive(Clone, Default)]
pub(crate) struct WriteCount(Option<Arc<AtomicUsize>>);

impl WriteCount {
    pub(crate) fn enabled() -> WriteCount {
        WriteCount(Some(Arc::default()))
    }

    pub(crate) fn add(&self) {
        if let Some(count) = &self.0 {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Discounts a write if `was_rejected` says so.
    pub(crate) fn remove_if(&self, was_rejected: impl FnOnce() -> bool) {
        if let Some(count) = &self.0
            && was_rejected()
        {
            count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_positive(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|it| it.load(Ordering::Relaxed) > 0)
    }
}
