//! SCRIPT: manages the script caches of the nodes. Strong keyspaces execute EVAL itself.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_resp::{Arguments, CommandError, Reply, node};

use super::super::inbox::ReplyHandle;
use super::super::key_order::Access;
use super::super::operation::KeyOp;
use super::super::peers::Done;
use super::super::scope::Scope;
use super::super::session::Session;
use super::Work;

pub(super) fn load(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let source = Bytes::copy_from_slice(&args.take(2)?);
    if let Err(text) = rkv_scripts::check(&source) {
        return Ok(Work::Reply(Reply::error(text)));
    }
    let keep = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let Some(digest) = scope.scripts.load(&source) else {
            return handle.reply(Reply::error(
                "OOM the scripts from SCRIPT LOAD would exceed 64 MiB; remove them with SCRIPT FLUSH, or use EVAL",
            ));
        };
        let done: Done = Box::new(move |_, _| handle.reply(Reply::bulk(digest)));
        scope.query_peers(
            |number| RedisMessage::KeepScript { number },
            &[source],
            done,
        );
    };
    Ok(Work::Key(Bytes::new(), KeyOp::run(Access::Read, keep)))
}

pub(super) fn flush(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    node::flush(args.from(2), CommandError::ScriptFlush)?;
    session.server.scripts.flush();
    if let Some(peers) = &session.server.peers {
        peers.broadcast(&RedisMessage::FlushScripts, &[]);
    }
    Ok(Reply::OK)
}

pub(super) fn exists(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let digests: Vec<Bytes> = args
        .from(2)
        .iter()
        .map(|it| it.to_ascii_lowercase().into())
        .collect();
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server().clone();
        let wanted = digests.clone();
        let then = Box::new(move || {
            let is_known = |digest: &Bytes| server.scripts.find(digest).is_some();
            let known = digests.iter().map(|it| Reply::Integer(is_known(it).into()));
            handle.reply(Reply::Array(known.collect()));
        });
        scope.server().find_scripts(&wanted, then);
    };
    Ok(Work::Key(Bytes::new(), KeyOp::run(Access::Read, run)))
}

pub(super) fn show(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let digest = Bytes::from(args.take(2)?.to_ascii_lowercase());
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server().clone();
        let wanted = [digest.clone()];
        let then = Box::new(move || {
            handle.reply(match server.scripts.find(&digest) {
                Some(source) => Reply::Bulk(source),
                None => Reply::error("NOSCRIPT No matching script."),
            });
        });
        scope.server().find_scripts(&wanted, then);
    };
    Ok(Work::Key(Bytes::new(), KeyOp::run(Access::Read, run)))
}

pub(super) fn kill(_: &Scope, _: &mut Arguments) -> Result<Work, CommandError> {
    Ok(kill_kind(false))
}

/// Plans FUNCTION KILL if `is_function` is set, otherwise SCRIPT KILL.
pub(super) fn kill_kind(is_function: bool) -> Work {
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        scope.kill_scripts(is_function, |reply| handle.reply(reply));
    };
    Work::Key(Bytes::new(), KeyOp::run(Access::Read, run))
}
