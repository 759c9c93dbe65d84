//! Uploads the log and the bases of one keyspace.
//!
//! The uploader has no state of its own: it continues from the last segment in the store. Objects
//! are immutable and named after their contents, so a deposed uploader only adds overlaps.
//!
//! - `segments`: ships the log
//! - `bases`: copies a base meanwhile, whenever one is due
//! - `health`: reports the errors of both

mod bases;
pub(crate) mod health;
mod segments;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_changes::mirror::{self, MirrorError};
use rkv_changes::{Position, Reader, Transport};
use rkv_config::backup::Location;
use rkv_ring::ClusterId;

use crate::catalog::{self, Definition};
use crate::chain::Chain;
use crate::names::{ChainId, SegmentId};
use crate::{Store, object, time};
use health::{Health, Job};

/// The payload size at which a segment or a part of a base is complete.
const OBJECT_BYTES: usize = 4 << 20;
/// How far a position that should be current may trail the present.
const MAX_AGE_MS: u64 = 200;

/// The reason for leaving a chain.
enum Interruption {
    /// The log no longer continues the chain after this segment, for this cause.
    Gap(SegmentId, &'static str),
    /// The store has a newer chain, or has lost this one.
    Replaced,
}

/// The uploader of one keyspace.
pub(crate) struct Uploader {
    pub(crate) store: Store,
    pub(crate) cluster: ClusterId,
    pub(crate) keyspace: Definition,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) base_interval: Duration,
    pub(crate) health: Arc<Health>,
}

impl Uploader {
    /// Runs until it is dropped. Failed requests are reported and retried.
    pub(crate) async fn run(&self) {
        let mut ended = None;
        loop {
            let (chain, head) = self.open_chain(ended.take()).await;
            let interruption = tokio::select! {
                interruption = segments::ship(self, &chain, head) => interruption,
                interruption = bases::keep_recent(self, &chain) => interruption,
            };
            self.health.set_activity(None);
            if let Interruption::Gap(last, cause) = interruption {
                let (keyspace, after) = (&self.keyspace.name, time::format(last.unix_ms));
                tracing::warn!(%keyspace, %after, "the continuous backup may have a gap: {cause}");
                ended = Some((chain, last.through));
            }
            tokio::time::sleep(health::RETRY_DELAY).await;
        }
    }

    /// Returns the newest chain with its last segment. Starts a chain if that one has `ended`,
    /// unless a deposed uploader has continued it beyond that position.
    async fn open_chain(&self, ended: Option<(ChainId, Position)>) -> (ChainId, SegmentId) {
        let newest = self.newest_chain(Job::Segments).await;
        let generation = match newest {
            Some(Chain {
                id,
                head: Some(head),
                ..
            }) if ended.is_none_or(|(chain, last)| chain != id || head.through > last) => {
                return (id, head);
            }
            Some(chain) => chain.id.generation.saturating_add(1),
            None => 1,
        };
        let present = || async {
            // Fails while a restore loads the keyspace, which would end each new chain.
            mirror::describe(&self.transport).await?;
            let mut reader = self.current_reader();
            let start = reader.latest().await?;
            Ok::<_, MirrorError>((start, start.unix_ms(reader.status().await?.clock_offset_ms)))
        };
        let (start, unix_ms) = self.health.retry(Job::Segments, present).await;
        let chain = ChainId {
            number: self.keyspace.number,
            generation,
            started_ms: unix_ms,
            keyspace: self.keyspace.name.clone(),
        };
        let head = SegmentId {
            after: start,
            through: start,
            unix_ms,
            is_idle: true,
        };
        self.put(Job::Segments, &chain.segment(&head), Bytes::new())
            .await;
        tracing::info!(keyspace = %chain.keyspace, at = %time::format(unix_ms), "started a backup chain");
        (chain, head)
    }

    async fn newest_chain(&self, job: Job) -> Option<Chain> {
        let read = || async {
            catalog::check_owner(&self.store, self.cluster).await?;
            Chain::newest(&self.store, self.keyspace.number).await
        };
        self.health.retry(job, read).await
    }

    /// Returns a reader that makes idle shards advance their log time.
    fn current_reader(&self) -> Reader {
        Reader::new(self.transport.clone()).with_max_age_ms(MAX_AGE_MS)
    }

    async fn put(&self, job: Job, name: &str, payload: Bytes) {
        let write = || async {
            // A write below an unmounted directory would succeed, on the local disk.
            if matches!(self.store.location(), Location::Directory(_)) {
                catalog::check_owner(&self.store, self.cluster).await?;
            }
            object::write(&self.store, name, payload.clone()).await
        };
        self.health.retry(job, write).await;
    }
}
