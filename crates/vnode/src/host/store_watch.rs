//! Raises alarms for storage problems and rate-limits their log lines.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_storage::{Problem, ProblemKind};

use super::Host;

/// The interval at which the store is polled for problems.
const POLL_INTERVAL_MS: u64 = 500;
/// The interval at which the store is given the live data size, so that it can compact.
const COMPACT_INTERVAL_MS: u64 = 15_000;
/// The same while the disk is full, so that deletes take effect soon.
const FULL_COMPACT_INTERVAL_MS: u64 = 2_000;
/// The minimum interval between log lines about one problem, even if it flaps.
const LOG_EVERY_MS: u64 = 60_000;

/// Maximum number of distinct log lines remembered for rate limiting.
const MAX_REMEMBERED_LINES: usize = 64;

/// Polling and logging state.
#[derive(Debug, Default)]
pub(super) struct StoreWatch {
    watched: Mutex<Watched>,
    /// The time at which each line was last logged.
    recent_lines: Mutex<BTreeMap<String, u64>>,
}

#[derive(Debug, Default)]
struct Watched {
    polled_ms: Option<u64>,
    compacted_ms: u64,
    logged: BTreeMap<ProblemKind, Logged>,
}

/// The last logged state of one problem.
#[derive(Debug, Clone, Copy)]
struct Logged {
    is_active: bool,
    at_ms: u64,
}

impl Watched {
    fn is_due(&mut self, now_ms: u64) -> bool {
        let polled_ms = self.polled_ms.replace(now_ms);
        let is_due = polled_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= POLL_INTERVAL_MS);
        if !is_due {
            self.polled_ms = polled_ms;
        }
        is_due
    }

    /// Returns whether to log that a problem has started or ended.
    fn should_log(&mut self, kind: ProblemKind, is_active: bool, now_ms: u64) -> bool {
        let should_log = match self.logged.get(&kind) {
            None => is_active,
            Some(last) => {
                last.is_active != is_active && now_ms.saturating_sub(last.at_ms) >= LOG_EVERY_MS
            }
        };
        if should_log {
            let at_ms = now_ms;
            self.logged.insert(kind, Logged { is_active, at_ms });
        }
        should_log
    }
}

impl Host {
    /// Logs a warning. While the store fails, many replicas produce the same one; each is logged at
    /// most once per minute.
    pub(crate) fn warn(&self, line: String) {
        let now_ms = self.env.now_ms();
        let mut recent_lines = self.store_watch.recent_lines.lock();
        recent_lines.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < LOG_EVERY_MS);
        if recent_lines.contains_key(&line) || recent_lines.len() >= MAX_REMEMBERED_LINES {
            return;
        }
        recent_lines.insert(line.clone(), now_ms);
        drop(recent_lines);
        self.events().warn(line);
    }

    /// Polls the store for problems, if the interval has passed.
    pub(super) fn watch_store(&self) {
        let now_ms = self.env.now_ms();
        let mut watched = self.store_watch.watched.lock();
        if !watched.is_due(now_ms) {
            return;
        }
        let problems = self.store.problems();
        let is_full =
            |it: &Problem| matches!(it.kind, ProblemKind::DiskFull | ProblemKind::MemoryFull);
        let is_full = problems.iter().any(is_full);
        self.background
            .update(|it| it.share.is_store_full = is_full);
        let mut lines = Vec::new();
        for kind in ProblemKind::ALL {
            let problem = problems.iter().find(|problem| problem.kind == kind);
            let should_log = watched.should_log(kind, problem.is_some(), now_ms);
            match problem {
                Some(problem) => {
                    self.alarms()
                        .raise(cause_of(kind), problem.what.clone(), kind.remedy());
                    if should_log {
                        lines.push(format!("{}; {}", problem.what, kind.remedy()));
                    }
                }
                None => {
                    self.alarms().clear(cause_of(kind));
                    if should_log {
                        lines.push(kind.over().to_owned());
                    }
                }
            }
        }
        let interval_ms = match problems.iter().any(|it| it.kind == ProblemKind::DiskFull) {
            true => FULL_COMPACT_INTERVAL_MS,
            false => COMPACT_INTERVAL_MS,
        };
        let should_compact = now_ms.saturating_sub(watched.compacted_ms) >= interval_ms;
        if should_compact {
            watched.compacted_ms = now_ms;
        }
        drop(watched);
        // The live size of a partly counted replica would make its other entries look like garbage.
        if should_compact && self.is_counted() {
            self.store.tidy(self.live_bytes());
        }
        lines.into_iter().for_each(|line| self.events().warn(line));
    }
}

impl Host {
    /// Returns the total size of all replicas in bytes, including hints.
    fn live_bytes(&self) -> u64 {
        let sizes = self
            .mailboxes()
            .map(|mailbox| self.look(mailbox, |actor| actor.replica().live_bytes()));
        sizes.sum()
    }
}

fn cause_of(kind: ProblemKind) -> AlarmKind {
    match kind {
        ProblemKind::DiskFull => AlarmKind::DiskFull,
        ProblemKind::DiskFailing => AlarmKind::DiskFailing,
        ProblemKind::DiskSlow => AlarmKind::DiskSlow,
        ProblemKind::MemoryFull => AlarmKind::MemoryFull,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_problem_is_logged_once_per_minute() {
        let mut watched = Watched::default();
        let kind = ProblemKind::DiskFull;
        assert!(!watched.should_log(kind, false, 0), "never active");
        let mut lines = 0;
        for second in 1..=180 {
            lines += u32::from(watched.should_log(kind, second % 2 == 1, second * 1_000));
        }
        assert!((2..=4).contains(&lines), "{lines}");
        watched.should_log(kind, false, 300_000);
        watched.should_log(kind, true, 400_000);
        assert!(!watched.should_log(kind, false, 401_000));
        assert!(watched.should_log(kind, false, 460_000), "logged later");
    }
}
