//! The figures of the Redis listener for metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::stats::Stats;

/// The figures of one listener, there before it is and after it.
#[derive(Clone, Debug, Default)]
pub struct RedisFigures {
    pub(crate) stats: Arc<Stats>,
}

/// What they are now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Read {
    /// Connected.
    pub open: u64,
    /// Connected so far.
    pub accepted: u64,
    /// Turned away.
    pub rejected: u64,
    /// Commands.
    pub commands: u64,
    /// Those answered with an error.
    pub errors: u64,
    /// Bytes that came.
    pub input_bytes: u64,
    /// Bytes that left.
    pub output_bytes: u64,
}

impl RedisFigures {
    /// What they are now.
    pub fn read(&self) -> Read {
        let stats = &self.stats;
        let totals = stats.totals();
        Read {
            open: stats.open.load(Relaxed),
            accepted: totals.connections,
            rejected: totals.rejected,
            commands: totals.commands,
            errors: totals.errors,
            input_bytes: totals.input_bytes,
            output_bytes: totals.output_bytes,
        }
    }
}
