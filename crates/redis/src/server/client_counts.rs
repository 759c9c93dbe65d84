//! The numbers of blocked, tracking and subscribed clients, which INFO sums over standalone nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use rkv_messages::redis::ListenerQuery;
use rkv_server::stall_factor;
use tokio::time::timeout;

use crate::cluster::peers::query::QueryReply;
use crate::server::Server;

/// How long INFO waits for a peer. Clients use INFO as a health check, so this is short.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of blocking keys that a peer reports.
const MAX_KEYS: usize = 10_000;

/// The numbers of clients in each state.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientCounts {
    pub(crate) blocked: u64,
    pub(crate) tracking: u64,
    pub(crate) subscribed: u64,
    /// See [`crate::clients::Clients::blocking_keys`].
    pub(crate) blocking_keys: [BTreeSet<u64>; 2],
}

impl ClientCounts {
    /// Counts the clients of this node.
    pub(crate) fn local(server: &Server) -> ClientCounts {
        let clients = server.clients.all();
        ClientCounts {
            blocked: clients.iter().filter(|it| it.is_blocked()).count() as u64,
            tracking: server.tracking.stats().clients as u64,
            subscribed: clients.iter().filter(|it| it.is_subscriber()).count() as u64,
            blocking_keys: server.clients.blocking_keys(),
        }
    }

    /// Counts the clients of this node and of the standalone peers that reply in time.
    pub(crate) async fn total(server: &Server) -> ClientCounts {
        let peers = server.cluster.standalone_peers();
        let query = |node| {
            timeout(
                stall_factor::scale(PEER_TIMEOUT),
                server.cluster.query(node, ListenerQuery::ClientCounts, &[]),
            )
        };
        let replies = join_all(peers.iter().map(query)).await;
        let mut total = ClientCounts::local(server);
        for reply in replies.into_iter().flatten().flatten() {
            let sums = [
                &mut total.blocked,
                &mut total.tracking,
                &mut total.subscribed,
            ];
            let mut texts = reply.texts.iter();
            for (sum, text) in sums.into_iter().zip(&mut texts) {
                *sum += text[..].try_into().map_or(0, u64::from_be_bytes);
            }
            for (keys, text) in total.blocking_keys.iter_mut().zip(texts) {
                keys.extend(text.as_chunks().0.iter().copied().map(u64::from_be_bytes));
            }
        }
        total
    }

    /// Returns the reply to [`ListenerQuery::ClientCounts`].
    pub(crate) fn reply(self) -> QueryReply {
        let counts = [self.blocked, self.tracking, self.subscribed];
        let counts = counts.map(|it| Bytes::copy_from_slice(&it.to_be_bytes()));
        let keys = self.blocking_keys.map(|hashes| {
            Bytes::from_iter(hashes.into_iter().take(MAX_KEYS).flat_map(u64::to_be_bytes))
        });
        QueryReply {
            count: 0,
            texts: counts.into_iter().chain(keys).collect(),
        }
    }
}
