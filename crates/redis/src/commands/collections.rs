//! Hash, set and sorted set commands on quorum keyspaces; see [`crate::quorum::collections`].

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use rkv_kv::KvError;
use rkv_kv::collections::KeyRead;
use rkv_quorum::object::Collection;
use rkv_resp::arguments::scan::{Options, Scanned, cursor};
use rkv_resp::{Arguments, CommandError, Reply};

use super::{CommandResult, Work, reject_if_siblings};
use crate::quorum::collections::batch::ElementWrite;
use crate::quorum::collections::state::{ReadSet, evaluate, read_set, reply_directly, type_of};
use crate::quorum::collections::{Command, listing, pages, set_operations, summary};
use crate::quorum::operation::KeyOp;
use crate::replies::failed;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;

pub(super) fn run(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    reject_if_siblings(scope, args)?;
    let command = Command::of(args);
    let operation = match args.name().spec().has_flag("write") {
        true => KeyOp::Elements(ElementWrite::new(scope, command)),
        false => KeyOp::run(Access::Read, |scope, key, handle| {
            read(scope, key, command, handle);
        }),
    };
    Ok(Work::Key(args.take(1)?, operation))
}

/// Executes a command that reads one key.
fn read(scope: &Arc<Scope>, key: Bytes, command: Command, handle: ReplyHandle) {
    let (node_core, keyspace, scope) = (&scope.node_core, &scope.keyspace, scope.clone());
    match read_set(command.name, &command.args) {
        ReadSet::All => pages::start(scope, command, handle, |scope, command| {
            listing::all(scope, command).boxed()
        }),
        ReadSet::Streamed(_) => pages::start(scope, command, handle, |scope, command| {
            summary::summarize(scope, command).boxed()
        }),
        ReadSet::Named(_) if command.name == "hmget" => {
            pages::start(scope, command, handle, |scope, command| {
                listing::fields(scope, command).boxed()
            });
        }
        ReadSet::Named(names) => {
            let own_key = key.clone();
            let named = (type_of(command.name), names);
            let done = Box::new(move |read: Result<KeyRead, KvError>| match read {
                Ok(read) => handle.reply(match reply_directly(command.name, &read) {
                    Some(reply) => reply,
                    None => command.evaluate(&scope, &[(own_key, read)]),
                }),
                Err(error) => handle.reply(failed(&error)),
            });
            (node_core.collection_reader()).read_named(keyspace, &key, named, done);
        }
    }
}

/// OBJECT ENCODING of a collection with these elements.
pub(super) fn encoding(key: Bytes, collection: Collection, key_read: KeyRead) -> Reply {
    let args = ["OBJECT".into(), "ENCODING".into(), key.clone()];
    evaluate(collection.as_str(), &args, &[(key, key_read)], 0)
}

/// ZADD. Rejects the options, because their result requires consensus among the replicas.
pub(super) fn zadd(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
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
        Some((_, feature)) => Err(CommandError::NeedsConsistency {
            what: feature,
            keyspace: scope.keyspace.name.clone(),
        }),
        None => run(scope, args),
    }
}

/// SINTER, SUNION and SDIFF. Each key is read separately.
pub(super) fn run_on_several(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    reject_if_siblings(scope, args)?;
    let command = Command::of(args);
    let op = KeyOp::run(Access::Read, move |scope, _, handle| {
        pages::start(scope.clone(), command, handle, |scope, command| {
            set_operations::combine(scope, command).boxed()
        });
    });
    Ok(Work::Exclusive(op))
}

/// HSCAN, SSCAN and ZSCAN. The cursor is the hash of the next element's name.
pub(super) fn scan(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    reject_if_siblings(scope, args)?;
    let command = Command::of(args);
    let Some(from) = cursor(&command.args[2]) else {
        return Ok(Work::Reply(Reply::error("ERR invalid cursor")));
    };
    let scanned = match type_of(command.name) {
        Collection::Hash => Scanned::Hash,
        Collection::SortedSet => Scanned::SortedSet,
        _ => Scanned::Set,
    };
    let count = Options::parse_for(scanned, &command.args[3..])?.count;
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    let op = KeyOp::run(Access::Read, move |scope, _, handle| {
        pages::start(scope.clone(), command, handle, move |scope, command| {
            listing::scan(scope, command, from, count).boxed()
        });
    });
    Ok(Work::Key(args.take(1)?, op))
}
