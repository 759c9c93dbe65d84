//! EXPIRE, TTL, PERSIST and related commands, and the expiry options of GETEX.
//!
//! These commands read the version and write only the expiry time ([`rkv_kv::expire`]). The reply
//! is 1 if a live value was read and W replicas stored the expiry time. The two steps are not
//! atomic, so NX, XX, GT and LT are rejected. The remaining TTL is computed with this node's clock.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::collections::KeyType;
use rkv_kv::{ExpiryChange, ExpiryCondition, ExpiryOutcome, KvError};
use rkv_quorum::Object;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_resp::arguments::expire::{At, GetEx, Unit, condition};
use rkv_resp::{Arguments, CommandError, Reply};

use super::{CommandResult, StoredKey, Work, read_any};
use crate::quorum::collections::state::WRONG_TYPE;
use crate::quorum::operation::{KeyOp, value_of};
use crate::replies::failed;
use crate::replies::inbox::{Access, OpResult, ReplyHandle};
use crate::server::scope::Scope;

/// The replies of the TTL commands for a missing key and for a key without expiry.
const NO_KEY: i64 = -2;
const NO_EXPIRY: i64 = -1;

const PERSIST: ExpiryChange = ExpiryChange {
    at_ms: None,
    when: ExpiryCondition::Set,
};

pub(super) fn expire_command(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    expire(scope, args, true, true)
}

pub(super) fn pexpire(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    expire(scope, args, false, true)
}

pub(super) fn expireat(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    expire(scope, args, true, false)
}

pub(super) fn pexpireat(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    expire(scope, args, false, false)
}

pub(super) fn ttl(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    time(args, |ends_ms, wall_ms| {
        seconds(ends_ms.saturating_sub(wall_ms))
    })
}

pub(super) fn pttl(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    time(args, u64::saturating_sub)
}

pub(super) fn expiretime(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    time(args, |ends_ms, _| seconds(ends_ms))
}

pub(super) fn pexpiretime(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    time(args, |ends_ms, _| ends_ms)
}

pub(super) fn persist(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Key(args.take(1)?, end(PERSIST)))
}

fn expire(
    scope: &Scope,
    args: &mut Arguments,
    in_seconds: bool,
    from_now: bool,
) -> CommandResult<Work> {
    let condition = condition(args.from(3))?;
    let unit = Unit {
        command: args.name().spec().text,
        in_seconds,
        from_now,
    };
    let at = unit.at(&args.take(2)?)?;
    condition.check_eventual(&scope.keyspace.name)?;
    let expiry = expiry(at, scope.node_core.wall_ms());
    Ok(Work::Key(args.take(1)?, end(expiry)))
}

fn expiry(at: At, wall_ms: u64) -> ExpiryChange {
    ExpiryChange {
        at_ms: Some(at.unix_ms(wall_ms)),
        when: ExpiryCondition::Always,
    }
}

/// EXPIRE and PERSIST. Replies whether the expiry time was changed.
fn end(expiry: ExpiryChange) -> KeyOp {
    write(expiry, |outcome| {
        OpResult::Reply(Reply::Integer(outcome.put.is_some().into()))
    })
}

/// GETEX at time `wall_ms`. An invalid expiry time is an error only if the key exists.
pub(super) fn getex(change: GetEx, wall_ms: u64) -> KeyOp {
    let expiry = match change {
        GetEx::Read => return KeyOp::Get,
        GetEx::Persist => PERSIST,
        GetEx::Expire(Ok(at)) => expiry(at, wall_ms),
        GetEx::Expire(Err(error)) => {
            return KeyOp::run(Access::Read, |scope, key, handle| {
                fail_if_exists(scope, &key, error, handle);
            });
        }
    };
    KeyOp::run(Access::Write, move |scope, key, handle| {
        let done = done(handle, |outcome| {
            let is_other = |object: &Object| object.version().collection().is_some();
            match outcome.object {
                Some(object) if is_other(&object) => OpResult::Reply(Reply::error(WRONG_TYPE)),
                object => OpResult::Value(object.map(|object| object.body().clone())),
            }
        });
        let (keyspace, options) = (&scope.keyspace, PutOptions::default());
        let node_core = &scope.node_core;
        node_core
            .expiry()
            .change_string(keyspace, &key, expiry, &options, done);
    })
}

fn write(expiry: ExpiryChange, to_result: fn(ExpiryOutcome) -> OpResult) -> KeyOp {
    KeyOp::run(Access::Write, move |scope, key, handle| {
        let done = done(handle, to_result);
        let keyspace = &scope.keyspace;
        let options = PutOptions::default();
        scope
            .node_core
            .expiry()
            .change(keyspace, &key, expiry, &options, done);
    })
}

fn done(
    handle: ReplyHandle,
    to_result: fn(ExpiryOutcome) -> OpResult,
) -> Box<dyn FnOnce(Result<ExpiryOutcome, KvError>) + Send> {
    Box::new(move |outcome| {
        handle.complete(match outcome {
            Ok(outcome) => to_result(outcome),
            Err(error) => OpResult::Reply(failed(&error)),
        });
    })
}

fn fail_if_exists(scope: &Arc<Scope>, key: &[u8], error: CommandError, handle: ReplyHandle) {
    let own_scope = scope.clone();
    let done = Box::new(move |got| {
        handle.complete(match value_of(got, || own_scope.node_core.wall_ms()) {
            Ok(None) => OpResult::Value(None::<Bytes>),
            Ok(Some(_)) => OpResult::Reply(error.into()),
            Err(error) => OpResult::Reply(failed(&error)),
        });
    });
    let keyspace = &scope.keyspace;
    let options = GetOptions::default();
    scope.node_core.keys().get(keyspace, key, &options, done);
}

/// The TTL commands. `time` computes the reply from the expiry time and the current time.
fn time(args: &mut Arguments, time: fn(u64, u64) -> u64) -> CommandResult<Work> {
    Ok(read_any(args.take(1)?, move |stored| {
        Reply::Integer(time_of(&stored, time))
    }))
}

fn time_of(stored: &StoredKey, time: fn(u64, u64) -> u64) -> i64 {
    let object = stored.object.as_ref();
    let exists = stored.key_type != KeyType::Nothing;
    match (exists, object.and_then(|it| it.version().ends_ms())) {
        (false, _) => NO_KEY,
        (true, None) => NO_EXPIRY,
        (true, Some(ends_ms)) => i64::try_from(time(ends_ms, stored.wall_ms)).unwrap_or(i64::MAX),
    }
}

/// Converts to seconds, rounding to nearest as Redis does.
fn seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1_000
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;

    use super::*;

    #[test]
    fn ttl_and_expiry_time_are_rounded_as_in_redis() {
        let numbers = |object: Option<&Object>, wall_ms| {
            let is_live = object.is_some_and(|it| it.version().is_live(wall_ms));
            let stored = StoredKey {
                object: object.cloned(),
                key_type: if is_live {
                    KeyType::String
                } else {
                    KeyType::Nothing
                },
                wall_ms,
            };
            let left: fn(u64, u64) -> u64 = |ends_ms, now_ms| seconds(ends_ms - now_ms);
            [left, |ends_ms, _| seconds(ends_ms)].map(|time| time_of(&stored, time))
        };
        let ends = Object::value_until(Timestamp::default(), Bytes::from_static(b"v"), 10_500);
        let lasts = Object::value(Timestamp::default(), Bytes::from_static(b"v"));
        assert_eq!(numbers(Some(&ends), 9_000), [2, 11]);
        assert_eq!(numbers(Some(&ends), 10_001), [0, 11]);
        assert_eq!(numbers(Some(&ends), 10_500), [NO_KEY; 2]);
        assert_eq!(numbers(Some(&lasts), 9_000), [NO_EXPIRY; 2]);
        assert_eq!(numbers(None, 9_000), [NO_KEY; 2]);
    }
}
