//! Limits the rate of the log lines that other hosts can cause.
//!
//! A port scanner, a load balancer's probe or a misconfigured client can repeat a failure thousands
//! of times a second. The limit applies to each statement in the code of the listeners, so a new
//! statement is covered too, and one noisy statement does not hide the others.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const LOG_TARGET: &str = "rkv_node::log";
/// Maximum number of lines that one statement logs per [`WINDOW`].
const MAX_LINES: u64 = 30;
const WINDOW: Duration = Duration::from_secs(60);
/// The prefixes of the targets whose code handles connections and datagrams.
const LIMITED_TARGETS: [&str; 10] = [
    "rkv_wire",
    "rkv_tls",
    "rkv_redis",
    "rkv_http",
    "rkv_node::redis",
    "rkv_node::http",
    "rkv_server::gossip",
    "chitchat",
    "rustls",
    "hyper",
];

/// The lines of one statement since a point in time.
struct Window {
    start: Instant,
    lines: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Log,
    /// Logs the line, after a report of this many suppressed ones.
    Resume(u64),
    /// Suppresses the line, and reports that more will follow.
    BeginSuppressing,
    Suppress,
}

impl Window {
    fn count(&mut self, now: Instant) -> Verdict {
        if now.duration_since(self.start) >= WINDOW {
            let suppressed = self.lines.saturating_sub(MAX_LINES);
            (self.start, self.lines) = (now, 1);
            return match suppressed {
                0 => Verdict::Log,
                lines => Verdict::Resume(lines),
            };
        }
        self.lines += 1;
        match self.lines.saturating_sub(MAX_LINES) {
            0 => Verdict::Log,
            1 => Verdict::BeginSuppressing,
            _ => Verdict::Suppress,
        }
    }
}

/// The layer that applies the limit. The levels `debug` and `trace` are exempt.
#[derive(Default)]
pub(super) struct LogLimit(Mutex<HashMap<Identifier, Window>>);

impl<S: Subscriber> Layer<S> for LogLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let source = metadata.target();
        let is_limited = LIMITED_TARGETS
            .iter()
            .any(|prefix| source.starts_with(prefix));
        if !is_limited || *metadata.level() > Level::INFO {
            return true;
        }
        let start = Instant::now();
        // The lock is released before the reports below, which pass through this layer.
        let verdict = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(metadata.callsite())
            .or_insert(Window { start, lines: 0 })
            .count(start);
        match verdict {
            Verdict::Resume(lines) => tracing::warn!(
                target: LOG_TARGET,
                "suppressed {lines} log lines like the next one from {source}"
            ),
            Verdict::BeginSuppressing => tracing::warn!(
                target: LOG_TARGET,
                "a log line from {source} has occurred {MAX_LINES} times within a minute; \
                 suppressing it for the rest of that minute"
            ),
            Verdict::Log | Verdict::Suppress => {}
        }
        matches!(verdict, Verdict::Log | Verdict::Resume(_))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    /// Counts the lines that pass the limit, without its own reports.
    struct Counter(Arc<AtomicU64>);

    impl<S: Subscriber> Layer<S> for Counter {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            if event.metadata().target() != LOG_TARGET {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns the number of lines that 100 calls of `log` leave.
    fn lines_of(log: impl Fn()) -> u64 {
        let lines = Arc::new(AtomicU64::new(0));
        let registry = tracing_subscriber::registry().with(LogLimit::default());
        let subscriber = registry.with(Counter(lines.clone()));
        tracing::subscriber::with_default(subscriber, || (0..100).for_each(|_| log()));
        lines.load(Ordering::Relaxed)
    }

    #[test]
    fn each_statement_of_a_listener_has_its_own_limit() {
        let two_statements = || {
            tracing::warn!(target: "rkv_wire::tcp::inbound", "handshake failed");
            tracing::info!(target: "rkv_wire::tcp::inbound", "too many connections");
        };
        assert_eq!(lines_of(two_statements), 2 * MAX_LINES);
        assert_eq!(
            lines_of(|| tracing::debug!(target: "rkv_wire", "closed")),
            100
        );
        assert_eq!(
            lines_of(|| tracing::info!(target: "rkv_audit", "changed")),
            100
        );
    }

    #[test]
    fn excess_lines_are_counted_and_reported_in_the_next_window() {
        let start = Instant::now();
        let mut window = Window { start, lines: 0 };
        assert!((0..MAX_LINES).all(|_| window.count(start) == Verdict::Log));
        assert_eq!(window.count(start), Verdict::BeginSuppressing);
        assert_eq!(window.count(start + WINDOW / 2), Verdict::Suppress);
        assert_eq!(window.count(start + WINDOW), Verdict::Resume(2));
        assert_eq!(window.count(start + 2 * WINDOW), Verdict::Log);
    }
}
