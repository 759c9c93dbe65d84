//! Writes log lines on a thread of their own, so that a blocked output cannot stop the node.
//!
//! Lines wait in a bounded queue. If it is full or the output fails, they are dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rkv_server::process;

/// Limit on the total size of the waiting lines.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// The queue in front of one output.
#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines` and of the line that is being written.
    bytes: usize,
    /// The lines dropped since the last report.
    dropped: u64,
}

impl State {
    fn drop_line(&mut self) {
        self.dropped += 1;
        process::count_dropped_log_line();
    }
}

impl LogQueue {
    /// Starts the thread that writes to `output`. Once the output has caught up after a loss, that
    /// thread calls `report_dropped` with the number of lost lines.
    pub(crate) fn start(
        output: impl Write + Send + 'static,
        report_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::new(LogQueue::default());
        let writer = queue.clone();
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread.spawn(move || writer.run(output, report_dropped))?;
        Ok(queue)
    }

    /// Queues a line, or drops it if the queue is full. Never waits for the output.
    pub(crate) fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.bytes >= MAX_QUEUED_BYTES {
            return state.drop_line();
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    /// Waits until all lines are written. Returns `false` if that takes longer than `timeout`.
    pub(crate) fn drain(&self, timeout: Duration) -> bool {
        let has_lines = |state: &mut State| state.bytes > 0;
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, has_lines);
        waited.is_ok_and(|(_, result)| !result.timed_out())
    }

    fn run(&self, mut output: impl Write, report_dropped: impl Fn(u64)) {
        loop {
            let is_idle = |state: &mut State| state.lines.is_empty();
            let waited = self.changed.wait_while(self.lock(), is_idle);
            let line = waited
                .unwrap_or_else(PoisonError::into_inner)
                .lines
                .pop_front();
            let line = line.unwrap_or_default();
            let result = output.write_all(&line);
            let mut state = self.lock();
            state.bytes -= line.len();
            let dropped = match result {
                Ok(()) if state.lines.is_empty() => std::mem::take(&mut state.dropped),
                Ok(()) => 0,
                Err(_) => {
                    state.drop_line();
                    0
                }
            };
            drop(state);
            if dropped > 0 {
                report_dropped(dropped);
            }
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The formatter writes each line with a single call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
