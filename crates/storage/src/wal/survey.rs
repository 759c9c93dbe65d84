//! Reads the files of a WAL without changing them, and decides what is missing and what to replay.

use std::io;
use std::path::{Path, PathBuf};

use super::files::{self, Name};
use super::replay::{self, Segment};
use super::synced::Synced;

/// The contents of a WAL directory.
pub(crate) struct Survey {
    dir: PathBuf,
    /// The files that are named like unretired segments, in order.
    segments: Vec<Segment>,
    synced: Synced,
    /// The last retired segment according to the spare files; 0 if they prove none.
    retired: u64,
    next_number: u64,
}

/// The treatment of a file that is named like a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Replay it up to its first invalid record, if any, and retire it.
    Intact,
    /// Replay all of its intact records, and quarantine it.
    Damaged,
    /// Move it out of the way: it is no segment, or one that was retired long ago.
    Stray,
}

/// The steps that recover a WAL.
pub(super) struct Plan {
    pub(super) segments: Vec<(Name, Verdict)>,
    /// Describes the missing synced writes.
    pub(super) losses: Vec<String>,
    /// The last segment that the engine contains, or that is accepted as lost.
    pub(super) stored: u64,
}

impl Survey {
    /// Reads the WAL in `dir`, which must exist.
    pub(crate) fn read(dir: &Path) -> io::Result<Survey> {
        let names = files::unretired(dir)?.into_iter();
        let segments = names.map(|name| replay::scan(dir, name));
        Ok(Survey {
            dir: dir.to_owned(),
            segments: segments.collect::<io::Result<_>>()?,
            synced: Synced::read(dir),
            retired: replay::last_retired(dir)?,
            next_number: files::next_number(dir)?,
        })
    }

    /// Returns whether any segment has a record.
    pub(crate) fn has_records(&self) -> bool {
        self.segments.iter().any(Segment::has_records)
    }

    /// Describes the missing synced writes, if `engine` contains the segments up to `stored`.
    pub(crate) fn losses(&self, stored: u64, engine: &str) -> Vec<String> {
        self.plan(stored, engine).losses
    }

    pub(super) fn plan(&self, stored: u64, engine: &str) -> Plan {
        // After a crash during recovery, the segments up to `stored` are replayed once more. An older
        // one without them would bring overwritten values back.
        let has_stored = (self.segments.iter()).any(|it| it.has_records() && it.number() == stored);
        let is_stale = |it: &Segment| it.before.is_some() && it.number() < stored && !has_stored;
        let live: Vec<&Segment> = (self.segments.iter())
            .filter(|it| it.has_records() && !is_stale(it))
            .collect();
        let mut plan = Plan {
            segments: Vec::new(),
            losses: Vec::new(),
            stored,
        };
        for segment in &self.segments {
            let is_recorded = self.recorded(segment.number()) == Some(segment.name);
            let verdict = if is_stale(segment) {
                Verdict::Stray
            } else if self.is_damaged(segment, &live, stored) {
                let (number, path) = (segment.number(), segment.name.path(&self.dir));
                plan.losses.push(format!(
                    "WAL segment {number} ({}) is corrupt or truncated after byte {}: synced writes cannot be read",
                    path.display(),
                    segment.valid_bytes
                ));
                plan.stored = plan.stored.max(number);
                Verdict::Damaged
            } else if segment.is_foreign && !is_recorded {
                Verdict::Stray
            } else {
                Verdict::Intact
            };
            plan.segments.push((segment.name, verdict));
        }
        if self.retired > stored {
            plan.losses.push(format!(
                "the engine had synced WAL segment {} but {engine} now contains only segments up to {stored}",
                self.retired
            ));
            plan.stored = plan.stored.max(self.retired);
        }
        let is_accounted_for = |number: u64| {
            let mut segments = plan.segments.iter();
            number <= stored.max(self.retired)
                || live.iter().any(|it| it.number() == number)
                || segments.any(|it| it.0.number == number && it.1 == Verdict::Damaged)
        };
        let required = live.iter().filter_map(|it| it.before);
        let required = required.chain(self.required());
        if let Some(number) = required.filter(|number| !is_accounted_for(*number)).max() {
            let path = match self.recorded(number) {
                Some(name) => name.path(&self.dir),
                None => self.dir.join(format!("{number}.*.log")),
            };
            plan.losses.push(format!(
                "the engine had synced WAL segment {number}, or {} is missing: {engine} contains only segments up to {stored}",
                path.display()
            ));
            plan.stored = plan.stored.max(number);
        }
        plan
    }

    /// Returns the name of a segment according to the file `synced`.
    fn recorded(&self, number: u64) -> Option<Name> {
        let mut names = [self.synced.previous.name, self.synced.current.name].into_iter();
        names.find(|name| name.number == number && name.nonce != 0)
    }

    /// Returns the segments that must be in the WAL or the engine according to the file `synced`.
    fn required(&self) -> impl Iterator<Item = u64> {
        let Synced { previous, current } = self.synced;
        // An empty segment is retired without reaching the engine, but leaves a file.
        let may_be_empty = current.bytes == 0 && current.name.number < self.next_number;
        let current = (!may_be_empty).then_some(current.name.number);
        current.into_iter().chain([previous.name.number])
    }

    /// Returns whether synced records of `segment` are unreadable. `live` has the segments to replay.
    fn is_damaged(&self, segment: &Segment, live: &[&Segment], stored: u64) -> bool {
        let number = segment.number();
        let is_elsewhere = number <= stored || live.iter().any(|it| it.number() == number);
        if !segment.has_records() && is_elsewhere {
            return false;
        }
        let marks = live.iter().filter_map(|it| it.marks.get(&number).copied());
        let positions = [self.synced.previous, self.synced.current].into_iter();
        let positions = positions.filter(|it| it.name == segment.name);
        let mut synced_bytes = marks.chain(positions.map(|it| it.bytes));
        // A segment is synced before the next one starts, so a gap in it is corruption.
        let is_complete = live.last().is_some_and(|last| last.number() > number);
        synced_bytes.any(|bytes| segment.valid_bytes < bytes) || is_complete && segment.has_gap
    }
}
