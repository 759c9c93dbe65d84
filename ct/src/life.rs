//! A trial of a cluster's life: one event follows another under a steady load.
//!
//! Each event is measured as its clients see it. At the end, every acknowledged write is checked.
//!
//! In reading order:
//!
//! - `event`: the events, and their preparation
//! - `membership`, `maintenance`, `faults`: their steps
//! - `cluster`: the nodes, and the conditions that events wait for
//! - `host`: the nodes' program, slow reads and boot IDs
//! - `dataset`: keys and values, and bulk reads and writes
//! - `workloads`: the requests of the load
//! - `phase`: runs the load around one event
//! - `history`: the writes so far, and the values that they permit
//! - `verify`: the final check
//! - `report`: the results

mod cluster;
mod dataset;
mod event;
mod faults;
mod history;
mod host;
mod maintenance;
mod membership;
mod phase;
mod report;
mod verify;
mod workloads;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::RangedU64ValueParser;

use self::cluster::Cluster;
pub use self::event::Event;
use self::event::Trial;
use self::phase::Phases;
pub use self::report::Report;
use self::workloads::Workloads;

/// The settings of a run.
#[derive(Debug, Clone, Args)]
pub struct Options {
    /// Events to run, in this order [default: all]
    #[arg(value_name = "EVENT", value_delimiter = ',')]
    pub events: Vec<Event>,
    /// Puts and gets per second, half of each; 0 runs the events without requests
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u64).range(..=1_000_000))]
    pub rate: u64,
    /// Maximum number of puts and gets in flight; each 1024 share one client
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = between(1, 10_000))]
    pub callers: usize,
    /// Number of keys to load first
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = between(100, 1_000_000_000))]
    pub keys: usize,
    /// Size of each value
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = between(dataset::HEADER_BYTES as u64, 1 << 20))]
    pub value_bytes: usize,
    /// Number of nodes at the start
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = between(1, 16))]
    pub nodes: usize,
    /// Storage backend
    #[arg(long, default_value = "fjall", value_parser = ["fjall", "sled", "memory"])]
    pub backend: String,
    /// Delay of each read from the nodes' files, as in 1ms
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub slow_reads: Option<Duration>,
    /// Number of slow reads that a node's disk serves at once
    #[arg(long, value_name = "N", default_value_t = 32, requires = "slow_reads", value_parser = between(1, 10_000))]
    pub queue_depth: usize,
    /// Duration of the steady phase before the events
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub steady: Duration,
    /// Time for which nodes stay killed or hung, or a link cut
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub outage: Duration,
    /// Time after which an event counts as timed out, and may finish without load
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// A setting of all nodes; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub settings: Vec<String>,
    /// A build of rkv-example-node to measure [default: that of this build]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

fn between(min: u64, max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min..=max)
}

/// Parses a duration of up to a day, such as `0.5ms` or `10s`. A bare number is seconds.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let (number, unit_s) = match text.strip_suffix("ms") {
        Some(number) => (number, 1e-3),
        None => (text.strip_suffix('s').unwrap_or(text), 1.0),
    };
    let seconds = number.parse().ok().map(|number: f64| number * unit_s);
    let seconds = seconds.filter(|seconds| (0.0..=86_400.0).contains(seconds));
    let duration = seconds.map(Duration::from_secs_f64);
    duration.ok_or_else(|| "expected a duration of up to a day, such as 1ms or 10s".to_owned())
}

impl Options {
    /// Returns the events to run.
    fn events(&self) -> &[Event] {
        match self.events.is_empty() {
            true => <Event as clap::ValueEnum>::value_variants(),
            false => &self.events,
        }
    }

    /// Fails if an event would lack the members that it needs.
    fn check(&self) -> Result<()> {
        let mut members = self.nodes;
        let mut previous = None;
        for &event in self.events() {
            let needed = event.min_members();
            ensure!(
                members >= needed,
                "{event} needs {needed} members and would have {members}; raise --nodes"
            );
            members += usize::from(event == Event::Join || event.joins_first(previous));
            members -= usize::from(event == Event::Leave);
            previous = Some(event);
        }
        Ok(())
    }

    /// Describes the data and the load in one line.
    fn describe(&self) -> String {
        let mut text = format!(
            "{} node(s) with {}, {} keys of {} bytes, {} requests a second",
            self.nodes, self.backend, self.keys, self.value_bytes, self.rate
        );
        if let Some(delay) = self.slow_reads {
            text += &format!(", reads of {delay:?} at a depth of {}", self.queue_depth);
        }
        for setting in &self.settings {
            text += &format!(", {setting}");
        }
        text
    }
}

/// Runs the trial, and prints each result as soon as it is known.
///
/// Fails only if the trial cannot be set up or measured. The report has failed events and lost
/// writes.
pub fn run(options: &Options) -> Result<Report> {
    options.check()?;
    let mut report = Report::new(options.describe());
    println!("{}", report.description);
    let started_at = Instant::now();
    let cluster = Cluster::start(options).context("failed to start the cluster")?;
    let workloads = Workloads::load(options, cluster.seeds()).context("failed to load the keys")?;
    println!("started and loaded in {:.1?}\n", started_at.elapsed());
    cluster.host.set_slow_reads(true)?;
    let mut trial = Trial::new(options, cluster, &workloads);
    let phases = Phases::new(options, &workloads);
    println!("{}", report::HEADER);
    if options.rate > 0 && !options.steady.is_zero() {
        report.add(phases.steady(trial.cluster.members())?);
    }
    for &event in options.events() {
        let phase = phases.measure(event, &mut trial)?;
        let has_failed = phase.has_failed();
        report.add(phase);
        if has_failed {
            println!("skipping any further events");
            break;
        }
    }
    let checked_at = Instant::now();
    report.set_checks(verify::check_all(&mut trial));
    let (checking, total) = (checked_at.elapsed(), started_at.elapsed());
    println!("checked in {checking:.1?}; the run took {total:.1?}");
    Ok(report)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn check(arguments: &str) -> Result<()> {
        let words = ["life"].into_iter().chain(arguments.split_whitespace());
        CommandLine::try_parse_from(words)?.options.check()
    }

    #[test]
    fn impossible_runs_are_rejected_before_the_load() {
        for valid in ["", "--nodes 1 join,deletion", "--nodes 2 deletion kill"] {
            check(valid).unwrap();
        }
        for invalid in ["--nodes 3 leave kill", "--queue-depth 4", "--outage=-1"] {
            check(invalid).unwrap_err();
        }
    }
}
