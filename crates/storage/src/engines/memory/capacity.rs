//! Enforces a memory limit across all slots, without a shared counter that every write updates.
//!
//! Each slot tracks its own size and reports it only when it has changed by more than
//! [`Capacity::granularity`]. The total is therefore off by at most 1/16 of the limit, and by far
//! less when many slots are in use.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::error::Error;
use crate::problem::{Problem, ProblemKind, size};

/// The memory limit and the approximate usage of all slots.
#[derive(Debug)]
pub(super) struct Capacity {
    limit: u64,
    /// Sum of the sizes that the slots have reported, in bytes.
    used: AtomicI64,
    granularity: u64,
}

impl Capacity {
    /// Creates a limit of `limit` bytes, shared by `slots` slots.
    pub(super) fn new(limit: u64, slots: usize) -> Capacity {
        Capacity {
            limit,
            used: AtomicI64::new(0),
            granularity: limit / 16 / slots as u64,
        }
    }

    /// Updates the total for a slot whose size is `now` and was last reported as `reported`.
    pub(super) fn report(&self, now: u64, reported: &mut u64) {
        if now.abs_diff(*reported) > self.granularity {
            let more = now.cast_signed() - reported.cast_signed();
            self.used.fetch_add(more, Ordering::Relaxed);
            *reported = now;
        }
    }

    /// Returns the error for a put if the limit has been reached.
    pub(super) fn write_error(&self) -> Option<Error> {
        let is_full = self.used.load(Ordering::Relaxed) >= self.limit.cast_signed();
        is_full.then_some(Error::MemoryFull { most: self.limit })
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        self.write_error()?;
        Some(Problem {
            kind: ProblemKind::MemoryFull,
            what: format!(
                "memory is full: limits.memory_bytes ({}) has been reached",
                size(self.limit)
            ),
        })
    }
}
