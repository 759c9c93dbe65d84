//! Statistics of a chaos run.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Named counters, events, and the longest interval without an acknowledged write.
pub struct Stats {
    begun: Instant,
    counts: Mutex<BTreeMap<String, u64>>,
    events: Mutex<String>,
    last_ms: AtomicU64,
    longest_ms: AtomicU64,
    /// Whether to print events to stderr.
    aloud: bool,
}

impl Stats {
    /// Creates empty statistics. With `aloud`, [`Stats::say`] prints to stderr.
    pub fn new(aloud: bool) -> Stats {
        Stats {
            begun: Instant::now(),
            counts: Mutex::default(),
            events: Mutex::new(format!(
                "started at Unix time {} ms\n",
                super::rebuild::now_ms()
            )),
            last_ms: AtomicU64::new(0),
            longest_ms: AtomicU64::new(0),
            aloud,
        }
    }

    /// Returns the milliseconds since the start of the run.
    pub fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Returns the time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Increments a counter.
    pub fn count(&self, what: &str) {
        self.count_many(what, 1);
    }

    /// Adds `times` to a counter.
    pub fn count_many(&self, what: &str, times: u64) {
        *self.counts.lock().entry(what.to_owned()).or_default() += times;
    }

    /// Records an event with a timestamp, and prints it if verbose output is on.
    pub fn say(&self, what: &str) {
        let line = format!("{:8.3} {what}\n", self.begun.elapsed().as_secs_f64());
        if self.aloud {
            eprint!("{line}");
        }
        self.events.lock().push_str(&line);
    }

    /// Returns the events so far, one per line.
    pub fn events(&self) -> String {
        self.events.lock().clone()
    }

    /// Records an acknowledged write under the counter `kind`.
    pub fn acknowledged(&self, kind: &str) {
        self.count(kind);
        let now = self.now_ms();
        let last = self.last_ms.fetch_max(now, Ordering::Relaxed);
        let gap = now.saturating_sub(last);
        self.longest_ms.fetch_max(gap, Ordering::Relaxed);
    }

    /// Returns the longest interval without an acknowledged write.
    pub fn longest_silence(&self) -> Duration {
        Duration::from_millis(self.longest_ms.load(Ordering::Relaxed))
    }

    /// Returns the value of a counter.
    pub fn how_often(&self, what: &str) -> u64 {
        self.counts.lock().get(what).copied().unwrap_or_default()
    }

    /// Returns the sum of the counters whose names start with `prefix`.
    pub fn sum(&self, prefix: &str) -> u64 {
        let counts = self.counts.lock();
        let those = counts.iter().filter(|(name, _)| name.starts_with(prefix));
        those.map(|(_, count)| count).sum()
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in &*self.counts.lock() {
            writeln!(f, "  {count:8}  {name}")?;
        }
        let silence = self.longest_silence().as_millis();
        write!(
            f,
            "  {silence:8}  ms: longest interval without an acknowledged write"
        )
    }
}
