//! Promise 19: a number that several nodes count loses no count that was acknowledged, and has none twice. Once all has settled it lies between
//! the acknowledged ones and these with those of which nobody knows.

use crate::collections::Fate;
use crate::history::FlushRecord;

/// How long a deletion that nobody answered may still take effect.
const OPEN_MS: u64 = 10_000;

/// What was done to a number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deed {
    key: u32,
    /// What was added; none: it was deleted.
    more: Option<u8>,
    began_ms: u64,
    fate: Fate,
    /// Whether nobody waits for its answer any more.
    ended_ms: Option<u64>,
}

/// All that clients did with numbers.
#[derive(Debug, Default)]
pub struct Counts {
    deeds: Vec<Deed>,
    /// Reads that have begun and not ended.
    pub reads: usize,
    /// What was read at the end: of which key, where, and the number.
    pub read: Vec<(u32, String, i64)>,
}

impl Counts {
    /// Something is done to a number: its place among all deeds.
    pub fn begins(&mut self, key: u32, more: Option<u8>, began_ms: u64) -> usize {
        self.deeds.push(Deed {
            key,
            more,
            began_ms,
            fate: Fate::Unknown,
            ended_ms: None,
        });
        self.deeds.len() - 1
    }

    /// It ended.
    pub fn ends(&mut self, number: usize, now_ms: u64, fate: Fate) {
        let deed = &mut self.deeds[number];
        (deed.fate, deed.ended_ms) = (fate, Some(now_ms));
    }

    /// The least and the most that a number can be in the end.
    fn bounds(&self, key: u32, flushes: &[FlushRecord]) -> (i64, i64) {
        let deeds = || self.deeds.iter().filter(move |deed| deed.key == key);
        // What began later than this is surely not deleted.
        let open_ms = |deed: &Deed| match deed.fate {
            Fate::Nothing => 0,
            Fate::Done { fallback: false } => deed.ended_ms.unwrap_or(u64::MAX),
            // Whoever counts may miss it.
            Fate::Done { fallback: true } => u64::MAX,
            Fate::Unknown => deed.began_ms + OPEN_MS,
        };
        let deleted = deeds().filter(|deed| deed.more.is_none()).map(open_ms);
        let flushed = flushes.iter();
        let flushed = flushed.map(|flush| flush.acknowledged.map_or(u64::MAX, |(at, _)| at));
        let safe_ms = deleted.chain(flushed).max().unwrap_or(0);
        let sum = |is_counted: &dyn Fn(&Deed) -> bool| {
            let counted = deeds().filter(|deed| is_counted(deed));
            counted.filter_map(|deed| deed.more).map(i64::from).sum()
        };
        let least = sum(&|deed| matches!(deed.fate, Fate::Done { .. }) && deed.began_ms > safe_ms);
        (least, sum(&|deed| deed.fate != Fate::Nothing))
    }

    /// Judges what was read at the end; `excused`: more was lost than promises speak of.
    pub fn judge(&self, flushes: &[FlushRecord], excused: bool) -> Result<(), String> {
        for (key, node, number) in &self.read {
            let (least, most) = self.bounds(*key, flushes);
            if *number > most || (*number < least && !excused) {
                return Err(format!(
                    "{node} reads c{key} as {number}, and it is {least} to {most}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: the check lets a number pass that has lost a count, or has one twice.
    #[test]
    fn a_number_lies_between_what_was_and_what_may_have_been_counted() {
        let done = Fate::Done { fallback: false };
        let judged = |deeds: &[(Option<u8>, Fate)], number| {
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
            (Some(3), Fate::Unknown),
            (Some(4), Fate::Nothing),
        ];
        assert_eq!(
            [1, 2, 5, 6].map(|number| judged(&counted, number)),
            [false, true, true, false]
        );
        let anew = [(Some(2), done), (None, done), (Some(3), done)];
        assert_eq!([2, 3].map(|number| judged(&anew, number)), [false, true]);
    }
}
