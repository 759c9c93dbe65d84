//! Finds the times at which the log of a quorum keyspace lacked acknowledged writes.

use rkv_changes::quorum::{Batch, STALL_MS};

use super::{History, Plan};
use crate::error::Result;
use crate::names::{ChainId, SegmentId};
use crate::object;

/// The Unix time of a record, the time up to which the earlier records have all writes, and whether
/// it changes data.
pub(super) type Times = (u64, u64, bool);

impl History<'_> {
    /// Returns the time from which a plan may lack writes, if the export had stalled by its time.
    pub async fn incomplete_from_ms(&self, plan: &Plan) -> Result<Option<u64>> {
        if !plan.keyspace().is_quorum() {
            return Ok(None);
        }
        let Some((logged_ms, complete_ms, _)) = self.nearest_record(plan).await? else {
            return Ok(None);
        };
        // A base has the writes from before its start, whether or not they were logged.
        let complete_ms = complete_ms.max(plan.base.started_ms());
        let lag_ms = logged_ms.min(plan.at_ms).saturating_sub(complete_ms);
        let may_lack_writes = lag_ms > STALL_MS && !self.caught_up_unchanged(plan).await?;
        Ok(may_lack_writes.then_some(complete_ms))
    }

    /// Returns whether the log became complete up to the plan's time without a further change, as it
    /// does after an idle cluster was down. Only an unbroken run of segments can show that.
    async fn caught_up_unchanged(&self, plan: &Plan) -> Result<bool> {
        let chain = self.chains.iter().find(|it| it.0.id == plan.chain);
        let mut run = plan.segments.clone();
        for segment in chain.into_iter().flat_map(|it| it.1.keys()) {
            if run.last().is_some_and(|it| it.through == segment.after) {
                run.push(*segment);
            }
        }
        run.retain(|it| !it.is_idle && it.unix_ms >= plan.at_ms);
        for segment in &run {
            let times = match self.times(&plan.chain, segment).await {
                Err(error) if error.is_damage() => break,
                result => result?,
            };
            for (logged_ms, complete_ms, changes_data) in times {
                if complete_ms >= plan.at_ms {
                    return Ok(true);
                } else if changes_data && logged_ms >= plan.at_ms {
                    return Ok(false);
                }
            }
        }
        Ok(false)
    }

    /// Returns the first record that the plan leaves out, or else its last one. A stalled log gets
    /// a record every second, so it has been idle since a last record that shows no stall.
    async fn nearest_record(&self, plan: &Plan) -> Result<Option<Times>> {
        let chain = self.chains.iter().find(|it| it.0.id == plan.chain);
        let mut later = Vec::from_iter(chain.into_iter().flat_map(|it| it.1.keys()));
        later.retain(|it| !it.is_idle && it.unix_ms >= plan.at_ms);
        let mut last = None;
        for segment in later {
            let times = match self.times(&plan.chain, segment).await {
                // Damage after a time does not prevent its restore.
                Err(error) if error.is_damage() => break,
                result => result?,
            };
            if let Some(next) = times.iter().find(|it| it.0 >= plan.at_ms) {
                return Ok(Some(*next));
            }
            last = last.max(times.last().copied());
        }
        match plan.segments.iter().rfind(|it| !it.is_idle) {
            Some(segment) if last.is_none() => Ok(self.times(&plan.chain, segment).await?.pop()),
            _ => Ok(last),
        }
    }

    pub(super) async fn times(&self, chain: &ChainId, segment: &SegmentId) -> Result<Vec<Times>> {
        let decode = |payload| {
            let records = object::decode_records(payload)?.into_iter();
            records
                .map(|it| {
                    let Batch { info, entries } = Batch::of_record(&it).ok()?;
                    let changes_data = info.flushes || !entries.is_empty();
                    Some((it.unix_ms().ok()?, info.complete_ms, changes_data))
                })
                .collect()
        };
        let name = chain.segment(segment);
        Ok(object::read(self.verifier.store, &name, decode).await?.0)
    }
}
