//! The numbers of blocked, tracking and subscribed clients, which INFO sums over standalone nodes.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use rkv_messages::redis::ListenerQuery;
use tokio::time::timeout;

use crate::cluster::peers::query::QueryReply;
use crate::server::Server;

/// How long INFO waits for a peer. Clients use INFO as a health check, so this is short.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The numbers of clients in each state.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientCounts {
    pub(crate) blocked: u64,
    pub(crate) tracking: u64,
    pub(crate) subscribed: u64,
}

impl ClientCounts {
    /// Counts the clients of this node.
    pub(crate) fn local(server: &Server) -> ClientCounts {
        let clients = server.clients.all();
        ClientCounts {
            blocked: clients.iter().filter(|it| it.is_blocked()).count() as u64,
            tracking: server.tracking.stats().clients as u64,
            subscribed: clients.iter().filter(|it| it.is_subscriber()).count() as u64,
        }
    }

    /// Counts the clients of this node and of the standalone peers that reply in time.
    pub(crate) async fn total(server: &Server) -> ClientCounts {
        let peers = server.cluster.standalone_peers();
        let query = |node| {
            timeout(
                TIMEOUT,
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
            for (sum, text) in sums.into_iter().zip(&reply.texts) {
                *sum += text[..].try_into().map_or(0, u64::from_be_bytes);
            }
        }
        total
    }

    /// Returns the reply to [`ListenerQuery::ClientCounts`].
    pub(crate) fn reply(self) -> QueryReply {
        let counts = [self.blocked, self.tracking, self.subscribed];
        QueryReply {
            count: 0,
            texts: Vec::from(counts.map(|it| Bytes::copy_from_slice(&it.to_be_bytes()))),
        }
    }
}
