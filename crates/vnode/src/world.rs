//! The framework's interface to its environment: two clocks and a way to send messages.
//!
//! A real node implements it with sockets and the system clocks, and the simulator with its own, so
//! both run the same code. No method blocks.

use rkv_messages::handler::BoxFuture;
use rkv_messages::message::Message;
use rkv_ring::NodeName;
use rkv_storage::DeferredWakeup;

use crate::Task;

/// The clocks and network of one node.
pub trait World: Send + Sync + 'static {
    /// Returns the monotonic time in milliseconds. All deadlines use this clock.
    fn now_ms(&self) -> u64;

    /// Returns the monotonic time in microseconds, for measuring durations. Only the scheduler of
    /// background work depends on it.
    fn now_us(&self) -> u64 {
        self.now_ms().saturating_mul(1_000)
    }

    /// Returns the Unix time in milliseconds, which may jump. Used only for timestamps and expiry.
    fn wall_ms(&self) -> u64;

    /// Sends `message` with this node's clock reading, without blocking. The message may be
    /// delayed, duplicated or lost. Messages to one node in one traffic class are sent in call
    /// order.
    fn send(&self, to: &NodeName, message: Message);

    /// Runs `task` once this thread has handled its other ready requests, so that they share a
    /// batch. The default runs it immediately.
    #[doc(hidden)]
    fn defer(&self, task: Box<dyn FnOnce() + Send>) {
        task();
    }

    /// Runs `task` on a thread that serves requests, where it shares batches with them. The default
    /// runs it immediately.
    #[doc(hidden)]
    fn resume(&self, task: Box<dyn FnOnce() + Send>) {
        task();
    }

    /// Runs a handler's `task`, which may block. No lock is held. The default runs it immediately.
    #[doc(hidden)]
    fn spawn(&self, task: Task) {
        task.run();
    }

    /// Like [`World::spawn`], for the work of a handler on Raft.
    #[doc(hidden)]
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// Runs a command's future, and drops it after `timeout_ms`. The default has no runtime, and
    /// drops it immediately.
    #[doc(hidden)]
    fn spawn_future(&self, future: BoxFuture, timeout_ms: Option<u64>) {
        drop((future, timeout_ms));
    }

    /// Drops `wakeup` once this thread has handled its other ready requests, so that their writes
    /// share a commit. The default drops it immediately.
    fn wake_writer_soon(&self, wakeup: DeferredWakeup) {
        drop(wakeup);
    }
}
