//! Progress messages of exports, imports, backups and restores.

use std::time::{Duration, Instant};

use super::table;
use crate::Global;

/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Periodically prints the progress of a long operation.
pub(crate) struct Progress<'a> {
    global: &'a Global,
    label: String,
    last_report: Instant,
    /// The keys and bytes at which the clock was last read.
    checked: (u64, u64),
}

impl Progress<'_> {
    pub(crate) fn of(global: &Global, label: String) -> Progress<'_> {
        let last_report = Instant::now();
        Progress {
            global,
            label,
            last_report,
            checked: (0, 0),
        }
    }

    /// Reports the total keys and bytes processed so far.
    pub(crate) fn at(&mut self, keys: u64, bytes: u64) {
        // Reading the clock for each small key is expensive.
        let is_far = keys.abs_diff(self.checked.0) >= 64 || bytes.abs_diff(self.checked.1) >= 4096;
        if !is_far {
            return;
        }
        self.checked = (keys, bytes);
        if self.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.last_report = Instant::now();
            let (label, size) = (&self.label, table::bytes(bytes));
            self.global
                .output()
                .inform(&format!("{label}: {keys} keys, {size}"));
        }
    }
}
