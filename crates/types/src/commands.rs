//! The command handlers, with one file per command family.

mod bits;
pub(crate) mod blocking;
mod comparisons;
mod counters;
mod dump;
mod expiry;
pub(crate) mod field_ttls;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lcs;
mod lists;
mod lock;
mod objects;
mod pages;
mod random;
mod reply_writer;
mod scan;
mod sets;
mod sort;
mod sorted_combined;
pub(crate) mod sorted_ranges;
mod sorted_sets;
mod stream_groups;
mod stream_info;
mod stream_reads;
mod stream_redelivery;
mod stream_references;
mod stream_state;
mod streams;
mod strings;
mod swap;
mod walk;

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use crate::Spec;
use crate::command::Run;
use crate::error::{Result, reject};

/// The handlers that the command table names.
pub(crate) const HANDLERS: &[(&str, Run)] = rkv_resp::command_table!(raft);

/// Commands that nodes and the Rust client send. Redis clients cannot, so they have no row.
pub(crate) const INTERNAL: &[&[Spec]] = &[
    swap::COMMANDS,
    lock::COMMANDS,
    pages::COMMANDS,
    stream_references::COMMANDS,
    stream_state::COMMANDS,
];

/// Returns the reply to HELP. `container` is the command's name in upper case.
fn help(container: &str, lines: &[&str]) -> Result<Reply> {
    let title = format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let lines = lines.iter().chain(&["HELP", "    Print this help."]);
    let lines = std::iter::once(title).chain(lines.map(|line| (*line).to_owned()));
    Ok(Reply::Array(lines.map(Reply::simple).collect()))
}

/// Rejects options that a subcommand does not take.
fn subcommand_syntax_error<T>(args: &[Bytes]) -> Result<T> {
    let container = String::from_utf8_lossy(&args[0]).to_ascii_uppercase();
    let name = String::from_utf8_lossy(&args[1]);
    reject(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}

/// Parses an integer argument.
fn number(argument: &[u8]) -> Result<i64> {
    Ok(integer::parse(argument).ok_or(CommandError::NotInteger)?)
}

/// Groups the arguments into pairs. Fails with an arity error if their number is odd.
fn pairs<'a>(
    args: &'a [Bytes],
    command: &'static str,
) -> Result<impl Iterator<Item = (&'a Bytes, &'a Bytes)> + Clone> {
    let (pairs, rest) = args.as_chunks::<2>();
    match rest {
        [] => Ok(pairs.iter().map(|[first, second]| (first, second))),
        _ => Err(CommandError::WrongArity(command).into()),
    }
}

/// Parses `numkeys key...`. Returns the keys and the remaining arguments.
fn counted_keys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes])> {
    let count = integer::parse(&args[0]).and_then(|count| usize::try_from(count).ok());
    match count {
        None | Some(0) => reject("ERR numkeys should be greater than 0"),
        Some(count) => match args[1..].split_at_checked(count) {
            Some(keys) => Ok(keys),
            None => reject("ERR Number of keys can't be greater than number of args"),
        },
    }
}

/// Parses a non-negative count.
fn positive(argument: &[u8]) -> Result<u64> {
    match integer::parse(argument).map(u64::try_from) {
        Some(Ok(count)) => Ok(count),
        _ => reject("ERR value is out of range, must be positive"),
    }
}

/// Parses the arguments of ZMPOP and LMPOP. Returns the keys, whether the second of `ends` was
/// chosen, and the number of elements to pop.
fn first_of<'a>(args: &'a [Bytes], ends: [&str; 2]) -> Result<(&'a [Bytes], bool, u64)> {
    let at_least_one = |argument: &[u8], error: &'static str| match integer::parse(argument) {
        Some(count @ 1..) => Ok(count.unsigned_abs()),
        _ => reject(error),
    };
    let syntax = || CommandError::Syntax;
    let count = at_least_one(&args[0], "ERR numkeys should be greater than 0")?;
    let count = usize::try_from(count).map_err(|_| syntax())?;
    let (keys, rest) = args[1..].split_at_checked(count).ok_or_else(syntax)?;
    let (end, options) = rest.split_first().ok_or_else(syntax)?;
    let is = |name: &str| end.eq_ignore_ascii_case(name.as_bytes());
    let is_second = is(ends[1]);
    if !is_second && !is(ends[0]) {
        return Err(syntax().into());
    }
    let max_count = match options {
        [] => 1,
        [name, max_count, rest @ ..] if name.eq_ignore_ascii_case(b"COUNT") => {
            let max_count = at_least_one(max_count, "ERR count should be greater than 0")?;
            rest.is_empty().then_some(max_count).ok_or_else(syntax)?
        }
        _ => return Err(syntax().into()),
    };
    Ok((keys, is_second, max_count))
}

/// Clamps an inclusive index range to a collection of `length` elements. Negative indexes count
/// from the end. Returns `None` if the range is empty.
fn index_range((first, last): (i64, i64), length: u64) -> Option<(u64, u64)> {
    let length = i64::try_from(length).unwrap_or(i64::MAX);
    let from_start = |at: i64| {
        if at < 0 {
            at.saturating_add(length)
        } else {
            at
        }
    };
    let (first, last) = (from_start(first).max(0), from_start(last).min(length - 1));
    (first <= last).then_some((first.unsigned_abs(), last.unsigned_abs()))
}
