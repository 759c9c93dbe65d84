//! Configures logging.

use std::io::IsTerminal;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use rkv_config::{Log, LogFormat};

use crate::program::log_format::{TextFormat, with_component_names};
use crate::program::log_limit::LogLimit;
use crate::program::log_queue::LogQueue;

/// How long an exit or a panic waits for stderr to accept the queued lines.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Waits until the queued lines are written. Returns `false` if stderr is blocked.
pub(crate) fn drain() -> bool {
    STDERR.get().is_none_or(|queue| queue.drain(DRAIN_TIMEOUT))
}

/// Sends log lines to stderr, and drops them rather than wait for it. Uses colour only on a
/// terminal, and only if `NO_COLOR` is unset or empty.
pub(crate) fn init(log: &Log) -> std::io::Result<()> {
    let queue = LogQueue::start(std::io::stderr(), |lines| {
        tracing::warn!(
            target: "rkv_node::log",
            "dropped {lines} log lines because stderr did not accept them"
        );
    })?;
    let queue = STDERR.get_or_init(|| queue).clone();
    // A thread that blocked while printing its panic would hide that its component has failed.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match drain() {
        true => print_panic(panic),
        false => tracing::error!(target: "rkv_node::log", "{panic}"),
    }));
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(queue)
        .with_ansi(!is_unwanted && std::io::stderr().is_terminal());
    let (filter, handle) = reload::Layer::new(parse_level(&log.level));
    FILTER.get_or_init(|| handle);
    let registry = tracing_subscriber::registry()
        .with(filter)
        .with(LogLimit::default());
    // This fails only if a subscriber is already installed, which is harmless.
    let _ = match log.format {
        LogFormat::Text => registry.with(lines.event_format(TextFormat)).try_init(),
        LogFormat::Json => registry.with(lines.json()).try_init(),
    };
    Ok(())
}

/// Changes `log.level`.
pub(crate) fn set_level(level: &str) {
    if let Some(filter) = FILTER.get() {
        // This fails only if the program has installed a subscriber of its own.
        let _ = filter.reload(parse_level(level));
    }
}

/// Converts a value of `log.level`, which the configuration has already validated.
fn parse_level(level: &str) -> Targets {
    let filter = level.replace(char::is_whitespace, "").parse();
    let filter: Targets = filter.unwrap_or_else(|_| Targets::new().with_default(LevelFilter::INFO));
    let filter = with_component_names(filter);
    // The storage engine logs several lines for each attempt on a failing disk, which rkv reports
    // once. Silence it unless `log.level` names it.
    match level.contains("fjall") || level.contains("lsm_tree") {
        true => filter,
        false => filter.with_targets([("fjall", LevelFilter::OFF), ("lsm_tree", LevelFilter::OFF)]),
    }
}
