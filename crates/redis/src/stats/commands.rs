//! Counts calls, latency and errors for `INFO commandstats` and `INFO errorstats`.
//!
//! Latency is measured from reading a command until its reply is ready.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rkv_kv::PerThread;
use rkv_resp::{Name, table};
use smallvec::SmallVec;

use crate::stats::latency::{LatencyStats, TurnLatencies};

/// Maximum number of error codes that are counted separately.
const MAX_ERROR_CODES: usize = 128;
/// Maximum length of an error code.
const MAX_CODE_BYTES: usize = 32;
/// The code that errors beyond [`MAX_ERROR_CODES`] are counted under.
const OTHER_CODES: &str = "OTHER";

/// Per-command statistics of all connections.
#[derive(Default)]
pub(crate) struct CommandStats {
    commands: PerThread<PerCommand>,
    errors: Mutex<BTreeMap<String, u64>>,
    pub(crate) latency: LatencyStats,
}

/// Totals indexed by [`Name`].
struct PerCommand(Box<[Totals]>);

impl Default for PerCommand {
    fn default() -> PerCommand {
        PerCommand(table::all().map(|_| Totals::default()).collect())
    }
}

#[derive(Debug, Default)]
struct Totals {
    calls: AtomicU64,
    us: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// Per-command statistics of one connection in one turn.
#[derive(Debug, Default)]
pub(crate) struct TurnCommandStats {
    /// Searched from the end, because most calls repeat the previous command.
    commands: SmallVec<[Calls; 2]>,
    errors: Vec<(String, u64)>,
    latencies: TurnLatencies,
}

#[derive(Debug, Clone, Copy)]
struct Calls {
    name: Name,
    calls: u64,
    us: u64,
    rejected: u64,
    failed: u64,
}

impl TurnCommandStats {
    /// Counts an executed command.
    pub(crate) fn called(&mut self, name: Name, us: u64, failed: bool) {
        let calls = self.calls_of(name);
        calls.calls += 1;
        calls.us += us;
        calls.failed += u64::from(failed);
        self.latencies.record(name, us);
    }

    /// Counts the failure of a command whose call has been counted.
    pub(crate) fn call_failed(&mut self, name: Name) {
        self.calls_of(name).failed += 1;
    }

    /// Counts a command that was rejected before execution.
    pub(crate) fn rejected(&mut self, name: Name) {
        self.calls_of(name).rejected += 1;
    }

    /// Counts the commands of scripts, whose latency is part of their script's.
    pub(crate) fn add_script_calls(&mut self, more: rkv_groups::ScriptCalls) {
        for command in more.commands {
            let calls = self.calls_of(command.name);
            calls.calls += command.executed;
            calls.failed += command.failed;
            calls.rejected += command.rejected;
        }
        self.errors.extend(more.errors);
    }

    /// Counts an error reply by its code.
    pub(crate) fn failed(&mut self, text: &str) {
        let code = text.split(' ').next().unwrap_or_default();
        let code = code
            .get(..MAX_CODE_BYTES.min(code.len()))
            .unwrap_or_default();
        match self
            .errors
            .iter_mut()
            .find(|(existing, _)| existing == code)
        {
            Some((_, count)) => *count += 1,
            None => self.errors.push((code.to_owned(), 1)),
        }
    }

    fn calls_of(&mut self, name: Name) -> &mut Calls {
        let is = |calls: &Calls| calls.name == name;
        let at = match self.commands.iter().rposition(is) {
            Some(at) => at,
            None => {
                self.commands.push(Calls {
                    name,
                    calls: 0,
                    us: 0,
                    rejected: 0,
                    failed: 0,
                });
                self.commands.len() - 1
            }
        };
        &mut self.commands[at]
    }
}

impl std::fmt::Debug for CommandStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.commands()).finish()
    }
}

impl CommandStats {
    /// Drains a connection's counts into the totals.
    pub(crate) fn add(&self, called: &mut TurnCommandStats) {
        self.latency.add(&mut called.latencies);
        for calls in called.commands.drain(..) {
            let Some(totals) = self.commands.mine().0.get(calls.name.index()) else {
                continue;
            };
            totals.calls.fetch_add(calls.calls, Ordering::Relaxed);
            totals.us.fetch_add(calls.us, Ordering::Relaxed);
            if calls.rejected + calls.failed > 0 {
                totals.rejected.fetch_add(calls.rejected, Ordering::Relaxed);
                totals.failed.fetch_add(calls.failed, Ordering::Relaxed);
            }
        }
        if called.errors.is_empty() {
            return;
        }
        let mut errors = self.errors.lock();
        for (code, count) in called.errors.drain(..) {
            let is_full = errors.len() >= MAX_ERROR_CODES && !errors.contains_key(&code);
            let code = if is_full {
                OTHER_CODES.to_owned()
            } else {
                code
            };
            *errors.entry(code).or_default() += count;
        }
    }

    /// Returns the lines of `INFO commandstats`, one for each command that was called or rejected.
    pub(crate) fn commands(&self) -> Vec<(String, String)> {
        let line = |name: Name| {
            let [mut calls, mut us, mut rejected, mut failed] = [0; 4];
            for each in self.commands.all() {
                let totals = each.0.get(name.index())?;
                calls += totals.calls.load(Ordering::Relaxed);
                us += totals.us.load(Ordering::Relaxed);
                rejected += totals.rejected.load(Ordering::Relaxed);
                failed += totals.failed.load(Ordering::Relaxed);
            }
            if calls + rejected == 0 {
                return None;
            }
            let each = us as f64 / calls.max(1) as f64;
            let values = format!(
                "calls={calls},usec={us},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}"
            );
            Some((format!("cmdstat_{}", name.spec().text), values))
        };
        table::all()
            .map(|spec| spec.name)
            .filter_map(line)
            .collect()
    }

    /// Returns the lines of `INFO errorstats`.
    pub(crate) fn errors(&self) -> Vec<(String, String)> {
        let errors = self.errors.lock();
        let line = |(code, count): (&String, &u64)| {
            (format!("errorstat_{code}"), format!("count={count}"))
        };
        errors.iter().map(line).collect()
    }

    /// CONFIG RESETSTAT
    pub(crate) fn reset(&self) {
        for totals in self.commands.all().flat_map(|each| &each.0) {
            for total in [&totals.calls, &totals.us, &totals.rejected, &totals.failed] {
                total.store(0, Ordering::Relaxed);
            }
        }
        self.errors.lock().clear();
        self.latency.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_accumulate_across_turns() {
        let stats = CommandStats::default();
        for _ in 0..2 {
            let mut called = TurnCommandStats::default();
            called.called(Name::GET, 10, false);
            called.called(Name::of("client|id"), 1, true);
            called.called(Name::GET, 5, true);
            called.rejected(Name::SET);
            called.failed("ERR no");
            called.failed("ERR no again");
            called.failed("WRONGTYPE");
            stats.add(&mut called);
            stats.add(&mut called);
        }
        let line = |name: &str, values: &str| (name.to_owned(), values.to_owned());
        let get = "calls=4,usec=30,usec_per_call=7.50,rejected_calls=0,failed_calls=2";
        let set = "calls=0,usec=0,usec_per_call=0.00,rejected_calls=2,failed_calls=0";
        let id = "calls=2,usec=2,usec_per_call=1.00,rejected_calls=0,failed_calls=2";
        let expected = [
            line("cmdstat_get", get),
            line("cmdstat_set", set),
            line("cmdstat_client|id", id),
        ];
        assert_eq!(stats.commands(), expected);
        let expected = [
            line("errorstat_ERR", "count=4"),
            line("errorstat_WRONGTYPE", "count=2"),
        ];
        assert_eq!(stats.errors(), expected);
        stats.reset();
        assert!(stats.commands().is_empty() && stats.errors().is_empty());
    }

    #[test]
    fn number_of_error_codes_is_bounded() {
        let stats = CommandStats::default();
        for code in 0..1_000 {
            let mut called = TurnCommandStats::default();
            called.failed(&format!("E{code}"));
            stats.add(&mut called);
        }
        assert_eq!(stats.errors().len(), MAX_ERROR_CODES + 1);
    }
}
