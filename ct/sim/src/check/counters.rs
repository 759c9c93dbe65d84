//! Invariant 19: a CRDT counter loses no acknowledged increment and applies none twice. After
//! convergence its value is the sum of the acknowledged increments and of some of those with an
//! unknown outcome. A delete or flush may remove the increments that did not begin after it, and
//! those of a node that was cut off from it.

use std::collections::BTreeSet;

use crate::collections::CollectionOutcome;
use crate::history::FlushRecord;

/// How long a delete without a reply may still take effect.
const OPEN_MS: u64 = 10_000;
/// The maximum difference between two clocks in runs with long partitions.
const SKEW_MS: u64 = 10;

/// An operation on a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CounterOp {
    key: u32,
    /// The increment, or `None` for a delete.
    more: Option<u8>,
    began_ms: u64,
    /// The start of the long partition in which the operation began, or 0.
    split_ms: u64,
    fate: CollectionOutcome,
    /// The completion time, or `None` while in flight.
    ended_ms: Option<u64>,
}

/// All client operations on counters.
#[derive(Debug, Default)]
pub struct Counts {
    deeds: Vec<CounterOp>,
    /// The number of reads in flight.
    pub reads: usize,
    /// The results of the final reads: key, node and value.
    pub read: Vec<(u32, String, i64)>,
}

impl Counts {
    /// Records the start of an increment, or of a delete if `more` is `None`. Returns its index.
    pub fn begins(&mut self, key: u32, more: Option<u8>, began_ms: u64) -> usize {
        self.deeds.push(CounterOp {
            key,
            more,
            began_ms,
            split_ms: 0,
            fate: CollectionOutcome::Unknown,
            ended_ms: None,
        });
        self.deeds.len() - 1
    }

    /// Records that an operation began during a partition that has lasted since `split_ms`.
    pub fn in_split(&mut self, number: usize, split_ms: u64) {
        self.deeds[number].split_ms = split_ms;
    }

    /// Records the outcome of an operation.
    pub fn ends(&mut self, number: usize, now_ms: u64, fate: CollectionOutcome) {
        let deed = &mut self.deeds[number];
        (deed.fate, deed.ended_ms) = (fate, Some(now_ms));
    }

    /// Returns the minimum and maximum final value of a counter.
    fn bounds(&self, key: u32, flushes: &[FlushRecord]) -> (i64, i64) {
        let deeds = || self.deeds.iter().filter(move |deed| deed.key == key);
        // The time after which a new increment is certainly not removed by this delete.
        let open_ms = |deed: &CounterOp| match deed.fate {
            CollectionOutcome::Nothing => 0,
            CollectionOutcome::Done { fallback: false } => deed.ended_ms.unwrap_or(u64::MAX),
            // A node that increments later may miss this delete.
            CollectionOutcome::Done { fallback: true } => u64::MAX,
            CollectionOutcome::Unknown => deed.began_ms + OPEN_MS,
        };
        let deleted = deeds().filter(|deed| deed.more.is_none()).map(open_ms);
        let flushed = flushes.iter();
        let flushed = flushed.map(|flush| flush.acknowledged.map_or(u64::MAX, |(at, _)| at));
        let safe_ms = deleted.chain(flushed).max().unwrap_or(0);
        let sum = |is_counted: &dyn Fn(&CounterOp) -> bool| {
            let counted = deeds().filter(|deed| is_counted(deed));
            counted.filter_map(|deed| deed.more).map(i64::from).sum()
        };
        let least = sum(&|deed| match deed.fate {
            CollectionOutcome::Done { fallback: false } => deed.began_ms > safe_ms,
            CollectionOutcome::Done { fallback: true } => {
                safe_ms == 0 || deed.split_ms.saturating_sub(SKEW_MS) > safe_ms
            }
            _ => false,
        });
        (least, sum(&|deed| deed.fate != CollectionOutcome::Nothing))
    }

    /// Returns every value that a counter may have. `None` if a delete may have affected it.
    fn exact_values(&self, key: u32) -> Option<BTreeSet<i64>> {
        let mut values = BTreeSet::from([0]);
        let ops = self.deeds.iter().filter(|op| op.key == key);
        for op in ops.filter(|op| op.fate != CollectionOutcome::Nothing) {
            let by = i64::from(op.more?);
            let applied: BTreeSet<i64> = values.iter().map(|value| value + by).collect();
            if op.fate != CollectionOutcome::Unknown {
                values.clear();
            }
            values.extend(applied);
        }
        Some(values)
    }

    /// Returns whether a final read is checked only against bounds, because of a delete or a flush.
    pub(crate) fn has_inexact_read(&self, flushes: &[FlushRecord]) -> bool {
        let mut reads = self.read.iter();
        reads.any(|(key, ..)| !flushes.is_empty() || self.exact_values(*key).is_none())
    }

    /// Checks the final reads. Lost increments are allowed if `excused` is set, because the run
    /// lost more disks than the guarantees tolerate.
    pub fn judge(&self, flushes: &[FlushRecord], excused: bool) -> Result<(), String> {
        for (key, node, number) in &self.read {
            let (least, most) = self.bounds(*key, flushes);
            if *number > most || (*number < least && !excused) {
                return Err(format!(
                    "{node} reads c{key} as {number}, expected {least} to {most}"
                ));
            }
            let exact = self.exact_values(*key);
            if !excused && flushes.is_empty() && exact.is_some_and(|it| !it.contains(number)) {
                return Err(format!(
                    "{node} reads c{key} as {number}, which no set of its increments adds up to"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_duplicated_increments_are_caught() {
        let done = CollectionOutcome::Done { fallback: false };
        let judged = |deeds: &[(Option<u8>, CollectionOutcome)], number| {
            let mut counts = Counts::default();
            for (at, (more, fate)) in (1..).zip(deeds) {
                let deed = counts.begins(1, *more, at * 10);
                counts.ends(deed, at * 10 + 1, *fate);
            }
            counts.read.push((1, "n1".to_owned(), number));
            counts.judge(&[], false).is_ok()
        };
        let counted = [
            (Some(2), done),
            (Some(3), CollectionOutcome::Unknown),
            (Some(4), CollectionOutcome::Nothing),
        ];
        assert_eq!(
            [1, 2, 3, 5, 6].map(|number| judged(&counted, number)),
            [false, true, false, true, false]
        );
        let anew = [(Some(2), done), (None, done), (Some(3), done)];
        assert_eq!([2, 3].map(|number| judged(&anew, number)), [false, true]);
    }
}
