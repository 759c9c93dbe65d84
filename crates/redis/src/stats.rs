//! Statistics of the listener.
//!
//! Each connection counts locally and updates the shared counters once per turn.
//!
//! - `commands`, `latency`: the calls and latencies of each command.
//! - `keyspaces`: the counts that the leaders of Raft keyspaces collect.
//! - `slow_log`, `monitor`: SLOWLOG and MONITOR, without the secrets that `redact` removes.
//! - `metrics`: the counters as the node's metrics read them.

pub(crate) mod commands;
pub(crate) mod keyspaces;
pub(crate) mod latency;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod redact;
pub(crate) mod slow_log;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use rkv_kv::metrics::{Op, RequestResult};
use rkv_kv::{NodeCore, PerThread};

use crate::stats::commands::{CommandStats, TurnCommandStats};

/// Counters since startup. CONFIG RESETSTAT affects only INFO, because a `/metrics` scraper would
/// interpret a decreasing total as a restart.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    /// Open connections.
    pub(crate) open: AtomicU64,
    /// The bytes that connections buffer beyond their free allowance.
    pub(crate) buffered: AtomicUsize,
    /// The bytes of the messages for clients that are outside those buffers.
    pub(crate) queued_output: AtomicUsize,
    /// The clients that were disconnected at the node-wide output limit.
    pub(crate) evicted_clients: AtomicU64,
    pub(crate) connections: AtomicU64,
    pub(crate) rejected: AtomicU64,
    /// Whether connections are rejected because the node has no majority.
    pub(crate) is_cut_off: std::sync::atomic::AtomicBool,
    /// Whether connections are rejected because the stored users are not loaded.
    pub(crate) awaits_users: std::sync::atomic::AtomicBool,
    pub(crate) by_command: CommandStats,
    traffic: PerThread<Counters>,
    /// The totals at the last CONFIG RESETSTAT.
    reset_at: Mutex<Totals>,
    rate: Mutex<Rate>,
}

#[derive(Debug, Default)]
struct Counters {
    commands: AtomicU64,
    errors: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
}

impl Counters {
    fn all(&self) -> [&AtomicU64; 6] {
        [
            &self.commands,
            &self.errors,
            &self.hits,
            &self.misses,
            &self.input_bytes,
            &self.output_bytes,
        ]
    }
}

/// Totals over all connections.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) connections: u64,
    pub(crate) rejected: u64,
    pub(crate) evicted_clients: u64,
    pub(crate) commands: u64,
    /// Error replies.
    pub(crate) errors: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

/// A connection's counts in the current turn, not yet added to the totals.
#[derive(Debug, Default)]
pub(crate) struct TurnStats {
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
    pub(crate) called: TurnCommandStats,
}

/// Counts the commands of one batch by operation and result, so that the request metrics are
/// updated once per batch.
#[derive(Debug, Default)]
pub(crate) struct RequestCounts([[u32; RequestResult::ALL.len()]; Op::ALL.len()]);

impl RequestCounts {
    pub(crate) fn add(&mut self, op: Op, result: RequestResult) {
        self.0[op as usize][result as usize] += 1;
    }

    /// Adds the counts to the node's request metrics, with a latency of `us` microseconds each.
    pub(crate) fn publish(&self, node_core: &NodeCore, us: u64) {
        for (op, counts) in Op::ALL.into_iter().zip(&self.0) {
            if *counts == [0; RequestResult::ALL.len()] {
                continue;
            }
            for (result, &count) in RequestResult::ALL.into_iter().zip(counts) {
                if count > 0 {
                    node_core.coordinator().counters().record_requests(
                        op,
                        result,
                        count.into(),
                        Some(us),
                    );
                }
            }
        }
    }
}

#[derive(Debug, Default)]
struct Rate {
    at_ms: u64,
    commands: u64,
    per_s: u64,
}

/// Minimum interval over which a rate is measured.
const RATE_OVER_MS: u64 = 1_000;

impl Stats {
    /// Returns the use of the `client_buffers` part of the memory budget.
    pub(crate) fn client_buffer_bytes(&self) -> usize {
        self.buffered.load(Ordering::Relaxed) + self.queued_output.load(Ordering::Relaxed)
    }

    /// Drains a connection's counts into the totals.
    pub(crate) fn add(&self, counted: &mut TurnStats) {
        self.by_command.add(&mut counted.called);
        let counters = self.traffic.mine().all();
        let counted = [
            &mut counted.commands,
            &mut counted.errors,
            &mut counted.hits,
            &mut counted.misses,
            &mut counted.input_bytes,
            &mut counted.output_bytes,
        ];
        for (total, more) in counters.into_iter().zip(counted) {
            if *more > 0 {
                total.fetch_add(std::mem::take(more), Ordering::Relaxed);
            }
        }
    }

    /// Returns the totals since startup.
    pub(crate) fn totals(&self) -> Totals {
        let mut sums = [0; 6];
        for counters in self.traffic.all() {
            for (sum, counter) in sums.iter_mut().zip(counters.all()) {
                *sum += counter.load(Ordering::Relaxed);
            }
        }
        let [commands, errors, hits, misses, input_bytes, output_bytes] = sums;
        Totals {
            connections: self.connections.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
            evicted_clients: self.evicted_clients.load(Ordering::Relaxed),
            commands,
            errors,
            hits,
            misses,
            input_bytes,
            output_bytes,
        }
    }

    /// Returns the totals since the last CONFIG RESETSTAT.
    pub(crate) fn totals_since_reset(&self) -> Totals {
        let before = *self.reset_at.lock();
        let now = self.totals();
        Totals {
            connections: now.connections.saturating_sub(before.connections),
            rejected: now.rejected.saturating_sub(before.rejected),
            evicted_clients: now.evicted_clients.saturating_sub(before.evicted_clients),
            commands: now.commands.saturating_sub(before.commands),
            errors: now.errors.saturating_sub(before.errors),
            hits: now.hits.saturating_sub(before.hits),
            misses: now.misses.saturating_sub(before.misses),
            input_bytes: now.input_bytes.saturating_sub(before.input_bytes),
            output_bytes: now.output_bytes.saturating_sub(before.output_bytes),
        }
    }

    /// Returns the commands per second since the previous sample. Samples are at least a second
    /// apart.
    pub(crate) fn commands_per_s(&self, now_ms: u64) -> u64 {
        let commands = self.totals().commands;
        let mut rate = self.rate.lock();
        let passed_ms = now_ms.saturating_sub(rate.at_ms);
        if passed_ms >= RATE_OVER_MS {
            let more = commands.saturating_sub(rate.commands);
            *rate = Rate {
                at_ms: now_ms,
                commands,
                per_s: more.saturating_mul(1_000) / passed_ms,
            };
        }
        rate.per_s
    }

    /// CONFIG RESETSTAT
    pub(crate) fn reset(&self) {
        *self.reset_at.lock() = self.totals();
        self.by_command.reset();
    }
}
