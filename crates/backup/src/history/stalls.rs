//! Lists the periods for which [`History::incomplete_from_ms`] warns, in one pass over the log.

use rkv_changes::quorum::STALL_MS;

use super::History;
use super::completeness::Times;
use crate::chain::{Chain, Segments};
use crate::error::Result;

/// An inclusive range of Unix times.
type Period = (u64, u64);

/// Finds the stalls in the records of one chain.
#[derive(Default)]
struct StallFinder {
    stalls: Vec<Period>,
    /// The stalls since the last change. They delayed no write if the log catches up before the next.
    pending: Vec<Period>,
    /// The first time after the previous record.
    next_ms: u64,
    is_stalled: bool,
}

/// Appends a period unless it is empty, and joins it to an adjacent one.
fn append(periods: &mut Vec<Period>, (from_ms, to_ms): Period) {
    match periods.last_mut() {
        _ if from_ms > to_ms => {}
        Some(last) if last.1.saturating_add(1) >= from_ms => last.1 = to_ms,
        _ => periods.push((from_ms, to_ms)),
    }
}

impl StallFinder {
    fn add(&mut self, (logged_ms, complete_ms, changes_data): Times) {
        self.pending.retain_mut(|(from_ms, to_ms)| {
            *from_ms = complete_ms.saturating_add(1).max(*from_ms);
            from_ms <= to_ms
        });
        let stalled_ms = complete_ms.saturating_add(STALL_MS + 1);
        append(&mut self.pending, (stalled_ms.max(self.next_ms), logged_ms));
        self.is_stalled = stalled_ms <= logged_ms;
        self.next_ms = logged_ms.saturating_add(1);
        if changes_data {
            self.confirm();
        }
    }

    fn confirm(&mut self) {
        for period in self.pending.drain(..) {
            append(&mut self.stalls, period);
        }
    }

    fn finish(mut self, end_ms: u64) -> Vec<Period> {
        if self.is_stalled {
            append(&mut self.pending, (self.next_ms, end_ms));
        }
        self.confirm();
        self.stalls
    }
}

impl History<'_> {
    /// Returns the inclusive periods whose restore may lack acknowledged writes, in order.
    #[doc(hidden)]
    pub async fn stalls(&mut self) -> Result<Vec<(u64, u64)>> {
        let mut stalls = Vec::new();
        for (chain, segments) in &self.chains {
            for base in &chain.bases {
                if let Some((manifest, _)) = self.verifier.base(&chain.id, base).await? {
                    if manifest.keyspace.is_quorum() {
                        stalls.extend(self.stalls_of(chain, segments).await?);
                    }
                    break;
                }
            }
        }
        stalls.sort_unstable();
        Ok(stalls)
    }

    /// Like [`History::ranges`], without the result of [`History::stalls`].
    #[doc(hidden)]
    pub fn ranges_without(&self, stalls: &[(u64, u64)]) -> Vec<(u64, u64)> {
        let mut ranges = Vec::new();
        for (mut from_ms, to_ms) in self.ranges() {
            for (start_ms, end_ms) in stalls {
                ranges.push((from_ms, to_ms.min(start_ms.saturating_sub(1))));
                from_ms = from_ms.max(end_ms.saturating_add(1));
            }
            ranges.push((from_ms, to_ms));
        }
        ranges.retain(|(from_ms, to_ms)| from_ms <= to_ms);
        ranges
    }

    async fn stalls_of(&self, chain: &Chain, segments: &Segments) -> Result<Vec<Period>> {
        let (Some(base), Some((first_ms, last_ms))) = (chain.bases.first(), chain.span()) else {
            return Ok(Vec::new());
        };
        let mut finder = StallFinder {
            next_ms: first_ms,
            ..StallFinder::default()
        };
        for segment in segments.keys().filter(|segment| !segment.is_idle) {
            let times = match self.times(&chain.id, segment).await {
                // The verification reports it.
                Err(error) if error.is_damage() => continue,
                result => result?,
            };
            for (logged_ms, complete_ms, changes_data) in times {
                // Segments may overlap, or begin before the base.
                if logged_ms >= finder.next_ms.saturating_sub(1) {
                    finder.add((logged_ms, complete_ms.max(base.started_ms()), changes_data));
                }
            }
        }
        Ok(finder.finish(last_ms))
    }
}
