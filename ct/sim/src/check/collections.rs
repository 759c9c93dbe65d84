//! Invariant 18: a read of a hash reflects the writes to it. It returns no field that was
//! overwritten or deleted, alone or with its key, before the read began. It misses an acknowledged
//! field only if some operation may have removed it. So no part of a hash survives a DEL. No read
//! returns a write that is reported as not applied, before or after that report.
//!
//! If a fallback voted, quorums need not intersect. Such a write is treated like one with an
//! unknown outcome: reads may miss it, and it may take effect late.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::{Change, CollectionOp, CollectionOutcome, CollectionRead, Collections};
use crate::history::FlushRecord;

/// How long a write without a reply may still take effect: the timeouts of its read and its write,
/// plus message delays.
const OPEN_MS: u64 = 10_000;

/// Checks each completed read of a hash once.
#[derive(Debug, Default)]
pub struct Fields {
    judged: usize,
    /// The writes that reads have returned.
    seen: BTreeSet<u64>,
}

impl Fields {
    /// Checks the reads that have completed since the last call. `excused` is set if the run lost
    /// more disks than the guarantees tolerate.
    pub fn step(
        &mut self,
        all: &Collections,
        flushes: &[FlushRecord],
        excused: bool,
    ) -> Result<(), String> {
        for number in &all.ended[self.judged..] {
            self.judged += 1;
            let look = &all.looks[*number];
            if let Some((ended_ms, saw)) = &look.saw {
                judge(all, flushes, (look, *ended_ms, saw), excused)?;
                self.seen.extend(saw.values());
            }
            let mut seen = self.seen.iter().map(|it| &all.changes[*it as usize]);
            if let Some(write) = seen.find(|it| it.fate == CollectionOutcome::Nothing) {
                return Err(format!("{write:?} was read, but reported as not applied"));
            }
        }
        Ok(())
    }
}

fn judge(
    all: &Collections,
    flushes: &[FlushRecord],
    (look, ended_ms, saw): (&CollectionRead, u64, &BTreeMap<u8, u64>),
    excused: bool,
) -> Result<(), String> {
    let of_key = || all.changes.iter().filter(|it| it.key == look.key);
    for (field, number) in saw {
        let written = all.changes.get(*number as usize);
        let is_it = |it: &&Change| it.key == look.key && it.deed == CollectionOp::Set(*field);
        let Some(written) = written.filter(is_it) else {
            return Err(format!("{look:?}: {number} was never written to {field}"));
        };
        if written.began_ms > ended_ms {
            return Err(format!("{look:?} sees {written:?}, which began later"));
        }
    }
    if excused {
        return Ok(());
    }
    for (field, number) in saw {
        let written = &all.changes[*number as usize];
        let last_ms = latest_effect_ms(written);
        let replaces = |it: &&Change| {
            let is_done = it.fate == CollectionOutcome::Done { fallback: false }
                && it.ended_ms < look.began_ms;
            is_done && it.began_ms > last_ms && touches(it.deed, *field)
        };
        if let Some(later) = of_key().find(replaces) {
            return Err(format!("{look:?} sees {written:?} despite {later:?}"));
        }
        let is_flushed = |flush: &&FlushRecord| {
            let done = flush.acknowledged.is_some_and(|(at, _)| at < look.began_ms);
            done && flush.began_ms > last_ms
        };
        if let Some(flush) = flushes.iter().find(is_flushed) {
            return Err(format!("{look:?} sees {written:?} despite {flush:?}"));
        }
    }
    let done = of_key().filter(|it| it.fate == CollectionOutcome::Done { fallback: false });
    for set in done.filter(|it| it.ended_ms < look.began_ms) {
        let CollectionOp::Set(field) = set.deed else {
            continue;
        };
        if saw.contains_key(&field) {
            continue;
        }
        // Find a delete that may have taken effect after the HSET began.
        let takes = |it: &&Change| {
            let may = it.fate != CollectionOutcome::Nothing && it.began_ms <= ended_ms;
            let is_killer = !matches!(it.deed, CollectionOp::Set(_)) && touches(it.deed, field);
            may && is_killer && latest_effect_ms(it) >= set.began_ms
        };
        let flushed = |flush: &&FlushRecord| {
            let open_ms = flush.acknowledged.map_or(u64::MAX, |(at, _)| at);
            flush.began_ms <= ended_ms && open_ms >= set.began_ms
        };
        if !of_key().any(|it| takes(&it)) && !flushes.iter().any(|it| flushed(&it)) {
            return Err(format!("{look:?} misses {set:?}"));
        }
    }
    Ok(())
}

/// Returns the latest time at which a write may take effect.
fn latest_effect_ms(write: &Change) -> u64 {
    match write.fate {
        CollectionOutcome::Unknown | CollectionOutcome::Done { fallback: true } => {
            write.began_ms + OPEN_MS
        }
        _ => write.ended_ms,
    }
}

/// Returns whether an operation affects `field`.
fn touches(deed: CollectionOp, field: u8) -> bool {
    match deed {
        CollectionOp::Set(of) | CollectionOp::Remove(of) => of == field,
        CollectionOp::Delete => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a read at 100 s against writes, each given with its start and end time.
    fn seen(told: &[(CollectionOp, u64, u64)], saw: &[(u8, u64)]) -> Result<(), String> {
        let mut all = Collections::default();
        for (deed, began_ms, ended_ms) in told {
            let number = all.begins("h", *deed, *began_ms);
            if *ended_ms < u64::MAX {
                all.ends(
                    number,
                    *ended_ms,
                    CollectionOutcome::Done { fallback: false },
                );
            }
        }
        let look = all.looks_begin("h", 100_000);
        all.looks_end(look, 100_001, Some(saw.iter().copied().collect()));
        Fields::default().step(&all, &[], false)
    }

    #[test]
    fn write_that_was_read_must_not_be_reported_as_not_applied() {
        let mut all = Collections::default();
        let write = all.begins("h", CollectionOp::Set(1), 1);
        let (mut fields, first) = (Fields::default(), all.looks_begin("h", 2));
        all.looks_end(first, 3, Some([(1, 0)].into()));
        assert_eq!(fields.step(&all, &[], true), Ok(()));
        all.ends(write, 4, CollectionOutcome::Nothing);
        let second = all.looks_begin("h", 5);
        all.looks_end(second, 6, None);
        assert!(fields.step(&all, &[], true).is_err());
    }

    #[test]
    fn lost_and_resurrected_fields_are_caught() {
        use CollectionOp::{Delete, Remove, Set};
        let one = (Set(1), 1, 2);
        assert!(seen(&[one], &[(1, 0)]).is_ok());
        assert!(seen(&[one], &[]).is_err(), "lost");
        assert!(
            seen(&[one, (Set(1), 3, 4)], &[(1, 0)]).is_err(),
            "overwritten"
        );
        assert!(
            seen(&[one, (Set(1), 2, 4)], &[(1, 0)]).is_ok(),
            "concurrent"
        );
        assert!(seen(&[one, (Remove(1), 3, 4)], &[(1, 0)]).is_err());
        assert!(seen(&[one, (Remove(2), 3, 4)], &[]).is_err());
        assert!(seen(&[one, (Delete, 3, 4), (Set(2), 5, 6)], &[(1, 0), (2, 2)]).is_err());
        assert!(seen(&[one, (Delete, 3, 4), (Set(2), 5, 6)], &[(2, 2)]).is_ok());
        assert!(seen(&[(Delete, 1, u64::MAX), (Set(2), 3_000, 3_001)], &[]).is_ok());
        assert!(seen(&[(Delete, 1, u64::MAX), (Set(2), 19_000, 19_001)], &[]).is_err());
        assert!(seen(&[one], &[(2, 0)]).is_err(), "another field");
    }
}
