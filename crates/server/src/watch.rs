//! Reads a keyspace's changes for one watch of a Redis or HTTP client.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rkv_changes::{Change, Error, KeyFilter, Page, Position, Reader};
use rkv_kv::NodeCore;
use rkv_ring::keyspace::{Rule, is_created_on_first_use};

use crate::access::internal_keyspaces::is_internal;
use crate::changes::LocalTransport;
use crate::raft::{Strong, default_timeout_ms};

/// Maximum interval at which a quiet watch advances its client's position.
const MAX_PROGRESS_INTERVAL_MS: u64 = 10_000;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The reason why a watch failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchError {
    /// The keyspace cannot be watched.
    NotWatchable(String),
    /// The position is no longer retained. This is the oldest one that is.
    Compacted(Position),
    /// The request can be repeated, on any node.
    Unavailable(String),
    /// The request was rejected, or data is damaged.
    Failed(String),
}

/// Returns the `change_retention_s` of a keyspace. Fails with the cause if it cannot be watched.
pub fn retention_s(node_core: &NodeCore, name: &str) -> Result<u32, WatchError> {
    let view = node_core.view();
    let keyspace = view.ring().keyspaces.named(name);
    let cause = match keyspace.map(|(_, it)| (it.rule, it.policy.change_retention_s)) {
        _ if is_internal(name) => "it is internal".to_owned(),
        Some((Rule::Strong, Some(seconds @ 1..))) => return Ok(seconds),
        None if !is_created_on_first_use(name) => "it does not exist".to_owned(),
        None => format!(
            "it has not been used yet; write a key, then run: rkv keyspace set {name} change_retention_s=600"
        ),
        Some((Rule::Strong, _)) => {
            format!("it retains no changes; run: rkv keyspace set {name} change_retention_s=600")
        }
        Some((Rule::Machine, _)) => "a state machine has no change log".to_owned(),
        Some(_) => "a quorum keyspace has no change log; use a strong keyspace".to_owned(),
    };
    Err(WatchError::NotWatchable(format!(
        "cannot watch keyspace '{name}': {cause}"
    )))
}

/// A reader that retries temporary failures. Its calls can be cancelled.
pub struct Watch {
    node_core: Arc<NodeCore>,
    keyspace: String,
    filter: KeyFilter,
    reader: Reader,
    progress_interval_ms: u64,
}

impl Watch {
    /// Fails if the keyspace cannot be watched.
    pub fn new(
        node_core: Arc<NodeCore>,
        strong: Arc<Strong>,
        keyspace: &str,
        filter: KeyFilter,
    ) -> Result<Watch, WatchError> {
        let retention_ms = u64::from(retention_s(&node_core, keyspace)?) * 1_000;
        let progress_interval_ms = MAX_PROGRESS_INTERVAL_MS.min(retention_ms / 4);
        let reader = Reader::new(Arc::new(LocalTransport::new(strong, keyspace)));
        Ok(Watch {
            node_core,
            keyspace: keyspace.to_owned(),
            filter,
            reader: reader.with_max_age_ms(progress_interval_ms / 2),
            progress_interval_ms,
        })
    }

    /// Makes pages smaller if the client takes only a few changes of each.
    pub fn for_count(self, count: usize) -> Watch {
        let reader = self.reader.with_page_bytes(count.clamp(32, 1_024) << 10);
        Watch { reader, ..self }
    }

    /// Returns the interval at which a client needs a new position to stay within the retention.
    pub fn progress_interval_ms(&self) -> u64 {
        self.progress_interval_ms
    }

    /// See [`Reader::latest`].
    pub async fn latest(&mut self) -> Result<Position, WatchError> {
        self.retry(|it| it.reader.latest().boxed()).await
    }

    /// Returns the lowest position after which the log can be read.
    pub async fn oldest(&mut self) -> Result<Position, WatchError> {
        Ok(self.retry(|it| it.reader.status().boxed()).await?.oldest)
    }

    /// Returns the next changes, waiting at most `wait_ms` and half the progress interval for one.
    pub async fn read(
        &mut self,
        after: Position,
        wait_ms: u64,
    ) -> Result<Page<Change>, WatchError> {
        let wait_ms = wait_ms.min(self.progress_interval_ms / 2);
        self.retry(|it| it.reader.read_changes(after, &it.filter, wait_ms).boxed())
            .await
    }

    async fn retry<T>(
        &mut self,
        call: impl Fn(&mut Watch) -> BoxFuture<'_, Result<T, Error>>,
    ) -> Result<T, WatchError> {
        let deadline_ms = self.node_core.now_ms() + default_timeout_ms(&self.node_core);
        loop {
            retention_s(&self.node_core, &self.keyspace)?;
            let cause = match call(self).await {
                Ok(result) => return Ok(result),
                Err(Error::Compacted { oldest }) => return Err(WatchError::Compacted(oldest)),
                Err(Error::Failed(text)) => return Err(WatchError::Failed(text)),
                Err(Error::Disabled) => "a shard has not started its change log".to_owned(),
                Err(Error::Unavailable(text)) => text,
            };
            if self.node_core.now_ms() >= deadline_ms {
                return Err(WatchError::Unavailable(cause));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
