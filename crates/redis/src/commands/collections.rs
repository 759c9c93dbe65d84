//! Hash, set and sorted set commands on quorum keyspaces; see [`crate::quorum::collections`].

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::{ElementSelection, KeyRead, KeyType};
use rkv_quorum::object::Collection;
use rkv_resp::arguments::scan::{Options, Scanned, cursor};
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_server::task;
use tokio::sync::oneshot;

use super::{CommandResult, Work, reject_if_siblings};
use crate::quorum::collections::Command;
use crate::quorum::collections::batch::ElementWrite;
use crate::quorum::collections::state::{ReadSet, evaluate, read_set, type_of};
use crate::quorum::collections::summary::Summary;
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
    let (node, keyspace) = (&scope.node_core, &scope.keyspace);
    let (reads, collection) = (read_set(command.name, &command.args), type_of(command.name));
    let (is_streamed, seed) = (
        matches!(reads, ReadSet::Streamed(_)),
        node.clock().reading(),
    );
    let summary = move |command: &Command, named: &KeyRead| {
        is_streamed.then(|| Summary::of(command, named, seed))?
    };
    // Most summaries need no element by name first.
    if let Some(summary) = summary(&command, &KeyRead::default()) {
        return summary.run(scope, key, command, handle);
    }
    let (own_scope, own_key) = (scope.clone(), key.clone());
    let done = Box::new(move |read: Result<KeyRead, KvError>| match read {
        Ok(read) => match summary(&command, &read) {
            Some(summary) => summary.run(&own_scope, own_key, command, handle),
            None => handle.reply(command.evaluate(&own_scope, &[(own_key, read)])),
        },
        Err(error) => handle.reply(failed(&error)),
    });
    match reads {
        ReadSet::Named(names) | ReadSet::Streamed(names) => {
            node.collection_reader()
                .read_named(keyspace, &key, (collection, names), done);
        }
        ReadSet::Names => {
            node.collection_reader()
                .read(keyspace, &key, ElementSelection::Names, done)
        }
        ReadSet::All => node
            .collection_reader()
            .read(keyspace, &key, ElementSelection::All, done),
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
        let scope = scope.clone();
        // Reads may complete inline, so a chain of callbacks would recurse once for each key.
        task::spawn(async move {
            handle.reply(match read_each(&scope, &command.args[1..]).await {
                Ok(reads) => command.evaluate(&scope, &reads),
                Err(error) => failed(&error),
            });
        });
    });
    Ok(Work::Exclusive(op))
}

/// Reads the names of the elements of each key, one key at a time.
async fn read_each(scope: &Scope, keys: &[Bytes]) -> Result<Vec<(Bytes, KeyRead)>, KvError> {
    let mut reads = Vec::with_capacity(keys.len());
    for key in keys {
        let (sender, result) = oneshot::channel();
        let done = Box::new(move |read| drop(sender.send(read)));
        let (node_core, keyspace) = (&scope.node_core, &scope.keyspace);
        node_core
            .collection_reader()
            .read(keyspace, key, ElementSelection::Names, done);
        let read = result.await.map_err(|_| KvError::NotListed {
            why: "the node is shutting down".to_owned(),
        })?;
        reads.push((key.clone(), read?));
    }
    Ok(reads)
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
    let limit = Options::parse_for(scanned, &command.args[3..])?.count;
    let op = KeyOp::run(Access::Read, move |scope, key, handle| {
        let (own_scope, name) = (scope.clone(), key.clone());
        let type_of = type_of(command.name);
        let done = Box::new(move |key_read: Result<KeyRead, KvError>| {
            let selection = ElementSelection::Page {
                of: type_of,
                from,
                most: u32::try_from(limit).unwrap_or(u32::MAX),
            };
            match key_read {
                Ok(key_read) if key_read.what == KeyType::Collection(type_of) => {
                    let scope = own_scope.clone();
                    let key = name.clone();
                    let done = Box::new(move |key_read| {
                        handle.reply(page(&scope, key, command, key_read))
                    });
                    own_scope.node_core.collection_reader().read(
                        &own_scope.keyspace,
                        &name,
                        selection,
                        done,
                    );
                }
                key_read => handle.reply(page(&own_scope, name, command, key_read)),
            }
        });
        let (node_core, keyspace) = (&scope.node_core, &scope.keyspace);
        node_core
            .collection_reader()
            .read_named(keyspace, &key, (type_of, Vec::new()), done);
    });
    Ok(Work::Key(args.take(1)?, op))
}

/// Builds the reply for one page by running the command on a collection that holds only that page.
fn page(
    scope: &Scope,
    key: Bytes,
    mut command: Command,
    key_read: Result<KeyRead, KvError>,
) -> Reply {
    let mut key_read = match key_read {
        Ok(key_read) => key_read,
        Err(error) => return failed(&error),
    };
    let next = key_read.next.take().unwrap_or(0);
    // Scan the whole page, keeping the other options.
    command.args[2] = Bytes::from_static(b"0");
    command.args.push(Bytes::from_static(b"COUNT"));
    command
        .args
        .push((key_read.parts.len() + 1).to_string().into());
    match command.evaluate(scope, &[(key, key_read)]) {
        Reply::Array(mut parts) if parts.len() == 2 => {
            parts[0] = Reply::bulk(next.to_string());
            Reply::Array(parts)
        }
        reply => reply,
    }
}
