//! Reads the events of a run.

use std::path::Path;

use super::rows::{self, Fields};
use crate::error::Error;

/// An event to mark in the charts, such as a killed node or the start of a handoff.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The time in Unix microseconds.
    pub at_us: i64,
    /// The description.
    pub label: String,
}

/// Returns the events in `file` in chronological order, or none if it does not exist.
pub(super) fn read(file: &Path) -> Result<Vec<Event>, Error> {
    let mut events = rows::read(file, "timestamp,unit,label", event)?;
    events.sort_by_key(|event| event.at_us);
    Ok(events)
}

fn event(fields: &mut Fields<'_>) -> Result<Event, String> {
    let at = fields.number("timestamp")?;
    let unit = rows::unit(fields.text("unit")?)?;
    Ok(Event {
        at_us: unit.microseconds(at),
        label: fields.last("label")?,
    })
}
