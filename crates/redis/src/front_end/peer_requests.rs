//! Answers the requests that the front ends of other nodes send to this one.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::{ListenerQuery, RedisMessage, split};
use rkv_ring::NodeName;
use rkv_server::task;
use rkv_types::EventClasses;
use tokio::time::timeout;

use crate::cluster::peers::query::{self, QueryReply};
use crate::cluster::peers::{Peers, STORED_SETTINGS, STORED_USERS};
use crate::pubsub::Kind;
use crate::replication::progress;
use crate::server::client_counts::ClientCounts;
use crate::server::{Server, visible_clients};
use crate::settings::EVENT_CLASSES;

/// Starts answering requests, for as long as `server` exists.
pub(super) fn listen(server: &Arc<Server>) {
    let (Some(link), server) = (&server.config.peers, Arc::downgrade(server)) else {
        return;
    };
    link.listen(move |from, message, body| {
        if let Some(server) = server.upgrade()
            && let Some(peers) = &server.cluster.peers
        {
            receive(&server, peers, from, message, body);
        }
    });
}

fn receive(
    server: &Arc<Server>,
    peers: &Peers,
    from: &NodeName,
    message: RedisMessage,
    body: Bytes,
) {
    let Some(texts) = split(body) else {
        return;
    };
    let reply = |number, count, texts: &[Bytes]| {
        peers.send(from, RedisMessage::Answer { number, count }, texts);
    };
    match message {
        RedisMessage::Publish { .. }
        | RedisMessage::Events
        | RedisMessage::Barrier { .. }
        | RedisMessage::Subscribers { .. }
        | RedisMessage::ResendSubscribers => {
            let publish_events = || server.events.publish(&texts);
            server
                .pubsub
                .receive(from, &message, &texts, publish_events);
        }
        RedisMessage::Databases => server.compare_databases(from, &texts),
        RedisMessage::KeepScript { number } => {
            for source in &texts {
                server.scripts.keep(source);
            }
            reply(number, texts.len() as u64, &[]);
        }
        RedisMessage::Channels { number, is_sharded } => {
            let kind = Kind::named(is_sharded);
            let channels = server.pubsub.local.channels(kind, texts.first());
            reply(number, 0, &channels);
        }
        RedisMessage::Listeners { number, is_sharded } => {
            let kind = Kind::named(is_sharded);
            let count = |name| server.pubsub.local.listeners(kind, name).to_string();
            let counts: Vec<Bytes> = texts.iter().map(|it| count(it).into()).collect();
            reply(number, 0, &counts);
        }
        RedisMessage::Patterns { number } => {
            let patterns = server.pubsub.local.channels(Kind::Pattern, None);
            reply(number, patterns.len() as u64, &patterns);
        }
        RedisMessage::FindScripts { number } => {
            let sources = texts
                .iter()
                .filter_map(|digest| server.scripts.find(digest));
            let sources: Vec<Bytes> = sources.collect();
            reply(number, sources.len() as u64, &sources);
        }
        RedisMessage::Query { number, query } => {
            let (respond, server, from) =
                (peers.responder(from, number), server.clone(), from.clone());
            task::spawn_on(&server.cluster.runtime.clone(), async move {
                let reply = timeout(query::TIMEOUT, serve_query(&server, &from, query, texts));
                if let Ok(Some(QueryReply { count, texts })) = reply.await {
                    respond(count, &texts);
                }
            });
        }
        RedisMessage::Sentinel { leadership } => {
            server
                .replicas
                .record(server.node_core.now_ms(), from, &texts);
            if let Some(sentinel) = &server.config.sentinel {
                sentinel.receive(server.node_core.now_ms(), from, leadership, &texts);
            }
        }
        RedisMessage::EventClasses { set_ms } => {
            if let Some(classes) = texts.first().and_then(|it| EventClasses::parse(it)) {
                let is_stored = || server.has_stored_setting(EVENT_CLASSES);
                server.events.adopt_classes(set_ms, classes, is_stored);
            }
        }
        RedisMessage::Pause { number, ms, is_all } => {
            let respond = peers.responder(from, number);
            server
                .pause
                .pause_node(ms, is_all, move |is_quiet| respond(is_quiet.into(), &[]));
        }
        RedisMessage::Unpause { number } => {
            server.pause.unpause_node();
            reply(number, 1, &[]);
        }
        RedisMessage::Reload { number } => {
            let (respond, server) = (peers.responder(from, number), server.clone());
            task::spawn_on(&server.cluster.runtime.clone(), async move {
                let is_applied = match texts.first().map(|name| &name[..]) {
                    Some(STORED_USERS) => server.user_replication.reload().await.is_ok(),
                    Some(STORED_SETTINGS) => server.reload_settings().await.is_ok(),
                    _ => false,
                };
                respond(is_applied.into(), &[]);
            });
        }
        RedisMessage::FlushScripts => server.scripts.flush(),
        RedisMessage::KillScript { number } => {
            let (count, texts) = server.running_scripts.kill_local(&texts);
            reply(number, count, &texts);
        }
        RedisMessage::RunningFunctions { number } => {
            reply(number, 0, &server.running_scripts.local_functions());
        }
        RedisMessage::Answer { number, count } => peers.answered(from, number, count, texts),
    }
}

/// Answers a query. One that fails gets no reply.
async fn serve_query(
    server: &Arc<Server>,
    from: &NodeName,
    query: ListenerQuery,
    texts: Vec<Bytes>,
) -> Option<QueryReply> {
    match query {
        ListenerQuery::CommitIndexes => progress::serve(&server.cluster).await,
        ListenerQuery::ClientCounts => Some(ClientCounts::local(server).reply()),
        ListenerQuery::Clients { user, op } => {
            visible_clients::serve(server, from, user.as_deref(), op, texts).await
        }
    }
}
