//! FUNCTION: manages the libraries of the cluster. Raft keyspaces execute FCALL.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use rkv_groups::OUT_OF_MEMORY;
use rkv_rdb::payload::{dump_functions, restore_functions};
use rkv_resp::arguments::node;
use rkv_resp::error::printable;
use rkv_resp::glob::matches_ignoring_case;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_scripts::{Function, Library};
use rkv_server::task;
use tokio::sync::oneshot;

use super::{CommandResult, Work};
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::scripting::functions::{Catalog, MAX_BYTES, Update};
use crate::server::Server;
use crate::server::scope::Scope;

const WRONG_POLICY: &str =
    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.";

/// Returns an operation that runs as a task, and replies with its result or its error text.
fn task<F>(access: Access, run: impl FnOnce(Arc<Server>) -> F + Send + Sync + 'static) -> KeyOp
where
    F: Future<Output = Result<Reply, String>> + Send + 'static,
{
    KeyOp::run(access, move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let result = run(scope.server().clone());
        task::spawn(async move { handle.reply(result.await.unwrap_or_else(Reply::error)) });
    })
}

/// Plans a change. It is exclusive, so that it is ordered with the calls of its pipeline.
fn change(update: Update) -> Work {
    Work::Exclusive(task(Access::Write, |server| async move {
        server
            .functions
            .update_for_client(&update)
            .await
            .map(|()| Reply::OK)
    }))
}

/// Plans a command that replies with `to_reply` of the current libraries.
fn inspect(to_reply: impl FnOnce(Vec<Arc<Library>>) -> Reply + Send + Sync + 'static) -> Work {
    Work::Exclusive(task(Access::Read, |server| async move {
        let all = |catalog: &Catalog| catalog.libraries().cloned().collect();
        server.functions.read(all).await.map(to_reply)
    }))
}

/// Fails if the connection's database, given if it has a limit, is out of memory.
async fn check_memory(server: &Server, limited: Option<Arc<str>>) -> Result<(), String> {
    match limited {
        Some(keyspace) if server.cluster.is_out_of_memory(&keyspace).await => {
            Err(OUT_OF_MEMORY.to_owned())
        }
        _ => Ok(()),
    }
}

fn error(text: impl Into<String>) -> CommandResult<Work> {
    Ok(Work::Reply(Reply::error(text.into())))
}

/// Redis echoes the subcommand as the client wrote it.
fn too_many_arguments(args: &Arguments) -> CommandResult<Work> {
    let name = printable(&args.all()[1]);
    error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP."
    ))
}

pub(super) fn load(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let (source, options) = args.from(2).split_last().ok_or(CommandError::Syntax)?;
    if let Some(option) = options
        .iter()
        .find(|it| !it.eq_ignore_ascii_case(b"replace"))
    {
        return error(format!("ERR Unknown option given: {}", printable(option)));
    }
    let (source, replace) = (Bytes::copy_from_slice(source), !options.is_empty());
    let limited = scope.limited_keyspace().cloned();
    Ok(Work::Exclusive(task(
        Access::Write,
        move |server| async move {
            check_memory(&server, limited).await?;
            let library = Arc::new(server.functions.describe(source).await?);
            let name = library.name.clone();
            let update = Update::Load { library, replace };
            server.functions.update_for_client(&update).await?;
            Ok(Reply::bulk(name))
        },
    )))
}

pub(super) fn delete(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(change(Update::Delete(args.take(2)?)))
}

pub(super) fn flush(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    if args.from(2).len() > 1 {
        return too_many_arguments(args);
    }
    node::flush(args.from(2), CommandError::FunctionFlush)?;
    Ok(change(Update::ReplaceAll(Vec::new())))
}

pub(super) fn dump(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(inspect(|libraries| {
        Reply::Bulk(dump_functions(libraries.iter().map(|it| &it.source)))
    }))
}

pub(super) fn restore(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    // `None` replaces all libraries.
    let replace = match args.from(3) {
        [] => Some(false),
        [policy] => match &policy.to_ascii_lowercase()[..] {
            b"append" => Some(false),
            b"replace" => Some(true),
            b"flush" => None,
            _ => return error(WRONG_POLICY),
        },
        _ => return too_many_arguments(args),
    };
    let (payload, limited) = (args.take(2)?, scope.limited_keyspace().cloned());
    let run = move |server: Arc<Server>| async move {
        check_memory(&server, limited).await?;
        let mut libraries = Vec::new();
        for source in sources_of(&payload)? {
            libraries.push(Arc::new(server.functions.describe(source).await?));
        }
        let update = match replace {
            Some(replace) => Update::Restore { libraries, replace },
            None => Update::ReplaceAll(libraries),
        };
        server
            .functions
            .update_for_client(&update)
            .await
            .map(|()| Reply::OK)
    };
    Ok(Work::Exclusive(task(Access::Write, run)))
}

/// Returns the libraries in the output of FUNCTION DUMP. Fails with the text of the error reply.
fn sources_of(payload: &[u8]) -> Result<Vec<Bytes>, String> {
    let limits = rkv_rdb::Limits {
        decompressed_bytes: MAX_BYTES as u64,
        ..rkv_rdb::Limits::default()
    };
    restore_functions(payload, limits).map_err(|error| match error {
        rkv_rdb::Error::Checksum => "ERR DUMP payload version or checksum are wrong".to_owned(),
        rkv_rdb::Error::UnknownType { .. } => "ERR given type is not a function".to_owned(),
        error => format!("ERR failed loading the given functions payload: {error}"),
    })
}

pub(super) fn list(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let (mut with_code, mut pattern) = (false, None);
    let mut options = args.from(2).iter();
    while let Some(option) = options.next() {
        if !with_code && option.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && option.eq_ignore_ascii_case(b"libraryname") {
            pattern = options.next().cloned();
            if pattern.is_none() {
                return error("ERR library name argument was not given");
            }
        } else {
            return error(format!("ERR Unknown argument {}", printable(option)));
        }
    }
    Ok(inspect(move |mut libraries| {
        if let Some(pattern) = pattern {
            libraries.retain(|it| matches_ignoring_case(&pattern, it.name.as_bytes()));
        }
        let described = libraries.iter().map(|it| describe_library(it, with_code));
        Reply::Array(described.collect())
    }))
}

fn describe_library(library: &Library, with_code: bool) -> Reply {
    let functions = library.functions.iter().map(describe_function);
    let fields = [
        ("library_name", Reply::bulk(library.name.clone())),
        ("engine", Reply::bulk("LUA")),
        ("functions", Reply::Array(functions.collect())),
    ];
    let code = with_code.then(|| ("library_code", Reply::Bulk(library.source.clone())));
    Reply::fields(fields.into_iter().chain(code))
}

fn describe_function(function: &Function) -> Reply {
    let description = function.description.clone();
    let flags = function.flags.names().map(Reply::simple);
    Reply::fields([
        ("name", Reply::bulk(function.name.clone())),
        ("description", description.map_or(Reply::Null, Reply::Bulk)),
        ("flags", Reply::Set(flags.collect())),
    ])
}

pub(super) fn stats(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Exclusive(task(Access::Read, |server| async move {
        let counts = |catalog: &Catalog| {
            Reply::fields([
                ("libraries_count", Reply::count(catalog.libraries().len())),
                ("functions_count", Reply::count(catalog.function_count())),
            ])
        };
        let counts = server.functions.read(counts).await?;
        let (sender, running) = oneshot::channel();
        server
            .running_scripts
            .running_function(|reply| drop(sender.send(reply)));
        Ok(Reply::fields([
            ("running_script", running.await.unwrap_or(Reply::Null)),
            ("engines", Reply::fields([("LUA", counts)])),
        ]))
    })))
}

pub(super) fn kill(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(super::scripts::kill_kind(true))
}
