//! The threads that run the handlers of user-defined services, and the tasks of their futures.
//!
//! There is up to one thread per busy handler, so one that blocks delays no other. The threads are
//! never joined. In tokio's blocking pool, a blocked handler would prevent the runtime's shutdown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::task;

/// The time after which an idle thread exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The work of one handler, which may block.
type Task = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    /// Each handler has one task at most, which bounds their number.
    tasks: VecDeque<Task>,
    /// Whether a thread has been woken or started, and has not looked at the tasks yet.
    is_thread_coming: bool,
    /// Whether a thread will be woken once the caller has handled its other messages, so that their
    /// tasks share the wake-up.
    is_wakeup_deferred: bool,
    is_closed: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    wakeup: Condvar,
    runtime: Handle,
}

impl Shared {
    /// Ensures that a thread will take the next task. That thread does the same before it runs its
    /// task, so threads are added only as fast as the others fail to empty the queue.
    fn summon_thread(self: &Arc<Shared>, mut queue: MutexGuard<'_, Queue>) {
        if queue.tasks.is_empty() || std::mem::replace(&mut queue.is_thread_coming, true) {
            return;
        }
        drop(queue);
        if self.wakeup.notify_one() {
            return;
        }
        let shared = self.clone();
        let thread = std::thread::Builder::new().name("rkv-handler".to_owned());
        if let Err(error) = thread.spawn(move || shared.work()) {
            tracing::error!(%error, "failed to start a thread; handlers wait for a free one");
            self.queue.lock().is_thread_coming = false;
        }
    }

    fn work(self: Arc<Shared>) {
        let _context = self.runtime.enter();
        let mut queue = self.queue.lock();
        queue.is_thread_coming = false;
        while !queue.is_closed {
            if let Some(task) = queue.tasks.pop_front() {
                self.summon_thread(queue);
                task();
                queue = self.queue.lock();
            } else if self.wakeup.wait_for(&mut queue, IDLE_TIMEOUT).timed_out() {
                return;
            } else {
                queue.is_thread_coming = false;
            }
        }
    }
}

/// The pool of one node. Dropping it drops the queued tasks and the futures.
pub(crate) struct HandlerPool {
    shared: Arc<Shared>,
    alive: watch::Sender<()>,
}

impl HandlerPool {
    pub(crate) fn new(runtime: Handle) -> HandlerPool {
        let shared = Shared {
            queue: Mutex::default(),
            wakeup: Condvar::new(),
            runtime,
        };
        HandlerPool {
            shared: Arc::new(shared),
            alive: watch::Sender::new(()),
        }
    }

    pub(crate) fn spawn(&self, task: Task) {
        let mut queue = self.shared.queue.lock();
        queue.tasks.push_back(task);
        // A handler's thread has this runtime's context too, but is in none of its tasks.
        if tokio::task::try_id().is_none() {
            return self.shared.summon_thread(queue);
        }
        if !std::mem::replace(&mut queue.is_wakeup_deferred, true) {
            drop(queue);
            let shared = self.shared.clone();
            task::spawn_on(&self.shared.runtime, async move {
                let mut queue = shared.queue.lock();
                queue.is_wakeup_deferred = false;
                shared.summon_thread(queue);
            });
        }
    }

    /// Runs `future` until it completes or times out, or the node stops. The runtime of an embedded
    /// node may outlive it.
    pub(crate) fn spawn_future(&self, future: BoxFuture<'static, ()>, timeout: Duration) {
        let mut alive = self.alive.subscribe();
        task::spawn_on(&self.shared.runtime, async move {
            tokio::select! {
                _ = tokio::time::timeout(timeout, future) => {}
                _ = alive.changed() => {}
            }
        });
    }
}

impl Drop for HandlerPool {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.wakeup.notify_all();
    }
}
