//! The writes of a workload, and the values that they permit a read to return.
//!
//! **Invariant:** an acknowledged write takes effect before its reply, and a rejected one never
//! does. A write without a definite reply may take effect once, at any later time.

use std::fmt;

/// Numbers the writes of one history in the order in which they began.
pub(super) type WriteId = usize;

/// Stands for the state of each key before its first write.
pub(super) const INITIAL: WriteId = 0;

/// The writes for which memory is reserved, because growing the list delays requests.
const RESERVED_WRITES: usize = 1 << 22;

/// What the client has learned about a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    Rejected,
    Unknown,
}

impl Outcome {
    pub(super) fn of<T>(result: &rkv_client::Result<T>) -> Outcome {
        match result {
            Ok(_) => Outcome::Acknowledged,
            Err(error) if error.was_maybe_applied() => Outcome::Unknown,
            Err(_) => Outcome::Rejected,
        }
    }
}

/// A result of a read that the history does not permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anomaly {
    /// A key that must exist is missing.
    Missing,
    /// An acknowledged write has replaced the value.
    Stale,
    /// No write has given this value to the key.
    WrongValue,
    /// The value is that of a write that was reported as not applied.
    RejectedWrite,
    /// A deleted key exists.
    Resurrected,
    /// A counter lacks this many acknowledged increments.
    TooLow(u64),
    /// A counter exceeds all its possible increments by this much.
    TooHigh(u64),
}

impl Anomaly {
    /// Returns the kind under which a failed read is counted.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Anomaly::Missing => "missing",
            Anomaly::Stale => "stale",
            _ => "wrong_value",
        }
    }
}

/// The results of [`Anomaly::kind`].
pub(super) const ANOMALY_KINDS: [&str; 3] = ["missing", "stale", "wrong_value"];

impl fmt::Display for Anomaly {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Anomaly::Missing => write!(formatter, "is missing"),
            Anomaly::Stale => write!(formatter, "lacks its last acknowledged write"),
            Anomaly::WrongValue => write!(formatter, "has a value that was never written to it"),
            Anomaly::RejectedWrite => write!(formatter, "has the value of a rejected write"),
            Anomaly::Resurrected => write!(formatter, "exists although it was deleted"),
            Anomaly::TooLow(count) => write!(formatter, "lacks {count} acknowledged increments"),
            Anomaly::TooHigh(count) => write!(formatter, "has {count} increments too many"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum WriteState {
    /// In flight, or ended with an unknown outcome.
    Unresolved,
    /// The writes from `next` on began after the acknowledgement, so they replace this one.
    Acknowledged {
        next: WriteId,
    },
    Rejected,
}

#[derive(Debug, Clone, Copy)]
struct Write {
    key: usize,
    state: WriteState,
}

/// The history of keys whose last write wins.
#[derive(Debug)]
pub(super) struct Registers {
    /// Indexed by [`WriteId`].
    writes: Vec<Write>,
    /// For each key, the acknowledged write that began last.
    latest: Vec<WriteId>,
    /// The keys below this index exist from the start.
    loaded_keys: usize,
    acknowledged: u64,
}

impl Registers {
    pub(super) fn new(loaded_keys: usize) -> Registers {
        let mut writes = Vec::with_capacity(RESERVED_WRITES);
        writes.push(Write {
            key: 0,
            state: WriteState::Acknowledged { next: INITIAL + 1 },
        });
        Registers {
            writes,
            latest: vec![INITIAL; loaded_keys],
            loaded_keys,
            acknowledged: loaded_keys as u64,
        }
    }

    /// Returns the number of keys that may exist.
    pub(super) fn keys(&self) -> usize {
        self.latest.len()
    }

    /// Returns the number of acknowledged writes, including those of the initial load.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns the ID of the next write.
    pub(super) fn next_id(&self) -> WriteId {
        self.writes.len()
    }

    /// Records that a write is about to be sent.
    pub(super) fn begin(&mut self, key: usize) -> WriteId {
        if key >= self.latest.len() {
            self.latest.resize(key + 1, INITIAL);
        }
        let state = WriteState::Unresolved;
        self.writes.push(Write { key, state });
        self.writes.len() - 1
    }

    pub(super) fn end(&mut self, id: WriteId, outcome: Outcome) {
        let next = self.next_id();
        let write = &mut self.writes[id];
        match outcome {
            Outcome::Acknowledged => {
                write.state = WriteState::Acknowledged { next };
                self.latest[write.key] = id.max(self.latest[write.key]);
                self.acknowledged += 1;
            }
            Outcome::Rejected => write.state = WriteState::Rejected,
            Outcome::Unknown => {}
        }
    }

    /// Returns the write that a read of `key` must reflect if it begins now.
    pub(super) fn latest(&self, key: usize) -> WriteId {
        self.latest[key]
    }

    /// Checks a read that had to reflect `latest`, and has `found` the value of a write or none.
    pub(super) fn check(
        &self,
        key: usize,
        latest: WriteId,
        found: Option<WriteId>,
    ) -> Result<(), Anomaly> {
        let is_loaded = key < self.loaded_keys;
        let Some(id) = found else {
            return match is_loaded || latest != INITIAL {
                true => Err(Anomaly::Missing),
                false => Ok(()),
            };
        };
        let is_of_key = |write: &&Write| match id {
            INITIAL => is_loaded,
            _ => write.key == key,
        };
        let write = self.writes.get(id).filter(is_of_key);
        match write.ok_or(Anomaly::WrongValue)?.state {
            WriteState::Acknowledged { next } if next <= latest => Err(Anomaly::Stale),
            WriteState::Rejected => Err(Anomaly::RejectedWrite),
            _ => Ok(()),
        }
    }
}

/// The history of a counter that starts at 0, and is incremented by 1.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counter {
    pub(super) acknowledged: u64,
    unknown: u64,
}

impl Counter {
    pub(super) fn record(&mut self, outcome: Outcome) {
        self.acknowledged += u64::from(outcome == Outcome::Acknowledged);
        self.unknown += u64::from(outcome == Outcome::Unknown);
    }

    /// Checks the value that was read after all increments had ended.
    pub(super) fn check(&self, found: u64) -> Result<(), Anomaly> {
        let (min, max) = (self.acknowledged, self.acknowledged + self.unknown);
        match found {
            _ if found < min => Err(Anomaly::TooLow(min - found)),
            _ if found > max => Err(Anomaly::TooHigh(found - max)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Acknowledged, Rejected, Unknown};
    use super::*;

    fn write(registers: &mut Registers, key: usize, outcome: Outcome) -> WriteId {
        let id = registers.begin(key);
        registers.end(id, outcome);
        id
    }

    fn read(registers: &Registers, key: usize, found: Option<WriteId>) -> Result<(), Anomaly> {
        registers.check(key, registers.latest(key), found)
    }

    #[test]
    fn lost_write_is_detected() {
        let mut registers = Registers::new(2);
        let first = write(&mut registers, 0, Acknowledged);
        assert_eq!(read(&registers, 0, Some(INITIAL)), Err(Anomaly::Stale));
        let second = write(&mut registers, 0, Acknowledged);
        assert_eq!(read(&registers, 0, Some(second)), Ok(()));
        assert_eq!(read(&registers, 0, Some(first)), Err(Anomaly::Stale));
        assert_eq!(read(&registers, 0, None), Err(Anomaly::Missing));
        assert_eq!(read(&registers, 1, Some(INITIAL)), Ok(()));
        assert_eq!(read(&registers, 1, None), Err(Anomaly::Missing));
    }

    #[test]
    fn new_key_may_be_missing_unless_its_write_was_acknowledged() {
        let mut registers = Registers::new(0);
        for (key, outcome) in [Acknowledged, Rejected, Unknown].into_iter().enumerate() {
            write(&mut registers, key, outcome);
        }
        let reads = [0, 1, 2].map(|key| read(&registers, key, None));
        assert_eq!(reads, [Err(Anomaly::Missing), Ok(()), Ok(())]);
        assert_eq!(read(&registers, 2, Some(INITIAL)), Err(Anomaly::WrongValue));
    }

    #[test]
    fn either_of_two_concurrent_writes_may_win() {
        let mut registers = Registers::new(1);
        let concurrent = [registers.begin(0), registers.begin(0)];
        for id in concurrent.into_iter().rev() {
            registers.end(id, Acknowledged);
        }
        for id in concurrent {
            assert_eq!(read(&registers, 0, Some(id)), Ok(()));
        }
        write(&mut registers, 0, Acknowledged);
        for id in concurrent {
            assert_eq!(read(&registers, 0, Some(id)), Err(Anomaly::Stale));
        }
    }

    #[test]
    fn unknown_write_may_apply_late_but_excuses_no_loss() {
        let mut registers = Registers::new(1);
        let unknown = write(&mut registers, 0, Unknown);
        assert_eq!(read(&registers, 0, Some(INITIAL)), Ok(()));
        write(&mut registers, 0, Acknowledged);
        write(&mut registers, 0, Unknown);
        assert_eq!(read(&registers, 0, Some(unknown)), Ok(()));
        assert_eq!(read(&registers, 0, Some(INITIAL)), Err(Anomaly::Stale));
    }

    #[test]
    fn rejected_and_foreign_values_are_detected() {
        let mut registers = Registers::new(2);
        let rejected = write(&mut registers, 0, Rejected);
        let foreign = write(&mut registers, 1, Acknowledged);
        assert_eq!(
            read(&registers, 0, Some(rejected)),
            Err(Anomaly::RejectedWrite)
        );
        for id in [foreign, 99] {
            assert_eq!(read(&registers, 0, Some(id)), Err(Anomaly::WrongValue));
        }
    }

    #[test]
    fn read_need_not_reflect_a_write_that_ends_after_it_began() {
        let mut registers = Registers::new(1);
        let latest = registers.latest(0);
        write(&mut registers, 0, Acknowledged);
        assert_eq!(registers.check(0, latest, Some(INITIAL)), Ok(()));
    }

    #[test]
    fn lost_and_repeated_increments_are_detected() {
        let mut counter = Counter::default();
        for outcome in [Acknowledged, Rejected, Unknown, Acknowledged] {
            counter.record(outcome);
        }
        let (low, high) = (Err(Anomaly::TooLow(1)), Err(Anomaly::TooHigh(1)));
        let reads = [1, 2, 3, 4].map(|found| counter.check(found));
        assert_eq!(reads, [low, Ok(()), Ok(()), high]);
    }
}
