//! `rkv standby verify`, and the lines of the status that describe comparisons.

use std::time::{Duration, Instant};

use rkv_server::standby::{ComparisonStatus, RunningComparison};
use serde::Deserialize;
use serde_json::json;

use super::{ERROR_TIMEOUT, PATH, POLL_INTERVAL, PROGRESS_INTERVAL, REQUEST_TIMEOUT, Report};
use crate::failure::{Failure, Kind};
use crate::output::time_format::span;
use crate::{Global, Outcome};

/// Each status costs several requests to the primary, so a long comparison polls less often.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Requested {
    requested_ms: u64,
}

/// Starts a comparison, and waits for its result.
pub(super) fn run(global: &Global, timeout: Duration) -> Result<Outcome, Failure> {
    let (node, started) = (global.node()?, Instant::now());
    // Its start is in the future if the clock was ahead.
    let previous: Report = node.get_within(PATH, REQUEST_TIMEOUT)?.read()?;
    let previous = previous.comparison.unwrap_or_default().last;
    let response = node.post(&format!("{PATH}/verify"), &json!({}), REQUEST_TIMEOUT)?;
    let Requested { requested_ms } = response.read()?;
    let (mut reported_at, mut healthy_at) = (started, started);
    loop {
        let response = node.get_within(PATH, REQUEST_TIMEOUT)?;
        let Report {
            status, comparison, ..
        } = response.read()?;
        let comparison = comparison.unwrap_or_default();
        if let Some(last) = comparison.last.filter(|it| it.started_ms >= requested_ms)
            && comparison.last != previous
        {
            response.print(global.output(), super::render)?;
            return Ok(match last.remaining {
                0 => Outcome::Done,
                _ => Outcome::Failed,
            });
        }
        let progress = match (status.error, comparison.running) {
            (Some(error), _) => error,
            (None, Some(running)) => {
                if running.error.is_none() {
                    healthy_at = Instant::now();
                }
                progress(&running)
            }
            (None, None) => "the node has restarted, or its role has changed".to_owned(),
        };
        if started.elapsed() >= timeout || healthy_at.elapsed() >= ERROR_TIMEOUT {
            let text =
                format!("the comparison has no result ({progress}): see `rkv standby status`");
            return Err(Failure::new(Kind::Timeout, "timeout", text));
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            global.output().inform(&progress);
        }
        std::thread::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
}

fn progress(running: &RunningComparison) -> String {
    let text = format!(
        "compared {} %, {} entries",
        running.percent, running.entries
    );
    match &running.error {
        Some(error) => format!("{text}; retrying: {error}"),
        None => text,
    }
}

/// Describes the last comparison, and the one that the node runs.
pub(super) fn render(comparison: &ComparisonStatus) -> String {
    let mut text = match comparison.last.zip(comparison.age_ms) {
        Some((last, age_ms)) => format!(
            "Last comparison, {} ago: {} entries, {} repaired, {} still different\n",
            span(age_ms),
            last.entries,
            last.repaired,
            last.remaining
        ),
        None => "Last comparison: none yet\n".to_owned(),
    };
    // At 100 %, the result may be stored already.
    if let Some(running) = comparison.running.as_ref().filter(|it| it.percent < 100) {
        text += &format!("Running comparison: {}\n", progress(running));
    }
    text
}
