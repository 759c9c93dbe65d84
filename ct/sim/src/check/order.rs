//! Invariant 7: timestamps are unique, and a put that begins after another was acknowledged gets a
//! higher timestamp, regardless of the clocks, unless a fallback voted.

use std::collections::BTreeMap;

use rkv_quorum::clock::Timestamp;

use crate::history::{History, Put};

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
