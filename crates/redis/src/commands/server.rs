//! INFO, CONFIG, WAIT and other commands about the server.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rkv_resp::arguments::node;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_server::stall_factor;
use rkv_server::task;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{CommandResult, Work, info};
use crate::cluster::maxmemory::STATUS_TIMEOUT;
use crate::net::address;
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::client_counts::{ClientCounts, PEER_TIMEOUT};
use crate::server::scope::Scope;
use crate::session::Session;
use crate::settings;

/// Starts counting the cluster's keys, and returns the signal of its completion. `None` if the
/// cached counts are recent.
fn recount_keys(scope: &Scope) -> Option<oneshot::Receiver<()>> {
    let (sender, mut receiver) = oneshot::channel();
    let done = Box::new(move |()| _ = sender.send(()));
    scope.node_core.key_counter().refresh(done);
    receiver.try_recv().is_err().then_some(receiver)
}

/// Waits briefly for the other nodes' counts of keys and clients. If the database has a limit, also
/// waits for its leaders to report the usage.
pub(super) fn info_command(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let sections = args.from(1).to_vec();
    let keyspace = scope.limited_keyspace().cloned();
    let keyspace = keyspace.filter(|_| info::is_requested(&sections, "Memory"));
    let counts_peers =
        info::is_requested(&sections, "Clients") && !scope.cluster.standalone_peers().is_empty();
    let recount = info::is_requested(&sections, "Keyspace").then(|| recount_keys(scope));
    let recount = recount.flatten();
    if keyspace.is_none() && !counts_peers && recount.is_none() {
        let info = info::info(scope, &sections, None, None);
        return Ok(Work::Reply(scope.filter_info(info)));
    }
    let query = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let scope = scope.clone();
        task::spawn(async move {
            let deadline = Instant::now() + stall_factor::scale(PEER_TIMEOUT);
            let (mut used_bytes, mut clients) = (None, None);
            if let Some(keyspace) = &keyspace {
                let shards = scope.cluster.memory_status(keyspace, STATUS_TIMEOUT).await;
                used_bytes = shards.map(|all| all.iter().map(|it| it.used_bytes).sum());
            }
            if counts_peers {
                clients = Some(ClientCounts::total(&scope).await);
            }
            if let Some(recount) = recount {
                // After a timeout, the reply has the previous counts.
                let _ = timeout_at(deadline, recount).await;
            }
            let info = info::info(&scope, &sections, used_bytes, clients);
            handle.reply(scope.filter_info(info));
        });
    };
    Ok(Work::Exclusive(KeyOp::run(Access::Read, query)))
}

pub(super) fn config_get(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(settings::get(session.scope(), args.from(2)))
}

pub(super) fn config_rewrite(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::error(
        "ERR settings are read from rkv's configuration, which is never rewritten",
    ))
}

pub(super) fn debug(_: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Err(CommandError::NoDebug)
}

pub(super) fn time(_: &mut Session, _: &mut Arguments) -> CommandResult {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.unwrap_or_default();
    Ok(Reply::bulks([
        since.as_secs().to_string(),
        since.subsec_micros().to_string(),
    ]))
}

/// Runs after the connection's earlier requests have completed, and before its later ones start.
pub(super) fn config_set(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let pairs = node::pairs(args.from(2))?;
    let set = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        settings::set(scope, &pairs, handle);
    };
    Ok(Work::Exclusive(KeyOp::run(Access::Read, set)))
}

pub(super) fn reset_stats(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let server = &session.server;
    server.stats.collect_script_calls(&server.cluster);
    server.stats.reset();
    server.activity_baseline.reset(&server.cluster);
    Ok(Reply::OK)
}

pub(super) fn role(session: &mut Session, _: &mut Arguments) -> CommandResult {
    let status = session.server.replicas.status_of_this_node();
    if let Some(master) = session.server.cluster.remote_master() {
        let (host, port) = address::split(&master.address);
        return Ok(Reply::Array(vec![
            Reply::bulk("slave"),
            Reply::bulk(host),
            Reply::Integer(port.into()),
            Reply::bulk(if master.is_up { "connected" } else { "connect" }),
            Reply::count(status.offset),
        ]));
    }
    let replicas = status.replicas.iter().map(|replica| {
        let (host, port) = address::split(&replica.address);
        Reply::bulks([host, port.to_string(), replica.offset.to_string()])
    });
    let (role, replicas) = (Reply::bulk("master"), Reply::Array(replicas.collect()));
    Ok(Reply::Array(vec![
        role,
        Reply::count(status.offset),
        replicas,
    ]))
}

pub(super) fn lolwut(_: &mut Session, args: &mut Arguments) -> CommandResult {
    if let [option, _, ..] = args.from(1)
        && option.eq_ignore_ascii_case(b"VERSION")
    {
        args.integer(2)?;
    }
    let text = format!(
        "rkv ver. {}\nCompatible with Redis ver. {}\n",
        env!("CARGO_PKG_VERSION"),
        rkv_resp::REDIS_VERSION
    );
    Ok(Reply::Verbatim(text.into()))
}
