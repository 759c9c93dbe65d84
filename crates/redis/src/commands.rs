//! The command handlers, with one file per command family.
//!
//! Each command's row in the command table (`resp/src/table/rows.rs`) names its handler. The
//! handler parses the arguments, using the parsers of `rkv_resp` for anything beyond keys and
//! values, and returns the [`Work`] to perform.
//!
//! Commands that another component evaluates share one handler. It takes the command name and raw
//! arguments ([`Arguments::all`]) and replies from a custom operation ([`KeyOp::run`]).

mod acl;
mod client_control;
mod cluster;
mod collections;
mod command;
mod connection;
mod counters;
mod diagnostics;
mod expiry;
mod extensions;
pub(crate) mod flush_all;
mod functions;
pub(crate) mod info;
mod keys;
mod latency;
mod persistence;
mod pubsub;
mod rkv;
pub(crate) mod script_node;
mod scripts;
mod server;
mod strings;
mod sync;
mod tracking;
mod wait;

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use rkv_kv::collections::KeyType;
use rkv_kv::{KvError, StringMode};
use rkv_quorum::Object;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;
use rkv_resp::acl::{Denied, Rules};
use rkv_resp::{Args, Arguments, CommandError, Name, Reply, Spec, command_table, describe, table};

use crate::acl::isolation;
use crate::quorum::collections::state::WRONG_TYPE;
use crate::quorum::multi_key::Each;
use crate::quorum::operation::KeyOp;
use crate::replication::wait::Wait;
use crate::replies::failed;
use crate::replies::inbox::Access;
use crate::server::scope::Scope;
use crate::session::Session;

/// The handler of a command. Each variant is a column of the command table.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// Plans work on a quorum keyspace.
    Quorum(Planner),
    /// Plans work that is independent of the keyspace.
    Node(Planner),
    /// Replies immediately, and may change the session.
    Session(SessionHandler),
    /// MULTI, EXEC, DISCARD, WATCH or UNWATCH.
    Transaction(Step),
}

/// A transaction command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
}

/// The result of a handler. The error becomes the reply.
pub(crate) type CommandResult<T = Reply> = Result<T, CommandError>;

/// Plans the work of a command. It must have no side effects, because it is also called when a
/// command is queued in MULTI, to reject early what EXEC would reject.
type Planner = fn(&Scope, &mut Arguments) -> CommandResult<Work>;

/// The handler of a command about the connection or the node.
pub(crate) type SessionHandler = fn(&mut Session, &mut Arguments) -> CommandResult;

/// Indexed by [`Name`].
static HANDLERS: LazyLock<Vec<Option<Handler>>> = LazyLock::new(|| {
    fn bind<T: Copy>(
        column: &[(&'static str, T)],
        handler: fn(T) -> Handler,
    ) -> impl Iterator<Item = (&'static str, Handler)> {
        column.iter().map(move |&(name, it)| (name, handler(it)))
    }
    table::index(
        bind::<Planner>(command_table!(quorum), Handler::Quorum)
            .chain(bind::<Planner>(command_table!(node), Handler::Node))
            .chain(bind::<SessionHandler>(
                command_table!(session),
                Handler::Session,
            ))
            .chain(bind(command_table!(transaction), Handler::Transaction)),
    )
});

/// Returns the handler of a command. `None` if it requires a subcommand, or quorum keyspaces reject
/// it.
#[inline]
pub(crate) fn handler(name: Name) -> Option<Handler> {
    HANDLERS[name.index()]
}

/// The work that a command requires.
pub(crate) enum Work {
    /// No work: send this reply.
    Reply(Reply),
    /// An operation on one key.
    Key(Bytes, KeyOp),
    /// An operation on one key in a keyspace other than the connection's.
    KeyIn(Arc<Scope>, Bytes, KeyOp),
    /// The same operation on each of one or more keys.
    Each(Each, Args),
    /// A keyspace-wide operation, which runs while the connection has nothing else in flight.
    Exclusive(KeyOp),
    /// An operation without a key, which starts once the connection's earlier writes have completed.
    AfterWrites(KeyOp),
    /// WAIT or WAITAOF on Raft keyspaces, which runs like [`Work::Exclusive`].
    Wait(Wait),
    /// WAIT on a quorum keyspace.
    CountCopies,
}

/// The result of a read.
struct StoredKey {
    object: Option<Object>,
    key_type: KeyType,
    /// The wall-clock time against which expiry is checked.
    wall_ms: u64,
}

impl StoredKey {
    /// Returns the value, or `None` if the key does not exist.
    fn value(&self) -> Option<&Bytes> {
        self.object.as_ref()?.read(self.wall_ms)
    }
}

/// Reads a string key and replies with the result of `to_reply`.
fn read(key: Bytes, to_reply: impl FnOnce(StoredKey) -> Reply + Send + Sync + 'static) -> Work {
    read_any(key, |stored| match stored.key_type {
        KeyType::Collection(_) => Reply::error(WRONG_TYPE),
        KeyType::Nothing | KeyType::String => to_reply(stored),
    })
}

/// Reads a key of any type and replies with the result of `to_reply`.
fn read_any(key: Bytes, to_reply: impl FnOnce(StoredKey) -> Reply + Send + Sync + 'static) -> Work {
    let op = KeyOp::run(Access::Read, move |server: &Arc<Scope>, key, handle| {
        let (scope, name) = (server.clone(), key.clone());
        let done = Box::new(move |got: Result<GetOutcome, KvError>| {
            let object = match got {
                Ok(got) => got.object,
                Err(error) => return handle.reply(failed(&error)),
            };
            let wall_ms = scope.node_core.wall_ms();
            let on_type = Box::new(move |typed: Result<(KeyType, Option<_>), KvError>| {
                handle.reply(match typed {
                    Ok((key_type, object)) => to_reply(StoredKey {
                        object,
                        key_type,
                        wall_ms,
                    }),
                    Err(error) => failed(&error),
                });
            });
            let reader = scope.node_core.collection_reader();
            reader.typed_record(&scope.keyspace, &name, object, on_type);
        });
        let keyspace = &server.keyspace;
        let options = GetOptions::default();
        server.node_core.keys().get(keyspace, &key, &options, done);
    });
    Work::Key(key, op)
}

/// Fails if the keyspace keeps siblings, because such a keyspace supports only plain values.
fn reject_if_siblings(server: &Scope, args: &Arguments) -> Result<(), CommandError> {
    if server.keyspace.strings != StringMode::Siblings {
        return Ok(());
    }
    Err(CommandError::OnlyValues {
        what: args.name().spec().text.to_ascii_uppercase(),
        keyspace: server.keyspace.name.clone(),
    })
}

/// The HELP subcommand of a container command.
fn help(_: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(describe::help(args.name()))
}

/// Checks that `rules` allow a request with a valid arity on the named keyspace.
pub(crate) fn check_permissions(
    rules: &Rules,
    spec: &'static Spec,
    args: &[Bytes],
    keyspace: &str,
) -> Result<(), Denied> {
    // No rule can allow a command that no keyspace serves.
    spec.check_served(true).map_err(Denied::Unknown)?;
    // Shard channels are in key positions only so that cluster clients route by them.
    let keys = match spec.keys {
        Some(keys) if keys.access != ["not_key"] => spec.layout.keys_of(args),
        _ => Vec::new(),
    };
    check_key_permissions(rules, spec, args, &keys, keyspace)
}

/// Like [`check_permissions`], for a request that accesses `keys`.
pub(crate) fn check_key_permissions(
    rules: &Rules,
    spec: &'static Spec,
    args: &[Bytes],
    keys: &[&Bytes],
    keyspace: &str,
) -> Result<(), Denied> {
    rules.check_command(spec, args, keys)?;
    let uses_data = !keys.is_empty() || uses_keyspace(spec);
    isolation::check(rules, spec, args, uses_data, keyspace)
}

/// Returns whether a command accesses the data of the selected keyspace.
pub(crate) fn uses_keyspace(spec: &Spec) -> bool {
    // ACL categories are not enough: CLUSTER GETKEYSINSLOT is only `@slow`, for example.
    spec.is_custom()
        || matches!(handler(spec.name), Some(Handler::Quorum(_)))
        || spec.is_about_keys()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_handler_or_a_rejection() {
        for spec in table::all() {
            let needs_subcommand = !spec.subcommands().is_empty() && spec.arity == -2;
            let needs_handler = !needs_subcommand && spec.rejection.is_none();
            assert_eq!(handler(spec.name).is_some(), needs_handler, "{}", spec.text);
        }
    }
}
