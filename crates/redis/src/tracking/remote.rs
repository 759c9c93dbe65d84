//! Delivers invalidations to a connection on another node, for CLIENT TRACKING REDIRECT.
//!
//! A lost invalidation would leave a stale value in the cache, so the target's node acknowledges
//! each message. Both nodes react to the loss of the other:
//!
//! - The source closes the tracking connection, and resends a null invalidation until it arrives.
//! - The target's node sends a null invalidation itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::tracking::{Invalidation, InvalidationQueue};
use rkv_messages::redis::{ClientOp, ListenerQuery, join, split};
use rkv_ring::NodeName;
use rkv_server::task;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Tracking;
use super::push::redirect;
use crate::clients::client::Client;
use crate::cluster::peers::query::QueryError;

/// Approximate maximum size of the invalidations that are combined into one message.
const BATCH_BYTES: usize = 64 << 10;
/// Interval between checks of the other node.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a null invalidation is resent to an unreachable node.
const RESEND_TIMEOUT: Duration = Duration::from_secs(600);

/// A client on another node. After it is dropped, the queued invalidations are still delivered.
pub(crate) struct RemoteTarget {
    queue: Arc<Mutex<InvalidationQueue>>,
    /// Wakes the forwarder, which exits if the client has disconnected.
    wakeups: mpsc::Sender<()>,
}

impl RemoteTarget {
    /// Starts forwarding the invalidations of `source` to the client `id` on `node`.
    pub(crate) fn start(
        tracking: &Arc<Tracking>,
        source: &Arc<Client>,
        node: NodeName,
        id: u64,
    ) -> RemoteTarget {
        let (queue, (wakeups, receiver)) = (Arc::default(), mpsc::channel(1));
        let forwarder = Forwarder {
            tracking: tracking.clone(),
            source: source.clone(),
            queue: Arc::clone(&queue),
            node,
            id,
        };
        task::spawn_on(&tracking.cluster.runtime, forwarder.run(receiver));
        RemoteTarget { queue, wakeups }
    }

    /// Returns whether an earlier invalidation has found the client disconnected.
    pub(super) fn is_closed(&self) -> bool {
        self.wakeups.is_closed()
    }

    /// Queues the invalidation of `keys`, or of all keys.
    pub(super) fn push(&self, keys: Option<Vec<Bytes>>) {
        self.queue.lock().push(Invalidation::after(0, keys));
        // If the channel is full, a wakeup is pending.
        let _ = self.wakeups.try_send(());
    }
}

struct Forwarder {
    tracking: Arc<Tracking>,
    source: Arc<Client>,
    queue: Arc<Mutex<InvalidationQueue>>,
    node: NodeName,
    id: u64,
}

impl Forwarder {
    async fn run(self, mut wakeups: mpsc::Receiver<()>) {
        while wakeups.recv().await.is_some() {
            while let Some(batch) = self.next_batch() {
                match self.send(&batch).await {
                    Ok(true) => {}
                    Ok(false) => {
                        // The source reports the lost invalidation once it sees the closed channel.
                        drop(wakeups);
                        return self.source.wake();
                    }
                    Err(_) => return self.recover().await,
                }
            }
        }
    }

    /// Removes the next invalidations from the queue, encoded as for [`ClientOp::Invalidate`].
    fn next_batch(&self) -> Option<Vec<Bytes>> {
        let (mut queue, mut batch, mut bytes) = (self.queue.lock(), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(invalidation) = queue.pop(0)
        {
            let keys = join(&invalidation.unwrap_or_default());
            bytes += keys.len();
            batch.push(keys);
        }
        Some(batch).filter(|it| !it.is_empty())
    }

    /// Returns whether the client is still connected.
    async fn send(&self, batch: &[Bytes]) -> Result<bool, QueryError> {
        let (user, op) = (None, ClientOp::Invalidate { id: self.id });
        let query = ListenerQuery::Clients { user, op };
        let reply = self
            .tracking
            .cluster
            .query(&self.node, query, batch)
            .await?;
        Ok(reply.count > 0)
    }

    async fn recover(&self) {
        tracing::info!(client = self.source.id, node = %self.node,
            "failed to redirect an invalidation to another node; closing the tracking connection"
        );
        self.source.kill();
        let deadline = Instant::now() + RESEND_TIMEOUT;
        while Instant::now() < deadline && !self.tracking.clients.is_stopping() {
            if self.send(&[Bytes::new()]).await.is_ok() {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The clients of this node that receive invalidations from another, each with that node.
#[derive(Default)]
pub(super) struct Sources(Mutex<BTreeSet<(u64, NodeName)>>);

/// Delivers a batch of another node to `target`.
pub(crate) fn receive(target: &Client, batch: Vec<Bytes>) {
    for keys in batch {
        // A malformed invalidation empties the cache.
        redirect(target, split(keys).filter(|it| !it.is_empty()));
    }
}

/// Sends `target` a null invalidation whenever the node `source` goes down.
pub(crate) fn watch_source(tracking: &Arc<Tracking>, target: Arc<Client>, source: &NodeName) {
    let (tracking, entry) = (tracking.clone(), (target.id, source.clone()));
    if !tracking.sources.0.lock().insert(entry.clone()) {
        return;
    }
    task::spawn(async move {
        let mut was_down = false;
        while !target.is_closed() {
            let is_down = tracking.cluster.is_down(&entry.1);
            if is_down && !was_down {
                redirect(&target, None);
            }
            was_down = is_down;
            sleep(CHECK_INTERVAL).await;
        }
        tracking.sources.0.lock().remove(&entry);
    });
}
