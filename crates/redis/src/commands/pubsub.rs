//! The Pub/Sub commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_resp::{Arguments, Reply, integer};

use super::{CommandResult, Work};
use crate::cluster::peers::Done;
use crate::pubsub::Kind;
use crate::quorum::operation::KeyOp;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;
use crate::session::Session;

pub(super) fn publish_command(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(publish(args, false))
}

pub(super) fn spublish(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(publish(args, true))
}

pub(super) fn subscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.subscribe(Kind::Channel, args.from(1)))
}

pub(super) fn psubscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.subscribe(Kind::Pattern, args.from(1)))
}

pub(super) fn unsubscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.unsubscribe(Kind::Channel, args.from(1)))
}

pub(super) fn punsubscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.unsubscribe(Kind::Pattern, args.from(1)))
}

pub(super) fn ssubscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.subscribe(Kind::Sharded, args.from(1)))
}

pub(super) fn sunsubscribe(session: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(session.unsubscribe(Kind::Sharded, args.from(1)))
}

pub(super) fn pubsub_channels(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    channels(scope, args, false)
}

pub(super) fn pubsub_shardchannels(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    channels(scope, args, true)
}

pub(super) fn pubsub_numsub(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(listeners(scope, args, false))
}

pub(super) fn pubsub_shardnumsub(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(listeners(scope, args, true))
}

fn publish(args: &Arguments, is_sharded: bool) -> Work {
    let message = [1, 2].map(|at| Bytes::copy_from_slice(&args.all()[at]));
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let server = scope.server();
        server.pubsub.publish(is_sharded, &message, |heard| {
            handle.reply(Reply::count(heard))
        });
    };
    // A subscriber may react by reading what the connection has written.
    Work::AfterWrites(KeyOp::run(Access::Read, run))
}

/// Runs a PUBSUB query. On a Raft keyspace it covers all nodes, because such a client sees a
/// single Redis server. Otherwise it covers only this node, as in Redis Cluster, where clients
/// query each node.
fn query(
    scope: &Scope,
    texts: Vec<Bytes>,
    message: impl Fn(u64) -> RedisMessage + Send + Sync + 'static,
    here: impl FnOnce(&Scope, &[Bytes]) -> (u64, Vec<Bytes>) + Send + Sync + 'static,
    to_reply: impl FnOnce(u64, Vec<Bytes>, Vec<Bytes>) -> Reply + Send + Sync + 'static,
) -> Work {
    let is_cluster_wide = scope.strong.is_some();
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| {
        let (count, mut results) = here(scope, &texts);
        let arguments = texts.clone();
        let done: Done = Box::new(move |more, others| {
            results.extend(others);
            handle.reply(to_reply(count + more, arguments, results));
        });
        match scope.cluster.peers.as_ref().filter(|_| is_cluster_wide) {
            Some(peers) => peers.query_responsive(peers.live(), message, &texts, done),
            None => done(0, Vec::new()),
        }
    };
    Work::Key(Bytes::new(), KeyOp::run(Access::Read, run))
}

fn copied(args: &[Bytes]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()
}

fn channels(scope: &Scope, args: &mut Arguments, is_sharded: bool) -> CommandResult<Work> {
    if args.from(2).len() > 1 {
        return Err(args.wrong_number());
    }
    let kind = Kind::named(is_sharded);
    let is_hidden = scope.channel_filter();
    Ok(query(
        scope,
        copied(args.from(2)),
        move |number| RedisMessage::Channels { number, is_sharded },
        move |scope, texts| (0, scope.pubsub.local.channels(kind, texts.first())),
        move |_, _, mut results| {
            results.retain(|channel| !is_hidden(channel));
            Reply::bulks(BTreeSet::from_iter(results))
        },
    ))
}

fn listeners(scope: &Scope, args: &mut Arguments, is_sharded: bool) -> Work {
    let kind = Kind::named(is_sharded);
    let is_hidden = scope.channel_filter();
    query(
        scope,
        copied(args.from(2)),
        move |number| RedisMessage::Listeners { number, is_sharded },
        move |scope, texts| {
            let count = |name| scope.pubsub.local.listeners(kind, name).to_string();
            (0, texts.iter().map(|name| count(name).into()).collect())
        },
        // Each node has replied with one count per channel.
        move |_, channels, results| {
            let length = channels.len();
            let all = channels.into_iter().enumerate().flat_map(|(at, name)| {
                let counts = results.iter().skip(at).step_by(length);
                let counts = counts.filter_map(|text| integer::parse(text));
                let count = if is_hidden(&name) { 0 } else { counts.sum() };
                [Reply::Bulk(name), Reply::Integer(count)]
            });
            Reply::Array(all.collect())
        },
    )
}

pub(super) fn patterns(scope: &Scope, _: &mut Arguments) -> CommandResult<Work> {
    Ok(query(
        scope,
        Vec::new(),
        |number| RedisMessage::Patterns { number },
        |scope, _| {
            let patterns = scope.pubsub.local.channels(Kind::Pattern, None);
            (patterns.len() as u64, patterns)
        },
        // A pattern counts once for all nodes. Older versions send their count without names.
        |sum, _, names| {
            let unnamed = sum.saturating_sub(names.len() as u64);
            Reply::count(unnamed + BTreeSet::from_iter(names).len() as u64)
        },
    ))
}
