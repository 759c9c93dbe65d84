//! A worker, which sends operations, awaits their replies in order and records them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::driver::{Call, Connection, Failed, Response};
use crate::keys::Key;
use crate::mix::Operation;
use crate::pacer::Pacer;
use crate::plan::Plan;
use crate::report::{LedgerClosed, Report, Reporter};
use crate::schedule::Turn;
use crate::script::{Action, Script};
use crate::values::Pool;

/// How long a worker waits beyond the timeout, so that the Rust client reports its own error first.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(100);

/// One worker of one round.
pub(crate) struct Worker {
    number: usize,
    pacer: Arc<Pacer>,
    script: Script,
    pool: Pool,
    connection: Connection,
    reporter: Arc<Reporter>,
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
        number: usize,
        pacer: Arc<Pacer>,
        script: Script,
        pool: Pool,
        connection: Connection,
        reporter: Arc<Reporter>,
    ) -> Worker {
        Worker {
            number,
            pacer,
            script,
            pool,
            connection,
            reporter,
            timeout: plan.timeout,
            pipeline: plan.pipeline,
            ends_at_error: plan.shutdown_on_error,
            batch: Vec::new(),
            calls: Vec::new(),
            call_tasks: Vec::new(),
        }
    }

    /// Runs until the round is over.
    pub(crate) async fn work(mut self) -> io::Result<()> {
        while let Some(turn) = self.pacer.next().await? {
            self.start_batch(turn);
            // If the ledger has stopped, it reports the cause.
            if self.execute_batch().await.is_err() {
                break;
            }
        }
        Ok(())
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
            next = is_more.then(|| self.pacer.schedule.another(now)).flatten();
        }
        let recorded = self.batch.iter().filter(|task| task.turn.is_recorded);
        self.pacer.schedule.begin(recorded.count() as u64);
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
        let until = Instant::now() + self.timeout + TIMEOUT_MARGIN;
        let sending = self.connection.send(&self.calls);
        let mut broken = within(until, sending).await.err();
        for index in 0..self.call_tasks.len() {
            let result = match &broken {
                Some(failed) => Err(failed.clone()),
                None => within(until, self.connection.reply(&self.calls[index])).await,
            };
            if let Err(failed) = &result
                && failed.kind == TIMEOUT
                && broken.is_none()
            {
                self.connection.abandon();
                broken = Some(failed.clone());
            }
            if let Some(full) = self.handle_reply(self.call_tasks[index], step, result) {
                self.reporter.send(full).await?;
            }
        }
        Ok(())
    }

    /// Returns a full buffer of measurements, if there is one to send.
    fn handle_reply(
        &mut self,
        i: usize,
        step: Step,
        result: Result<Response, Failed>,
    ) -> Option<Report> {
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
                return None;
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
        self.end(i, outcome)
    }

    fn end(&mut self, i: usize, result: Result<(), Failed>) -> Option<Report> {
        let task = &mut self.batch[i];
        task.is_ended = true;
        let now = Instant::now();
        if self.ends_at_error && result.is_err() {
            self.pacer.schedule.stop(now);
        } else if !task.turn.is_recorded {
            return None;
        }
        let (operation, from) = (task.action.operation, task.turn.from);
        self.reporter
            .record(self.number, operation, from, now, result)
    }
}

const TIMEOUT: &str = "timeout";

/// Awaits `future`, and fails if it has not completed at `until`.
async fn within<T>(
    until: Instant,
    future: impl Future<Output = Result<T, Failed>>,
) -> Result<T, Failed> {
    let result = timeout_at(until.into(), future).await;
    result.unwrap_or_else(|_| Err(Failed::new(TIMEOUT, "request timed out")))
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
