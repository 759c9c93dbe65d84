//! Parses the cursors and options of the SCAN family.

use bytes::Bytes;

use crate::{CommandError, integer};

/// Parses a cursor. Returns `None` if it is invalid.
pub fn cursor(text: &[u8]) -> Option<u64> {
    match text {
        // Redis accepts the syntax of C's `strtoull`, but no negative number.
        b"-0" => Some(0),
        _ => str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok(),
    }
}

/// The command whose options are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scanned {
    /// SCAN
    Keys,
    /// HSCAN
    Hash,
    /// SSCAN
    Set,
    /// ZSCAN
    SortedSet,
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
    /// NOVALUES or NOSCORES: the reply has only names.
    pub only_names: bool,
}

impl Options<'_> {
    /// Parses the options. `takes_kind` enables TYPE, which only SCAN accepts.
    pub fn parse(args: &[Bytes], takes_kind: bool) -> Result<Options<'_>, CommandError> {
        Options::parse_for(
            if takes_kind {
                Scanned::Keys
            } else {
                Scanned::Set
            },
            args,
        )
    }

    /// Parses the options of one command of the family.
    pub fn parse_for(scanned: Scanned, mut args: &[Bytes]) -> Result<Options<'_>, CommandError> {
        let mut options = Options {
            count: 10,
            pattern: None,
            kind: None,
            only_names: false,
        };
        while let [name, rest @ ..] = args {
            let is = |option: &str| name.eq_ignore_ascii_case(option.as_bytes());
            args = match rest {
                [count, rest @ ..] if is("COUNT") => {
                    let count = integer::parse(count).ok_or(CommandError::NotInteger)?;
                    options.count = match usize::try_from(count) {
                        Ok(count @ 1..) => count,
                        _ => return Err(CommandError::Syntax),
                    };
                    rest
                }
                [pattern, rest @ ..] if is("MATCH") => {
                    options.pattern = Some(pattern);
                    rest
                }
                [kind, rest @ ..] if is("TYPE") && scanned == Scanned::Keys => {
                    options.kind = Some(kind);
                    rest
                }
                _ if is("NOVALUES") && scanned != Scanned::Hash => {
                    return Err(CommandError::NoValuesOutsideHscan);
                }
                _ if is("NOVALUES") || is("NOSCORES") && scanned == Scanned::SortedSet => {
                    options.only_names = true;
                    rest
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_and_options_match_redis() {
        let read = |text: &str| cursor(text.as_bytes());
        assert_eq!(
            [read("0"), read("7"), read("-0")],
            [Some(0), Some(7), Some(0)]
        );
        assert_eq!(["x", "1.5", "", "-1"].map(read), [None; 4]);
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
