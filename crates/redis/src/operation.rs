//! Begins the operations of requests, each on one key.
//!
//! Those of the frequent commands are named here: GET, SET, and each key of MGET, MSET, DEL and EXISTS. Each key is read or
//! written by itself, with the quorums of its keyspace. DEL reads a key only to count it: the tombstone is written whatever
//! the read saw, so that a delete also reaches values that the read missed. When the read fails, the key counts as deleted
//! once its tombstone is acknowledged.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::parts::What;
use rkv_kv::{KvError, Write};
use rkv_quorum::Object;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_resp::Reply;

use super::commands::WRONG_TYPE;
use super::inbox::{Answer, Promise};
use super::lanes::Access;
use super::scope::Scope;

/// One key's part of a request. Key and value are slices of the receive buffer; the store copies what it keeps.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) key: Bytes,
    pub(crate) ask: Ask,
}

/// What is asked of it.
pub(crate) enum Ask {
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
    /// What any other command does.
    Run(Access, Run),
}

/// Begins an operation on a key; the promise is kept once, perhaps before this returns.
pub(crate) type Run = Box<dyn FnOnce(&Arc<Scope>, Bytes, Promise) + Send + Sync>;

impl Ask {
    /// What `run` does, which reads or writes the key.
    pub(crate) fn run(
        access: Access,
        run: impl FnOnce(&Arc<Scope>, Bytes, Promise) + Send + Sync + 'static,
    ) -> Ask {
        Ask::Run(access, Box::new(run))
    }
}

impl std::fmt::Debug for Ask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Ask::Get => "Get",
            Ask::Set(_) => "Set",
            Ask::GetPart => "GetPart",
            Ask::SetPart(_) => "SetPart",
            Ask::Delete => "Delete",
            Ask::Exists => "Exists",
            Ask::Run(..) => "Run",
        })
    }
}

impl Operation {
    pub(crate) fn access(&self) -> Access {
        match self.ask {
            Ask::Get | Ask::GetPart | Ask::Exists => Access::Read,
            Ask::Set(_) | Ask::SetPart(_) | Ask::Delete => Access::Write,
            Ask::Run(access, _) => access,
        }
    }

    /// Begins it; the promise is kept once, perhaps before this returns.
    pub(crate) fn begin(self, server: &Arc<Scope>, promise: Promise) {
        let key = self.key;
        match self.ask {
            Ask::Get => get(server.clone(), &key, promise),
            Ask::Set(write) => set(server, &key, write, promise),
            Ask::GetPart => get_part(server.clone(), &key, promise),
            Ask::SetPart(write) => set_part(server, &key, write, promise),
            Ask::Delete => delete(server.clone(), key, promise),
            Ask::Exists => exists(server.clone(), &key, promise),
            Ask::Run(_, run) => run(server, key, promise),
        }
    }
}

/// The collection that a key may be: then it is not as simple.
fn may_hold_parts(got: &Result<GetOutcome, KvError>) -> Option<Object> {
    let object = got.as_ref().ok()?.object.as_ref()?;
    object.version().collection()?;
    Some(object.clone())
}

/// Whether there is anything under `key`, whose object was read.
fn is_there(
    server: &Scope,
    key: &[u8],
    object: &Object,
    then: impl FnOnce(Result<bool, KvError>) + Send + 'static,
) {
    let told = move |what: Result<What, KvError>| then(what.map(|what| what != What::Nothing));
    let keyspace = &server.keyspace;
    let engine = &server.engine;
    engine.what(keyspace, key, Some(object), Box::new(told));
}

/// GET
fn get(server: Arc<Scope>, key: &[u8], promise: Promise) {
    let (of, name) = (server.clone(), Bytes::copy_from_slice(key));
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = may_hold_parts(&got) {
            return is_there(&of, &name, &head, |is_there| {
                promise.keep(match is_there {
                    Ok(true) => Answer::Reply(Reply::error(WRONG_TYPE)),
                    Ok(false) => Answer::Value(None),
                    Err(error) => Answer::Reply(Reply::error(error.redis_text())),
                });
            });
        }
        promise.keep(match value_of(got, of.engine.wall_ms()) {
            Ok(value) => Answer::Value(value),
            Err(error) => Answer::Reply(Reply::error(error.redis_text())),
        });
    });
    let keyspace = &server.keyspace;
    let options = GetOptions::default();
    server.engine.get(keyspace, key, &options, done);
}

/// The value to answer with, where now is `wall_ms`.
pub(crate) fn value_of(
    got: Result<GetOutcome, KvError>,
    wall_ms: u64,
) -> Result<Option<Bytes>, KvError> {
    let object = got?.object;
    Ok(object.and_then(|object| object.read(wall_ms).cloned()))
}

/// One key of MGET.
fn get_part(server: Arc<Scope>, key: &[u8], promise: Promise) {
    let of = server.clone();
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        promise.keep(Answer::Part(value_of(got, of.engine.wall_ms())));
    });
    let keyspace = &server.keyspace;
    let options = GetOptions::default();
    server.engine.get(keyspace, key, &options, done);
}

/// One key of MSET.
fn set_part(server: &Scope, key: &[u8], write: Write, promise: Promise) {
    let done = Box::new(move |put: Result<_, KvError>| {
        promise.keep(Answer::Counts(put.map(|_| true)));
    });
    let keyspace = &server.keyspace;
    let options = PutOptions::default();
    server.engine.put(keyspace, key, write, &options, done);
}

/// SET
fn set(server: &Scope, key: &[u8], write: Write, promise: Promise) {
    let done = Box::new(move |put: Result<_, KvError>| {
        promise.reply(match put {
            Ok(_) => Reply::OK,
            Err(error) => Reply::error(error.redis_text()),
        });
    });
    let keyspace = &server.keyspace;
    let options = PutOptions::default();
    server.engine.put(keyspace, key, write, &options, done);
}

/// One key of EXISTS.
fn exists(server: Arc<Scope>, key: &[u8], promise: Promise) {
    let (of, name) = (server.clone(), Bytes::copy_from_slice(key));
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = may_hold_parts(&got) {
            return is_there(&of, &name, &head, |is_there| {
                promise.keep(Answer::Counts(is_there));
            });
        }
        let wall_ms = of.engine.wall_ms();
        promise.keep(Answer::Counts(got.map(|got| is_live(&got, wall_ms))));
    });
    let keyspace = &server.keyspace;
    let options = GetOptions::default();
    server.engine.get(keyspace, key, &options, done);
}

/// One key of DEL.
fn delete(server: Arc<Scope>, key: Bytes, promise: Promise) {
    let (of, name) = (server.clone(), key.clone());
    let and_write = Box::new(move |got: Result<GetOutcome, KvError>| {
        if let Some(head) = may_hold_parts(&got) {
            let (server, key) = (of.clone(), name.clone());
            return is_there(&of, &name, &head, move |was_there| {
                bury(&server, &key, was_there.unwrap_or(true), promise);
            });
        }
        let wall_ms = of.engine.wall_ms();
        let was_live = got.map_or(true, |got| is_live(&got, wall_ms));
        bury(&of, &name, was_live, promise);
    });
    let keyspace = &server.keyspace;
    let options = GetOptions::default();
    server.engine.get(keyspace, &key, &options, and_write);
}

fn bury(server: &Scope, key: &[u8], was_there: bool, promise: Promise) {
    let done = Box::new(move |put: Result<_, KvError>| {
        promise.keep(Answer::Counts(put.map(|_| was_there)));
    });
    let (keyspace, options) = (&server.keyspace, PutOptions::default());
    let engine = &server.engine;
    engine.put(keyspace, key, Write::Delete, &options, done);
}

fn is_live(got: &GetOutcome, wall_ms: u64) -> bool {
    let object = got.object.as_ref();
    object.is_some_and(|object| object.version().is_live(wall_ms))
}
