//! The byte range of GETRANGE.

use bytes::Bytes;

use crate::{CommandError, integer};

/// An inclusive byte range. Negative offsets count from the end of the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    /// The first byte.
    pub first: i64,
    /// The last byte.
    pub last: i64,
}

impl Range {
    /// Parses the two offsets of GETRANGE.
    pub fn parse(first: &[u8], last: &[u8]) -> Result<Range, CommandError> {
        let parse = |number| integer::parse(number).ok_or(CommandError::NotInteger);
        Ok(Range {
            first: parse(first)?,
            last: parse(last)?,
        })
    }

    /// Returns the selected part of `value`, which may be empty.
    pub fn of(self, value: &Bytes) -> Bytes {
        value.slice(self.within(value.len()))
    }

    /// Returns the selected offsets in a value of `length` bytes. The range may be empty.
    pub fn within(self, length: usize) -> std::ops::Range<usize> {
        let length = i64::try_from(length).unwrap_or(i64::MAX);
        if self.first < 0 && self.last < 0 && self.first > self.last {
            return 0..0;
        }
        let from_start = |at: i64| {
            if at < 0 {
                (at.saturating_add(length)).max(0)
            } else {
                at
            }
        };
        let (first, last) = (
            from_start(self.first),
            from_start(self.last).min(length - 1),
        );
        match (usize::try_from(first), usize::try_from(last)) {
            (Ok(first), Ok(last)) if first <= last => first..last + 1,
            _ => 0..0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_match_redis() {
        let hello = Bytes::from_static(b"hello");
        let table = [
            (0, -1, "hello"),
            (1, -2, "ell"),
            (-3, 100, "llo"),
            (3, 1, ""),
            (-1, -5, ""),
            (5, 10, ""),
            (-100, -50, "h"),
            (0, 0, "h"),
            (i64::MAX, i64::MAX, ""),
            (i64::MIN, 2, "hel"),
            (i64::MIN, i64::MAX, "hello"),
        ];
        for (first, last, expected) in table {
            let cut = Range { first, last }.of(&hello);
            assert_eq!(cut, expected, "{first} {last}");
            assert_eq!(Range { first, last }.of(&Bytes::new()), "");
        }
    }
}
