//! Runs the load around one event, and measures its requests.
//!
//! A phase has its own open loops, and ends when all their requests have ended. Each request thus
//! counts for the event during which it was due.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rkv_bench::open_loop::{OpenLoop, Sample, Settings, Statistics};
use rkv_testkit::holds_within;

use super::event::{Action, Completion, Trial};
use super::report::{Phase, Status, Window, WorkloadResults};
use super::workloads::{NAMES, REQUEST_TIMEOUT, Workloads};
use super::{Event, Options};
use crate::processes::{Node, processor_seconds};

/// The time for spawning the callers, before the first request is due.
const SPAWN_TIME: Duration = Duration::from_millis(50);
/// How long the load runs before an event.
const LEAD_TIME: Duration = Duration::from_millis(500);
/// After an event, the load runs until no request has failed or stayed unanswered for this long.
const CALM_PERIOD: Duration = Duration::from_secs(1);
/// The longest wait for such a period.
const CALM_TIMEOUT: Duration = Duration::from_secs(15);
/// The length of the chart's windows.
const WINDOW: Duration = Duration::from_secs(1);
/// Each side workload has one request for this many puts and gets.
const SIDE_RATE_DIVISOR: u64 = 100;
/// The maximum number of side requests in flight.
const SIDE_CALLERS: usize = 1024;

/// Runs the phases of one trial.
pub(super) struct Phases<'a> {
    options: &'a Options,
    workloads: &'a Workloads,
    /// The zero of the reported times.
    origin: Instant,
}

/// The load of one phase. It has no loops at a rate of 0.
struct Load {
    begin: Instant,
    loops: Vec<OpenLoop>,
}

impl Load {
    /// Waits for a [`CALM_PERIOD`]. Returns `false` if none comes.
    fn await_calm(&self) -> bool {
        let event_ended = Instant::now();
        let is_calm = |open_loop: &OpenLoop| {
            event_ended.elapsed() >= CALM_PERIOD
                && open_loop.is_served_since(Instant::now() - CALM_PERIOD)
        };
        holds_within(CALM_TIMEOUT, CALM_PERIOD / 10, || {
            self.loops.iter().all(is_calm)
        })
    }
}

impl<'a> Phases<'a> {
    pub(super) fn new(options: &'a Options, workloads: &'a Workloads) -> Phases<'a> {
        Phases {
            options,
            workloads,
            origin: Instant::now(),
        }
    }

    /// Runs the load without an event. Also reports its CPU use, which shows a saturated host.
    pub(super) fn steady(&self, nodes: &[Node]) -> Result<Phase> {
        let nodes_cpu_s = || -> Result<f64> { nodes.iter().map(Node::processor_seconds).sum() };
        let own_cpu_s = || processor_seconds(std::process::id());
        let seconds = self.options.steady.as_secs_f64();
        let mut phase = Phase::new("steady", self.origin.elapsed());
        let load = self.start_load()?;
        let (nodes_before_s, own_before_s) = (nodes_cpu_s()?, own_cpu_s()?);
        std::thread::sleep(self.options.steady);
        phase.detail = format!(
            "the nodes use {:.2} cores, and the clients {:.2}",
            (nodes_cpu_s()? - nodes_before_s) / seconds,
            (own_cpu_s()? - own_before_s) / seconds
        );
        phase.workloads = self.finish_load(load)?;
        phase.seconds = Some(seconds);
        Ok(phase)
    }

    /// Prepares and runs `event`. If the event fails, the result says so.
    pub(super) fn measure(&self, event: Event, trial: &mut Trial<'_>) -> Result<Phase> {
        let mut phase = Phase::new(&event.to_string(), self.origin.elapsed());
        let result = match trial.prepare(event) {
            Ok(action) => self.run_under_load(action, trial, &mut phase)?,
            Err(error) => Err(error.context("failed to prepare the event")),
        };
        // A crash is the likely cause of any other error.
        match trial.cluster.expect_no_crash().and(result) {
            Ok(Completion {
                duration,
                detail,
                nodes_returned,
            }) => {
                phase.seconds = Some(duration.as_secs_f64());
                phase.detail = detail;
                let gets = phase.workloads.iter().find(|it| it.name == "get");
                if let Some((gets, returned)) = gets.zip(nodes_returned) {
                    let failed = gets
                        .failures_due
                        .iter()
                        .filter(|it| **it > returned)
                        .count();
                    phase.detail += &format!("; {failed} failed gets began after their restart");
                }
            }
            Err(error) => {
                phase.status = Status::Failed;
                phase.detail = format!("{error:#}");
            }
        }
        Ok(phase)
    }

    /// Returns the result of `action`. The outer error is one of the load generator.
    fn run_under_load(
        &self,
        action: Action,
        trial: &mut Trial<'_>,
        phase: &mut Phase,
    ) -> Result<Result<Completion>> {
        let load = self.start_load()?;
        if !load.loops.is_empty() {
            std::thread::sleep(LEAD_TIME);
        }
        phase.started_s = self.origin.elapsed().as_secs_f64();
        std::thread::scope(|scope| {
            let (running, ended) = channel::<()>();
            let event = scope.spawn(move || {
                let _running = running;
                action(trial)
            });
            // Most events are much faster without load, so the later ones can still be measured.
            if ended.recv_timeout(self.options.timeout) == Err(RecvTimeoutError::Timeout) {
                phase.status = Status::TimedOut;
            } else if !load.await_calm() {
                phase.status = Status::NotRecovered;
            }
            phase.workloads = self.finish_load(load)?;
            Ok(event
                .join()
                .unwrap_or_else(|_| Err(anyhow!("the event panicked"))))
        })
    }

    fn start_load(&self) -> Result<Load> {
        let Workloads {
            main,
            side,
            dataset,
            ..
        } = self.workloads;
        let main_settings = Settings {
            begin: Instant::now() + SPAWN_TIME,
            rate: self.options.rate,
            callers: self.options.callers,
            max_wait: REQUEST_TIMEOUT,
        };
        let side_settings = Settings {
            rate: self.options.rate.div_ceil(SIDE_RATE_DIVISOR) * side.len() as u64,
            callers: SIDE_CALLERS,
            ..main_settings
        };
        let mut loops = Vec::new();
        if self.options.rate > 0 {
            let runtime = dataset.runtime.handle();
            loops.push(OpenLoop::start(runtime, main_settings, main.clone())?);
            loops.push(OpenLoop::start(runtime, side_settings, side.clone())?);
        }
        Ok(Load {
            begin: main_settings.begin,
            loops,
        })
    }

    fn finish_load(&self, load: Load) -> Result<Vec<WorkloadResults>> {
        let end = Instant::now();
        load.loops.iter().for_each(OpenLoop::stop);
        let mut samples = Vec::new();
        for open_loop in load.loops {
            samples.extend(open_loop.finish()?);
        }
        let results = NAMES.into_iter().zip(samples);
        let results = results.map(|(name, samples)| WorkloadResults {
            name,
            statistics: Statistics::of(&samples, load.begin, end),
            windows: self.windows(&samples, load.begin),
            failures_due: Vec::from_iter(
                samples
                    .iter()
                    .filter(|it| it.result.is_err())
                    .map(|it| it.due),
            ),
        });
        Ok(results.collect())
    }

    /// Divides samples by the second in which they ended.
    fn windows(&self, mut samples: &[Sample], mut begin: Instant) -> Vec<Window> {
        let mut windows = Vec::new();
        while let Some(last) = samples.last() {
            let end = begin + WINDOW;
            let (current, later) = samples.split_at(samples.partition_point(|it| it.ended < end));
            let statistics = Statistics::of(current, begin, end);
            windows.push(Window {
                ended_s: (end.min(last.ended) - self.origin).as_secs_f64(),
                succeeded: statistics.succeeded,
                failed: statistics.failed(),
                p99_9_us: statistics.latencies_us.map(|latencies| latencies.p99_9),
            });
            (samples, begin) = (later, end);
        }
        windows
    }
}
