//! Runs [tasks](crate::task) without letting any of them block the driver.
//!
//! A long task gets its own thread. A short one runs on the driver thread between two turns,
//! because a thread switch would cost more than most state machine commands. Nothing bounds user
//! code, so a watchdog replaces the driver thread if such a task does not return in time:
//!
//! ```text
//! thread 1   turn | task | turn | task ................ returns, queues its result, exits
//! watchdog                        |-- 5 ms --| starts thread 2
//! thread 2                                   | turn | task | turn ...
//! ```
//!
//! The number of threads is bounded by the number of tasks: a few per replica.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rkv_storage::Store;
use rkv_storage::fetch::{Fetch, Priority};

use super::lock;
use crate::event::Event;
use crate::task::{Task, TaskLength};

/// Time after which a task is asked to yield, and after which the driver takes its next turn.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The same for a task on its own thread. Its replies wait until it returns.
const LONG_TIME_SLICE: Duration = Duration::from_millis(10);
/// The same for the job of a service's handler.
const HANDLER_TIME_SLICE: Duration = Duration::from_millis(2);
/// Time after which the watchdog replaces a driver thread that is in a task.
const REPLACE_AFTER: Duration = Duration::from_millis(5);
/// How long a shutdown waits for running tasks, which keep the store open.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The tasks of one driver.
pub(super) struct Tasks {
    state: Mutex<State>,
    /// Wakes the watchdog.
    changed: Condvar,
    /// Queues the event of a completed task for the driver.
    complete: Box<dyn Fn(Event) + Send + Sync>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Task>,
    /// The number of the current driver thread.
    thread: u64,
    /// When that thread began the task that it is in.
    in_task_since: Option<Instant>,
    /// Whether it has begun a task since the watchdog last woke up.
    is_active: bool,
    is_watchdog_parked: bool,
    /// The number of tasks on other threads.
    detached: usize,
    is_over: bool,
}

/// The outcome of [`Tasks::run_queued`].
pub(super) enum Ran {
    Nothing,
    Tasks,
    /// Another thread is the driver now, and the caller must exit.
    Replaced,
}

impl Tasks {
    pub(super) fn new(complete: impl Fn(Event) + Send + Sync + 'static) -> Tasks {
        Tasks {
            state: Mutex::default(),
            changed: Condvar::new(),
            complete: Box::new(complete),
        }
    }

    /// Starts a long task, or queues a short one for [`Tasks::run_queued`]. One that awaits reads
    /// runs on the thread that performs the last of them.
    pub(super) fn submit(self: &Arc<Tasks>, mut task: Task, store: &dyn Store) {
        if let Some(awaited) = task.awaits.take()
            && let Some(fetcher) = store.fetcher()
        {
            let tasks = self.clone();
            return fetcher.submit(Fetch {
                reads: awaited.reads,
                priority: Priority::Request,
                held_bytes: awaited.held_bytes,
                done: Box::new(move || (tasks.complete)(task.run(&|| false))),
            });
        }
        if task.length() == TaskLength::Short {
            return lock(&self.state).queue.push_back(task);
        }
        // A failed spawn drops its closure, so the task is passed through a slot.
        let slot = Arc::new(Mutex::new(Some(task)));
        let (tasks, taken) = (self.clone(), slot.clone());
        let run = move || {
            let (started, task) = (Instant::now(), lock(&taken).take());
            let should_yield = || started.elapsed() >= LONG_TIME_SLICE;
            tasks.complete_detached(task.map(|task| task.run(&should_yield)));
        };
        let mut state = lock(&self.state);
        let thread = std::thread::Builder::new().name("rkv-task".to_owned());
        match thread.spawn(run) {
            Ok(_) => state.detached += 1,
            Err(error) => {
                tracing::warn!(%error, "failed to start a thread; running its task on the driver");
                state.queue.extend(lock(&slot).take());
            }
        }
    }

    /// Returns the work of a handler's task. A shutdown does not wait for it.
    pub(super) fn handler_work(self: &Arc<Tasks>, task: Task) -> Box<dyn FnOnce() + Send> {
        let tasks = Arc::downgrade(self);
        Box::new(move || {
            let started = Instant::now();
            let event = task.run(&|| started.elapsed() >= HANDLER_TIME_SLICE);
            if let Some(tasks) = tasks.upgrade() {
                (tasks.complete)(event);
            }
        })
    }

    fn complete_detached(&self, event: Option<Event>) {
        event.into_iter().for_each(&self.complete);
        let mut state = lock(&self.state);
        state.detached -= 1;
        if state.is_over {
            self.changed.notify_one();
        }
    }

    pub(super) fn has_queued(&self) -> bool {
        !lock(&self.state).queue.is_empty()
    }

    /// Runs queued tasks for one time slice on driver thread number `thread`, which must not hold
    /// the driver's lock.
    pub(super) fn run_queued(&self, thread: u64) -> Ran {
        let mut first_started = None;
        loop {
            let mut state = lock(&self.state);
            let Some(task) = state.queue.pop_front() else {
                return first_started.map_or(Ran::Nothing, |_| Ran::Tasks);
            };
            let now = Instant::now();
            let started = *first_started.get_or_insert(now);
            (state.in_task_since, state.is_active) = (Some(now), true);
            if std::mem::take(&mut state.is_watchdog_parked) {
                self.changed.notify_one();
            }
            drop(state);
            let should_yield = || started.elapsed() >= TIME_SLICE;
            let event = task.run(&should_yield);
            let mut state = lock(&self.state);
            if state.thread != thread {
                drop(state);
                self.complete_detached(Some(event));
                return Ran::Replaced;
            }
            state.in_task_since = None;
            drop(state);
            (self.complete)(event);
            if should_yield() {
                return Ran::Tasks;
            }
        }
    }

    /// Reports that driver thread number `thread` has exited. This ends [`Tasks::watch`] unless the
    /// thread was replaced.
    pub(super) fn thread_exited(&self, thread: u64) {
        let mut state = lock(&self.state);
        if state.thread == thread {
            state.is_over = true;
            self.changed.notify_one();
        }
    }

    /// Runs the watchdog until the driver has ended. `spawn` starts the driver thread with the
    /// given number.
    pub(super) fn watch(&self, spawn: impl Fn(u64) -> std::io::Result<()>) {
        let mut state = lock(&self.state);
        while !state.is_over {
            let in_task = state.in_task_since.map(|since| since.elapsed());
            let mut wait = REPLACE_AFTER.saturating_sub(in_task.unwrap_or_default());
            if wait.is_zero() {
                wait = REPLACE_AFTER;
                // After a failure, the next round tries again.
                if spawn(state.thread + 1).is_ok() {
                    state.thread += 1;
                    state.detached += 1;
                    state.in_task_since = None;
                }
            }
            // While tasks are frequent, polling is cheaper than a wake-up for each.
            state.is_watchdog_parked = !std::mem::take(&mut state.is_active) && in_task.is_none();
            state = match state.is_watchdog_parked {
                true => self
                    .changed
                    .wait(state)
                    .unwrap_or_else(PoisonError::into_inner),
                false => {
                    let woken = self.changed.wait_timeout(state, wait);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        state.queue.clear();
        let is_running = |state: &mut State| state.detached > 0;
        drop(
            self.changed
                .wait_timeout_while(state, SHUTDOWN_TIMEOUT, is_running),
        );
    }
}
