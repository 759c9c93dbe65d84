//! Per-thread counters that are summed when read.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Number of per-thread instances. Additional threads share them.
pub const THREADS: usize = 16;

/// One `T` per thread. `T` must tolerate being shared by several threads.
#[derive(Debug, Default)]
pub struct PerThread<T> {
    each: [OfThread<T>; THREADS],
}

/// Padding against false sharing. It is 128 bytes because processors fetch cache lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct OfThread<T>(T);

impl<T> PerThread<T> {
    /// Returns the calling thread's instance.
    pub fn mine(&self) -> &T {
        &self.each[number()].0
    }

    /// Iterates over all instances.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.each.iter().map(|of_thread| &of_thread.0)
    }
}

/// Returns the calling thread's index. Indexes are assigned round-robin.
fn number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static MINE: Cell<usize> = const { Cell::new(THREADS) });
    MINE.with(|mine| {
        if mine.get() == THREADS {
            mine.set(NEXT.fetch_add(1, Ordering::Relaxed) % THREADS);
        }
        mine.get()
    })
}
