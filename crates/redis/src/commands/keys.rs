//! DEL, EXISTS and TYPE, and the keyspace-wide commands FLUSHALL, FLUSHDB, DBSIZE, RANDOMKEY, SCAN
//! and KEYS.
//!
//! A keyspace-wide command runs exclusively on its connection: after all earlier requests and
//! before all later ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::KeyType;
use rkv_kv::listing::scan::Page;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;
use rkv_resp::arguments::node;
use rkv_resp::arguments::scan::{Options, cursor};
use rkv_resp::{Arguments, CommandError, Reply, glob};
use rkv_server::task;
use tokio::sync::oneshot;

use super::{CommandResult, Work, read_any};
use crate::quorum::multi_key::Each;
use crate::quorum::operation::KeyOp;
use crate::replies::failed;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;

pub(super) fn del(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Each(Each::Delete, args.rest(1)))
}

pub(super) fn exists(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Each(Each::Exists, args.rest(1)))
}

pub(super) fn dbsize(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Exclusive(KeyOp::run(Access::Read, size)))
}

pub(super) fn randomkey(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Exclusive(KeyOp::run(Access::Read, random_key)))
}

pub(super) fn type_of(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(read_any(args.take(1)?, |stored| {
        Reply::simple(stored.key_type.as_str())
    }))
}

/// FLUSHDB. The keys disappear immediately and are purged later.
pub(super) fn flush(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    node::flush(args.from(1), CommandError::Syntax)?;
    Ok(Work::Exclusive(KeyOp::run(
        Access::Write,
        |scope, _, handle| {
            let caller = handle.caller();
            let done = Box::new(move |flushed: Result<u64, KvError>| {
                handle.reply(flushed.map_or_else(|error| failed(&error), |_| Reply::OK));
            });
            scope
                .node_core
                .flusher()
                .flush_for(caller, &scope.keyspace, done);
        },
    )))
}

/// FLUSHALL: flushes every quorum keyspace, or the databases of standalone mode.
pub(super) fn flush_all(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    node::flush(args.from(1), CommandError::Syntax)?;
    if scope.is_standalone_database() {
        return Ok(Work::Exclusive(crate::commands::flush_all::operation(None)));
    }
    Ok(Work::Exclusive(KeyOp::run(
        Access::Write,
        |scope, _, handle| {
            let caller = handle.caller();
            let done = Box::new(move |flushed: Result<(), KvError>| {
                handle.reply(flushed.map_or_else(|error| failed(&error), |()| Reply::OK));
            });
            scope.node_core.flusher().flush_all_for(&caller, done);
        },
    )))
}

fn size(scope: &Arc<Scope>, _: Bytes, handle: ReplyHandle) {
    let done = Box::new(move |keys: Result<u64, KvError>| {
        handle.reply(keys.map_or_else(|error| failed(&error), Reply::count));
    });
    scope.node_core.scanner().count_keys(&scope.keyspace, done);
}

fn random_key(scope: &Arc<Scope>, _: Bytes, handle: ReplyHandle) {
    let done = Box::new(move |key: Result<Option<Bytes>, KvError>| {
        handle.reply(match key {
            Ok(key) => key.map_or(Reply::Null, Reply::Bulk),
            Err(error) => failed(&error),
        });
    });
    scope.node_core.scanner().random_key(&scope.keyspace, done);
}

/// Limits on one SCAN call: the number of keys examined, regardless of COUNT, and the duration,
/// regardless of how few keys matched.
const MAX_SCAN_KEYS: usize = 5_000;
const MAX_SCAN_TIME: Duration = Duration::from_millis(100);

/// Returns up to `limit` keys starting at `position`.
async fn page(scope: &Arc<Scope>, position: u64, limit: usize) -> Result<Page, KvError> {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |page| {
        // The client may have disconnected.
        let _ = sender.send(page);
    });
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    scope
        .node_core
        .scanner()
        .scan(&scope.keyspace, position, limit, done);
    receiver.await.unwrap_or_else(|_| Err(shutting_down()))
}

fn shutting_down() -> KvError {
    let why = "the node is shutting down".to_owned();
    KvError::NotListed { why }
}

/// Returns the type of a scanned key.
async fn key_type_of(scope: &Arc<Scope>, key: &Bytes) -> Result<KeyType, KvError> {
    let (sender, receiver) = oneshot::channel();
    let (own_scope, name) = (scope.clone(), key.clone());
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        let done: Box<dyn FnOnce(Result<KeyType, KvError>) + Send> = Box::new(move |key_type| {
            // The client may have disconnected.
            let _ = sender.send(key_type);
        });
        match got {
            Ok(got) => {
                let (node_core, keyspace) = (&own_scope.node_core, &own_scope.keyspace);
                node_core
                    .collection_reader()
                    .key_type(keyspace, &name, got.object.as_ref(), done);
            }
            Err(error) => done(Err(error)),
        }
    });
    let (node_core, options) = (&scope.node_core, GetOptions::default());
    node_core.keys().get(&scope.keyspace, key, &options, done);
    receiver.await.unwrap_or_else(|_| Err(shutting_down()))
}

pub(super) fn scan(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let Some(mut position) = cursor(&args.all()[1]) else {
        return Ok(Work::Reply(Reply::error("ERR invalid cursor")));
    };
    let options = Options::parse(args.from(2), true)?;
    let limit = options.count.min(MAX_SCAN_KEYS);
    let pattern = options.pattern.map(|it| Bytes::copy_from_slice(it));
    let kind = options.kind.map(|it| it.to_ascii_lowercase());
    let walk = async move |scope: Arc<Scope>| -> Result<Reply, KvError> {
        let (until, mut examined, mut matching) = (Instant::now() + MAX_SCAN_TIME, 0, Vec::new());
        loop {
            let page = page(&scope, position, limit - examined).await?;
            examined += page.keys.len();
            position = page.next;
            let is_wanted = |key: &Bytes| {
                let pattern = pattern.as_ref();
                pattern.is_none_or(|it| glob::matches(it, key))
            };
            for key in page.keys.into_iter().filter(is_wanted) {
                let is_of_kind = match &kind {
                    None => true,
                    Some(kind) => key_type_of(&scope, &key).await?.as_str().as_bytes() == kind,
                };
                if is_of_kind {
                    matching.push(key);
                }
            }
            if position == 0 || examined >= limit || Instant::now() >= until {
                let cursor = Reply::bulk(position.to_string());
                return Ok(Reply::Array(vec![cursor, Reply::bulks(matching)]));
            }
        }
    };
    Ok(spawn_scan(walk))
}

pub(super) fn keys(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let pattern = Bytes::copy_from_slice(&args.all()[1]);
    let walk = async move |scope: Arc<Scope>| -> Result<Reply, KvError> {
        let (mut position, mut bytes, mut matching) = (0, 0, Vec::new());
        let max_bytes = scope.node_core.bounds().value_bytes;
        loop {
            let page = page(&scope, position, MAX_SCAN_KEYS).await?;
            let keys = page.keys.into_iter();
            for key in keys.filter(|key| glob::matches(&pattern, key)) {
                bytes += key.len() + 16;
                matching.push(key);
            }
            position = page.next;
            if bytes > max_bytes {
                return Ok(Reply::error(format!(
                    "ERR these keys take more than {max_bytes} bytes: SCAN returns them in pages"
                )));
            } else if position == 0 {
                return Ok(Reply::bulks(matching));
            }
        }
    };
    Ok(spawn_scan(walk))
}

/// Runs a scan in its own task and replies with its result.
fn spawn_scan<F>(walk: impl FnOnce(Arc<Scope>) -> F + Send + Sync + 'static) -> Work
where
    F: Future<Output = Result<Reply, KvError>> + Send + 'static,
{
    Work::Exclusive(KeyOp::run(Access::Read, |scope, _, handle| {
        let walk = walk(scope.clone());
        task::spawn(async move {
            handle.reply(walk.await.unwrap_or_else(|error| failed(&error)));
        });
    }))
}
