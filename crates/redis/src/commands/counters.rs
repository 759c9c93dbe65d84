//! INCR, DECR, INCRBY and DECRBY on keyspaces with CRDT counters.

use rkv_kv::collections::IncrementResult;
use rkv_kv::{KvError, StringMode};
use rkv_resp::{Arguments, CommandError, Reply};

use super::{CommandResult, Work, reject_if_siblings};
use crate::quorum::collections::state::WRONG_TYPE;
use crate::quorum::operation::KeyOp;
use crate::replies::failed;
use crate::replies::inbox::Access;
use crate::server::scope::Scope;

pub(super) fn incr(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    add(scope, args, |_| Ok(1))
}

pub(super) fn decr(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    add(scope, args, |_| Ok(-1))
}

pub(super) fn incrby(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    add(scope, args, |args| args.integer(2))
}

pub(super) fn decrby(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    add(scope, args, negated)
}

fn negated(args: &Arguments) -> Result<i64, CommandError> {
    let by = args.integer(2)?;
    by.checked_neg().ok_or(CommandError::DecrementOverflow)
}

fn add(
    scope: &Scope,
    args: &mut Arguments,
    by: fn(&Arguments) -> Result<i64, CommandError>,
) -> CommandResult<Work> {
    reject_if_siblings(scope, args)?;
    if scope.keyspace.strings != StringMode::Counted {
        // The cluster that this node is joining may have counters.
        if let Err(error) = scope.node_core.join_gate().check_joined() {
            return Ok(Work::Reply(failed(&error)));
        }
        return Err(CommandError::NotCounted {
            what: args.name().spec().text.to_ascii_uppercase(),
            keyspace: scope.keyspace.name.clone(),
        });
    }
    let by = by(args)?;
    let op = KeyOp::run(Access::Write, move |scope, key, handle| {
        let done = Box::new(move |added: Result<IncrementResult, KvError>| {
            handle.reply(match added {
                Ok(IncrementResult::Number(number)) => Reply::Integer(number),
                Ok(IncrementResult::OtherType) => Reply::error(WRONG_TYPE),
                Ok(IncrementResult::NoNumber) => CommandError::NotInteger.into(),
                Ok(IncrementResult::Overflow) => CommandError::Overflow.into(),
                Err(error) => failed(&error),
            });
        });
        scope
            .node_core
            .counters()
            .add(&scope.keyspace, &key, by, done);
    });
    Ok(Work::Key(args.take(1)?, op))
}
