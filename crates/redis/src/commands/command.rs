//! COMMAND.

use bytes::Bytes;
use rkv_resp::describe::{self, ListFilter};
use rkv_resp::unsupported::{self, UnsupportedCommand};
use rkv_resp::{Arguments, CommandError, Reply, Request};

use super::super::session::Session;
use super::{Family, Function, help};

pub(super) const COMMANDS: Family = &[
    ("command", Function::Session(|_, _| Ok(describe::table()))),
    (
        "command|count",
        Function::Session(|_, _| Ok(describe::count())),
    ),
    (
        "command|info",
        Function::Session(|_, args| Ok(describe::info(args.from(2)))),
    ),
    (
        "command|docs",
        Function::Session(|_, args| Ok(describe::docs(args.from(2)))),
    ),
    ("command|list", Function::Session(list)),
    (
        "command|getkeys",
        Function::Session(|_, args| get_keys(&inspected_request(args), false)),
    ),
    (
        "command|getkeysandflags",
        Function::Session(|_, args| get_keys(&inspected_request(args), true)),
    ),
    ("command|help", Function::Session(help)),
];

fn list(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(describe::list(&ListFilter::parse(args.from(2))?))
}

/// Returns the command to inspect, with its arguments.
fn inspected_request(args: &mut Arguments) -> Request {
    Request { args: args.rest(2) }
}

/// COMMAND GETKEYS and COMMAND GETKEYSANDFLAGS.
fn get_keys(request: &Request, with_flags: bool) -> Result<Reply, CommandError> {
    let args = &request.args[..];
    let is_named = |row: &&UnsupportedCommand| {
        args.first()
            .is_some_and(|name| name.eq_ignore_ascii_case(row.name.as_bytes()))
    };
    let Some(row) = unsupported::all().iter().find(is_named) else {
        return match with_flags {
            true => describe::get_keys_and_flags(request),
            false => describe::get_keys(request),
        };
    };
    let keys = keys_of_refused(row, args)?;
    if keys.is_empty() && row.group != "scripting" {
        return Ok(Reply::error("ERR Invalid arguments specified for command"));
    }
    let describe = |(index, key): (usize, &Bytes)| match with_flags {
        true => Reply::Array(vec![Reply::Bulk(key.clone()), key_flags(row, args, index)]),
        false => Reply::Bulk(key.clone()),
    };
    Ok(Reply::Array(
        keys.into_iter().enumerate().map(describe).collect(),
    ))
}

/// Returns the keys of a command that database 0 rejects.
fn keys_of_refused<'a>(
    row: &UnsupportedCommand,
    args: &'a [Bytes],
) -> Result<Vec<&'a Bytes>, CommandError> {
    let [first, last, _] = row.keys.map(|index| index.unsigned_abs() as usize);
    let arity = row.arity.unsigned_abs() as usize;
    if first == 0 {
        return Err(CommandError::NoKeys);
    } else if args.len() < arity || row.arity > 0 && args.len() > arity {
        return Err(CommandError::GetKeysArity);
    }
    match rkv_types::command::find(args) {
        // XGROUP HELP and XINFO HELP.
        Ok(_) if args.len() <= first => Err(CommandError::NoKeys),
        Ok(spec) => Ok(spec.named_keys_of(args)),
        Err(CommandError::UnknownSubcommand { .. }) => Err(CommandError::NotACommand),
        Err(CommandError::WrongArity(_)) => Err(CommandError::GetKeysArity),
        Err(_) if row.group == "scripting" => {
            let count = rkv_resp::integer::parse(&args[2]).and_then(|it| it.try_into().ok());
            let keys = count.and_then(|count: usize| args[3..].get(..count));
            Ok(keys.into_iter().flatten().collect())
        }
        Err(_) => Ok(args.iter().take(last + 1).skip(first).collect()),
    }
}

/// Returns the flags of the key with this index among the keys of the command.
fn key_flags(row: &UnsupportedCommand, args: &[Bytes], index: usize) -> Reply {
    let is_command = |name: &str| match name.split_once('|') {
        Some((name, subcommand)) => {
            name == row.name && args[1].eq_ignore_ascii_case(subcommand.as_bytes())
        }
        None => name == row.name,
    };
    let mut lines = include_str!("key_flags.txt").lines();
    let flags = lines.find_map(|line| {
        let (first, rest) = line.split_once(';').filter(|_| !line.starts_with('#'))?;
        let (others, names) = rest.split_once(';')?;
        let is_like_first = index == 0 || others.trim().is_empty();
        let flags = if is_like_first { first } else { others };
        names.split_whitespace().any(is_command).then_some(flags)
    });
    Reply::Set(
        flags
            .unwrap_or_default()
            .split_whitespace()
            .map(Reply::simple)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refused_command_with_keys_has_key_flags() {
        for row in unsupported::all().iter().filter(|row| row.keys[0] > 0) {
            let flags = key_flags(row, &[row.name.into(), "create".into()], 1);
            assert_ne!(flags, Reply::Set(Vec::new()), "{}", row.name);
        }
    }
}
