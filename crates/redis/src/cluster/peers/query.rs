//! Queries that one node answers about its own state.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::redis::{ListenerQuery, RedisMessage, join};
use rkv_resp::Reply;
use rkv_ring::NodeName;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::link::Link;
use super::{Peers, PendingQuery};
use crate::cluster::ClusterAccess;

/// Timeout of a query. The failure detector usually reports a hung node before then.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks whether the queried node is down.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The reply to a [`ListenerQuery`].
#[derive(Debug, Default)]
pub(crate) struct QueryReply {
    pub(crate) count: u64,
    pub(crate) texts: Vec<Bytes>,
}

/// The reason why a query has no reply.
#[derive(Debug)]
pub(crate) enum QueryError {
    /// The node is down, is no member, or runs a version without queries.
    Unavailable,
    /// The node counts as up, but has not replied. It may have executed the query.
    Timeout(NodeName),
}

impl QueryError {
    /// Returns the error for the client; `None` if the node is to be left out.
    pub(crate) fn reply(&self) -> Option<Reply> {
        match self {
            QueryError::Unavailable => None,
            QueryError::Timeout(node) => Some(Reply::error(format!(
                "TRYAGAIN node {node} did not reply in time; the command has run on the other nodes"
            ))),
        }
    }
}

/// Removes a pending query when its caller stops waiting.
struct Registration<'a> {
    peers: &'a Peers,
    number: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.peers.open.lock().remove(&self.number);
    }
}

impl ClusterAccess {
    /// Returns the other nodes that act as one server together with this one. There are none in
    /// cluster mode.
    pub(crate) fn standalone_peers(&self) -> Vec<NodeName> {
        if !self.config.is_standalone || self.peers.is_none() {
            return Vec::new();
        }
        self.node_core.view().peers().cloned().collect()
    }

    /// Sends a query to another node, and waits for its reply.
    pub(crate) async fn query(
        &self,
        node: &NodeName,
        query: ListenerQuery,
        texts: &[Bytes],
    ) -> Result<QueryReply, QueryError> {
        let peers = self.peers.as_ref().ok_or(QueryError::Unavailable)?;
        let (sender, mut receiver) = oneshot::channel();
        let registration = peers.register(node, sender);
        let (number, deadline) = (registration.number, Instant::now() + TIMEOUT);
        let mut unsent = Some(RedisMessage::Query { number, query });
        while Instant::now() < deadline {
            let is_supported = peers.link.supports_queries(node);
            if is_supported == Some(false) || self.is_down(node) {
                return Err(QueryError::Unavailable);
            }
            // The version of a node is unknown for a moment after a start.
            if let Some(message) = unsent.take_if(|_| is_supported.is_some()) {
                peers.link.send(node, message, join(texts));
            }
            if let Ok(reply) = timeout(CHECK_INTERVAL, &mut receiver).await {
                return reply.map_err(|_| QueryError::Timeout(node.clone()));
            }
        }
        Err(QueryError::Timeout(node.clone()))
    }

    /// Returns whether another node is known to be down, or is no member.
    pub(crate) fn is_down(&self, node: &NodeName) -> bool {
        let view = self.node_core.view();
        view.is_down(node) || !view.ring().members.contains_key(node)
    }
}

impl Peers {
    fn register(&self, node: &NodeName, sender: oneshot::Sender<QueryReply>) -> Registration<'_> {
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let pending = PendingQuery {
            missing: vec![node.clone()],
            enough: u64::MAX,
            count: 0,
            texts: Vec::new(),
            // The caller may have stopped waiting.
            done: Box::new(move |count, texts| drop(sender.send(QueryReply { count, texts }))),
        };
        self.open.lock().insert(number, pending);
        Registration {
            peers: self,
            number,
        }
    }
}
