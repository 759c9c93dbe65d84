//! Exposes the counters of the Redis listener as metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::stats::Stats;
use crate::stats::slow_log::{SlowCommand, SlowLog};

/// A handle to the counters of one listener. It is valid before the listener starts and after it
/// stops.
#[derive(Clone, Debug, Default)]
pub struct RedisMetrics {
    pub(crate) stats: Arc<Stats>,
    pub(crate) slow_log: Arc<SlowLog>,
}

/// A snapshot of the counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedisMetricsSnapshot {
    /// Open connections.
    pub open: u64,
    /// Total connections accepted.
    pub accepted: u64,
    /// Total connections rejected at the connection limit, or for lack of a majority.
    pub rejected: u64,
    /// Total commands received.
    pub commands: u64,
    /// Total error replies.
    pub errors: u64,
    /// Total bytes received.
    pub input_bytes: u64,
    /// Total bytes sent.
    pub output_bytes: u64,
}

impl RedisMetrics {
    /// Returns the bytes that connections buffer beyond the first 64 KiB of each, plus the messages
    /// that are queued for them.
    pub fn buffer_bytes(&self) -> usize {
        self.stats.client_buffer_bytes()
    }

    /// Returns the number of clients that were disconnected at the node-wide output limit.
    #[doc(hidden)]
    pub fn evicted_clients(&self) -> u64 {
        self.stats.evicted_clients.load(Relaxed)
    }

    /// Returns the newest `count` entries of the slow log, newest first.
    pub fn slow_commands(&self, count: usize) -> Vec<SlowCommand> {
        self.slow_log.newest(count)
    }

    /// Returns whether the listener rejects connections because the node has no majority.
    pub fn is_cut_off(&self) -> bool {
        self.stats.is_cut_off.load(Relaxed)
    }

    /// Returns whether the listener serves no client because the stored users are not loaded.
    pub fn awaits_users(&self) -> bool {
        self.stats.awaits_users.load(Relaxed)
    }

    /// Returns the current values.
    pub fn read(&self) -> RedisMetricsSnapshot {
        let stats = &self.stats;
        let totals = stats.totals();
        RedisMetricsSnapshot {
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
