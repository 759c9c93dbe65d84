//! Sends a request to all peers, and collects their replies.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_ring::NodeName;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{PeerMessage, reachable_peers, send};
use crate::Http;
use crate::error::ApiError;

/// Timeout for the peers' replies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The pending requests whose replies have the type `T`.
#[derive(Default)]
pub(super) struct PeerRequests<T> {
    next_id: AtomicU64,
    pending: Mutex<BTreeMap<u64, mpsc::Sender<(NodeName, T)>>>,
}

impl<T> PeerRequests<T> {
    /// Sends the message that `request` builds from an ID. Returns the replies that arrive in time.
    pub(super) async fn ask_peers(
        &self,
        http: &Http,
        request: fn(u64) -> PeerMessage,
    ) -> Result<BTreeMap<NodeName, T>, ApiError> {
        let stopping = |_| ApiError::internal("stopping", "the node is stopping");
        let _permit = http.report_permits.acquire().await.map_err(stopping)?;
        let peers = reachable_peers(http);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, mut receiver) = mpsc::channel(peers.len().max(1));
        {
            // Earlier requests are removed here, because a cancelled handler cannot remove its own.
            let mut pending = self.pending.lock();
            pending.retain(|_, sender| !sender.is_closed());
            pending.insert(id, sender);
        }
        for peer in &peers {
            send(http, peer, &request(id));
        }
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let mut replies = BTreeMap::new();
        while replies.len() < peers.len()
            && let Ok(Some((node, reply))) = timeout_at(deadline, receiver.recv()).await
        {
            replies.insert(node, reply);
        }
        Ok(replies)
    }

    /// Passes a reply to the request `id`, if that is still pending.
    pub(super) fn receive(&self, id: u64, from: &NodeName, reply: T) {
        if let Some(sender) = self.pending.lock().get(&id) {
            let _ = sender.try_send((from.clone(), reply));
        }
    }
}
