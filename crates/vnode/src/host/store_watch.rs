//! Notes what is wrong with the store as troubles of this node, and logs each rarely.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_messages::trouble::Cause;
use rkv_storage::ProblemKind;

use super::Host;

/// How often the store is asked.
const ASK_EVERY_MS: u64 = 500;
/// How often the store is told what it holds.
const TIDY_EVERY_MS: u64 = 15_000;
/// How often a line about one problem is logged at most, also where it comes and goes.
const LOG_EVERY_MS: u64 = 60_000;

/// So many different lines are remembered.
const MOST_SAID: usize = 64;

/// What was asked and logged.
#[derive(Debug, Default)]
pub(super) struct StoreWatch {
    watched: Mutex<Watched>,
    /// When each line was logged.
    said: Mutex<BTreeMap<String, u64>>,
}

#[derive(Debug, Default)]
struct Watched {
    asked_ms: Option<u64>,
    tidied_ms: u64,
    logged: BTreeMap<ProblemKind, Logged>,
}

/// What the log said last of one problem.
#[derive(Debug, Clone, Copy)]
struct Logged {
    is_there: bool,
    at_ms: u64,
}

impl Watched {
    fn is_due(&mut self, now_ms: u64) -> bool {
        let asked_ms = self.asked_ms.replace(now_ms);
        let is_due = asked_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= ASK_EVERY_MS);
        if !is_due {
            self.asked_ms = asked_ms;
        }
        is_due
    }

    /// Whether the log is to say that a problem is there, or is over.
    fn is_news(&mut self, kind: ProblemKind, is_there: bool, now_ms: u64) -> bool {
        let is_news = match self.logged.get(&kind) {
            None => is_there,
            Some(last) => {
                last.is_there != is_there && now_ms.saturating_sub(last.at_ms) >= LOG_EVERY_MS
            }
        };
        if is_news {
            let at_ms = now_ms;
            self.logged.insert(kind, Logged { is_there, at_ms });
        }
        is_news
    }
}

impl Host {
    /// Whether a line is due that many copies may have at once, for as long as the store fails: once a minute.
    pub(super) fn is_due(&self, line: &str) -> bool {
        let now_ms = self.world.now_ms();
        let mut said = self.store_watch.said.lock();
        said.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < LOG_EVERY_MS);
        if said.contains_key(line) || said.len() >= MOST_SAID {
            return false;
        }
        said.insert(line.to_owned(), now_ms);
        true
    }

    /// Asks the store what is wrong with it, now and then.
    pub(super) fn watch_store(&self) {
        let now_ms = self.world.now_ms();
        let mut watched = self.store_watch.watched.lock();
        if !watched.is_due(now_ms) {
            return;
        }
        let problems = self.store.problems();
        let mut lines = Vec::new();
        for kind in ProblemKind::ALL {
            let problem = problems.iter().find(|problem| problem.kind == kind);
            let is_news = watched.is_news(kind, problem.is_some(), now_ms);
            match problem {
                Some(problem) => {
                    self.troubled(cause_of(kind), problem.what.clone(), kind.remedy());
                    if is_news {
                        lines.push(format!("{}; {}", problem.what, kind.remedy()));
                    }
                }
                None => {
                    self.recovered(cause_of(kind));
                    if is_news {
                        lines.push(kind.over().to_owned());
                    }
                }
            }
        }
        let is_tidied = now_ms.saturating_sub(watched.tidied_ms) >= TIDY_EVERY_MS;
        if is_tidied {
            watched.tidied_ms = now_ms;
        }
        drop(watched);
        if is_tidied {
            self.store.tidy(self.live_bytes());
        }
        lines.into_iter().for_each(|line| self.upward().warn(line));
    }
}

impl Host {
    /// What all copies amount to, hints included.
    fn live_bytes(&self) -> u64 {
        let held = self
            .desks()
            .map(|desk| self.look(desk, |actor| actor.holding.live_bytes()));
        held.sum()
    }
}

fn cause_of(kind: ProblemKind) -> Cause {
    match kind {
        ProblemKind::DiskFull => Cause::DiskFull,
        ProblemKind::DiskFailing => Cause::DiskFailing,
        ProblemKind::DiskSlow => Cause::DiskSlow,
        ProblemKind::MemoryFull => Cause::MemoryFull,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a disk that is full every other second fills itself with lines that say so.
    #[test]
    fn a_problem_that_comes_and_goes_is_logged_once_a_minute() {
        let mut watched = Watched::default();
        let kind = ProblemKind::DiskFull;
        assert!(!watched.is_news(kind, false, 0), "it never was");
        let mut lines = 0;
        for second in 1..=180 {
            lines += u32::from(watched.is_news(kind, second % 2 == 1, second * 1_000));
        }
        assert!((2..=4).contains(&lines), "{lines}");
        watched.is_news(kind, false, 300_000);
        watched.is_news(kind, true, 400_000);
        assert!(!watched.is_news(kind, false, 401_000));
        assert!(watched.is_news(kind, false, 460_000), "it is said later");
    }
}
