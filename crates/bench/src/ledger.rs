//! Aggregates the workers' reports into per-second windows, percentiles and files.
//!
//! Each target has one ledger, on the thread that runs the benchmark. An operation counts in the
//! second in which it completed. A window is closed once the reports have passed its end.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;

use hdrhistogram::Histogram;
use tokio::sync::mpsc::Receiver;

use crate::files::OperationFiles;
use crate::mix::{Mix, Operation};
use crate::progress::Progress;
use crate::report::{Failure, Report, Sample};
use crate::summary::{Latencies, OperationResults, Results};

const SECOND: u64 = 1_000_000_000;
/// Maximum number of distinct error kinds. Further kinds are counted as `other`.
const MAX_ERROR_KINDS: usize = 64;
/// Significant digits of the latency histograms.
const DIGITS: u8 = 3;

/// The accumulated results of one target.
#[derive(Debug)]
pub(crate) struct Ledger {
    entries: Vec<Entry>,
    /// Index into `entries` for each operation type.
    indices: [usize; Operation::ALL.len()],
    errors: BTreeMap<String, u64>,
    messages: BTreeMap<String, String>,
    nanos: u64,
    spare: Vec<Window>,
}

/// The accumulated results of one operation type.
#[derive(Debug)]
struct Entry {
    operation: Operation,
    total: Histogram<u64>,
    errors: u64,
    files: OperationFiles,
}

/// The latencies and error counts of one second, per operation type.
#[derive(Debug)]
struct Window {
    latencies: Vec<Histogram<u64>>,
    errors: Vec<u64>,
}

/// The parameters of a round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundStart {
    /// When recording starts: in Unix microseconds, and in nanoseconds after the first round's.
    pub(crate) unix_micros: u64,
    pub(crate) after: u64,
    /// The planned duration, if known.
    pub(crate) nanos: Option<u64>,
}

/// The results of one operation type in one round. Lists of these follow the order of the mix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundFigures {
    pub(crate) per_s: f64,
    pub(crate) median: f64,
}

pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new(DIGITS).expect("the precision is valid")
}

impl Ledger {
    pub(crate) fn open(dir: &Path, mix: &Mix) -> io::Result<Ledger> {
        let mut indices = [0; Operation::ALL.len()];
        let mut entries = Vec::new();
        for operation in mix.operations() {
            indices[operation as usize] = entries.len();
            entries.push(Entry {
                operation,
                total: histogram(),
                errors: 0,
                files: OperationFiles::create(dir, operation)?,
            });
        }
        Ok(Ledger {
            entries,
            indices,
            errors: BTreeMap::new(),
            messages: BTreeMap::new(),
            nanos: 0,
            spare: Vec::new(),
        })
    }

    /// Records reports until all workers have finished, and returns the round's results.
    pub(crate) fn round(
        &mut self,
        start: RoundStart,
        mut reports: Receiver<Report>,
        progress: &mut Progress,
    ) -> io::Result<Vec<RoundFigures>> {
        let mut round = Round {
            start,
            is_finished: false,
            end_ns: 0,
            first: 0,
            open: VecDeque::new(),
            latencies: self.entries.iter().map(|_| histogram()).collect(),
        };
        while let Some(report) = reports.blocking_recv() {
            for sample in &report.samples {
                self.record_sample(&mut round, sample)?;
            }
            for failure in report.failures {
                self.record_error(&mut round, failure);
            }
            if report.is_last {
                round.is_finished = true;
                round.end_ns = report.until;
                break;
            }
            while round.end_of(round.first) <= report.until {
                self.close_window(&mut round, progress)?;
            }
        }
        let last = round.end_ns.max(1).div_ceil(SECOND) - 1;
        while !round.open.is_empty() || round.first <= round.window_index(last) {
            self.close_window(&mut round, progress)?;
        }
        self.nanos += round.end_ns;
        Ok(round_results(&round))
    }

    /// Returns whether any operation has failed so far.
    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Closes the files and returns the results.
    pub(crate) fn close(self) -> io::Result<Results> {
        let seconds = self.nanos as f64 / SECOND as f64;
        let mut operations = BTreeMap::new();
        let mut succeeded = 0;
        for entry in self.entries {
            let n = entry.total.len();
            succeeded += n;
            let figures = OperationResults {
                n,
                errors: entry.errors,
                throughput_per_s: per_s(n, self.nanos),
                latencies: Latencies::of(&entry.total),
            };
            operations.insert(entry.operation.name(), figures);
            entry.files.close(&entry.total)?;
        }
        Ok(Results {
            seconds: (seconds * 1000.0).round() / 1000.0,
            operations,
            throughput_per_s: per_s(succeeded, self.nanos),
            errors: self.errors,
            error_messages: self.messages,
            not_begun: 0,
        })
    }

    fn record_sample(&mut self, round: &mut Round, sample: &Sample) -> io::Result<()> {
        let index = self.indices[sample.operation as usize];
        let window = self.window(round, sample.end_ns);
        let recorded = window.latencies[index].record(sample.latency);
        recorded.expect("the histogram resizes automatically");
        let unix_micros = round.start.unix_micros + sample.end_ns / 1000;
        let latency_micros = (sample.latency + 500) / 1000;
        let files = &mut self.entries[index].files;
        files.single(unix_micros, latency_micros)
    }

    fn record_error(&mut self, round: &mut Round, failure: Failure) {
        let index = self.indices[failure.operation as usize];
        self.window(round, failure.end_ns).errors[index] += 1;
        self.entries[index].errors += 1;
        let mut kind = failure.failed.kind.into_owned();
        if self.errors.len() >= MAX_ERROR_KINDS && !self.errors.contains_key(&kind) {
            kind = "other".to_owned();
        }
        if !self.errors.contains_key(&kind) {
            self.messages.insert(kind.clone(), failure.failed.message);
        }
        *self.errors.entry(kind).or_insert(0) += 1;
    }

    /// Returns the window for an operation that completed at `end_ns`.
    fn window<'a>(&mut self, round: &'a mut Round, end_ns: u64) -> &'a mut Window {
        let index = round.window_index(end_ns / SECOND).max(round.first) - round.first;
        while round.open.len() as u64 <= index {
            let fresh = || Window {
                latencies: self.entries.iter().map(|_| histogram()).collect(),
                errors: vec![0; self.entries.len()],
            };
            round.open.push_back(self.spare.pop().unwrap_or_else(fresh));
        }
        &mut round.open[index as usize]
    }

    fn close_window(&mut self, round: &mut Round, progress: &mut Progress) -> io::Result<()> {
        let begin = round.first * SECOND;
        let end = match round.end_of(round.first) {
            u64::MAX => round.end_ns.max(begin + 1),
            end if round.is_finished => end.min(round.end_ns.max(begin + 1)),
            end => end,
        };
        self.window(round, begin);
        let mut window = round.open.pop_front().expect("it was just opened");
        round.first += 1;
        let elapsed = (round.start.after + end) as f64 / SECOND as f64;
        let length = (end - begin) as f64 / SECOND as f64;
        for (index, entry) in self.entries.iter_mut().enumerate() {
            let (latencies, errors) = (&window.latencies[index], window.errors[index]);
            entry.files.window(elapsed, length, latencies, errors)?;
            entry.total += latencies;
            round.latencies[index] += latencies;
        }
        let operations = self.entries.iter().map(|entry| entry.operation);
        let operations = operations.zip(&window.latencies);
        let errors = window.errors.iter().sum();
        progress.window(elapsed, length, operations, errors);
        window.latencies.iter_mut().for_each(Histogram::reset);
        window.errors.fill(0);
        self.spare.push(window);
        Ok(())
    }
}

fn round_results(round: &Round) -> Vec<RoundFigures> {
    let figures = round.latencies.iter().map(|latencies| RoundFigures {
        per_s: per_s(latencies.len(), round.end_ns),
        median: Latencies::of(latencies).median,
    });
    figures.collect()
}

fn per_s(n: u64, nanos: u64) -> f64 {
    let per_s = n as f64 / (nanos.max(1) as f64 / SECOND as f64);
    (per_s * 10.0).round() / 10.0
}

/// A round in progress.
#[derive(Debug)]
struct Round {
    start: RoundStart,
    /// Whether all workers have finished.
    is_finished: bool,
    /// When the last worker finished.
    end_ns: u64,
    /// The index of the first open window, and the open windows.
    first: u64,
    open: VecDeque<Window>,
    latencies: Vec<Histogram<u64>>,
}

impl Round {
    /// Returns the index of the window in which `second` is counted. Operations that complete just
    /// after the planned end count in the last window instead of opening a new one.
    fn window_index(&self, second: u64) -> u64 {
        second.min(self.last().unwrap_or(second))
    }

    /// Returns the end of a window. The last window has no fixed end: it closes with the round.
    fn end_of(&self, index: u64) -> u64 {
        match self.last() {
            Some(last) if index >= last => u64::MAX,
            _ => (index + 1) * SECOND,
        }
    }

    fn last(&self) -> Option<u64> {
        self.start
            .nanos
            .map(|nanos| nanos.max(1).div_ceil(SECOND) - 1)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::read_to_string;

    use tokio::sync::mpsc::channel;

    use super::*;
    use crate::driver::Failed;

    const MILLI: u64 = 1_000_000;

    fn report(until: u64, end_ns: &[u64], is_last: bool) -> Report {
        let sample = |end_ns: &u64| Sample {
            operation: Operation::Get,
            end_ns: *end_ns,
            latency: 5 * MILLI,
        };
        Report {
            samples: end_ns.iter().map(sample).collect(),
            failures: Vec::new(),
            until,
            is_last,
        }
    }

    fn windows(reports: Vec<Report>, nanos: Option<u64>) -> (Vec<String>, Results) {
        let dir = tempfile::tempdir().unwrap();
        let mut ledger = Ledger::open(dir.path(), &"put,get".parse().unwrap()).unwrap();
        let (sender, receiver) = channel(reports.len());
        for report in reports {
            sender.try_send(report).unwrap();
        }
        drop(sender);
        let start = RoundStart {
            unix_micros: 1_000_000,
            after: 0,
            nanos,
        };
        let mut progress = Progress::new(true);
        ledger.round(start, receiver, &mut progress).unwrap();
        let figures = ledger.close().unwrap();
        let text = read_to_string(dir.path().join("get_latencies.csv")).unwrap();
        let columns = |line: &str| -> Option<String> {
            let columns: Vec<&str> = line.split(',').collect();
            Some(format!(
                "{} {} {} {}",
                columns[0], columns[1], columns[2], columns[10]
            ))
        };
        (text.lines().skip(1).filter_map(columns).collect(), figures)
    }

    #[test]
    fn operation_counts_in_second_of_completion() {
        let reports = vec![
            report(990 * MILLI, &[100 * MILLI], false),
            report(0, &[1050 * MILLI], false),
            report(1200 * MILLI, &[995 * MILLI], false),
            report(2500 * MILLI, &[2400 * MILLI], true),
        ];
        let (windows, figures) = windows(reports, None);
        assert_eq!(
            windows,
            ["1.000 1.000 2 0", "2.000 1.000 1 0", "2.500 0.500 1 0"]
        );
        assert_eq!((figures.seconds, figures.operations["get"].n), (2.5, 4));
        assert_eq!(figures.throughput_per_s, 1.6);
        assert_eq!(figures.operations["put"].n, 0);
    }

    #[test]
    fn late_completions_count_in_last_window() {
        let reports = vec![
            report(1001 * MILLI, &[100 * MILLI, 1001 * MILLI], false),
            report(1003 * MILLI, &[1003 * MILLI], true),
        ];
        let (windows, _) = windows(reports, Some(SECOND));
        assert_eq!(windows, ["1.003 1.003 3 0"]);
    }

    #[test]
    fn empty_windows_and_errors_are_recorded() {
        let mut failed = report(2100 * MILLI, &[], true);
        failed.failures = (0..100)
            .map(|i| Failure {
                operation: Operation::Get,
                end_ns: 2050 * MILLI,
                failed: Failed::new(format!("kind{i}"), "why"),
            })
            .collect();
        let (windows, figures) = windows(vec![failed], None);
        assert_eq!(
            windows,
            ["1.000 1.000 0 0", "2.000 1.000 0 0", "2.100 0.100 0 100"]
        );
        assert_eq!(figures.failed(), 100);
        assert_eq!(figures.errors.len(), MAX_ERROR_KINDS + 1);
        assert_eq!(figures.errors["other"], 36);
        assert_eq!(figures.error_messages["kind0"], "why");
    }
}
