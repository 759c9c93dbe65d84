//! Decides what each command of the replication stream means for the target.

use bytes::Bytes;
use rkv_rdb::Limits;
use rkv_rdb::payload::restore_functions;
use rkv_resp::{integer, table};

use super::stream::Command;
use crate::output::printable;

/// Maximum size of the libraries in one FUNCTION RESTORE, which is the most that a cluster stores.
const MAX_LIBRARY_BYTES: u64 = 32 << 20;

/// The meaning of a command.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Action {
    /// It changes no data that rkv stores.
    Ignore,
    Select(u64),
    Multi,
    Exec,
    /// The selected database executes this command.
    Write(Command),
    FlushAll,
    /// MOVE or COPY from the selected database to another.
    Transfer(Transfer),
    /// SWAPDB.
    Swap(u64, u64),
    Functions(FunctionChange),
}

/// The transfer of a key to another database.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Transfer {
    pub(super) key: Bytes,
    pub(super) to_database: u64,
    pub(super) to_key: Bytes,
    /// Whether the original is deleted.
    pub(super) is_move: bool,
}

/// A change of the function libraries that can be repeated.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum FunctionChange {
    /// Adds or replaces the libraries with this code.
    Load(Vec<Bytes>),
    /// Deletes the library with this name.
    Delete(Bytes),
    /// Replaces all libraries.
    ReplaceAll(Vec<Bytes>),
}

fn is(word: &[u8], expected: &str) -> bool {
    word.eq_ignore_ascii_case(expected.as_bytes())
}

fn number(word: &[u8]) -> Option<u64> {
    integer::parse(word)?.try_into().ok()
}

/// Returns the start of a command for a message: its name and its first argument, usually a key.
pub(super) fn describe(args: &[Bytes]) -> String {
    let name = args.first().map(|it| printable(it).to_ascii_uppercase());
    let key = args.get(1).map(|it| format!(" {}", printable(it)));
    name.into_iter().chain(key).collect()
}

/// Returns the meaning of a command while `selected` is the selected database; `None` if rkv cannot
/// reproduce its effect.
pub(super) fn translate(args: &[Bytes], selected: u64) -> Option<Action> {
    let (name, rest) = args.split_first()?;
    Some(match (&name.to_ascii_lowercase()[..], rest) {
        (b"ping" | b"replconf" | b"publish" | b"spublish", _) => Action::Ignore,
        // These concern the deduplication of XADD, which the source has done.
        (b"xcfgset" | b"xidmprecord", _) => Action::Ignore,
        (b"select", [database]) => Action::Select(number(database)?),
        (b"multi", []) => Action::Multi,
        (b"exec", []) => Action::Exec,
        (b"flushall", _) => Action::FlushAll,
        (b"swapdb", [one, other]) => Action::Swap(number(one)?, number(other)?),
        // The source sends MOVE and COPY only if they have succeeded.
        (b"move", [key, database, ..]) => Action::Transfer(Transfer {
            key: key.clone(),
            to_database: number(database)?,
            to_key: key.clone(),
            is_move: true,
        }),
        (b"copy", [key, to_key, options @ ..]) => translate_copy(key, to_key, options, selected)?,
        (b"function", [subcommand, rest @ ..]) => Action::Functions(function(subcommand, rest)?),
        (b"xadd" | b"xtrim", [_, ..]) => Action::Write(without_stream_options(args)?),
        (b"xdelex", [key, options @ ..]) => delete_entries(key, &["ANY".into()], options)?,
        (b"xackdel", [key, group, options @ ..]) => {
            delete_entries(key, &["GROUP".into(), group.clone()], options)?
        }
        (b"restore-asking", _) => Action::Write([&["RESTORE".into()], rest].concat()),
        _ => {
            let spec = table::resolve(args).ok()?;
            // PFCOUNT is sent when it has updated the cached count.
            let is_write = spec.has_flag("write") || spec.text == "pfcount";
            (spec.is_on_raft && is_write).then(|| Action::Write(args.to_vec()))?
        }
    })
}

fn translate_copy(key: &Bytes, to_key: &Bytes, options: &[Bytes], selected: u64) -> Option<Action> {
    let (key, to_key) = (key.clone(), to_key.clone());
    let named = options.windows(2).rfind(|pair| is(&pair[0], "db"));
    let to_database = named.map_or(Some(selected), |pair| number(&pair[1]))?;
    Some(match to_database == selected {
        true => Action::Write(vec!["COPY".into(), key, to_key, "REPLACE".into()]),
        false => Action::Transfer(Transfer {
            key,
            to_database,
            to_key,
            is_move: false,
        }),
    })
}

fn function(subcommand: &[u8], args: &[Bytes]) -> Option<FunctionChange> {
    Some(match (&subcommand.to_ascii_lowercase()[..], args) {
        (b"load", [.., code]) => FunctionChange::Load(vec![code.clone()]),
        (b"delete", [name]) => FunctionChange::Delete(name.clone()),
        (b"flush", _) => FunctionChange::ReplaceAll(Vec::new()),
        (b"restore", [payload, policy @ ..]) => {
            let limits = Limits {
                decompressed_bytes: MAX_LIBRARY_BYTES,
                ..Limits::default()
            };
            let libraries = restore_functions(payload, limits).ok()?;
            match policy.iter().any(|it| is(it, "flush")) {
                true => FunctionChange::ReplaceAll(libraries),
                false => FunctionChange::Load(libraries),
            }
        }
        _ => return None,
    })
}

/// Removes the options of XADD or XTRIM that a replica ignores. The source makes approximate
/// trimming exact, but leaves its LIMIT in place.
fn without_stream_options(args: &[Bytes]) -> Option<Command> {
    let (mut kept, mut rest) = (args[..2].to_vec(), &args[2..]);
    while let [option, tail @ ..] = rest {
        let (is_kept, words) = match &option.to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" if tail.first().is_some_and(|it| it == "=") => (true, 3),
            b"maxlen" | b"minid" => (true, 2),
            b"nomkstream" | b"delref" | b"acked" => (true, 1),
            b"keepref" => (false, 1),
            b"limit" | b"idmpauto" => (false, 2),
            b"idmp" => (false, 3),
            _ => break,
        };
        let option;
        (option, rest) = rest.split_at_checked(words)?;
        kept.extend(option.iter().filter(|_| is_kept).cloned());
    }
    kept.extend_from_slice(rest);
    Some(kept)
}

/// Translates XDELEX and XACKDEL, whose `options` are a policy and `IDS count id...` in any order.
fn delete_entries(key: &Bytes, owner: &[Bytes], mut options: &[Bytes]) -> Option<Action> {
    let (mut policy, mut ids) = (Bytes::from("KEEPREF"), &[][..]);
    while let [option, tail @ ..] = options {
        match tail {
            [count, tail @ ..] if is(option, "ids") => {
                (ids, options) = tail.split_at_checked(number(count)?.try_into().ok()?)?;
            }
            _ => (policy, options) = (option.clone(), tail),
        }
    }
    let start = ["RKV.XDELEX".into(), key.clone(), policy];
    Some(Action::Write([&start, owner, ids].concat()))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::import::follow) fn command(line: &str) -> Command {
        line.split(' ').map(|it| it.to_owned().into()).collect()
    }

    #[test]
    fn commands_are_rewritten_to_forms_that_rkv_executes() {
        for (line, expected) in [
            ("set a 1 ifeq 0", "set a 1 ifeq 0"),
            (
                "XGROUP SETID s g 1-1 ENTRIESREAD 2",
                "XGROUP SETID s g 1-1 ENTRIESREAD 2",
            ),
            (
                "xadd s maxlen = 1 limit 10 1-1 limit 1",
                "xadd s maxlen = 1 1-1 limit 1",
            ),
            (
                "xadd s NOMKSTREAM keepref idmp p i 1-1 a 1",
                "xadd s NOMKSTREAM 1-1 a 1",
            ),
            ("xtrim s minid 5 KEEPREF", "xtrim s minid 5"),
            (
                "xdelex s ids 2 1-1 1-2 acked",
                "RKV.XDELEX s acked ANY 1-1 1-2",
            ),
            (
                "xackdel s ids ids 1 1-1",
                "RKV.XDELEX s KEEPREF GROUP ids 1-1",
            ),
            ("xnack s g fail ids 1 1-1", "xnack s g fail ids 1 1-1"),
            (
                "xtrim s acked maxlen = 3 limit 9",
                "xtrim s acked maxlen = 3",
            ),
            ("copy db b db 3", "COPY db b REPLACE"),
            ("restore-asking k 0 x", "RESTORE k 0 x"),
            ("flushdb async", "flushdb async"),
        ] {
            let expected = Action::Write(command(expected));
            assert_eq!(translate(&command(line), 3), Some(expected), "{line}");
        }
    }

    #[test]
    fn commands_that_cannot_be_reproduced_are_rejected() {
        for line in [
            "JSON.SET a $ 1",
            "xadd s maxlen",
            "xdelex s ids 3 1-1",
            "eval x 0",
            "select -1",
            "function restore damaged",
            "cluster flushslot 1",
        ] {
            assert_eq!(translate(&command(line), 0), None, "{line}");
        }
    }
}
