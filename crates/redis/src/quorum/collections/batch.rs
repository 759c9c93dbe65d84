//! Executes a connection's consecutive writes to one collection together.
//!
//! A write takes up to three round trips, and writes to one key are ordered. The writes that have
//! queued up behind it therefore share one read of their elements and one set of puts. They are
//! evaluated in order, so each gets the reply that it would have got alone, and an error only if one
//! of its own elements has failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::{ChangeOutcome, KeyRead};
use rkv_quorum::policy::PutOptions;
use rkv_resp::Reply;

use super::Command;
use super::changes::evaluate_writes;
use super::state::{ReadSet, WRONG_TYPE, read_set, type_of};
use crate::replies::failed;
use crate::replies::inbox::ReplyHandle;
use crate::server::scope::Scope;

/// Maximum total number of arguments in a batch of several commands.
const MAX_BATCH_ARGS: usize = 1_024;

/// HSET, SADD, ZADD or one of the corresponding removals.
pub(crate) struct ElementWrite {
    command: Command,
    /// Whether no argument can exceed a size limit, which would fail the whole batch.
    is_small: bool,
}

impl ElementWrite {
    pub(crate) fn new(scope: &Scope, command: Command) -> ElementWrite {
        let limits = scope.node_core.bounds();
        let max_bytes = limits.key_bytes.min(limits.value_bytes);
        let is_small = command.args.iter().all(|arg| arg.len() <= max_bytes);
        ElementWrite { command, is_small }
    }

    /// Returns the names of the elements that the command writes.
    fn names(&self) -> Vec<Bytes> {
        match read_set(self.command.name, &self.command.args) {
            ReadSet::Named(names) => names,
            _ => Vec::new(),
        }
    }
}

/// Writes to one key, with the handles for their replies.
pub(crate) struct WriteBatch {
    key: Bytes,
    writes: Vec<ElementWrite>,
    handles: Vec<ReplyHandle>,
    args: usize,
}

impl WriteBatch {
    pub(crate) fn new(key: Bytes, write: ElementWrite, handle: ReplyHandle) -> WriteBatch {
        WriteBatch {
            key,
            args: write.command.args.len(),
            writes: vec![write],
            handles: vec![handle],
        }
    }

    /// Returns whether `write` to `key` may join. Additions and removals are not mixed, because
    /// removing the last element also removes the key's TTL.
    pub(crate) fn accepts(&self, key: &[u8], write: &ElementWrite) -> bool {
        let first = &self.writes[0];
        self.key == key
            && first.command.name == write.command.name
            && first.is_small
            && write.is_small
            && self.args + write.command.args.len() <= MAX_BATCH_ARGS
    }

    pub(crate) fn push(&mut self, write: ElementWrite, handle: ReplyHandle) {
        self.args += write.command.args.len();
        self.writes.push(write);
        self.handles.push(handle);
    }

    /// Reads the elements, writes the changes and replies.
    pub(crate) fn start(self, scope: &Arc<Scope>) {
        let name = self.writes[0].command.name;
        let mut names = BTreeSet::new();
        for write in &self.writes {
            names.extend(write.names());
        }
        let (own_scope, key) = (scope.clone(), self.key.clone());
        let done = Box::new(move |read: Result<KeyRead, KvError>| match read {
            Ok(read) => self.write(&own_scope, read),
            Err(error) => (self.handles.into_iter()).for_each(|it| it.reply(failed(&error))),
        });
        let named = (type_of(name), Vec::from_iter(names));
        scope
            .node_core
            .collection_writer()
            .read(&scope.keyspace, &key, named, done);
    }

    fn write(self, scope: &Scope, read: KeyRead) {
        let name = self.writes[0].command.name;
        let commands = self.writes.iter().map(|write| &write.command.args[..]);
        let key = (self.key, read);
        let (replies, change) = evaluate_writes(name, commands, &key);
        let replies = self.handles.into_iter().zip(replies);
        let Some(change) = change else {
            return replies.for_each(|(handle, reply)| handle.reply(reply));
        };
        let writes = self.writes;
        let done = Box::new(move |outcome: Result<Option<ChangeOutcome>, KvError>| {
            for ((handle, reply), write) in replies.zip(writes) {
                handle.reply(match &outcome {
                    _ if matches!(reply, Reply::Error(_)) => reply,
                    Ok(Some(outcome)) if outcome.is_complete() => reply,
                    Ok(Some(outcome)) => {
                        (outcome.error_of(&write.names())).map_or(reply, |error| failed(&error))
                    }
                    Ok(None) => Reply::error(WRONG_TYPE),
                    Err(error) => failed(error),
                });
            }
        });
        let (key, read) = key;
        let (node, options) = (&scope.node_core, PutOptions::default());
        node.collection_writer()
            .apply_each(&scope.keyspace, &key, (change, read), &options, done);
    }
}
