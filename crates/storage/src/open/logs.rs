//! Reads the Raft logs of a store that has just opened, and waits for the removal of their damage.
//!
//! Afterwards each record is readable or in a lost range, so the groups can open around the gaps.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{PAGE_BYTES, PAGE_ENTRIES};
use crate::backend::Backend;
use crate::error::Error;
use crate::integrity::loss::{LOGS, Losses, intact_parts};
use crate::key_encoding::after;

/// Maximum time for the repair of one file.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails with [`Error::Corrupt`] if more than log entries are damaged, or the repair fails.
pub(super) fn repair(backend: &dyn Backend, losses: &Losses) -> Result<(), Error> {
    let mut unread = Bytes::from_static(LOGS.start)..Bytes::from_static(LOGS.end);
    while !unread.is_empty() {
        unread.start = until_repaired(losses, || {
            let parts = intact_parts(unread.clone(), &losses.lost_ranges());
            let Some(part) = parts.first() else {
                return Ok(unread.end.clone());
            };
            let page = backend.page(&part.start, &part.end, PAGE_ENTRIES, PAGE_BYTES)?;
            Ok(page.last().map_or(part.end.clone(), |(key, _)| after(key)))
        })?;
    }
    // A loss is recorded before its damage is removed. After that, only the fence fails a read.
    for lost in losses
        .lost_ranges()
        .iter()
        .filter(|it| it.start.starts_with(LOGS.start))
    {
        until_repaired(losses, || {
            let read = backend
                .page(&lost.start, &lost.end, usize::MAX, usize::MAX)
                .map(drop);
            match read == losses.check_range(&lost.start, &lost.end) {
                true => Ok(()),
                false => read,
            }
        })?;
    }
    Ok(())
}

/// Repeats `read` while it meets damage, whose repair it thereby starts.
fn until_repaired<T>(losses: &Losses, read: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    loop {
        match read() {
            Err(Error::Corrupt(_)) if !losses.is_store_lost() && Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL)
            }
            result => return result,
        }
    }
}
