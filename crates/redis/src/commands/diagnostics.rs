//! OBJECT, MEMORY, SLOWLOG and LATENCY.
//!
//! OBJECT and MEMORY USAGE read the key as GET does. They describe the value, not its layout in the
//! storage engine.

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::{ElementSelection, KeyRead, KeyType};
use rkv_quorum::Object;
use rkv_resp::arguments::node;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_server::process::resident_bytes;

use super::info::peak_bytes;
use super::{CommandResult, StoredKey, Work, collections, read_any};
use crate::quorum::operation::KeyOp;
use crate::replies::failed;
use crate::replies::inbox::Access;
use crate::server::scope::Scope;
use crate::session::Session;

/// More elements than Redis keeps in a compact encoding.
const SAMPLED_ELEMENTS: u32 = 1_000;
/// The number of different hashes of element names.
const HASHES: u64 = 1 << 48;

const DOCTOR: &str = "See INFO memory for this node's memory use and 'rkv status' for the data on each \
     member. The allocator keeps no statistics to analyse.\n";

pub(super) fn object_refcount(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    about(args, |_| Reply::Integer(1))
}

pub(super) fn object_idletime(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    about(args, idle_seconds)
}

pub(super) fn object_freq(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    about(args, |_| CommandError::NoFrequency.into())
}

pub(super) fn object_help(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Reply(rkv_resp::describe::help(args.name())))
}

pub(super) fn memory_doctor(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::Verbatim(DOCTOR.into()))
}

/// Omits the fields of Redis that describe its allocator and its data structures.
pub(super) fn memory_stats(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let server = &session.server;
    let clients = server.clients.all();
    let buffer_bytes: usize = clients.iter().map(|it| it.buffer_bytes()).sum();
    let clients = clients.len() * server.connection_bytes + buffer_bytes;
    let fields = [
        ("clients.normal", Some(Reply::count(clients))),
        ("resident.bytes", resident_bytes().map(Reply::count)),
        ("resident.peak", peak_bytes().map(Reply::count)),
        (
            "budget.bytes",
            Some(Reply::count(server.config.memory.total_bytes)),
        ),
    ];
    let available = fields.map(|(name, value)| Some((name, value?)));
    Ok(Reply::fields(available.into_iter().flatten()))
}

pub(super) fn memory_malloc_stats(_: &mut Session, _: &mut Arguments) -> CommandResult {
    let text = "Stats not supported for the current allocator";
    Ok(Reply::Verbatim(text.into()))
}

pub(super) fn slowlog_len(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::count(session.server.slow_log.len()))
}

pub(super) fn latency_latest(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::EMPTY)
}

pub(super) fn latency_reset(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::Integer(0))
}

/// Replies with `to_reply` if the key exists, whatever its type, and with null otherwise.
fn about(args: &mut Arguments, to_reply: fn(&StoredKey) -> Reply) -> CommandResult<Work> {
    Ok(read_any(args.take(2)?, move |stored| {
        match stored.key_type {
            KeyType::Nothing => Reply::Null,
            KeyType::String | KeyType::Collection(_) => to_reply(&stored),
        }
    }))
}

fn idle_seconds(stored: &StoredKey) -> Reply {
    let stamp = stored.object.as_ref().and_then(|it| it.version().stamp());
    let written_ms = stamp.map_or(stored.wall_ms, |stamp| stamp.wall_ms());
    Reply::count(stored.wall_ms.saturating_sub(written_ms) / 1_000)
}

pub(super) fn encoding(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(sample(args.take(2)?, |key, key_read| match key_read.what {
        KeyType::Collection(collection) => collections::encoding(key, collection, key_read),
        _ => Reply::bulk(node::encoding(
            key_read.head.as_ref().map_or(&[], |it| &it.body()[..]),
        )),
    }))
}

pub(super) fn memory_usage(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    node::samples(args.from(3))?;
    Ok(sample(args.take(2)?, |key, key_read| {
        let head_bytes = key.len() + key_read.head.as_ref().map_or(0, Object::encoded_len);
        let parts = key_read
            .parts
            .iter()
            .map(|(name, value)| name.len() + value.len());
        // Elements are ordered by hash, so the cursor tells which fraction has been read.
        let sampled_hashes = key_read.next.unwrap_or(HASHES).max(1);
        let parts = parts.sum::<usize>() as u128 * u128::from(HASHES) / u128::from(sampled_hashes);
        Reply::count(head_bytes as u128 + parts)
    }))
}

/// Reads a key and, if it is a collection, its first [`SAMPLED_ELEMENTS`] elements. Replies with
/// `to_reply` if the key exists, and with null otherwise.
fn sample(key: Bytes, to_reply: fn(Bytes, KeyRead) -> Reply) -> Work {
    let op = KeyOp::run(Access::Read, move |scope, key, handle| {
        let (own_scope, name) = (scope.clone(), key.clone());
        let reply = move |key, key_read: Result<KeyRead, KvError>| match key_read {
            Ok(key_read) if key_read.what == KeyType::Nothing => Reply::Null,
            Ok(key_read) => to_reply(key, key_read),
            Err(error) => failed(&error),
        };
        let done = Box::new(move |key_read: Result<KeyRead, KvError>| {
            let Ok(KeyRead {
                what: KeyType::Collection(of),
                ..
            }) = key_read
            else {
                return handle.reply(reply(name, key_read));
            };
            let page = ElementSelection::Page {
                of,
                from: 0,
                most: SAMPLED_ELEMENTS,
            };
            let key = name.clone();
            let done = Box::new(move |key_read| handle.reply(reply(key, key_read)));
            own_scope
                .node_core
                .collection_reader()
                .read(&own_scope.keyspace, &name, page, done);
        });
        scope.node_core.collection_reader().read(
            &scope.keyspace,
            &key,
            ElementSelection::Any,
            done,
        );
    });
    Work::Key(key, op)
}

pub(super) fn slow_log(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let entries = node::slow_log_entries(args.from(2))?;
    Ok(session.server.slow_log.get(entries))
}

pub(super) fn reset_slow_log(session: &mut Session, _: &mut Arguments) -> CommandResult {
    session.server.slow_log.reset();
    Ok(Reply::OK)
}
