//! Reports what a chaos run is waiting for, so that a long wait is not mistaken for a hang.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The interval between two reports of the same phase.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Prints the current phase periodically until it is dropped.
pub struct Progress {
    phase: Arc<Mutex<Phase>>,
    /// Dropping it stops the reporting thread.
    _stop: Sender<()>,
}

struct Phase {
    name: &'static str,
    detail: String,
    started: Instant,
}

impl Phase {
    fn new(name: &'static str) -> Phase {
        let (detail, started) = (String::new(), Instant::now());
        Phase {
            name,
            detail,
            started,
        }
    }

    fn report(&self) -> String {
        let seconds = self.started.elapsed().as_secs();
        let separator = if self.detail.is_empty() { "" } else { ": " };
        format!("{} for {seconds} s{separator}{}", self.name, self.detail)
    }
}

impl Progress {
    /// Starts a thread that calls `print` once per `interval`.
    pub fn start(interval: Duration, print: impl Fn(String) + Send + 'static) -> Progress {
        let phase = Arc::new(Mutex::new(Phase::new("starting nodes")));
        let (stop, stopped) = mpsc::channel();
        let current = phase.clone();
        std::thread::spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let report = current.lock().report();
                print(report);
            }
        });
        Progress { phase, _stop: stop }
    }

    /// Begins the next phase.
    pub fn phase(&self, name: &'static str) {
        *self.phase.lock() = Phase::new(name);
    }

    /// Sets how far the current phase has come.
    pub fn detail(&self, detail: String) {
        self.phase.lock().detail = detail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_current_phase_until_dropped() {
        let (sender, reports) = mpsc::channel();
        let progress = Progress::start(Duration::from_millis(1), move |line| {
            drop(sender.send(line))
        });
        progress.phase("reading");
        progress.detail("7 of 9 keys".to_owned());
        let report = reports
            .iter()
            .take(10_000)
            .find(|line| line.ends_with(" s: 7 of 9 keys"));
        assert!(report.unwrap().starts_with("reading for "));
        drop(progress);
        assert!(reports.iter().take(10_000).count() < 10_000);
    }
}
