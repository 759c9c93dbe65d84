//! The pool of threads that evaluate long requests.
//!
//! Jobs start in the order of their arrival, except that the pool keeps a thread for keyspaces that
//! have no running job. The queue is bounded, because a replica has at most two jobs in flight.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};

use rkv_scripts::{Kill, Limits, RunningScript, Scripts};

use super::lock;
use crate::evaluate::ScriptNode;
use crate::event::{Event, Writer};
use crate::job::Job;
use crate::placement::same_keyspace;

/// The log target under which this module was released. Log filters refer to it.
const LOG_TARGET: &str = "rkv_groups::carrier::scripts";

/// Scripts, pattern matching and JSON all recurse.
const STACK_BYTES: usize = 16 << 20;
/// Maximum number of threads. Each may use the memory of one request.
const MAX_WORKERS: usize = 4;
/// Maximum number of running jobs of one keyspace.
const MAX_JOBS_PER_KEYSPACE: usize = 2;

/// The worker threads of a node, which start on demand.
#[derive(Default)]
pub(super) struct Workers {
    schedule: Mutex<Schedule>,
    changed: Condvar,
    pub(super) node: OnceLock<Arc<dyn ScriptNode>>,
}

#[derive(Default)]
struct Schedule {
    queue: VecDeque<(Writer, Box<Job>)>,
    /// Oldest first.
    running: Vec<Running>,
    threads: usize,
    /// Replaces [`MAX_WORKERS`].
    max_threads: Option<usize>,
    is_closed: bool,
}

struct Running {
    thread: usize,
    by: Writer,
    kill: Kill,
}

/// Returns whether a job of `by` may start while those of `running` run on a pool of `threads`.
fn may_start(by: Writer, running: impl ExactSizeIterator<Item = Writer>, threads: usize) -> bool {
    let free = threads.saturating_sub(running.len());
    let is_same_keyspace = |other: &Writer| match (by, *other) {
        (Writer::Replica(one, _), Writer::Replica(other, _)) => same_keyspace(one, other),
        _ => false,
    };
    match running.filter(is_same_keyspace).count() {
        0 => free > 0,
        running => running < MAX_JOBS_PER_KEYSPACE && free > 1,
    }
}

impl Schedule {
    fn max_threads(&self) -> usize {
        self.max_threads.unwrap_or(MAX_WORKERS)
    }

    /// Returns the queue position of the next job that may start.
    fn next(&self) -> Option<usize> {
        let running = || self.running.iter().map(|it| it.by);
        let mut queue = self.queue.iter();
        queue.position(|(by, _)| may_start(*by, running(), self.max_threads()))
    }
}

impl Workers {
    /// Lowers the maximum number of threads.
    pub(super) fn limit(&self, threads: usize) {
        lock(&self.schedule).max_threads = Some(threads.clamp(1, MAX_WORKERS));
    }

    /// Queues a job. If that starts a thread, the thread passes the results of all its jobs to
    /// `done`. Returns the job if there is no thread to run it.
    pub(super) fn submit(
        self: &Arc<Self>,
        (by, job): (Writer, Box<Job>),
        done: impl Fn(Event) + Send + 'static,
    ) -> Result<(), Box<Job>> {
        let mut schedule = lock(&self.schedule);
        let needed = schedule.running.len() + schedule.queue.len() + 1;
        if schedule.threads < needed.min(schedule.max_threads()) {
            let (workers, number) = (self.clone(), schedule.threads);
            let thread = std::thread::Builder::new().name("rkv-worker".to_owned());
            let run = move || workers.run(number, done);
            match thread.stack_size(STACK_BYTES).spawn(run) {
                Ok(_) => schedule.threads += 1,
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, %error, "failed to start a worker thread");
                }
            }
        }
        if schedule.threads == 0 {
            return Err(job);
        }
        schedule.queue.push_back((by, job));
        drop(schedule);
        self.changed.notify_one();
        Ok(())
    }

    /// Aborts the script of the oldest job that is running one. Returns `false` if there is none.
    pub(super) fn kill_script(&self) -> bool {
        lock(&self.schedule).running.iter().any(|it| it.kill.kill())
    }

    /// Like [`Workers::kill_script`], but only for a function, or only for a script.
    pub(super) fn kill_running(&self, is_function: bool) -> bool {
        let schedule = lock(&self.schedule);
        schedule
            .running
            .iter()
            .any(|it| it.kill.kill_if(is_function))
    }

    /// Returns the running scripts and functions, oldest job first.
    pub(super) fn running_scripts(&self) -> Vec<RunningScript> {
        let schedule = lock(&self.schedule);
        let running = schedule.running.iter();
        running.filter_map(|it| it.kill.running()).collect()
    }

    /// Drops the queued jobs. Each thread exits when its current job ends.
    pub(super) fn close(&self) {
        let mut schedule = lock(&self.schedule);
        schedule.is_closed = true;
        schedule.queue.clear();
        self.changed.notify_all();
    }

    fn run(&self, thread: usize, done: impl Fn(Event)) {
        let kill = Kill::default();
        let mut scripts = Scripts::new(Limits::default(), kill.clone());
        while let Some((by, mut job)) = self.take(thread, &kill) {
            job.node = self.node.get().cloned();
            let (number, requests) = job.size();
            let run = AssertUnwindSafe(|| job.run(&mut scripts));
            let worked = Box::new(catch_unwind(run).unwrap_or_else(|_| {
                // The panic has been reported. Discard the interpreter's state.
                scripts = Scripts::new(Limits::default(), kill.clone());
                Job::failed(number, requests)
            }));
            let mut schedule = lock(&self.schedule);
            schedule.running.retain(|it| it.thread != thread);
            drop(schedule);
            done(Event::Worked { by, worked });
        }
    }

    /// Waits for a job that may start. Returns `None` once the pool is closed.
    fn take(&self, thread: usize, kill: &Kill) -> Option<(Writer, Box<Job>)> {
        let is_idle = |schedule: &mut Schedule| !schedule.is_closed && schedule.next().is_none();
        let schedule = self.changed.wait_while(lock(&self.schedule), is_idle);
        let mut schedule = schedule.unwrap_or_else(PoisonError::into_inner);
        let next = schedule.next()?;
        let (by, job) = schedule.queue.remove(next)?;
        let kill = kill.clone();
        schedule.running.push(Running { thread, by, kill });
        if schedule.next().is_some() {
            self.changed.notify_one();
        }
        Some((by, job))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_keyspaces_leave_a_thread_for_others() {
        let of = |keyspace: u64| {
            let group = rkv_raft::GroupId {
                cluster: rkv_ring::ClusterId(1),
                number: keyspace << 32,
                generation: 1,
            };
            Writer::Replica(group, 1)
        };
        let cases: [(&[u64], u64, bool); 7] = [
            (&[], 1, true),
            (&[1], 1, true),
            (&[1, 1], 1, false),
            (&[1, 1], 2, true),
            (&[1, 1, 2], 2, false),
            (&[1, 1, 2], 3, true),
            (&[1, 1, 2, 3], 4, false),
        ];
        for (running, next, expected) in cases {
            let starts = may_start(of(next), running.iter().copied().map(of), MAX_WORKERS);
            assert_eq!(starts, expected, "{next} beside {running:?}");
        }
        assert!(!may_start(of(1), [of(1)].into_iter(), 2));
        assert!(may_start(of(2), [of(1)].into_iter(), 2));
    }
}
