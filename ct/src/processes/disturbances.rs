//! Fails a test whose logs show a suspicion or an election that it did not cause.
//!
//! A fault excuses only what is logged after it: any election, and the suspicions of or by the
//! affected node. A transfer of the leadership is not a disturbance.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_raft::StepDown;

use super::conditions::is_tool;

const SUSPICIONS: [&str; 2] = ["seems to be down", "a peer is lagging"];
/// Logged about a peer that has exited, which a member does by itself after it has left.
const EXITED: &str = "nobody listens at its address";
const DEPOSITIONS: [StepDown; 3] = [
    StepDown::NoQuorum,
    StepDown::DiskStalled,
    StepDown::LaterTerm,
];
/// The number of lines of each log in the output of a failed test.
const SHOWN_LINES: usize = 30;

/// The faults that a test has injected so far.
#[derive(Debug, Default)]
struct Faults {
    nodes: BTreeSet<String>,
    allows_elections: bool,
}

impl Faults {
    /// Returns the lines of `logs`, which are pairs of a node and its log, that no fault explains.
    fn unexplained(&self, logs: &[(String, String)]) -> Vec<String> {
        let names = |line: &str, node: &str| {
            line.split(' ')
                .any(|it| it.strip_prefix("node=") == Some(node))
        };
        let lines = || {
            logs.iter()
                .flat_map(|(node, log)| log.lines().map(move |line| (node, line)))
        };
        let has_exited =
            |node: &str| lines().any(|(_, line)| line.contains(EXITED) && names(line, node));
        let depositions = DEPOSITIONS.map(|it| it.to_string());
        let is_unexplained = |(observer, line): &(&String, &str)| {
            if !SUSPICIONS.iter().any(|it| line.contains(it)) {
                return !self.allows_elections && depositions.iter().any(|it| line.contains(it));
            }
            let mut suspects = logs.iter().filter(|(node, _)| names(line, node));
            !self.nodes.contains(*observer)
                && suspects.any(|(node, _)| !self.nodes.contains(node) && !has_exited(node))
        };
        lines()
            .filter(is_unexplained)
            .map(|(node, line)| format!("{node}: {line}"))
            .collect()
    }
}

/// The logs and faults of one cluster.
#[derive(Debug, Default)]
pub(super) struct Disturbances {
    log_files: Vec<(String, PathBuf)>,
    faults: Faults,
    unplanned: BTreeSet<String>,
}

impl Disturbances {
    pub(super) fn add_node(&mut self, node: &str, log_file: PathBuf) {
        self.log_files.push((node.to_owned(), log_file));
    }

    /// Records that the test is about to stop, pause, disconnect or remove `node`.
    pub(super) fn plan_fault(&mut self, node: &str) {
        if !self.faults.nodes.contains(node) {
            self.scan();
            self.faults.nodes.insert(node.to_owned());
            self.faults.allows_elections = true;
        }
    }

    /// Records that the test is about to depose a leader.
    pub(super) fn plan_election(&mut self) {
        if !self.faults.allows_elections {
            self.scan();
            self.faults.allows_elections = true;
        }
    }

    fn logs(&self) -> Vec<(String, String)> {
        // A node that has not been started has no log, and reading a pipe would block.
        let read = |(node, file): &(String, PathBuf)| {
            let bytes = std::fs::read(file).ok()?;
            Some((node.clone(), String::from_utf8_lossy(&bytes).into_owned()))
        };
        let files = self.log_files.iter().filter(|(_, file)| file.is_file());
        files.filter_map(read).collect()
    }

    fn scan(&mut self) {
        if !is_tool() {
            self.unplanned.extend(self.faults.unexplained(&self.logs()));
        }
    }
}

/// Panics when it is dropped if the cluster had an unplanned disturbance.
#[derive(Debug, Default)]
pub(super) struct DisturbanceCheck(pub(super) Arc<Mutex<Disturbances>>);

impl Drop for DisturbanceCheck {
    fn drop(&mut self) {
        if is_tool() {
            return;
        }
        let mut disturbances = self.0.lock();
        disturbances.scan();
        // The test runner shows this output only if the test fails.
        let is_test = std::thread::current().name().is_some_and(|it| it != "main");
        let is_captured = is_test && std::env::args().all(|it| it != "--nocapture");
        for (node, log) in disturbances.logs().iter().filter(|_| is_captured) {
            let skipped = log.lines().count().saturating_sub(SHOWN_LINES);
            log.lines()
                .skip(skipped)
                .for_each(|line| eprintln!("{node} | {line}"));
        }
        let unplanned = &disturbances.unplanned;
        assert!(
            unplanned.is_empty() || std::thread::panicking(),
            "unplanned suspicion or election: {unplanned:#?}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_excuses_only_the_suspicions_of_and_by_its_node() {
        let logs = [("a", "seems to be down node=b"), ("b", ""), ("c", "")];
        let logs = logs.map(|(node, log)| (node.to_owned(), log.to_owned()));
        for (faulty, unexplained) in [("a", 0), ("b", 0), ("c", 1)] {
            let faults = Faults {
                nodes: [faulty.to_owned()].into(),
                allows_elections: true,
            };
            assert_eq!(faults.unexplained(&logs).len(), unexplained, "{faulty}");
        }
    }

    #[test]
    #[should_panic(expected = "unplanned suspicion or election")]
    fn fault_does_not_excuse_an_earlier_election() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let check = DisturbanceCheck::default();
        check.0.lock().add_node("a", log.path().to_owned());
        std::fs::write(&log, format!("reason={}", StepDown::LaterTerm)).unwrap();
        check.0.lock().plan_fault("a");
    }
}
