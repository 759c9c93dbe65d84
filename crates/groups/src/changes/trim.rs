//! Decides which records a shard releases, and measures how far its consumers lag.

use rkv_changes::{ConsumerStatus, Position};
use rkv_storage::Error;

use super::retention::{Consumer, Demand, Mark, Retain, Track};
use super::rows::Rows;

/// Maximum number of rows that one entry deletes.
pub(crate) const MAX_TRIMMED_ROWS: u64 = 4_096;

/// Returns the position up to which nothing needs the records.
pub(crate) fn released(demand: &Demand, now_ms: u64) -> Position {
    let window = match u64::from(demand.retention_s) {
        0 => Position::at_ms(u64::MAX),
        seconds => Position::at_ms(now_ms.saturating_sub(1_000 * seconds)),
    };
    let positions = demand
        .consumers
        .values()
        .map(|it| it.acknowledged.unwrap_or_default());
    positions.fold(window, Position::min)
}

/// Returns the position up to which records must go for the log to fit into `max_bytes`. It leaves
/// a sixteenth free, so that not every write needs another entry.
fn excess(rows: &Rows<'_>, max_bytes: u64) -> Result<Position, Error> {
    let total: u64 = rows.tracks.iter().map(Track::bytes).sum();
    let Some(largest) = rows
        .tracks
        .iter()
        .max_by_key(|it| it.bytes())
        .filter(|_| total > max_bytes)
    else {
        return Ok(Position::default());
    };
    let end = largest.start.bytes + total - (max_bytes - max_bytes / 16);
    let kept = rows.search(largest, |row| row.start.bytes < end)?;
    Ok(rows.get(largest, kept - 1)?.position)
}

/// Sets the floor and the starts of `retain`, for a log that needs nothing up to `released`.
///
/// The floor rises only to the last deleted record, so a reader that has seen it stays valid.
pub(crate) fn trim(
    retain: &mut Retain,
    rows: &Rows<'_>,
    released: Position,
    max_bytes: u64,
) -> Result<(), Error> {
    let released = released.max(retain.floor);
    trim_through(retain, rows, released)?;
    if retain.starts.is_empty() {
        trim_through(retain, rows, excess(rows, max_bytes)?)?;
        retain.is_dropping = retain.floor > released;
    }
    Ok(())
}

fn trim_through(retain: &mut Retain, rows: &Rows<'_>, through: Position) -> Result<(), Error> {
    let mut budget = MAX_TRIMMED_ROWS;
    for track in &rows.tracks {
        let row = rows
            .first_after(track, through)?
            .min(track.start.row + budget);
        if row > track.start.row {
            budget -= row - track.start.row;
            let start = match row < track.tail.end.row {
                true => rows.get(track, row)?.start,
                false => track.tail.end,
            };
            retain.floor = retain.floor.max(rows.get(track, row - 1)?.position);
            retain.starts.push((track.group, start));
        }
    }
    Ok(())
}

/// Gives up a log that cannot be read, so that its consumers start again and it stays bounded.
pub(crate) fn discard(retain: &mut Retain, rows: &Rows<'_>) {
    retain.starts.clear();
    retain.is_dropping = true;
    for track in rows.tracks.iter().filter(|it| it.bytes() > 0) {
        retain.floor = retain.floor.max(track.tail.last);
        let start = match track.start.row + MAX_TRIMMED_ROWS {
            // The size is corrected by the first step that can read its row.
            row if row < track.tail.end.row => Mark { row, ..track.start },
            _ => track.tail.end,
        };
        retain.starts.push((track.group, start));
    }
}

/// Returns the progress of a consumer at the time `now_ms`.
pub(crate) fn progress(
    name: String,
    consumer: Consumer,
    rows: &Rows<'_>,
    floor: Position,
    now_ms: u64,
) -> Result<ConsumerStatus, Error> {
    let mut oldest_ms = now_ms;
    match consumer.acknowledged {
        None => oldest_ms = consumer.added_ms,
        Some(position) if position < floor => oldest_ms = position.ms,
        Some(position) => {
            for track in &rows.tracks {
                let row = rows.first_after(track, position)?;
                if row < track.tail.end.row {
                    oldest_ms = oldest_ms.min(rows.get(track, row)?.position.ms);
                }
            }
        }
    }
    Ok(ConsumerStatus {
        name,
        acknowledged: consumer.acknowledged,
        lag_ms: now_ms.saturating_sub(oldest_ms),
        has_gap: consumer.acknowledged.is_some_and(|it| it < floor),
    })
}
