//! What each Redis command does, in one file for each family of the table (`crates/resp/src/table`).
//!
//! A command is a row there and a function here, and both are found by its text. The function reads the arguments, with
//! `rkv_resp`'s readers where they are more than keys and values, and says what is to be done.
//!
//! Commands of a family that something else evaluates share one function: it gets the command's name and raw arguments
//! ([`Arguments::all`]), and answers from an operation of its own ([`Ask::run`]).

mod cluster;
mod collections;
mod command;
mod connection;
mod counters;
mod diagnostics;
mod expiry;
mod extensions;
mod keys;
mod messages;
mod own;
mod scripts;
mod server;
mod strings;
mod transactions;
mod wait;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use rkv_kv::parts::What;
use rkv_kv::{KvError, Strings};
use rkv_quorum::Object;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;
use rkv_resp::{Args, Arguments, CommandError, Name, Reply, command as table, describe};

pub(crate) use self::cluster::Snapshots;
pub(crate) use self::collections::WRONG_TYPE;
pub(crate) use self::transactions::Step;
use super::lanes::Access;
use super::many::Each;
use super::operation::Ask;
use super::scope::Scope;
use super::session::Session;

/// The function of a command.
#[derive(Clone, Copy)]
pub(super) enum Function {
    /// Says what the store is to do, and changes nothing itself: MULTI calls it too, to refuse at once what EXEC would refuse.
    Store(fn(&Scope, &mut Arguments) -> Result<Work, CommandError>),
    /// The same of a command that belongs to no keyspace.
    Anywhere(fn(&Scope, &mut Arguments) -> Result<Work, CommandError>),
    /// Answers at once, and may change what is known of the client.
    Session(Answer),
    /// MULTI, EXEC and what belongs to them.
    Transaction(Step),
}

/// Answers a command about the connection or the node.
pub(super) type Answer = fn(&mut Session, &mut Arguments) -> Result<Reply, CommandError>;

/// The functions of a family, each with the text of its row.
type Family = &'static [(&'static str, Function)];

const FAMILIES: &[Family] = &[
    strings::COMMANDS,
    keys::COMMANDS,
    counters::COMMANDS,
    expiry::COMMANDS,
    collections::COMMANDS,
    own::COMMANDS,
    connection::COMMANDS,
    transactions::COMMANDS,
    cluster::COMMANDS,
    server::COMMANDS,
    command::COMMANDS,
    diagnostics::COMMANDS,
    extensions::COMMANDS,
    scripts::COMMANDS,
    messages::COMMANDS,
];

/// By name, in the order of the table. Commands that only have subcommands have none.
static FUNCTIONS: LazyLock<Vec<Option<Function>>> = LazyLock::new(|| {
    let all = || FAMILIES.iter().copied().flatten();
    let of = |text| all().find(|(known, _)| *known == text).map(|it| it.1);
    table::all().map(|spec| of(spec.text)).collect()
});

/// What carries out this command.
#[inline]
pub(super) fn function(name: Name) -> Result<Function, CommandError> {
    let function = FUNCTIONS.get(name.index()).copied().flatten();
    function.ok_or_else(|| CommandError::WrongArity(name.spec().text))
}

/// What a command wants done.
pub(super) enum Work {
    /// Nothing more: this is the reply.
    Reply(Reply),
    /// An operation on one key.
    Key(Bytes, Ask),
    /// The same in another keyspace than the connection's.
    KeyIn(Arc<Scope>, Bytes, Ask),
    /// An operation on the key that the connection wrote last; where it wrote none, this is the reply.
    LastWritten(Ask, Reply),
    /// The same with each of several keys, one at least.
    Each(Each, Args),
    /// An operation about all keys: nothing else of the connection is under way beside it.
    Alone(Ask),
}

/// What a read found.
struct Found {
    object: Option<Object>,
    what: What,
    /// The time by which it is judged.
    wall_ms: u64,
}

impl Found {
    /// The value, if the key is there.
    fn value(&self) -> Option<&Bytes> {
        self.object.as_ref()?.read(self.wall_ms)
    }
}

/// Reads a string, and answers with what `answer` makes of it.
fn read(key: Bytes, answer: impl FnOnce(Found) -> Reply + Send + Sync + 'static) -> Work {
    look(key, |found| match found.what {
        What::Collection(_) => Reply::error(WRONG_TYPE),
        What::Nothing | What::String => answer(found),
    })
}

/// The same of a key of any type.
fn look(key: Bytes, answer: impl FnOnce(Found) -> Reply + Send + Sync + 'static) -> Work {
    let ask = Ask::run(Access::Read, move |server: &Arc<Scope>, key, promise| {
        let (of, name) = (server.clone(), key.clone());
        let done = Box::new(move |got: Result<GetOutcome, KvError>| {
            let object = match got {
                Ok(got) => got.object,
                Err(error) => return promise.reply(failed(&error)),
            };
            let (held, wall_ms) = (object.clone(), of.engine.wall_ms());
            let told = Box::new(move |what: Result<What, KvError>| {
                promise.reply(match what {
                    Ok(what) => answer(Found {
                        object,
                        what,
                        wall_ms,
                    }),
                    Err(error) => failed(&error),
                });
            });
            of.engine.what(&of.keyspace, &name, held.as_ref(), told);
        });
        let keyspace = &server.keyspace;
        let options = GetOptions::default();
        server.engine.get(keyspace, &key, &options, done);
    });
    Work::Key(key, ask)
}

/// An error for what is no plain value, where a keyspace keeps values side by side.
fn takes_more_than_values(server: &Scope, args: &Arguments) -> Result<(), CommandError> {
    if server.keyspace.strings != Strings::Siblings {
        return Ok(());
    }
    Err(CommandError::OnlyValues {
        what: args.name().spec().text.to_ascii_uppercase(),
        keyspace: server.keyspace.name.clone(),
    })
}

fn failed(error: &KvError) -> Reply {
    Reply::error(error.redis_text())
}

/// How many there are, as a reply.
fn count(number: impl TryInto<i64>) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}

/// HELP of a command of several.
fn help(_: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    Ok(describe::help(args.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_has_a_function_and_each_function_a_row() {
        // Lost without it: a command that COMMAND lists is refused, or one that was written is never called.
        for spec in table::all() {
            let only_has_subcommands = !spec.subcommands().is_empty() && spec.arity == -2;
            let has_function = function(spec.name).is_ok();
            assert_eq!(has_function, !only_has_subcommands, "{}", spec.text);
        }
        for (text, _) in FAMILIES.iter().copied().flatten() {
            let rows = table::all().filter(|spec| spec.text == *text);
            assert_eq!(rows.count(), 1, "{text}");
        }
        let functions = FAMILIES.iter().map(|family| family.len()).sum::<usize>();
        assert_eq!(functions, FUNCTIONS.iter().flatten().count());
    }
}
