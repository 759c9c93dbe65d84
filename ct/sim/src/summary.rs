//! The totals of a sweep, and the checks that apply to it as a whole.

use std::collections::BTreeMap;
use std::fmt;

use crate::exemptions::ExemptionCounts;
use crate::{Options, Outcome};

/// The totals of the runs of one scenario.
#[derive(Debug, Default)]
pub struct Summary {
    runs: u64,
    steps: u64,
    acknowledged: u64,
    amid_fault: u64,
    /// The number of occurrences of each event. Only a required event can have a count of 0.
    occurred: BTreeMap<String, u64>,
    violations: Vec<String>,
    exemptions: ExemptionCounts,
}

impl Summary {
    /// Makes the sweep fail unless each of `events` occurs.
    pub fn require(&mut self, events: impl IntoIterator<Item = impl Into<String>>) {
        for event in events {
            self.occurred.entry(event.into()).or_default();
        }
    }

    /// Adds the outcome of `run`.
    pub fn record(&mut self, run: &Options, mut outcome: Outcome) {
        let (seed, intended) = (run.seed, run.intended_waivers());
        outcome
            .exemptions
            .retain(|waiver| !intended.contains(waiver));
        self.runs += 1;
        self.steps += outcome.steps;
        self.acknowledged += outcome.acknowledged;
        self.amid_fault += outcome.amid_fault;
        self.exemptions.record(&outcome.exemptions);
        for (event, count) in outcome.occurred.into_iter().filter(|(_, count)| *count > 0) {
            *self.occurred.entry(event).or_default() += count;
        }
        (self.violations).extend(outcome.violation.map(|why| format!("seed {seed}: {why}")));
    }

    /// Returns the violations, each with its seed.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Returns the required events that have not occurred.
    pub fn missing_events(&self) -> Vec<&str> {
        let missing = self.occurred.iter().filter(|(_, count)| **count == 0);
        missing.map(|(event, _)| event.as_str()).collect()
    }

    /// Returns the reasons why the runs prove too little: missing events, and frequent waivers.
    pub fn shortcomings(&self) -> Vec<String> {
        let missing = self.missing_events();
        let never =
            (!missing.is_empty()).then(|| format!("never occurred: {}", missing.join(", ")));
        let waived = self.exemptions.check().err();
        never.into_iter().chain(waived).collect()
    }

    /// Fails if less than a third of the acknowledged writes overlapped a fault.
    pub fn check_fault_overlap(&self) -> Result<(), String> {
        if self.amid_fault * 3 < self.acknowledged {
            return Err("less than a third of the acknowledged writes overlapped a fault".into());
        }
        Ok(())
    }

    /// Prints the summary. Panics if there is a violation or a shortcoming.
    #[track_caller]
    pub fn assert_passes(&self) {
        println!("{self}");
        let failures = [self.violations.clone(), self.shortcomings()].concat();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = 100.0 * self.amid_fault as f64 / self.acknowledged.max(1) as f64;
        writeln!(
            f,
            "{} seeds, {} steps, {} acknowledged writes, {} ({percent:.1} %) of them during a \
             fault, {} violations",
            self.runs,
            self.steps,
            self.acknowledged,
            self.amid_fault,
            self.violations.len()
        )?;
        let counts = self
            .occurred
            .iter()
            .map(|(event, count)| format!("{event} {count}"));
        writeln!(f, "occurred: {}", Vec::from_iter(counts).join(", "))?;
        self.exemptions.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exemptions::Exemption;

    fn outcome(event: &str, count: u64) -> Outcome {
        Outcome {
            occurred: [(event.to_owned(), count)].into(),
            ..Outcome::default()
        }
    }

    #[test]
    #[should_panic(expected = "never occurred: reaped, restore")]
    fn sweep_fails_without_a_required_event() {
        let mut summary = Summary::default();
        summary.require(["flush", "reaped", "restore"]);
        summary.record(&Options::plain(0), outcome("flush", 1));
        summary.record(&Options::plain(1), outcome("reaped", 0));
        summary.assert_passes();
    }

    /// Returns the summary of three runs that have all lost a quorum.
    fn lost_quorums(run: &Options) -> Summary {
        let waived = Outcome {
            exemptions: [Exemption::QuorumLost].into(),
            ..Outcome::default()
        };
        let mut summary = Summary::default();
        (0..3).for_each(|_| summary.record(run, waived.clone()));
        summary
    }

    #[test]
    #[should_panic(expected = "waived in over 2 of 3 runs")]
    fn sweep_fails_if_all_of_three_runs_have_a_waiver() {
        lost_quorums(&Options::plain(0)).assert_passes();
    }

    #[test]
    fn intended_waiver_has_no_limit() {
        lost_quorums(&Options::plain(0).with_blackouts()).assert_passes();
    }

    #[test]
    fn sweep_fails_if_few_writes_overlap_a_fault() {
        let check = |amid_fault| {
            let summary = Summary {
                acknowledged: 30,
                amid_fault,
                ..Summary::default()
            };
            summary.check_fault_overlap()
        };
        assert!(check(10).is_ok() && check(9).is_err());
    }
}
