//! INCR, DECR, INCRBY and DECRBY, where a keyspace lets numbers merge.

use rkv_kv::parts::Added;
use rkv_kv::{KvError, Strings};
use rkv_resp::{Arguments, CommandError, Reply};

use super::super::lanes::Access;
use super::super::operation::Ask;
use super::super::scope::Scope;
use super::{Family, Function, WRONG_TYPE, Work, failed, takes_more_than_values};

pub(super) const COMMANDS: Family = &[
    (
        "incr",
        Function::Store(|server, args| add(server, args, |_| Ok(1))),
    ),
    (
        "decr",
        Function::Store(|server, args| add(server, args, |_| Ok(-1))),
    ),
    (
        "incrby",
        Function::Store(|server, args| add(server, args, |args| args.integer(2))),
    ),
    (
        "decrby",
        Function::Store(|server, args| add(server, args, negated)),
    ),
];

fn negated(args: &Arguments) -> Result<i64, CommandError> {
    let by = args.integer(2)?;
    by.checked_neg().ok_or(CommandError::DecrementOverflow)
}

fn add(
    server: &Scope,
    args: &mut Arguments,
    by: fn(&Arguments) -> Result<i64, CommandError>,
) -> Result<Work, CommandError> {
    takes_more_than_values(server, args)?;
    if server.keyspace.strings != Strings::Counted {
        return Err(CommandError::NotCounted {
            what: args.name().spec().text.to_ascii_uppercase(),
            keyspace: server.keyspace.name.clone(),
        });
    }
    let by = by(args)?;
    let ask = Ask::run(Access::Write, move |server, key, promise| {
        let done = Box::new(move |added: Result<Added, KvError>| {
            promise.reply(match added {
                Ok(Added::Number(number)) => Reply::Integer(number),
                Ok(Added::OtherType) => Reply::error(WRONG_TYPE),
                Ok(Added::NoNumber) => CommandError::NotInteger.into(),
                Ok(Added::Overflow) => CommandError::Overflow.into(),
                Err(error) => failed(&error),
            });
        });
        server.engine.add(&server.keyspace, &key, by, done);
    });
    Ok(Work::Key(args.take(1)?, ask))
}
