//! The change logs of this cluster's Raft keyspaces, for [`rkv_changes`].

mod space;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_changes::{Endpoint, Error, Transport};
use rkv_groups::{Request, endpoint_result};

use crate::raft::{Deadline, RaftCall, Strong};

pub(crate) use space::watch_space;

/// The timeout of one call. It outlasts an election on a busy host.
const TIMEOUT_MS: u64 = 10_000;

/// Reaches the shards of a keyspace through this node. It checks no permissions, and does not keep
/// the node alive between calls.
pub struct LocalTransport {
    strong: Weak<Strong>,
    keyspace: String,
    created: Instant,
}

impl LocalTransport {
    /// Returns a transport to a strong keyspace. Its first call creates the keyspace's Raft group.
    pub fn new(strong: Arc<Strong>, keyspace: &str) -> LocalTransport {
        LocalTransport {
            strong: Arc::downgrade(&strong),
            keyspace: keyspace.to_owned(),
            created: Instant::now(),
        }
    }
}

impl Transport for LocalTransport {
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            let stopped = || Error::Unavailable("the node has stopped".to_owned());
            let strong = self.strong.upgrade().ok_or_else(stopped)?;
            let request = Request::to_endpoint(endpoint, slot, body);
            let call = RaftCall::new(&self.keyspace, request, Deadline::AfterMs(TIMEOUT_MS));
            endpoint_result(strong.gateway().execute(call).await)
        })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }
}
