//! Formats log lines as text, with components named as operators know them.
//!
//! A log target is a released name, which filters and JSON logs rely on, so it stays when its
//! module is renamed. Text lines show the component's present name instead, and `log.level` accepts
//! both.

use std::fmt;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Released targets, each with the name that text lines show for it.
const COMPONENTS: &[(&str, &str)] = &[
    ("rkv_client::scout", "rkv_client::topology"),
    ("rkv_groups::carrier::scripts", "rkv_groups::script_workers"),
    ("rkv_kv::at_once", "rkv_kv::inline_writes"),
    ("rkv_node::redis::messages", "rkv_node::redis::pubsub"),
    ("rkv_server::asides", "rkv_server::diverged_export"),
    ("rkv_server::comeback", "rkv_server::rejoin"),
    ("rkv_server::gossip::by_swim", "rkv_server::gossip::swim"),
    ("rkv_server::gossip::chat", "rkv_server::gossip::runner"),
    ("rkv_server::gossip::talk", "rkv_server::gossip::transport"),
    ("rkv_server::hearing", "rkv_server::failure_detector"),
    ("rkv_server::inbox", "rkv_server::failure_detector"),
    ("rkv_server::opening", "rkv_server::startup"),
    ("rkv_server::presence", "rkv_server::clone_detection"),
    ("rkv_server::reached", "rkv_server::reachability"),
    ("rkv_server::twins", "rkv_server::clone_detection"),
    ("rkv_server::world", "rkv_server::cluster"),
    ("rkv_storage::checked", "rkv_storage::corruption"),
    ("rkv_storage::healing", "rkv_storage::reopen"),
    ("rkv_storage::logged", "rkv_storage::wal"),
];

fn component(target: &str) -> &str {
    let entry = COMPONENTS.iter().find(|(released, _)| *released == target);
    entry.map_or(target, |(_, name)| name)
}

/// Extends `filter`, so that a level for the name of a component applies to its targets.
pub(super) fn with_component_names(filter: Targets) -> Targets {
    let level_of = |target: &str| {
        filter
            .iter()
            .find(|(it, _)| *it == target)
            .map(|(_, it)| it)
    };
    let implied = COMPONENTS
        .iter()
        .filter(|(target, _)| level_of(target).is_none());
    let implied = implied.filter_map(|(target, name)| Some((*target, level_of(name)?)));
    let implied = Vec::from_iter(implied);
    filter.with_targets(implied)
}

/// The text format: time, level, component, message and fields.
pub(super) struct TextFormat;

impl<S, N> FormatEvent<S, N> for TextFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let level = *event.metadata().level();
        SystemTime.format_time(&mut writer)?;
        match writer.has_ansi_escapes() {
            true => write!(writer, " \x1b[{}m{level:>5}\x1b[0m ", ansi_colour(level))?,
            false => write!(writer, " {level:>5} ")?,
        }
        write!(writer, "{}: ", component(event.metadata().target()))?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}

/// Returns red for errors, yellow for warnings, green for information, and otherwise blue.
fn ansi_colour(level: Level) -> u8 {
    match level {
        Level::ERROR => 31,
        Level::WARN => 33,
        Level::INFO => 32,
        _ => 34,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_accepts_released_targets_and_component_names() {
        let shows_peers = |filter: &str| {
            let filter = with_component_names(filter.parse().unwrap());
            filter.would_enable("rkv_server::hearing", &Level::INFO)
        };
        assert!(shows_peers("error,rkv_server::hearing=info"));
        assert!(shows_peers("error,rkv_server::failure_detector=info"));
        assert!(shows_peers("error,rkv_server=info"));
        assert!(!shows_peers("info,rkv_server::hearing=off"));
        assert!(!shows_peers("info,rkv_server::failure_detector=off"));
        assert!(!shows_peers("error,rkv_server::cluster=info"));
    }
}
