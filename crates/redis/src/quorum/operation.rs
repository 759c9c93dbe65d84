//! Starts single-key operations.
//!
//! The frequent commands have their own variants: GET, SET, and each key of MGET, MSET, DEL and
//! EXISTS. Each key is read or written separately, with the quorums of its keyspace.
//!
//! DEL reads a key only to count it. The tombstone is written regardless of the result, so that it
//! also deletes values that the read missed. If the read fails, the key counts as deleted once its
//! tombstone is acknowledged.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::collections::KeyType;
use rkv_kv::{KvError, Write};
use rkv_quorum::Object;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_resp::Reply;

use super::collections::batch::{ElementWrite, WriteBatch};
use super::collections::state::WRONG_TYPE;
use crate::replies::inbox::{Access, OpResult, ReplyHandle};
use crate::server::scope::Scope;

/// The part of a request that concerns one key. Key and value are slices of the receive buffer; the
/// store copies the data that it keeps.
pub(crate) struct Operation {
    pub(crate) key: Bytes,
    pub(crate) op: KeyOp,
}

/// The operation to perform on a key.
pub(crate) enum KeyOp {
    /// GET
    Get,
    /// SET
    Set(Write),
    /// One key of MGET.
    GetPart,
    /// One key of MSET.
    SetPart(Write),
    /// One key of DEL.
    Delete,
    /// One key of EXISTS.
    Exists,
    /// A write of elements of a collection.
    Elements(ElementWrite),
    /// A custom write that overrides the keyspace's quorum.
    WriteWith(Box<PutOptions>, Run),
    /// A custom operation, for all other commands.
    Run(Access, Run),
}

/// Starts an operation on a key. The handle is completed once, possibly before the call returns.
pub(crate) type Run = Box<dyn FnOnce(&Arc<Scope>, Bytes, ReplyHandle) + Send + Sync>;

impl KeyOp {
    /// Creates a custom operation with the given access to its key.
    pub(crate) fn run(
        access: Access,
        run: impl FnOnce(&Arc<Scope>, Bytes, ReplyHandle) + Send + Sync + 'static,
    ) -> KeyOp {
        KeyOp::Run(access, Box::new(run))
    }
}

impl Operation {
    pub(crate) fn access(&self) -> Access {
        match self.op {
            KeyOp::Get | KeyOp::GetPart | KeyOp::Exists => Access::Read,
            KeyOp::Set(_)
            | KeyOp::SetPart(_)
            | KeyOp::Delete
            | KeyOp::Elements(_)
            | KeyOp::WriteWith(..) => Access::Write,
            KeyOp::Run(access, _) => access,
        }
    }

    /// Returns the options that choose the quorum of a write.
    pub(crate) fn put_options(&self) -> PutOptions {
        match &self.op {
            KeyOp::WriteWith(options, _) => **options,
            _ => PutOptions::default(),
        }
    }

    /// Starts the operation. The handle is completed once, possibly before this returns.
    pub(crate) fn begin(self, scope: &Arc<Scope>, handle: ReplyHandle) {
        let key = self.key;
        match self.op {
            KeyOp::Get => get(scope, &key, MAX_GET_ATTEMPTS, handle),
            KeyOp::Set(write) => set(scope, &key, write, handle),
            KeyOp::GetPart => get_part(scope.clone(), &key, handle),
            KeyOp::SetPart(write) => set_part(scope, &key, write, handle),
            KeyOp::Delete => delete(scope.clone(), key, handle),
            KeyOp::Exists => exists(scope.clone(), &key, handle),
            KeyOp::Elements(write) => WriteBatch::new(key, write, handle).start(scope),
            KeyOp::WriteWith(_, run) | KeyOp::Run(_, run) => run(scope, key, handle),
        }
    }
}

/// Returns the object if it is the metadata record of a collection, which needs a further read.
fn collection_metadata(got: &Result<GetOutcome, KvError>) -> Option<Object> {
    let object = got.as_ref().ok()?.object.as_ref()?;
    object.version().collection()?;
    Some(object.clone())
}

/// Calls `then` with whether `key` exists, given the object that was read for it.
fn is_there(
    scope: &Scope,
    key: &[u8],
    object: &Object,
    then: impl FnOnce(Result<bool, KvError>) + Send + 'static,
) {
    let done = move |key_type: Result<KeyType, KvError>| {
        then(key_type.map(|key_type| key_type != KeyType::Nothing))
    };
    let keyspace = &scope.keyspace;
    let node_core = &scope.node_core;
    node_core
        .collection_reader()
        .key_type(keyspace, key, Some(object), Box::new(done));
}

/// Maximum number of times that a GET reads a key whose type keeps changing.
const MAX_GET_ATTEMPTS: u8 = 16;

/// GET
fn get(scope: &Arc<Scope>, key: &Bytes, attempts: u8, handle: ReplyHandle) {
    let (own_scope, name) = (scope.clone(), key.clone());
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = collection_metadata(&got) {
            return get_collection(own_scope, name, &head, attempts - 1, handle);
        }
        handle.complete(match value_of(got, || own_scope.node_core.wall_ms()) {
            Ok(value) => OpResult::Value(value),
            Err(error) => OpResult::Reply(Reply::error(error.redis_text())),
        });
    });
    let keyspace = &scope.keyspace;
    let options = GetOptions::default();
    scope.node_core.keys().get(keyspace, key, &options, done);
}

/// Replies to a GET that has read the metadata record of a collection, which may be empty.
fn get_collection(
    scope: Arc<Scope>,
    key: Bytes,
    record: &Object,
    attempts: u8,
    handle: ReplyHandle,
) {
    let (own_scope, name) = (scope.clone(), key.clone());
    // A node that has yet to learn of `counters=true` reads a counter's record like this.
    let was_string = record.version().is_text();
    let done = Box::new(move |key_type: Result<KeyType, KvError>| match key_type {
        Ok(KeyType::Nothing) => handle.complete(OpResult::Value(None)),
        // It has replaced the collection since the record was read.
        Ok(KeyType::String) if !was_string => match attempts {
            0 => handle.reply(Reply::error(
                "TRYAGAIN the key's type changed during every read",
            )),
            _ => get(&own_scope, &name, attempts, handle),
        },
        Ok(_) => handle.reply(Reply::error(WRONG_TYPE)),
        Err(error) => handle.reply(Reply::error(error.redis_text())),
    });
    let reader = scope.node_core.collection_reader();
    reader.key_type(&scope.keyspace, &key, Some(record), done);
}

/// Returns the value that is live at time `wall_ms`.
pub(crate) fn value_of(
    got: Result<GetOutcome, KvError>,
    wall_ms: impl FnOnce() -> u64,
) -> Result<Option<Bytes>, KvError> {
    let live = got?.object.filter(|it| it.version().is_live_by(wall_ms));
    Ok(live.map(Object::into_body))
}

/// One key of MGET.
fn get_part(scope: Arc<Scope>, key: &[u8], handle: ReplyHandle) {
    let own_scope = scope.clone();
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        handle.complete(OpResult::Part(value_of(got, || {
            own_scope.node_core.wall_ms()
        })));
    });
    let keyspace = &scope.keyspace;
    let options = GetOptions::default();
    scope.node_core.keys().get(keyspace, key, &options, done);
}

/// One key of MSET.
fn set_part(scope: &Scope, key: &[u8], write: Write, handle: ReplyHandle) {
    let done = Box::new(move |put: Result<_, KvError>| {
        handle.complete(OpResult::Counts(put.map(|_| true)));
    });
    let keyspace = &scope.keyspace;
    let options = PutOptions::default();
    scope
        .node_core
        .keys()
        .put(keyspace, key, write, &options, done);
}

/// SET
fn set(scope: &Scope, key: &[u8], write: Write, handle: ReplyHandle) {
    let done = Box::new(move |put: Result<_, KvError>| {
        handle.reply(match put {
            Ok(_) => Reply::OK,
            Err(error) => Reply::error(error.redis_text()),
        });
    });
    let keyspace = &scope.keyspace;
    let options = PutOptions::default();
    scope
        .node_core
        .keys()
        .put(keyspace, key, write, &options, done);
}

/// One key of EXISTS.
fn exists(scope: Arc<Scope>, key: &[u8], handle: ReplyHandle) {
    let (own_scope, name) = (scope.clone(), Bytes::copy_from_slice(key));
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = collection_metadata(&got) {
            return is_there(&own_scope, &name, &head, |is_there| {
                handle.complete(OpResult::Counts(is_there));
            });
        }
        let wall_ms = own_scope.node_core.wall_ms();
        handle.complete(OpResult::Counts(got.map(|got| is_live(&got, wall_ms))));
    });
    let keyspace = &scope.keyspace;
    let options = GetOptions::default();
    scope.node_core.keys().get(keyspace, key, &options, done);
}

/// One key of DEL.
fn delete(scope: Arc<Scope>, key: Bytes, handle: ReplyHandle) {
    let (own_scope, name) = (scope.clone(), key.clone());
    let and_write = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = collection_metadata(&got) {
            let (scope, key) = (own_scope.clone(), name.clone());
            return is_there(&own_scope, &name, &head, move |was_there| {
                write_tombstone(&scope, &key, was_there.unwrap_or(true), handle);
            });
        }
        let wall_ms = own_scope.node_core.wall_ms();
        let was_live = got.map_or(true, |got| is_live(&got, wall_ms));
        write_tombstone(&own_scope, &name, was_live, handle);
    });
    let keyspace = &scope.keyspace;
    let options = GetOptions::default();
    scope
        .node_core
        .keys()
        .get(keyspace, &key, &options, and_write);
}

fn write_tombstone(scope: &Scope, key: &[u8], was_there: bool, handle: ReplyHandle) {
    let done = Box::new(move |put: Result<_, KvError>| {
        handle.complete(OpResult::Counts(put.map(|_| was_there)));
    });
    let (keyspace, options) = (&scope.keyspace, PutOptions::default());
    let node_core = &scope.node_core;
    node_core
        .keys()
        .put(keyspace, key, Write::Delete, &options, done);
}

fn is_live(got: &GetOutcome, wall_ms: u64) -> bool {
    let object = got.object.as_ref();
    object.is_some_and(|object| object.version().is_live(wall_ms))
}
