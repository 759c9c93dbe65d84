//! Executes a run, from connecting to writing the result files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval_at};

use crate::driver::Target;
use crate::events::Events;
use crate::files;
use crate::ledger::{Ledger, RoundFigures, RoundStart};
use crate::load::load;
use crate::machine::Machine;
use crate::mix::Operation;
use crate::pacer::Pacer;
use crate::plan::{BenchError, Driver, Mode, Plan, Quorum, RunLength};
use crate::progress::Progress;
use crate::ratio::Ratio;
use crate::report::{MAX_QUEUED_REPORTS, Reporter};
use crate::schedule::Schedule;
use crate::script::Script;
use crate::summary::{Against, Results, Summary, Versions};
use crate::values::Pool;
use crate::worker::Worker;

/// The subdirectory for the second target's files.
const AGAINST: &str = "against";
/// Interval between reports to the ledger.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

impl From<io::Error> for BenchError {
    fn from(error: io::Error) -> BenchError {
        BenchError::Failed(error.to_string())
    }
}

/// The outcome of a run.
#[derive(Debug, Clone)]
pub struct Finished {
    /// The results.
    pub summary: Summary,
    /// Whether the run stopped at an error because of [`Plan::shutdown_on_error`].
    pub shut_down: bool,
}

/// Executes `plan` and writes its result files.
///
/// Blocks and starts its own runtime, so async callers must use `spawn_blocking`. SIGINT and
/// SIGTERM stop the run early; the files are still written.
pub fn run(plan: &Plan) -> Result<Finished, BenchError> {
    plan.check()?;
    files::prepare(&plan.test_dir)?;
    let events = plan.events.as_deref();
    let events = events.map(|file| Events::watch(file, &plan.test_dir));
    let events = events.transpose()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(plan.threads)
        .thread_name("bench")
        .on_thread_park(rkv_client::yield_before_park)
        .enable_all()
        .build()?;
    let mut bench = Bench::open(plan, &runtime)?;
    let executed = bench.execute();
    if let Some(events) = events
        && !events.finish()?
    {
        let file = plan.events.as_deref().unwrap_or(Path::new(""));
        let text = format!("no events: {} was never created", file.display());
        bench.progress.announce(&text);
    }
    let finished = executed.and_then(|()| bench.close());
    // Do not wait for connections that hang.
    runtime.shutdown_background();
    finished
}

/// A target and its results.
struct Side {
    name: String,
    target: Target,
    ledger: Ledger,
    /// When recording started in its first round.
    recorded_from: Option<Instant>,
    rounds: Vec<Vec<RoundFigures>>,
    not_begun: u64,
}

impl Side {
    fn open(
        plan: &Plan,
        runtime: &Runtime,
        addresses: &[String],
        dir: &Path,
    ) -> Result<Side, BenchError> {
        Ok(Side {
            name: addresses.join(","),
            target: runtime.block_on(Target::open(plan, addresses))?,
            ledger: Ledger::open(dir, &plan.mix)?,
            recorded_from: None,
            rounds: Vec::new(),
            not_begun: 0,
        })
    }

    fn close(self) -> Result<Results, BenchError> {
        let mut figures = self.ledger.close()?;
        figures.not_begun = self.not_begun;
        Ok(figures)
    }
}

struct Bench<'a> {
    plan: &'a Plan,
    runtime: &'a Runtime,
    pool: Pool,
    side: Side,
    other: Option<Side>,
    stop: watch::Receiver<bool>,
    progress: Progress,
    started: SystemTime,
    shut_down: bool,
}

impl<'a> Bench<'a> {
    fn open(plan: &'a Plan, runtime: &'a Runtime) -> Result<Bench<'a>, BenchError> {
        let side = Side::open(plan, runtime, &plan.targets, &plan.test_dir)?;
        let other = match &plan.against {
            None => None,
            Some(address) => {
                let dir: PathBuf = plan.test_dir.join(AGAINST);
                files::prepare(&dir)?;
                let addresses = [address.clone()];
                Some(Side::open(plan, runtime, &addresses, &dir)?)
            }
        };
        Ok(Bench {
            plan,
            runtime,
            pool: Pool::new(plan.values, &mut plan.seed.rng(u32::MAX, u32::MAX)),
            side,
            other,
            stop: watch_signals(runtime)?,
            progress: Progress::new(plan.quiet),
            started: SystemTime::now(),
            shut_down: false,
        })
    }

    fn execute(&mut self) -> Result<(), BenchError> {
        if self.plan.needs_preload() {
            self.load()?;
        }
        self.started = SystemTime::now() + self.plan.warmup;
        for round in 0..self.plan.rounds {
            // Alternate the order, so that any drift affects both targets equally.
            let order = match round % 2 {
                0 => [true, false],
                _ => [false, true],
            };
            for is_target in order {
                if self.is_over() {
                    return Ok(());
                }
                self.round(round, is_target)?;
            }
        }
        self.progress.end_line();
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.shut_down || *self.stop.borrow()
    }

    fn load(&mut self) -> Result<(), BenchError> {
        let mut stop = self.stop.clone();
        for side in [Some(&self.side), self.other.as_ref()]
            .into_iter()
            .flatten()
        {
            let count = self.plan.keys.count();
            self.progress
                .announce(&format!("loading {count} keys into {}", side.name));
            let loading = load(self.plan, &side.target, &self.pool);
            let loaded = self.runtime.block_on(async {
                tokio::select! {
                    loaded = loading => Some(loaded),
                    _ = stop.wait_for(|stop| *stop) => None,
                }
            });
            let interrupted = || BenchError::Failed("interrupted while loading keys".into());
            loaded.ok_or_else(interrupted)??;
        }
        Ok(())
    }

    fn round(&mut self, round: u32, is_target: bool) -> Result<(), BenchError> {
        let plan = self.plan;
        let side = match &mut self.other {
            Some(other) if !is_target => other,
            None if !is_target => return Ok(()),
            _ => &mut self.side,
        };
        if plan.against.is_some() {
            let (number, rounds) = (round + 1, plan.rounds);
            self.progress.label = format!("{} {number}/{rounds} ", side.name);
        }
        let connecting = async {
            let mut connections = Vec::new();
            for worker in 0..plan.workers {
                connections.push(side.target.connection(worker).await?);
            }
            Ok::<_, BenchError>(connections)
        };
        let connections = self.runtime.block_on(connecting)?;
        if !plan.warmup.is_zero() {
            let text = format!("{}warm-up {:?}", self.progress.label, plan.warmup);
            self.progress.announce(&text);
        }
        let (begin, begin_unix) = (Instant::now(), SystemTime::now());
        let extent = plan.extent_of(round);
        let schedule = Schedule::new(begin, plan.warmup, extent, plan.mode);
        let record_from = schedule.record_from();
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REPORTS);
        let reporter = Arc::new(Reporter::new(record_from, sender));
        let runtime_guard = self.runtime.enter();
        let pacer = Arc::new(Pacer::new(schedule)?);
        let mut workers = JoinSet::new();
        for (number, connection) in connections.into_iter().enumerate() {
            let script = Script::new(plan, round, number as u32);
            let (pacer, pool, reporter) = (pacer.clone(), self.pool.clone(), reporter.clone());
            let worker = Worker::new(plan, number, pacer, script, pool, connection, reporter);
            workers.spawn(worker.work());
        }
        let supervisor = tokio::spawn(supervise(workers, pacer.clone(), reporter));
        drop(runtime_guard);
        let (mut stop, stopped) = (self.stop.clone(), pacer.clone());
        let stopper = self.runtime.spawn(async move {
            if stop.wait_for(|stop| *stop).await.is_ok() {
                stopped.schedule.stop(Instant::now());
            }
        });
        let first = *side.recorded_from.get_or_insert(record_from);
        let start = RoundStart {
            unix_micros: micros(begin_unix + plan.warmup),
            after: record_from.duration_since(first).as_nanos() as u64,
            nanos: match extent {
                RunLength::Duration(duration) => Some(duration.as_nanos() as u64),
                RunLength::Count(_) => None,
            },
        };
        let figures = side.ledger.round(start, receiver, &mut self.progress);
        side.not_begun += pacer.schedule.not_begun(Instant::now());
        stopper.abort();
        let worked = self.runtime.block_on(supervisor);
        side.rounds.push(figures?);
        worked.map_err(io::Error::other)??;
        let has_failed = side.ledger.has_errors();
        self.shut_down = plan.shutdown_on_error && has_failed;
        Ok(())
    }

    fn close(self) -> Result<Finished, BenchError> {
        let plan = self.plan;
        let ended_early = self.is_over();
        let version = self.side.target.version();
        let ratios = self
            .other
            .as_ref()
            .map(|other| ratios(plan, &self.side, other));
        let against = match self.other {
            None => None,
            Some(other) => Some(Against {
                target: other.name.clone(),
                version: other.target.version(),
                figures: other.close()?,
            }),
        };
        let summary = Summary {
            command: plan.command.clone(),
            versions: Versions {
                rkv: env!("CARGO_PKG_VERSION"),
                target: version,
            },
            machine: Machine::detect(),
            started: micros(self.started) / 1000,
            mode: plan.mode.to_string(),
            offered_per_s: match plan.mode {
                Mode::Max => None,
                Mode::Rate(rate) => Some(rate),
            },
            settings: settings(plan),
            figures: self.side.close()?,
            against,
            ratios,
            ended_early,
        };
        let text = serde_json::to_vec_pretty(&summary);
        let text = text.map_err(|error| BenchError::Failed(error.to_string()))?;
        files::put(&plan.test_dir, files::SUMMARY, &text)?;
        Ok(Finished {
            summary,
            shut_down: self.shut_down,
        })
    }
}

/// Reports the measurements periodically until all workers have finished. Returns the first error
/// of a worker.
async fn supervise(
    mut workers: JoinSet<io::Result<()>>,
    pacer: Arc<Pacer>,
    reporter: Arc<Reporter>,
) -> io::Result<()> {
    // Align the ticks with the recorded seconds, so that each second is reported as it ends.
    let mut ticker = interval_at(pacer.schedule.record_from().into(), REPORT_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut result = Ok(());
    loop {
        tokio::select! {
            joined = workers.join_next() => match joined {
                Some(joined) => result = result.and(joined.unwrap_or_else(|error| Err(error.into()))),
                None => break,
            },
            _ = ticker.tick() => {
                if reporter.flush(false).await.is_err() {
                    pacer.schedule.stop(Instant::now());
                }
            }
        }
    }
    // If the ledger has stopped, it reports the cause.
    let _ = reporter.flush(true).await;
    result
}

/// Returns the ratio for each operation type, over the rounds that both targets ran.
fn ratios(plan: &Plan, side: &Side, other: &Side) -> BTreeMap<&'static str, Ratio> {
    let ratio = |ours: &RoundFigures, theirs: &RoundFigures| match plan.mode {
        Mode::Max => ours.per_s / theirs.per_s,
        // Both targets serve the offered rate unless overloaded, so compare latency instead.
        Mode::Rate(_) => theirs.median / ours.median,
    };
    let measure = match plan.mode {
        Mode::Max => "throughput",
        Mode::Rate(_) => "median latency",
    };
    let of_operation = |(index, operation): (usize, Operation)| {
        let rounds = side.rounds.iter().zip(&other.rounds);
        let ratios = rounds.map(|(ours, theirs)| ratio(&ours[index], &theirs[index]));
        Some((operation.name(), Ratio::new(measure, ratios.collect())?))
    };
    let operations = plan.mix.operations().enumerate();
    operations.filter_map(of_operation).collect()
}

/// Returns the effective settings, including defaults.
fn settings(plan: &Plan) -> BTreeMap<&'static str, String> {
    let extent = match plan.extent {
        RunLength::Duration(duration) => ("duration", format!("{duration:?}")),
        RunLength::Count(count) => ("count", count.to_string()),
    };
    let Quorum { n, r, w } = plan.quorum;
    let quorum = format!("n={n} r={r} w={w}");
    let quorum = (plan.driver == Driver::Quorum).then_some(("quorum", quorum));
    let all = [
        extent,
        ("driver", plan.driver.to_string()),
        ("target", plan.targets.join(",")),
        ("workers", plan.workers.to_string()),
        ("threads", plan.threads.to_string()),
        ("warmup", format!("{:?}", plan.warmup)),
        ("operations", plan.mix.to_string()),
        ("keys", plan.keys.to_string()),
        ("values", plan.values.to_string()),
        ("pipeline", plan.pipeline.to_string()),
        ("seed", plan.seed.to_string()),
        ("timeout", format!("{:?}", plan.timeout)),
    ];
    let service = plan.service.iter().flat_map(|service| {
        [
            ("service", service.name.clone()),
            ("get_command", service.get.to_string()),
            ("put_command", service.put.to_string()),
        ]
    });
    all.into_iter().chain(quorum).chain(service).collect()
}

/// Returns a channel that becomes true on SIGINT or SIGTERM.
fn watch_signals(runtime: &Runtime) -> io::Result<watch::Receiver<bool>> {
    let _runtime_guard = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (sender, receiver) = watch::channel(false);
    runtime.spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        let _ = sender.send(true);
        // Keep the sender alive, so that receivers never see a closed channel.
        std::future::pending::<()>().await;
    });
    Ok(receiver)
}

fn micros(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.unwrap_or(Duration::ZERO).as_micros() as u64
}
