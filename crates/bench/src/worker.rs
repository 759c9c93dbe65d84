//! A worker, which sends operations, awaits their replies in order and records them.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::select;
use tokio::time::{Interval, MissedTickBehavior, interval_at};

use crate::alarm::Alarm;
use crate::driver::{Call, Connection, Failed, Response};
use crate::keys::Key;
use crate::mix::Operation;
use crate::plan::Plan;
use crate::report::{LedgerClosed, Reporter};
use crate::schedule::{Schedule, Turn};
use crate::script::{Action, Script};
use crate::values::Pool;

/// Interval at which a waiting worker flushes its report and checks for timeouts.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// One worker of one round.
pub(crate) struct Worker {
    schedule: Arc<Schedule>,
    script: Script,
    pool: Pool,
    connection: Connection,
    reporter: Reporter,
    ticker: Interval,
    /// Present only in an open loop.
    alarm: Option<Alarm>,
    timeout: Duration,
    pipeline: usize,
    ends_at_error: bool,
    batch: Vec<Task>,
    /// The current requests, and the index in `batch` of each.
    calls: Vec<Call>,
    call_tasks: Vec<usize>,
}

/// An operation in flight.
struct Task {
    turn: Turn,
    action: Action,
    is_ended: bool,
}

/// The phase of an operation. Only a read-modify-write has a second one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    First,
    WriteBack,
}

impl Worker {
    /// Creates a worker that executes `script`.
    pub(crate) fn new(
        plan: &Plan,
        schedule: Arc<Schedule>,
        script: Script,
        pool: Pool,
        connection: Connection,
        reporter: Reporter,
    ) -> io::Result<Worker> {
        // Align the ticks with the recorded seconds, so that each second is reported as it ends.
        let mut ticker = interval_at(schedule.record_from().into(), TICK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let alarm = schedule.is_open().then(Alarm::new).transpose()?;
        Ok(Worker {
            schedule,
            script,
            pool,
            connection,
            reporter,
            ticker,
            alarm,
            timeout: plan.timeout,
            pipeline: plan.pipeline,
            ends_at_error: plan.shutdown_on_error,
            batch: Vec::new(),
            calls: Vec::new(),
            call_tasks: Vec::new(),
        })
    }

    /// Runs until the round is over.
    pub(crate) async fn work(mut self) -> io::Result<()> {
        let worked = self.take_turns().await;
        // If the ledger has stopped, it reports the cause.
        let _ = self.reporter.flush(Instant::now(), true).await;
        worked
    }

    async fn take_turns(&mut self) -> io::Result<()> {
        while let Some(turn) = self.schedule.next(Instant::now()) {
            if !self.wait_until_due(turn).await? {
                break;
            }
            self.start_batch(turn);
            if self.execute_batch().await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until `turn` is due. Returns `false` if the round ends first.
    async fn wait_until_due(&mut self, turn: Turn) -> io::Result<bool> {
        let Some(alarm) = &self.alarm else {
            return Ok(true);
        };
        let mut due = pin!(alarm.wait(turn.from));
        loop {
            select! {
                biased;
                woken = &mut due => {
                    woken?;
                    return Ok(!self.schedule.is_over(Instant::now()));
                }
                _ = self.ticker.tick() => {
                    let now = Instant::now();
                    let flushed = self.reporter.flush(now, false).await;
                    if flushed.is_err() || self.schedule.is_over(now) {
                        return Ok(false);
                    }
                }
            }
        }
    }

    fn start_batch(&mut self, first: Turn) {
        self.batch.clear();
        let now = Instant::now();
        let mut next = Some(first);
        while let Some(turn) = next {
            self.batch.push(Task {
                turn,
                action: self.script.next(),
                is_ended: false,
            });
            let is_more = self.batch.len() < self.pipeline;
            next = is_more.then(|| self.schedule.another(now)).flatten();
        }
        let recorded = self.batch.iter().filter(|task| task.turn.is_recorded);
        self.schedule.begin(recorded.count() as u64);
    }

    async fn execute_batch(&mut self) -> Result<(), LedgerClosed> {
        self.execute_step(Step::First).await?;
        if self.batch.iter().any(|task| !task.is_ended) {
            self.execute_step(Step::WriteBack).await?;
        }
        Ok(())
    }

    async fn execute_step(&mut self, step: Step) -> Result<(), LedgerClosed> {
        self.calls.clear();
        self.call_tasks.clear();
        for (i, task) in self.batch.iter().enumerate() {
            if !task.is_ended {
                self.call_tasks.push(i);
                self.calls.push(call(&task.action, step, &self.pool));
            }
        }
        let until = Instant::now() + self.timeout;
        let sending = self.connection.send(&self.calls);
        let sent = with_ticks(&mut self.ticker, &mut self.reporter, until, sending).await?;
        let mut broken = sent.err();
        for index in 0..self.call_tasks.len() {
            let result = match &broken {
                Some(failed) => Err(failed.clone()),
                None => {
                    let reply = self.connection.reply(&self.calls[index]);
                    with_ticks(&mut self.ticker, &mut self.reporter, until, reply).await?
                }
            };
            if let Err(failed) = &result
                && failed.kind == TIMEOUT
                && broken.is_none()
            {
                self.connection.abandon();
                broken = Some(failed.clone());
            }
            self.handle_reply(self.call_tasks[index], step, result);
            if self.reporter.is_full() {
                self.reporter.flush(Instant::now(), false).await?;
            }
        }
        Ok(())
    }

    fn handle_reply(&mut self, i: usize, step: Step, result: Result<Response, Failed>) {
        let action = self.batch[i].action;
        if action.operation == Operation::Put {
            let expected = action.value.filter(|_| result.is_ok());
            self.script.put_ended(action.number, expected);
        }
        let outcome = match (action.operation, result) {
            (_, Err(failed)) => Err(failed),
            (Operation::ReadModifyWrite, Ok(Response::Got(Some(_)) | Response::Unverified))
                if step == Step::First =>
            {
                return;
            }
            (Operation::Read | Operation::ReadModifyWrite, Ok(Response::Got(None))) => {
                Err(Failed::new("not_found", "a preloaded key is missing"))
            }
            (Operation::GetOwnPuts, Ok(Response::Got(got))) => {
                let expected = self.script.expected(action.number);
                let expected = expected.map(|value_ref| self.pool.value(value_ref));
                match (expected, got) {
                    (Some(expected), Some(got)) if expected != got => Err(Failed::new(
                        "wrong_value",
                        "a key's value differs from the worker's last put",
                    )),
                    (Some(_), None) => Err(Failed::new(
                        "not_found",
                        "a key that the worker put is missing",
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        };
        self.end(i, outcome);
    }

    fn end(&mut self, i: usize, result: Result<(), Failed>) {
        let task = &mut self.batch[i];
        task.is_ended = true;
        let now = Instant::now();
        let ends_all = self.ends_at_error && result.is_err();
        if task.turn.is_recorded || ends_all {
            self.reporter
                .record(task.action.operation, task.turn.from, now, result);
        }
        if ends_all {
            self.schedule.stop(now);
        }
    }
}

const TIMEOUT: &str = "timeout";

/// Awaits `future` until about `until`, flushing reports periodically in the meantime.
async fn with_ticks<T>(
    ticker: &mut Interval,
    reporter: &mut Reporter,
    until: Instant,
    future: impl Future<Output = Result<T, Failed>>,
) -> Result<Result<T, Failed>, LedgerClosed> {
    let mut future = pin!(future);
    loop {
        select! {
            biased;
            result = &mut future => return Ok(result),
            _ = ticker.tick() => {
                let now = Instant::now();
                reporter.flush(now, false).await?;
                if now > until {
                    return Ok(Err(Failed::new(TIMEOUT, "request timed out")));
                }
            }
        }
    }
}

/// Returns the request for one step of `action`.
fn call(action: &Action, step: Step, pool: &Pool) -> Call {
    let is_read = action.operation == Operation::ReadModifyWrite && step == Step::First;
    let value = action.value.filter(|_| !is_read);
    Call {
        key: Key::of(action.number),
        put: value.map(|value_ref| pool.value(value_ref)),
    }
}
