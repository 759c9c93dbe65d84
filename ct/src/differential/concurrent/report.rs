//! Counts the violations of a run, and keeps one history of each kind.

use std::collections::BTreeMap;
use std::fmt;

use super::history::{Event, Violation};

/// The violations of one kind.
#[derive(Debug, Default)]
struct Finding {
    count: u64,
    /// The lines of the shortest history.
    history: Vec<String>,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    keys: u64,
    commands: usize,
    findings: BTreeMap<String, Finding>,
}

impl Report {
    /// Returns whether keys were tested and none had a violation.
    pub fn has_passed(&self) -> bool {
        self.keys > 0 && self.findings.is_empty()
    }

    pub(super) fn count_key(&mut self, events: &[Event]) {
        self.keys += 1;
        self.commands += events.len();
    }

    /// Records a violation in `events`. `heading` identifies their key.
    pub(super) fn add_violation(
        &mut self,
        heading: String,
        violation: Violation,
        events: &[Event],
    ) {
        let mut history = vec![heading];
        for event in events
            .iter()
            .filter(|event| event.start <= violation.event.end)
        {
            let is_wrong = event.start == violation.event.start;
            history.push(format!(
                "{} {:>7} {:>7}  {}",
                if is_wrong { '!' } else { ' ' },
                event.start.as_micros(),
                event.end.as_micros(),
                event.text
            ));
        }
        history.push(format!("expected {}", violation.expected));
        let finding = self.findings.entry(violation.kind).or_default();
        finding.count += 1;
        if finding.history.is_empty() || history.len() < finding.history.len() {
            finding.history = history;
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, finding) in &self.findings {
            writeln!(f, "{kind}\n  {}\n", finding.history.join("\n  "))?;
        }
        for (kind, finding) in &self.findings {
            writeln!(f, "{:>6} keys  {kind}", finding.count)?;
        }
        write!(
            f,
            "judged {} commands on {} keys; kinds of violation: {}",
            self.commands,
            self.keys,
            self.findings.len()
        )
    }
}
