//! The flags of Redis's `notify-keyspace-events` setting.

use std::fmt;

/// The flag of each bit, in the order in which Redis prints them.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// The classes that `A` stands for: the first ten flags.
const ALL: u16 = (1 << 10) - 1;

/// Which keyspace events are published, and on which channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct EventClasses(u16);

impl EventClasses {
    /// Parses a flag string. Returns `None` if it has an unknown flag.
    pub fn parse(letters: &[u8]) -> Option<EventClasses> {
        let all = letters
            .iter()
            .try_fold(0, |all, letter| Some(all | bits(*letter)?));
        all.map(EventClasses)
    }

    /// Returns whether the flag `letter` is set.
    pub fn has(self, letter: u8) -> bool {
        bits(letter).is_some_and(|bits| self.0 & bits == bits)
    }

    /// Returns whether a channel type (`K` or `E`) is enabled.
    pub fn is_on(self) -> bool {
        self.0 != 0 && (self.has(b'K') || self.has(b'E'))
    }
}

fn bits(letter: u8) -> Option<u16> {
    match letter {
        b'A' => Some(ALL),
        _ => Some(1 << LETTERS.iter().position(|it| *it == letter)?),
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if self.has(b'A') {
            f.write_str("A")?;
            rest.0 &= !ALL;
        }
        let mut letters = LETTERS.iter().filter(|letter| rest.has(**letter));
        letters.try_for_each(|letter| write!(f, "{}", char::from(*letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_round_trip_through_text() {
        for classes in (0..1 << LETTERS.len()).map(EventClasses) {
            assert_eq!(
                EventClasses::parse(classes.to_string().as_bytes()),
                Some(classes)
            );
        }
        assert_eq!(EventClasses::parse(b"KEAx").unwrap().to_string(), "AKE");
        let known = (0..=u8::MAX).filter(|byte| EventClasses::parse(&[*byte]).is_some());
        assert_eq!(known.count(), LETTERS.len() + 1);
    }
}
