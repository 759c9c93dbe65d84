//! Parses the cursors and options of the SCAN family.

use bytes::Bytes;

use crate::{CommandError, integer};

/// Parses a cursor like C's `strtoul`, which Redis uses. Returns `None` if it is invalid.
pub fn cursor(text: &[u8]) -> Option<u64> {
    match str::from_utf8(text).ok()? {
        "" => Some(0),
        text => match text.strip_prefix('-') {
            Some(negated) => Some(negated.parse::<u64>().ok()?.wrapping_neg()),
            None => text.parse().ok(),
        },
    }
}

/// The options after the cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options<'a> {
    /// COUNT: the approximate page size. At least 1.
    pub count: usize,
    /// MATCH: a glob pattern.
    pub pattern: Option<&'a Bytes>,
    /// TYPE: a type name, as the TYPE command reports it.
    pub kind: Option<&'a Bytes>,
}

impl Options<'_> {
    /// Parses the options. `takes_kind` enables TYPE, which only SCAN accepts.
    pub fn parse(mut args: &[Bytes], takes_kind: bool) -> Result<Options<'_>, CommandError> {
        let mut options = Options {
            count: 10,
            pattern: None,
            kind: None,
        };
        while let [name, value, rest @ ..] = args {
            if name.eq_ignore_ascii_case(b"COUNT") {
                let count = integer::parse(value).ok_or(CommandError::NotInteger)?;
                options.count = match usize::try_from(count) {
                    Ok(count @ 1..) => count,
                    _ => return Err(CommandError::Syntax),
                };
            } else if name.eq_ignore_ascii_case(b"MATCH") {
                options.pattern = Some(value);
            } else if takes_kind && name.eq_ignore_ascii_case(b"TYPE") {
                options.kind = Some(value);
            } else {
                return Err(CommandError::Syntax);
            }
            args = rest;
        }
        match args {
            [] => Ok(options),
            _ => Err(CommandError::Syntax),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_and_options_match_redis() {
        let read = |text: &str| cursor(text.as_bytes());
        assert_eq!(
            [read("0"), read("7"), read("")],
            [Some(0), Some(7), Some(0)]
        );
        assert_eq!([read("x"), read("1.5")], [None, None]);
        let args = ["match", "a*", "COUNT", "5"].map(Bytes::from);
        let options = Options::parse(&args, false).unwrap();
        assert_eq!((options.count, options.pattern), (5, Some(&args[1])));
        let kind = ["TYPE", "list"].map(Bytes::from);
        assert_eq!(Options::parse(&kind, false), Err(CommandError::Syntax));
        assert_eq!(Options::parse(&kind, true).unwrap().kind, Some(&kind[1]));
        let none = ["COUNT", "0"].map(Bytes::from);
        assert_eq!(Options::parse(&none, true), Err(CommandError::Syntax));
    }
}
