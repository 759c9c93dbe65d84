//! The results of a trial, as a table and as the JSON that `scripts/graphs` charts.

use std::fmt;
use std::time::Duration;

use rkv_bench::open_loop::Statistics;
use serde::Serialize;

use super::history::{ANOMALY_KINDS, Anomaly};

/// The heading of the rows that [`Phase`] prints.
pub(super) const HEADER: &str =
    "                                 put                     get          side workloads
event     seconds   failed  p99.9     gap   failed  p99.9     gap   failed  p99.9     gap  (ms)";

/// The number of anomalies that a check describes.
const MAX_EXAMPLES: usize = 10;

/// The results of a trial.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(super) description: String,
    phases: Vec<Phase>,
    checks: Vec<Check>,
}

impl Report {
    pub(super) fn new(description: String) -> Report {
        Report {
            description,
            phases: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Prints and keeps the results of a phase.
    pub(super) fn add(&mut self, phase: Phase) {
        print!("{phase}");
        self.phases.push(phase);
    }

    /// Prints and keeps the results of the final check.
    pub(super) fn set_checks(&mut self, checks: Vec<Check>) {
        println!();
        checks.iter().for_each(|check| print!("{check}"));
        self.checks = checks;
    }

    /// Returns whether the final check has passed, and no read has returned a wrong result.
    pub fn is_data_correct(&self) -> bool {
        let mut workloads = self.phases.iter().flat_map(|phase| &phase.workloads);
        let has_wrong_read = |workload: &WorkloadResults| {
            let failures = &workload.statistics.failures;
            ANOMALY_KINDS
                .iter()
                .any(|kind| failures.contains_key(*kind))
        };
        !self.checks.is_empty()
            && self.checks.iter().all(Check::has_passed)
            && !workloads.any(has_wrong_read)
    }

    /// Returns whether every event has finished in time, and the requests recovered after it.
    pub fn have_events_finished(&self) -> bool {
        self.phases
            .iter()
            .all(|phase| phase.status == Status::Finished)
    }

    /// Returns the number of successful requests.
    pub fn succeeded(&self) -> u64 {
        let workloads = self.phases.iter().flat_map(|phase| &phase.workloads);
        workloads
            .map(|workload| workload.statistics.succeeded)
            .sum()
    }
}

/// How an event has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Finished,
    /// It has finished, but requests kept failing or stalling.
    NotRecovered,
    /// It has finished only after the load was stopped.
    TimedOut,
    Failed,
}

/// The results of the steady phase or of one event.
#[derive(Debug, Serialize)]
pub(super) struct Phase {
    name: String,
    pub(super) status: Status,
    /// When the event began, since the start of the first phase.
    pub(super) started_s: f64,
    /// The duration of the event. `None` if it has failed.
    pub(super) seconds: Option<f64>,
    /// The amount of work, the affected nodes, or the error.
    pub(super) detail: String,
    /// The puts, the gets, and then the side workloads. Empty if no load ran.
    pub(super) workloads: Vec<WorkloadResults>,
}

/// The requests of one workload in one phase.
#[derive(Debug, Serialize)]
pub(super) struct WorkloadResults {
    pub(super) name: &'static str,
    #[serde(flatten)]
    pub(super) statistics: Statistics,
    pub(super) windows: Vec<Window>,
    /// When each failed request was due.
    #[serde(skip)]
    pub(super) failures_due: Vec<std::time::Instant>,
}

/// The requests of one workload that ended in one second.
#[derive(Debug, Serialize)]
pub(super) struct Window {
    pub(super) ended_s: f64,
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) p99_9_us: Option<f64>,
}

impl Phase {
    pub(super) fn new(name: &str, started: Duration) -> Phase {
        Phase {
            name: name.to_owned(),
            status: Status::Finished,
            started_s: started.as_secs_f64(),
            seconds: None,
            detail: String::new(),
            workloads: Vec::new(),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.status == Status::Failed
    }
}

/// Formats the total failures of `workloads`, and their worst percentile and gap.
fn columns(workloads: &[WorkloadResults]) -> String {
    let statistics = || workloads.iter().map(|workload| &workload.statistics);
    let failed: u64 = statistics().map(Statistics::failed).sum();
    let percentiles = statistics().filter_map(|it| Some(it.latencies_us?.p99_9));
    let gaps = statistics().map(|it| it.longest_gap_us as f64);
    let milliseconds = |micros: Option<f64>| match micros {
        None => "-".to_owned(),
        Some(micros) if micros < 100_000.0 => format!("{:.1}", micros / 1000.0),
        Some(micros) => format!("{:.0}", micros / 1000.0),
    };
    let percentile = milliseconds(percentiles.reduce(f64::max));
    let gap = milliseconds(gaps.reduce(f64::max));
    format!(" {failed:>8} {percentile:>6} {gap:>7}")
}

/// Prints one row, and a line for each kind of failure.
impl fmt::Display for Phase {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.seconds.map_or("-".to_owned(), |it| format!("{it:.1}"));
        let mut row = format!("{:<9}{seconds:>8}", self.name);
        if let Some((main, side)) = self.workloads.split_at_checked(2) {
            row.extend(main.chunks(1).chain([side]).map(columns));
        }
        let status = match self.status {
            Status::Finished => "",
            Status::NotRecovered => "REQUESTS DID NOT RECOVER; ",
            Status::TimedOut => "TIMED OUT, and finished without load; ",
            Status::Failed => "FAILED: ",
        };
        row += &format!("  {status}{}", self.detail);
        writeln!(formatter, "{}", row.trim_end())?;
        for WorkloadResults {
            name, statistics, ..
        } in &self.workloads
        {
            for (kind, failures) in &statistics.failures {
                let (count, message) = (failures.count, &failures.message);
                writeln!(formatter, "    {name}: {count} {kind} ({message})")?;
            }
        }
        Ok(())
    }
}

/// The final check of one workload.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    name: &'static str,
    pub(super) acknowledged_writes: u64,
    keys: u64,
    wrong_keys: u64,
    /// Describes the first wrong keys.
    pub(super) examples: Vec<String>,
    /// Why some keys could not be read.
    pub(super) error: Option<String>,
}

impl Check {
    pub(super) fn new(name: &'static str) -> Check {
        Check {
            name,
            acknowledged_writes: 0,
            keys: 0,
            wrong_keys: 0,
            examples: Vec::new(),
            error: None,
        }
    }

    /// Counts a key that was read. `key` returns its name.
    pub(super) fn record(&mut self, key: impl FnOnce() -> String, verdict: Result<(), Anomaly>) {
        self.keys += 1;
        let Err(anomaly) = verdict else { return };
        self.wrong_keys += 1;
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(format!("{} {anomaly}", key()));
        }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.wrong_keys == 0 && self.error.is_none()
    }
}

impl fmt::Display for Check {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match (&self.error, self.wrong_keys) {
            (None, 0) => "correct".to_owned(),
            (None, wrong) => format!("{wrong} WRONG"),
            (Some(error), wrong) => format!("{wrong} wrong, and FAILED TO READ the rest: {error}"),
        };
        let (name, writes, keys) = (self.name, self.acknowledged_writes, self.keys);
        writeln!(
            formatter,
            "{name:<9}{writes:>8} acknowledged writes, {keys} keys: {verdict}"
        )?;
        self.examples
            .iter()
            .try_for_each(|example| writeln!(formatter, "    {example}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use rkv_bench::open_loop::{Failed, Sample};

    use super::*;

    fn report(failure: &'static str, final_read: Result<(), Anomaly>) -> Report {
        let now = Instant::now();
        let sample = Sample {
            due: now,
            ended: now,
            result: Err(Box::new(Failed::new(failure, "a key"))),
        };
        let mut phase = Phase::new("cut", Duration::ZERO);
        phase.workloads.push(WorkloadResults {
            name: "get",
            statistics: Statistics::of(&[sample], now, now),
            windows: Vec::new(),
            failures_due: vec![now],
        });
        let mut check = Check::new("put");
        check.record(String::new, final_read);
        let mut report = Report::new(String::new());
        report.add(phase);
        report.set_checks(vec![Check::new("hash"), check]);
        report
    }

    #[test]
    fn request_may_fail_but_no_read_may_be_wrong() {
        assert!(report("timeout", Ok(())).is_data_correct());
        assert!(!report("timeout", Err(Anomaly::Stale)).is_data_correct());
        for anomaly in [Anomaly::Missing, Anomaly::Stale, Anomaly::RejectedWrite] {
            assert!(!report(anomaly.kind(), Ok(())).is_data_correct());
        }
    }
}
