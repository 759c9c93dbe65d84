//! HSET, SADD, ZADD and their kin on eventual keyspaces.
//!
//! The parts that a command looks at are read, each with a quorum; `state` says what it answers and writes; then each part is written
//! by itself. One function serves all.

mod state;

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::parts::{Changed, Held, Wanted, What};
use rkv_quorum::object::Collection;
use rkv_quorum::policy::PutOptions;
use rkv_resp::frame::detach;
use rkv_resp::scan::{Options, cursor};
use rkv_resp::{Arguments, CommandError, Reply};

use super::super::inbox::Promise;
use super::super::lanes::Access;
use super::super::operation::Ask;
use super::super::scope::Scope;
use super::{Family, Function, Work, failed, takes_more_than_values};

pub(crate) use state::WRONG_TYPE;
use state::{Evaluated, Looks, evaluate, looks, type_of};

const RUN: Function = Function::Store(run);

pub(super) const COMMANDS: Family = &[
    ("hset", RUN),
    ("hget", RUN),
    ("hgetall", RUN),
    ("hdel", RUN),
    ("hmget", RUN),
    ("hmset", RUN),
    ("hexists", RUN),
    ("hkeys", RUN),
    ("hvals", RUN),
    ("hlen", RUN),
    ("hstrlen", RUN),
    ("hrandfield", RUN),
    ("hscan", Function::Store(scan)),
    ("sadd", RUN),
    ("srem", RUN),
    ("sismember", RUN),
    ("smembers", RUN),
    ("scard", RUN),
    ("smismember", RUN),
    ("srandmember", RUN),
    ("sinter", Function::Store(run_on_several)),
    ("sunion", Function::Store(run_on_several)),
    ("sdiff", Function::Store(run_on_several)),
    ("sscan", Function::Store(scan)),
    ("zadd", Function::Store(zadd)),
    ("zrem", RUN),
    ("zscore", RUN),
    ("zrange", RUN),
    ("zcard", RUN),
    ("zrangebyscore", RUN),
    ("zrevrange", RUN),
    ("zrevrangebyscore", RUN),
    ("zcount", RUN),
    ("zrank", RUN),
    ("zrevrank", RUN),
    ("zmscore", RUN),
    ("zrangebylex", RUN),
    ("zrevrangebylex", RUN),
    ("zlexcount", RUN),
    ("zrandmember", RUN),
    ("zscan", Function::Store(scan)),
];

/// A command that is carried out.
struct Command {
    name: &'static str,
    /// Its name first.
    args: Vec<Bytes>,
}

impl Command {
    fn of(args: &Arguments) -> Command {
        Command {
            name: args.name().spec().text,
            args: args.all().iter().map(detach).collect(),
        }
    }

    fn evaluate(&self, scope: &Scope, keys: &[(Bytes, Held)]) -> Evaluated {
        // Anything, for random picks.
        let seed = scope.engine.clock_reading();
        evaluate(self.name, &self.args, keys, seed)
    }
}

fn run(server: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    takes_more_than_values(server, args)?;
    let command = Command::of(args);
    let access = match args.name().spec().flags[0] {
        "write" => Access::Write,
        _ => Access::Read,
    };
    let ask = Ask::run(access, move |scope, key, promise| {
        let (of, name) = (scope.clone(), key.clone());
        let looked = looks(command.name, &command.args);
        let type_of = type_of(command.name);
        let told = Box::new(move |held: Result<Held, KvError>| match held {
            Ok(held) => answer(&of, name, (command, held), promise),
            Err(error) => promise.reply(failed(&error)),
        });
        let (engine, keyspace) = (&scope.engine, &scope.keyspace);
        match looked {
            Looks::Named(names) => engine.parts_named(keyspace, &key, (type_of, names), told),
            Looks::Names => engine.parts(keyspace, &key, Wanted::Names, told),
            Looks::All => engine.parts(keyspace, &key, Wanted::All, told),
        }
    });
    Ok(Work::Key(args.take(1)?, ask))
}

/// Writes what a command writes, and answers.
fn answer(scope: &Arc<Scope>, key: Bytes, (command, held): (Command, Held), promise: Promise) {
    let keys = [(key, held)];
    let Evaluated { reply, change } = command.evaluate(scope, &keys);
    let Some(change) = change else {
        return promise.reply(reply);
    };
    let [(key, held)] = keys;
    let told = Box::new(move |changed: Result<Changed, KvError>| {
        promise.reply(match changed {
            Ok(Changed::Written { .. }) => reply,
            Ok(Changed::OtherType) => Reply::error(WRONG_TYPE),
            Err(error) => failed(&error),
        });
    });
    let (keyspace, options) = (&scope.keyspace, PutOptions::default());
    let engine = &scope.engine;
    engine.change_parts(keyspace, &key, (change, held), &options, told);
}

/// OBJECT ENCODING of a collection with these elements.
pub(super) fn encoding(key: Bytes, of: Collection, held: Held) -> Reply {
    let args = ["OBJECT".into(), "ENCODING".into(), key.clone()];
    evaluate(of.as_str(), &args, &[(key, held)], 0).reply
}

/// ZADD without options: with them its answer is one that all replicas must agree on.
fn zadd(scope: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let options = [
        ("NX", "ZADD NX"),
        ("XX", "ZADD XX"),
        ("GT", "ZADD GT"),
        ("LT", "ZADD LT"),
        ("CH", "ZADD CH"),
        ("INCR", "ZADD INCR"),
    ];
    let first = args.all().get(2).cloned().unwrap_or_default();
    let is = |(name, _): &&(&str, &str)| first.eq_ignore_ascii_case(name.as_bytes());
    match options.iter().find(is) {
        Some((_, what)) => Err(CommandError::NeedsConsistency {
            what,
            keyspace: scope.keyspace.name.clone(),
        }),
        None => run(scope, args),
    }
}

/// SINTER, SUNION, SDIFF: all keys are read, each by itself.
fn run_on_several(server: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    takes_more_than_values(server, args)?;
    let command = Command::of(args);
    let ask = Ask::run(Access::Read, move |scope, _, promise| {
        let left = command.args[1..].to_vec();
        read_each(scope.clone(), command, (left, Vec::new()), promise);
    });
    Ok(Work::Alone(ask))
}

fn read_each(
    scope: Arc<Scope>,
    command: Command,
    (mut left, mut keys): (Vec<Bytes>, Vec<(Bytes, Held)>),
    promise: Promise,
) {
    let Some(key) = left.pop() else {
        return promise.reply(command.evaluate(&scope, &keys).reply);
    };
    let (of, name) = (scope.clone(), key.clone());
    let told = Box::new(move |held: Result<Held, KvError>| match held {
        Ok(held) => {
            keys.push((name, held));
            read_each(of, command, (left, keys), promise);
        }
        Err(error) => promise.reply(failed(&error)),
    });
    let (engine, keyspace) = (&scope.engine, &scope.keyspace);
    engine.parts(keyspace, &key, Wanted::Names, told);
}

/// HSCAN, SSCAN and ZSCAN: the cursor is the hash of the next part's name.
fn scan(server: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    takes_more_than_values(server, args)?;
    let command = Command::of(args);
    let Some(from) = cursor(&command.args[2]) else {
        return Ok(Work::Reply(Reply::error("ERR invalid cursor")));
    };
    let most = Options::parse(&command.args[3..], false)?.count;
    let ask = Ask::run(Access::Read, move |scope, key, promise| {
        let (of, name) = (scope.clone(), key.clone());
        let type_of = type_of(command.name);
        let told = Box::new(move |held: Result<Held, KvError>| {
            let wanted = Wanted::Page {
                of: type_of,
                from,
                most: u32::try_from(most).unwrap_or(u32::MAX),
            };
            match held {
                Ok(held) if held.what == What::Collection(type_of) => {
                    let scope = of.clone();
                    let key = name.clone();
                    let told =
                        Box::new(move |held| promise.reply(page(&scope, key, command, held)));
                    of.engine.parts(&of.keyspace, &name, wanted, told);
                }
                held => promise.reply(page(&of, name, command, held)),
            }
        });
        let (engine, keyspace) = (&scope.engine, &scope.keyspace);
        engine.parts_named(keyspace, &key, (type_of, Vec::new()), told);
    });
    Ok(Work::Key(args.take(1)?, ask))
}

/// A page as the command tells it of a collection that holds nothing else.
fn page(scope: &Scope, key: Bytes, mut command: Command, held: Result<Held, KvError>) -> Reply {
    let mut held = match held {
        Ok(held) => held,
        Err(error) => return failed(&error),
    };
    let next = held.next.take().unwrap_or(0);
    // All of it, and what is to match.
    command.args[2] = Bytes::from_static(b"0");
    command.args.push(Bytes::from_static(b"COUNT"));
    command.args.push((held.parts.len() + 1).to_string().into());
    match command.evaluate(scope, &[(key, held)]).reply {
        Reply::Array(mut parts) if parts.len() == 2 => {
            parts[0] = Reply::bulk(next.to_string());
            Reply::Array(parts)
        }
        reply => reply,
    }
}
