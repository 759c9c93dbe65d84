//! Argument parsers for server commands such as CONFIG, SLOWLOG, FUNCTION FLUSH and WAIT.

use bytes::Bytes;

use crate::error::printable;
use crate::{CommandError, Name, integer};

/// The default number of entries for SLOWLOG GET.
const SLOW_LOG_ENTRIES: usize = 10;

/// Parses the arguments of SLOWLOG GET. Returns the number of entries, or `None` for all.
pub fn slow_log_entries(args: &[Bytes]) -> Result<Option<usize>, CommandError> {
    match args {
        [] => Ok(Some(SLOW_LOG_ENTRIES)),
        [count] => match integer::parse(count) {
            Some(-1) => Ok(None),
            Some(count) => usize::try_from(count)
                .map(Some)
                .map_err(|_| CommandError::SlowLogCount),
            None => Err(CommandError::SlowLogCount),
        },
        _ => Err(CommandError::SubcommandArity {
            subcommand: "GET",
            container: "SLOWLOG",
        }),
    }
}

/// Redis rejects a timeout that ends after `i64::MAX` ms. Parsing has no clock, so this assumes the
/// year 2004.
pub const MAX_TIMEOUT_MS: i64 = i64::MAX - (1 << 40);

/// Parses the arguments of WAIT. Returns the number of replicas and the timeout in milliseconds,
/// where 0 means the request timeout.
pub fn wait(nodes: &[u8], timeout_ms: &[u8]) -> Result<(i64, u64), CommandError> {
    let nodes = integer::parse(nodes).ok_or(CommandError::NotInteger)?;
    let timeout_ms = integer::parse(timeout_ms).ok_or(CommandError::NotTimeout)?;
    if timeout_ms >= MAX_TIMEOUT_MS {
        return Err(CommandError::LongTimeout);
    }
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| CommandError::NegativeTimeout)?;
    Ok((nodes, timeout_ms))
}

/// Parses the options of MEMORY USAGE. Returns the number of collection elements to sample, where 0
/// means all.
pub fn samples(options: &[Bytes]) -> Result<usize, CommandError> {
    let mut samples = 5;
    for pair in options.chunks(2) {
        match pair {
            [option, count] if option.eq_ignore_ascii_case(b"SAMPLES") => {
                let count = integer::parse(count).ok_or(CommandError::NotInteger)?;
                samples = usize::try_from(count).map_err(|_| CommandError::Syntax)?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(samples)
}

/// The maximum length of a string with Redis's `embstr` encoding.
const EMBEDDED_BYTES: usize = 44;

/// Returns the OBJECT ENCODING that Redis would report for a string.
pub fn encoding(value: &[u8]) -> &'static str {
    let text = std::str::from_utf8(value).unwrap_or_default();
    let is_integer = text
        .parse::<i64>()
        .is_ok_and(|number| number.to_string() == text);
    match value.len() {
        _ if is_integer => "int",
        0..=EMBEDDED_BYTES => "embstr",
        _ => "raw",
    }
}

/// Validates the option of FLUSHALL, FUNCTION FLUSH and related commands. SYNC and ASYNC are
/// accepted and ignored; anything else fails with `otherwise`.
pub fn flush(options: &[Bytes], otherwise: CommandError) -> Result<(), CommandError> {
    let is_how =
        |how: &Bytes| how.eq_ignore_ascii_case(b"SYNC") || how.eq_ignore_ascii_case(b"ASYNC");
    match options {
        [] => Ok(()),
        [option] if is_how(option) => Ok(()),
        _ => Err(otherwise),
    }
}

/// Parses the name-value pairs of CONFIG SET.
pub fn pairs(args: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
    let (pairs, rest) = args.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(CommandError::Syntax);
    }
    Ok(pairs
        .iter()
        .map(|[name, value]| (name.clone(), value.clone()))
        .collect())
}

/// Parses the ON or OFF argument of CLIENT NO-EVICT and CLIENT NO-TOUCH.
pub fn on_or_off(mode: &[u8]) -> Result<bool, CommandError> {
    match () {
        () if mode.eq_ignore_ascii_case(b"ON") => Ok(true),
        () if mode.eq_ignore_ascii_case(b"OFF") => Ok(false),
        () => Err(CommandError::Syntax),
    }
}

/// Returns the error for a CLUSTER subcommand whose job is done by `rkv cluster` instead.
pub fn changed_by_plan(name: Name) -> CommandError {
    let text = name.spec().text.replace('|', " ");
    CommandError::ChangedByPlan(text.to_ascii_uppercase())
}

/// Returns CLUSTER's error for an unknown node ID.
pub fn unknown_node(id: &[u8]) -> CommandError {
    CommandError::UnknownNode(printable(id))
}

/// Returns ACL CAT's error for an unknown category.
pub fn unknown_category(category: &[u8]) -> CommandError {
    CommandError::UnknownCategory(printable(category))
}

/// Returns CLIENT KILL's error for an unknown user.
pub fn unknown_user(user: &[u8]) -> CommandError {
    CommandError::UnknownUser(printable(user))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    #[test]
    fn errors_match_redis() {
        // The texts come from redis-server 7.0.15.
        let entries = |line: &str| slow_log_entries(&request(line).args);
        assert_eq!(entries(""), Ok(Some(SLOW_LOG_ENTRIES)));
        assert_eq!(entries("-1"), Ok(None));
        assert_eq!(entries("x"), Err(CommandError::SlowLogCount));
        assert_eq!(entries("-2"), Err(CommandError::SlowLogCount));
        let text =
            "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.";
        assert_eq!(entries("1 2").unwrap_err().to_string(), text);
        assert_eq!(wait(b"a", b"b"), Err(CommandError::NotInteger));
        assert_eq!(wait(b"0", b"a"), Err(CommandError::NotTimeout));
        assert_eq!(wait(b"0", b"-1"), Err(CommandError::NegativeTimeout));
        let samples = |line: &str| samples(&request(line).args);
        assert_eq!(samples("samples -1"), Err(CommandError::Syntax));
        assert_eq!(samples("samples x"), Err(CommandError::NotInteger));
        assert_eq!(samples("samples"), Err(CommandError::Syntax));
        assert_eq!(on_or_off(b"skip"), Err(CommandError::Syntax));
        assert_eq!(pairs(&request("a b c").args), Err(CommandError::Syntax));
    }

    #[test]
    fn topology_command_error_names_the_remedy() {
        let text = changed_by_plan(Name::of("cluster|set-config-epoch")).to_string();
        assert!(text.starts_with("ERR CLUSTER SET-CONFIG-EPOCH "), "{text}");
        assert!(text.contains("rkv cluster join"), "{text}");
    }

    #[test]
    fn encodings_match_redis() {
        // The expected encodings come from redis-server 7.0.15.
        let long = "x".repeat(45);
        for (value, expected) in [
            ("123", "int"),
            ("-9223372036854775808", "int"),
            ("9223372036854775808", "embstr"),
            ("007", "embstr"),
            ("+1", "embstr"),
            ("", "embstr"),
            (&long[1..], "embstr"),
            (&long, "raw"),
        ] {
            assert_eq!(encoding(value.as_bytes()), expected, "{value}");
        }
    }
}
