//! Lets a caller run the driver inline when the work cannot block.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Number of threads that can each hold a guard. Further threads share an index and wait for each
/// other.
const MAX_GUARDS: usize = 32;

/// One flag per thread, set while the thread holds an unused guard.
pub(super) type GuardFlags = [AtomicBool; MAX_GUARDS];

/// The driver's work, which its thread or a caller can perform.
pub(super) trait Work: Send + Sync {
    /// Processes the queued orders, unless another thread is already doing so.
    fn help(&self);
    /// Wakes the driver thread to process them.
    fn call(&self);
    fn hands(&self) -> &GuardFlags;
}

/// A guard that obliges its holder to run the driver inline; see
/// [`Driver::ask_and_help`](super::Driver::ask_and_help). Dropping it hands the work to the
/// driver thread.
pub struct InlineGuard {
    /// `None` once the guard has been used.
    work: Option<Arc<dyn Work>>,
    place: usize,
}

impl InlineGuard {
    /// Returns a guard, or `None` if this thread already holds an unused one.
    pub(super) fn new(work: &Arc<dyn Work>) -> Option<InlineGuard> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static HERE: usize = NEXT.fetch_add(1, Ordering::Relaxed) % MAX_GUARDS);
        let place = HERE.with(|here| *here);
        if work.hands()[place].swap(true, Ordering::SeqCst) {
            return None;
        }
        let work = Some(work.clone());
        Some(InlineGuard { work, place })
    }

    /// Processes the queued orders on the calling thread.
    pub fn help(mut self) {
        if let Some(work) = self.begin() {
            work.help();
        }
    }

    fn begin(&mut self) -> Option<Arc<dyn Work>> {
        let work = self.work.take()?;
        // Requests submitted from now on need a new guard.
        work.hands()[self.place].store(false, Ordering::SeqCst);
        Some(work)
    }
}

impl Drop for InlineGuard {
    fn drop(&mut self) {
        if let Some(work) = self.begin() {
            work.call();
        }
    }
}
