//! SCRIPT: manages the loaded scripts. Raft keyspaces execute EVAL itself.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::arguments::node;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_server::task;

use super::{CommandResult, Work};
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;
use crate::session::Session;

pub(super) fn load(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let source = Bytes::copy_from_slice(&args.take(2)?);
    if let Err(text) = rkv_scripts::check(&source) {
        return Ok(Work::Reply(Reply::error(text)));
    }
    let load = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server().clone();
        task::spawn(async move {
            let result = server.loaded_scripts.load(source).await;
            handle.reply(result.map_or_else(Reply::error, Reply::bulk));
        });
    };
    // A pipelined EVALSHA must wait for the script.
    Ok(Work::Exclusive(KeyOp::run(Access::Read, load)))
}

pub(super) fn flush(session: &mut Session, args: &mut Arguments) -> CommandResult {
    node::flush(args.from(2), CommandError::ScriptFlush)?;
    let server = session.server.clone();
    session.reply_later(|| async move {
        server.loaded_scripts.flush().await.map_err(Reply::error)?;
        Ok(Reply::OK)
    });
    Ok(Reply::OK)
}

pub(super) fn exists(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let digests: Vec<Bytes> = args
        .from(2)
        .iter()
        .map(|it| it.to_ascii_lowercase().into())
        .collect();
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server().clone();
        let requested = digests.clone();
        let then = move |result: Result<(), String>| {
            let is_known = |digest: &Bytes| server.scripts.find(digest).is_some();
            let replies = digests.iter().map(|it| Reply::Integer(is_known(it).into()));
            handle.reply(result.map_or_else(Reply::error, |()| Reply::Array(replies.collect())));
        };
        scope.loaded_scripts.find(&requested, then);
    };
    Ok(Work::Key(Bytes::new(), KeyOp::run(Access::Read, run)))
}

pub(super) fn show(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let digest = Bytes::from(args.take(2)?.to_ascii_lowercase());
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server().clone();
        let requested = [digest.clone()];
        let then = move |result: Result<(), String>| {
            handle.reply(match (server.scripts.find(&digest), result) {
                (Some(source), _) => Reply::Bulk(source),
                (None, Ok(())) => Reply::error("NOSCRIPT No matching script."),
                (None, Err(text)) => Reply::error(text),
            });
        };
        scope.loaded_scripts.find(&requested, then);
    };
    Ok(Work::Key(Bytes::new(), KeyOp::run(Access::Read, run)))
}

pub(super) fn kill(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(kill_kind(false))
}

/// Plans FUNCTION KILL if `is_function` is set, otherwise SCRIPT KILL.
pub(super) fn kill_kind(is_function: bool) -> Work {
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        scope
            .running_scripts
            .kill(is_function, |reply| handle.reply(reply));
    };
    Work::Key(Bytes::new(), KeyOp::run(Access::Read, run))
}
