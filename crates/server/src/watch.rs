//! Reads a keyspace's changes for one watch of a Redis or HTTP client.
//!
//! - `tail`: lets the watches of a node wait without polling.
//! - `idle`: lets many watches sleep while little is written.
//! - `skipping`: lets the tail of several shards lag while no record matches.
//! - `large_pages`: divides large transactions.

mod idle;
mod large_pages;
mod skipping;
mod tail;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rkv_changes::{Change, Error, KeyFilter, Page, Position, Reader};
use rkv_kv::NodeCore;
use rkv_ring::keyspace::{Rule, is_created_on_first_use};
use tokio::time::Instant;

use self::large_pages::{LargePages, part};
use self::tail::{Extension, Tail, Tails, Waited};
use crate::access::internal_keyspaces::is_internal;
use crate::changes::LocalTransport;
use crate::raft::{Strong, default_timeout_ms};

/// Maximum interval at which a quiet watch advances its client's position, unless `idle` applies.
const MAX_PROGRESS_INTERVAL_MS: u64 = 10_000;
/// Maximum duration of one read of an idle log.
const MAX_IDLE_WAIT_MS: u64 = 600_000;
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
    let cause = match keyspace.map(|(_, it)| (it.rule, it.retention_s())) {
        _ if is_internal(name) => "it is internal".to_owned(),
        Some((Rule::Machine, _)) => "a state machine has no change log".to_owned(),
        Some((_, Some(seconds @ 1..))) => return Ok(seconds),
        None if !is_created_on_first_use(name) => "it does not exist".to_owned(),
        None => format!(
            "it has not been used yet; write a key, then run: rkv keyspace set {name} change_retention_s=600"
        ),
        Some(_) => {
            format!("it retains no changes; run: rkv keyspace set {name} change_retention_s=600")
        }
    };
    Err(WatchError::NotWatchable(format!(
        "cannot watch keyspace '{name}': {cause}"
    )))
}

/// Returns the retention of a keyspace, if the Raft keyspace `log` stores its changes.
fn retention_in(node_core: &NodeCore, name: &str, log: u32) -> Option<u32> {
    let view = node_core.view();
    let keyspaces = &view.ring().keyspaces;
    let (number, keyspace) = keyspaces.named(name)?;
    let current = keyspaces.log_of(number).map_or(number, |it| it.0);
    keyspace.retention_s().filter(|_| current == log)
}

/// The state that the watches of one node share.
#[derive(Default)]
pub(crate) struct SharedWatches {
    tails: Tails,
    pages: LargePages,
}

/// A reader that retries temporary failures. Its calls can be cancelled.
pub struct Watch {
    node_core: Arc<NodeCore>,
    strong: Arc<Strong>,
    keyspace: String,
    filter: KeyFilter,
    count: usize,
    reader: Reader,
    /// The number of the Raft keyspace that stores the reader's log; `None` before the first call.
    log: Option<u32>,
    is_quorum: bool,
    progress_interval_ms: u64,
    client_position: Option<Position>,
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
        Ok(Watch {
            reader: Reader::new(Arc::new(LocalTransport::new(strong.clone(), keyspace))),
            node_core,
            strong,
            keyspace: keyspace.to_owned(),
            filter,
            count: usize::MAX,
            log: None,
            is_quorum: false,
            progress_interval_ms: MAX_PROGRESS_INTERVAL_MS.min(retention_ms / 4),
            client_position: None,
        })
    }

    /// Makes pages smaller if the client takes only a few changes of each.
    pub fn for_count(self, count: usize) -> Watch {
        Watch {
            count,
            log: None,
            ..self
        }
    }

    /// Sets the position that the client has. Reads may then wait beyond the progress interval,
    /// while that position is not at risk of expiring.
    #[doc(hidden)]
    pub fn set_client_position(&mut self, position: Option<Position>) {
        self.client_position = position;
    }

    /// Returns a reader that resolves no keys of a quorum keyspace.
    fn plain_reader(&self) -> Reader {
        Reader::new(Arc::new(LocalTransport::new(
            self.strong.clone(),
            &self.keyspace,
        )))
    }

    /// Points the reader at the keyspace's current log, and returns the number of that.
    fn open(&mut self) -> Result<u32, Error> {
        let view = self.node_core.view();
        let keyspaces = &view.ring().keyspaces;
        let (number, keyspace) = keyspaces.named(&self.keyspace).ok_or(Error::Disabled)?;
        let log = keyspaces.log_of(number).map_or(number, |it| it.0);
        if self.log != Some(log) {
            self.is_quorum = keyspace.rule.is_eventual();
            let reader = match self.is_quorum {
                true => Reader::new(rkv_feed::watched(self.strong.feed()?, number)?),
                false => self.plain_reader(),
            };
            let reader = reader.with_page_bytes(self.count.clamp(32, 1_024) << 10);
            (self.reader, self.log) = (
                reader.with_max_age_ms(self.progress_interval_ms / 2),
                Some(log),
            );
        }
        Ok(log)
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
        self.read_visible(after, wait_ms, |_| true).await
    }

    /// Like [`Watch::read`], for a client from which the caller hides some of the changes.
    #[doc(hidden)]
    pub async fn read_visible(
        &mut self,
        after: Position,
        wait_ms: u64,
        is_visible: impl Fn(&Change) -> bool,
    ) -> Result<Page<Change>, WatchError> {
        let log = self
            .retry(|it| std::future::ready(it.open()).boxed())
            .await?;
        if let Some(page) = self.strong.watches.pages.get(log, &self.filter, after)
            && self.reader.verify(&[after, page.through]).await.is_ok()
        {
            return Ok(part(&page, after, self.count, is_visible));
        }
        let page = self.next_page(log, after, wait_ms).await?;
        let first = part(&page, after, self.count, is_visible);
        // A kept value of a quorum keyspace could follow a newer one.
        if !self.is_quorum {
            self.strong
                .watches
                .pages
                .offer(log, &self.filter, after, page, first.items.len());
        }
        Ok(first)
    }

    /// Returns the log's tail. Only a watch that waits starts one.
    async fn tail(&mut self, log: u32, waits: bool) -> Result<Option<Arc<Tail>>, WatchError> {
        let id = (log, self.progress_interval_ms);
        let running = self.strong.watches.tails.get(id);
        if running.is_some() || !waits {
            return Ok(running);
        }
        let start = self.latest().await?;
        let reader = self
            .plain_reader()
            .with_max_age_ms(self.progress_interval_ms / 2);
        let (node_core, keyspace) = (self.node_core.clone(), self.keyspace.clone());
        Ok(Some(self.strong.watches.tails.start(
            id,
            reader,
            self.is_quorum,
            start,
            move || retention_in(&node_core, &keyspace, log),
        )))
    }

    /// Reads only those parts of the log in which the tail cannot rule out a match.
    async fn next_page(
        &mut self,
        log: u32,
        start: Position,
        wait_ms: u64,
    ) -> Result<Page<Change>, WatchError> {
        let (since, mut after, mut polled) = (Instant::now(), start, None);
        let within = |max_ms| since + Duration::from_millis(wait_ms.min(max_ms));
        let deadline = within(self.progress_interval_ms / 2);
        let extension = self.client_position.map(|client| Extension {
            client,
            deadline: within(MAX_IDLE_WAIT_MS),
        });
        let remaining_ms = || deadline.duration_since(Instant::now()).as_millis() as u64;
        let Some(tail) = self.tail(log, wait_ms > 0).await? else {
            return self.poll(after, 0).await;
        };
        if !tail.has_passed(start) {
            self.retry(|it| async move { it.reader.verify(&[start]).await }.boxed())
                .await?;
        }
        loop {
            after = match tail
                .wait(&self.filter, after, since, deadline, extension)
                .await
            {
                Waited::Quiet(page) => return Ok(page),
                Waited::ReadAfter(position) => position,
                Waited::Untracked => return self.poll(after, remaining_ms()).await,
            };
            let page = self.poll(after, 0).await?;
            if !page.items.is_empty() {
                return Ok(page);
            }
            tail.record_quiet(&self.filter, start, page.through);
            if remaining_ms() == 0 {
                return Ok(page);
            } else if polled.replace(after) == Some(after) {
                // The tail may be in another history, and must not cause a busy loop.
                tokio::time::sleep(Duration::from_millis(remaining_ms().min(10))).await;
            }
            after = page.through;
        }
    }

    async fn poll(&mut self, after: Position, wait_ms: u64) -> Result<Page<Change>, WatchError> {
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
            let result = match self.open() {
                Ok(_) => call(self).await,
                Err(error) => Err(error),
            };
            let cause = match result {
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
