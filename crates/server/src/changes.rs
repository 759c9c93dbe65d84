//! The change logs of this cluster's keyspaces, for [`rkv_changes`].

mod space;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_changes::{Endpoint, Error, Transport};
use rkv_groups::{Request, endpoint_result};
use rkv_ring::Ring;

use crate::raft::{Deadline, RaftCall, Strong};

pub(crate) use space::watch_space;

/// The timeout of one call. It outlasts an election on a busy host.
const TIMEOUT_MS: u64 = 10_000;

/// Returns the name of the Raft keyspace that stores the change log of `keyspace`.
#[doc(hidden)]
pub fn log_name<'a>(ring: &'a Ring, keyspace: &'a str) -> &'a str {
    let log = ring
        .keyspaces
        .named(keyspace)
        .and_then(|it| ring.keyspaces.log_of(it.0));
    log.map_or(keyspace, |it| &it.1.name)
}

/// Reaches the shards of a keyspace through this node. It checks no permissions, and does not keep
/// the node alive between calls.
pub struct LocalTransport {
    strong: Weak<Strong>,
    keyspace: String,
    created: Instant,
}

impl LocalTransport {
    /// Returns a transport to a Raft keyspace, or to the current log of a quorum keyspace. Its
    /// first call creates the Raft group.
    pub fn new(strong: Arc<Strong>, keyspace: &str) -> LocalTransport {
        LocalTransport::from_weak(Arc::downgrade(&strong), keyspace)
    }

    pub(crate) fn from_weak(strong: Weak<Strong>, keyspace: &str) -> LocalTransport {
        LocalTransport {
            strong,
            keyspace: keyspace.to_owned(),
            created: Instant::now(),
        }
    }
}

/// Returns the log of `name`; `None` unless that is a quorum keyspace.
fn quorum_log(strong: &Strong, name: &str) -> Option<Result<Arc<dyn Transport>, Error>> {
    let feed = strong.feed().ok()?;
    let view = feed.node().view();
    let (number, keyspace) = view.ring().keyspaces.named(name)?;
    if keyspace.group.is_none() {
        // The groups may not know a new log yet.
        strong.pass_view(feed.node());
    }
    keyspace.rule.is_eventual().then(|| feed.log(number))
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
            if let Some(log) = quorum_log(&strong, &self.keyspace) {
                return log?.call(endpoint, slot, body).await;
            }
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
