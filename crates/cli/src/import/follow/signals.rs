//! Termination signals. They end the process at once, which is safe, except during the cut-over.

use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use parking_lot::Mutex;

use crate::failure::Failure;
use crate::output::Output;

#[derive(Clone, Copy, PartialEq)]
enum State {
    Exit,
    Deferred,
    Received,
}

/// The handler of SIGINT, SIGTERM and SIGHUP.
pub(super) struct Signals(Arc<Mutex<State>>);

impl Signals {
    /// Must be called before other threads start, so that they inherit the signal mask.
    pub(super) fn install(output: Output) -> Result<Signals, Failure> {
        let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]);
        let blocked = signals.thread_block();
        blocked.map_err(|error| Failure::internal(format!("cannot handle signals: {error}")))?;
        let shared = Arc::new(Mutex::new(State::Exit));
        let handler = Signals(shared.clone());
        std::thread::spawn(move || {
            while let Ok(signal) = signals.wait() {
                let mut state = shared.lock();
                if *state == State::Exit {
                    output.inform("interrupted: repeat the command to resume, or use --abandon");
                    std::process::exit(128 + signal as i32);
                }
                *state = State::Received;
            }
        });
        Ok(handler)
    }

    /// From now on, only records signals.
    pub(super) fn defer(&self) {
        *self.0.lock() = State::Deferred;
    }

    pub(super) fn is_received(&self) -> bool {
        *self.0.lock() == State::Received
    }
}
