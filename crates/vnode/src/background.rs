//! Runs the work that grows with the data in short slices, beside the requests.
//!
//! **Invariant:** apart from commands, only a slice reads a range of entries, and it reads about
//! one page. Every other step of a replica only runs timers and marks jobs as ready.
//!
//! ```text
//! tick, reply, fetch --> job is ready --> scheduler --> slice: one page --> job is ready again
//! ```
//!
//! A *job* is one [`Activity`] of one replica. The pages that arrive from other replicas wait for
//! slices too, so a busy receiver slows its senders through their windows.
//!
//! - `activity`: the kinds of jobs, and their classes.
//! - `scheduler`: chooses the next slice, and its time.
//! - `share`: the part of a thread's time that slices may use.
//! - `slices`: the scheduler as one step of a replica sees it.

mod activity;
mod scheduler;
mod share;
mod slices;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rkv_messages::message::Message;
use rkv_ring::NodeName;

pub use activity::Activity;
pub use scheduler::NextSlice;
pub(crate) use scheduler::{Scheduler, Slice};
pub use share::DEFAULT_MIN_SHARE;
pub use slices::Slices;

/// A message with a page of another replica's entries or digests.
pub(crate) struct IncomingPage {
    pub(crate) from: NodeName,
    pub(crate) message: Message,
}

/// Returns whether handling `message` reads or merges a page of entries.
pub(crate) fn has_page(message: &Message) -> bool {
    matches!(
        message,
        Message::HandoffItems { .. }
            | Message::Compare { .. }
            | Message::Compared { .. }
            | Message::Fill { .. }
            | Message::AskSums {
                chunks: Some(_),
                ..
            }
    )
}

/// The scheduler of a node, shared by its threads.
#[derive(Default)]
pub(crate) struct Background {
    scheduler: Mutex<Scheduler<IncomingPage>>,
    /// Wakes the task that runs the slices.
    pub(crate) waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Whether a request has arrived since the last slice.
    has_request: AtomicBool,
}

impl Background {
    /// Records that a request has arrived.
    #[inline]
    pub(crate) fn record_request(&self) {
        // All request threads share this cache line, so it is written only if it changes.
        if !self.has_request.load(Ordering::Relaxed) {
            self.has_request.store(true, Ordering::Relaxed);
        }
    }

    /// Calls `change` with the scheduler, and wakes the task if that has ended its wait.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Scheduler<IncomingPage>) -> T) -> T {
        let mut scheduler = self.scheduler.lock();
        if self.has_request.swap(false, Ordering::Relaxed) {
            scheduler.share.record_request();
        }
        let result = change(&mut scheduler);
        let must_wake = scheduler.take_wakeup();
        drop(scheduler);
        if let Some(wake) = self.waker.get().filter(|_| must_wake) {
            wake();
        }
        result
    }
}
