//! Promise 18: what is read of a hash is what was written to it. No field is seen that was overwritten or deleted, by itself or with
//! its key, before it was looked for, and an acknowledged field is missing only where something may have taken it. So after a
//! DEL there is never a hash of which a rest lives on.
//!
//! Where a fallback voted, quorums need not meet: then only what was never written may not be seen.

use std::collections::BTreeMap;

use crate::collections::{Change, Collections, Deed, Fate, Look};
use crate::history::FlushRecord;

/// How long a write that nobody answered may still be stamped: the time of its read and its own, and that of what is on its way.
const OPEN_MS: u64 = 10_000;

/// Looks at what was seen since the last time.
#[derive(Debug, Default)]
pub struct Fields {
    judged: usize,
}

impl Fields {
    /// Judges the looks that have ended; `excused`: more was lost than promises speak of.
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
            }
        }
        Ok(())
    }
}

fn judge(
    all: &Collections,
    flushes: &[FlushRecord],
    (look, ended_ms, saw): (&Look, u64, &BTreeMap<u8, u64>),
    excused: bool,
) -> Result<(), String> {
    let of_key = || all.changes.iter().filter(|it| it.key == look.key);
    for (field, number) in saw {
        let written = all.changes.get(*number as usize);
        let is_it = |it: &&Change| it.key == look.key && it.deed == Deed::Set(*field);
        let Some(written) = written.filter(is_it) else {
            return Err(format!("{look:?}: nobody wrote {number} to {field}"));
        };
        if written.began_ms > ended_ms {
            return Err(format!("{look:?} sees {written:?}, which was to come"));
        }
    }
    let has_fallback = of_key().any(|it| it.fate == Fate::Done { fallback: true });
    if excused || has_fallback {
        return Ok(());
    }
    for (field, number) in saw {
        let written = &all.changes[*number as usize];
        let last_ms = match written.fate {
            Fate::Unknown => written.began_ms + OPEN_MS,
            _ => written.ended_ms,
        };
        let replaces = |it: &&Change| {
            let is_done = it.fate == Fate::Done { fallback: false } && it.ended_ms < look.began_ms;
            is_done && it.began_ms > last_ms && touches(it.deed, *field)
        };
        if let Some(later) = of_key().find(replaces) {
            return Err(format!("{look:?} sees {written:?} behind {later:?}"));
        }
        let is_flushed = |flush: &&FlushRecord| {
            let done = flush.acknowledged.is_some_and(|(at, _)| at < look.began_ms);
            done && flush.began_ms > last_ms
        };
        if let Some(flush) = flushes.iter().find(is_flushed) {
            return Err(format!("{look:?} sees {written:?} behind {flush:?}"));
        }
    }
    let done = of_key().filter(|it| matches!(it.fate, Fate::Done { .. }));
    for set in done.filter(|it| it.ended_ms < look.began_ms) {
        let Deed::Set(field) = set.deed else {
            continue;
        };
        if saw.contains_key(&field) {
            continue;
        }
        // Whatever may have taken effect since it began.
        let takes = |it: &&Change| {
            let may = it.fate != Fate::Nothing && it.began_ms <= ended_ms;
            let open_ms = match it.fate {
                Fate::Unknown => it.began_ms + OPEN_MS,
                _ => it.ended_ms,
            };
            let is_killer = !matches!(it.deed, Deed::Set(_)) && touches(it.deed, field);
            may && is_killer && open_ms >= set.began_ms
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

/// Whether a change is about this field.
fn touches(deed: Deed, field: u8) -> bool {
    match deed {
        Deed::Set(of) | Deed::Remove(of) => of == field,
        Deed::Delete => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each change with its beginning and its end, and what is seen at 100.
    fn seen(told: &[(Deed, u64, u64)], saw: &[(u8, u64)]) -> Result<(), String> {
        let mut all = Collections::default();
        for (deed, began_ms, ended_ms) in told {
            let number = all.begins("h", *deed, *began_ms);
            if *ended_ms < u64::MAX {
                all.ends(number, *ended_ms, Fate::Done { fallback: false });
            }
        }
        let look = all.looks_begin("h", 100_000);
        all.looks_end(look, 100_001, Some(saw.iter().copied().collect()));
        Fields::default().step(&all, &[], false)
    }

    /// Lost without it: the check lets a field pass that came back, or one that was lost.
    #[test]
    fn fields_are_as_they_were_written() {
        use Deed::{Delete, Remove, Set};
        let one = (Set(1), 1, 2);
        assert!(seen(&[one], &[(1, 0)]).is_ok());
        assert!(seen(&[one], &[]).is_err(), "lost");
        assert!(
            seen(&[one, (Set(1), 3, 4)], &[(1, 0)]).is_err(),
            "overwritten"
        );
        assert!(seen(&[one, (Set(1), 2, 4)], &[(1, 0)]).is_ok(), "at once");
        assert!(seen(&[one, (Remove(1), 3, 4)], &[(1, 0)]).is_err());
        assert!(seen(&[one, (Remove(2), 3, 4)], &[]).is_err());
        assert!(seen(&[one, (Delete, 3, 4), (Set(2), 5, 6)], &[(1, 0), (2, 2)]).is_err());
        assert!(seen(&[one, (Delete, 3, 4), (Set(2), 5, 6)], &[(2, 2)]).is_ok());
        assert!(seen(&[(Delete, 1, u64::MAX), (Set(2), 3_000, 3_001)], &[]).is_ok());
        assert!(seen(&[(Delete, 1, u64::MAX), (Set(2), 19_000, 19_001)], &[]).is_err());
        assert!(seen(&[one], &[(2, 0)]).is_err(), "another field");
    }
}
