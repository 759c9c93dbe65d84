//! Configures logging.

use std::io::IsTerminal;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use rkv_config::{Log, LogFormat};

/// Sends log lines to stderr. Uses colour only on a terminal, and only if `NO_COLOR` is unset or
/// empty.
pub(crate) fn init(log: &Log) {
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(!is_unwanted && std::io::stderr().is_terminal());
    // The configuration has already been validated.
    let which = log.level.replace(char::is_whitespace, "").parse();
    let which: Targets = which.unwrap_or_else(|_| Targets::new().with_default(LevelFilter::INFO));
    // The storage engine logs several lines for each attempt on a failing disk, which rkv reports
    // once. Silence it unless `log.level` names it.
    let which = match log.level.contains("fjall") || log.level.contains("lsm_tree") {
        true => which,
        false => which.with_targets([("fjall", LevelFilter::OFF), ("lsm_tree", LevelFilter::OFF)]),
    };
    let registry = tracing_subscriber::registry().with(which);
    // This fails only if a subscriber is already installed, which is harmless.
    let _ = match log.format {
        LogFormat::Text => registry.with(lines).try_init(),
        LogFormat::Json => registry.with(lines.json()).try_init(),
    };
}
