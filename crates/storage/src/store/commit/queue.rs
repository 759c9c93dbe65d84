//! The bounded queue of jobs for the writer thread, and the rules for waking that thread.
//!
//! A job normally wakes an idle writer, which then commits it alone while its caller is about to
//! submit many more. A caller can prevent that with [`defer_wakeup`].

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{MAX_GROUP_BYTES, MAX_GROUP_JOBS, MAX_QUEUE_BYTES, MAX_QUEUE_JOBS, Work};
use crate::error::Error;
use crate::store::commit::wait::Wait;

/// With this many queued jobs or bytes, the writer is woken even if all callers have deferred it.
/// It then works in parallel with them.
const MAX_DEFERRED_JOBS: usize = 128;
const MAX_DEFERRED_BYTES: usize = 256 << 10;

thread_local! {
    /// Whether this thread's next job defers the wake-up.
    static DEFERS_NEXT_JOB: Cell<bool> = const { Cell::new(false) };
    /// The wake-up that this job has deferred.
    static DEFERRED: Cell<Option<DeferredWakeup>> = const { Cell::new(None) };
}

/// Calls `submit`, which must submit one job to a store and not wait for it, without waking the
/// store's writer thread. The job starts at the latest when the returned guard is dropped, so that
/// the jobs that are submitted until then share one commit.
///
/// Returns `None` if the writer needs no wake-up, or if a guard that was returned to this thread
/// earlier still exists. Jobs that are submitted in the usual way are never delayed.
pub fn defer_wakeup(submit: impl FnOnce()) -> Option<DeferredWakeup> {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            DEFERS_NEXT_JOB.set(false);
        }
    }
    let _reset = Reset;
    DEFERS_NEXT_JOB.set(true);
    submit();
    DEFERRED.take()
}

/// Wakes a store's writer thread when dropped. See [`defer_wakeup`].
#[must_use]
pub struct DeferredWakeup(Arc<JobQueue>);

impl Drop for DeferredWakeup {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.deferred_by = None;
        self.0.wake_if_due(queue);
    }
}

#[derive(Default)]
struct Queue {
    work: VecDeque<(usize, Work)>,
    bytes: usize,
    /// Replaces [`MAX_QUEUE_BYTES`].
    max_bytes: Option<usize>,
    is_closed: bool,
    /// Queue length at which to wake the writer; 0 if it is not waiting.
    wake_at: usize,
    /// A thread that holds a [`DeferredWakeup`]. Other threads do not rely on it, because it may be
    /// blocked.
    deferred_by: Option<ThreadId>,
}

impl Queue {
    /// Returns whether the queue holds at least `jobs` jobs or enough bytes to fill a group.
    fn has(&self, jobs: usize) -> bool {
        self.work.len() >= jobs || self.bytes >= MAX_GROUP_BYTES
    }

    /// Returns whether the writer is waiting for no more jobs than are queued.
    fn wakes_writer(&self) -> bool {
        self.wake_at > 0 && self.has(self.wake_at)
    }
}

#[derive(Default)]
pub(super) struct JobQueue {
    queue: Mutex<Queue>,
    arrived: Condvar,
}

impl JobQueue {
    /// Queues a job, or rejects it if the queue is full or closed.
    pub(super) fn push(self: &Arc<Self>, work: Work) {
        let (bytes, defers) = (work.bytes(), DEFERS_NEXT_JOB.take());
        let rejection = {
            let mut queue = self.queue.lock();
            let max_bytes = queue.max_bytes.unwrap_or(MAX_QUEUE_BYTES);
            // A large job must neither starve behind small ones nor lock them out. Its memory is
            // shared with the request or log entry that it came from.
            let bytes = bytes.min(max_bytes / 2);
            let is_full = queue.work.len() >= MAX_QUEUE_JOBS
                || (!queue.work.is_empty() && queue.bytes + bytes > max_bytes);
            if queue.is_closed {
                Error::Closed
            } else if is_full {
                Error::Busy
            } else {
                queue.bytes += bytes;
                queue.work.push_back((bytes, work));
                let is_small =
                    queue.work.len() < MAX_DEFERRED_JOBS && queue.bytes < MAX_DEFERRED_BYTES;
                if !(defers && is_small && queue.wakes_writer()) {
                    return self.wake_if_due(queue);
                }
                let thread = Some(std::thread::current().id());
                if std::mem::replace(&mut queue.deferred_by, thread) != thread {
                    drop(queue);
                    DEFERRED.set(Some(DeferredWakeup(Arc::clone(self))));
                }
                return;
            }
        };
        work.reject(rejection);
    }

    fn wake_if_due(&self, mut queue: MutexGuard<'_, Queue>) {
        if queue.wakes_writer() {
            queue.wake_at = 0;
            // Unlock first, because the writer needs the lock as soon as it runs.
            drop(queue);
            self.arrived.notify_one();
        }
    }

    /// Returns the number of queued jobs.
    pub(super) fn len(&self) -> usize {
        self.queue.lock().work.len()
    }

    /// Returns the size of the queued jobs in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    /// Replaces the limit [`MAX_QUEUE_BYTES`].
    pub(super) fn limit(&self, bytes: usize) {
        self.queue.lock().max_bytes = Some(bytes);
    }

    /// Waits for work until `deadline`, then for more jobs as `wait` specifies, and returns the
    /// next group. The group is empty on timeout. `None` if the queue is closed and drained.
    pub(super) fn take(&self, deadline: Option<Instant>, wait: Option<Wait>) -> Option<Vec<Work>> {
        let mut queue = self.queue.lock();
        while queue.work.is_empty() {
            if queue.is_closed {
                return None;
            }
            queue.wake_at = 1;
            match deadline {
                None => self.arrived.wait(&mut queue),
                Some(deadline) => {
                    if self.arrived.wait_until(&mut queue, deadline).timed_out() {
                        break;
                    }
                }
            }
        }
        if let Some(Wait { jobs, until }) = wait {
            while !queue.has(jobs) && !queue.is_closed {
                queue.wake_at = jobs;
                if self.arrived.wait_until(&mut queue, until).timed_out() {
                    break;
                }
            }
        }
        queue.wake_at = 0;
        let mut group = Vec::with_capacity(queue.work.len().min(MAX_GROUP_JOBS));
        let mut taken = 0;
        while group.len() < MAX_GROUP_JOBS && taken < MAX_GROUP_BYTES {
            let Some((bytes, work)) = queue.work.pop_front() else {
                break;
            };
            queue.bytes -= bytes;
            taken += bytes;
            group.push(work);
        }
        Some(group)
    }

    /// Rejects further jobs. The queued ones can still be taken.
    pub(super) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.arrived.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }

    /// Closes the queue and fails all queued jobs.
    pub(super) fn abort(&self) {
        let left = {
            let mut queue = self.queue.lock();
            queue.is_closed = true;
            queue.bytes = 0;
            std::mem::take(&mut queue.work)
        };
        for (_, work) in left {
            work.reject(Error::Closed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue whose writer waits for the first job.
    fn idle_queue() -> Arc<JobQueue> {
        let queue = Arc::new(JobQueue::default());
        queue.queue.lock().wake_at = 1;
        queue
    }

    fn is_woken(queue: &JobQueue) -> bool {
        queue.queue.lock().wake_at == 0
    }

    fn push(queue: &Arc<JobQueue>) {
        queue.push(Work::Sync(Box::new(|_| {})));
    }

    #[test]
    fn one_guard_covers_the_later_jobs_of_its_thread() {
        let queue = idle_queue();
        for _ in 0..2 {
            let guard = defer_wakeup(|| push(&queue));
            assert!(defer_wakeup(|| push(&queue)).is_none());
            assert!(!is_woken(&queue));
            drop(guard);
            assert!(is_woken(&queue));
            assert_eq!(queue.take(None, None).unwrap().len(), 2);
            queue.queue.lock().wake_at = 1;
        }
    }

    #[test]
    fn guard_does_not_delay_ordinary_jobs_or_other_threads() {
        let queue = idle_queue();
        let _guard = defer_wakeup(|| push(&queue));
        push(&queue);
        assert!(is_woken(&queue));

        let queue = idle_queue();
        let _guard = defer_wakeup(|| push(&queue));
        std::thread::scope(|scope| {
            scope.spawn(|| drop(defer_wakeup(|| push(&queue))));
        });
        assert!(is_woken(&queue));
    }

    #[test]
    fn long_queue_wakes_the_writer_despite_a_guard() {
        let queue = idle_queue();
        let guards = (0..MAX_DEFERRED_JOBS).map(|_| defer_wakeup(|| push(&queue)));
        let _guards = Vec::from_iter(guards);
        assert!(is_woken(&queue));
    }

    #[test]
    fn deferral_ends_with_the_call() {
        let queue = idle_queue();
        assert!(defer_wakeup(|| {}).is_none());
        push(&queue);
        assert!(is_woken(&queue));
    }
}
