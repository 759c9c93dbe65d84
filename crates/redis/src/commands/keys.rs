//! DEL, EXISTS and TYPE, and commands about all keys: FLUSHALL, FLUSHDB, DBSIZE, RANDOMKEY, SCAN and KEYS.
//!
//! Those about all keys run alone on their connection: after all that was asked before, and before all that comes later.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::parts::What;
use rkv_kv::scan::Page;
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;
use rkv_resp::scan::{Options, cursor};
use rkv_resp::{Arguments, CommandError, Reply, glob, node};
use tokio::sync::oneshot;

use super::super::inbox::Promise;
use super::super::lanes::Access;
use super::super::many::Each;
use super::super::operation::Ask;
use super::super::scope::Scope;
use super::{Family, Function, Work, count, failed, look};

pub(super) const COMMANDS: Family = &[
    (
        "del",
        Function::Store(|_, args| Ok(Work::Each(Each::Delete, args.rest(1)))),
    ),
    (
        "unlink",
        Function::Store(|_, args| Ok(Work::Each(Each::Delete, args.rest(1)))),
    ),
    (
        "exists",
        Function::Store(|_, args| Ok(Work::Each(Each::Exists, args.rest(1)))),
    ),
    (
        "touch",
        Function::Store(|_, args| Ok(Work::Each(Each::Exists, args.rest(1)))),
    ),
    ("type", Function::Store(type_of)),
    (
        "dbsize",
        Function::Store(|_, _| Ok(Work::Alone(Ask::run(Access::Read, size)))),
    ),
    (
        "randomkey",
        Function::Store(|_, _| Ok(Work::Alone(Ask::run(Access::Read, random_key)))),
    ),
    ("scan", Function::Store(scan)),
    ("keys", Function::Store(keys)),
    ("flushdb", Function::Store(flush)),
    ("flushall", Function::Store(flush_all)),
];

fn type_of(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    Ok(look(args.take(1)?, |found| {
        Reply::simple(found.what.as_str())
    }))
}

/// What is flushed is gone at once, and deleted later.
fn flush(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    node::flush(args.from(1), CommandError::Syntax)?;
    Ok(Work::Alone(Ask::run(
        Access::Write,
        |server, _, promise| {
            let done = Box::new(move |flushed: Result<u64, KvError>| {
                promise.reply(flushed.map_or_else(|error| failed(&error), |_| Reply::OK));
            });
            server.engine.flush(&server.keyspace, done);
        },
    )))
}

/// The same of all keyspaces.
fn flush_all(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    node::flush(args.from(1), CommandError::Syntax)?;
    Ok(Work::Alone(Ask::run(
        Access::Write,
        |server, _, promise| {
            let done = Box::new(move |flushed: Result<(), KvError>| {
                promise.reply(flushed.map_or_else(|error| failed(&error), |()| Reply::OK));
            });
            server.engine.flush_all(done);
        },
    )))
}

fn size(server: &Arc<Scope>, _: Bytes, promise: Promise) {
    if let Err(error) = server.engine.check_joined() {
        return promise.reply(failed(&error));
    }
    let done = Box::new(move |keys: u64| promise.reply(count(keys)));
    server.engine.size(&server.keyspace, done);
}

fn random_key(server: &Arc<Scope>, _: Bytes, promise: Promise) {
    let done = Box::new(move |key: Result<Option<Bytes>, KvError>| {
        promise.reply(match key {
            Ok(key) => key.map_or(Reply::Null, Reply::Bulk),
            Err(error) => failed(&error),
        });
    });
    server.engine.random_key(&server.keyspace, done);
}

/// So many keys are looked at by one SCAN at most, however many are wanted, and so long, however few were found.
const MOST_SCANNED: usize = 5_000;
const SCANNED_FOR: Duration = Duration::from_millis(100);

/// The next keys from a position on.
async fn page(server: &Arc<Scope>, position: u64, most: usize) -> Result<Page, KvError> {
    let (tell, told) = oneshot::channel();
    let done = Box::new(move |page| {
        // Its client may be gone.
        let _ = tell.send(page);
    });
    let most = u32::try_from(most).unwrap_or(u32::MAX);
    server.engine.scan(&server.keyspace, position, most, done);
    told.await.unwrap_or_else(|_| {
        let why = "the node stops".to_owned();
        Err(KvError::NotListed { why })
    })
}

/// What a key is that was listed.
async fn what(server: &Arc<Scope>, key: &Bytes) -> Result<What, KvError> {
    let (tell, told) = oneshot::channel();
    let (of, name) = (server.clone(), key.clone());
    let done = Box::new(move |got: Result<GetOutcome, KvError>| {
        let done: Box<dyn FnOnce(Result<What, KvError>) + Send> = Box::new(move |what| {
            // Its client may be gone.
            let _ = tell.send(what);
        });
        match got {
            Ok(got) => {
                let (engine, keyspace) = (&of.engine, &of.keyspace);
                engine.what(keyspace, &name, got.object.as_ref(), done);
            }
            Err(error) => done(Err(error)),
        }
    });
    let (engine, options) = (&server.engine, GetOptions::default());
    engine.get(&server.keyspace, key, &options, done);
    told.await.unwrap_or(Ok(What::Nothing))
}

fn scan(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let Some(mut position) = cursor(&args.all()[1]) else {
        return Ok(Work::Reply(Reply::error("ERR invalid cursor")));
    };
    let options = Options::parse(args.from(2), true)?;
    let most = options.count.min(MOST_SCANNED);
    let pattern = options.pattern.map(|it| Bytes::copy_from_slice(it));
    let kind = options.kind.map(|it| it.to_ascii_lowercase());
    let walk = async move |server: Arc<Scope>| -> Result<Reply, KvError> {
        let (until, mut looked, mut found) = (Instant::now() + SCANNED_FOR, 0, Vec::new());
        loop {
            let page = page(&server, position, most - looked).await?;
            looked += page.keys.len();
            position = page.next;
            let is_wanted = |key: &Bytes| {
                let pattern = pattern.as_ref();
                pattern.is_none_or(|it| glob::matches(it, key))
            };
            for key in page.keys.into_iter().filter(is_wanted) {
                let is_of_kind = match &kind {
                    None => true,
                    Some(kind) => what(&server, &key).await?.as_str().as_bytes() == kind,
                };
                if is_of_kind {
                    found.push(key);
                }
            }
            if position == 0 || looked >= most || Instant::now() >= until {
                let cursor = Reply::bulk(position.to_string());
                return Ok(Reply::Array(vec![cursor, Reply::bulks(found)]));
            }
        }
    };
    Ok(walked(walk))
}

fn keys(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let pattern = Bytes::copy_from_slice(&args.all()[1]);
    let walk = async move |server: Arc<Scope>| -> Result<Reply, KvError> {
        let (mut position, mut bytes, mut found) = (0, 0, Vec::new());
        let most = server.engine.bounds().value_bytes;
        loop {
            let page = page(&server, position, MOST_SCANNED).await?;
            let wanted = page.keys.into_iter();
            for key in wanted.filter(|key| glob::matches(&pattern, key)) {
                bytes += key.len() + 16;
                found.push(key);
            }
            position = page.next;
            if bytes > most {
                return Ok(Reply::error(format!(
                    "ERR these keys take more than {most} bytes: SCAN returns them in pages"
                )));
            } else if position == 0 {
                return Ok(Reply::bulks(found));
            }
        }
    };
    Ok(walked(walk))
}

/// What is answered once all pages of a walk are there.
fn walked<F>(walk: impl FnOnce(Arc<Scope>) -> F + Send + Sync + 'static) -> Work
where
    F: Future<Output = Result<Reply, KvError>> + Send + 'static,
{
    Work::Alone(Ask::run(Access::Read, |server, _, promise| {
        let walk = walk(server.clone());
        tokio::spawn(async move {
            promise.reply(walk.await.unwrap_or_else(|error| failed(&error)));
        });
    }))
}
