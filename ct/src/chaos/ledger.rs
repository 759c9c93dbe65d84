//! Records the values that each key may have at the end of a run.
//!
//! Each key has one writer, which stops using it once the outcome of a write is unknown, because
//! that write may take effect at any later time. A key must therefore hold either the last
//! acknowledged write or that one write.

/// The content of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// The value with this sequence number.
    Value(u64),
    /// No value: the key was deleted or never written.
    Nothing,
}

/// A key and its writer's record of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The last acknowledged write.
    pub acknowledged: Content,
    /// The write whose outcome is unknown, if any.
    pub unknown: Option<Content>,
    /// The sequence number of the latest write that was sent.
    pub number: u64,
}

/// A kind of violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged write is missing.
    Lost,
    /// A deleted value has reappeared.
    Back,
    /// A write that was reported as not applied is visible.
    Denied,
    /// The value was never written.
    Strange,
}

impl Entry {
    /// Creates the entry of an unwritten key.
    pub fn new(key: String) -> Entry {
        Entry {
            key,
            acknowledged: Content::Nothing,
            unknown: None,
            number: 0,
        }
    }

    /// Checks a value that was read against the recorded writes.
    pub fn judge(&self, read: Option<&[u8]>) -> Result<(), Violation> {
        let held = match read {
            None => Content::Nothing,
            Some(read) => Content::Value(self.number_of(read).ok_or(Violation::Strange)?),
        };
        if held == self.acknowledged || Some(held) == self.unknown {
            return Ok(());
        }
        Err(match (held, self.acknowledged) {
            (Content::Nothing, _) => Violation::Lost,
            (Content::Value(read), Content::Value(last)) if read < last => Violation::Lost,
            (Content::Value(read), _) if self.is_before_the_last(read) => Violation::Back,
            _ => Violation::Denied,
        })
    }

    /// Returns whether `read` was ever sent as a value of this key.
    pub fn was_sent(&self, read: &[u8]) -> bool {
        self.number_of(read).is_some()
    }

    /// Returns whether `read` precedes the latest write. Deletes have sequence numbers too.
    fn is_before_the_last(&self, read: u64) -> bool {
        let unknown = match self.unknown {
            Some(Content::Value(number)) => number,
            _ => u64::MAX,
        };
        read < self.number && read != unknown
    }

    fn number_of(&self, read: &[u8]) -> Option<u64> {
        let text = str::from_utf8(read).ok()?;
        let number: u64 = text.split(':').next()?.parse().ok()?;
        let is_ours = number <= self.number && value(&self.key, number) == text;
        is_ours.then_some(number)
    }
}

/// Returns the value of write `number` to `key`. Values are unique and vary in length; a few are
/// long.
pub fn value(key: &str, number: u64) -> String {
    let mixed = xxhash_rust::xxh3::xxh3_64_with_seed(key.as_bytes(), number);
    let length = match mixed % 50 {
        0 => 8_000,
        short => short as usize * 5,
    };
    format!("{number}:{key}:{}", "x".repeat(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64, acknowledged: Content, unknown: Option<Content>) -> Entry {
        Entry {
            number,
            acknowledged,
            unknown,
            ..Entry::new("k".to_owned())
        }
    }

    #[test]
    fn judge_detects_every_kind_of_violation() {
        let read = |entry: &Entry, number: Option<u64>| {
            let value = number.map(|number| value("k", number));
            entry.judge(value.as_deref().map(str::as_bytes))
        };
        let third = entry(3, Content::Value(3), None);
        assert_eq!(read(&third, Some(3)), Ok(()));
        assert_eq!(read(&third, Some(2)), Err(Violation::Lost));
        assert_eq!(read(&third, None), Err(Violation::Lost));
        assert_eq!(third.judge(Some(b"3:k:")), Err(Violation::Strange));
        assert_eq!(read(&third, Some(4)), Err(Violation::Strange));
        // The fourth write was reported as not applied.
        assert_eq!(
            read(&entry(4, Content::Value(3), None), Some(4)),
            Err(Violation::Denied)
        );

        let deleted = entry(4, Content::Nothing, None);
        assert_eq!(read(&deleted, None), Ok(()));
        assert_eq!(read(&deleted, Some(3)), Err(Violation::Back));

        let unsure = entry(4, Content::Value(3), Some(Content::Value(4)));
        assert_eq!(
            (read(&unsure, Some(3)), read(&unsure, Some(4))),
            (Ok(()), Ok(()))
        );
        assert_eq!(read(&unsure, Some(2)), Err(Violation::Lost));
        let maybe_deleted = entry(4, Content::Value(3), Some(Content::Nothing));
        assert_eq!(read(&maybe_deleted, None), Ok(()));

        let refused = entry(1, Content::Nothing, None);
        assert_eq!(read(&refused, Some(1)), Err(Violation::Denied));
    }

    #[test]
    fn values_differ() {
        assert_ne!(value("k", 1), value("k", 2));
        assert_ne!(value("k", 1), value("l", 1));
        assert!((0..200).any(|number| value("k", number).len() > 8_000));
    }
}
