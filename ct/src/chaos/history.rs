//! The history of one key of a quorum keyspace, and the check of its reads.
//!
//! A read must see every write that was acknowledged before it began, unless a later write replaces
//! it. It must see no write that was reported as not applied. Other writes may be visible or not.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::clients::WriteOutcome;
use super::values::ValueType;

/// A write. Its number is its index in the history. Times count from the start of the run.
#[derive(Debug, Clone)]
pub struct Write {
    /// The client that sent it.
    pub client: usize,
    /// The Redis port that it was sent to.
    pub port: u16,
    /// The write whose element it removes, if it is a removal.
    pub removes: Option<usize>,
    /// A time before it was sent.
    pub start: Duration,
    /// A time after its reply, or `Duration::MAX`.
    pub end: Duration,
    /// Its outcome.
    pub outcome: WriteOutcome,
}

impl Write {
    fn is_acknowledged_before(&self, time: Duration) -> bool {
        self.outcome == WriteOutcome::Done && self.end < time
    }

    fn may_be_visible_to(&self, read: &Read) -> bool {
        !matches!(self.outcome, WriteOutcome::NotApplied(_)) && self.start <= read.end
    }
}

/// A successful read.
#[derive(Debug, Clone)]
pub struct Read {
    /// The Redis port that it was sent to.
    pub port: u16,
    /// The only write that it asked for, unless it read the whole key.
    pub only: Option<usize>,
    /// A time before it was sent.
    pub start: Duration,
    /// A time after its reply.
    pub end: Duration,
    /// The numbers of the writes that it saw.
    pub seen: BTreeSet<usize>,
}

/// The operations on one key.
#[derive(Debug, Clone)]
pub struct KeyHistory {
    /// The key's type.
    pub value_type: ValueType,
    /// The writes, by number.
    pub writes: Vec<Write>,
    /// The reads.
    pub reads: Vec<Read>,
}

impl KeyHistory {
    /// Returns why the writes do not permit `read`, if they do not. Two writes of a string count as
    /// concurrent unless more than `skew` separates them.
    pub fn violation(&self, read: &Read, skew: Duration) -> Option<String> {
        let is_string = self.value_type == ValueType::String;
        for &number in &read.seen {
            let write = self.writes.get(number);
            let Some(write) = write.filter(|it| it.removes.is_none() && it.may_be_visible_to(read))
            else {
                return Some(format!("saw write {number}, which was not applied"));
            };
            let replaces = |later: &Write| match is_string {
                true => write.is_acknowledged_before(later.start.saturating_sub(skew)),
                false => later.removes == Some(number),
            };
            let mut writes = self.writes.iter();
            if let Some(later) =
                writes.position(|it| it.is_acknowledged_before(read.start) && replaces(it))
            {
                return Some(format!("saw write {number}, which write {later} replaced"));
            }
        }
        let is_excused = |number: usize| {
            let removes = |it: &Write| it.removes == Some(number) && it.may_be_visible_to(read);
            read.seen.contains(&number)
                || read.only.is_some_and(|only| only != number)
                || (is_string && !read.seen.is_empty())
                || self.writes.iter().any(removes)
        };
        let (missed, _) = self.writes.iter().enumerate().find(|(number, write)| {
            write.removes.is_none()
                && write.is_acknowledged_before(read.start)
                && !is_excused(*number)
        })?;
        Some(format!("missed the acknowledged write {missed}"))
    }
}

impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [start, end] = [self.start, self.end].map(|it| it.as_secs_f64());
        write!(f, "{start:8.4} to {end:8.4} at port {}: read", self.port)?;
        if let Some(only) = self.only {
            write!(f, " of {only}")?;
        }
        write!(f, " saw {:?}", self.seen)
    }
}

impl fmt::Display for KeyHistory {
    /// Lists the operations by their start, with times in seconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::from_iter(self.reads.iter().map(|it| (it.start, it.to_string())));
        for (number, write) in self.writes.iter().enumerate() {
            let start = write.start.as_secs_f64();
            let end = match write.end {
                Duration::MAX => "no reply".to_owned(),
                end => format!("{:8.4}", end.as_secs_f64()),
            };
            let removal = write.removes.map(|it| format!(" removes {it}"));
            let line = format!(
                "{start:8.4} to {end} at port {}: write {number}{}: {:?}",
                write.port,
                removal.unwrap_or_default(),
                write.outcome
            );
            lines.push((write.start, line));
        }
        lines.sort();
        lines.iter().try_for_each(|(_, line)| writeln!(f, "{line}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a read from second 10 to 11 may see these writes. Write n lasts from second
    /// 2n to 2n + 1. It is acknowledged (`+`), not applied (`-`) or unknown (`?`), and removes write
    /// 0 if an `r` follows.
    fn permits(value_type: ValueType, writes: &str, seen: &[usize]) -> bool {
        let write = |(number, text): (u64, &str)| Write {
            client: 0,
            port: 0,
            removes: text.ends_with('r').then_some(0),
            start: Duration::from_secs(2 * number),
            end: Duration::from_secs(2 * number + 1),
            outcome: match &text[..1] {
                "+" => WriteOutcome::Done,
                "-" => WriteOutcome::NotApplied(String::new()),
                _ => WriteOutcome::Unknown(String::new()),
            },
        };
        let history = KeyHistory {
            value_type,
            writes: (0..).zip(writes.split(' ')).map(write).collect(),
            reads: Vec::new(),
        };
        let read = Read {
            port: 0,
            only: None,
            start: Duration::from_secs(10),
            end: Duration::from_secs(11),
            seen: seen.iter().copied().collect(),
        };
        history.violation(&read, Duration::ZERO).is_none()
    }

    #[test]
    fn read_sees_acknowledged_writes_and_no_rejected_ones() {
        let cases: [(&str, &[usize], bool); 12] = [
            ("+ + ?", &[0, 1], true),
            ("+ + ?", &[0, 1, 2], true),
            ("+ + ?", &[1, 2], false),
            ("+ -", &[0, 1], false),
            ("+", &[0, 1], false),
            ("+ +r", &[], true),
            ("+ +r", &[0], false),
            ("+ ?r", &[], true),
            ("+ ?r", &[0], true),
            ("+ -r", &[], false),
            ("- - - - - + +", &[], true),
            ("- - - - - + +", &[6], false),
        ];
        for (writes, seen, expected) in cases {
            let is_permitted = permits(ValueType::Set, writes, seen);
            assert_eq!(is_permitted, expected, "{writes}: {seen:?}");
        }
    }

    #[test]
    fn string_has_the_last_acknowledged_value_or_an_unknown_one() {
        for (seen, expected) in [(0, true), (1, false), (2, true), (3, false)] {
            assert_eq!(permits(ValueType::String, "? + + -", &[seen]), expected);
        }
        assert!(!permits(ValueType::String, "+", &[]));
    }
}
