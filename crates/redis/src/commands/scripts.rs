//! SCRIPT: what nodes know of scripts. EVAL itself is carried out by strong keyspaces.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_resp::{Arguments, CommandError, Reply, node};

use super::super::inbox::Promise;
use super::super::lanes::Access;
use super::super::operation::Ask;
use super::super::peers::Done;
use super::super::scope::Scope;
use super::super::session::Session;
use super::{Family, Function, Work, help};

pub(super) const COMMANDS: Family = &[
    ("script|load", Function::Anywhere(load)),
    ("script|exists", Function::Anywhere(exists)),
    ("script|flush", Function::Session(flush)),
    ("script|kill", Function::Anywhere(kill)),
    ("script|help", Function::Session(help)),
];

fn load(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let source = Bytes::copy_from_slice(&args.take(2)?);
    if let Err(text) = rkv_scripts::check(&source) {
        return Ok(Work::Reply(Reply::error(text)));
    }
    let keep = move |scope: &Arc<Scope>, _, promise: Promise| {
        let Some(digest) = scope.scripts.load(&source) else {
            return promise.reply(Reply::error(
                "OOM the scripts from SCRIPT LOAD would exceed 64 MiB; remove them with SCRIPT FLUSH, or use EVAL",
            ));
        };
        let done: Done = Box::new(move |_, _| promise.reply(Reply::bulk(digest)));
        scope.ask_peers(
            |number| RedisMessage::KeepScript { number },
            &[source],
            done,
        );
    };
    Ok(Work::Key(Bytes::new(), Ask::run(Access::Read, keep)))
}

fn flush(session: &mut Session, args: &mut Arguments) -> Result<Reply, CommandError> {
    node::flush(args.from(2), CommandError::ScriptFlush)?;
    session.server.scripts.flush();
    if let Some(peers) = &session.server.peers {
        peers.tell(&RedisMessage::FlushScripts, &[]);
    }
    Ok(Reply::OK)
}

fn exists(_: &Scope, args: &mut Arguments) -> Result<Work, CommandError> {
    let digests: Vec<Bytes> = args
        .from(2)
        .iter()
        .map(|it| it.to_ascii_lowercase().into())
        .collect();
    let look = move |scope: &Arc<Scope>, _, promise: Promise| {
        let server = scope.server().clone();
        let asked = digests.clone();
        let then = Box::new(move || {
            let is_known = |digest: &Bytes| server.scripts.find(digest).is_some();
            let known = digests.iter().map(|it| Reply::Integer(is_known(it).into()));
            promise.reply(Reply::Array(known.collect()));
        });
        scope.server().find_scripts(&asked, then);
    };
    Ok(Work::Key(Bytes::new(), Ask::run(Access::Read, look)))
}

fn kill(_: &Scope, _: &mut Arguments) -> Result<Work, CommandError> {
    let run = |scope: &Arc<Scope>, _, promise: Promise| {
        let here = u64::from(scope.kill_script());
        let done: Done = Box::new(move |there, _| {
            promise.reply(match here + there {
                0 => Reply::error("NOTBUSY No scripts in execution right now."),
                _ => Reply::OK,
            });
        });
        scope.ask_peers(|number| RedisMessage::KillScript { number }, &[], done);
    };
    Ok(Work::Key(Bytes::new(), Ask::run(Access::Read, run)))
}
