//! Invariant 7: timestamps are unique, and a put that begins after another was acknowledged gets a
//! higher timestamp, regardless of the clocks, unless a fallback voted. A put that its node reads
//! after its client has given it up does not get a higher timestamp than the client's later puts.

use std::collections::BTreeMap;

use rkv_quorum::clock::Timestamp;

use crate::history::{History, Put, PutRecord};

/// Tracks the timestamps of acknowledged puts.
#[derive(Default)]
pub struct Order {
    seen: BTreeMap<Timestamp, u64>,
    checked: BTreeMap<u64, ()>,
    open: u64,
}

impl Order {
    /// Checks the puts that have completed since the last call.
    pub fn step(&mut self, history: &History) -> Result<(), String> {
        for put in history.puts.iter().skip(self.open as usize) {
            let Some((_, how)) = &put.end else {
                continue;
            };
            if self.checked.insert(put.number, ()).is_some() {
                continue;
            }
            let Put::Acknowledged { stamp, fallback } = how else {
                continue;
            };
            if let Some(other) = self.seen.insert(*stamp, put.number) {
                return Err(format!(
                    "puts {other} and {} share the timestamp {stamp}",
                    put.number
                ));
            }
            check_given_up(history, put, *stamp)?;
            if *fallback {
                continue;
            }
            let earlier = history.puts.iter().filter(|e| e.key == put.key);
            for earlier in earlier {
                if let Some((
                    at,
                    Put::Acknowledged {
                        stamp: before,
                        fallback: false,
                    },
                )) = &earlier.end
                    && *at < put.began_ms
                    && before >= stamp
                {
                    return Err(format!(
                        "put {} of {} has timestamp {stamp}, below put {} at {before} that was acknowledged before it began",
                        put.number, put.key, earlier.number
                    ));
                }
            }
        }
        while self.checked.remove(&self.open).is_some() {
            self.open += 1;
        }
        Ok(())
    }
}

/// Fails if `put`, which was stored with `stamp`, has replaced a put that was acknowledged after its
/// client had given it up and before its node read it.
fn check_given_up(history: &History, put: &PutRecord, stamp: Timestamp) -> Result<(), String> {
    let Some(read_ms) = put.read_late_ms else {
        return Ok(());
    };
    let is_replaced = |later: &&PutRecord| match &later.end {
        Some((at, Put::Acknowledged { stamp: other, .. })) => *at <= read_ms && *other < stamp,
        _ => false,
    };
    let later_puts = history.puts.iter().skip(put.number as usize + 1);
    match later_puts
        .filter(|later| later.key == put.key)
        .find(is_replaced)
    {
        Some(later) => Err(format!(
            "put {} of {} was given up, and has replaced the later put {}",
            put.number, put.key, later.number
        )),
        None => Ok(()),
    }
}
